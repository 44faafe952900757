//! The disk space that a node has, and the space that its data needs
//! (`docs/design/memory.md#resource-budgets`).

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use quorate_config::resource_plan::DiskPlan;
use quorate_snapshots::disk_bytes_for;

/// The type of a tmpfs, from `linux/magic.h`.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// The sizes of a node's data, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DataSizes {
    /// The sum of the *maps*, which are the in-memory data of the node's replicas.
    pub(super) all_maps: u64,
    /// The largest of those maps. Snapshots are taken one at a time, so this bounds the next one.
    pub(super) largest_map: u64,
    /// The stored bytes of the current snapshots. They exceed the maps after keys were deleted.
    pub(super) snapshots: u64,
}

impl DataSizes {
    /// Returns the space for the next snapshot. It assumes that the data does not compress, because an
    /// estimate that is too low would leave a log that can never be purged.
    pub(super) fn next_snapshot_bytes(&self) -> u64 {
        disk_bytes_for(self.largest_map)
    }

    /// Returns the disk space needed for a snapshot of each group, the next snapshot and the smallest log.
    pub(super) fn volume_needed(&self, plan: &DiskPlan) -> u64 {
        disk_bytes_for(self.all_maps.max(self.snapshots)) + self.next_snapshot_bytes() + plan.overhead_bytes
    }
}

/// Returns the bytes that an unprivileged process may still write to a directory's file system.
///
/// # Errors
/// If the directory does not exist.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Returns the space that a node has in a data directory, which need not exist yet: the free space, and what
/// its log and its snapshots take. Returns `None` if the file system does not report its size.
pub fn volume_bytes(data_dir: &Path) -> Option<u64> {
    let dir = std::path::absolute(data_dir).ok()?;
    let stat = dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok())?;
    let free = stat.f_bavail.saturating_mul(stat.f_frsize);
    (stat.f_blocks > 0).then(|| free.saturating_add(used_bytes(data_dir)))
}

/// Returns the bytes to which a data directory could grow, if it is on a tmpfs. It need not exist yet.
pub fn tmpfs_size(data_dir: &Path) -> Option<u64> {
    let dir = std::path::absolute(data_dir).ok()?;
    let existing = dir.ancestors().find(|dir| dir.exists())?;
    let stat = rustix::fs::statfs(existing).ok()?;
    if stat.f_type != TMPFS_MAGIC || stat.f_blocks == 0 {
        return None;
    }
    Some(free_bytes(existing).ok()?.saturating_add(bytes_in(data_dir)))
}

/// Returns the bytes of a node's log and snapshots.
pub(super) fn used_bytes(data_dir: &Path) -> u64 {
    bytes_in(&data_dir.join("log")) + bytes_in(&data_dir.join("snapshots"))
}

/// Returns the disk space of the files under a directory. Ignores files that cannot be examined, because
/// files are created and removed all the time.
fn bytes_in(dir: &Path) -> u64 {
    let mut bytes = 0;
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => bytes += bytes_in(&entry.path()),
            // `blocks` counts in units of 512 bytes, whatever the block size of the file system.
            Ok(metadata) => bytes += metadata.blocks() * 512,
            Err(_) => {}
        }
    }
    bytes
}
