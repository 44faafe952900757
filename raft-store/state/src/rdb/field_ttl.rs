//! Decodes hashes with per-field TTLs (Redis 7.4 and Valkey).

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder};

use super::collections::add_name;
use super::listpack::{PackedElements, PackedEncoding};
use super::strings::{count, number, string};
use super::{DecodeBudget, RdbValue};
use crate::collection::{Collection, Dict};

/// Hash fields with their deadlines, in Unix milliseconds.
pub type FieldDeadlines = Vec<(Bytes, u64)>;

pub(super) const VALKEY_HASH: u8 = 22;
pub(super) const HASH: u8 = 24;
pub(super) const HASH_LISTPACK: u8 = 25;
/// Valkey's deadline value for a field without a TTL.
const NEVER: u64 = u64::MAX;

/// Decodes a hash with per-field TTLs, or returns `None` for any other RDB type.
pub(super) fn read(
    value_type: u8,
    is_valkey: bool,
    input: &mut Decoder,
    budget: &mut DecodeBudget,
) -> Result<Option<(RdbValue, FieldDeadlines)>, DecodeError> {
    let mut hash = Dict::default();
    let mut deadlines = Vec::new();
    match value_type {
        VALKEY_HASH if is_valkey => {
            for _ in 0..count(input)? {
                let (field, value) = (string(input, budget)?, string(input, budget)?);
                add_name(&mut hash, &field, &value, budget)?;
                let deadline_ms = input.u64()?;
                if deadline_ms != NEVER {
                    deadlines.push((field, deadline_ms));
                }
            }
        }
        HASH => {
            // Each deadline is stored as its offset from the earliest one, plus 1. Zero means no TTL.
            let first_ms = input.u64()?;
            for _ in 0..count(input)? {
                let after = number(input)?;
                let (field, value) = (string(input, budget)?, string(input, budget)?);
                add_name(&mut hash, &field, &value, budget)?;
                if after > 0 {
                    deadlines.push((field, first_ms.saturating_add(after - 1)));
                }
            }
        }
        HASH_LISTPACK => {
            input.u64()?;
            let mut triples = PackedElements::new(PackedEncoding::Listpack, string(input, budget)?)?;
            while let Some(field) = triples.next_element()? {
                add_name(&mut hash, &field, &triples.required_element()?, budget)?;
                let text = triples.required_element()?;
                let deadline_ms = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
                let deadline_ms: u64 = deadline_ms.ok_or(DecodeError::Invalid("field deadline"))?;
                if deadline_ms > 0 {
                    deadlines.push((field, deadline_ms));
                }
            }
        }
        _ => return Ok(None),
    }
    let collection = Collection::Hash(hash);
    collection.check()?;
    Ok(Some((RdbValue::Collection(collection), deadlines)))
}
