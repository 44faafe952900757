//! In-memory snapshot databases with fault injection, for tests and simulation. Like sled, they fail every
//! call after an error, and lose unflushed writes when reopened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_primitives::power_loss::Power;
#[cfg(any(test, feature = "simulation"))]
use quorate_primitives::power_loss::TestRng;

use crate::Result;
#[cfg(any(test, feature = "simulation"))]
use crate::SnapshotStore;
use crate::database::{DatabaseHandle, Pairs};
use crate::disk::DatabaseBackend;

/// The number of a database, and a key in it.
type Key = (u64, Vec<u8>);

/// The way in which a flush fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushFault {
    /// The flush fails before any of its writes become durable.
    Before(io::ErrorKind),
    /// The whole flush is durable, but it still returns an error.
    After(io::ErrorKind),
}

#[derive(Debug, Default)]
pub(crate) struct MemoryDiskState {
    /// The data that a crash would leave.
    pub(crate) durable: BTreeMap<Key, Bytes>,
    databases: BTreeSet<u64>,
    /// The capacity for values in bytes, if limited.
    capacity: Option<u64>,
    /// Whether the disk reports its free space. Otherwise the free space is unknown.
    reports_free_space: bool,
    /// The number of writes before one fails, and its error.
    write_fault: Option<(u32, io::ErrorKind)>,
    /// The number of flushes before one fails, and how it fails.
    pub(crate) flush_fault: Option<(u32, FlushFault)>,
    /// The keys whose values cannot be read.
    pub(crate) corrupt: BTreeSet<Key>,
    /// The number of times that a database was opened.
    pub(crate) opened: u32,
    /// The writes since the last flush, in order.
    unflushed: Vec<(Key, Bytes)>,
    power: Power,
}

impl MemoryDiskState {
    fn used(&self) -> u64 {
        self.durable.values().map(|value| value.len() as u64).sum()
    }
}

/// An in-memory disk for a snapshot store, with fault injection. Clones share the same disk.
#[derive(Debug, Clone, Default)]
pub struct FaultySnapshots(pub(crate) Arc<Mutex<MemoryDiskState>>);

impl FaultySnapshots {
    /// Returns a copy of the disk as a power loss or process crash would leave it, without unflushed writes.
    /// The copy is unaffected by existing handles, and has no pending faults and no capacity limit.
    pub fn crashed(&self) -> Self {
        let disk = self.0.lock();
        let durable = disk.durable.clone();
        let corrupt = disk.corrupt.clone();
        Self(Arc::new(Mutex::new(MemoryDiskState {
            durable,
            corrupt,
            databases: disk.databases.clone(),
            ..MemoryDiskState::default()
        })))
    }

    /// Limits the capacity for values to `bytes`, or removes the limit. With `is_reported`, the disk reports
    /// its free space to the store; otherwise the store notices a full disk only when a flush fails.
    pub fn set_capacity(&self, bytes: Option<u64>, is_reported: bool) {
        let mut disk = self.0.lock();
        disk.capacity = bytes;
        disk.reports_free_space = is_reported;
    }

    /// Makes the `nth` write from now fail (0 is the next one).
    pub fn fail_write(&self, nth: u32, kind: io::ErrorKind) {
        self.0.lock().write_fault = Some((nth, kind));
    }

    /// Makes the `nth` flush from now fail (0 is the next one).
    pub fn fail_flush(&self, nth: u32, fault: FlushFault) {
        self.0.lock().flush_fault = Some((nth, fault));
    }

    /// Corrupts the `nth` stored value, modulo their number, so that reading it fails. Returns `false` if
    /// nothing is stored, or if the value is corrupt already.
    pub fn corrupt(&self, nth: u64) -> bool {
        let mut disk = self.0.lock();
        let count = disk.durable.len().max(1);
        let key = disk.durable.keys().nth((nth % count as u64) as usize).cloned();
        key.is_some_and(|key| disk.corrupt.insert(key))
    }

    /// Returns the bytes of all flushed values.
    pub fn used(&self) -> u64 {
        self.0.lock().used()
    }
}

/// Functions for tests that use more than one kind of disk.
#[cfg(any(test, feature = "simulation"))]
impl FaultySnapshots {
    /// Connects the disk to another power supply, which other disks may share.
    pub fn with_power(self, power: Power) -> Self {
        self.0.lock().power = power;
        self
    }

    /// Returns the disk as a power loss might leave it, with a random prefix of the unflushed writes. This is
    /// harsher than sled, whose flushes are atomic.
    pub fn crash(&self, rng: &mut TestRng) -> Self {
        let unflushed = self.0.lock().unflushed.clone();
        let surviving = rng.below(unflushed.len() as u64 + 1) as usize;
        let crashed = self.crashed();
        crashed.0.lock().durable.extend(unflushed.into_iter().take(surviving));
        crashed
    }

    /// Opens the store on this disk.
    ///
    /// # Errors
    ///
    /// As for [`SnapshotStore::open_simulated`].
    pub fn open_store(&self) -> Result<SnapshotStore> {
        SnapshotStore::open_simulated(self)
    }
}

impl DatabaseBackend for FaultySnapshots {
    fn databases(&self) -> Result<Vec<u64>> {
        Ok(self.0.lock().databases.iter().copied().collect())
    }

