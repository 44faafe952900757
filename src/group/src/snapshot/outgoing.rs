//! Holds the snapshot that a group is sending to followers that lag too far behind for its log.
//!
//! While the snapshot is held, openraft gets this one and no newer one (see `SnapshotPin`), and the log after
//! it stays. So a follower that has received it goes on with entries, and does not need the next snapshot at
//! once.
//!
//! The snapshot is held until every follower that began to receive it has all of it, and has then caught up
//! by entries so far that the log it still needs would stay anyway. It is released earlier if no chunk or
//! entry has arrived for a little more than [`SNAPSHOT_RESUME_WITHIN`]. The part of the node that limits the
//! disk usage ([`quorate_node`]) may release it earlier too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::NodeId;
use raft_store::SnapshotPin;
use quorate_snapshots::StoredSnapshot;
use tokio::time::Instant;

use quorate_common::limits::SNAPSHOT_RESUME_WITHIN;

#[derive(Debug)]
struct HeldSnapshot {
    snapshot: StoredSnapshot,
    /// The followers that have begun to receive it and do not have all of it yet.
    to: BTreeSet<NodeId>,
    /// The followers that have all of it and now receive entries, each with the last index that it is known
    /// to have.
    behind: BTreeMap<NodeId, u64>,
    /// The time at which a chunk of it or an entry after it last arrived, or at which it was first begun.
    /// Beginning it again is no progress.
    moved_at: Instant,
}

/// The snapshot that is on its way, if there is one. The group's clients share it.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pin: SnapshotPin,
    state: Mutex<OutgoingState>,
}

#[derive(Debug, Default)]
struct OutgoingState {
    held: Option<HeldSnapshot>,
    /// The last index that was purged from the log, or that openraft was asked to purge. It may purge the log
    /// later, but from then on it sends no follower anything up to that index.
    gone: u64,
}

impl Outgoing {
    /// Creates the state without a snapshot on its way. `pin` is that of the group's state machine.
    pub(crate) fn new(pin: SnapshotPin) -> Self {
        Self { pin, state: Mutex::default() }
    }

    /// Notes that `target` begins to receive `snapshot`. Only one snapshot is held at a time. If openraft had
    /// asked for another one before, that one is sent without being held. So is a snapshot if the log after
    /// it was purged before the follower answered. The follower could not go on from it, and would get the
    /// same snapshot for ever.
    pub(crate) fn begin(&self, target: NodeId, snapshot: &StoredSnapshot) {
        let OutgoingState { held, gone } = &mut *self.state.lock();
        if held.is_none() && *gone > last_in(snapshot) {
            return;
        }
        let fresh = || {
            self.pin.set(snapshot.clone());
            let (to, behind) = (BTreeSet::new(), BTreeMap::new());
            HeldSnapshot { snapshot: snapshot.clone(), to, behind, moved_at: Instant::now() }
        };
        let held = held.get_or_insert_with(fresh);
        if held.snapshot.id() == snapshot.id() {
            held.to.insert(target);
            held.behind.remove(&target);
        }
    }

    /// Notes that a chunk of `snapshot` arrived.
    pub(crate) fn moved(&self, snapshot: &StoredSnapshot) {
        if let Some(held) = self.state.lock().held.as_mut().filter(|held| held.snapshot.id() == snapshot.id())
        {
            held.moved_at = Instant::now();
        }
    }

    /// Notes that `target` has all of `snapshot`. From now on [`Self::follow`] notes how far the follower is.
    pub(crate) fn done(&self, target: NodeId, snapshot: &StoredSnapshot) {
        if let Some(held) = self.state.lock().held.as_mut().filter(|held| held.snapshot.id() == snapshot.id())
            && held.to.remove(&target)
        {
            held.behind.insert(target, held.covers());
            held.moved_at = Instant::now();
        }
    }

