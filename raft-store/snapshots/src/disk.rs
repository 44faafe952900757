//! The disk-level state that all snapshot databases share: the storage backend, free space, and permanent
//! failure.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

#[cfg(any(test, feature = "simulation"))]
use parking_lot::Mutex;
use quorate_primitives::limits::{SNAPSHOT_ABANDONED_MAX, SNAPSHOT_UNFLUSHED_BYTES_MAX};

use crate::Result;
use crate::database::DatabaseHandle;
use crate::disk_full::FreeSpace;
use crate::error::SnapshotError;
use crate::limits::SnapshotLimits;

/// A database that is abandoned after a failed write leaks its memory. The memory limits are therefore halved
/// each time, so that the next leak is smaller, but at most this many times.
const HALVINGS_MAX: u32 = 3;

/// A storage backend for numbered databases: a real directory, or an in-memory disk with fault injection.
pub(crate) trait DatabaseBackend: Send + Sync {
    /// Returns the numbers of the existing databases, in order.
    fn databases(&self) -> Result<Vec<u64>>;
    /// Opens a database, and creates it if necessary. It contains everything that was flushed, and nothing
    /// that was not.
    fn open(&self, number: u64) -> Result<Box<dyn DatabaseHandle>>;
    /// Removes a database from the list of databases and frees the space of its chunks. Its handle may still
    /// be open or abandoned.
    fn empty(&self, number: u64) -> io::Result<()>;
    /// Removes what is left of a database that was emptied.
    fn remove(&self, number: u64) -> io::Result<()>;
    /// Moves a corrupt database aside for inspection, and returns its new location.
    fn quarantine(&self, number: u64) -> Result<String>;
    /// Returns the free bytes on the disk, or `None` if unknown.
    fn free(&self) -> Option<u64>;
    /// Allocates `bytes` on the disk and frees them again. Fails if there is not enough space.
    fn probe_space(&self, bytes: u64) -> io::Result<()>;
    /// Returns the size in bytes of all databases' files.
    fn bytes(&self) -> io::Result<u64>;
    /// Returns the backend's name, for error messages.
    fn name(&self) -> String;
}

/// The state that all databases of a store share.
pub(crate) struct SnapshotDisk {
    pub(crate) backend: Box<dyn DatabaseBackend>,
    pub(crate) limits: SnapshotLimits,
    pub(crate) free_space: FreeSpace,
    /// The error that permanently disabled the store's reads and writes, if any.
    closed: OnceLock<String>,
    /// The number of databases abandoned with unflushed writes. Each leaks its memory until the process
    /// exits.
    abandoned: AtomicU32,
    /// The written bytes that open databases keep in memory.
    pub(crate) resident: AtomicUsize,
    /// The bytes that open databases have read, which sled also keeps in memory.
    pub(crate) cached: AtomicUsize,
    /// For tests: how many of the next flushes fail, and with which error.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) injected: Mutex<(u32, io::ErrorKind)>,
}

impl SnapshotDisk {
    pub(crate) fn new(backend: Box<dyn DatabaseBackend>, limits: SnapshotLimits) -> Self {
        Self {
            backend,
            limits,
            free_space: FreeSpace::new(limits.reserved_bytes),
            closed: OnceLock::new(),
            abandoned: AtomicU32::new(0),
            resident: AtomicUsize::new(0),
            cached: AtomicUsize::new(0),
            #[cfg(any(test, feature = "simulation"))]
            injected: Mutex::new((0, io::ErrorKind::Other)),
        }
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn injected(&self) -> Option<io::ErrorKind> {
        let mut injected = self.injected.lock();
        let (left, kind) = *injected;
        injected.0 = left.saturating_sub(1);
        (left > 0).then_some(kind)
    }

    fn halvings(&self) -> u32 {
        self.abandoned.load(Ordering::Relaxed).min(HALVINGS_MAX)
    }

    pub(crate) fn resident_max(&self) -> usize {
        self.limits.write_cache_bytes >> self.halvings()
    }

    pub(crate) fn unflushed_max(&self) -> usize {
        SNAPSHOT_UNFLUSHED_BYTES_MAX.min(self.limits.write_cache_bytes / 2) >> self.halvings()
    }

    /// Fails if an earlier write failed for a reason other than a full disk or corruption, which leaves the
    /// disk's state unknown.
    pub(crate) fn check_health(&self) -> Result<()> {
        self.closed.get().map_or(Ok(()), |reason| Err(SnapshotError::Closed(reason.clone())))
    }

    /// Fails unless there is space for `bytes`. Once a database has been abandoned, the reported free space
    /// is not trusted (there may be a quota or another writer), so the space is also test-allocated.
    pub(crate) fn ensure_space(&self, bytes: u64) -> Result<()> {
        self.check_health()?;
        self.free_space.ensure(self.free_bytes(), bytes)?;
        if self.abandoned.load(Ordering::Relaxed) > 0 {
            let tried = self.backend.probe_space(self.free_space.with_reserve(bytes));
            tried.map_err(|error| self.failed("probing free space", false, error))?;
        }
        Ok(())
    }

    /// Returns the free space that the node may use, or `None` if it is unknown.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.backend.free().map(|free| free.saturating_sub(self.limits.withheld_bytes))
    }

    /// Returns why the disk is too full for snapshots, or `None` if it is not.
    pub(crate) fn full(&self) -> Option<String> {
        self.free_space.full(self.free_bytes())
    }

    /// Records that a database was abandoned with unflushed writes. After `SNAPSHOT_ABANDONED_MAX` times, all
    /// writes are disabled.
    pub(crate) fn record_abandoned(&self) {
        let times = self.abandoned.fetch_add(1, Ordering::Relaxed) + 1;
        if times == SNAPSHOT_ABANDONED_MAX {
            let backend = self.backend.name();
            let reason = format!(
                "writing in {backend} failed {times} times; snapshot writes are disabled until a restart"
            );
            tracing::error!(reason, "the snapshot store has stopped accepting writes");
            self.free_space.disable_writes(&reason);
        }
    }

    /// Converts an I/O error, and records a full disk or a fatal write failure for the whole store. `wrote`
    /// says whether the failed action was a write.
    pub(crate) fn failed(&self, action: &str, wrote: bool, error: io::Error) -> SnapshotError {
        let error = SnapshotError::failed(format!("{action} in {}", self.backend.name()), error);
        match &error {
            SnapshotError::Full(reason) => self.free_space.record_disk_full(self.free_bytes(), reason),
            error if wrote && !error.is_corruption() => drop(self.closed.set(error.to_string())),
            _ => {}
        }
        error
    }

    pub(crate) fn bytes(&self) -> Result<u64> {
        let bytes = self.backend.bytes();
        bytes.map_err(|error| SnapshotError::failed(format!("measuring {}", self.backend.name()), error))
    }
}
