//! The commit guard, which prevents a closed instance of a group from changing the group's snapshots.
//!
//! openraft's snapshot build and install tasks outlive its shutdown, as do the threads they wait for. A
//! closed instance's snapshot is valid, but it could reappear after the group's snapshot was removed, or
//! replace the one that the next instance considers current.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::GroupId;
use quorate_snapshots::SnapshotError;

/// Permits snapshot commits until it is permanently closed. Clones share its state.
#[derive(Clone, Default)]
pub struct CommitGuard(Arc<Mutex<bool>>);

impl fmt::Debug for CommitGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CommitGuard").finish_non_exhaustive()
    }
}

impl CommitGuard {
    /// Closes the guard. Once this returns, no snapshot of the instance can become current. Waits for a
    /// commit in progress, which blocks on the disk.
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
