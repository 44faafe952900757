//! Builds the maps of all groups while a starting node still reads its log. Reading the log keeps one core
//! busy.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::install::{load, readers};
use quorate_base::GroupId;
use quorate_base::blocking;
use quorate_base::blocking::cores;
use quorate_state::map::TtlMap;
use quorate_snapshots::{SnapshotId, SnapshotStore, StoredSnapshot};

/// A map, and the id of the snapshot it was built from.
pub(super) type Loaded = (SnapshotId, TtlMap);

/// The maps that are being built from the groups' current snapshots. They stay here until the groups take
/// them.
#[derive(Debug, Default)]
pub struct Loads(Mutex<BTreeMap<GroupId, JoinHandle<Option<Loaded>>>>);

impl Loads {
    /// Begins to build the map of every group's current snapshot, as many at a time as there are cores. Needs
    /// tokio's runtime.
    pub fn begin(store: &SnapshotStore) -> Self {
        let turns = Arc::new(Semaphore::new(cores()));
        let current = store.groups().into_iter().filter_map(|group| Some((group, store.current(group)?)));
        let begin = |(group, snapshot): (GroupId, StoredSnapshot)| {
            let turns = turns.clone();
            let loading = tokio::spawn(async move {
                let _turn = turns.acquire().await;
                let loading = blocking::run(move || {
                    let loaded = load(&snapshot, readers(), &[]);
                    snapshot.rest();
                    Some((snapshot.id(), loaded.ok()?))
                });
                loading.await.ok()?
            });
            (group, loading)
        };
        Self(Mutex::new(current.map(begin).collect()))
    }

    /// Waits for the map of `group`, and returns it. Returns `None` if it was taken already, if there is
    /// none, or if the snapshot is not whole. In the last case the caller gets the error when it loads the
    /// snapshot again.
    pub(super) async fn take(&self, group: GroupId) -> Option<Loaded> {
        let loading = self.0.lock().remove(&group)?;
        loading.await.ok()?
    }

    /// Frees the maps that were not taken: those of groups that stay closed.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}
