//! The request and response of the `READ` RPC, which queries one group.

use std::borrow::Borrow;

use bytes::Bytes;
use quorate_config::read_consistency::Consistency;
use quorate_group::{GroupQuery, QueryOutput, QueryResult};
use quorate_primitives::GroupId;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_option, put_value, put_varint};
use quorate_primitives::key::Key;
use quorate_state::map::{
    KeyPage, SlotSpan, entry, lookup, part, put_entry, put_lookup, put_part, slot_spans,
};
use quorate_telemetry::trace::RequestTrace;
use serde::{Deserialize, Serialize};

/// A key to read, or a reference to one.
pub trait ToRead: Borrow<Key> + Serialize + Clone + Send + Sync {}

impl<K: Borrow<Key> + Serialize + Clone + Send + Sync> ToRead for K {}

/// A read in one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRead<K = Key> {
    /// The group to read from.
    pub group: GroupId,
    /// How fresh the result must be.
    pub consistency: Consistency,
    /// The time that the sender waits for the response, in ms.
    pub timeout_ms: u64,
    /// What to read.
    pub query: GroupQuery<K>,
}

impl<K> GroupRead<K> {
    /// Returns a read whose timeout is set when it is sent.
    pub(crate) fn new(group: GroupId, consistency: Consistency, query: GroupQuery<K>) -> Self {
        Self { group, consistency, timeout_ms: 0, query }
    }
}

/// The response to a [`GroupRead`]. A local read also reports its maximum staleness, if known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupResponse {
    /// The result, and the state from which it was read.
    pub reading: QueryResult,
    /// The maximum staleness of a local read, in ms.
    pub staleness_ms: Option<u64>,
}

/// The slots of [`GroupQuery::Count`], which counts the keys in ranges of slots. They are validated when
/// they are decoded.
#[derive(Deserialize)]
struct CountedSlots(#[serde(deserialize_with = "slot_spans")] Vec<SlotSpan>);

/// Encodes a read request.
pub fn put_read(read: &GroupRead<impl ToRead>, trace: Option<&RequestTrace>) -> Bytes {
    super::forward(trace, |out| {
        put_value(out, &(read.group, read.consistency, read.timeout_ms));
        put_query(out, &read.query);
    })
}

/// Decodes a read request.
pub(crate) fn read(input: &mut Decoder) -> Result<GroupRead, DecodeError> {
    let (group, consistency, timeout_ms) = input.value()?;
    Ok(GroupRead { group, consistency, timeout_ms, query: query(input)? })
}

/// Encodes a query. The variant tags are written by hand, because a derived decoder cannot share the
/// message's buffer with arguments and values.
pub(crate) fn put_query(out: &mut Vec<u8>, query: &GroupQuery<impl ToRead>) {
    match query {
        GroupQuery::Keys(keys) => {
            out.push(0);
            put_varint(out, keys.len() as u64);
            for (key, part) in keys {
                put_bytes(out, key.borrow().as_bytes());
                put_part(out, part);
            }
        }
        GroupQuery::Page(scan) => put_value(out, &(1_u8, scan)),
        GroupQuery::Count(slots) => put_value(out, &(2_u8, slots)),
        GroupQuery::Compare(keys) => put_value(out, &(3_u8, keys)),
        GroupQuery::Changes(query) => put_value(out, &(4_u8, query)),
    }
}

pub(crate) fn query(input: &mut Decoder) -> Result<GroupQuery, DecodeError> {
    Ok(match input.u8()? {
        0 => GroupQuery::Keys(
            (0..input.count()?)
                .map(|_| Ok((key(input)?, part(input)?)))
                .collect::<Result<_, DecodeError>>()?,
        ),
        1 => GroupQuery::Page(input.value()?),
        2 => GroupQuery::Count(input.value::<CountedSlots>()?.0),
        3 => GroupQuery::Compare(input.value()?),
        4 => GroupQuery::Changes(input.value()?),
        other => return Err(DecodeError::Unknown { what: "query", value: other.into() }),
    })
}

/// Encodes the response to a read request.
pub fn put_response(out: &mut Vec<u8>, GroupResponse { reading, staleness_ms }: &GroupResponse) {
    put_value(out, &(staleness_ms, reading.time_ms, reading.revision, reading.last_commit, reading.epochs));
    match &reading.output {
        QueryOutput::Keys(found) => {
            out.push(0);
            put_varint(out, found.len() as u64);
            for one in found.iter() {
                put_lookup(out, one);
            }
        }
        QueryOutput::Page(page) => {
            out.push(1);
            put_page(out, page);
        }
        QueryOutput::Count(counts) => put_value(out, &(2_u8, counts)),
        QueryOutput::NotOwner => out.push(3),
        QueryOutput::Compared(met) => put_value(out, &(4_u8, met)),
        QueryOutput::Changes(page) => put_value(out, &(5_u8, page)),
    }
}

/// Decodes the response to a read request.
pub(crate) fn response(input: &mut Decoder) -> Result<GroupResponse, DecodeError> {
    let (staleness_ms, time_ms, revision, last_commit, epochs) = input.value()?;
    let output = match input.u8()? {
        0 => QueryOutput::Keys((0..input.count()?).map(|_| lookup(input)).collect::<Result<_, _>>()?),
        1 => QueryOutput::Page(page(input)?),
        2 => QueryOutput::Count(input.value()?),
        3 => QueryOutput::NotOwner,
        4 => QueryOutput::Compared(input.value()?),
        5 => QueryOutput::Changes(input.value()?),
        other => return Err(DecodeError::Unknown { what: "response", value: other.into() }),
    };
    Ok(GroupResponse {
        reading: QueryResult { time_ms, revision, last_commit, epochs, output },
        staleness_ms,
    })
}

fn key(input: &mut Decoder) -> Result<Key, DecodeError> {
    Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))
}

fn put_page(out: &mut Vec<u8>, page: &KeyPage) {
    put_value(out, &(page.next, page.expiry_time));
    put_varint(out, page.found.len() as u64);
    for (key, found) in &page.found {
        put_bytes(out, key.as_bytes());
        put_option(out, found.as_ref(), put_entry);
    }
}

fn page(input: &mut Decoder) -> Result<KeyPage, DecodeError> {
    let (next, expiry_time) = input.value()?;
    let mut found = Vec::new();
    for _ in 0..input.count()? {
        found.push((key(input)?, input.option(entry)?));
    }
    Ok(KeyPage { found, next, expiry_time })
}
