//! openraft's state machine for one group: the in-memory TTL map, and its snapshots in the snapshot store.
//!
//! The state machine is volatile. At startup it is restored from the current snapshot and the following
//! entries that are known to be committed; openraft applies the rest. It relies on openraft to apply each
//! committed entry once and in order, and rejects an entry that is not newer than the last. The exception
//! follows a *live install*, in which a running replica loads a snapshot before openraft knows of it: the
//! entries that this snapshot contains are skipped. Guarantees:
//! - The map, the last applied log id and the membership change atomically, both on snapshot install and on
//!   apply.
//! - A reader that has seen an entry's log id published ([`GroupStateMachine::applied`]) finds that entry's
//!   effects in the map.
//! - The map accepts writes while a snapshot of it is built.
//! - A snapshot that would not load never becomes current.
//! - A panic while a command is applied stops the replica, with an error that identifies the command.
//! - A full disk or corruption does not make a build fail, unless openraft forces that build: the snapshot
//!   is postponed. An install is retried for a limited time.

mod copy_gate;
mod install;
mod leaderships;
mod live_install;
mod panics;
mod restore;
mod snapshot;
mod snapshot_builder;
#[cfg(test)]
mod tests;

use std::sync::Arc;
#[cfg(feature = "mutants")]
use std::sync::atomic::Ordering::Relaxed;
use std::{fmt, io};

pub use copy_gate::{CopyGate, FrozenReader};
use futures_util::{Stream, TryStreamExt as _};
pub use leaderships::Leaderships;
pub use live_install::LiveInstall;
use live_install::PendingInstall;
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use panics::catch_apply_panic;
use parking_lot::{RwLock, RwLockWriteGuard};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    FREED_AT_ONCE_BYTES, FREED_FOR_REUSE_BYTES, LONG_ENTRY_BYTES, LONG_ENTRY_COMMANDS, LONG_ENTRY_WORK_BYTES,
    REPLAY_BATCH_BYTES, SNAPSHOT_MEMORY_RATIO,
};
use quorate_primitives::{GroupId, mutant};
use quorate_snapshots::{SnapshotStore, StoredSnapshot};
use quorate_state::command::{Command, CommandBatch, Replies};
use quorate_state::map::{ChangeRecord, Dropped, KeyEvent, TtlMap};
use quorate_state::snapshot::InvalidSnapshot;
pub use restore::{SnapshotPreloads, replay_offline};
pub use snapshot::{SnapshotPin, snapshot_history, snapshot_meta, stored_meta};
pub use snapshot_builder::{CommitGuard, GroupSnapshotBuilder};
use tokio::sync::watch;

use crate::GroupLog;
use crate::log_store::EntryReader;
use crate::types::*;

/// The map, shared by the task that applies entries and the tasks that read.
pub type SharedMap = Arc<RwLock<TtlMap>>;

/// A snapshot in openraft's own type.
pub type GroupSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, StoredSnapshot>;

/// The meta group, which owns every slot from the start and stores the cluster metadata.
pub const META_GROUP: GroupId = 0;

/// An observer of everything that is applied. It runs in the task that applies entries, so it must be quick
/// and must not block.
pub trait ApplyObserver: Send + Sync {
    /// Called when `map` contains everything up to `log_id`.
    fn applied(&self, log_id: &LogId, map: &TtlMap);

    /// Called when `map` has been replaced by that of the group's current snapshot. A call of
    /// [`ApplyObserver::applied`] follows.
    fn restored(&self, map: &TtlMap);

    /// Called for an entry that changes the membership, before [`Self::applied`].
    fn on_membership(&self, _log_id: &LogId) {}

    /// Returns whether [`Self::on_key_events`] should be called.
    fn wants_events(&self) -> bool {
        false
    }

    /// Called with the keyspace events of one log entry.
    fn on_key_events(&self, _log_id: &LogId, _events: Vec<KeyEvent>) {}

