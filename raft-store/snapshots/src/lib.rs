//! The snapshot store: the snapshots of all of a node's groups, each in a sled database of its own.
//!
//! A snapshot is a sequence of chunks plus its metadata. [`SnapshotStore::begin`] returns a writer for the
//! chunks, [`SnapshotWriter::finish`] makes them durable, and [`SnapshotStore::commit`] makes the snapshot
//! its group's current one. Guarantees:
//! - A group's current snapshot is always complete. A crash leaves either the old or the new one.
//! - A group's current snapshot never regresses to an older log id.
//! - A [`StoredSnapshot`] stays readable until it is dropped, even if a newer snapshot replaces it.
//! - A corrupt chunk or record causes an error that identifies it, and is never returned as data. Other
//!   snapshots are unaffected.
//! - Memory usage is bounded regardless of snapshot size.
//!
//! A database is append-only, and is deleted when its snapshot is neither current nor in use. No database
//! lives long, so any problem in one is temporary.
//!
//! Chunks are opaque bytes, except to `StoredSnapshot::validate`, which passes them to the validator of
//! `quorate-state`. The store does not know openraft.
//!
//! Calls block on disk I/O. Dropping a handle or writer does not: its data is removed by a later call or at
//! the next startup.

#![forbid(unsafe_code)]

mod database;
mod directory;
mod disk;
mod disk_full;
mod error;
#[cfg(any(test, feature = "simulation"))]
pub mod fault_injection;
mod frame;
mod limits;
mod snapshot;
mod snapshot_database;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use directory::SnapshotDir;
use disk::{DatabaseBackend, SnapshotDisk};
pub use error::{CorruptReason, SnapshotError};
use frame::StoreChange;
pub use limits::{SnapshotLimits, disk_bytes_for};
use parking_lot::Mutex;
use quorate_primitives::GroupId;
use quorate_primitives::limits::SNAPSHOT_DATABASES_OPEN;
pub use snapshot::{LastIncluded, SnapshotMetadata, SnapshotWriter, StoredSnapshot};
use snapshot_database::SnapshotDatabase;

type Result<T> = std::result::Result<T, SnapshotError>;

/// The identity of one snapshot of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The group of the snapshot.
    pub group: GroupId,
    /// A number that grows with every snapshot the store begins.
    pub sequence: u64,
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "snapshot {} of group {}", self.sequence, self.group)
    }
}

/// The description of a complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SnapshotRecord {
    id: SnapshotId,
    chunks: u32,
    /// The stored bytes of all chunks.
    bytes: u64,
    meta: SnapshotMetadata,
}

/// The last change of a group's current snapshot, and the sled database that recorded it.
#[derive(Debug, Clone)]
struct CurrentSnapshot {
    /// The sequence number of the change. A later change of the group has a greater one.
    order: u64,
    /// The number of the database.
    database: u64,
    /// The current snapshot, or `None` if it was removed.
    record: Option<Arc<SnapshotRecord>>,
}

/// All snapshots of a node. Clones are handles to the same store.
#[derive(Clone)]
pub struct SnapshotStore(Arc<StoreShared>);

struct StoreShared {
    disk: Arc<SnapshotDisk>,
    /// The next number for a snapshot, or for a change of a current snapshot.
    next: AtomicU64,
    /// Locked for the whole of each change of a current snapshot, to serialise the changes.
    change_lock: Mutex<()>,
    /// Never locked while a thread waits for the disk.
    state: Mutex<StoreState>,
}

#[derive(Default)]
struct StoreState {
    databases: BTreeMap<u64, Arc<SnapshotDatabase>>,
    current: BTreeMap<GroupId, CurrentSnapshot>,
    /// The snapshots known to be corrupt. They stay here until their group has a newer one.
    corrupt: BTreeSet<SnapshotId>,
}

impl fmt::Debug for SnapshotStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotStore").field(&self.groups()).finish()
    }
}

