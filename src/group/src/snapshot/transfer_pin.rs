//! Pins the snapshot that a group is sending to lagging followers.
//!
//! While a snapshot is pinned, openraft gets no newer one (see `SnapshotPin`) and the log after it is
//! retained. A follower that has received it can therefore continue with entries instead of needing the next
//! snapshot at once.
//!
//! The pin lasts until every follower that started receiving the snapshot has installed it and has caught up
//! to the part of the log that is retained anyway. It is released earlier if no chunk or entry is delivered
//! for slightly longer than [`SNAPSHOT_RESUME_WITHIN`], or if the node needs the disk space. The time that a
//! follower takes to install the snapshot does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES;
use quorate_snapshots::StoredSnapshot;
use raft_store::SnapshotPin;
use tokio::time::Instant;

use crate::limits::{SNAPSHOT_RESUME_WITHIN, whole_state_timeout};

/// Returns how long a replica may take to install a snapshot of this many chunks.
pub(crate) fn install_timeout(chunks: u32) -> Duration {
    whole_state_timeout(u64::from(chunks) * SNAPSHOT_CHUNK_BYTES as u64)
}

/// How much of a snapshot one follower has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamProgress {
    /// The last log index that the snapshot covers.
    pub(crate) last_index: u64,
    pub(crate) sent_chunks: u32,
    pub(crate) chunks: u32,
    /// The size of the whole snapshot.
    pub(crate) bytes: u64,
}

impl StreamProgress {
    pub(crate) fn is_installing(&self) -> bool {
        self.sent_chunks >= self.chunks
    }

    /// Estimates the bytes that were sent, as if all chunks had the same size.
    pub(crate) fn sent_bytes(&self) -> u64 {
        (u128::from(self.bytes) * u128::from(self.sent_chunks) / u128::from(self.chunks.max(1))) as u64
    }
}

/// Reports the progress of one attempt to send a snapshot, until it is dropped.
pub(crate) struct OpenStream(Arc<Mutex<StreamProgress>>);

impl OpenStream {
    pub(crate) fn count_chunk(&self) {
        self.0.lock().sent_chunks += 1;
    }
}

#[derive(Debug)]
struct PinnedSnapshot {
    snapshot: StoredSnapshot,
    /// The followers that are still receiving the pinned snapshot.
    to: BTreeSet<NodeId>,
    /// The followers that have the whole snapshot and now receive log entries, each with the last index that
    /// it is known to have.
    behind: BTreeMap<NodeId, u64>,
    /// When a chunk or a later entry was last delivered, or when the transfer first started. A restart does
    /// not count as progress.
    progressed_at: Instant,
}

/// The snapshot being sent, if any. Shared by the group's replication clients.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    pin: SnapshotPin,
    state: Mutex<OutgoingState>,
}

#[derive(Debug, Default)]
struct OutgoingState {
    pinned: Option<PinnedSnapshot>,
    /// The last index that was purged or whose purge was requested. openraft may purge later, but no longer
    /// sends entries up to that index.
    purged_upto: u64,
    /// The progress of the current attempt for each follower. It ends when its `OpenStream` is dropped.
    streams: BTreeMap<NodeId, Weak<Mutex<StreamProgress>>>,
}

impl OutgoingSnapshot {
    pub(crate) fn new(pin: SnapshotPin) -> Self {
        Self { pin, state: Mutex::default() }
    }

    /// Records that `target` starts receiving `snapshot`, and pins the snapshot. Only one snapshot is
    /// pinned at a time; any other is sent unpinned. A snapshot is not pinned either if the log after it
    /// was purged before the follower responded: the follower could not continue from it, and would receive
    /// the same snapshot forever.
    pub(crate) fn begin(&self, target: NodeId, snapshot: &StoredSnapshot) {
        let OutgoingState { pinned, purged_upto, .. } = &mut *self.state.lock();
        if pinned.is_none() && *purged_upto > last_in(snapshot) {
            return;
        }
        let fresh = || {
            self.pin.set(snapshot.clone());
            let to = BTreeSet::new();
            let behind = BTreeMap::new();
            PinnedSnapshot { snapshot: snapshot.clone(), to, behind, progressed_at: Instant::now() }
        };
        let pinned = pinned.get_or_insert_with(fresh);
        if pinned.snapshot.id() == snapshot.id() {
            pinned.to.insert(target);
            pinned.behind.remove(&target);
        }
    }