    fn open(&self, number: u64) -> Result<Box<dyn DatabaseHandle>> {
        let mut disk = self.0.lock();
        disk.opened += 1;
        disk.databases.insert(number);
        disk.unflushed.retain(|((of, _), _)| *of != number);
        Ok(Box::new(FaultyDatabase { disk: self.0.clone(), number, failed: AtomicBool::new(false) }))
    }

    fn empty(&self, number: u64) -> io::Result<()> {
        let mut disk = self.0.lock();
        if !disk.power.operate() {
            return Err(io::Error::other("no power"));
        }
        disk.durable.retain(|(of, _), _| *of != number);
        disk.databases.remove(&number);
        Ok(())
    }

    fn remove(&self, number: u64) -> io::Result<()> {
        self.0.lock().durable.retain(|(of, _), _| *of != number);
        Ok(())
    }

    fn quarantine(&self, number: u64) -> Result<String> {
        self.empty(number)
            .map_err(|error| crate::SnapshotError::failed("setting aside".to_owned(), error))?;
        Ok("nowhere".to_owned())
    }

    fn free(&self) -> Option<u64> {
        let disk = self.0.lock();
        let capacity = disk.capacity.filter(|_| disk.reports_free_space)?;
        Some(capacity.saturating_sub(disk.used()))
    }

    fn probe_space(&self, bytes: u64) -> io::Result<()> {
        let disk = self.0.lock();
        match disk.capacity {
            Some(capacity) if disk.used().saturating_add(bytes) > capacity => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.used())
    }

    fn name(&self) -> String {
        "memory".to_owned()
    }
}

/// An open database.
struct FaultyDatabase {
    disk: Arc<Mutex<MemoryDiskState>>,
    number: u64,
    failed: AtomicBool,
}

impl FaultyDatabase {
    fn fail<T>(&self, kind: io::ErrorKind) -> io::Result<T> {
        self.failed.store(true, Ordering::Relaxed);
        Err(io::Error::new(kind, "injected"))
    }

    /// Fails if an earlier call failed: after an error every call does.
    fn check(&self) -> io::Result<()> {
        if self.failed.load(Ordering::Relaxed) { self.fail(io::ErrorKind::InvalidData) } else { Ok(()) }
    }
}

/// Counts down to a fault, and returns it when it is due.
fn countdown<T: Copy>(fault: &mut Option<(u32, T)>) -> Option<T> {
    let (left, what) = fault.take()?;
    if left == 0 {
        return Some(what);
    }
    *fault = Some((left - 1, what));
    None
}

impl DatabaseHandle for FaultyDatabase {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.check()?;
        let disk = self.disk.lock();
        let key = (self.number, key.to_vec());
        if disk.corrupt.contains(&key) {
            return self.fail(io::ErrorKind::InvalidData);
        }
        let pending =
            disk.unflushed.iter().rev().find(|(pending, _)| *pending == key).map(|(_, value)| value);
        Ok(pending.or_else(|| disk.durable.get(&key)).cloned())
    }

    fn pairs(&self, prefix: &[u8]) -> io::Result<Pairs> {
        let keys = {
            let disk = self.disk.lock();
            assert!(!disk.unflushed.iter().any(|((of, _), _)| *of == self.number), "not flushed");
            let from = disk.durable.range((self.number, prefix.to_vec())..);
            let here = from.take_while(|((of, key), _)| *of == self.number && key.starts_with(prefix));
            here.map(|((_, key), _)| key.clone()).collect::<Vec<_>>()
        };
        keys.into_iter().map(|key| Ok((key.clone().into(), self.get(&key)?.unwrap_or_default()))).collect()
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.check()?;
        let mut disk = self.disk.lock();
        let power_lost = !disk.power.operate();
        let key = (self.number, key.to_vec());
        let corruption = disk.corrupt.contains(&key).then_some(io::ErrorKind::InvalidData);
        let fault =
            countdown(&mut disk.write_fault).or(power_lost.then_some(io::ErrorKind::Other)).or(corruption);
        if let Some(kind) = fault {
            return self.fail(kind);
        }
        disk.unflushed.push((key, Bytes::copy_from_slice(value)));
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.check()?;
        let mut disk = self.disk.lock();
        let pending: Vec<_> = disk.unflushed.extract_if(.., |((of, _), _)| *of == self.number).collect();
        let bytes: u64 = pending.iter().map(|(_, value)| value.len() as u64).sum();
        let full = disk.capacity.is_some_and(|capacity| disk.used() + bytes > capacity && bytes > 0);
        let power_lost = !disk.power.operate();
        let fault = countdown(&mut disk.flush_fault)
            .or(full.then_some(FlushFault::Before(io::ErrorKind::StorageFull)))
            .or(power_lost.then_some(FlushFault::Before(io::ErrorKind::Other)));
        match fault {
            Some(FlushFault::Before(_)) => disk.unflushed.extend(pending),
            _ => disk.durable.extend(pending),
        }
        match fault {
            Some(FlushFault::Before(kind) | FlushFault::After(kind)) => self.fail(kind),
            None => Ok(()),
        }
    }

    fn close(mut self: Box<Self>) -> io::Result<()> {
        self.flush()
    }

    fn abandon(self: Box<Self>, _dirty: bool) {}
}
