//! openraft's state machine for one group: the TTL map in memory, and its snapshots in the snapshot store.
//!
//! The state machine is transient: it is empty after a start. It is restored from the current snapshot and
//! from the entries after it that are known to be committed. openraft applies the other entries. The state
//! machine relies on openraft to apply each committed entry once and in order, and refuses an entry that
//! would go back. Guarantees:
//! - The map, the last applied log id and the membership change together, both when a snapshot is installed
//!   and when an entry is applied.
//! - A reader that has seen the log id of an entry published ([`GroupStateMachine::applied`]) finds the entry
//!   in the map.
//! - The map accepts writes while a snapshot of it is built.
//! - A snapshot that would not load never becomes current.
//! - A panic while a command is applied stops the replica, with an error that identifies the command.
//! - Neither a full disk nor damaged snapshots make it fail. New snapshots are put off, and an install waits.

mod builder;
mod meta;
mod commit_guard;
mod install;
mod preload;
mod panics;
mod pin;
mod restore;
mod live_install;
#[cfg(test)]
mod tests;

use quorate_base::mutant;
use std::fmt;
use std::io;
use std::sync::Arc;
#[cfg(feature = "mutants")]
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{Stream, TryStreamExt as _};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use parking_lot::RwLock;
use tokio::sync::watch;

use panics::catch_apply_panic;
use live_install::ComingMap;

use crate::types::*;
use quorate_state::command::{PackedEntry, Replies};
use quorate_base::key::Key;
use quorate_base::limits::{FREED_AT_ONCE_BYTES, FREED_FOR_REUSE_BYTES, LONG_ENTRY_BYTES, LONG_ENTRY_COMMANDS, SNAPSHOT_MEMORY_FOR_ONE_BYTE};
use quorate_state::map::{Dropped, KeyEvent, TtlMap, WatchedChange};
use quorate_state::snapshot::InvalidSnapshot;
use quorate_snapshots::{SnapshotStore, StoredSnapshot};
use quorate_base::GroupId;
use quorate_alloc;

pub use builder::GroupSnapshotBuilder;
pub use meta::{snapshot_meta, stored_meta};
pub use commit_guard::CommitGate;
pub use preload::Loads;
pub use pin::SnapshotPin;
pub use restore::replay_offline;
pub use live_install::Takeover;

/// The map, shared by the task that applies entries and the tasks that read.
pub type SharedMap = Arc<RwLock<TtlMap>>;

/// A snapshot in openraft's own type.
pub type GroupSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, StoredSnapshot>;

/// The group that owns every slot. It holds the cluster's own state.
pub(crate) const META_GROUP: GroupId = 0;

/// An observer of everything that is applied. It runs in the task that applies entries, so it must be quick
/// and must not block.
pub trait ApplyObserver: Send + Sync {
    /// Called when `map` contains everything up to `log_id`.
    fn applied(&self, log_id: &LogId, map: &TtlMap);

    /// Called when `map` has been replaced by that of the group's current snapshot. A call of
    /// [`ApplyObserver::applied`] follows.
    fn restored(&self, map: &TtlMap);

    /// Returns whether [`Self::happened`] is to be called.
    fn wants_events(&self) -> bool {
        false
    }

    /// Called with what one log entry did to keys.
    fn happened(&self, _events: Vec<KeyEvent>) {}

    /// Returns whether [`Self::changed`] is to be called.
    fn watches(&self) -> bool {
        false
    }

    /// Called with all changes by one log entry and the map's version after it, before [`Self::applied`]. Entries
    /// that a start applies are left out.
    fn changed(&self, _log_id: &LogId, _version: u64, _changes: Vec<WatchedChange>) {}
}

/// An observer that does nothing.
impl ApplyObserver for () {
    fn applied(&self, _log_id: &LogId, _map: &TtlMap) {}

    fn restored(&self, _map: &TtlMap) {}
}