    /// Releases the snapshot once every follower has all of it, and all entries before `kept_from`, the first
    /// index that stays in the log anyway. `matched` returns the index up to which a follower has the log at
    /// least, or `None` if it no longer follows this replica.
    pub(crate) fn follow(&self, kept_from: u64, matched: impl Fn(NodeId) -> Option<u64>) {
        self.release_if(&mut self.state.lock().held, |held| {
            let before = held.behind.clone();
            held.behind.retain(|&node, seen| {
                *seen = matched(node).map_or(kept_from, |matched| matched.max(*seen));
                *seen + 1 < kept_from
            });
            if held.behind != before {
                held.moved_at = Instant::now();
            }
            held.to.is_empty() && held.behind.is_empty()
        });
    }

    /// Releases the snapshot. Streams under way go on, but cannot be resumed.
    pub(crate) fn release(&self) {
        self.release_if(&mut self.state.lock().held, |_| true);
    }

    /// Returns the last index in the snapshot that is held. Releases the snapshot first if holding it is of
    /// no use: nothing has arrived for too long, or the log after it is gone. `purged` is the last index that
    /// was purged.
    pub(crate) fn covers(&self, purged: Option<u64>, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        state.gone = state.gone.max(purged.unwrap_or(0));
        let gone = state.gone;
        self.release_if(&mut state.held, |held| held.is_stale(now) || gone > held.covers());
        state.held.as_ref().map(HeldSnapshot::covers)
    }

    /// Returns the index up to which openraft may be asked to purge the log, `upto` at most. The log after
    /// the snapshot that is held stays. The caller then asks openraft, so the log up to that index counts as
    /// gone from now on.
    pub(crate) fn purge(&self, upto: u64) -> u64 {
        let mut state = self.state.lock();
        let upto = state.held.as_ref().map_or(upto, |held| upto.min(held.covers()));
        state.gone = state.gone.max(upto);
        upto
    }

    fn release_if(&self, held: &mut Option<HeldSnapshot>, unwanted: impl FnOnce(&mut HeldSnapshot) -> bool) {
        if held.as_mut().is_some_and(unwanted) {
            *held = None;
            self.pin.clear();
        }
    }
}

impl HeldSnapshot {
    /// Returns the last index in the snapshot.
    fn covers(&self) -> u64 {
        last_in(&self.snapshot)
    }

    /// Returns whether nothing has arrived for too long. The snapshot is held a little longer than the
    /// follower keeps what it has.
    fn is_stale(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.moved_at) > SNAPSHOT_RESUME_WITHIN + Duration::from_secs(1)
    }
}

