//! Keeps one snapshot for openraft while it is being sent to a follower.
//!
//! openraft asks for the current snapshot before each attempt to send one. If it got a newer one for the
//! second attempt, that could not continue where the first one stopped. A slow follower would then never
//! receive a whole snapshot. openraft does not depend on which snapshot a follower gets. It only uses the
//! report of what that snapshot covers.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use quorate_snapshots::StoredSnapshot;

/// A snapshot that openraft gets instead of the current one while it is set. Clones share it.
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
