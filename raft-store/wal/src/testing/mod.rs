//! An in-memory disk with fault injection. It can fail or lose power at any operation, and a crash loses
//! unsynced writes the way real disks do.

mod faulty_file;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use faulty_file::Content;
use parking_lot::Mutex;
use quorate_primitives::power_loss::Power;
pub use quorate_primitives::power_loss::TestRng;

use crate::disk::{Disk, DiskFile};

/// A fault that is injected at one disk operation (write, sync, create, rename or remove).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// This operation fails halfway; later ones succeed.
    Fail(io::ErrorKind),
    /// This operation and all later ones fail.
    PowerLoss,
    /// The operation panics.
    Panic,
}

#[derive(Debug, Default)]
struct State {
    /// Every file that was ever created. A file's number is its index here, like an inode number.
    files: Vec<Content>,
    /// The directory as readers see it: the file number for each name.
    names: BTreeMap<String, usize>,
    /// The directory as of its last sync.
    durable_names: BTreeMap<String, usize>,
    operations: u64,
    /// The injected fault, after the value of `operations` at which it occurs.
    fault: Option<(u64, Fault)>,
    /// The maximum total size of all linked files, in bytes.
    capacity: Option<usize>,
    power: Power,
}

/// A directory in memory. Clones are the same directory.
#[derive(Debug, Default, Clone)]
pub struct FaultyDisk(Arc<Mutex<State>>);

#[derive(Debug)]
struct FaultyFile {
    state: Arc<Mutex<State>>,
    number: usize,
}

impl FaultyDisk {
    /// Connects the disk to a simulated power supply, which other disks may share.
    #[cfg(any(test, feature = "simulation"))]
    pub fn with_power(self, power: Power) -> Self {
        self.0.lock().power = power;
        self
    }

    /// Returns the number of operations so far: writes, syncs and directory changes.
    pub fn operations(&self) -> u64 {
        self.0.lock().operations
    }

    /// Injects `fault` at the `nth` operation from now (0 is the next one).
    pub fn fault_at(&self, nth: u64, fault: Fault) {
        let mut state = self.0.lock();
        state.fault = Some((state.operations + nth, fault));
    }

    /// Sets the disk's total capacity in bytes. `None` means unlimited.
    pub fn set_capacity(&self, bytes: Option<usize>) {
        self.0.lock().capacity = bytes;
    }

    /// Returns the number of files created so far.
    pub fn files_created(&self) -> usize {
        self.0.lock().files.len()
    }

    /// Returns the total size of all linked files, in bytes.
    pub fn used(&self) -> usize {
        self.0.lock().used()
    }

    /// Returns the directory as it would be after a power loss now. Unsynced directory changes are either all
    /// kept or all lost. Of a file's unsynced writes, either a prefix survives, with the last write torn at
    /// any byte, or a random subset of their sectors does.
    pub fn crash(&self, rng: &mut TestRng) -> Self {
        let state = self.0.lock();
        let files = state.map_linked_files(|content| content.crash(rng));
        let names = if rng.below(2) == 0 { &state.names } else { &state.durable_names };
        let durable_names = names.clone();
        let names = names.clone();
        let capacity = state.capacity;
        Self(Arc::new(Mutex::new(State { files, names, durable_names, capacity, ..State::default() })))
    }

    /// Returns the directory as the next process would find it if this one were killed: nothing is lost, and
    /// unsynced data stays unsynced. Existing handles do not affect the copy.
    pub fn after_kill(&self) -> Self {
        let state = self.0.lock();
        Self(Arc::new(Mutex::new(State {
            files: state.map_linked_files(Content::clone),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            capacity: state.capacity,
            ..State::default()
        })))
    }

    /// Flips one bit of a file, on disk and in its cache. Panics if there is no such file or bit.
    pub fn flip(&self, name: &str, bit: usize) {
        let mut state = self.0.lock();
        let number = state.names[name];
        let content = &mut state.files[number];
        content.durable[bit / 8] ^= 1 << (bit % 8);
        content.current[bit / 8] ^= 1 << (bit % 8);
    }

