//! The request and response of the `READ` RPC, which queries one group.

use std::borrow::Borrow;

use bytes::Bytes;
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u32, put_u64, put_varint};
use quorate_base::key::{Key, NamespaceId};
use quorate_base::slot::{SLOTS, Slot};
use quorate_common::config::consistency::Consistency;
use quorate_common::trace::RequestTrace;
use quorate_group::{
    ChangePosition, ChangesAfter, ChangesPage, Follower, GroupQuery, PositionedChange, QueryOutput,
    QueryResult, WatchedKeys,
};
use quorate_state::command::{condition, put_condition};
use quorate_state::map::{
    KeyPage, Position, ScanRequest, SlotSpan, Usage, change_record, entry, lookup, part, put_change_record,
    put_entry, put_lookup, put_part,
};

/// A key to read, or a reference to one.
pub(crate) trait ToRead: Borrow<Key> + Clone + Send + Sync {}

impl<K: Borrow<Key> + Clone + Send + Sync> ToRead for K {}

/// A read in one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupRead<K = Key> {
    pub(crate) group: GroupId,
    pub(crate) consistency: Consistency,
    /// For a linearizable read: the node that forwards it, if that node follows the leader it sends the read
    /// to.
    pub(crate) follower: Option<Follower>,
    pub(crate) timeout_ms: u64,
    pub(crate) query: GroupQuery<K>,
}

/// The response to a [`GroupRead`]. A local read also reports its maximum staleness, if known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupResponse {
    pub(crate) reading: QueryResult,
    pub(crate) staleness_ms: Option<u64>,
}

pub(crate) fn put_read(read: &GroupRead<impl ToRead>, trace: Option<&RequestTrace>) -> Bytes {
    super::forward(trace, |out| {
        put_u32(out, read.group);
        out.push(read.consistency as u8);
        put_option(out, read.follower, |out, follower| {
            put_u64(out, follower.node);
            put_u64(out, follower.term);
        });
        put_u64(out, read.timeout_ms);
        match &read.query {
            GroupQuery::Keys(keys) => {
                out.push(0);
                put_varint(out, keys.len() as u64);
                for (key, part) in keys {
                    put_bytes(out, key.borrow().as_bytes());
                    put_part(out, part);
                }
            }
            GroupQuery::Page(walk) => {
                out.push(1);
                put_walk(out, walk);
            }
            GroupQuery::Count(slots) => {
                out.push(2);
                put_slots(out, slots);
            }
            GroupQuery::Compare(keys) => {
                out.push(3);
                put_varint(out, keys.len() as u64);
                for (key, condition) in keys {
                    put_bytes(out, key.borrow().as_bytes());
                    put_condition(out, *condition);
                }
            }
            GroupQuery::Changes(query) => {
                out.push(4);
                put_changes_after(out, query);
            }
        }
    })
}

pub(crate) fn read(input: &mut Decoder) -> Result<GroupRead, DecodeError> {
    let (group, consistency) = (input.u32()?, consistency(input)?);
    let follower = input.option(|input| Ok(Follower { node: input.u64()?, term: input.u64()? }))?;
    let timeout_ms = input.u64()?;
    let query = match input.u8()? {
        0 => GroupQuery::Keys(
            (0..input.count()?).map(|_| Ok((key(input)?, part(input)?))).collect::<Result<_, _>>()?,
        ),
        1 => GroupQuery::Page(walk(input)?),
        2 => GroupQuery::Count(slots(input)?),
        3 => GroupQuery::Compare(
            (0..input.count()?).map(|_| Ok((key(input)?, condition(input)?))).collect::<Result<_, _>>()?,
        ),
        4 => GroupQuery::Changes(changes_after(input)?),
        other => return Err(DecodeError::Unknown { what: "query", value: other.into() }),
    };
    Ok(GroupRead { group, consistency, follower, timeout_ms, query })
}