/// The state machine that openraft drives.
pub struct GroupStateMachine {
    group: GroupId,
    map: SharedMap,
    /// The last applied log id.
    applied: watch::Sender<Option<LogId>>,
    membership: StoredMembership,
    snapshots: SnapshotStore,
    observer: Arc<dyn ApplyObserver>,
    pin: SnapshotPin,
    gate: CommitGate,
    /// The reason why the last invalid snapshot was not stored.
    rejected: watch::Sender<Option<InvalidSnapshot>>,
    /// The map that replaces the present one, which was given up for it.
    coming: Option<ComingMap>,
    /// The last entry of the last snapshot whose state was taken over.
    taken_over: Option<LogId>,
    #[cfg(feature = "mutants")]
    just_restored: std::sync::atomic::AtomicBool,
}

impl fmt::Debug for GroupStateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupStateMachine(group {}, applied {:?})", self.group, *self.applied.borrow())
    }
}

impl GroupStateMachine {
    /// Creates the empty state of `group`, which is filled at the start.
    pub fn new(group: GroupId, snapshots: SnapshotStore, observer: Arc<dyn ApplyObserver>) -> Self {
        let map = initial_map(group);
        Self {
            group,
            map: Arc::new(RwLock::new(map)),
            applied: watch::Sender::new(None),
            membership: StoredMembership::default(),
            snapshots,
            observer,
            pin: SnapshotPin::default(),
            gate: CommitGate::default(),
            rejected: watch::Sender::new(None),
            coming: None,
            taken_over: None,
            #[cfg(feature = "mutants")]
            just_restored: false.into(),
        }
    }

    /// Returns the map, for reads. Only this state machine writes to it.
    pub fn map(&self) -> SharedMap {
        self.map.clone()
    }

    /// Returns a channel with the last applied log id. A reader waits until it has reached the read index.
    pub fn applied(&self) -> watch::Receiver<Option<LogId>> {
        self.applied.subscribe()
    }

    /// Returns the handle that sets which snapshot openraft gets instead of the current one.
    pub fn pin(&self) -> SnapshotPin {
        self.pin.clone()
    }

