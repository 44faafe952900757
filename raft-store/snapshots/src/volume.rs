//! One database of the store. It contains one large snapshot or many small ones.
//!
//! sled keeps written data in memory until the database is opened again. So the database is closed once all
//! volumes together keep a certain number of bytes, and the next call opens it again. It also keeps what it
//! has read: its cache has 256 parts, and the last leaf of each part never goes, which is a whole snapshot
//! here. So the database is closed after each part of a long read as well. After its first error
//! sled answers every call with an error. So the database is also closed after an error, and a failed read is
//! tried once more, with no other reader. A database that fails with unflushed writes cannot even be closed.
//! It is given up, and the volume accepts no more snapshots.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::database::{Database, is_damage};
use crate::disk::SnapshotDisk;
use crate::frame;
use crate::frame::StoreChange;
use crate::{Result, SnapshotError, SnapshotId};
use quorate_base::limits::SNAPSHOT_VOLUME_BYTES;

/// A database with the chunks and the records of snapshots.
pub(crate) struct Volume {
    number: u64,
    disk: Arc<SnapshotDisk>,
    /// The bytes written to the volume since the store was opened.
    written: AtomicU64,
    /// The bytes read since the database was opened.
    read: AtomicUsize,
    state: RwLock<VolumeState>,
}

#[derive(Default)]
struct VolumeState {
    /// The open database. If it is `None`, the next call opens it.
    database: Option<Box<dyn Database>>,
    /// Whether the volume accepts no more writes.
    failed: bool,
    /// The bytes written since the last flush.
    unflushed: usize,
    /// The bytes written since the database was opened.
    resident: usize,
}

