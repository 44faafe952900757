//! Snapshot installation: loads a stored snapshot, and makes it the group's current one.

use std::io;
use std::time::Duration;

use openraft::type_config::TypeConfigExt as _;
use quorate_primitives::GroupId;
use quorate_primitives::blocking::cores;
use quorate_primitives::key::Key;
use quorate_primitives::limits::SNAPSHOT_INSTALL_TRIES_MAX;
use quorate_snapshots::{SnapshotError, SnapshotStore, StoredSnapshot};
use quorate_state::map::TtlMap;
use quorate_state::snapshot;

use super::snapshot_builder::write_snapshot;
use super::{CommitGuard, SharedMap, TypeConfig, blocking};

/// The delay between two attempts to make a snapshot current on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Makes `snapshot` the current one of `group`, whose map has the same contents. Retries on a full disk, up
/// to [`SNAPSHOT_INSTALL_TRIES_MAX`] times, because the group needs the snapshot and an error would stop
/// it. If the stored snapshot was lost or corrupted meanwhile, it is rewritten from the map. `commit_guard`
/// makes this fail once the replica has been closed.
pub(super) async fn commit(
    group: GroupId,
    store: &SnapshotStore,
    commit_guard: &CommitGuard,
    snapshot: StoredSnapshot,
    map: &SharedMap,
) -> io::Result<()> {
    let mut lost = false;
    for attempt in 1.. {
        let store = store.clone();
        let commit_guard = commit_guard.clone();
        let snapshot = snapshot.clone();
        let frozen = lost.then(|| map.read().freeze());
        let commit = move || {
            let own = match frozen {
                Some(frozen) => write_snapshot(group, &store, frozen, snapshot.metadata().clone())?,
                None => ensure_local(group, &store, snapshot)?,
            };
            commit_guard.run_if_open(group, || store.commit(&own))
        };

        match blocking(move || Ok(commit())).await? {
            Ok(true) => break,
            Ok(false) => return Err(io::Error::other("the group already has a newer snapshot")),
            Err(error)
                if (error.is_retryable() || error.is_corruption())
                    && attempt < SNAPSHOT_INSTALL_TRIES_MAX =>
            {
                tracing::warn!(group, %error, "the received snapshot is not stored yet; trying again");
                lost |= error.is_corruption() || matches!(error, SnapshotError::Lost(_));
                TypeConfig::sleep(RETRY_DELAY).await;
            }
            Err(error) => return Err(error.into()),
        }
    }

    Ok(())
}

/// Returns the number of threads that load a snapshot while no clients are served.
pub(super) fn readers(store: &SnapshotStore) -> u32 {
    cores().min(store.limits().readers) as u32
}

/// Returns `snapshot` itself if it belongs to this store and this group. Otherwise returns a copy that does.
fn ensure_local(
    group: GroupId,
    store: &SnapshotStore,
    snapshot: StoredSnapshot,
) -> Result<StoredSnapshot, SnapshotError> {
    if store.owns(&snapshot) && snapshot.group() == group {
        Ok(snapshot)
    } else {
        copy(group, store, &snapshot)
    }
}

/// Builds the map of `snapshot` with `readers` threads. The values of the `exempt` keys, which an operator
/// has marked for removal, may be invalid. Blocks on the disk.
pub(super) fn load(snapshot: &StoredSnapshot, readers: u32, exempt: &[Key]) -> io::Result<TtlMap> {
    snapshot::read(readers, snapshot.chunks(), exempt, |number, chunk| {
        Ok(snapshot.read_chunk_into(number, chunk)?)
    })
    .map_err(|error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", snapshot.id())))
}

fn copy(
    group: GroupId,
    store: &SnapshotStore,
    snapshot: &StoredSnapshot,
) -> Result<StoredSnapshot, SnapshotError> {
    let mut writer = store.begin(group)?;
    for index in 0..snapshot.chunks() {
        writer.put(&snapshot.read_chunk(index)?)?;
    }
    writer.finish(snapshot.metadata().clone())
}
