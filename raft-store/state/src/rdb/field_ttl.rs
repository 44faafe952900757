//! Hashes whose fields have deadlines of their own.

use bytes::Bytes;

use super::DumpedValue;
use super::budget::DecodeBudget;
use super::collections::add_name;
use super::listpack::{PackedElements, PackedEncoding};
use super::strings::{count, number, string};
use quorate_base::codec::{DecodeError, Decoder};
use crate::collection::{Collection, Dict};

/// Fields with their deadlines, ms since 1970.
pub type FieldDeadlines = Vec<(Bytes, u64)>;

pub(super) const VALKEY_HASH: u8 = 22;
pub(super) const HASH: u8 = 24;
pub(super) const HASH_LISTPACK: u8 = 25;
/// What Valkey writes for a field without a deadline.
const NEVER: u64 = u64::MAX;

/// Reads such a hash, or returns `None` if the form is another one.
pub(super) fn read(
    form: u8,
    is_valkey: bool,
    input: &mut Decoder,
) -> Result<Option<(DumpedValue, FieldDeadlines)>, DecodeError> {
    let (mut hash, mut deadlines, budget) = (Dict::default(), Vec::new(), &mut DecodeBudget::default());
    match form {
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
            // Deadlines count from just before the first one.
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
                let deadline_ms: u64 = deadline_ms.ok_or(DecodeError::Invalid("deadline of a field"))?;
                if deadline_ms > 0 {
                    deadlines.push((field, deadline_ms));
                }
            }
        }
        _ => return Ok(None),
    }
    let collection = Collection::Hash(hash);
    collection.check()?;
    Ok(Some((DumpedValue::Collection(collection), deadlines)))
}
