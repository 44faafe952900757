//! Reads the changes of all groups, and puts those of each key in order.
//!
//! Each group's log has an order of its own. That is enough, as a key is in one group at a time. When slots change hands, the
//! new owner's log says so, and names the version that the old owner had in the end. What follows there waits until the
//! changes of the old owner have been read up to that version.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::try_join_all;
use quorate_base::GroupId;
use quorate_state::map::{WatchedChange, WhatChanged};
use tokio::time::Instant;

use super::WatchCursor;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::{ChangePlace, ChangesAfter, ChangesPage, Findings, GroupQuery, PlacedChange, WatchedKeys};
use quorate_common::config::consistency::Consistency;
use crate::rpc::GroupRead;
use crate::routing::Requests;
use crate::routing::router::millis_until;

/// A change of a key, or of many.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyNews {
    pub(super) group: GroupId,
    pub(super) place: ChangePlace,
    /// What has changed.
    pub(super) change: WatchedChange,
}

/// The changes of all groups, read up to a cursor.
#[derive(Debug, Clone)]
pub(super) struct ChangeFollower {
    pub(super) cursor: WatchCursor,
    /// The version up to which the changes of each group were read.
    reached: BTreeMap<GroupId, u64>,
}

/// The part of a group's changes that was read and not passed on yet.
struct UnorderedPage {
    changes: VecDeque<PlacedChange>,
    end: ChangePlace,
    version: u64,
    is_done: bool,
}

impl ChangeFollower {
    pub(super) fn new(cursor: WatchCursor) -> Self {
        Self { cursor, reached: BTreeMap::new() }
    }

    /// Begins at the present end of all groups.
    pub(super) async fn from_now(requests: &Requests, deadline: Instant) -> Result<Self> {
        let mut follower = Self::new(WatchCursor::new(&requests.member_doc()?.cluster_id));
        let keys = &WatchedKeys::Prefix(Vec::new());
        let ends = follower.pages(requests, keys, Consistency::Linearizable, deadline, |_| None).await?;
        for (group, page) in ends.into_iter().flatten() {
            follower.cursor.pass(group, page.end);
            follower.reached.insert(group, page.version);
        }
        Ok(follower)
    }

