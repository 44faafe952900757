//! The apply observer: passes state changes to the rest of the group after each applied entry.
//!
//! The state machine calls `AppliedState`, which mirrors some values of the map so that other tasks can
//! read them without its lock, and wakes those tasks. `Progress` lets a task wait until an entry has been
//! applied.
//! The *map* is the group's in-memory data. *Group time* is the leader's clock, which each entry carries
//! and which decides when keys expire.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::command::Condition;
use quorate_state::map::{ChangeKind, ChangeRecord, KeyEvent, Position, TtlMap};
use raft_store::types::{LeaderId, LogId};
use raft_store::{ApplyObserver, CopyGate, META_GROUP};
use tokio::sync::{Notify, watch};

use crate::commit_demand::CommitDemand;
use crate::digests::Checks;
use crate::eviction::Evictor;
use crate::group_time::GroupClock;
use crate::log_floor::LogFloor;
use crate::watch::blocked_keys::BlockedKeyTable;
use crate::watch::keyspace_events::KeyEventFeed;
use crate::watch::lock_queues::LockQueues;
use crate::watch::{ChangeBuffer, ChangePosition};
use crate::{GroupDeps, KeyStats};

const NO_EXPIRY_TIME: u64 = u64::MAX;

/// Updates the group's clock, and wakes the tasks that wait for a change of the map.
#[derive(Debug)]
pub(crate) struct AppliedState {
    pub(crate) group: GroupId,
    node: NodeId,
    key_events: Arc<KeyEventFeed>,
    pub(crate) key_stats: Arc<KeyStats>,
    pub(crate) clock: GroupClock,
    pub(crate) evictor: Evictor,
    pub(crate) changes: ChangeBuffer,
    pub(crate) blocked_keys: BlockedKeyTable,
    pub(crate) lock_queues: LockQueues,
    /// The latest consistency checks, which compare the maps of all replicas.
    pub(crate) checks: Checks,
    pub(crate) commit_demand: CommitDemand,
    /// Delays log entries while the heap has no space for the pages that they would copy from a frozen map.
    copy_gate: Arc<CopyGate>,
    /// The size of the map, which can be read while the map is locked.
    pub(crate) map_bytes: AtomicU64,
    /// The first entry of this node's latest leadership.
    own_first_entry: Mutex<Option<LogId>>,
    /// The index of the entry after the last applied one, or 0 if that is unknown.
    next_index: AtomicU64,
    /// The group time of the last applied entry, in ms.
    time_ms: AtomicU64,
    /// The earliest expiry time of any key, in ms of group time, or [`NO_EXPIRY_TIME`].
    expiry_time: AtomicU64,
    /// The map's version, which counts its changes.
    version: AtomicU64,
    /// The newest version that the snapshot is known to cover.
    snapshot_version: AtomicU64,
    /// The number of changes in the entries that this replica has applied since it was opened.
    pub(crate) applied_changes: AtomicU64,
    /// The map's [`TtlMap::unused_versions`].
    unused_versions: AtomicU64,
    /// Whether a cross-group transaction locks any key.
    has_locked_keys: AtomicBool,
    /// The last applied entry that began a leadership or changed the membership.
    pub(crate) role_entry: Mutex<Option<LogId>>,
    /// Wakes the task that publishes such changes.
    pub(crate) role_changed: Notify,
    /// Wakes the ticker, which proposes the entries that make keys expire, when the earliest expiry time
    /// moves earlier.
    pub(crate) expiry_time_closer: Notify,
    /// Wakes the task that waits for a change of the map's content.
    pub(crate) content_changed: Notify,
}

impl AppliedState {
    pub(crate) fn new(group: GroupId, deps: &GroupDeps) -> Arc<Self> {
        Arc::new(Self {
            group,
            node: deps.node,
            key_events: deps.key_events.clone(),
            key_stats: deps.key_stats.clone(),
            clock: GroupClock::new(),
            evictor: Evictor::default(),
            changes: ChangeBuffer::new(deps.changes.clone()),
            blocked_keys: BlockedKeyTable::default(),
            lock_queues: LockQueues::default(),
            checks: Checks::default(),
            commit_demand: CommitDemand::default(),
            copy_gate: deps.copy_gate.clone(),
            map_bytes: AtomicU64::new(0),
            own_first_entry: Mutex::new(None),
            next_index: AtomicU64::new(0),
            time_ms: AtomicU64::new(0),
            expiry_time: AtomicU64::new(NO_EXPIRY_TIME),
            version: AtomicU64::new(0),
            snapshot_version: AtomicU64::new(0),
            applied_changes: AtomicU64::new(0),
            unused_versions: AtomicU64::new(0),
            has_locked_keys: AtomicBool::new(false),
            role_entry: Mutex::new(None),
            role_changed: Notify::new(),
            expiry_time_closer: Notify::new(),
            content_changed: Notify::new(),
        })
    }

