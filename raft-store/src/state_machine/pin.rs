//! Snapshot pinning: keeps openraft on the same snapshot while it is being sent to a follower.
//!
//! openraft requests the current snapshot before each attempt to send one. With a newer snapshot, a retry
//! could not resume where the previous attempt stopped, and a slow follower would never receive a complete
//! one. openraft does not care which snapshot a follower gets; it only uses the reported last log id.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_snapshots::StoredSnapshot;

/// While set, overrides the snapshot that openraft sees as current. Clones share it.
#[derive(Clone, Default)]
pub struct SnapshotPin(Arc<Mutex<Option<StoredSnapshot>>>);

impl fmt::Debug for SnapshotPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SnapshotPin").field(&*self.0.lock()).finish()
    }
}

impl SnapshotPin {
    /// Makes openraft get `snapshot` from now on. It must have been the current one of its group.
    pub fn set(&self, snapshot: StoredSnapshot) {
        *self.0.lock() = Some(snapshot);
    }

    /// Makes openraft get the current snapshot again.
    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Returns the snapshot that is set, if there is one.
    pub fn get(&self) -> Option<StoredSnapshot> {
        self.0.lock().clone()
    }
}
