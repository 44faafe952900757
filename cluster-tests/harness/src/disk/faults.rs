//! The active faults of a fault-injecting disk. Tests enable and disable them while the disk is in use.

use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;

/// The kinds of system call that faults distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// Writing into a file.
    Write,
    /// fsync or fdatasync of a file or a directory.
    Sync,
}

/// A rule that makes calls fail with EIO.
#[derive(Debug, Clone)]
pub struct Failing {
    /// The kind of call that fails.
    pub call: Call,
    /// Only files whose path contains this are affected. The empty string matches all.
    pub path: &'static str,
    /// The number of matching calls that succeed first.
    pub after: u64,
    /// The number of calls that then fail; `None` for all.
    pub times: Option<u64>,
}

/// The active faults of a disk. The default has none.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// Calls that fail with EIO.
    pub failing: Option<Failing>,
    /// The disk's capacity in bytes. Writes beyond it fail with ENOSPC.
    pub capacity: Option<u64>,
    /// Whether all modifications fail with EROFS.
    pub read_only: bool,
    /// The minimum duration of a sync.
    pub sync_min: Duration,
    /// The maximum random extra duration of a sync.
    pub sync_extra: Duration,
}

impl Faults {
    /// Counts a call, and fails it if the `failing` rule applies.
    pub(super) fn count(&mut self, call: Call, path: &Path) -> Result<(), Errno> {
        let Some(failing) = &mut self.failing else { return Ok(()) };
        if failing.call != call || !path.to_string_lossy().contains(failing.path) {
            return Ok(());
        }
        match (failing.after, &mut failing.times) {
            (1.., _) => {
                failing.after -= 1;
                Ok(())
            }
            (0, Some(0)) => Ok(()),
            (0, times) => {
                for times in times.iter_mut() {
                    *times -= 1;
                }
                Err(Errno::IO)
            }
        }
    }

    /// Refuses a change of a read-only disk.
    pub(super) fn writable(&self) -> Result<(), Errno> {
        if self.read_only { Err(Errno::ROFS) } else { Ok(()) }
    }

    /// Fails with ENOSPC if `more` bytes would exceed the capacity.
    pub(super) fn check_capacity(&self, used: u64, more: u64) -> Result<(), Errno> {
        let full = more > 0 && self.capacity.is_some_and(|capacity| used + more > capacity);
        if full { Err(Errno::NOSPC) } else { Ok(()) }
    }
}