    /// Returns the index of the first entry of this node's leadership `leader`, if it has been applied.
    pub(crate) fn first_index_of(&self, leader: LeaderId) -> Option<u64> {
        self.own_first_entry.lock().filter(|first| first.leader_id == leader).map(|first| first.index)
    }

    /// Returns whether this replica should learn of each commit without waiting for the next append.
    pub(crate) fn awaits_commits(&self) -> bool {
        self.commit_demand.is_active() || self.group == META_GROUP || self.key_events.is_enabled()
    }

    pub(crate) fn time_ms(&self) -> GroupTime {
        GroupTime::from_ms(self.time_ms.load(Ordering::Acquire))
    }

    pub(crate) fn expiry_time(&self) -> Option<GroupTime> {
        Some(self.expiry_time.load(Ordering::Acquire))
            .filter(|&expiry_time| expiry_time != NO_EXPIRY_TIME)
            .map(GroupTime::from_ms)
    }

    /// Returns the map's version. It grows by one with each change.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn has_locked_keys(&self) -> bool {
        self.has_locked_keys.load(Ordering::Acquire)
    }

    pub(crate) fn record_snapshot(&self, version: u64) {
        self.snapshot_version.fetch_max(version, Ordering::AcqRel);
    }

    /// Keeps a raise of the version counter from counting as changes that the snapshot lacks.
    fn discount_unused_versions(&self, map: &TtlMap) {
        let added = map.unused_versions().saturating_sub(self.unused_versions.load(Ordering::Relaxed));
        if added > 0 {
            self.unused_versions.store(map.unused_versions(), Ordering::Relaxed);
            self.snapshot_version.fetch_add(added, Ordering::AcqRel);
        }
    }

    /// Returns the number of changes since the last snapshot. The count is slightly too high if changes were
    /// applied while the snapshot was taken.
    pub(crate) fn changes_since_snapshot(&self) -> u64 {
        self.version().saturating_sub(self.snapshot_version.load(Ordering::Acquire))
    }

    /// Returns whether this node counts an entry's accesses in its key statistics. Every replica applies
    /// the entry, but only the node that proposed it counts them.
    fn counts_accesses(&self, log_id: &LogId) -> bool {
        log_id.leader_id.node_id == self.node
    }

    /// Counts the changes since the last call of `applied`. No entry changes 2^32 keys, so a larger step has
    /// only raised the version.
    fn count_changes(&self, map: &TtlMap) {
        let changes = u32::try_from(map.version().saturating_sub(self.version())).unwrap_or(0);
        self.applied_changes.fetch_add(changes.into(), Ordering::Relaxed);
    }

    fn record_role_change(&self, log_id: &LogId) {
        *self.role_entry.lock() = Some(*log_id);
        self.role_changed.notify_one();
    }

    fn update_expiry_time(&self, map: &TtlMap) {
        self.time_ms.store(map.time_ms().as_ms(), Ordering::Release);
        let expiry_time = map.next_removal_time().map_or(NO_EXPIRY_TIME, GroupTime::as_ms);
        if expiry_time < self.expiry_time.swap(expiry_time, Ordering::AcqRel) {
            self.expiry_time_closer.notify_one();
        }
    }
}

impl ApplyObserver for AppliedState {
    fn applied(&self, log_id: &LogId, map: &TtlMap) {
        self.count_changes(map);
        self.next_index.store(log_id.index + 1, Ordering::Relaxed);
        self.clock.observe_entry(&log_id.leader_id, map.time_ms());
        if log_id.leader_id.node_id == self.node && self.first_index_of(log_id.leader_id).is_none() {
            *self.own_first_entry.lock() = Some(*log_id);
        }
        self.discount_unused_versions(map);
        self.version.store(map.version(), Ordering::Release);
        self.has_locked_keys.store(map.txns().has_locked_keys(), Ordering::Release);
        self.map_bytes.store(map.bytes(), Ordering::Relaxed);
        self.evictor.check_quotas(map);
        self.update_expiry_time(map);
        self.content_changed.notify_one();
        if self.role_entry.lock().is_none_or(|entry| entry.leader_id != log_id.leader_id) {
            self.record_role_change(log_id);
        }
    }

    fn on_membership(&self, log_id: &LogId) {
        self.record_role_change(log_id);
    }

    fn wants_events(&self) -> bool {
        self.key_events.is_enabled()
    }

    fn on_key_events(&self, log_id: &LogId, events: Vec<KeyEvent>) {
        self.key_events.add(self.group, log_id.leader_id.term, log_id.index, events);
    }

