//! Removes the oldest entries of a stream for `XTRIM` and `XADD`. A policy (`KEEPREF`, `DELREF` or `ACKED`)
//! decides what happens to an entry that is still pending in a consumer group. Such a pending entry is
//! called a *reference*.
//!
//! Each group and each pending entry that is visited is charged to the reply budget like an element of the
//! reply, which limits the work. All charges come before the first change, because a rejected command must
//! change nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::delete::Policy;
use super::group_tables::{ConsumerGroupId, PendingChanges};
use super::{EntryStream, StreamId};
use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// Removes up to `count` of the entries before index `end`, the oldest first. Returns how many.
pub(super) fn trim(
    stream: &mut EntryStream,
    count: usize,
    end: usize,
    policy: Policy,
    budget: &mut ReplyBudget,
) -> Result<usize, Rejection> {
    let count = count.min(end);
    match policy {
        Policy::KeepRef => {}
        Policy::DelRef => {
            let mut unreferenced: BTreeMap<ConsumerGroupId, PendingChanges<'static>> = BTreeMap::new();
            for (group, id, _) in references(stream, 0..count, budget)? {
                unreferenced.entry(group).or_default().insert(id, None);
            }
            for (group, changes) in &unreferenced {
                stream.groups.change_pending(*group, changes);
            }
        }
        Policy::Acked => return trim_acknowledged(stream, count, end, budget),
    }
    stream.trim(count);
    Ok(count)
}

/// Like [`trim`], but skips the entries that a group has not read or not acknowledged. As in Redis, later
/// entries are removed in their place.
fn trim_acknowledged(
    stream: &mut EntryStream,
    count: usize,
    mut end: usize,
    budget: &mut ReplyBudget,
) -> Result<usize, Rejection> {
    for group in stream.groups.iter() {
        budget.charge(0)?;
        end = end.min(group.last_delivered.next().map_or(end, |unread| stream.index_of(unread)));
    }

    // Each entry that must be kept extends the range by one, until `count` entries can be removed or `end`
    // is reached.
    let mut visited = 0;
    let mut kept = BTreeSet::new();
    loop {
        let next = end.min(count + kept.len());
        if next == visited {
            break;
        }
        kept.extend(references(stream, visited..next, budget)?.into_iter().map(|(_, _, index)| index));
        visited = next;
    }
    // The gaps between the kept entries are removed from the back, so that the other indexes stay valid.
    let mut gap_end = visited;
    for &index in kept.iter().rev() {
        stream.entries.remove(index + 1..gap_end);
        gap_end = index;
    }
    stream.trim(gap_end);
    Ok(visited - kept.len())
}

/// Returns the references to the entries with these indexes: the group in which an entry is pending, its ID
/// and its index.
fn references(
    stream: &EntryStream,
    indexes: Range<usize>,
    budget: &mut ReplyBudget,
) -> Result<Vec<(ConsumerGroupId, StreamId, usize)>, Rejection> {
    let mut found = Vec::new();
    let last = indexes.clone().next_back().and_then(|index| stream.id_at(index));
    let Some((first, last)) = stream.id_at(indexes.start).zip(last) else { return Ok(found) };
    for group in stream.groups.iter() {
        budget.charge(0)?;
        for pending in group.pending_from(first).take_while(|pending| pending.id <= last) {
            budget.charge(0)?;
            found.extend(stream.find(pending.id).map(|index| (group.id, pending.id, index)));
        }
    }
    Ok(found)
}
