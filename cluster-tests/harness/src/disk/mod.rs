//! Disk fault injection for real processes: an in-memory file system that this process serves through FUSE.
//!
//! For each file and directory, it tracks what was synced and what was only written. A power loss discards
//! the unsynced data, or keeps a random part of it ([`PowerLoss`]). Other faults can be switched while the
//! disk is in use ([`Faults`]). Kernel caching is disabled, so every system call reaches this file system.
//!
//! The durability model:
//! - A write, and the file's length, are durable once the file has been synced. Until then, each of its
//!   512-byte sectors may or may not survive.
//! - A directory entry is durable once its directory has been synced.
//! - A failed sync loses the data that it should have written, although reads still show it and later syncs
//!   succeed.
//!
//! Not modelled: reordering between completed syncs, disks that acknowledge a sync falsely, renames between
//! directories (rejected, as between two file systems), and memory-mapped files.
//!
//! Requires root and `/dev/fuse` ([`available`]). The file system is unmounted when its [`FaultDisk`] is
//! dropped.

mod directory_entries;
mod faults;
mod file_contents;
mod fuse_adapter;
mod inode_table;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, anyhow, bail, ensure};
use fuser::{BackgroundSession, Config, MountOption};
use rustix::mount::{UnmountFlags, unmount};

pub use self::faults::{Call, Failing, Faults};
pub use self::file_contents::SECTOR_BYTES;
pub use self::inode_table::PowerLoss;
use self::state::State;

/// The number of FUSE threads, so that a slow call does not block the others.
const THREADS: usize = 2;

/// Checks that fault disks can be mounted on this machine.
///
/// # Errors
/// The process is not root, or cannot open `/dev/fuse`.
pub fn available() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("mounting a file system needs root");
    }
    match std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse") {
        Ok(_) => Ok(()),
        Err(error) => Err(anyhow!("/dev/fuse: {error}")),
    }
}

/// The state shared between the FUSE threads and the test.
#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Notified on power loss, to wake up slow syncs.
    power: Condvar,
}

impl Shared {
    fn new(seed: u64) -> Self {
        Self { state: Mutex::new(State::new(seed)), power: Condvar::new() }
    }

    /// Ignores poisoning: the panic has already been reported, and updates never leave the state
    /// inconsistent.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A fault-injecting disk, mounted until dropped. Drop it after the processes that use it have exited.
#[derive(Debug)]
pub struct FaultDisk {
    shared: Arc<Shared>,
    session: Option<BackgroundSession>,
    dir: PathBuf,
}

impl FaultDisk {
    /// Mounts an empty disk at `dir`, which must exist. `seed` determines all its random choices.
    pub(crate) fn mount(dir: &Path, seed: u64) -> anyhow::Result<Self> {
        let shared = Arc::new(Shared::new(seed));
        let mut config = Config::default();
        config.mount_options =
            vec![MountOption::FSName("quorate-fault-disk".to_owned()), MountOption::NoAtime];
        config.n_threads = Some(THREADS);
        let session = fuser::spawn_mount(fuse_adapter::Adapter(shared.clone()), dir, &config)
            .with_context(|| format!("mount a faulty disk at {}", dir.display()))?;
        Ok(Self { shared, session: Some(session), dir: dir.to_owned() })
    }

    /// Returns the mount point.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Modifies the disk's active faults.
    pub fn fault(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.shared.lock().faults);
    }

    /// Cuts the power: from now on every call fails and nothing becomes durable. The caller must then kill
    /// the processes that use the disk, and call [`FaultDisk::power_on`].
    pub fn power_off(&self) {
        self.shared.lock().off = true;
        self.shared.power.notify_all();
    }

    /// Restores the power. Unsynced data is lost according to `how`. The active faults are unchanged.
    pub fn power_on(&self, how: PowerLoss) {
        let mut state = self.shared.lock();
        let State { tree, random, off, .. } = &mut *state;
        tree.lose_power(how, random);
        *off = false;
    }

    /// Flips the bits `mask` in one byte of a file. `path` is relative to [`FaultDisk::dir`].
    pub(crate) fn flip(&self, path: &Path, offset: usize, mask: u8) -> anyhow::Result<()> {
        let mut state = self.shared.lock();
        let inode = state.tree.resolve(path)?;
        ensure!(state.tree.file_mut(inode)?.flip(offset, mask), "{} has no byte {offset}", path.display());
        Ok(())
    }

    /// Returns the contents of a file. `path` is relative to [`FaultDisk::dir`].
    ///
    /// # Errors
    /// The path does not name a file.
    pub fn read(&self, path: &Path) -> anyhow::Result<Vec<u8>> {
        let state = self.shared.lock();
        let inode = state.tree.resolve(path)?;
        Ok(state.tree.file(inode)?.bytes().to_owned())
    }

    /// Returns each file's length and number of unsynced bytes, by path relative to [`FaultDisk::dir`].
    pub fn files(&self) -> BTreeMap<PathBuf, (usize, usize)> {
        self.shared.lock().tree.files()
    }

    /// Returns the total size of all files.
    pub fn used_bytes(&self) -> u64 {
        self.shared.lock().tree.used_bytes()
    }

    /// Copies every file into a real directory, for debugging.
    pub(crate) fn export(&self, to: &Path) -> io::Result<()> {
        let state = self.shared.lock();
        for path in state.tree.files().keys() {
            let target = to.join(path);
            std::fs::create_dir_all(target.parent().unwrap_or(to))?;
            let inode = state.tree.resolve(path)?;
            std::fs::write(target, state.tree.file(inode)?.bytes())?;
        }
        Ok(())
    }
}

impl Drop for FaultDisk {
    fn drop(&mut self) {
        let unmounted = self.session.take().map(BackgroundSession::umount_and_join);
        if !matches!(unmounted, Some(Ok(()))) {
            // A process still has a file open, so unmount lazily.
            let _ = unmount(&self.dir, UnmountFlags::DETACH);
        }
    }
}
