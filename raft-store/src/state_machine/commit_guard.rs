//! Prevents a closed instance of a group from changing the group's snapshots.
//!
//! openraft's tasks that build or install a snapshot outlive its shutdown, and so do the threads they wait
//! for. The snapshot of a closed instance is valid. But it could reappear after the group's snapshot was
//! removed, or replace the snapshot that the next instance considers current.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use quorate_base::GroupId;
use quorate_snapshots::SnapshotError;

/// A gate that is open until it is closed for good. Clones share its state.
#[derive(Clone, Default)]
pub struct CommitGate(Arc<Mutex<bool>>);

impl fmt::Debug for CommitGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CommitGate").finish_non_exhaustive()
    }
}

impl CommitGate {
    /// Closes the gate. Once this returns, no snapshot of the instance becomes current any more. If one is
    /// becoming current now, this waits for it, which blocks on the disk.
    pub fn close(&self) {
        *self.0.lock() = true;
    }

    /// Returns whether the gate was closed. Waits like [`Self::close`].
    pub fn is_closed(&self) -> bool {
        *self.0.lock()
    }

    /// Runs `commit` if the gate is open. The gate cannot be closed meanwhile.
    pub(super) fn pass<T>(
        &self,
        group: GroupId,
        commit: impl FnOnce() -> Result<T, SnapshotError>,
    ) -> Result<T, SnapshotError> {
        let closed = self.0.lock();
        if *closed { Err(SnapshotError::GroupClosed(group)) } else { commit() }
    }
}
