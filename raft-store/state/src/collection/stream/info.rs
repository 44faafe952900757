//! `XINFO`: introspection of streams, consumer groups and consumers.
//!
//! The `ReplyBudget` limits the size of the reply. The node that received the command appends its Unix time
//! in ms to the arguments, from which the idle times are computed.

use bytes::Bytes;
use quorate_primitives::time::UnixTime;

use super::entries::{entry_replies, entry_reply, id_reply, parse_count, take_time};
use super::group_tables::{ConsumerGroup, ConsumerTimes};
use super::groups::{PENDING_REPLY_BYTES, subcommand_syntax};
use super::{EntryStream, StreamId};
use crate::collection::CollectionReply;
use crate::collection::arguments::{integer, is_keyword, syntax_error};
use crate::collection::dispatch::{CollectionCommand, CommandResult, ReadFn, Work, read};
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

pub(crate) const COMMANDS: &[CollectionCommand] =
    &[read("xinfo", ReadFn::Stream(xinfo), Work::Scan).with_wall_clock()];

/// The default `COUNT` of `XINFO STREAM FULL`.
const INFO_ENTRIES: usize = 10;

/// The number of entries in a node of Redis's radix tree. `XINFO STREAM` reports the size of that tree,
/// which Quorate does not have, so the size is computed from this number. Reporting the real number of
/// pages would make the reply differ between replicas.
const NODE_ENTRIES: usize = 100;

/// The bytes that a group or consumer is charged in a reply, besides its name: field names and integers.
const DESCRIPTION_BYTES: usize = 256;

/// The active time of a consumer that has never received an entry.
const NEVER: CollectionReply = CollectionReply::Int(-1);

fn xinfo(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let (now_ms, arguments) = take_time(arguments)?;
    if stream.is_absent {
        return Err(Rejection::Missing);
    }

    Ok(match arguments {
        [subcommand] if is_keyword(subcommand, "stream") => fields(stream_info(stream, budget)?),
        [subcommand, full] if is_keyword(subcommand, "stream") && is_keyword(full, "full") => {
            full_stream_info(stream, INFO_ENTRIES, budget)?
        }
        [subcommand, full, option, count]
            if is_keyword(subcommand, "stream")
                && is_keyword(full, "full")
                && is_keyword(option, "count") =>
        {
            let count = if integer(count)? < 0 { INFO_ENTRIES } else { parse_count(count)? };
            full_stream_info(stream, count, budget)?
        }
        [subcommand] if is_keyword(subcommand, "groups") => {
            let groups = stream.groups.sorted();
            for group in &groups {
                budget.charge(DESCRIPTION_BYTES + group.name.len())?;
            }
            CollectionReply::list(groups.into_iter().map(|group| fields(group_info(stream, group))))
        }
        [subcommand, name] if is_keyword(subcommand, "consumers") => {
            consumers(stream.group(name)?, now_ms, budget)?
        }
        [subcommand, ..] => return Err(subcommand_syntax("XINFO", subcommand)),
        [] => return Err(syntax_error()),
    })
}

