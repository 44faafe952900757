//! The sled database that contains one snapshot, or the record of its removal.
//!
//! A [`SnapshotDatabase`] exists for as long as its files do. Its handle, the open sled instance, is closed
//! and lazily reopened to work around three sled behaviours:
//! - sled keeps written data in memory until it is reopened. The database is closed when the total for all
//!   databases reaches a limit.
//! - sled caches reads in 256 shards and never evicts the last leaf of a shard, which here adds up to a whole
//!   snapshot. The database is closed periodically during a long read.
//! - After its first error, sled fails every call. The database is closed after an error, and a failed read
//!   is retried once under the write lock.
//!
//! A handle that fails with unflushed writes cannot even be closed. It is abandoned, and the database accepts
//! no more writes.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_primitives::GroupId;

use crate::database::DatabaseHandle;
use crate::disk::SnapshotDisk;
use crate::error::is_corruption;
use crate::frame::StoreChange;
use crate::{Result, SnapshotError, SnapshotId, frame};

/// A database with the chunks and the record of a snapshot.
pub(crate) struct SnapshotDatabase {
    number: u64,
    disk: Arc<SnapshotDisk>,
    /// The group of the database's record, once it may have one.
    group: OnceLock<GroupId>,
    /// The bytes read since the database was opened.
    read: AtomicUsize,
    state: RwLock<DatabaseState>,
}

#[derive(Default)]
struct DatabaseState {
    /// The open sled instance. If it is `None`, the next call opens the database.
    handle: Option<Box<dyn DatabaseHandle>>,
    /// Whether the database accepts no more writes.
    failed: bool,
    /// The bytes written since the last flush.
    unflushed: usize,
    /// The bytes written since the database was opened.
    resident: usize,
}