    /// Returns whether [`Self::on_changes`] should be called.
    fn wants_changes(&self) -> bool {
        false
    }

    /// Called with all changes made by one log entry and the resulting map, before [`Self::applied`].
    /// Not called for entries replayed at startup.
    fn on_changes(&self, _log_id: &LogId, _map: &TtlMap, _changes: Vec<ChangeRecord>) {}

    /// Returns whether [`Self::on_reads`] should be called.
    fn wants_reads(&self, _log_id: &LogId) -> bool {
        false
    }

    /// Called with the keys of the `Get` commands of one log entry, and the map after that entry.
    fn on_reads(&self, _log_id: &LogId, _keys: &[Key], _map: &TtlMap) {}

    /// Called with the id of a `Verify` command, which starts a consistency check of the replicas, and the
    /// map after its entry.
    fn on_verify(&self, _log_id: &LogId, _id: u64, _map: &TtlMap) {}
}

fn collect_read_keys(command: &Command, keys: &mut Vec<Key>) {
    match command {
        Command::Get(get) if get.part.is_use() => keys.push(get.key.clone()),
        Command::PfCount(count) => keys.push(count.key.clone()),
        _ => {}
    }
    for nested in command.nested() {
        collect_read_keys(nested, keys);
    }
}

impl ApplyObserver for () {
    fn applied(&self, _log_id: &LogId, _map: &TtlMap) {}

    fn restored(&self, _map: &TtlMap) {}
}

/// The state machine that openraft drives.
pub struct GroupStateMachine {
    group: GroupId,
    map: SharedMap,
    /// The log from which this state machine was restored, and reads the entries behind placeholders.
    log: Option<GroupLog>,
    applied: watch::Sender<Option<LogId>>,
    membership: StoredMembership,
    /// The first applied entry of each recent leader. Snapshots store them.
    leaderships: Leaderships,
    snapshots: SnapshotStore,
    observer: Arc<dyn ApplyObserver>,
    pin: SnapshotPin,
    commit_guard: CommitGuard,
    /// Delays entries while copy-on-write for a snapshot would exceed the memory limit.
    copy_gate: Arc<CopyGate>,
    replay_batch_bytes: u64,
    /// The reason why the last invalid snapshot was not stored.
    rejected: watch::Sender<Option<InvalidSnapshot>>,
    /// The map that a live install is loading, after the previous one was dropped.
    pending_install: Option<PendingInstall>,
    /// The last entry included in the most recent live-installed snapshot.
    installed_through: Option<LogId>,
    /// Makes the seeded bug `ApplyTwice` affect only the first entry after a restore.
    #[cfg(feature = "mutants")]
    just_restored: std::sync::atomic::AtomicBool,
}

impl fmt::Debug for GroupStateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupStateMachine(group {}, applied {:?})", self.group, *self.applied.borrow())
    }
}

impl GroupStateMachine {
    /// Creates the empty state machine of `group`, to be restored at startup.
    pub fn new(group: GroupId, snapshots: SnapshotStore, observer: Arc<dyn ApplyObserver>) -> Self {
        let map = initial_map(group);
        Self {
            group,
            map: Arc::new(RwLock::new(map)),
            log: None,
            applied: watch::Sender::new(None),
            membership: StoredMembership::default(),
            leaderships: Leaderships::default(),
            snapshots,
            observer,
            pin: SnapshotPin::default(),
            commit_guard: CommitGuard::default(),
            copy_gate: Arc::default(),
            replay_batch_bytes: REPLAY_BATCH_BYTES,
            rejected: watch::Sender::new(None),
            pending_install: None,
            installed_through: None,
            #[cfg(feature = "mutants")]
            just_restored: false.into(),
        }
    }

    /// Limits the memory for copy-on-write, and the bytes of log that [`Self::restore`] replays in one batch.
    pub fn with_memory_limits(self, copy_gate: Arc<CopyGate>, replay_batch_bytes: u64) -> Self {
        Self { copy_gate, replay_batch_bytes, ..self }
    }

