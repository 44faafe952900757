//! Snapshots on disk, in a few sled databases for all groups of a node.
//!
//! A snapshot is a sequence of chunks, and a record of what it covers. [`SnapshotStore::begin`] returns a
//! writer for the chunks. [`SnapshotWriter::finish`] makes them durable. [`SnapshotStore::commit`] makes the
//! snapshot the current one of its group. Guarantees:
//! - The current snapshot of a group is always whole. A crash leaves either the old one or the new one.
//! - The current snapshot of a group never goes back to an older log id.
//! - What a handle ([`StoredSnapshot`]) refers to stays readable until the handle is dropped, even if a newer
//!   snapshot replaces it.
//! - A damaged chunk or record causes an error that names it, and is never returned as data. It does not
//!   affect other finished snapshots. A snapshot that is being written to the same database may have to be
//!   written again.
//! - Memory is bounded, whatever the size of the snapshots (`limits.rs`).
//!
//! The databases are called volumes. A large snapshot has its own volume, and small ones share volumes.
//! Nothing is ever removed from a volume. The whole volume is removed once its content is no longer needed.
//! If the remaining volumes take too much of the disk, the current snapshots of one are written again to
//! another. So no database lives long, and problems in one disappear with it.
//!
//! Calls block on the disk. Dropping handles and writers does not: a later call or the next start removes
//! their data.

mod meta;
mod database;
mod disk;
mod error;
#[cfg(any(test, feature = "simulation"))]
pub mod faulty;
mod directory;
mod frame;
mod space;
mod snapshot;
mod compaction;
#[cfg(test)]
mod tests;
mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use quorate_base::GroupId;
use quorate_base::limits::SNAPSHOT_VOLUMES_OPEN;
use disk::{SnapshotDisk, StorePlace};
use directory::Folder;
use frame::StoreChange;
use volume::Volume;

pub use meta::{CoveredEntry, Covers};
pub use error::{CorruptReason, SnapshotError};
pub use snapshot::{SnapshotWriter, StoredSnapshot};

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
    covers: Covers,
}

/// The last change of a group's current snapshot, and the volume that recorded it.
#[derive(Debug, Clone)]
struct CurrentSnapshot {
    order: u64,
    volume: u64,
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
    /// Locked during a whole change of a current snapshot, so that all changes have a definite order.
    changing: Mutex<()>,
    /// Never locked while a thread waits for the disk.
    state: Mutex<StoreState>,
}

#[derive(Default)]
struct StoreState {
    volumes: BTreeMap<u64, Arc<Volume>>,
    /// The volume that takes small snapshots.
    common: Option<Arc<Volume>>,
    current: BTreeMap<GroupId, CurrentSnapshot>,
    /// The snapshots with a damaged part. They stay here until their group has a newer one.
    damaged: BTreeSet<SnapshotId>,
}

impl fmt::Debug for SnapshotStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotStore").field(&self.groups()).finish()
    }
}

