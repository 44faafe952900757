//! `XINFO`: introspection of streams, consumer groups and consumers.

use bytes::Bytes;

use super::entries::{entry_replies, entry_reply, id_reply, parse_count, take_time};
use super::groups::{PENDING_REPLY_BYTES, subcommand_syntax};
use super::{ConsumerGroup, EntryStream, StreamId};
use crate::collection::arguments::{integer, is_keyword, syntax_error};
use crate::collection::dispatch::{CollectionCommand, CommandResult, Handler};
use crate::collection::{CollectionReply, NameAndValue};
use crate::command::Rejection;
use crate::reply_budget::ReplyBudget;

pub(crate) const COMMANDS: &[CollectionCommand] =
    &[CollectionCommand::new("xinfo", Handler::ReadStream(xinfo)).with_wall_clock()];

/// The default `COUNT` of `XINFO STREAM FULL`.
const INFO_ENTRIES: usize = 10;

/// The bytes that a group or consumer is charged in a reply, besides its name: field names and integers.
const DESCRIPTION_BYTES: usize = 256;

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
            for group in &stream.groups {
                budget.charge(DESCRIPTION_BYTES + group.name.len())?;
            }
            CollectionReply::list(stream.groups.iter().map(|group| fields(group_info(stream, group))))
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
        ("groups", CollectionReply::count(stream.groups.len())),
        ("first-entry", entry(Some(0))?),
        ("last-entry", entry(stream.len().checked_sub(1))?),
    ]);
    Ok(info)
}

fn counts(stream: &EntryStream) -> InfoFields {
    let first = stream.iter_from(0).next().map_or(StreamId::ZERO, |(id, _)| id);
    vec![
        ("length", CollectionReply::count(stream.len())),
        ("radix-tree-keys", CollectionReply::count(stream.entries.pages())),
        ("radix-tree-nodes", CollectionReply::count(stream.entries.pages())),
        ("last-generated-id", id_reply(stream.last_id)),
        ("max-deleted-entry-id", id_reply(stream.max_deleted_id)),
        ("entries-added", number(stream.entries_added)),
        ("recorded-first-entry-id", id_reply(first)),
    ]
}

fn group_info(stream: &EntryStream, group: &ConsumerGroup) -> InfoFields {
    vec![
        ("name", CollectionReply::Bytes(group.name.clone())),
        ("consumers", CollectionReply::count(group.consumers.len())),
        ("pending", CollectionReply::count(group.pending.len())),
        ("last-delivered-id", id_reply(group.last_delivered)),
        ("entries-read", entries_read(stream, group)),
        ("lag", CollectionReply::count(lag(stream, group))),
    ]
}

fn lag(stream: &EntryStream, group: &ConsumerGroup) -> usize {
    group.last_delivered.next().map_or(0, |next| stream.len() - stream.index_of(next))
}

/// Returns the number of entries added up to the group's last delivered ID. It is unknown (null) once a later
/// entry was deleted.
fn entries_read(stream: &EntryStream, group: &ConsumerGroup) -> CollectionReply {
    let read = stream.entries_added.saturating_sub(lag(stream, group) as u64);
    if read > 0 && stream.max_deleted_id <= group.last_delivered {
        number(read)
    } else {
        CollectionReply::Null
    }
}

fn consumers(group: &ConsumerGroup, now_ms: u64, budget: &mut ReplyBudget) -> CommandResult {
    let mut consumers = Vec::new();
    for (name, seen) in sorted_consumers(group) {
        budget.charge(DESCRIPTION_BYTES)?;
        consumers.push(fields(vec![
            ("name", CollectionReply::copy(name, budget)?),
            ("pending", CollectionReply::count(group.pending_count(name))),
            ("idle", number(now_ms.saturating_sub(seen_ms(seen)))),
        ]));
    }
    Ok(CollectionReply::List(consumers))
}

fn seen_ms(seen: &[u8]) -> u64 {
    seen.first_chunk().map_or(0, |seen| u64::from_be_bytes(*seen))
}

/// Returns the consumers of a group in the order of their names, each with the time when it was last seen.
fn sorted_consumers(group: &ConsumerGroup) -> impl Iterator<Item = NameAndValue<'_>> {
    let mut consumers: Vec<_> = group.consumers.iter().collect();
    consumers.sort_unstable();
    consumers.into_iter()
}

/// `XINFO STREAM FULL`: at most `count` entries, and at most `count` pending entries per group and consumer.
fn full_stream_info(stream: &EntryStream, count: usize, budget: &mut ReplyBudget) -> CommandResult {
    let mut groups = Vec::new();
    for group in &stream.groups {
        budget.charge(DESCRIPTION_BYTES + group.name.len())?;
        let mut pending = Vec::new();
        for entry in group.pending_from(StreamId::ZERO).take(count) {
            budget.charge(PENDING_REPLY_BYTES + entry.consumer.len())?;
            let (id, consumer) = (id_reply(entry.id), CollectionReply::Bytes(entry.consumer));
            let row = [id, consumer, number(entry.delivered_ms), number(entry.delivery_count)];
            pending.push(CollectionReply::list(row));
        }
        let consumers =
            sorted_consumers(group).map(|(name, seen)| full_consumer_info(group, name, seen, count, budget));
        groups.push(fields(vec![
            ("name", CollectionReply::Bytes(group.name.clone())),
            ("last-delivered-id", id_reply(group.last_delivered)),
            ("entries-read", entries_read(stream, group)),
            ("lag", CollectionReply::count(lag(stream, group))),
            ("pel-count", CollectionReply::count(group.pending.len())),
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
    group: &ConsumerGroup,
    name: &[u8],
    seen: &[u8],
    count: usize,
    budget: &mut ReplyBudget,
) -> CommandResult {
    budget.charge(DESCRIPTION_BYTES)?;
    let mut pending = Vec::new();
    for entry in group.pending_from(StreamId::ZERO).filter(|entry| entry.consumer == name).take(count) {
        budget.charge(PENDING_REPLY_BYTES)?;
        let row = [id_reply(entry.id), number(entry.delivered_ms), number(entry.delivery_count)];
        pending.push(CollectionReply::list(row));
    }
    Ok(fields(vec![
        ("name", CollectionReply::copy(name, budget)?),
        ("seen-time", number(seen_ms(seen))),
        ("pel-count", CollectionReply::count(group.pending_count(name))),
        ("pending", CollectionReply::List(pending)),
    ]))
}