    /// Returns the map, for reads. Only this state machine writes to it.
    pub fn map(&self) -> SharedMap {
        self.map.clone()
    }

    /// Returns a channel with the last applied log id. A reader waits until it has reached the read index.
    pub fn applied(&self) -> watch::Receiver<Option<LogId>> {
        self.applied.subscribe()
    }

    /// Returns the handle for pinning the snapshot that openraft sees as current.
    pub fn pin(&self) -> SnapshotPin {
        self.pin.clone()
    }

    /// Returns the guard to close when the group is closed. After that, no snapshot of this instance becomes
    /// current.
    pub fn commit_guard(&self) -> CommitGuard {
        self.commit_guard.clone()
    }

    /// Returns a channel that is updated whenever a snapshot fails validation while it is written.
    pub fn rejected_snapshots(&self) -> watch::Receiver<Option<InvalidSnapshot>> {
        self.rejected.subscribe()
    }

    fn last_applied(&self) -> Option<LogId> {
        *self.applied.borrow()
    }

    fn apply_entry(&mut self, entry: RaftEntry) -> io::Result<Replies> {
        let log_id = entry.log_id;
        if Some(log_id) <= self.last_applied() {
            return Err(self.corrupt(format_args!(
                "cannot apply log entry {log_id}: it is not after the last \
                applied one"
            )));
        }
        self.leaderships.record(log_id);
        match entry.payload {
            Payload::Normal(packed) => return self.apply_packed(log_id, &packed),
            Payload::Blank => {}
            Payload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership);
                self.observer.on_membership(&log_id);
            }
        }
        let map = self.map.read();
        self.observer.on_changes(&log_id, &map, Vec::new());
        self.publish(log_id, &map);
        Ok(Replies { time_ms: map.time_ms(), replies: Vec::new() })
    }

    fn apply_packed(&self, log_id: LogId, packed: &CommandBatch) -> io::Result<Replies> {
        let mut map = self.map.write();
        mutant!(ApplyTwice => if self.just_restored.swap(false, Relaxed) { drop(map.apply(&crate::mutants::untagged(packed))) });
        map.events().enable(self.observer.wants_events());
        map.change_feed().enable(self.observer.wants_changes());
        let moved_slots = map.is_migrating();

        let mut read_keys = self.observer.wants_reads(&log_id).then(Vec::new);
        let mut checks = Vec::new();
        let replies = catch_apply_panic(self.group, |tracker| {
            map.apply_observed(packed, |command| {
                tracker.record(log_id, command);
                match (command, &mut read_keys) {
                    (Some((_, Command::Verify(verify))), _) => checks.push(verify.id),
                    (Some((_, command)), Some(keys)) => collect_read_keys(command, keys),
                    _ => {}
                }
            })
        })?;

        if let Some(keys) = &read_keys {
            self.observer.on_reads(&log_id, keys, &map);
        }
        for id in checks {
            self.observer.on_verify(&log_id, id, &map);
        }

        let dropped = map.take_dropped();
        let events = map.events().take();
        if replies.is_ok() {
            // Publish under the lock, so that a reader of the map sees matching changes and log id.
            let changes = map.change_feed().take();
            self.observer.on_changes(&log_id, &map, changes);
            self.publish(log_id, &map);
        }
        // After a plain unlock, the next entry would take the lock again before a waiting reader wakes.
        RwLockWriteGuard::unlock_fair(map);

        if !events.is_empty() {
            self.observer.on_key_events(&log_id, events);
        }

        // Freeing millions of entries or elements takes a while, so no task waits for it.
        match dropped {
            Some(mut dropped) if dropped.has_slots() => quorate_primitives::blocking::spawn(move || {
                // During a migration, the first `FREED_FOR_REUSE_BYTES` are not returned to the system,
                // because incoming slots will probably reuse them. `dropped.free` returns `false` if
                // nothing is left.
                if !moved_slots || dropped.free(FREED_FOR_REUSE_BYTES) {
                    free(dropped);
                }
            }),
            Some(values) => quorate_primitives::blocking::free(values),
            None => {}
        }

        replies.map_err(|error| self.corrupt(format_args!("entry {log_id} does not decode: {error}")))
    }

    fn publish(&self, log_id: LogId, map: &TtlMap) {
        self.observer.applied(&log_id, map);
        self.applied.send_replace(Some(log_id));
    }

    fn corrupt(&self, what: fmt::Arguments<'_>) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("group {}: {what}", self.group))
    }

    /// Estimates the size of the next snapshot from the last one, or else from the map's memory usage.
    fn snapshot_bytes(&self) -> u64 {
        let map_bytes = self.map.read().stats().bytes;
        // Limit the estimate to the size of the map, which may have shrunk. An estimate that is too high
        // would prevent the smaller snapshot that frees a full disk.
        self.snapshots
            .current(self.group)
            .map_or(map_bytes / SNAPSHOT_MEMORY_RATIO, |last| last.bytes().min(map_bytes))
    }

    /// Freezes the map (takes an immutable copy-on-write view of it) and returns a builder for its
    /// snapshot. No entry is applied meanwhile, because openraft applies entries and creates builders in
    /// one task, as `&mut self` ensures. `forced` means that openraft cannot continue without the snapshot.
    fn builder(&mut self, forced: bool) -> GroupSnapshotBuilder {
        debug_validate(&self.map.read());
        let meta =
            SnapshotMeta { last_log_id: self.last_applied(), last_membership: self.membership.clone() };
        let frozen = self.map.read().freeze();
        let meta = stored_meta(&meta, &self.leaderships);
        let frozen = (frozen, self.copy_gate.reader());
        let snapshots = self.snapshots.clone();
        let commit_guard = self.commit_guard.clone();
        let rejected = self.rejected.clone();
        GroupSnapshotBuilder::new(self.group, frozen, meta, snapshots, commit_guard, forced, rejected)
    }

    /// Replaces the state with a snapshot's contents, using as many cores as the store's limits allow. The
    /// values of the `exempt` keys may be invalid.
    async fn load(&mut self, snapshot: StoredSnapshot, exempt: Vec<Key>) -> io::Result<()> {
        let (meta, leaderships) = snapshot_history(&snapshot)?;
        let readers = install::readers(&self.snapshots);
        let map = blocking(move || install::load(&snapshot, readers, &exempt)).await?;
        let old = self.replace(map, meta, leaderships);
        // Freeing millions of entries takes a while, so no task waits for it.
        quorate_primitives::blocking::spawn(move || free(old.into_dropped()));
        Ok(())
    }

    /// Replaces the whole state at once. Returns the old map, which the caller frees.
    fn replace(&mut self, map: TtlMap, meta: SnapshotMeta, leaderships: Leaderships) -> TtlMap {
        self.membership = meta.last_membership;
        self.leaderships = leaderships;
        debug_validate(&map);
        let mut current = self.map.write();
        let old = std::mem::replace(&mut *current, map);
        self.observer.restored(&current);
        #[cfg(feature = "mutants")]
        self.just_restored.store(true, Relaxed);
        match meta.last_log_id {
            Some(log_id) => self.publish(log_id, &current),
            None => drop(self.applied.send_replace(None)),
        }
        old
    }
}