pub(crate) fn put_response(
    out: &mut Vec<u8>,
    GroupResponse { reading: response, staleness_ms }: &GroupResponse,
) {
    put_option(out, *staleness_ms, put_u64);
    put_u64(out, response.time_ms);
    put_u64(out, response.version);
    put_varint(out, response.last_txn_version);
    match &response.output {
        QueryOutput::Keys(found) => {
            out.push(0);
            put_varint(out, found.len() as u64);
            found.iter().for_each(|one| put_lookup(out, one));
        }
        QueryOutput::Page(page) => {
            out.push(1);
            put_page(out, page);
        }
        QueryOutput::Count(counts) => {
            out.push(2);
            put_varint(out, counts.len() as u64);
            for (namespace, count) in counts {
                put_varint(out, (*namespace).into());
                put_count(out, count);
            }
        }
        QueryOutput::NotOwner => out.push(3),
        QueryOutput::Compared(met) => out.extend_from_slice(&[4, u8::from(*met)]),
        QueryOutput::Changes(page) => {
            out.push(5);
            put_option(out, page.as_ref(), put_changes);
        }
    }
}

pub(crate) fn response(input: &mut Decoder) -> Result<GroupResponse, DecodeError> {
    let staleness_ms = input.option(Decoder::u64)?;
    let (time_ms, version, last_cross_group_commit) = (input.u64()?, input.u64()?, input.varint()?);
    let findings = match input.u8()? {
        0 => QueryOutput::Keys((0..input.count()?).map(|_| lookup(input)).collect::<Result<_, _>>()?),
        1 => QueryOutput::Page(page(input)?),
        2 => QueryOutput::Count(
            (0..input.count()?).map(|_| Ok((namespace(input)?, count(input)?))).collect::<Result<_, _>>()?,
        ),
        3 => QueryOutput::NotOwner,
        4 => QueryOutput::Compared(input.bool()?),
        5 => QueryOutput::Changes(input.option(changes)?),
        other => return Err(DecodeError::Unknown { what: "response", value: other.into() }),
    };
    Ok(GroupResponse {
        reading: QueryResult {
            time_ms,
            version,
            last_txn_version: last_cross_group_commit,
            output: findings,
        },
        staleness_ms,
    })
}

fn consistency(input: &mut Decoder) -> Result<Consistency, DecodeError> {
    match input.u8()? {
        0 => Ok(Consistency::Linearizable),
        1 => Ok(Consistency::Lease),
        2 => Ok(Consistency::Local),
        other => Err(DecodeError::Unknown { what: "consistency", value: other.into() }),
    }
}

fn key(input: &mut Decoder) -> Result<Key, DecodeError> {
    Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))
}

fn put_walk(out: &mut Vec<u8>, walk: &ScanRequest) {
    put_varint(out, walk.namespace.into());
    put_slots(out, &walk.slots);
    put_u64(out, walk.from.to_number());
    put_bytes(out, &walk.prefix);
    put_varint(out, walk.limit as u64);
    put_varint(out, walk.bytes as u64);
    out.push(u8::from(walk.values));
}

fn walk(input: &mut Decoder) -> Result<ScanRequest, DecodeError> {
    Ok(ScanRequest {
        namespace: namespace(input)?,
        slots: slots(input)?,
        from: position(input)?,
        prefix: input.bytes()?.to_vec(),
        limit: usize::try_from(input.varint()?).unwrap_or(usize::MAX),
        bytes: usize::try_from(input.varint()?).unwrap_or(usize::MAX),
        values: input.bool()?,
    })
}

fn put_count(out: &mut Vec<u8>, count: &Usage) {
    let [upper, lower] = [(count.deadlines_ms >> u64::BITS) as u64, count.deadlines_ms as u64];
    let parts = [count.keys, count.bytes, count.lock_bytes, count.expiring, upper, lower];
    parts.into_iter().for_each(|part| put_u64(out, part));
}

fn count(input: &mut Decoder) -> Result<Usage, DecodeError> {
    let (keys, bytes, lock_bytes, expiring) = (input.u64()?, input.u64()?, input.u64()?, input.u64()?);
    let deadlines_ms = u128::from(input.u64()?) << u64::BITS | u128::from(input.u64()?);
    Ok(Usage { keys, bytes, lock_bytes, expiring, deadlines_ms })
}

