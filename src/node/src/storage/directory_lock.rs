//! The lock that gives one process the use of a data directory.
//!
//! A process claims its node's id towards other processes only while it has this lock. Otherwise a second
//! process on the same directory, which is about to fail, would pass for a running original, and the only
//! directory would be marked as a copy of itself.

use std::fs::{File, TryLockError};
use std::path::Path;

use anyhow::{Context as _, bail};

use super::identity::create_durably;

/// The exclusive lock of a data directory, until this value is dropped.
#[derive(Debug)]
pub struct DirectoryLock(File);

impl DirectoryLock {
    /// Locks a data directory, and creates it first if it is missing. Changes nothing in it.
    ///
    /// # Errors
    /// If another process has the lock, or the directory cannot be created or opened.
    pub fn acquire(data_dir: &Path) -> anyhow::Result<Self> {
        let name = data_dir.display();
        if !data_dir.is_dir() {
            create_durably(data_dir).with_context(|| format!("creating {name}"))?;
        }

        let directory = File::open(data_dir).with_context(|| format!("opening {name}"))?;
        match directory.try_lock() {
            Err(TryLockError::WouldBlock) => bail!("the data directory {name} is in use by another process"),
            // Some network file systems cannot lock a directory. The log's own lock still protects the data.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Self(directory)),
        }
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file would not suffice, because a forked child shares the lock until it calls exec.
        let _ = self.0.unlock();
    }
}