impl SnapshotStore {
    /// Opens the store in the folder `path`, and creates it if necessary. A volume whose own files are
    /// damaged is set aside, and this is logged. Its groups then need their snapshots from elsewhere.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        Self::open_at(Box::new(Folder::lock(path.as_ref())?))
    }

    /// Opens the store on a disk in memory, which fails on demand.
    #[cfg(any(test, feature = "simulation"))]
    pub fn open_simulated(disk: &faulty::FaultySnapshots) -> Result<Self> {
        Self::open_at(Box::new(disk.clone()))
    }

    fn open_at(place: Box<dyn StorePlace>) -> Result<Self> {
        let disk = Arc::new(SnapshotDisk::new(place));
        let mut state = StoreState::default();
        for number in disk.place.volumes()? {
            let volume = Volume::new(number, disk.clone());
            match volume.changes() {
                Ok(changes) => {
                    if state.volumes.len() >= SNAPSHOT_VOLUMES_OPEN {
                        volume.rest()?;
                    }
                    changes.into_iter().for_each(|change| state.found(number, change));
                    state.volumes.insert(number, Arc::new(volume));
                }
                Err(error) if error.is_damage() => {
                    let kept = disk.place.set_aside(number)?;
                    tracing::error!(%error, kept, "damaged snapshots: what the log does not hold comes from peers");
                }
                Err(error) => return Err(error),
            }
        }
        let last = state.current.values().map(|current| current.order).max().unwrap_or(0);
        let (next, changing, state) = (AtomicU64::new(last + 1), Mutex::default(), Mutex::new(state));
        Ok(Self(Arc::new(StoreShared { disk, next, changing, state })))
    }

    /// Begins a snapshot of `group`.
    pub fn begin(&self, group: GroupId) -> Result<SnapshotWriter> {
        let room = self.0.disk.ensure_room(0);
        room.map_err(|error| error.within(format_args!("beginning a snapshot of group {group}")))?;
        self.tidy();
        Ok(self.writer(group))
    }

    fn writer(&self, group: GroupId) -> SnapshotWriter {
        SnapshotWriter::new(self.clone(), SnapshotId { group, sequence: self.0.number() })
    }

    /// Makes `snapshot` the current one of its group, durably. Returns whether it is current now. It is not
    /// if the group has one that covers more.
    pub fn commit(&self, snapshot: &StoredSnapshot) -> Result<bool> {
        if !self.owns(snapshot) {
            return Err(SnapshotError::Foreign(snapshot.id()));
        }
        let committed = {
            let _changing = self.0.changing.lock();
            self.0.commit(snapshot)
        };
        self.tidy();
        committed
    }

    /// Returns an error if the store no longer works, because a write failed for another reason than a full
    /// or damaged disk. The store never recovers from that; it has to be opened again. This does not wait.
    pub fn health(&self) -> Result<()> {
        self.0.disk.ensure_works()
    }

    /// Returns why there is no room for snapshots, or `None` if there is. The state ends by itself once a
    /// write has worked or space has become free. This does not wait.
    pub fn full(&self) -> Option<String> {
        self.0.disk.full()
    }

    /// Returns whether there seems to be room for a snapshot of `bytes`, and no attempt failed lately. This
    /// does not wait.
    pub fn admits(&self, bytes: u64) -> bool {
        self.0.disk.room.admits(self.0.disk.place.free(), bytes)
    }

    /// Returns a replacement for a snapshot of `group` that could not be made. It covers nothing.
    pub fn nothing(&self, group: GroupId) -> StoredSnapshot {
        let id = SnapshotId { group, sequence: 0 };
        let record = SnapshotRecord { id, chunks: 0, bytes: 0, covers: Covers::default() };
        StoredSnapshot::new(self.clone(), Arc::new(record), None)
    }

    /// Returns the current snapshot of `group`.
    pub fn current(&self, group: GroupId) -> Option<StoredSnapshot> {
        let state = self.0.state.lock();
        let current = state.current.get(&group)?;
        let volume = state.volumes.get(&current.volume)?.clone();
        Some(StoredSnapshot::new(self.clone(), current.record.clone()?, Some(volume)))
    }

    /// Returns whether `group` needs a new snapshot, whatever the current one covers. That is so if a part of
    /// the current one is damaged, or if it was removed because of damage, until another one becomes current.
    pub fn is_damaged(&self, group: GroupId) -> bool {
        let state = self.0.state.lock();
        let current = state.current.get(&group).and_then(|current| current.record.as_ref());
        let of_group = |id: &SnapshotId| id.group == group && current.is_none_or(|current| current.id == *id);
        state.damaged.iter().any(of_group)
    }

    /// Returns the groups that have a current snapshot, in order.
    pub fn groups(&self) -> Vec<GroupId> {
        let state = self.0.state.lock();
        let with_one = state.current.iter().filter(|(_, current)| current.record.is_some());
        with_one.map(|(&group, _)| group).collect()
    }

    /// Reads the whole current snapshot of `group`, if it has one, and fails if it is damaged.
    pub fn check(&self, group: GroupId) -> Result<()> {
        let Some(snapshot) = self.current(group) else { return Ok(()) };
        (0..snapshot.chunks()).try_for_each(|index| snapshot.read_chunk(index).map(drop))
    }

    /// Removes the current snapshot of `group`, durably. Returns whether there was one.
    pub fn remove(&self, group: GroupId) -> Result<bool> {
        let was_there = self.current(group).is_some();
        let removed = {
            let _changing = self.0.changing.lock();
            self.0.change(group, None, None)
        };
        removed.map_err(|error| error.within(format_args!("removing the snapshot of group {group}")))?;
        self.tidy();
        Ok(was_there)
    }

    /// Removes the volumes that are no longer needed. Also empties one volume if all take much more space
    /// than the current snapshots. `begin`, `commit` and `remove` do this too. If a volume cannot be removed,
    /// the next sweep tries again.
    pub fn sweep(&self) -> Result<()> {
        let _changing = self.0.changing.lock();
        self.0.remove_unneeded()?;
        self.empty_the_most_wasteful()?;
        self.0.remove_unneeded()
    }

    /// Sweeps. An error is only logged: a caller does not have to fail because space was not freed.
    fn tidy(&self) {
        if let Err(error) = self.sweep() {
            tracing::warn!(%error, "old snapshots could not be removed");
        }
    }

    /// Returns the bytes that the store's files take.
    pub fn disk_bytes(&self) -> Result<u64> {
        self.0.disk.bytes(None)
    }

    /// Makes the next flush fail as on a failing disk.
    #[cfg(any(test, feature = "simulation"))]
    pub fn fail_next_flush(&self, kind: std::io::ErrorKind) {
        self.fail_flushes(1, kind);
    }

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
    /// Applies a change that was found in a volume. The last change of each group counts.
    fn found(&mut self, volume: u64, StoreChange { order, group, record }: StoreChange) {
        if self.current.get(&group).is_none_or(|current| current.order < order) {
            self.current.insert(group, CurrentSnapshot { order, volume, record: record.map(Arc::new) });
        }
    }
}