    /// Begins to report the progress of `target`, which already has `sent_chunks` of the snapshot.
    pub(crate) fn open_stream(
        &self,
        target: NodeId,
        snapshot: &StoredSnapshot,
        sent_chunks: u32,
    ) -> OpenStream {
        let last_index = last_in(snapshot);
        let chunks = snapshot.chunks();
        let bytes = snapshot.bytes();
        let progress = Arc::new(Mutex::new(StreamProgress { last_index, sent_chunks, chunks, bytes }));
        let streams = &mut self.state.lock().streams;
        streams.retain(|_, stream| stream.strong_count() > 0);
        streams.insert(target, Arc::downgrade(&progress));
        OpenStream(progress)
    }

    /// Returns the progress of the snapshot that `target` is receiving or installing now.
    pub(crate) fn stream_to(&self, target: NodeId) -> Option<StreamProgress> {
        let stream = self.state.lock().streams.get(&target)?.upgrade()?;
        Some(*stream.lock())
    }

    /// Returns whether the log is retained for `target`.
    pub(crate) fn is_pinned_for(&self, target: NodeId) -> bool {
        let state = self.state.lock();
        state
            .pinned
            .as_ref()
            .is_some_and(|pinned| pinned.to.contains(&target) || pinned.behind.contains_key(&target))
    }

    pub(crate) fn record_progress(&self, snapshot: &StoredSnapshot) {
        if let Some(pinned) =
            self.state.lock().pinned.as_mut().filter(|pinned| pinned.snapshot.id() == snapshot.id())
        {
            pinned.progressed_at = Instant::now();
        }
    }

    /// Records that `target` has installed `snapshot`. From now on [`Self::release_if_caught_up`] tracks its
    /// progress.
    pub(crate) fn done(&self, target: NodeId, snapshot: &StoredSnapshot) {
        if let Some(pinned) =
            self.state.lock().pinned.as_mut().filter(|pinned| pinned.snapshot.id() == snapshot.id())
            && pinned.to.remove(&target)
        {
            pinned.behind.insert(target, pinned.last_index());
            pinned.progressed_at = Instant::now();
        }
    }

    /// Releases the snapshot once every follower has all of it, and all entries before `kept_from`, the first
    /// index that stays in the log anyway. `matched` returns the index up to which a follower has the log at
    /// least, or `None` if it no longer follows this replica.
    pub(crate) fn release_if_caught_up(&self, kept_from: u64, matched: impl Fn(NodeId) -> Option<u64>) {
        self.release_if(&mut self.state.lock().pinned, |pinned| {
            let before = pinned.behind.clone();
            pinned.behind.retain(|&node, seen| {
                *seen = matched(node).map_or(kept_from, |matched| matched.max(*seen));
                *seen + 1 < kept_from
            });
            if pinned.behind != before {
                pinned.progressed_at = Instant::now();
            }
            pinned.to.is_empty() && pinned.behind.is_empty()
        });
    }

    /// Releases the snapshot. Transfers in flight continue, but cannot be resumed.
    pub(crate) fn release(&self) {
        self.release_if(&mut self.state.lock().pinned, |_| true);
    }

    /// Returns the last index of the pinned snapshot. First releases it if the transfer has stalled or the
    /// log after it was purged. `purged` is the last purged index.
    pub(crate) fn pinned_index(&self, purged: Option<u64>, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        state.purged_upto = state.purged_upto.max(purged.unwrap_or(0));
        let purged_upto = state.purged_upto;
        let is_installing =
            state.streams.values().filter_map(Weak::upgrade).any(|stream| stream.lock().is_installing());
        self.release_if(&mut state.pinned, |pinned| {
            pinned.is_stale(now) && !is_installing || purged_upto > pinned.last_index()
        });
        state.pinned.as_ref().map(PinnedSnapshot::last_index)
    }

