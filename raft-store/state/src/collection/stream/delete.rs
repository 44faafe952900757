//! `XDELEX` and `XACKDEL`: delete stream entries, and control what happens to their references in consumer
//! groups. A *reference* is an item in a group's pending entries list: the entry was delivered, but is not
//! acknowledged yet.
//!
//! The `ReplyBudget` limits the size of the reply. `charge(0)` charges the fixed overhead of one element.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::entries::id;
use super::group_tables::{ConsumerGroupId, PendingChanges};
use super::{EntryStream, StreamId};
use crate::collection::CollectionReply;
use crate::collection::arguments::{integer, is_keyword, redis_error, syntax_error};
use crate::collection::dispatch::{CollectionCommand, CommandResult, Event, Work, WriteFn, write};
use crate::growth::Growth;
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

pub(crate) const COMMANDS: &[CollectionCommand] = &[
    write("xdelex", WriteFn::Stream(xdelex), Work::Limited, Growth::None, Event::Named("xdel"))
        .checks_type_first(|_| true),
    write("xackdel", WriteFn::Stream(xackdel), Work::Limited, Growth::None, Event::Named("xdel"))
        .checks_type_first(|_| true),
];

/// The reply for an ID that is not in the stream or, for `XACKDEL`, is not pending in the group.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
/// The reply for an ID that `ACKED` keeps, because a group has not read or not acknowledged it.
const STILL_REFERENCED: i64 = 2;

/// The treatment of an entry that is pending in a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    /// Delete the entry, and leave it pending.
    KeepRef,
    /// Delete the entry, and remove it from all pending entries lists.
    DelRef,
    /// Delete the entry only if all groups have read and acknowledged it.
    Acked,
}

impl Policy {
    pub(super) fn from_keyword(option: &[u8]) -> Option<Self> {
        let policies = [("keepref", Self::KeepRef), ("delref", Self::DelRef), ("acked", Self::Acked)];
        policies.into_iter().find(|(name, _)| is_keyword(option, name)).map(|(_, policy)| policy)
    }
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS numids id …`, in any order. The IDs are not parsed yet.
fn parse_options(mut rest: &[Bytes]) -> Result<(Policy, &[Bytes]), Rejection> {
    let mut policy = None;
    let mut ids = None;
    while let [option, after @ ..] = rest {
        rest = match (Policy::from_keyword(option), after) {
            (Some(named), _) if policy.is_none() => {
                policy = Some(named);
                after
            }
            (None, [count, after @ ..]) if is_keyword(option, "ids") => {
                let count = integer(count).ok().and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| *count > 0);
                let count = count.ok_or_else(|| redis_error("Number of IDs must be a positive integer"))?;
                let (listed, after) = after.split_at_checked(count).ok_or_else(|| {
                    redis_error("The `numids` parameter must match the number of arguments")
                })?;
                ids = Some(listed);
                after
            }
            _ => return Err(syntax_error()),
        };
    }
    Ok((policy.unwrap_or(Policy::KeepRef), ids.ok_or_else(|| redis_error("IDS option is required"))?))
}

fn xdelex(stream: &mut EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    delete(stream, None, arguments, budget)
}

fn xackdel(stream: &mut EntryStream, arguments: &[Bytes], budget: &mut ReplyBudget) -> CommandResult {
    let [name, options @ ..] = arguments else { return Err(syntax_error()) };
    delete(stream, Some(&name[..]), options, budget)
}

/// Deletes entries. With a `group_name`, it acknowledges them first, and ignores those that are not pending
/// there.
fn delete(
    stream: &mut EntryStream,
    group_name: Option<&[u8]>,
    options: &[Bytes],
    budget: &mut ReplyBudget,
) -> CommandResult {
    let (policy, texts) = parse_options(options)?;
    for _ in texts {
        budget.charge(0)?;
    }
    let group = group_name.and_then(|name| stream.groups.get(name));
    if stream.is_absent || group_name.is_some() && group.is_none() {
        return Ok(CollectionReply::List(texts.iter().map(|_| CollectionReply::Int(NOT_FOUND)).collect()));
    }
    let ids = texts.iter().map(|text| id(text)).collect::<Result<Vec<_>, _>>()?;
    let is_selected = |id: &StreamId| group.is_none_or(|group| group.pending(*id).is_some());
    let mut selected: BTreeSet<StreamId> = ids.iter().copied().filter(is_selected).collect();
    let group = group.map(|group| group.id);
    let Effects { mut unreferenced, kept } = effects(stream, &selected, group, policy, budget)?;
    if let Some(group) = group {
        unreferenced.insert(group, selected.iter().map(|id| (*id, None)).collect());
    }

    let mut replies = Vec::with_capacity(ids.len());
    let mut deleted = Vec::new();
    for id in ids {
        // A repeated ID has already been acknowledged or deleted.
        let is_first = selected.remove(&id);
        let code = if kept.contains(&id) && (is_first || group.is_none()) {
            STILL_REFERENCED
        } else if is_first && (group.is_some() || stream.find(id).is_some()) {
            deleted.push(id);
            DELETED
        } else {
            NOT_FOUND
        };
        replies.push(CollectionReply::Int(code));
    }
    for (group, changes) in &unreferenced {
        stream.groups.change_pending(*group, changes);
    }
    stream.delete(&deleted);
    Ok(CollectionReply::List(replies))
}

/// The effects of a policy. They are collected before the stream is changed, because finding them may
/// exceed the budget, and a rejected command must change nothing.
#[derive(Default)]
struct Effects {
    /// The pending entries to remove from each group.
    unreferenced: BTreeMap<ConsumerGroupId, PendingChanges<'static>>,
    /// The entries that must stay in the stream.
    kept: BTreeSet<StreamId>,
}

/// Finds the references to `ids` in all groups except the one that acknowledges them. Each lookup is charged
/// like an element of the reply, which limits the work on a stream with many groups.
fn effects(
    stream: &EntryStream,
    ids: &BTreeSet<StreamId>,
    acknowledging: Option<ConsumerGroupId>,
    policy: Policy,
    budget: &mut ReplyBudget,
) -> Result<Effects, Rejection> {
    let mut effects = Effects::default();
    if policy == Policy::KeepRef {
        return Ok(effects);
    }

    let mut delivered_to_all = StreamId::MAX;
    for group in stream.groups.iter() {
        budget.charge(0)?;
        delivered_to_all = delivered_to_all.min(group.last_delivered);
        if Some(group.id) == acknowledging {
            continue;
        }

        // Iterate over the smaller of the two: the group's pending entries, or the IDs.
        let candidates: Vec<StreamId> = if group.pending_len() < ids.len() {
            group.pending_from(StreamId::ZERO).map(|entry| entry.id).collect()
        } else {
            ids.iter().copied().collect()
        };
        for id in candidates {
            budget.charge(0)?;
            if !ids.contains(&id) || group.pending(id).is_none() {
                continue;
            }
            if policy == Policy::Acked {
                effects.kept.insert(id);
            } else {
                effects.unreferenced.entry(group.id).or_default().insert(id, None);
            }
        }
    }

    if policy == Policy::Acked {
        effects.kept.extend(ids.iter().copied().filter(|id| *id > delivered_to_all));
    }
    Ok(effects)
}
