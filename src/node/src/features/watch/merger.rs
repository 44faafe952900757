//! Merges the change feeds of all groups for watches, keeping each key's changes in order.
//!
//! Each group's log is ordered, and a key belongs to one group at a time. When slots migrate, the
//! destination's log records the source's final *revision*, a position in the source's history. Later
//! changes of the destination are delayed until the source's changes have been read up to that revision.
//!
//! The list of groups comes from the local metadata, which may be old. Each read therefore checks that the
//! groups own all slots.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::try_join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::read_consistency::Consistency;
use quorate_group::limits::CHANGES_PAGE_MAX;
use quorate_group::{
    ChangePosition, ChangesAfter, ChangesPage, GroupQuery, PositionedChange, QueryOutput, SlotOwnership,
    WatchedKeys,
};
use quorate_primitives::GroupId;
use quorate_state::map::{ChangeKind, ChangeRecord, Revision, SlotSet};
use tokio::time::Instant;

use super::WatchCursor;
use crate::RequestContext;
use crate::requests::Requests;
use crate::rpc::GroupRead;

/// A change, with its group and position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SourcedChange {
    pub(super) group: GroupId,
    pub(super) position: ChangePosition,
    pub(super) change: ChangeRecord,
}

/// Reads and merges the changes of all groups.
#[derive(Debug, Clone)]
pub(super) struct ChangeMerger {
    pub(super) cursor: WatchCursor,
    /// The revision up to which the changes of each group were read.
    reached: BTreeMap<GroupId, Revision>,
    /// Whether the last read returned a full page, so that it may have stopped before the end of a log.
    pub(super) has_more: bool,
    /// The slots of each group at the last read.
    ownership: Vec<SlotOwnership>,
}

/// A group's changes that have been read but not yet merged.
struct UnorderedPage {
    changes: VecDeque<PositionedChange>,
    end: ChangePosition,
    revision: Revision,
    /// Whether all changes have been merged, and the cursor has moved to `end`.
    is_done: bool,
}

impl ChangeMerger {
    pub(super) fn new(cursor: WatchCursor) -> Self {
        Self { cursor, reached: BTreeMap::new(), has_more: false, ownership: Vec::new() }
    }

    /// Returns whether the groups of the last read own all slots.
    pub(super) fn covers_all_slots(&self) -> bool {
        SlotOwnership::covers(&self.ownership, &SlotSet::all())
    }

    /// Returns a merger whose cursor is at the current end of every group's changes.
    pub(super) async fn from_now(requests: &Requests, deadline: Instant) -> Result<Self> {
        let mut follower = Self::new(WatchCursor::new(&requests.router.require_metadata()?.cluster_id));
        let keys = &WatchedKeys::Prefix(Vec::new());
        let ends = follower.pages(requests, keys, Consistency::Linearizable, deadline, |_| None).await?;
        for (group, page) in ends.into_iter().flatten() {
            follower.cursor.advance_to(group, page.end);
            follower.reached.insert(group, page.revision);
        }
        if follower.covers_all_slots() { Ok(follower) } else { Err(unknown_owner()) }
    }

