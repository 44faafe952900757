//! The disk below the volumes: where they are stored, whether there is room, and why the store has stopped
//! working.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

#[cfg(any(test, feature = "simulation"))]
use parking_lot::Mutex;

use crate::Result;
use crate::database::Database;
use crate::error::SnapshotError;
use crate::space::{Room, with_reserve};
use quorate_base::limits::{SNAPSHOT_ABANDONED_MAX, SNAPSHOT_RESIDENT_BYTES_MAX, SNAPSHOT_UNFLUSHED_BYTES_MAX};

/// The maximum number of times that the bounds of memory are halved. They are halved each time a database is
/// given up.
const HALVINGS_MAX: u32 = 3;

/// A place that stores databases by number. The real one is in `folder`, and one that injects faults is in
/// `faulty`.
pub(crate) trait StorePlace: Send + Sync {
    /// Returns the numbers of the existing volumes, in order.
    fn volumes(&self) -> Result<Vec<u64>>;
    /// Opens a volume, and creates it if necessary. It contains everything that was flushed, and nothing that
    /// was not.
    fn open(&self, volume: u64) -> Result<Box<dyn Database>>;
    /// Removes a volume from the existing ones, and frees the room of its chunks. Its database may still be
    /// open, or given up.
    fn empty(&self, volume: u64) -> io::Result<()>;
    /// Removes what is left of a volume that was emptied.
    fn remove(&self, volume: u64) -> io::Result<()>;
    /// Sets a damaged volume aside, and returns where it is kept.
    fn set_aside(&self, volume: u64) -> Result<String>;
    /// Returns the free bytes on the disk, or `None` if the system does not tell.
    fn free(&self) -> Option<u64>;
    /// Allocates `bytes` on the disk and frees them again. Fails if there is not enough room.
    fn try_room(&self, bytes: u64) -> io::Result<()>;
    /// Returns the bytes that the files of one volume, or of all, take.
    fn bytes(&self, volume: Option<u64>) -> io::Result<u64>;
    /// Returns the name of the place, for errors.
    fn name(&self) -> String;
}

/// The state that all volumes of a store share.
pub(crate) struct SnapshotDisk {
    pub(crate) place: Box<dyn StorePlace>,
    pub(crate) room: Room,
    /// Why the store no longer reads or writes anything.
    closed: OnceLock<String>,
    /// The number of databases that were given up with unflushed writes. Each keeps its memory until the
    /// process ends.
    given_up: AtomicU32,
    /// The written bytes that open databases keep in memory.
    pub(crate) resident: AtomicUsize,
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) injected: Mutex<(u32, io::ErrorKind)>,
}

impl SnapshotDisk {
    pub(crate) fn new(place: Box<dyn StorePlace>) -> Self {
        Self {
            place,
            room: Room::default(),
            closed: OnceLock::new(),
            given_up: AtomicU32::new(0),
            resident: AtomicUsize::new(0),
            #[cfg(any(test, feature = "simulation"))]
            injected: Mutex::new((0, io::ErrorKind::Other)),
        }
    }

    /// Returns the error with which the next flush fails, if a test has set one.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn injected(&self) -> Option<io::ErrorKind> {
        let mut injected = self.injected.lock();
        let (left, kind) = *injected;
        injected.0 = left.saturating_sub(1);
        (left > 0).then_some(kind)
    }

    fn halvings(&self) -> u32 {
        self.given_up.load(Ordering::Relaxed).min(HALVINGS_MAX)
    }

    /// Returns the written bytes that all volumes together may keep in memory.
    pub(crate) fn resident_max(&self) -> usize {
        SNAPSHOT_RESIDENT_BYTES_MAX >> self.halvings()
    }

    /// Returns the bytes that may wait to be flushed in one volume.
    pub(crate) fn unflushed_max(&self) -> usize {
        SNAPSHOT_UNFLUSHED_BYTES_MAX >> self.halvings()
    }

    /// Fails if a write has failed earlier for another reason than a full or damaged disk. The state of the
    /// disk is unknown then.
    pub(crate) fn ensure_works(&self) -> Result<()> {
        self.closed.get().map_or(Ok(()), |why| Err(SnapshotError::Closed(why.clone())))
    }

    /// Fails unless there is room for `bytes`. If a database was given up before, the system may be wrong
    /// about the free space, because of a quota or another writer. So this also tries to allocate the room
    /// then.
    pub(crate) fn ensure_room(&self, bytes: u64) -> Result<()> {
        self.ensure_works()?;
        self.room.ensure(self.place.free(), bytes)?;
        if self.given_up.load(Ordering::Relaxed) > 0 {
            let tried = self.place.try_room(with_reserve(bytes));
            tried.map_err(|error| self.failed("trying for room", false, error))?;
        }
        Ok(())
    }

    /// Returns why there is no room, or `None` if there is.
    pub(crate) fn full(&self) -> Option<String> {
        self.room.full(self.place.free())
    }

    /// Notes that a database was given up with unflushed writes. After `SNAPSHOT_ABANDONED_MAX` times nothing
    /// is written any more.
    pub(crate) fn gave_up(&self) {
        let times = self.given_up.fetch_add(1, Ordering::Relaxed) + 1;
        if times == SNAPSHOT_ABANDONED_MAX {
            let place = self.place.name();
            let why = format!("writing in {place} failed {times} times: it takes no more until a restart");
            tracing::error!(why, "the snapshot store rests");
            self.room.rest(&why);
        }
    }

    /// Returns the [`SnapshotError`] for an I/O error. Also records what the error means for all other users
    /// of the disk: that it is full, or that the store no longer works.
    pub(crate) fn failed(&self, doing: &str, wrote: bool, error: io::Error) -> SnapshotError {
        let error = SnapshotError::failed(format!("{doing} in {}", self.place.name()), error);
        match &error {
            SnapshotError::Full(why) => self.room.met(self.place.free(), why),
            error if wrote && !error.is_damage() => drop(self.closed.set(error.to_string())),
            _ => {}
        }
        error
    }

    /// Returns the bytes that the files of one volume, or of all, take.
    pub(crate) fn bytes(&self, volume: Option<u64>) -> Result<u64> {
        let bytes = self.place.bytes(volume);
        bytes.map_err(|error| SnapshotError::failed(format!("measuring {}", self.place.name()), error))
    }
}