impl Volume {
    pub(crate) fn new(number: u64, disk: Arc<SnapshotDisk>) -> Self {
        Self { number, disk, written: AtomicU64::new(0), read: AtomicUsize::new(0), state: RwLock::default() }
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Returns whether another small snapshot may be written to the volume.
    pub(crate) fn takes_more(&self) -> bool {
        self.written.load(Ordering::Relaxed) < SNAPSHOT_VOLUME_BYTES && !self.state.read().failed
    }

    /// Returns the value of `key`. Several threads can read at the same time. Closes the database after every
    /// `kept_max` bytes that were read.
    pub(crate) fn get(&self, key: &[u8], kept_max: usize) -> Result<Option<Bytes>> {
        let value = self.read(|database| database.get(key))?;
        let bytes = value.as_ref().map_or(0, Bytes::len);
        let before = self.read.fetch_add(bytes, Ordering::Relaxed);
        if before < kept_max && before + bytes >= kept_max {
            self.rest()?;
        }
        Ok(value)
    }

    /// Returns all changes of current snapshots that the volume recorded. A damaged record is logged and left
    /// out, as if the change had never happened.
    pub(crate) fn changes(&self) -> Result<Vec<StoreChange>> {
        let pairs = self.read(|database| database.pairs(frame::CHANGES))?;
        let mut changes = Vec::with_capacity(pairs.len());
        for (key, value) in &pairs {
            match StoreChange::decode(key, value) {
                Ok(change) => changes.push(change),
                Err(error) if error.is_damage() => tracing::error!(%error, "a snapshot is lost"),
                Err(error) => return Err(error),
            }
        }
        Ok(changes)
    }

    fn read<T>(&self, work: impl Fn(&dyn Database) -> io::Result<T>) -> Result<T> {
        self.disk.ensure_works()?;
        if let Some(Ok(found)) = self.state.read().database.as_deref().map(&work) {
            return Ok(found);
        }
        let mut state = self.state.write();
        if let Some(found) = state.database.as_deref().map(&work) {
            match found {
                Ok(found) => return Ok(found),
                Err(_) => self.let_go(&mut state),
            }
        }
        let read = work(self.open(&mut state)?);
        read.map_err(|error| {
            self.let_go(&mut state);
            self.disk.failed("reading", false, error)
        })
    }

    fn open<'s>(&self, state: &'s mut VolumeState) -> Result<&'s mut dyn Database> {
        if state.database.is_none() {
            self.disk.ensure_works()?;
            let opened = self.disk.place.open(self.number);
            state.database = Some(opened.inspect_err(|error| {
                if let SnapshotError::Full(why) = error {
                    self.disk.room.met(self.disk.place.free(), why);
                }
            })?);
        }
        match &mut state.database {
            Some(database) => Ok(&mut **database),
            None => Err(SnapshotError::Closed(self.disk.place.name())),
        }
    }

    /// Closes the database without another write. Unflushed writes are lost.
    fn let_go(&self, state: &mut VolumeState) {
        let Some(database) = state.database.take() else { return };
        state.failed |= state.unflushed > 0;
        database.abandon(state.unflushed > 0);
        self.forget_kept(state);
    }

    /// Counts what was written and read no longer, since the database is not open any more.
    fn forget_kept(&self, state: &mut VolumeState) {
        self.disk.resident.fetch_sub(state.resident, Ordering::Relaxed);
        self.read.store(0, Ordering::Relaxed);
        (state.unflushed, state.resident) = (0, 0);
    }

    fn write<T>(
        &self,
        state: &mut VolumeState,
        doing: &str,
        work: impl FnOnce(&mut dyn Database) -> io::Result<T>,
    ) -> Result<T> {
        work(self.open(state)?).map_err(|error| {
            self.let_go(state);
            state.failed = true;
            // Damage affects only this volume. But other volumes may fail on the same full disk again and
            // again, so such failures are counted.
            if !is_damage(&error) {
                self.disk.gave_up();
            }
            self.disk.failed(doing, true, error)
        })
    }

    /// Sets `key` to a part of snapshot `id`. Flushes first if many bytes wait for it.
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

    fn insert(&self, state: &mut VolumeState, key: &[u8], value: &[u8]) -> Result<()> {
        state.unflushed += value.len();
        state.resident += value.len();
        self.disk.resident.fetch_add(value.len(), Ordering::Relaxed);
        self.written.fetch_add(value.len() as u64, Ordering::Relaxed);
        self.write(state, "writing", |database| database.insert(key, value))
    }

    /// Makes all of snapshot `id` durable.
    pub(crate) fn flush(&self, id: SnapshotId) -> Result<()> {
        let mut state = self.state.write();
        if state.failed {
            return Err(SnapshotError::Lost(id));
        }
        self.flush_now(&mut state)?;
        self.close_large(&mut state)
    }

    /// Closes the database if it keeps a good part of what all volumes may keep in memory. No more is written to
    /// it soon, so it would not close by itself.
    fn close_large(&self, state: &mut VolumeState) -> Result<()> {
        if state.resident >= self.disk.resident_max() / 4 { self.close(state) } else { Ok(()) }
    }

    fn flush_now(&self, state: &mut VolumeState) -> Result<()> {
        // If there is no room, nothing is written, and the database stays whole.
        self.disk.ensure_room(state.unflushed as u64)?;
        #[cfg(any(test, feature = "simulation"))]
        if let Some(kind) = self.disk.injected() {
            self.write(state, "flushing", |_| Err::<(), _>(kind.into()))?;
        }
        self.write(state, "flushing", |database| database.flush())?;
        state.unflushed = 0;
        self.disk.room.wrote();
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
        // The room is checked before anything is written, because a refused change must not become durable
        // later.
        self.disk.ensure_room((state.unflushed + value.len()) as u64)?;
        self.insert(&mut state, &key, &value)?;
        self.flush_now(&mut state)?;
        self.close_large(&mut state)
    }

    /// Closes the database to free its memory. The next call opens it again.
    fn close(&self, state: &mut VolumeState) -> Result<()> {
        let Some(database) = state.database.take() else { return Ok(()) };
        self.forget_kept(state);
        database.close().map_err(|error| {
            state.failed = true;
            self.disk.gave_up();
            self.disk.failed("closing", true, error)
        })
    }

    /// Closes the database for now, unless writes wait to be flushed. This frees some 80 open files and a
    /// cache.
    pub(crate) fn rest(&self) -> Result<()> {
        let mut state = self.state.write();
        if state.unflushed == 0 { self.close(&mut state) } else { Ok(()) }
    }

    /// Removes the volume from the disk.
    pub(crate) fn remove(&self) -> Result<()> {
        let mut state = self.state.write();
        let place = &self.disk.place;
        let during = |error| SnapshotError::failed(format!("removing volume {}", self.number), error);
        // The volume is emptied before the database is closed, because closing may write a little.
        place.empty(self.number).map_err(during)?;
        if let Some(database) = state.database.take()
            && let Err(error) = database.close()
        {
            // The only consequence is that the memory stays in use: the content is not needed.
            tracing::warn!(volume = self.number, %error, "an unneeded snapshot database did not close");
            self.disk.gave_up();
        }
        self.forget_kept(&mut state);
        place.remove(self.number).map_err(during)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use crate::faulty::FaultySnapshots;
    use super::*;

    #[test]
    fn one_reads_while_others_do() {
        let disk = Arc::new(SnapshotDisk::new(Box::new(FaultySnapshots::default())));
        let (volume, (tell, told)) = (Volume::new(1, disk), channel());
        volume.put(SnapshotId { group: 1, sequence: 1 }, b"key", b"value").unwrap();
        let reads = volume.state.read();
        std::thread::scope(|scope| {
            scope.spawn(|| tell.send(volume.get(b"key", usize::MAX).unwrap()).unwrap());
            let value = told.recv_timeout(Duration::from_secs(30));
            drop(reads);
            assert_eq!(value.unwrap().unwrap(), b"value"[..]);
        });
    }

    #[test]
    fn a_long_read_closes_the_database_after_each_part() {
        let disk = Arc::new(SnapshotDisk::new(Box::new(FaultySnapshots::default())));
        let (volume, id) = (Volume::new(1, disk), SnapshotId { group: 1, sequence: 1 });
        volume.put(id, b"key", b"value").unwrap();
        volume.flush(id).unwrap();
        let stays_open = || {
            assert_eq!(volume.get(b"key", 12).unwrap().unwrap(), b"value"[..]);
            volume.state.read().database.is_some()
        };
        assert_eq!([(); 6].map(|()| stays_open()), [true, true, false, true, true, false]);
    }
}