    /// Returns a file's contents. Panics if there is no such file.
    pub fn bytes(&self, name: &str) -> Vec<u8> {
        let state = self.0.lock();
        state.files[state.names[name]].current.clone()
    }

    fn file(&self, number: usize) -> Arc<dyn DiskFile> {
        Arc::new(FaultyFile { state: self.0.clone(), number })
    }
}

impl State {
    fn begin_operation(&mut self) -> io::Result<()> {
        let now = self.operations;
        self.operations += 1;
        if !self.power.operate() {
            return Err(io::Error::other("no power"));
        }
        match self.fault {
            Some((at, Fault::Fail(kind))) if at == now => Err(kind.into()),
            Some((at, Fault::Panic)) if at == now => panic!("injected panic"),
            Some((at, Fault::PowerLoss)) if at <= now => Err(io::Error::other("no power")),
            _ => Ok(()),
        }
    }

    /// Maps the contents of every linked file through `transform`. Unlinked files become empty.
    fn map_linked_files(&self, mut transform: impl FnMut(&Content) -> Content) -> Vec<Content> {
        let named: BTreeSet<usize> =
            self.names.values().chain(self.durable_names.values()).copied().collect();
        let all = self.files.iter().enumerate();
        all.map(|(at, file)| if named.contains(&at) { transform(file) } else { Content::default() }).collect()
    }

    fn used(&self) -> usize {
        self.names.values().map(|&number| self.files[number].current.len()).sum()
    }

    /// Fails if a file cannot grow to `len`.
    fn grow(&self, number: usize, len: usize) -> io::Result<()> {
        let more = len.saturating_sub(self.files[number].current.len());
        let free = self.capacity.map_or(usize::MAX, |capacity| capacity.saturating_sub(self.used()));
        if more > free { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn number(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Disk for FaultyDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.0.lock();
        state.begin_operation()?;
        let number = state.files.len();
        state.files.push(Content::default());
        state.names.insert(name.to_owned(), number);
        drop(state);
        Ok(self.file(number))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let number = self.0.lock().number(name)?;
        Ok(self.file(number))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.begin_operation()?;
        let number = state.number(from)?;
        state.names.remove(from);
        state.names.insert(to.to_owned(), number);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        state.begin_operation()?;
        state.number(name)?;
        state.names.remove(name);
        Ok(())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().names.keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.begin_operation()?;
        state.durable_names = state.names.clone();
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.0.lock();
        Ok(state.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(state.used()) as u64))
    }
}

impl DiskFile for FaultyFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.state.lock().files[self.number].current.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let state = self.state.lock();
        let at = offset as usize;
        let bytes = state.files[self.number].current.get(at..at + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        let outcome = state.begin_operation();
        state.grow(self.number, offset as usize + bytes.len())?;
        // On power loss the whole write is recorded; `crash` decides which parts survive.
        let half = matches!(state.fault, Some((_, Fault::Fail(_)))) && outcome.is_err();
        let written = if half { &bytes[..bytes.len() / 2] } else { bytes };
        let content = &mut state.files[self.number];
        Content::write(&mut content.current, offset as usize, written);
        content.pending.push((offset as usize, written.to_vec()));
        outcome
    }

    /// Behaves like a file system without preallocation: a full disk is detected only on write.
    fn allocate(&self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let outcome = state.begin_operation();
        let power_loss = matches!(state.fault, Some((_, Fault::PowerLoss))) || state.power.is_cut();
        if power_loss && outcome.is_err() {
            return outcome;
        }
        let content = &mut state.files[self.number];
        // After a failed sync the cache looks clean, but the disk has nothing (fsyncgate).
        for (at, written) in std::mem::take(&mut content.pending) {
            if outcome.is_ok() {
                Content::write(&mut content.durable, at, &written);
            }
        }
        outcome
    }
}