fn last_in(snapshot: &StoredSnapshot) -> u64 {
    snapshot.covers().last.map_or(0, |last| last.index)
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use raft_store::types::{LeaderId, LogId, SnapshotMeta};
    use quorate_snapshots::SnapshotStore;
    use tempfile::TempDir;

    use super::*;

    /// Returns the state without a snapshot on its way, its pin, and two snapshots that end at index 10 and
    /// 20.
    fn outgoing() -> (TempDir, SnapshotPin, Outgoing, [StoredSnapshot; 2]) {
        let dir = tempfile::tempdir().unwrap();
        let store = SnapshotStore::open(dir.path()).unwrap();
        let snapshot = |index| {
            let last_log_id = Some(LogId { leader_id: LeaderId::new(1, 1), index });
            store.begin(1).unwrap().finish(raft_store::stored_meta(&SnapshotMeta { last_log_id, ..SnapshotMeta::default() })).unwrap()
        };
        let pin = SnapshotPin::default();
        (dir, pin.clone(), Outgoing::new(pin), [snapshot(10), snapshot(20)])
    }

    #[tokio::test]
    async fn the_log_behind_a_snapshot_stays_until_the_follower_needs_no_more_than_stays_anyway() {
        let (_dir, pin, outgoing, [first, _]) = outgoing();
        outgoing.begin(2, &first);
        outgoing.begin(3, &first);
        outgoing.follow(50, |_| Some(60));
        assert!(pin.get().is_some(), "nobody has it yet");
        outgoing.done(2, &first);
        outgoing.done(3, &first);
        outgoing.follow(50, |_| Some(0));
        assert!(pin.get().is_some(), "both have no more than it");
        outgoing.follow(50, |node| Some(if node == 2 { 60 } else { 48 }));
        assert!(pin.get().is_some(), "the log from 49 on is still needed");
        outgoing.follow(60, |_| Some(58));
        assert!(pin.get().is_some(), "it falls behind");
        outgoing.follow(60, |_| Some(59));
        assert!(pin.get().is_none(), "60 and what follows stays anyway");
    }

    #[tokio::test]
    async fn a_follower_that_makes_no_progress_or_is_gone_is_waited_for_no_longer() {
        let (_dir, pin, outgoing, [first, second]) = outgoing();
        outgoing.begin(2, &first);
        outgoing.done(2, &first);
        outgoing.follow(50, |_| Some(10));
        let in_vain = Instant::now() + SNAPSHOT_RESUME_WITHIN + Duration::from_secs(2);
        assert_eq!((outgoing.covers(None, in_vain), pin.get().is_none()), (None, true));
        outgoing.begin(3, &second);
        outgoing.done(3, &second);
        outgoing.follow(50, |_| None);
        assert!(pin.get().is_none(), "it is no follower any more");
    }

    #[tokio::test]
    async fn the_first_snapshot_is_held_until_all_who_began_it_have_it() {
        let (_dir, pin, outgoing, [first, second]) = outgoing();
        outgoing.begin(2, &first);
        outgoing.begin(3, &first);
        outgoing.begin(4, &second);
        assert_eq!(outgoing.covers(Some(4), Instant::now()), Some(10));
        outgoing.done(2, &first);
        outgoing.done(3, &second);
        outgoing.done(4, &second);
        outgoing.follow(0, |_| Some(20));
        assert_eq!(pin.get().map(|pinned| pinned.id()), Some(first.id()));
        outgoing.done(3, &first);
        outgoing.follow(0, |_| Some(20));
        assert_eq!((outgoing.covers(Some(4), Instant::now()), pin.get().is_none()), (None, true));
        outgoing.begin(4, &second);
        assert_eq!(outgoing.covers(Some(4), Instant::now()), Some(20));
        outgoing.release();
        assert!(outgoing.covers(Some(4), Instant::now()).is_none() && pin.get().is_none());
    }

    #[tokio::test]
    async fn a_snapshot_is_of_no_use_once_the_log_behind_it_is_gone() {
        let (_dir, pin, outgoing, [first, _]) = outgoing();
        outgoing.begin(2, &first);
        assert_eq!(outgoing.covers(Some(10), Instant::now()), Some(10));
        assert_eq!((outgoing.covers(Some(11), Instant::now()), pin.get().is_none()), (None, true));
    }

    #[tokio::test]
    async fn what_openraft_was_told_to_let_go_of_counts_as_gone_before_it_does() {
        let (_dir, pin, outgoing, [first, second]) = outgoing();
        assert_eq!(outgoing.purge(15), 15);
        outgoing.begin(2, &first);
        assert!(pin.get().is_none(), "the follower could not go on from it");
        outgoing.begin(2, &second);
        assert_eq!(pin.get().map(|pinned| pinned.id()), Some(second.id()));
        assert_eq!(outgoing.purge(25), 20, "it can from this one, as long as it is held");
        assert_eq!(outgoing.covers(Some(4), Instant::now()), Some(20));
    }

    #[tokio::test]
    async fn a_snapshot_is_given_up_a_while_after_its_last_chunk() {
        let (_dir, pin, outgoing, [first, _]) = outgoing();
        let later = Instant::now() + SNAPSHOT_RESUME_WITHIN;
        outgoing.begin(2, &first);
        assert_eq!(outgoing.covers(None, later), Some(10));
        let in_vain = later + Duration::from_secs(2);
        assert_eq!((outgoing.covers(None, in_vain), pin.get().is_none()), (None, true));
    }
}