impl RaftStateMachine<TypeConfig> for GroupStateMachine {
    type SnapshotData = StoredSnapshot;
    type SnapshotBuilder = GroupSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied(), self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        self.complete_pending_install().await?;

        let mut took_long = false;
        let mut reader = EntryReader::default();
        while let Some((mut entry, responder)) = entries.try_next().await? {
            // A live-installed snapshot already contains these entries.
            if Some(entry.log_id) <= self.installed_through {
                continue;
            }

            if let Some(log) = &self.log {
                entry = reader.read(log, entry.log_id, entries.size_hint().0).await?;
            }

            // Thousands of entries may be ready at once. Let other tasks run periodically, and after every
            // slow entry.
            match std::mem::replace(&mut took_long, is_slow_to_apply(&entry)) {
                true => tokio::task::yield_now().await,
                false => tokio::task::consume_budget().await,
            }

            // Tests pause a replica by locking its map. Yield instead of blocking on that lock, because a
            // blocked tokio worker would never run the task that it has woken last.
            #[cfg(feature = "simulation")]
            while self.map.try_upgradable_read().is_none() {
                tokio::task::yield_now().await;
            }

            if let Payload::Normal(packed) = &entry.payload
                && self.copy_gate.is_closed(packed.len())
            {
                Box::pin(self.copy_gate.wait(packed.len())).await;
            }

            let replies = self.apply_entry(entry)?;
            took_long |= self.map.read().last_entry_bytes() >= LONG_ENTRY_WORK_BYTES;
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }

        Ok(())
    }

    /// Unless `force` is set, returns `None` while there is no disk space for the snapshot, or if it might
    /// cover entries that openraft has not applied.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<GroupSnapshotBuilder> {
        if !force && (self.is_ahead() || !self.snapshots.admits(self.snapshot_bytes())) {
            tracing::debug!(group = self.group, full = self.snapshots.full(), "not starting a snapshot");
            return None;
        }
        Some(self.builder(force))
    }

    async fn get_snapshot_builder(&mut self) -> GroupSnapshotBuilder {
        self.builder(true)
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: StoredSnapshot) -> io::Result<()> {
        self.complete_pending_install().await?;
        if meta.last_log_id < self.last_applied() {
            return Err(self.corrupt(format_args!(
                "cannot install the snapshot {meta}: it is older than the applied state"
            )));
        }
        let stored_meta = snapshot_meta(&snapshot)?;
        if *meta != stored_meta {
            return Err(self
                .corrupt(format_args!("snapshot metadata mismatch: expected {meta}, found {stored_meta}")));
        }
        if meta.last_log_id > self.last_applied() {
            self.load(snapshot.clone(), Vec::new()).await?;
        }
        install::commit(self.group, &self.snapshots, &self.commit_guard, snapshot, &self.map).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<GroupSnapshot>> {
        if let Some(pinned) = self.pin.get() {
            return to_group_snapshot(pinned).map(Some);
        }
        let group = self.group;
        let snapshots = self.snapshots.clone();
        snapshots.current(group).map(to_group_snapshot).transpose()
    }
}

/// Checks the indexes and counters of a map against its entries, unless there are so many that it would stall
/// the replica.
fn debug_validate(map: &TtlMap) {
    const KEYS_MAX: u64 = 1000;
    if cfg!(debug_assertions) && map.stats().keys <= KEYS_MAX {
        debug_assert_eq!(map.validate(), Ok(()), "invariant 5: the map depends only on the log");
    }
}

fn initial_map(group: GroupId) -> TtlMap {
    if group == META_GROUP { TtlMap::owning_all() } else { TtlMap::new() }
}

/// Returns whether applying an entry takes a significant fraction of a millisecond.
fn is_slow_to_apply(entry: &RaftEntry) -> bool {
    let Payload::Normal(packed) = &entry.payload else { return false };
    packed.len() >= LONG_ENTRY_COMMANDS || packed.as_bytes().len() >= LONG_ENTRY_BYTES
}

/// Frees the content of a map in small steps, because other threads wait for the allocator while it returns
/// memory to the system.
fn free(mut dropped: Dropped) {
    quorate_alloc::trim_incrementally(|| dropped.free(FREED_AT_ONCE_BYTES));
}

fn to_group_snapshot(snapshot: StoredSnapshot) -> io::Result<GroupSnapshot> {
    Ok(Snapshot { meta: snapshot_meta(&snapshot)?, snapshot })
}

pub(crate) async fn blocking<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    quorate_primitives::blocking::run(operation).await.map_err(io::Error::other)?
}
