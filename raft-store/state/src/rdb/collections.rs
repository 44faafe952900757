//! Decodes lists, sets, hashes and sorted sets from Redis's RDB format. A small payload can describe a huge
//! value, so each element is charged to a `DecodeBudget`, which limits the decoded size, before it is
//! added.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder};

use super::listpack::{PackedElements, PackedEncoding};
use super::strings::{count, number, string};
use super::{DecodeBudget, value_type};
use crate::collection::arguments::double;
use crate::collection::paged_list::PagedListBuilder;
use crate::collection::{Collection, Dict, SortedSet};

/// Marks a quicklist node that consists of one large element.
pub(super) const PLAIN_NODE: u64 = 1;

pub(super) fn read(
    value_type: u8,
    input: &mut Decoder,
    budget: &mut DecodeBudget,
) -> Result<Collection, DecodeError> {
    // Only the types that pack all elements into one string use this, so the default is harmless for the
    // others.
    let encoding = match value_type {
        value_type::HASH_ZIPMAP => PackedEncoding::Zipmap,
        value_type::SET_INTSET => PackedEncoding::Intset,
        value_type::HASH_ZIPLIST | value_type::SORTED_SET_ZIPLIST => PackedEncoding::Ziplist,
        _ => PackedEncoding::Listpack,
    };

    let mut dict = Dict::default();
    let mut sorted = SortedSetLoader::default();
    match value_type {
        value_type::LIST
        | value_type::LIST_ZIPLIST
        | value_type::LIST_OF_ZIPLISTS
        | value_type::LIST_OF_LISTPACKS => list(value_type, input, budget),

        value_type::SET => {
            for _ in 0..count(input)? {
                add_name(&mut dict, &string(input, budget)?, b"", budget)?;
            }
            Ok(Collection::Set(dict))
        }
        value_type::SET_INTSET | value_type::SET_LISTPACK => {
            let mut members = PackedElements::new(encoding, string(input, budget)?)?;
            while let Some(member) = members.next_element()? {
                add_name(&mut dict, &member, b"", budget)?;
            }
            Ok(Collection::Set(dict))
        }

        value_type::HASH => {
            for _ in 0..count(input)? {
                add_name(&mut dict, &string(input, budget)?, &string(input, budget)?, budget)?;
            }
            Ok(Collection::Hash(dict.into()))
        }
        value_type::HASH_ZIPMAP | value_type::HASH_ZIPLIST | value_type::HASH_LISTPACK => {
            let mut pairs = PackedElements::new(encoding, string(input, budget)?)?;
            while let Some(field) = pairs.next_element()? {
                add_name(&mut dict, &field, &pairs.required_element()?, budget)?;
            }
            Ok(Collection::Hash(dict.into()))
        }

        value_type::SORTED_SET | value_type::SORTED_SET_TEXT => {
            for _ in 0..count(input)? {
                let member = string(input, budget)?;
                let score = if value_type == value_type::SORTED_SET {
                    f64::from_bits(input.u64()?)
                } else {
                    text_score(input)?
                };
                sorted.add(member, score, budget)?;
            }
            sorted.flush().map(|()| Collection::SortedSet(sorted.set))
        }
        value_type::SORTED_SET_ZIPLIST | value_type::SORTED_SET_LISTPACK => {
            let mut pairs = PackedElements::new(encoding, string(input, budget)?)?;
            while let Some(member) = pairs.next_element()? {
                let score = double(&pairs.required_element()?).ok_or(DecodeError::Invalid("score"))?;
                sorted.add(member, score, budget)?;
            }
            sorted.flush().map(|()| Collection::SortedSet(sorted.set))
        }

        value => Err(value_type::unknown(value)),
    }
}

fn list(value_type: u8, input: &mut Decoder, budget: &mut DecodeBudget) -> Result<Collection, DecodeError> {
    let mut list = PagedListBuilder::default();
    let nodes = if value_type == value_type::LIST_ZIPLIST { 1 } else { count(input)? };
    for _ in 0..nodes {
        let encoding = match value_type {
            value_type::LIST => None,
            value_type::LIST_OF_LISTPACKS => {
                (number(input)? != PLAIN_NODE).then_some(PackedEncoding::Listpack)
            }
            _ => Some(PackedEncoding::Ziplist),
        };
        let node = string(input, budget)?;
        let mut push = |element: Bytes| budget.store_element(&element).map(|()| list.push(&element));
        let Some(encoding) = encoding else {
            push(node)?;
            continue;
        };
        let mut elements = PackedElements::new(encoding, node)?;
        while let Some(element) = elements.next_element()? {
            push(element)?;
        }
    }
    Ok(Collection::List(list.finish()))
}

/// Adds a field of a hash, or a member of a set with an empty value.
pub(super) fn add_name(
    dict: &mut Dict,
    name: &[u8],
    value: &[u8],
    budget: &mut DecodeBudget,
) -> Result<(), DecodeError> {
    budget.store_element(name)?;
    budget.store_element(value)?;
    if dict.insert(name, value) {
        Ok(())
    } else {
        Err(DecodeError::Invalid("collection: a field or member is duplicate"))
    }
}

/// Builds a sorted set in batches, which is faster than inserting each member.
#[derive(Default)]
struct SortedSetLoader {
    set: SortedSet,
    batch: Vec<(Bytes, f64)>,
}

impl SortedSetLoader {
    const BATCH_MEMBERS: usize = 1 << 18;
    const INVALID: DecodeError = DecodeError::Invalid("sorted set: a score is NaN or a member is duplicate");

    fn add(&mut self, member: Bytes, score: f64, budget: &mut DecodeBudget) -> Result<(), DecodeError> {
        if score.is_nan() {
            return Err(Self::INVALID);
        }
        // A large sorted set stores each member twice: in its score order and in its dictionary.
        budget.store_element(&member)?;
        budget.store(member.len() + 2 * size_of::<f64>())?;
        self.batch.push((member, score));
        if self.batch.len() < Self::BATCH_MEMBERS { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), DecodeError> {
        let batch = std::mem::take(&mut self.batch);
        if self.set.insert_all(&batch) == batch.len() { Ok(()) } else { Err(Self::INVALID) }
    }
}

/// Reads a score as Redis 3 and older wrote it.
/// The first byte is the length of the score's text, except for three special values.
fn text_score(input: &mut Decoder) -> Result<f64, DecodeError> {
    match input.u8()? {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => double(&input.take(len.into())?).ok_or(DecodeError::Invalid("score")),
    }
}