fn put_page(out: &mut Vec<u8>, page: &KeyPage) {
    put_option(out, page.next.map(Position::to_number), put_u64);
    put_option(out, page.deadline, put_u64);
    put_varint(out, page.found.len() as u64);
    for (key, found) in &page.found {
        put_bytes(out, key.as_bytes());
        put_option(out, found.as_ref(), put_entry);
    }
}

fn page(input: &mut Decoder) -> Result<KeyPage, DecodeError> {
    let next = input.option(position)?;
    let deadline = input.option(Decoder::u64)?;
    let one =
        |input: &mut Decoder| -> Result<(Key, _), DecodeError> { Ok((key(input)?, input.option(entry)?)) };
    let found = (0..input.count()?).map(|_| one(input)).collect::<Result<_, _>>()?;
    Ok(KeyPage { found, next, deadline })
}

fn put_change_position(out: &mut Vec<u8>, position: ChangePosition) {
    put_u64(out, position.index);
    put_u32(out, position.item);
}

fn change_position(input: &mut Decoder) -> Result<ChangePosition, DecodeError> {
    Ok(ChangePosition { index: input.u64()?, item: input.u32()? })
}

fn put_changes_after(out: &mut Vec<u8>, ChangesAfter { after, keys, waits_for_txns }: &ChangesAfter) {
    put_option(out, *after, put_change_position);
    let (WatchedKeys::One(bytes) | WatchedKeys::Prefix(bytes)) = keys;
    out.push(u8::from(matches!(keys, WatchedKeys::One(_))));
    put_bytes(out, bytes);
    out.push(u8::from(*waits_for_txns));
}

fn changes_after(input: &mut Decoder) -> Result<ChangesAfter, DecodeError> {
    let after = input.option(change_position)?;
    let kind = if input.bool()? { WatchedKeys::One } else { WatchedKeys::Prefix };
    Ok(ChangesAfter { after, keys: kind(input.bytes()?.to_vec()), waits_for_txns: input.bool()? })
}

fn put_changes(out: &mut Vec<u8>, ChangesPage { changes, end, version }: &ChangesPage) {
    put_change_position(out, *end);
    put_u64(out, *version);
    put_varint(out, changes.len() as u64);
    for PositionedChange { position, change } in changes {
        put_change_position(out, *position);
        put_change_record(out, change);
    }
}

fn changes(input: &mut Decoder) -> Result<ChangesPage, DecodeError> {
    let (end, version) = (change_position(input)?, input.u64()?);
    let one = |input: &mut Decoder| -> Result<_, DecodeError> {
        Ok(PositionedChange { position: change_position(input)?, change: change_record(input)? })
    };
    let changes = (0..input.count()?).map(|_| one(input)).collect::<Result<_, _>>()?;
    Ok(ChangesPage { changes, end, version })
}

fn put_slots(out: &mut Vec<u8>, slots: &[SlotSpan]) {
    put_varint(out, slots.len() as u64);
    for (first, last) in slots {
        put_varint(out, (*first).into());
        put_varint(out, (*last).into());
    }
}

fn slots(input: &mut Decoder) -> Result<Vec<SlotSpan>, DecodeError> {
    (0..input.count()?).map(|_| Ok((slot(input)?, slot(input)?))).collect()
}

fn slot(input: &mut Decoder) -> Result<Slot, DecodeError> {
    let slot = Slot::try_from(input.varint()?).ok().filter(|&slot| slot < SLOTS);
    slot.ok_or(DecodeError::Invalid("slot"))
}

fn position(input: &mut Decoder) -> Result<Position, DecodeError> {
    Position::from_number(input.u64()?).ok_or(DecodeError::Invalid("position"))
}

fn namespace(input: &mut Decoder) -> Result<NamespaceId, DecodeError> {
    NamespaceId::try_from(input.varint()?).map_err(|_| DecodeError::Invalid("namespace"))
}
