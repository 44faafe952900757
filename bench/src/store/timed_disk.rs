//! A wrapper around the disk of the write-ahead log, with which `store log` times the syncs of the log's
//! writer thread.
//!
//! Syncs of the preallocation thread are not counted. A rotation to the next segment is recognized by the
//! writer's first sync of a different file.

use std::path::Path;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::{Duration, Instant};
use std::{fmt, io};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use quorate_wal::{Disk, DiskFile, FsDisk};

use super::latency::{histogram, record};

/// Name of the log's writer thread.
const WRITER: &str = "wal";

/// Measurements of the writer's syncs.
pub(crate) struct Syncs {
    /// The duration of each sync, in µs.
    pub(crate) times: Histogram<u64>,
    /// Changes from one segment to the next.
    pub(crate) rotations: u64,
    /// The longest time from the end of a segment's last sync to the end of the next segment's first sync.
    /// In a closed loop, entries are waiting during all of this time.
    pub(crate) rotation_max: Duration,
    /// The number of the file that was synced last, and when that sync ended.
    last: Option<(u64, Instant)>,
    /// The writer thread, once it has been recognized by its name.
    writer: Option<ThreadId>,
}

/// A disk that records sync durations.
#[derive(Clone)]
pub(crate) struct TimedDisk {
    disk: Arc<FsDisk>,
    syncs: Arc<Mutex<Syncs>>,
    /// The number of files that have been opened, from which each file gets its number.
    files: Arc<Mutex<u64>>,
}

impl fmt::Debug for TimedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TimedDisk").field(&self.disk).finish()
    }
}

impl TimedDisk {
    /// Locks the directory `dir`.
    pub(crate) fn lock(dir: &Path) -> anyhow::Result<Self> {
        let syncs = Arc::new(Mutex::new(Syncs::none()?));
        Ok(Self { disk: Arc::new(FsDisk::lock(dir)?), syncs, files: Arc::default() })
    }

    /// Returns and resets the measurements.
    pub(crate) fn take_syncs(&self) -> anyhow::Result<Syncs> {
        Ok(std::mem::replace(&mut *self.syncs.lock(), Syncs::none()?))
    }

    fn timed(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let mut files = self.files.lock();
        *files += 1;
        Arc::new(TimedFile { number: *files, file, syncs: self.syncs.clone() })
    }
}

impl Syncs {
    fn none() -> anyhow::Result<Self> {
        Ok(Self { times: histogram()?, rotations: 0, rotation_max: Duration::ZERO, last: None, writer: None })
    }

    fn count(&mut self, file: u64, start: Instant, end: Instant) {
        record(&mut self.times, end - start);
        if let Some((last_file, last_end)) = self.last.replace((file, end))
            && last_file != file
        {
            self.rotations += 1;
            self.rotation_max = self.rotation_max.max(end - last_end);
        }
    }
}

impl Disk for TimedDisk {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.timed(self.disk.create(name)?))
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.timed(self.disk.open(name)?))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }
    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }
}

/// A file of a `TimedDisk`.
struct TimedFile {
    number: u64,
    file: Arc<dyn DiskFile>,
    syncs: Arc<Mutex<Syncs>>,
}

impl fmt::Debug for TimedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TimedFile({})", self.number)
    }
}

impl DiskFile for TimedFile {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, buffer)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }
    fn allocate(&self, size: u64) -> io::Result<()> {
        self.file.allocate(size)
    }
    fn sync_data(&self) -> io::Result<()> {
        let start = Instant::now();
        let result = self.file.sync_data();
        let thread = std::thread::current();
        let mut syncs = self.syncs.lock();
        let is_writer = syncs.writer.map_or(thread.name() == Some(WRITER), |writer| writer == thread.id());
        if is_writer {
            syncs.writer = Some(thread.id());
            syncs.count(self.number, start, Instant::now());
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_writer_syncs_and_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let disk = TimedDisk::lock(dir.path()).unwrap();
        let files = [disk.create("a").unwrap(), disk.create("b").unwrap()];

        // This sync is not counted, because it is not on the thread of the log writer. On that thread, each
        // change of the file counts as a rotation.
        files[0].sync_data().unwrap();
        let write = move || {
            for file in [0_usize, 0, 1, 1, 0] {
                files[file].sync_data().unwrap();
            }
        };
        std::thread::Builder::new().name(WRITER.into()).spawn(write).unwrap().join().unwrap();
        let syncs = disk.take_syncs().unwrap();
        assert_eq!((syncs.times.len(), syncs.rotations), (5, 2));
        assert!(syncs.rotation_max > Duration::ZERO);
    }
}
