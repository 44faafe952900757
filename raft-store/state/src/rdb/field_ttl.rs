//! Hashes with field expiry times (Redis 7.4 and Valkey 9). The expiry times are in Unix milliseconds.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64};
use quorate_primitives::time::GroupTime;

use super::DecodeBudget;
use super::collections::add_name;
use super::listpack::{PackedElements, PackedEncoding};
use super::strings::{count, number, put_length, put_string, string};
use crate::collection::{Dict, Hash};

/// The RDB type code of Valkey's hash with field expiry times. Redis uses this code differently.
pub(super) const VALKEY_HASH: u8 = 22;
/// The RDB type code of Redis's hash with field expiry times, stored field by field.
pub(super) const HASH: u8 = 24;
/// Like `HASH`, but stored as one listpack of field, value and expiry time, which is 0 for no TTL.
pub(super) const HASH_LISTPACK: u8 = 25;
/// Valkey's expiry time value for a field without a TTL.
const NEVER: u64 = u64::MAX;

pub(super) fn has_expiry_times(value_type: u8, is_valkey: bool) -> bool {
    if is_valkey { value_type == VALKEY_HASH } else { matches!(value_type, HASH | HASH_LISTPACK) }
}

/// Decodes a value of a type for which [`has_expiry_times`] is true.
pub(super) fn read(
    value_type: u8,
    input: &mut Decoder,
    budget: &mut DecodeBudget,
) -> Result<Hash, DecodeError> {
    let mut loader = HashLoader::default();
    match value_type {
        VALKEY_HASH => {
            for _ in 0..count(input)? {
                let field = string(input, budget)?;
                let value = string(input, budget)?;
                let expiry_time_ms = input.u64()?;
                loader.add(field, &value, (expiry_time_ms != NEVER).then_some(expiry_time_ms), budget)?;
            }
        }
        HASH => {
            // Each expiry time is stored as its offset from the earliest one, plus 1. Zero means no TTL.
            let first_ms = input.u64()?;
            for _ in 0..count(input)? {
                let expiry_time_ms =
                    number(input)?.checked_sub(1).map(|after| first_ms.saturating_add(after));
                let field = string(input, budget)?;
                let value = string(input, budget)?;
                loader.add(field, &value, expiry_time_ms, budget)?;
            }
        }
        _ => {
            input.u64()?; // The earliest expiry time.
            let mut triples = PackedElements::new(PackedEncoding::Listpack, string(input, budget)?)?;
            while let Some(field) = triples.next_element()? {
                let value = triples.required_element()?;
                let text = triples.required_element()?;
                let expiry_time_ms = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
                let expiry_time_ms: u64 = expiry_time_ms.ok_or(DecodeError::Invalid("field expiry time"))?;
                loader.add(field, &value, (expiry_time_ms > 0).then_some(expiry_time_ms), budget)?;
            }
        }
    }

    let mut hash = Hash::from(loader.fields);
    for (field, expiry_time_ms) in loader.expiry_times {
        hash.set_expiry_time(&field, GroupTime::from_ms(expiry_time_ms));
    }
    Ok(hash)
}

#[derive(Default)]
struct HashLoader {
    fields: Dict,
    expiry_times: Vec<(Bytes, u64)>,
}

impl HashLoader {
    fn add(
        &mut self,
        field: Bytes,
        value: &[u8],
        expiry_time_ms: Option<u64>,
        budget: &mut DecodeBudget,
    ) -> Result<(), DecodeError> {
        add_name(&mut self.fields, &field, value, budget)?;
        if let Some(expiry_time_ms) = expiry_time_ms {
            // The expiry times are a sorted set, which stores each field twice.
            budget.store(2 * (field.len() + size_of::<u64>()))?;
            self.expiry_times.push((field, expiry_time_ms));
        }
        Ok(())
    }
}

/// Appends a hash, in the encoding [`HASH`], whose earliest expiry time is `first_ms`.
pub(super) fn put(out: &mut Vec<u8>, hash: &Hash, first_ms: u64) {
    put_u64(out, first_ms);
    put_length(out, hash.len() as u64);
    for (field, value) in hash.iter() {
        put_length(
            out,
            hash.expiry_time(field)
                .map(GroupTime::as_ms)
                .map_or(0, |expiry_time_ms| expiry_time_ms.saturating_sub(first_ms) + 1),
        );
        put_string(out, field);
        put_string(out, value);
    }
}

/// Appends a hash in the encoding [`VALKEY_HASH`].
pub(super) fn put_for_valkey(out: &mut Vec<u8>, hash: &Hash) {
    put_length(out, hash.len() as u64);
    for (field, value) in hash.iter() {
        put_string(out, field);
        put_string(out, value);
        put_u64(out, hash.expiry_time(field).map_or(NEVER, GroupTime::as_ms));
    }
}