    fn wants_changes(&self) -> bool {
        true
    }

    fn on_changes(&self, log_id: &LogId, map: &TtlMap, changes: Vec<ChangeRecord>) {
        let next_index = self.next_index.load(Ordering::Relaxed);
        assert!(
            next_index == 0 || next_index == log_id.index,
            "invariant 5: every entry is applied, but group {} skipped from index {next_index} to {log_id}",
            self.group
        );
        if self.counts_accesses(log_id) {
            let now_s = self.key_stats.now_s();
            for change in &changes {
                if let ChangeKind::Put(key) = &change.kind {
                    self.key_stats.record_write(Position::of(key), now_s);
                }
            }
        }

        self.blocked_keys.table.on_changes(log_id.leader_id.term, map, &changes);
        self.lock_queues.table.on_changes(log_id.leader_id.term, map, &changes);

        // A raise of the versions shifts the positions as a skip does, but no entry was lost.
        let index = ChangePosition::index_of(log_id.index, map.version());
        if map.unused_versions() != self.unused_versions.load(Ordering::Relaxed) {
            self.changes.renumber_next(ChangePosition::index_of(log_id.index, self.version()), index);
        }
        self.changes.add(index, changes);

        // A release of slots changes no key, but watches wait for it before they follow the destination.
        if map.has_released_slots() {
            self.changes.wake_watches();
        }
    }

    fn wants_reads(&self, log_id: &LogId) -> bool {
        self.counts_accesses(log_id) || self.evictor.reads().is_enabled()
    }

    /// Records the reads that were part of a log entry. Otherwise a key that is read only in mixed
    /// pipelines or transactions would be evicted as if it were cold.
    fn on_reads(&self, log_id: &LogId, keys: &[Key], map: &TtlMap) {
        let reads = self.evictor.reads();
        let now_s = self.key_stats.now_s();
        for key in keys.iter().filter(|key| map.meets(key, Condition::Present)) {
            let position = Position::of(key);
            reads.record(key.namespace(), position, map.version());
            if self.counts_accesses(log_id) {
                self.key_stats.record_read(position, now_s);
            }
        }
    }

    fn on_verify(&self, log_id: &LogId, id: u64, map: &TtlMap) {
        self.checks.start(id, log_id.index, map, self.copy_gate.reader());
    }

    fn restored(&self, map: &TtlMap) {
        self.next_index.store(0, Ordering::Relaxed);
        // The snapshot may have another membership.
        *self.role_entry.lock() = None;
        self.version.store(map.version(), Ordering::Release);
        self.unused_versions.store(map.unused_versions(), Ordering::Relaxed);
        self.record_snapshot(map.version());
        self.evictor.check_quotas(map);
    }
}

/// How far the state machine has applied the log.
#[derive(Debug, Clone)]
pub(crate) struct Progress(pub(crate) watch::Receiver<Option<LogId>>);

impl Progress {
    pub(crate) fn last(&self) -> Option<LogId> {
        *self.0.borrow()
    }

    pub(crate) fn index(&self) -> Option<u64> {
        self.last().map(|id| id.index)
    }

    /// Returns the leader that created the last applied entry.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.0.borrow().map(|id| id.leader_id.node_id)
    }

    /// Waits until this replica has applied `index`. Returns `false` if the group stops first.
    pub(crate) async fn reached(&self, index: u64) -> bool {
        self.until(|last| last.index >= index).await
    }

    /// Waits until this replica has applied a committed entry. Returns `false` if the group stops first.
    pub(crate) async fn reached_entry(&self, entry: LogId) -> bool {
        self.until(|last| *last >= entry).await
    }

    /// Waits until this replica has applied an entry of this leadership or a later one. Returns `false` if
    /// the group stops first.
    pub(crate) async fn reached_leadership(&self, leader: &LeaderId) -> bool {
        self.until(|last| last.leader_id >= *leader).await
    }

    /// Returns whether the last applied entry is at or after `floor`, where the log ended before it was
    /// cleared.
    pub(crate) fn is_at(&self, floor: LogFloor) -> bool {
        self.0.borrow().is_some_and(|last| LogFloor::from(last) >= floor)
    }

    /// Waits until [`Self::is_at`] holds. Returns `false` if the group stops first.
    pub(crate) async fn reached_floor(&self, floor: LogFloor) -> bool {
        self.until(|last| LogFloor::from(*last) >= floor).await
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(crate) async fn stopped(&self) {
        self.until(|_| false).await;
    }

    async fn until(&self, predicate: impl Fn(&LogId) -> bool) -> bool {
        let mut last = self.0.clone();
        last.wait_for(|last| last.as_ref().is_some_and(&predicate)).await.is_ok()
    }
}
