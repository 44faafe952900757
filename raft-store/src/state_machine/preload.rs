//! Snapshot preloading: builds the maps of all groups at startup, in parallel with WAL recovery, which uses
//! only one core.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::blocking::cores;
use quorate_base::{GroupId, blocking};
use quorate_snapshots::{SnapshotId, SnapshotStore, StoredSnapshot};
use quorate_state::map::TtlMap;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::install::{load, readers};

/// A map, and the id of the snapshot it was built from.
pub(super) type Loaded = (SnapshotId, TtlMap);

/// The maps being preloaded from the groups' current snapshots, until the groups take them.
#[derive(Debug, Default)]
pub struct SnapshotPreloads(Mutex<BTreeMap<GroupId, JoinHandle<Option<Loaded>>>>);

impl SnapshotPreloads {
    /// Begins to build the map of every group's current snapshot, as many at a time as there are cores. Needs
    /// tokio's runtime.
    pub fn begin(store: &SnapshotStore) -> Self {
        let permits = Arc::new(Semaphore::new(cores()));
        let current = store.groups().into_iter().filter_map(|group| Some((group, store.current(group)?)));
        let begin = |(group, snapshot): (GroupId, StoredSnapshot)| {
            let permits = permits.clone();
            let loading = tokio::spawn(async move {
                let _permit = permits.acquire().await;
                let loading = blocking::run(move || {
                    let loaded = load(&snapshot, readers(), &[]);
                    snapshot.close_if_unused();
                    Some((snapshot.id(), loaded.ok()?))
                });
                loading.await.ok()?
            });
            (group, loading)
        };
        Self(Mutex::new(current.map(begin).collect()))
    }

    /// Waits for the map of `group` and returns it. Returns `None` if it was already taken, if there is none,
    /// or if loading failed. In the last case the caller gets the error when it loads the snapshot itself.
    pub(super) async fn take(&self, group: GroupId) -> Option<Loaded> {
        let loading = self.0.lock().remove(&group)?;
        loading.await.ok()?
    }

    /// Frees the maps that were not taken: those of groups that stay closed.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
