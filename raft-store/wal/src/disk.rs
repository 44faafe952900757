//! The minimal file system interface that the WAL needs, and its real implementation. Tests use `FaultyDisk`
//! to inject faults.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::WalError;

const LOCK_FILE: &str = "LOCK";

/// A directory of files.
pub trait Disk: Debug + Send + Sync {
    /// Creates an empty file. If a file of that name exists, it is emptied.
    ///
    /// # Errors
    ///
    /// The file system's error, for example if the disk is full.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens a file for reading and writing.
    ///
    /// # Errors
    ///
    /// If the file does not exist or cannot be opened for writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file. This is durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    ///
    /// If `from` does not exist, or the directory cannot be changed.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file. This is durable after [`Disk::sync_dir`]. Readers that have the file open can still
    /// read it.
    ///
    /// # Errors
    ///
    /// If the file does not exist, or the directory cannot be changed.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Returns the names of all files, in no particular order.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Makes creations, renames and removals durable.
    ///
    /// # Errors
    ///
    /// If the sync fails. It is then unknown which changes are durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Returns the free bytes that this process may use, not counting quotas.
    ///
    /// # Errors
    ///
    /// If the file system does not report its free space.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// An open file.
pub trait DiskFile: Debug + Send + Sync {
    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    ///
    /// If the file's metadata cannot be read.
    fn size(&self) -> io::Result<u64>;
    /// Fills `buffer` with the bytes from `offset` on.
    ///
    /// # Errors
    ///
    /// If the file ends before `buffer` is full, or the device fails.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`. The file grows if necessary.
    ///
    /// # Errors
    ///
    /// If the disk is full or the device fails. Some of the bytes may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Preallocates the first `bytes` of the file. Does nothing on a file system without preallocation.
    ///
    /// # Errors
    ///
    /// Fails immediately if free space is insufficient.
    fn allocate(&self, bytes: u64) -> io::Result<()>;
    /// Returns once everything written, and the length of the file, is on disk.
    ///
    /// # Errors
    ///
    /// If the sync fails. It is then unknown which writes are durable, even if a later sync succeeds.
    fn sync_data(&self) -> io::Result<()>;
    /// Hints that the synced part of the first `bytes` may be dropped from the page cache.
    fn uncache(&self, _bytes: u64) {}
}

/// The number of attempts to lock a directory before it counts as locked by another process.
const LOCK_TRIES_MAX: u32 = 10_000;

/// A real directory, locked for as long as this value lives.
#[derive(Debug)]
pub struct FsDisk {
    dir: PathBuf,
    /// The open directory, so that syncing it needs no further file descriptor.
    handle: File,
    _lock: File,
}

impl FsDisk {
    /// Creates `dir` if it is absent, and locks it.
    ///
    /// # Errors
    ///
    /// [`WalError::Locked`] if another process or log has locked it, and [`WalError::Io`] if it cannot be
    /// created or opened.
    pub fn lock(dir: &Path) -> Result<Self, WalError> {
        let name = dir.display().to_string();
        let file = (|| {
            quorate_primitives::durable::create_dir(dir, 0o777)?;
            OpenOptions::new().create(true).truncate(false).write(true).open(dir.join(LOCK_FILE))
        })()
        .map_err(WalError::io(&name))?;
        // A forked child inherits this process's locks, even ones just released, until it calls exec. The
        // same process stores its snapshots in sled databases, and sled spawns a child whenever it opens
        // one. The lock can therefore be busy for a moment without a real owner, so it is retried a limited
        // number of times.
        for _ in 0..LOCK_TRIES_MAX {
            match file.try_lock() {
                Ok(()) => {
                    let handle = File::open(dir).map_err(WalError::io(&name))?;
                    return Ok(Self { dir: dir.to_owned(), handle, _lock: file });
                }
                Err(TryLockError::WouldBlock) => std::thread::yield_now(),
                Err(TryLockError::Error(source)) => return Err(WalError::Io { file: name, source }),
            }
        }
        Err(WalError::Locked { dir: name })
    }
}

/// Reports a lack of file descriptors as an exceeded quota, so that the log retries as it does on a full
/// disk.
fn retryable(error: io::Error) -> io::Error {
    use rustix::io::Errno;
    match Errno::from_io_error(&error) {
        Some(Errno::MFILE | Errno::NFILE) => io::Error::new(io::ErrorKind::QuotaExceeded, error),
        _ => error,
    }
}

impl Disk for FsDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let options = OpenOptions::new().create(true).truncate(true).read(true).write(true).to_owned();
        Ok(Arc::new(options.open(self.dir.join(name)).map_err(retryable)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(self.dir.join(name)).map_err(retryable)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.dir.join(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stats = rustix::fs::statvfs(&self.dir)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }
}

impl DiskFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        match rustix::fs::fallocate(self, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => Ok(()),
            allocated => Ok(allocated?),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn uncache(&self, bytes: u64) {
        let _ = rustix::fs::fadvise(self, 0, bytes.try_into().ok(), rustix::fs::Advice::DontNeed);
    }
}