    /// Returns the next changes, or `None` if some have been compacted.
    pub(super) async fn read(
        &mut self,
        requests: &Requests,
        keys: &WatchedKeys,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Option<Vec<SourcedChange>>> {
        let cursor = self.cursor.clone();
        let after = |group| Some(cursor.position(group));
        let pages = self.pages(requests, keys, consistency, deadline, after).await?;
        Ok(pages.and_then(|pages| self.merge(pages)))
    }

    /// Reads a page from each group, after the position that `after` returns, or an empty page at the
    /// group's end if that is `None`. Returns `None` if some changes have been compacted.
    async fn pages(
        &mut self,
        requests: &Requests,
        keys: &WatchedKeys,
        consistency: Consistency,
        deadline: Instant,
        after: impl Fn(GroupId) -> Option<ChangePosition>,
    ) -> Result<Option<BTreeMap<GroupId, UnorderedPage>>> {
        let metadata = requests.router.require_metadata()?;
        let reads = metadata.groups.keys().map(|&group| {
            let request = ChangesAfter::new(after(group), keys.clone());
            async move {
                Ok::<_, Error>((group, read_page(requests, group, request, consistency, deadline).await?))
            }
        });
        let is_from_unknown_group = |positioned: &PositionedChange| {
            matches!(&positioned.change.kind, ChangeKind::AcquiredSlots(from, ..)
                if !metadata.groups.contains_key(from) && !metadata.removed_groups.contains(from))
        };
        let mut pages = BTreeMap::new();
        self.ownership.clear();
        for (group, page) in try_join_all(reads).await? {
            let Some(ChangesPage { changes, end, revision, ownership }) = page else { return Ok(None) };
            if changes.iter().any(is_from_unknown_group) {
                return Err(unknown_owner());
            }
            self.ownership.push(*ownership);
            pages.insert(group, UnorderedPage { changes: changes.into(), end, revision, is_done: false });
        }
        Ok(Some(pages))
    }

    /// Merges the changes of several groups as far as their ordering allows. Returns `None` if that needs the
    /// changes of a removed group.
    fn merge(&mut self, mut pages: BTreeMap<GroupId, UnorderedPage>) -> Option<Vec<SourcedChange>> {
        self.has_more = pages.values().any(|page| page.changes.len() >= CHANGES_PAGE_MAX);
        let mut changes = Vec::new();

        loop {
            let mut moves_on = false;
            let mut waits_for = Vec::new();
            for (&group, page) in &mut pages {
                while let Some(next) = page.changes.front() {
                    // Several changes may share a revision, so only the earlier revisions are complete.
                    moves_on |= self.reach(group, next.change.revision.previous());
                    if let ChangeKind::AcquiredSlots(from, released, _) = next.change.kind
                        && self.reached.get(&from) < Some(&released)
                    {
                        waits_for.push(from);
                        break;
                    }

                    let Some(PositionedChange { position, change }) = page.changes.pop_front() else { break };
                    self.cursor.advance_to(group, position);
                    moves_on = true;
                    if !matches!(change.kind, ChangeKind::AcquiredSlots(..)) {
                        changes.push(SourcedChange { group, position, change });
                    }
                }

                if page.changes.is_empty() && !page.is_done {
                    self.cursor.advance_to(group, page.end);
                    self.reach(group, page.revision);
                    page.is_done = true;
                    moves_on = true;
                }
            }

            if !moves_on {
                let is_gone = waits_for.iter().any(|from| !pages.contains_key(from));
                return (!is_gone).then_some(changes);
            }
        }
    }

    /// Records that a group's changes were read up to a revision. Returns whether that is further than
    /// before.
    fn reach(&mut self, group: GroupId, revision: Revision) -> bool {
        let is_further = self.reached.get(&group) < Some(&revision);
        if is_further {
            self.reached.insert(group, revision);
        }
        is_further
    }
}

pub(super) fn unknown_owner() -> Error {
    Error::of_read(
        ErrorKind::Moving,
        "a watched slot has migrated, and this node does not know where to; retry",
    )
}

/// Reads one page of a group's changes. Returns `None` if some of them have been compacted.
pub(super) async fn read_page(
    requests: &Requests,
    group: GroupId,
    request: ChangesAfter,
    consistency: Consistency,
    deadline: Instant,
) -> Result<Option<ChangesPage>> {
    let read: GroupRead = GroupRead::new(group, consistency, GroupQuery::Changes(request));
    match requests.reader.read_group(read, RequestContext::internal(deadline)).await?.reading.output {
        QueryOutput::Changes(page) => Ok(page),
        _ => Err(Error::internal("unexpected response to a watch's query for key changes")
            .without_outcome()
            .group(group)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_primitives::key::Key;
    use quorate_primitives::time::GroupTime;

    use super::*;

    /// Returns a group's page of changes, each with its version. The page is complete up to `version`.
    fn page(changes: Vec<(ChangeKind, u64)>, version: u64) -> UnorderedPage {
        let placed = (0..).zip(changes).map(|(index, (what, version))| PositionedChange {
            position: ChangePosition { index, item: 0 },
            change: ChangeRecord {
                kind: what,
                version,
                revision: Revision(version),
                time_ms: GroupTime::ZERO,
            },
        });
        UnorderedPage {
            changes: placed.collect(),
            end: ChangePosition::end_of(100),
            revision: Revision(version),
            is_done: false,
        }
    }

    fn put() -> ChangeKind {
        ChangeKind::Put(Key::new(0, b"k").unwrap())
    }

    /// Returns the arrival of slots that group `from` released at its revision `released`. The changes
    /// after it must wait until that group has been read so far.
    fn acquired(from: GroupId, released: u64) -> ChangeKind {
        ChangeKind::AcquiredSlots(from, Revision(released), SlotSet::all())
    }

    fn versions(changes: Option<Vec<SourcedChange>>) -> Option<Vec<u64>> {
        changes.map(|changes| changes.iter().map(|changes| changes.change.version).collect())
    }

    #[test]
    fn source_changes_come_before_destination_changes() {
        let mut merger = ChangeMerger::new(WatchCursor::default());
        let new_owner = || page(vec![(put(), 1), (acquired(2, 7), 8), (put(), 8)], 8);
        let old_owner = page(vec![(put(), 5), (put(), 7)], 9);
        let pages = BTreeMap::from([(1, new_owner()), (2, old_owner)]);
        assert_eq!(versions(merger.clone().merge(pages)), Some(vec![1, 5, 7, 8]));
        // A lagging replica has not reported all changes yet.
        let pages = BTreeMap::from([(1, new_owner()), (2, page(vec![(put(), 5)], 5))]);
        assert_eq!(versions(merger.merge(pages)), Some(vec![1, 5]));
        assert_eq!(merger.cursor.position(1), ChangePosition { index: 0, item: 0 });
    }

    #[test]
    fn destination_waits_for_the_rest_of_a_commit_that_spans_pages() {
        let new_owner = page(vec![(acquired(1, 7), 8), (put(), 9)], 9);

        // Group 1's page is complete only up to revision 6, so more changes of revision 7 may follow.
        let pages = BTreeMap::from([(1, page(vec![(put(), 7)], 6)), (2, new_owner)]);
        assert_eq!(versions(ChangeMerger::new(WatchCursor::default()).merge(pages)), Some(vec![7]));
    }

    #[test]
    fn full_page_of_any_group_means_more_changes_may_follow() {
        let mut merger = ChangeMerger::new(WatchCursor::default());
        let puts = |count: usize| page(vec![(put(), 1); count], 1);
        assert!(merger.merge([(1, puts(0)), (2, puts(CHANGES_PAGE_MAX))].into()).is_some());
        assert!(merger.has_more);
        assert!(merger.merge([(1, puts(1)), (2, puts(CHANGES_PAGE_MAX - 1))].into()).is_some());
        assert!(!merger.has_more);
    }

    #[test]
    fn released_slots_are_covered_only_while_their_destination_has_not_acquired_them() {
        let id = quorate_state::command::TxnId(1);
        let mut merger = ChangeMerger::new(WatchCursor::default());
        let source = SlotOwnership { released: vec![(id, SlotSet::all())], ..SlotOwnership::default() };
        merger.ownership = vec![source, SlotOwnership::default()];
        assert!(!merger.covers_all_slots());
        merger.ownership[1].incoming = Some(id);
        assert!(merger.covers_all_slots());
    }

    #[test]
    fn mutual_slot_migrations_do_not_deadlock() {
        let mut merger = ChangeMerger::new(WatchCursor::default());
        let one = page(vec![(put(), 3), (acquired(2, 5), 6), (put(), 6)], 6);
        let two = page(vec![(put(), 5), (acquired(1, 3), 6), (put(), 8)], 8);
        let changes = merger.merge([(1, one), (2, two)].into());
        assert_eq!(versions(changes), Some(vec![3, 5, 8, 6]));
    }

    #[test]
    fn unread_changes_of_a_removed_group_are_reported_missing() {
        let took = || page(vec![(acquired(2, 7), 8), (put(), 8)], 8);
        let both = || BTreeMap::from([(1, took()), (3, page(vec![(acquired(1, 8), 9)], 9))]);
        let mut merger = ChangeMerger::new(WatchCursor::default());
        assert_eq!(
            merger.clone().merge(both()),
            None,
            "group 3 waits for group 1, which waits for the removed group 2"
        );
        merger.reach(2, Revision(7));
        assert_eq!(versions(merger.merge(both())), Some(vec![8]));
    }
}