impl SnapshotStore {
    /// Opens the store in the directory `path`, creating it if necessary. A sled database with corrupt files
    /// is quarantined and logged; its groups must then get their snapshots from peers.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::InUse`] if another store has the directory open, and [`SnapshotError::Failed`] or
    /// [`SnapshotError::Full`] if an I/O operation fails.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        Self::open_with(path, SnapshotLimits::default())
    }

    /// Opens the store like [`Self::open`], within these limits.
    ///
    /// # Errors
    ///
    /// As for [`Self::open`].
    pub fn open_with(path: impl AsRef<Path>, limits: SnapshotLimits) -> Result<Self> {
        Self::open_at(Box::new(SnapshotDir::lock(path.as_ref())?), limits)
    }

    /// Opens the store on an in-memory disk with fault injection.
    ///
    /// # Errors
    ///
    /// If an injected fault makes an I/O operation fail, as in [`Self::open`].
    #[cfg(any(test, feature = "simulation"))]
    pub fn open_simulated(disk: &fault_injection::FaultySnapshots) -> Result<Self> {
        Self::open_at(Box::new(disk.clone()), SnapshotLimits::default())
    }

    fn open_at(backend: Box<dyn DatabaseBackend>, limits: SnapshotLimits) -> Result<Self> {
        let disk = Arc::new(SnapshotDisk::new(backend, limits));
        let mut state = StoreState::default();

        for number in disk.backend.databases()? {
            let database = SnapshotDatabase::new(number, disk.clone());
            match database.changes() {
                Ok(changes) => {
                    if state.databases.len() >= SNAPSHOT_DATABASES_OPEN {
                        database.close_if_flushed()?;
                    }
                    for change in changes {
                        state.recover_change(number, change);
                    }
                    state.databases.insert(number, Arc::new(database));
                }
                Err(error) if error.is_corruption() => {
                    let moved_to = disk.backend.quarantine(number)?;
                    tracing::error!(%error, moved_to, "quarantined a corrupt snapshot database; state that is not in the log will be \
                         fetched from peers");
                }
                Err(error) => return Err(error),
            }
        }

        let last = state.current.values().map(|current| current.order).max().unwrap_or(0);
        let next = AtomicU64::new(last + 1);
        let changing = Mutex::default();
        let state = Mutex::new(state);
        Ok(Self(Arc::new(StoreShared { disk, next, change_lock: changing, state })))
    }

    /// Returns the limits with which the store was opened.
    pub fn limits(&self) -> SnapshotLimits {
        self.0.disk.limits
    }

    /// Begins a snapshot of `group`.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Full`] if disk space is insufficient, and [`SnapshotError::Failed`] or
    /// [`SnapshotError::Closed`] if the store fails or has failed.
    pub fn begin(&self, group: GroupId) -> Result<SnapshotWriter> {
        let checked = self.0.disk.ensure_space(0);
        checked.map_err(|error| error.with_context(format_args!("beginning a snapshot of group {group}")))?;
        self.sweep_best_effort();
        let id = SnapshotId { group, sequence: self.0.next_sequence() };
        Ok(SnapshotWriter::new(self.clone(), id, self.0.new_database()))
    }

    /// Durably makes `snapshot` its group's current one. Returns `false` if the group already has a newer
    /// snapshot, or if `snapshot` is a placeholder.
    ///
    /// # Errors
    ///
    /// - [`SnapshotError::Foreign`] if the snapshot belongs to another store. Nothing has changed.
    /// - [`SnapshotError::Lost`] if the snapshot is known to be corrupt, or its database has failed.
    /// - [`SnapshotError::Full`] if disk space is insufficient, and [`SnapshotError::Failed`] or
    ///   [`SnapshotError::Closed`] if the store fails or has failed.
    pub fn commit(&self, snapshot: &StoredSnapshot) -> Result<bool> {
        if !self.owns(snapshot) {
            return Err(SnapshotError::Foreign(snapshot.id()));
        }
        let committed = {
            let _changing = self.0.change_lock.lock();
            self.0.commit(snapshot)
        };
        self.sweep_best_effort();
        committed
    }

    /// Checks that the store still works. Does not block.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Closed`] if a write has failed for a reason other than a full disk or corruption. The
    /// store must then be reopened.
    pub fn health(&self) -> Result<()> {
        self.0.disk.check_health()
    }

    /// Returns why the disk is too full for snapshots, or `None` if it is not. The state clears automatically
    /// once a write succeeds or space is freed. Does not block.
    pub fn full(&self) -> Option<String> {
        self.0.disk.full()
    }

    /// Returns whether a snapshot of `bytes` should be attempted: it appears to fit, and no recent attempt
    /// failed. Does not block.
    pub fn admits(&self, bytes: u64) -> bool {
        self.0.disk.free_space.admits(self.0.disk.free_bytes(), bytes)
    }

    /// Returns an empty placeholder for a snapshot of `group` that could not be built. It covers no log
    /// entries.
    pub fn placeholder(&self, group: GroupId) -> StoredSnapshot {
        let id = SnapshotId { group, sequence: 0 };
        let record = SnapshotRecord { id, chunks: 0, bytes: 0, meta: SnapshotMetadata::default() };
        StoredSnapshot::new(self.clone(), Arc::new(record), None)
    }

    /// Returns the current snapshot of `group`.
    pub fn current(&self, group: GroupId) -> Option<StoredSnapshot> {
        let state = self.0.state.lock();
        let current = state.current.get(&group)?;
        let database = state.databases.get(&current.database)?.clone();
        Some(StoredSnapshot::new(self.clone(), current.record.clone()?, Some(database)))
    }

    /// Returns whether `group` needs a new snapshot because its current one is corrupt, or was removed for
    /// that reason. This holds until another snapshot becomes current.
    pub fn is_corrupt(&self, group: GroupId) -> bool {
        let state = self.0.state.lock();
        let current = state.current.get(&group).and_then(|current| current.record.as_ref());
        let of_group = |id: &SnapshotId| id.group == group && current.is_none_or(|current| current.id == *id);
        state.corrupt.iter().any(of_group)
    }

    /// Returns the groups that have a current snapshot, in order.
    pub fn groups(&self) -> Vec<GroupId> {
        let state = self.0.state.lock();
        let with_one = state.current.iter().filter(|(_, current)| current.record.is_some());
        with_one.map(|(&group, _)| group).collect()
    }

    /// Reads and verifies the whole current snapshot of `group`, if it has one.
    ///
    /// # Errors
    ///
    /// The first error of [`StoredSnapshot::read_chunk`].
    pub fn check(&self, group: GroupId) -> Result<()> {
        let Some(snapshot) = self.current(group) else { return Ok(()) };
        (0..snapshot.chunks()).try_for_each(|index| snapshot.read_chunk(index).map(drop))
    }

    /// Removes the current snapshot of `group`, durably. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Full`] if disk space is insufficient, and [`SnapshotError::Failed`] or
    /// [`SnapshotError::Closed`] if the store fails or has failed.
    pub fn remove(&self, group: GroupId) -> Result<bool> {
        let was_there = self.current(group).is_some();
        let removed = {
            let _changing = self.0.change_lock.lock();
            // An older snapshot may still be in use, and must not become current again after a crash.
            let is_recorded = self.0.state.lock().databases_of(group) > 0;
            if is_recorded { self.0.change(group, None, &self.0.new_database()) } else { Ok(()) }
        };
        removed
            .map_err(|error| error.with_context(format_args!("removing the snapshot of group {group}")))?;
        self.sweep_best_effort();
        Ok(was_there)
    }

    /// Removes obsolete sled databases and closes idle ones. `begin`, `commit` and `remove` also do this. A
    /// database that cannot be removed is retried by the next sweep.
    ///
    /// # Errors
    ///
    /// If the files of a database cannot be removed, or an idle one cannot be closed. The sweep stops at that
    /// database.
    pub fn sweep(&self) -> Result<()> {
        let _changing = self.0.change_lock.lock();
        loop {
            let Some(database) = self.0.state.lock().obsolete_database() else { break };
            database.remove()?;
            let mut state = self.0.state.lock();
            state.databases.remove(&database.number());
            state.current.retain(|_, current| current.database != database.number());
        }
        let databases: Vec<_> = self.0.state.lock().databases.values().cloned().collect();
        // An idle database has exactly two references: the store's and the one in `databases`.
        let mut idle = databases.iter().filter(|database| Arc::strong_count(database) == 2);
        idle.try_for_each(|database| database.close_if_flushed())
    }

    /// Sweeps and only logs errors, since failing to free space should not fail the caller.
    fn sweep_best_effort(&self) {
        if let Err(error) = self.sweep() {
            tracing::warn!(%error, "old snapshots could not be removed");
        }
    }

    /// Returns the bytes that the store's files take.
    ///
    /// # Errors
    ///
    /// If the files cannot be listed or measured.
    pub fn disk_bytes(&self) -> Result<u64> {
        self.0.disk.bytes()
    }

    /// Makes the next flush fail as on a failing disk.
    #[cfg(any(test, feature = "simulation"))]
    pub fn fail_next_flush(&self, kind: std::io::ErrorKind) {
        self.fail_flushes(1, kind);
    }

    /// Makes the next `count` flushes fail with an error of this kind.
    #[cfg(any(test, feature = "simulation"))]
    pub fn fail_flushes(&self, count: u32, kind: std::io::ErrorKind) {
        *self.0.disk.injected.lock() = (count, kind);
    }

    /// Returns whether `snapshot` belongs to this store.
    pub fn owns(&self, snapshot: &StoredSnapshot) -> bool {
        Arc::ptr_eq(&self.0, &snapshot.store.0)
    }
}