    /// Caps the purge index `upto` so that the log after the pinned snapshot is retained. The caller then
    /// requests the purge, so the log up to the returned index counts as purged from now on.
    pub(crate) fn reserve_purge(&self, upto: u64) -> u64 {
        let mut state = self.state.lock();
        let upto = state.pinned.as_ref().map_or(upto, |pinned| upto.min(pinned.last_index()));
        state.purged_upto = state.purged_upto.max(upto);
        upto
    }

    fn release_if(
        &self,
        pinned: &mut Option<PinnedSnapshot>,
        should_release: impl FnOnce(&mut PinnedSnapshot) -> bool,
    ) {
        if pinned.as_mut().is_some_and(should_release) {
            *pinned = None;
            self.pin.clear();
        }
    }
}

impl PinnedSnapshot {
    fn last_index(&self) -> u64 {
        last_in(&self.snapshot)
    }

    /// Returns whether the transfer has stalled. The pin lasts slightly longer than the follower keeps its
    /// partial snapshot.
    fn is_stale(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.progressed_at) > SNAPSHOT_RESUME_WITHIN + Duration::from_secs(1)
    }
}

fn last_in(snapshot: &StoredSnapshot) -> u64 {
    snapshot.metadata().last.map_or(0, |last| last.index)
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use quorate_snapshots::SnapshotStore;
    use raft_store::types::{LeaderId, LogId, SnapshotMeta};
    use tempfile::TempDir;

    use super::*;

    /// Returns an idle state, its pin, and two snapshots that end at indexes 10 and 20.
    fn outgoing() -> (TempDir, SnapshotPin, OutgoingSnapshot, [StoredSnapshot; 2]) {
        let dir = quorate_test_dir::tempdir().unwrap();
        let store = SnapshotStore::open(dir.path()).unwrap();
        let snapshot = |index| {
            let last_log_id = Some(LogId { leader_id: LeaderId::new(1, 1), index });
            store
                .begin(1)
                .unwrap()
                .finish(raft_store::stored_meta(
                    &SnapshotMeta { last_log_id, ..SnapshotMeta::default() },
                    &raft_store::Leaderships::default(),
                ))
                .unwrap()
        };
        let pin = SnapshotPin::default();
        (dir, pin.clone(), OutgoingSnapshot::new(pin), [snapshot(10), snapshot(20)])
    }

    #[tokio::test]
    async fn pin_lasts_until_followers_reach_the_retained_log() {
        let (_dir, pin, outgoing, [first, _]) = outgoing();
        outgoing.begin(2, &first);
        outgoing.begin(3, &first);

        // The log is retained from index 50 even without the pin. The closure gives each follower's last
        // index.
        outgoing.release_if_caught_up(50, |_| Some(60));
        assert!(pin.get().is_some(), "no follower has it yet");
        outgoing.done(2, &first);
        outgoing.done(3, &first);
        outgoing.release_if_caught_up(50, |_| Some(0));
        assert!(pin.get().is_some(), "both have no more than it");
        outgoing.release_if_caught_up(50, |node| Some(if node == 2 { 60 } else { 48 }));
        assert!(pin.get().is_some(), "the log from 49 on is still needed");
        outgoing.release_if_caught_up(60, |_| Some(58));
        assert!(pin.get().is_some(), "it falls behind");
        outgoing.release_if_caught_up(60, |_| Some(59));
        assert!(pin.get().is_none(), "60 and what follows stays anyway");
    }

    #[tokio::test]
    async fn stalled_or_removed_follower_releases_the_pin() {
        let (_dir, pin, outgoing, [first, second]) = outgoing();
        outgoing.begin(2, &first);
        outgoing.done(2, &first);
        outgoing.release_if_caught_up(50, |_| Some(10));

        // The pin lasts one second longer than `SNAPSHOT_RESUME_WITHIN`.
        let after_timeout = Instant::now() + SNAPSHOT_RESUME_WITHIN + Duration::from_secs(2);
        assert_eq!((outgoing.pinned_index(None, after_timeout), pin.get().is_none()), (None, true));
        outgoing.begin(3, &second);
        outgoing.done(3, &second);
        outgoing.release_if_caught_up(50, |_| None);
        assert!(pin.get().is_none(), "it is no follower any more");
    }

    #[tokio::test]
    async fn first_snapshot_stays_pinned_until_all_receivers_finish() {
        let (_dir, pin, outgoing, [first, second]) = outgoing();
        outgoing.begin(2, &first);
        outgoing.begin(3, &first);
        outgoing.begin(4, &second);
        assert_eq!(outgoing.pinned_index(Some(4), Instant::now()), Some(10));
        outgoing.done(2, &first);
        outgoing.done(3, &second);
        outgoing.done(4, &second);
        outgoing.release_if_caught_up(0, |_| Some(20));
        assert_eq!(pin.get().map(|pinned| pinned.id()), Some(first.id()));
        outgoing.done(3, &first);
        outgoing.release_if_caught_up(0, |_| Some(20));
        assert_eq!((outgoing.pinned_index(Some(4), Instant::now()), pin.get().is_none()), (None, true));
        outgoing.begin(4, &second);
        assert_eq!(outgoing.pinned_index(Some(4), Instant::now()), Some(20));
        outgoing.release();
        assert!(outgoing.pinned_index(Some(4), Instant::now()).is_none() && pin.get().is_none());
    }

    #[tokio::test]
    async fn purging_past_the_snapshot_releases_it() {
        let (_dir, pin, outgoing, [first, _]) = outgoing();
        outgoing.begin(2, &first);

        // The first argument is the last purged index.
        assert_eq!(outgoing.pinned_index(Some(10), Instant::now()), Some(10));
        assert_eq!((outgoing.pinned_index(Some(11), Instant::now()), pin.get().is_none()), (None, true));
    }

    #[tokio::test]
    async fn requested_purge_counts_as_done() {
        let (_dir, pin, outgoing, [first, second]) = outgoing();
        assert_eq!(outgoing.reserve_purge(15), 15);
        outgoing.begin(2, &first);
        assert!(pin.get().is_none(), "the follower could not continue from it");
        outgoing.begin(2, &second);
        assert_eq!(pin.get().map(|pinned| pinned.id()), Some(second.id()));
        assert_eq!(outgoing.reserve_purge(25), 20, "the log after the pinned snapshot is retained");
        assert_eq!(outgoing.pinned_index(Some(4), Instant::now()), Some(20));
    }

    #[tokio::test]
    async fn slow_install_keeps_the_pin() {
        let (_dir, _, outgoing, [first, _]) = outgoing();
        outgoing.begin(2, &first);

        // A follower that has all chunks is installing the snapshot, for as long as its stream is open.
        let stream = outgoing.open_stream(2, &first, first.chunks());
        let much_later = Instant::now() + 10 * SNAPSHOT_RESUME_WITHIN;
        assert_eq!(outgoing.pinned_index(None, much_later), Some(10));
        drop(stream);
        assert_eq!(outgoing.pinned_index(None, much_later), None);
    }

    #[tokio::test]
    async fn stalled_transfer_releases_the_pin() {
        let (_dir, pin, outgoing, [first, _]) = outgoing();
        let later = Instant::now() + SNAPSHOT_RESUME_WITHIN;
        outgoing.begin(2, &first);
        assert_eq!(outgoing.pinned_index(None, later), Some(10));

        // The pin lasts one second longer than `SNAPSHOT_RESUME_WITHIN`.
        let after_timeout = later + Duration::from_secs(2);
        assert_eq!((outgoing.pinned_index(None, after_timeout), pin.get().is_none()), (None, true));
    }
}