impl StoreShared {
    fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Creates a volume for a large snapshot.
    fn new_volume(&self) -> Arc<Volume> {
        let mut state = self.state.lock();
        let number = state.volumes.keys().next_back().map_or(1, |last| last + 1);
        let volume = Arc::new(Volume::new(number, self.disk.clone()));
        state.volumes.insert(number, volume.clone());
        volume
    }

    /// Returns the volume for small snapshots and for removals.
    fn common_volume(&self) -> Arc<Volume> {
        let common = self.state.lock().common.clone().filter(|volume| volume.takes_more());
        common.unwrap_or_else(|| {
            let volume = self.new_volume();
            self.state.lock().common = Some(volume.clone());
            volume
        })
    }

    fn commit(&self, snapshot: &StoredSnapshot) -> Result<bool> {
        let (record, id) = (&snapshot.record, snapshot.id());
        let Some(volume) = &snapshot.volume else { return Ok(false) };
        let state = self.state.lock();
        if let Some(old) = state.current.get(&id.group).and_then(|current| current.record.as_ref()) {
            if old.id == id {
                return Ok(true);
            }
            if old.covers.last > record.covers.last {
                return Ok(false);
            }
        }
        if state.damaged.contains(&id) {
            return Err(SnapshotError::Lost(id));
        }
        drop(state);
        let changed = self.change(id.group, Some(record), Some(volume));
        changed.map_err(|error| error.within(format_args!("making {id} current")))?;
        Ok(true)
    }

    /// Records the new current snapshot of a group. The record goes to the volume of its chunks, so that both
    /// exist or neither.
    fn change(
        &self,
        group: GroupId,
        record: Option<&Arc<SnapshotRecord>>,
        volume: Option<&Arc<Volume>>,
    ) -> Result<()> {
        let volume = volume.cloned().unwrap_or_else(|| self.common_volume());
        let order = self.number();
        volume.record(&StoreChange { order, group, record: record.map(|record| (**record).clone()) })?;
        let mut state = self.state.lock();
        state
            .current
            .insert(group, CurrentSnapshot { order, volume: volume.number(), record: record.cloned() });
        if record.is_some() {
            state.damaged.retain(|id| id.group != group);
        }
        Ok(())
    }
}