impl StoreState {
    /// Returns the number of databases that may contain a record about `group`.
    fn databases_of(&self, group: GroupId) -> usize {
        self.databases.values().filter(|database| database.group() == Some(group)).count()
    }

    /// Returns a database that has no reader or writer, and contains neither a current snapshot nor the
    /// record that hides a removed one.
    fn obsolete_database(&self) -> Option<Arc<SnapshotDatabase>> {
        let is_needed = |number: u64| {
            self.current.iter().any(|(&group, current)| {
                current.database == number && (current.record.is_some() || self.databases_of(group) > 1)
            })
        };
        self.databases
            .values()
            .find(|database| Arc::strong_count(database) == 1 && !is_needed(database.number()))
            .cloned()
    }

    /// Applies a change read from a database at startup. The latest change of each group wins.
    fn recover_change(&mut self, database: u64, StoreChange { order, group, record }: StoreChange) {
        if self.current.get(&group).is_none_or(|current| current.order < order) {
            self.current.insert(group, CurrentSnapshot { order, database, record: record.map(Arc::new) });
        }
    }
}

impl StoreShared {
    fn next_sequence(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn new_database(&self) -> Arc<SnapshotDatabase> {
        let mut state = self.state.lock();
        let number = state.databases.keys().next_back().map_or(1, |last| last + 1);
        let database = Arc::new(SnapshotDatabase::new(number, self.disk.clone()));
        state.databases.insert(number, database.clone());
        database
    }

    fn commit(&self, snapshot: &StoredSnapshot) -> Result<bool> {
        let record = &snapshot.record;
        let id = snapshot.id();
        let Some(database) = &snapshot.database else { return Ok(false) };
        let state = self.state.lock();
        if let Some(old) = state.current.get(&id.group).and_then(|current| current.record.as_ref()) {
            if old.id == id {
                return Ok(true);
            }
            if old.meta.last > record.meta.last {
                return Ok(false);
            }
        }
        if state.corrupt.contains(&id) {
            return Err(SnapshotError::Lost(id));
        }
        drop(state);
        let changed = self.change(id.group, Some(record), database);
        changed.map_err(|error| error.with_context(format_args!("making {id} current")))?;
        Ok(true)
    }

    /// Durably records a change of the group's current snapshot. The record goes to the same sled database as
    /// the snapshot's chunks, so that both exist or neither does.
    fn change(
        &self,
        group: GroupId,
        record: Option<&Arc<SnapshotRecord>>,
        database: &SnapshotDatabase,
    ) -> Result<()> {
        let order = self.next_sequence();
        database.record(&StoreChange { order, group, record: record.map(|record| (**record).clone()) })?;
        let mut state = self.state.lock();
        state
            .current
            .insert(group, CurrentSnapshot { order, database: database.number(), record: record.cloned() });
        if record.is_some() {
            state.corrupt.retain(|id| id.group != group);
        }
        Ok(())
    }
}
