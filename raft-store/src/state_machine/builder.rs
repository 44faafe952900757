//! Builds a snapshot of one group from a frozen map, while the map continues to change.

use std::fmt;
use std::io;

use openraft::storage::RaftSnapshotBuilder;
use tokio::sync::watch;

use super::install::write;
use super::{CommitGate, GroupSnapshot, SnapshotMeta, TypeConfig, blocking, whole};
use quorate_base::GroupId;
use quorate_state::map::Frozen;
use quorate_state::snapshot::InvalidSnapshot;
use quorate_snapshots::{SnapshotError, SnapshotStore, StoredSnapshot};

/// A builder with a view of the state at one log id, and the store for its snapshot.
pub struct GroupSnapshotBuilder {
    group: GroupId,
    /// The frozen map. The only build takes it, and frees it.
    frozen: Option<Frozen>,
    meta: SnapshotMeta,
    snapshots: SnapshotStore,
    gate: CommitGate,
    /// Whether openraft cannot continue without this snapshot.
    forced: bool,
    rejected: watch::Sender<Option<InvalidSnapshot>>,
}

impl fmt::Debug for GroupSnapshotBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupSnapshotBuilder(group {}, {})", self.group, self.meta)
    }
}

impl GroupSnapshotBuilder {
    pub(super) fn new(
        group: GroupId,
        frozen: Frozen,
        meta: SnapshotMeta,
        snapshots: SnapshotStore,
        gate: CommitGate,
        forced: bool,
        rejected: watch::Sender<Option<InvalidSnapshot>>,
    ) -> Self {
        Self { group, frozen: Some(frozen), meta, snapshots, gate, forced, rejected }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for GroupSnapshotBuilder {
    type SnapshotData = StoredSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<GroupSnapshot> {
        let built = || io::Error::other("this builder's snapshot was built already");
        let frozen = self.frozen.take().ok_or_else(built)?;
        let (group, meta, snapshots) = (self.group, self.meta.clone(), self.snapshots.clone());
        let (gate, forced, rejected) = (self.gate.clone(), self.forced, self.rejected.clone());
        let stored = blocking(move || match build(group, &snapshots, &gate, frozen, &meta) {
            Err(error) if (error.may_pass() || error.is_damage()) && !forced => {
                put_off(group, &snapshots, &error)
            }
            // openraft sees no new snapshot, so the log after the current one is not purged.
            Err(SnapshotError::Invalid(invalid)) if !forced => {
                tracing::error!(group, %invalid, "snapshot rejected and log retained; delete or overwrite the invalid key");
                let current = put_off(group, &snapshots, &invalid.clone().into());
                rejected.send_replace(Some(invalid));
                current
            }
            result => Ok(result?),
        });
        whole(stored.await?)
    }
}

/// Returns a snapshot for openraft when the disk was full or damaged. An error would stop the group for good.
/// But a snapshot that is not newer than the one openraft knows changes nothing
/// (`Engine::on_building_snapshot_done`). So this returns the group's current snapshot, or one that covers
/// nothing. The frozen map is already freed, because keeping it would keep a copy of every page written
/// meanwhile. The next attempt takes a new frozen map, and is not affected by the damage.
fn put_off(group: GroupId, store: &SnapshotStore, error: &SnapshotError) -> io::Result<StoredSnapshot> {
    tracing::warn!(group, %error, "the snapshot is put off");
    if let Err(error) = store.sweep() {
        tracing::debug!(group, %error, "what was written of it stays for now");
    }
    Ok(store.current(group).unwrap_or_else(|| store.nothing(group)))
}

/// Writes and commits the snapshot. If the group meanwhile got a snapshot that covers more, that one stays
/// current. The built one is returned nevertheless, because openraft ignores a snapshot that is older than
/// the one it knows.
fn build(
    group: GroupId,
    store: &SnapshotStore,
    gate: &CommitGate,
    frozen: Frozen,
    meta: &SnapshotMeta,
) -> Result<StoredSnapshot, SnapshotError> {
    let stored = write(group, store, frozen, crate::stored_meta(meta))?;
    if !gate.pass(group, || store.commit(&stored))? {
        tracing::debug!(snapshot = %stored.id(), "a newer snapshot was committed meanwhile");
    }
    Ok(stored)
}
