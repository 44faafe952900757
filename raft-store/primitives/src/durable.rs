//! Writes, renames and directories that survive a power loss.
//!
//! Syncing a file does not sync its name, which is part of its directory (see `fsync(2)`). Everything here
//! therefore syncs the directories that it changes, and blocks on the disk. The umask applies to each `mode`.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// A file that is written under a temporary name. It replaces its destination atomically in
/// [`Self::commit`], and is deleted if it is dropped before that.
#[derive(Debug)]
pub struct NewFile {
    file: File,
    temporary: PathBuf,
    destination: PathBuf,
    is_renamed: bool,
}

impl NewFile {
    /// Starts a file under an unused name, so several processes may write the same destination.
    ///
    /// # Errors
    /// If no file can be created beside `destination`.
    pub fn create(destination: &Path, mode: u32) -> io::Result<Self> {
        let mut number = 0_u64;
        loop {
            let temporary = destination.with_file_name(format!(".quorate-{number}.tmp"));
            match File::options().write(true).create_new(true).mode(mode).open(&temporary) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                file => return Ok(Self::new(file?, temporary, destination)),
            }
        }
    }

    /// Starts a file under the name `temporary`, and overwrites what a crash has left there. Only one writer
    /// at a time may use that name.
    ///
    /// # Errors
    /// If `temporary` cannot be created.
    pub fn create_via(temporary: PathBuf, destination: &Path, mode: u32) -> io::Result<Self> {
        let file = File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
        Ok(Self::new(file, temporary, destination))
    }

    fn new(file: File, temporary: PathBuf, destination: &Path) -> Self {
        Self { file, temporary, destination: destination.to_owned(), is_renamed: false }
    }

    /// Returns the open file.
    pub fn as_file(&self) -> &File {
        &self.file
    }

    /// Returns the path at which the file can be read until it is committed.
    pub fn temporary(&self) -> &Path {
        &self.temporary
    }

    /// Returns the path that the file will have.
    pub fn destination(&self) -> &Path {
        &self.destination
    }

    /// Makes the file durable at its destination.
    ///
    /// # Errors
    /// If a sync or the rename fails. The destination is then the old file or the whole new one.
    pub fn commit(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.destination)?;

        // Another writer may take the temporary name from now on.
        self.is_renamed = true;
        sync_name(&self.destination)
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            // The caller is already handling the error that ended the write.
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Creates or replaces a file, atomically and durably.
///
/// # Errors
/// As for [`NewFile::create`] and [`NewFile::commit`], or if the disk is full.
pub fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = NewFile::create(path, mode)?;
    file.write_all(bytes)?;
    file.commit()
}

/// Creates `dir` and its parents where they are missing, and makes the new names durable.
///
/// # Errors
/// If a directory cannot be created or synced.
pub fn create_dir(dir: &Path, mode: u32) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let absent = dir.ancestors().take_while(|path| !path.exists()).count();
    DirBuilder::new().recursive(true).mode(mode).create(&dir)?;
    dir.ancestors().take(absent).try_for_each(sync_name)
}

/// Renames a file or a directory durably. Does not sync its contents.
///
/// # Errors
/// If the rename or a sync fails.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;

    // The new name comes first, so that a power loss cannot leave neither.
    sync_name(to)?;
    if from.parent() == to.parent() { Ok(()) } else { sync_name(from) }
}

/// Syncs the contents of a file, or the names in a directory.
///
/// # Errors
/// If `path` cannot be opened or synced.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs the directory that contains `path`.
///
/// # Errors
/// If that directory cannot be opened or synced.
pub fn sync_name(path: &Path) -> io::Result<()> {
    // The parent of a bare file name is the empty path, which cannot be opened.
    std::path::absolute(path)?.parent().map_or(Ok(()), sync)
}