type InfoFields = Vec<(&'static str, CollectionReply)>;

fn fields(info: InfoFields) -> CollectionReply {
    let name = |name: &'static str| CollectionReply::Bytes(Bytes::from_static(name.as_bytes()));
    CollectionReply::Map(info.into_iter().map(|(field, value)| (name(field), value)).collect())
}

fn number(number: u64) -> CollectionReply {
    CollectionReply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn stream_info(stream: &EntryStream, budget: &mut ReplyBudget) -> Result<InfoFields, Rejection> {
    let mut entry = |at: Option<usize>| {
        at.and_then(|at| stream.iter_from(at).next())
            .map_or(Ok(CollectionReply::Null), |entry| entry_reply(entry, budget))
    };
    let mut info = counts(stream);
    info.extend([
        ("groups", CollectionReply::count(stream.groups.count())),
        ("first-entry", entry(Some(0))?),
        ("last-entry", entry(stream.len().checked_sub(1))?),
    ]);
    Ok(info)
}

fn counts(stream: &EntryStream) -> InfoFields {
    let first = stream.id_at(0).unwrap_or_default();
    vec![
        ("length", CollectionReply::count(stream.len())),
        ("radix-tree-keys", CollectionReply::count(stream.len().div_ceil(NODE_ENTRIES))),
        ("radix-tree-nodes", CollectionReply::count(stream.len().div_ceil(NODE_ENTRIES))),
        ("last-generated-id", id_reply(stream.last_id)),
        ("max-deleted-entry-id", id_reply(stream.max_deleted_id)),
        ("entries-added", number(stream.entries_added)),
        ("recorded-first-entry-id", id_reply(first)),
    ]
}

fn group_info(stream: &EntryStream, group: ConsumerGroup<'_>) -> InfoFields {
    vec![
        ("name", CollectionReply::Bytes(Bytes::copy_from_slice(group.name))),
        ("consumers", CollectionReply::count(group.consumer_count())),
        ("pending", CollectionReply::count(group.pending_len())),
        ("last-delivered-id", id_reply(group.last_delivered)),
        ("entries-read", entries_read(stream, group)),
        ("lag", CollectionReply::count(lag(stream, group))),
    ]
}

fn lag(stream: &EntryStream, group: ConsumerGroup<'_>) -> usize {
    group.last_delivered.next().map_or(0, |next| stream.len() - stream.index_of(next))
}

/// Returns the number of entries added up to the group's last delivered ID. It is null if there are none,
/// and once a later entry was deleted, which makes it unknown.
fn entries_read(stream: &EntryStream, group: ConsumerGroup<'_>) -> CollectionReply {
    let read = stream.entries_added.saturating_sub(lag(stream, group) as u64);
    if read > 0 && stream.max_deleted_id <= group.last_delivered {
        number(read)
    } else {
        CollectionReply::Null
    }
}

fn consumers(group: ConsumerGroup<'_>, now_ms: UnixTime, budget: &mut ReplyBudget) -> CommandResult {
    let mut consumers = Vec::new();
    for (name, times) in group.consumers() {
        budget.charge(DESCRIPTION_BYTES)?;
        consumers.push(fields(vec![
            ("name", CollectionReply::copy(name, budget)?),
            ("pending", CollectionReply::count(group.pending_count(name))),
            ("idle", number(now_ms.ms_since(times.seen_ms))),
            ("inactive", times.active_ms.map_or(NEVER, |active_ms| number(now_ms.ms_since(active_ms)))),
        ]));
    }
    Ok(CollectionReply::List(consumers))
}

/// `XINFO STREAM FULL`: at most `count` entries, and at most `count` pending entries per group and consumer.
fn full_stream_info(stream: &EntryStream, count: usize, budget: &mut ReplyBudget) -> CommandResult {
    let mut groups = Vec::new();
    for group in stream.groups.sorted() {
        budget.charge(DESCRIPTION_BYTES + group.name.len())?;
        let mut pending = Vec::new();
        for entry in group.pending_from(StreamId::ZERO).take(count) {
            budget.charge(PENDING_REPLY_BYTES + entry.consumer.len())?;
            let id = id_reply(entry.id);
            let consumer = CollectionReply::Bytes(Bytes::copy_from_slice(entry.consumer));
            let row = [id, consumer, number(entry.delivered_ms.as_ms()), number(entry.delivery_count)];
            pending.push(CollectionReply::list(row));
        }

        let consumers =
            group.consumers().map(|(name, times)| full_consumer_info(group, name, times, count, budget));
        groups.push(fields(vec![
            ("name", CollectionReply::Bytes(Bytes::copy_from_slice(group.name))),
            ("last-delivered-id", id_reply(group.last_delivered)),
            ("entries-read", entries_read(stream, group)),
            ("lag", CollectionReply::count(lag(stream, group))),
            ("pel-count", CollectionReply::count(group.pending_len())),
            ("pending", CollectionReply::List(pending)),
            ("consumers", CollectionReply::List(consumers.collect::<Result<_, _>>()?)),
        ]));
    }

    let entries = entry_replies(stream.iter_from(0).take(count), budget)?;
    let mut info = counts(stream);
    info.extend([("entries", CollectionReply::List(entries)), ("groups", CollectionReply::List(groups))]);
    Ok(fields(info))
}

fn full_consumer_info(
    group: ConsumerGroup<'_>,
    name: &[u8],
    times: ConsumerTimes,
    count: usize,
    budget: &mut ReplyBudget,
) -> CommandResult {
    budget.charge(DESCRIPTION_BYTES)?;
    let mut pending = Vec::new();
    for entry in group.pending_of(name, StreamId::ZERO).take(count) {
        budget.charge(PENDING_REPLY_BYTES)?;
        let row = [id_reply(entry.id), number(entry.delivered_ms.as_ms()), number(entry.delivery_count)];
        pending.push(CollectionReply::list(row));
    }
    Ok(fields(vec![
        ("name", CollectionReply::copy(name, budget)?),
        ("seen-time", number(times.seen_ms.as_ms())),
        ("active-time", times.active_ms.map_or(NEVER, |active_ms| number(active_ms.as_ms()))),
        ("pel-count", CollectionReply::count(group.pending_count(name))),
        ("pending", CollectionReply::List(pending)),
    ]))
}