impl SnapshotDatabase {
    pub(crate) fn new(number: u64, disk: Arc<SnapshotDisk>) -> Self {
        Self { number, disk, group: OnceLock::new(), read: AtomicUsize::new(0), state: RwLock::default() }
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn group(&self) -> Option<GroupId> {
        self.group.get().copied()
    }

    /// Returns the value of `key`. Reads can run concurrently. Closes the database after every
    /// `cache_bytes_max` bytes read, to drop sled's cache, and sooner if the total of all databases exceeds
    /// its limit.
    pub(crate) fn get(&self, key: &[u8], cache_bytes_max: usize) -> Result<Option<Bytes>> {
        let value = self.read(|handle| handle.get(key))?;
        let bytes = value.as_ref().map_or(0, Bytes::len);
        let all = self.disk.cached.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.read.fetch_add(bytes, Ordering::Relaxed);
        let all_max = self.disk.limits.read_cache_bytes;
        // A database that has read little would reopen for every chunk, while another one uses the cache.
        let bytes_max = if all < all_max { cache_bytes_max } else { cache_bytes_max.min(all_max / 4) };
        let is_over = || self.read.load(Ordering::Relaxed) >= bytes_max;
        if is_over() {
            let mut state = self.state.write();
            // Another reader may have closed it meanwhile.
            if is_over() && state.unflushed == 0 {
                self.close(&mut state)?;
            }
        }
        Ok(value)
    }

    /// Returns the database's records, each of which says which snapshot of a group is current. A corrupt
    /// record is logged and skipped.
    pub(crate) fn changes(&self) -> Result<Vec<StoreChange>> {
        let pairs = self.read(|handle| handle.pairs(frame::CHANGES))?;
        let mut changes = Vec::with_capacity(pairs.len());
        for (key, value) in &pairs {
            match StoreChange::decode(key, value) {
                Ok(change) => {
                    self.group.get_or_init(|| change.group);
                    changes.push(change);
                }
                Err(error) if error.is_corruption() => {
                    tracing::error!(%error, "skipping a corrupt snapshot record; the snapshot is lost")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(changes)
    }

    fn read<T>(&self, operation: impl Fn(&dyn DatabaseHandle) -> io::Result<T>) -> Result<T> {
        self.disk.check_health()?;

        // First try under the shared lock. If the database is closed or the read fails, try under the write
        // lock, and then with a newly opened handle.
        if let Some(Ok(result)) = self.state.read().handle.as_deref().map(&operation) {
            return Ok(result);
        }
        let mut state = self.state.write();
        if let Some(result) = state.handle.as_deref().map(&operation) {
            match result {
                Ok(result) => return Ok(result),
                Err(_) => self.abandon(&mut state),
            }
        }
        let read = operation(self.open(&mut state)?);
        read.map_err(|error| {
            self.abandon(&mut state);
            self.disk.failed("reading", false, error)
        })
    }

    fn open<'s>(&self, state: &'s mut DatabaseState) -> Result<&'s mut dyn DatabaseHandle> {
        if state.handle.is_none() {
            self.disk.check_health()?;
            let opened = self.disk.backend.open(self.number);
            state.handle = Some(opened.inspect_err(|error| {
                if let SnapshotError::Full(why) = error {
                    self.disk.free_space.record_disk_full(self.disk.free_bytes(), why);
                }
            })?);
        }
        match &mut state.handle {
            Some(handle) => Ok(&mut **handle),
            None => Err(SnapshotError::Closed(self.disk.backend.name())),
        }
    }

    fn abandon(&self, state: &mut DatabaseState) {
        let Some(handle) = state.handle.take() else { return };
        state.failed |= state.unflushed > 0;
        handle.abandon(state.unflushed > 0);
        self.reset_memory_usage(state);
    }

    fn reset_memory_usage(&self, state: &mut DatabaseState) {
        self.disk.resident.fetch_sub(state.resident, Ordering::Relaxed);
        self.disk.cached.fetch_sub(self.read.swap(0, Ordering::Relaxed), Ordering::Relaxed);
        state.unflushed = 0;
        state.resident = 0;
    }

    fn write<T>(
        &self,
        state: &mut DatabaseState,
        action: &str,
        operation: impl FnOnce(&mut dyn DatabaseHandle) -> io::Result<T>,
    ) -> Result<T> {
        operation(self.open(state)?).map_err(|error| {
            self.abandon(state);
            state.failed = true;
            // Corruption affects only this database. A full disk can make one database after another fail, so
            // those failures are counted.
            if !is_corruption(&error) {
                self.disk.record_abandoned();
            }
            self.disk.failed(action, true, error)
        })
    }

    /// Stores a piece of snapshot `id` under `key`. Flushes first if the limit on unflushed bytes would be
    /// exceeded.
    pub(crate) fn put(&self, id: SnapshotId, key: &[u8], value: &[u8]) -> Result<()> {
        let mut state = self.state.write();
        if state.unflushed > 0 && state.unflushed + value.len() > self.disk.unflushed_max() {
            self.flush_now(&mut state)?;
        }
        if state.failed {
            return Err(SnapshotError::Lost(id));
        }
        self.insert(&mut state, key, value)
    }

    fn insert(&self, state: &mut DatabaseState, key: &[u8], value: &[u8]) -> Result<()> {
        state.unflushed += value.len();
        state.resident += value.len();
        self.disk.resident.fetch_add(value.len(), Ordering::Relaxed);
        self.write(state, "writing", |handle| handle.insert(key, value))
    }

    /// Makes all of snapshot `id` durable.
    pub(crate) fn flush(&self, id: SnapshotId) -> Result<()> {
        let mut state = self.state.write();
        if state.failed {
            return Err(SnapshotError::Lost(id));
        }
        self.flush_now(&mut state)?;

        // No further write is expected soon, so nothing else would free the memory of a large database.
        if state.resident >= self.disk.resident_max() / 4 { self.close(&mut state) } else { Ok(()) }
    }

    fn flush_now(&self, state: &mut DatabaseState) -> Result<()> {
        // Check free space first, so that a full disk does not leave the database half written.
        self.disk.ensure_space(state.unflushed as u64)?;
        #[cfg(any(test, feature = "simulation"))]
        if let Some(kind) = self.disk.injected() {
            self.write(state, "flushing", |_| Err::<(), _>(kind.into()))?;
        }
        self.write(state, "flushing", |handle| handle.flush())?;
        state.unflushed = 0;
        self.disk.free_space.record_write();
        let resident = self.disk.resident.load(Ordering::Relaxed);
        if resident >= self.disk.resident_max() { self.close(state) } else { Ok(()) }
    }

    /// Records the new current snapshot of a group, durably.
    pub(crate) fn record(&self, change: &StoreChange) -> Result<()> {
        let (key, value) = change.encode();
        let mut state = self.state.write();
        if state.failed {
            let sequence = change.record.as_ref().map_or(change.order, |record| record.id.sequence);
            return Err(SnapshotError::Lost(SnapshotId { group: change.group, sequence }));
        }
        // Check free space before the insert: a rejected change must not become durable with a later flush.
        self.disk.ensure_space((state.unflushed + value.len()) as u64)?;
        self.group.get_or_init(|| change.group);
        self.insert(&mut state, &key, &value)?;
        self.flush_now(&mut state)?;

        // This is the last write, and even an empty sled instance takes megabytes.
        self.close(&mut state)
    }

    /// Closes the database to free its memory. The next call opens it again.
    fn close(&self, state: &mut DatabaseState) -> Result<()> {
        let Some(handle) = state.handle.take() else { return Ok(()) };
        self.reset_memory_usage(state);
        handle.close().map_err(|error| {
            state.failed = true;
            self.disk.record_abandoned();
            self.disk.failed("closing", true, error)
        })
    }

    /// Closes the database unless it has unflushed writes, freeing about 80 file descriptors and its cache.
    pub(crate) fn close_if_flushed(&self) -> Result<()> {
        let mut state = self.state.write();
        if state.unflushed == 0 { self.close(&mut state) } else { Ok(()) }
    }

    pub(crate) fn remove(&self) -> Result<()> {
        let mut state = self.state.write();
        let backend = &self.disk.backend;
        let with_context =
            |error| SnapshotError::failed(format!("removing snapshot database {}", self.number), error);
        // The database is emptied before its handle is closed, because closing may write a little.
        backend.empty(self.number).map_err(with_context)?;
        if let Some(handle) = state.handle.take()
            && let Err(error) = handle.close()
        {
            // A failed close only leaks memory: the database's data is no longer needed.
            tracing::warn!(volume = self.number, %error, "failed to close an obsolete snapshot database");
            self.disk.record_abandoned();
        }
        self.reset_memory_usage(&mut state);
        backend.remove(self.number).map_err(with_context)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use super::*;
    use crate::SnapshotLimits;
    use crate::fault_injection::FaultySnapshots;

    #[test]
    fn reads_run_concurrently() {
        let disk =
            Arc::new(SnapshotDisk::new(Box::new(FaultySnapshots::default()), SnapshotLimits::default()));
        let (database, (sender, receiver)) = (SnapshotDatabase::new(1, disk), channel());
        database.put(SnapshotId { group: 1, sequence: 1 }, b"key", b"value").unwrap();

        // This lock stands for a read in progress, beside which the other thread's read must finish.
        let reads = database.state.read();
        std::thread::scope(|scope| {
            scope.spawn(|| sender.send(database.get(b"key", usize::MAX).unwrap()).unwrap());
            let value = receiver.recv_timeout(Duration::from_secs(30));
            drop(reads);
            assert_eq!(value.unwrap().unwrap(), b"value"[..]);
        });
    }

    /// Each read returns 5 bytes, so every third read reaches the limit of 12.
    #[test]
    fn long_read_closes_database_periodically() {
        let disk =
            Arc::new(SnapshotDisk::new(Box::new(FaultySnapshots::default()), SnapshotLimits::default()));
        let database = SnapshotDatabase::new(1, disk);
        let id = SnapshotId { group: 1, sequence: 1 };
        database.put(id, b"key", b"value").unwrap();
        database.flush(id).unwrap();
        let stays_open = || {
            assert_eq!(database.get(b"key", 12).unwrap().unwrap(), b"value"[..]);
            database.state.read().handle.is_some()
        };
        assert_eq!([(); 6].map(|()| stays_open()), [true, true, false, true, true, false]);
    }
}
