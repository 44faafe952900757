//! `XINFO`: what there is to know about a stream, its groups and their consumers.

use bytes::Bytes;

use crate::collection::arguments::{integer, is, syntax};
use crate::collection::call::{CollectionCommand, CommandAnswer, Run};
use super::{ConsumerGroup, EntryStream, StreamId};
use super::entries::{count_of, entry_replies, entry_reply, id_reply, take_time, unfit};
use super::groups::{NO_GROUP, PENDING_REPLY_BYTES, subcommand_syntax};
use crate::collection::{CollectionReply, NameAndValue};
use crate::budget::ReplyBudget;
use crate::command::Rejection;

/// The command of this file.
pub(crate) const COMMANDS: &[CollectionCommand] =
    &[CollectionCommand::new("xinfo", Run::LookAtStream(xinfo))];

/// The entries that `XINFO STREAM FULL` shows if no number is given.
const INFO_ENTRIES: usize = 10;

/// The bytes that a group or consumer is charged in a reply, besides its name: field names and integers.
const DESCRIPTION_BYTES: usize = 256;

/// `XINFO STREAM|GROUPS|CONSUMERS …`.
fn xinfo(stream: &EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandAnswer {
    let (now_ms, arguments) = take_time(arguments)?;
    if stream.is_absent {
        return Err(Rejection::Missing);
    }
    Ok(match arguments {
        [what] if is(what, "stream") => fields(about_stream(stream, budget)?),
        [what, full] if is(what, "stream") && is(full, "full") => everything(stream, INFO_ENTRIES, budget)?,
        [what, full, word, count] if is(what, "stream") && is(full, "full") && is(word, "count") => {
            everything(stream, if integer(count)? < 0 { INFO_ENTRIES } else { count_of(count)? }, budget)?
        }
        [what] if is(what, "groups") => {
            for group in &stream.groups {
                budget.charge(DESCRIPTION_BYTES + group.name.len())?;
            }
            list(stream.groups.iter().map(|group| fields(about_group(stream, group))))
        }
        [what, name] if is(what, "consumers") => {
            consumers(stream.group(name).ok_or_else(|| unfit(NO_GROUP))?, now_ms, budget)?
        }
        [what, ..] => return Err(subcommand_syntax("XINFO", what)),
        [] => return Err(syntax()),
    })
}

type NamedFacts = Vec<(&'static str, CollectionReply)>;

fn fields(facts: NamedFacts) -> CollectionReply {
    let name = |name: &'static str| CollectionReply::Bytes(Bytes::from_static(name.as_bytes()));
    CollectionReply::Map(facts.into_iter().map(|(field, value)| (name(field), value)).collect())
}

fn list(parts: impl Iterator<Item = CollectionReply>) -> CollectionReply {
    CollectionReply::List(parts.collect())
}

fn number(number: u64) -> CollectionReply {
    CollectionReply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn about_stream(stream: &EntryStream, budget: &mut ReplyBudget) -> Result<NamedFacts, Rejection> {
    let mut entry = |at: Option<usize>| {
        at.and_then(|at| stream.from(at).next())
            .map_or(Ok(CollectionReply::Null), |entry| entry_reply(entry, budget))
    };
    let mut facts = counts(stream);
    facts.extend([
        ("groups", CollectionReply::count(stream.groups.len())),
        ("first-entry", entry(Some(0))?),
        ("last-entry", entry(stream.len().checked_sub(1))?),
    ]);
    Ok(facts)
}

fn counts(stream: &EntryStream) -> NamedFacts {
    let first = stream.from(0).next().map_or(StreamId::ZERO, |(id, _)| id);
    vec![
        ("length", CollectionReply::count(stream.len())),
        ("radix-tree-keys", CollectionReply::count(stream.entries.pages())),
        ("radix-tree-nodes", CollectionReply::count(stream.entries.pages())),
        ("last-generated-id", id_reply(stream.last)),
        ("max-deleted-entry-id", id_reply(stream.deleted)),
        ("entries-added", number(stream.added)),
        ("recorded-first-entry-id", id_reply(first)),
    ]
}

fn about_group(stream: &EntryStream, group: &ConsumerGroup) -> NamedFacts {
    vec![
        ("name", CollectionReply::Bytes(group.name.clone())),
        ("consumers", CollectionReply::count(group.consumers.len())),
        ("pending", CollectionReply::count(group.pending.len())),
        ("last-delivered-id", id_reply(group.last)),
        ("entries-read", entries_read(stream, group)),
        ("lag", CollectionReply::count(lag(stream, group))),
    ]
}

/// Returns how many entries no consumer of a group has got yet.
fn lag(stream: &EntryStream, group: &ConsumerGroup) -> usize {
    group.last.next().map_or(0, |next| stream.len() - stream.index_of(next))
}

/// Returns how many entries were added up to the group's place. Once some behind it were deleted, nobody knows.
fn entries_read(stream: &EntryStream, group: &ConsumerGroup) -> CollectionReply {
    let read = stream.added.saturating_sub(lag(stream, group) as u64);
    if read > 0 && stream.deleted <= group.last { number(read) } else { CollectionReply::Null }
}

fn consumers(group: &ConsumerGroup, now_ms: u64, budget: &mut ReplyBudget) -> CommandAnswer {
    let mut consumers = Vec::new();
    for (name, seen) in sorted_consumers(group) {
        budget.charge(DESCRIPTION_BYTES)?;
        consumers.push(fields(vec![
            ("name", CollectionReply::copy(name, budget)?),
            ("pending", CollectionReply::count(group.count_of(name))),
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

/// Shows a stream with its entries, groups, consumers and pending entries, at most `count` of each.
fn everything(stream: &EntryStream, count: usize, budget: &mut ReplyBudget) -> CommandAnswer {
    let mut groups = Vec::new();
    for group in &stream.groups {
        budget.charge(DESCRIPTION_BYTES + group.name.len())?;
        let mut pending = Vec::new();
        for entry in group.from(StreamId::ZERO).take(count) {
            budget.charge(PENDING_REPLY_BYTES + entry.consumer.len())?;
            let (id, consumer) = (id_reply(entry.id), CollectionReply::Bytes(entry.consumer));
            pending.push(list([id, consumer, number(entry.delivered_ms), number(entry.times)].into_iter()));
        }
        let consumers =
            sorted_consumers(group).map(|(name, seen)| everything_of(group, name, seen, count, budget));
        groups.push(fields(vec![
            ("name", CollectionReply::Bytes(group.name.clone())),
            ("last-delivered-id", id_reply(group.last)),
            ("entries-read", entries_read(stream, group)),
            ("lag", CollectionReply::count(lag(stream, group))),
            ("pel-count", CollectionReply::count(group.pending.len())),
            ("pending", CollectionReply::List(pending)),
            ("consumers", CollectionReply::List(consumers.collect::<Result<_, _>>()?)),
        ]));
    }
    let entries = entry_replies(stream.from(0).take(count), budget)?;
    let mut facts = counts(stream);
    facts.extend([("entries", CollectionReply::List(entries)), ("groups", CollectionReply::List(groups))]);
    Ok(fields(facts))
}

fn everything_of(
    group: &ConsumerGroup,
    name: &[u8],
    seen: &[u8],
    count: usize,
    budget: &mut ReplyBudget,
) -> CommandAnswer {
    budget.charge(DESCRIPTION_BYTES)?;
    let mut pending = Vec::new();
    for entry in group.from(StreamId::ZERO).filter(|entry| entry.consumer == name).take(count) {
        budget.charge(PENDING_REPLY_BYTES)?;
        pending.push(list([id_reply(entry.id), number(entry.delivered_ms), number(entry.times)].into_iter()));
    }
    Ok(fields(vec![
        ("name", CollectionReply::copy(name, budget)?),
        ("seen-time", number(seen_ms(seen))),
        ("pel-count", CollectionReply::count(group.count_of(name))),
        ("pending", CollectionReply::List(pending)),
    ]))
}