    /// Returns the next changes. Returns `None` if some of them are remembered nowhere.
    pub(super) async fn read(
        &mut self,
        requests: &Requests,
        keys: &WatchedKeys,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Option<Vec<KeyNews>>> {
        let after = |group| Some(self.cursor.place(group));
        let pages = self.pages(requests, keys, consistency, deadline, after).await?;
        Ok(pages.and_then(|pages| self.put_in_order(pages)))
    }

    async fn pages(
        &self,
        requests: &Requests,
        keys: &WatchedKeys,
        consistency: Consistency,
        deadline: Instant,
        after: impl Fn(GroupId) -> Option<ChangePlace>,
    ) -> Result<Option<BTreeMap<GroupId, UnorderedPage>>> {
        let doc = requests.member_doc()?;
        let reads = doc.groups.keys().map(|&group| {
            let request = ChangesAfter { after: after(group), keys: keys.clone(), waits_for_txns: false };
            async move {
                Ok::<_, Error>((group, read_page(requests, group, request, consistency, deadline).await?))
            }
        });
        let mut pages = BTreeMap::new();
        for (group, page) in try_join_all(reads).await? {
            let Some(ChangesPage { changes, end, version }) = page else { return Ok(None) };
            pages.insert(group, UnorderedPage { changes: changes.into(), end, version, is_done: false });
        }
        Ok(Some(pages))
    }

    /// Takes as much from the pages as can be passed on. Returns `None` if that needs changes of a group which is gone.
    fn put_in_order(&mut self, mut pages: BTreeMap<GroupId, UnorderedPage>) -> Option<Vec<KeyNews>> {
        let mut news = Vec::new();
        loop {
            let (mut moves_on, mut waits_for) = (false, Vec::new());
            for (&group, page) in &mut pages {
                while let Some(next) = page.changes.front() {
                    if let WhatChanged::TookSlots(from) = next.change.what
                        && self.reached.get(&from) < Some(&next.change.version)
                    {
                        waits_for.push(from);
                        break;
                    }
                    let Some(PlacedChange { place, change }) = page.changes.pop_front() else { break };
                    self.pass(group, place, change.version);
                    moves_on = true;
                    if !matches!(change.what, WhatChanged::TookSlots(_)) {
                        news.push(KeyNews { group, place, change });
                    }
                }
                if page.changes.is_empty() && !page.is_done {
                    self.pass(group, page.end, page.version);
                    (page.is_done, moves_on) = (true, true);
                }
            }
            if !moves_on {
                let is_gone = waits_for.iter().any(|from| !pages.contains_key(from));
                return (!is_gone).then_some(news);
            }
        }
    }

    fn pass(&mut self, group: GroupId, place: ChangePlace, version: u64) {
        self.cursor.pass(group, place);
        let reached = self.reached.entry(group).or_default();
        *reached = version.max(*reached);
    }
}

/// Reads one page of a group's changes. Returns `None` if some of them have been compacted.
pub(super) async fn read_page(
    requests: &Requests,
    group: GroupId,
    request: ChangesAfter,
    consistency: Consistency,
    deadline: Instant,
) -> Result<Option<ChangesPage>> {
    let query = GroupQuery::Changes(request);
    let read: GroupRead =
        GroupRead { group, consistency, follower: None, timeout_ms: millis_until(deadline), query };
    match requests.read_group(read, deadline).await?.answer.findings {
        Findings::Changes(page) => Ok(page),
        _ => {
            Err(Error::of_read(ErrorKind::Internal, "unexpected response to a query for changes")
                .group(group))
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::key::Key;

    use super::*;

    fn page(changes: Vec<(WhatChanged, u64)>, version: u64) -> UnorderedPage {
        let placed = (0..).zip(changes).map(|(index, (what, version))| PlacedChange {
            place: ChangePlace { index, item: 0 },
            change: WatchedChange { what, version, time_ms: 0 },
        });
        UnorderedPage { changes: placed.collect(), end: ChangePlace::end_of(100), version, is_done: false }
    }

    fn put() -> WhatChanged {
        WhatChanged::Put(Key::new(0, b"k").unwrap())
    }

    fn versions(news: Option<Vec<KeyNews>>) -> Option<Vec<u64>> {
        news.map(|news| news.iter().map(|news| news.change.version).collect())
    }

    #[test]
    fn the_old_owners_changes_come_first() {
        let mut follower = ChangeFollower::new(WatchCursor::default());
        let new_owner = || page(vec![(put(), 1), (WhatChanged::TookSlots(2), 7), (put(), 8)], 8);
        let old_owner = page(vec![(put(), 5), (put(), 7)], 9);
        let pages = BTreeMap::from([(1, new_owner()), (2, old_owner)]);
        assert_eq!(versions(follower.clone().put_in_order(pages)), Some(vec![1, 5, 7, 8]));
        // A replica that is behind has not told everything yet.
        let pages = BTreeMap::from([(1, new_owner()), (2, page(vec![(put(), 5)], 5))]);
        assert_eq!(versions(follower.put_in_order(pages)), Some(vec![1, 5]));
        assert_eq!(follower.cursor.place(1), ChangePlace { index: 0, item: 0 });
    }

    #[test]
    fn two_groups_that_take_slots_from_each_other_do_not_wait_for_ever() {
        let mut follower = ChangeFollower::new(WatchCursor::default());
        let one = page(vec![(put(), 3), (WhatChanged::TookSlots(2), 5), (put(), 6)], 6);
        let two = page(vec![(put(), 5), (WhatChanged::TookSlots(1), 3), (put(), 8)], 8);
        let news = follower.put_in_order([(1, one), (2, two)].into());
        assert_eq!(versions(news), Some(vec![3, 5, 8, 6]));
    }

    #[test]
    fn changes_of_a_group_that_is_gone_are_missed_unless_they_were_read() {
        let took = || page(vec![(WhatChanged::TookSlots(2), 7), (put(), 8)], 8);
        let both = || BTreeMap::from([(1, took()), (3, page(vec![(WhatChanged::TookSlots(1), 8)], 9))]);
        let mut follower = ChangeFollower::new(WatchCursor::default());
        assert_eq!(
            follower.clone().put_in_order(both()),
            None,
            "group 3 waits for group 1, which waits in vain"
        );
        follower.pass(2, ChangePlace::default(), 7);
        assert_eq!(versions(follower.put_in_order(both())), Some(vec![8]));
    }
}