    /// Returns the gate that is closed together with the group. After that, no snapshot of this instance
    /// becomes current.
    pub fn gate(&self) -> CommitGate {
        self.gate.clone()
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
            return Err(self.corrupt(format_args!("entry {log_id} is not behind the last applied one")));
        }
        match entry.payload {
            Payload::Normal(packed) => return self.apply_packed(log_id, &packed),
            Payload::Blank => {}
            Payload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership);
            }
        }
        let map = self.map.read();
        self.observer.changed(&log_id, map.version(), Vec::new());
        self.publish(log_id, &map);
        Ok(Replies { time_ms: map.time_ms(), replies: Vec::new() })
    }

    fn apply_packed(&self, log_id: LogId, packed: &PackedEntry) -> io::Result<Replies> {
        let mut map = self.map.write();
        mutant!(ApplyTwice => if self.just_restored.swap(false, Relaxed) { drop(map.apply(packed)) });
        map.note_events(self.observer.wants_events());
        map.watch(self.observer.watches());
        let moved_slots = map.moves_slots();
        let replies = catch_apply_panic(self.group, |tracker| {
            map.apply_observed(packed, |command| tracker.note(log_id, command))
        })?;
        let (dropped, events) = (map.take_dropped(), map.take_events());
        if replies.is_ok() {
            // Under the lock, so that a reader of the map finds the changes and the log id that belong to its content.
            self.observer.changed(&log_id, map.version(), map.take_watched());
            self.publish(log_id, &map);
        }
        drop(map);
        if !events.is_empty() {
            self.observer.happened(events);
        }
        if let Some(mut dropped) = dropped {
            // Freeing millions of entries takes a while, so no task waits for it.
            quorate_base::blocking::begin(move || {
                if !moved_slots || dropped.free(FREED_FOR_REUSE_BYTES) {
                    free(dropped);
                }
            });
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

    /// Returns an estimate of the bytes that a snapshot takes now: as many as the last one took.
    fn snapshot_bytes(&self) -> u64 {
        let last = self.snapshots.current(self.group);
        let guess = || self.map.read().stats().bytes / SNAPSHOT_MEMORY_FOR_ONE_BYTE;
        last.map_or_else(guess, |last| last.bytes())
    }

    /// Returns a builder with a view of the current state. Nothing is applied meanwhile: openraft does both
    /// from one task, which `&mut self` ensures.
    fn builder(&mut self, forced: bool) -> GroupSnapshotBuilder {
        let meta =
            SnapshotMeta { last_log_id: self.last_applied(), last_membership: self.membership.clone() };
        let frozen = self.map.read().freeze();
        let (snapshots, gate, rejected) = (self.snapshots.clone(), self.gate.clone(), self.rejected.clone());
        GroupSnapshotBuilder::new(self.group, frozen, meta, snapshots, gate, forced, rejected)
    }

    /// Makes the content of a snapshot the state, as fast as the machine can.
    async fn load(&mut self, snapshot: StoredSnapshot, exempt: Vec<Key>) -> io::Result<()> {
        let meta = meta::snapshot_meta(&snapshot)?;
        let map = blocking(move || install::load(&snapshot, install::readers(), &exempt)).await?;
        let old = self.replace(map, &meta);
        // Freeing millions of entries takes a while, so no task waits for it.
        quorate_base::blocking::begin(move || free(old.into_dropped()));
        Ok(())
    }

    /// Replaces the whole state at once. Returns the old map, which the caller frees.
    fn replace(&mut self, map: TtlMap, meta: &SnapshotMeta) -> TtlMap {
        self.membership = meta.last_membership.clone();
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
        self.arrive().await?;
        let mut took_long = false;
        while let Some((entry, responder)) = entries.try_next().await? {
            if Some(entry.log_id) <= self.taken_over {
                continue;
            }
            // Thousands of entries in memory may be ready at once. Other tasks can run between them, and
            // always after an entry that takes long.
            match std::mem::replace(&mut took_long, takes_long(&entry)) {
                true => tokio::task::yield_now().await,
                false => tokio::task::consume_budget().await,
            }
            let replies = self.apply_entry(entry)?;
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }
        Ok(())
    }

    /// Returns `None` while there is no room for a snapshot of this map, unless openraft cannot continue
    /// without it. Also returns `None` if the snapshot might cover entries that openraft has not applied.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<GroupSnapshotBuilder> {
        if !force && (self.is_ahead() || !self.snapshots.admits(self.snapshot_bytes())) {
            tracing::debug!(group = self.group, full = self.snapshots.full(), "no snapshot is begun");
            return None;
        }
        Some(self.builder(force))
    }

    async fn get_snapshot_builder(&mut self) -> GroupSnapshotBuilder {
        self.builder(true)
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: StoredSnapshot) -> io::Result<()> {
        self.arrive().await?;
        if meta.last_log_id < self.last_applied() {
            return Err(self.corrupt(format_args!("a snapshot of {meta} would go back")));
        }
        let held = meta::snapshot_meta(&snapshot)?;
        if *meta != held {
            return Err(self.corrupt(format_args!("a snapshot of {meta} holds {held}")));
        }
        if meta.last_log_id > self.last_applied() {
            self.load(snapshot.clone(), Vec::new()).await?;
        }
        install::commit(self.group, &self.snapshots, &self.gate, snapshot, &self.map).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<GroupSnapshot>> {
        if let Some(pinned) = self.pin.get() {
            return whole(pinned).map(Some);
        }
        let (group, snapshots) = (self.group, self.snapshots.clone());
        snapshots.current(group).map(whole).transpose()
    }
}

/// Returns the state of a group before its first entry.
fn initial_map(group: GroupId) -> TtlMap {
    if group == META_GROUP { TtlMap::owning_all() } else { TtlMap::new() }
}

/// Returns whether applying an entry takes a good part of a millisecond.
fn takes_long(entry: &RaftEntry) -> bool {
    let Payload::Normal(packed) = &entry.payload else { return false };
    packed.len() >= LONG_ENTRY_COMMANDS || packed.as_bytes().len() >= LONG_ENTRY_BYTES
}

/// Frees the content of a map in small steps, because other threads wait for the allocator while it returns
/// memory to the system.
fn free(mut dropped: Dropped) {
    quorate_alloc::give_back_parts(|| dropped.free(FREED_AT_ONCE_BYTES));
}

/// Converts a stored snapshot to openraft's type.
fn whole(snapshot: StoredSnapshot) -> io::Result<GroupSnapshot> {
    Ok(Snapshot { meta: meta::snapshot_meta(&snapshot)?, snapshot })
}

/// Runs `work`, which takes long or waits for the disk, on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    quorate_base::blocking::run(work).await.map_err(io::Error::other)?
}
