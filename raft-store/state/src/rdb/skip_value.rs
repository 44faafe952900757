//! Finds the end of a value in an RDB file without decoding it. This lets the reader continue after an
//! invalid or oversized value, and decode each value only once, when all its bytes have arrived.

use quorate_primitives::codec::Decoder;

use super::collections::PLAIN_NODE;
use super::strings::{Skipped, count, number, skip_bytes, skip_packed, skip_string, skip_string_within};
use super::{field_ttl, value_type};
use crate::collection::stream::ID_BYTES;

/// Skips a value. `string_bytes_max` applies if it is a string.
pub(super) fn value(
    value_type: u8,
    is_valkey: bool,
    string_bytes_max: usize,
    input: &mut Decoder,
) -> Skipped {
    match value_type {
        value_type::STRING => skip_string_within(input, string_bytes_max),
        value_type::HASH_ZIPMAP
        | value_type::HASH_ZIPLIST
        | value_type::HASH_LISTPACK
        | value_type::LIST_ZIPLIST
        | value_type::SET_INTSET
        | value_type::SET_LISTPACK
        | value_type::SORTED_SET_ZIPLIST
        | value_type::SORTED_SET_LISTPACK => skip_packed(input),

        value_type::LIST | value_type::SET => each(input, skip_string),
        value_type::LIST_OF_ZIPLISTS => each(input, skip_packed),
        value_type::HASH => each(input, pair),
        value_type::SORTED_SET => each(input, |input| {
            skip_string(input)?;
            time_or_score(input)
        }),
        value_type::SORTED_SET_TEXT => each(input, |input| {
            skip_string(input)?;
            // A score's length byte of 253, 254 or 255 means NaN or an infinity, and no text follows.
            let len = input.u8()?;
            skip_bytes(input, if len < 253 { len.into() } else { 0 })
        }),
        value_type::LIST_OF_LISTPACKS => {
            each(
                input,
                |input| {
                    if number(input)? == PLAIN_NODE { skip_string(input) } else { skip_packed(input) }
                },
            )
        }

        _ if value_type::is_stream(value_type) => stream(value_type, input),
        field_ttl::VALKEY_HASH if is_valkey => each(input, |input| {
            pair(input)?;
            time_or_score(input)
        }),
        field_ttl::HASH => {
            time_or_score(input)?;
            each(input, |input| {
                number(input)?;
                pair(input)
            })
        }
        field_ttl::HASH_LISTPACK => {
            time_or_score(input)?;
            skip_packed(input)
        }

        value => Err(value_type::unknown(value).into()),
    }
}

/// Skips a stream value, following the layout that `stream::read` decodes.
fn stream(value_type: u8, input: &mut Decoder) -> Skipped {
    // A stream has its length and last ID, and from `STREAM_2` on also its first ID, highest deleted ID and
    // number of added entries. A consumer group has its last delivered ID, and from `STREAM_2` on the
    // number of entries read. An ID is two numbers.
    let (stream_counters, group_counters) = if value_type == value_type::STREAM { (3, 2) } else { (8, 3) };

    // The entries: pairs of a first ID and a listpack.
    each(input, |input| {
        skip_string(input)?;
        skip_packed(input)
    })?;
    numbers(input, stream_counters)?;

    // The consumer groups: name, counters, pending entries (ID, delivery time and count), and consumers
    // (name, times, pending IDs).
    each(input, |input| {
        skip_string(input)?;
        numbers(input, group_counters)?;
        each(input, |input| {
            input.take(ID_BYTES)?;
            time_or_score(input)?;
            numbers(input, 1)
        })?;
        each(input, |input| {
            skip_string(input)?;
            time_or_score(input)?;
            if value_type >= value_type::STREAM_3 {
                time_or_score(input)?;
            }
            stream_ids(input)
        })?;
        if value_type >= value_type::STREAM_5 { stream_ids(input) } else { Ok(()) }
    })?;
    if value_type >= value_type::STREAM_4 { stream_producers(input) } else { Ok(()) }
}

fn stream_ids(input: &mut Decoder) -> Skipped {
    each(input, |input| skip_bytes(input, ID_BYTES))
}

/// Skips the state with which `XADD IDMP` detects duplicates: two settings, the recent IDs of each producer,
/// and two counters. Quorate lacks that option.
pub(super) fn stream_producers(input: &mut Decoder) -> Skipped {
    numbers(input, 2)?;
    each(input, |input| {
        skip_string(input)?;
        each(input, |input| {
            skip_string(input)?;
            numbers(input, 2)
        })
    })?;
    numbers(input, 2)
}

pub(super) fn each(input: &mut Decoder, item: impl Fn(&mut Decoder) -> Skipped) -> Skipped {
    (0..count(input)?).try_for_each(|_| item(input))
}

pub(super) fn pair(input: &mut Decoder) -> Skipped {
    skip_string(input)?;
    skip_string(input)
}

pub(super) fn numbers(input: &mut Decoder, count: usize) -> Skipped {
    Ok((0..count).try_for_each(|_| number(input).map(drop))?)
}

fn time_or_score(input: &mut Decoder) -> Skipped {
    skip_bytes(input, size_of::<u64>())
}
