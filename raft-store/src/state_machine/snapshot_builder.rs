//! The snapshot builder: writes a group's snapshot from a frozen map (an immutable copy-on-write view),
//! while the live map continues to change.

use std::sync::Arc;
use std::{fmt, io};

use openraft::storage::RaftSnapshotBuilder;
use parking_lot::Mutex;
use quorate_primitives::GroupId;
use quorate_snapshots::{SnapshotError, SnapshotMetadata, SnapshotStore, StoredSnapshot};
use quorate_state::map::FrozenMap;
use quorate_state::snapshot::{ChunkWriter, InvalidSnapshot, SnapshotValidator};
use tokio::sync::watch;

use super::{FrozenReader, GroupSnapshot, TypeConfig, blocking, to_group_snapshot};

/// A builder with a view of the state at one log id, and the store for its snapshot.
pub struct GroupSnapshotBuilder {
    group: GroupId,
    /// The frozen map, which the single build consumes. While the `FrozenReader` exists, log entries may
    /// wait for the build to free memory.
    frozen: Option<(FrozenMap, FrozenReader)>,
    meta: SnapshotMetadata,
    snapshots: SnapshotStore,
    commit_guard: CommitGuard,
    /// Whether openraft cannot continue without this snapshot.
    forced: bool,
    /// Reports why a snapshot failed validation and was not stored.
    rejected: watch::Sender<Option<InvalidSnapshot>>,
}

impl fmt::Debug for GroupSnapshotBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupSnapshotBuilder(group {}, {:?})", self.group, self.meta.last)
    }
}

impl GroupSnapshotBuilder {
    pub(super) fn new(
        group: GroupId,
        frozen: (FrozenMap, FrozenReader),
        meta: SnapshotMetadata,
        snapshots: SnapshotStore,
        commit_guard: CommitGuard,
        forced: bool,
        rejected: watch::Sender<Option<InvalidSnapshot>>,
    ) -> Self {
        Self { group, frozen: Some(frozen), meta, snapshots, commit_guard, forced, rejected }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for GroupSnapshotBuilder {
    type SnapshotData = StoredSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<GroupSnapshot> {
        let built = || io::Error::other("internal error: a snapshot builder was used twice");
        let (frozen, reader) = self.frozen.take().ok_or_else(built)?;
        let group = self.group;
        let meta = self.meta.clone();
        let snapshots = self.snapshots.clone();
        let commit_guard = self.commit_guard.clone();
        let forced = self.forced;
        let rejected = self.rejected.clone();
        let stored = blocking(move || match build(group, &snapshots, &commit_guard, frozen, reader, meta) {
            Err(error) if (error.is_retryable() || error.is_corruption()) && !forced => {
                postpone(group, &snapshots, &error)
            }
            // Report no new snapshot to openraft, so that it keeps the log after the current one.
            Err(SnapshotError::Invalid(invalid)) if !forced => {
                tracing::error!(group, %invalid, "snapshot rejected and log retained; delete or overwrite the invalid key");
                let current = postpone(group, &snapshots, &invalid.clone().into());
                rejected.send_replace(Some(invalid));
                current
            }
            result => Ok(result?),
        });
        to_group_snapshot(stored.await?)
    }
}

/// Postpones a snapshot after a full disk or corruption. Returning an error would stop the group permanently,
/// whereas openraft ignores a snapshot that is not newer than the one it knows
/// (`Engine::on_building_snapshot_done`). So this returns the group's current snapshot, or an empty
/// placeholder. The frozen map is already freed, because keeping it would retain a copy of every page written
/// since. The next attempt freezes the map again and is unaffected by the corruption.
fn postpone(group: GroupId, store: &SnapshotStore, error: &SnapshotError) -> io::Result<StoredSnapshot> {
    tracing::warn!(group, %error, "snapshot postponed");
    if let Err(error) = store.sweep() {
        tracing::debug!(group, %error, "cannot remove the partial snapshot yet");
    }
    Ok(store.current(group).unwrap_or_else(|| store.placeholder(group)))
}

/// Writes and commits the snapshot. If the group meanwhile got a snapshot that covers more, that one stays
/// current. The built one is returned nevertheless, because openraft ignores a snapshot that is older than
/// the one it knows.
fn build(
    group: GroupId,
    store: &SnapshotStore,
    commit_guard: &CommitGuard,
    frozen: FrozenMap,
    reader: FrozenReader,
    meta: SnapshotMetadata,
) -> Result<StoredSnapshot, SnapshotError> {
    let stored = write_snapshot(group, store, frozen, meta)?;
    drop(reader);

    if !commit_guard.run_if_open(group, || store.commit(&stored))? {
        tracing::debug!(snapshot = %stored.id(), "a newer snapshot was committed meanwhile");
    }
    Ok(stored)
}

/// Writes a snapshot of a frozen map to the store, one chunk at a time. Fails if the snapshot would not load.
/// The snapshot is not the group's current one until it is committed. Blocks on the disk.
pub(super) fn write_snapshot(
    group: GroupId,
    store: &SnapshotStore,
    frozen: FrozenMap,
    metadata: impl Into<SnapshotMetadata>,
) -> Result<StoredSnapshot, SnapshotError> {
    // Applies the active seeded bug, if there is one. Only test builds have this feature.
    #[cfg(feature = "mutants")]
    let frozen = frozen.mutated();

    let mut writer = store.begin(group)?;
    let mut validator = SnapshotValidator::new(&[]);
    for chunk in ChunkWriter::new(frozen) {
        validator.push(&chunk)?;
        writer.put(&chunk)?;
    }

    validator.finish()?;
    writer.finish(metadata)
}

/// Prevents a closed instance of a replica from committing a snapshot, that is, from making it the group's
/// current one. Clones share the guard's state.
///
/// openraft's snapshot build and install tasks outlive its shutdown, as do the threads they wait for. A
/// closed instance's snapshot is valid, but it could reappear after the group's snapshot was removed, or
/// replace the one that the next instance considers current.
#[derive(Clone, Default)]
pub struct CommitGuard(Arc<Mutex<bool>>);

impl fmt::Debug for CommitGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CommitGuard").finish_non_exhaustive()
    }
}

impl CommitGuard {
    /// Closes the guard. Once this returns, no snapshot of this replica instance can become current. Waits
    /// for a commit in progress, which blocks on the disk.
    pub fn close(&self) {
        *self.0.lock() = true;
    }

    /// Returns whether the guard was closed. Waits like [`Self::close`].
    pub fn is_closed(&self) -> bool {
        *self.0.lock()
    }

    /// Runs `commit` unless the guard is closed, and keeps it from closing meanwhile.
    pub(super) fn run_if_open<T>(
        &self,
        group: GroupId,
        commit: impl FnOnce() -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        let closed = self.0.lock();
        if *closed { Err(SnapshotError::GroupClosed(group)) } else { commit() }
    }
}
