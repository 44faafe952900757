//! Temporary data directories for tests, on a tmpfs if it has enough free space.
//!
//! A node syncs every write, and sled syncs the whole machine whenever it opens a database. On a disk, each
//! test therefore waits for the writes of all others. Durability is tested on fault-injecting disks
//! instead.

#![forbid(unsafe_code)]

use std::path::PathBuf;

use rustix::fs::{Access, access, statvfs};
use tempfile::TempDir;

const TMPFS: &str = "/dev/shm";
/// The free space that the tmpfs must have to be used. It is enough for several clusters and the space that
/// their nodes keep free. Containers often have only 64 MiB.
const FREE_BYTES_MIN: u64 = 3 << 30;

/// Returns `TMPDIR` if it is set, or else `/dev/shm` if it has enough free space, or else the system's
/// temporary directory.
pub fn root() -> PathBuf {
    let has_room = statvfs(TMPFS).is_ok_and(|fs| fs.f_bavail.saturating_mul(fs.f_frsize) >= FREE_BYTES_MIN);
    if std::env::var_os("TMPDIR").is_none() && has_room && access(TMPFS, Access::WRITE_OK).is_ok() {
        TMPFS.into()
    } else {
        std::env::temp_dir()
    }
}

/// Creates a directory in [`root`], which is removed when it is dropped.
///
/// # Errors
/// If the directory cannot be created.
pub fn tempdir() -> std::io::Result<TempDir> {
    tempfile::tempdir_in(root())
}
