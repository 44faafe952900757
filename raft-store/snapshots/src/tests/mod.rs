//! Snapshot store tests. A crash is simulated by opening a copy of the durable data while the store is still
//! open. Most tests run twice: on a real directory and on the in-memory faulty disk.

mod commit;
mod corruption;
mod disk_full;
mod frames;
mod in_memory_disk;
mod large_chunks;
mod resource_usage;

use std::{fs, io};

use bytes::Bytes;
use quorate_primitives::limits::SNAPSHOT_UNFLUSHED_BYTES_MAX;
use tempfile::TempDir;

use crate::fault_injection::FaultySnapshots;
use crate::*;

/// The storage of a store under test.
enum TestBackend {
    Dir(TempDir),
    Memory(FaultySnapshots),
}

impl TestBackend {
    fn dir() -> Self {
        Self::Dir(quorate_test_dir::tempdir().unwrap())
    }

    fn memory() -> Self {
        Self::Memory(FaultySnapshots::default())
    }

    fn both() -> [Self; 2] {
        [Self::dir(), Self::memory()]
    }

    fn open(&self) -> SnapshotStore {
        self.try_open().unwrap()
    }

    fn try_open(&self) -> Result<SnapshotStore> {
        match self {
            Self::Dir(dir) => SnapshotStore::open(dir.path()),
            Self::Memory(faulty) => SnapshotStore::open_simulated(faulty),
        }
    }

    /// Returns the storage as a power loss would leave it now.
    fn crashed(&self) -> Self {
        match self {
            Self::Dir(dir) => {
                let after = quorate_test_dir::tempdir().unwrap();
                copy_dir(dir.path(), after.path());
                Self::Dir(after)
            }
            Self::Memory(faulty) => Self::Memory(faulty.crashed()),
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    for file in fs::read_dir(from).unwrap().map(|file: io::Result<_>| file.unwrap()) {
        let to = to.join(file.file_name());
        if file.file_type().unwrap().is_dir() {
            fs::create_dir(&to).unwrap();
            copy_dir(&file.path(), &to);
        } else {
            fs::copy(file.path(), to).unwrap();
        }
    }
}

fn open() -> (TestBackend, SnapshotStore) {
    let backend = TestBackend::dir();
    let store = backend.open();
    (backend, store)
}

fn meta_at(index: u64) -> SnapshotMetadata {
    let last = Some(LastIncluded { term: 1, node: 1, index });
    SnapshotMetadata { last, extra: Bytes::from_static(b"members") }
}

/// Writes a snapshot of `group` up to the log index `index`, without making it current.
fn write(store: &SnapshotStore, group: GroupId, index: u64, chunks: &[&[u8]]) -> StoredSnapshot {
    try_write(store, group, index, chunks).unwrap()
}

fn try_write(store: &SnapshotStore, group: GroupId, index: u64, chunks: &[&[u8]]) -> Result<StoredSnapshot> {
    let mut writer = store.begin(group)?;
    chunks.iter().try_for_each(|chunk| writer.put(chunk))?;
    writer.finish(meta_at(index))
}

/// Like `write`, but also commits the snapshot, which makes it the group's current one.
fn write_current(store: &SnapshotStore, group: GroupId, index: u64, chunks: &[&[u8]]) -> StoredSnapshot {
    let snapshot = write(store, group, index, chunks);
    assert!(store.commit(&snapshot).unwrap());
    snapshot
}

fn chunks(snapshot: &StoredSnapshot) -> Vec<Vec<u8>> {
    (0..snapshot.chunks()).map(|index| snapshot.read_chunk(index).unwrap()).collect()
}

fn current(store: &SnapshotStore, group: GroupId) -> StoredSnapshot {
    store.current(group).unwrap()
}

/// Returns the number of databases left after a sweep.
fn databases(store: &SnapshotStore) -> usize {
    store.sweep().unwrap();
    store.0.state.lock().databases.len()
}

/// Returns a chunk large enough to be flushed before its snapshot is finished.
fn large() -> Vec<u8> {
    noise(SNAPSHOT_UNFLUSHED_BYTES_MAX)
}

/// Returns incompressible bytes.
fn noise(len: usize) -> Vec<u8> {
    let mut x = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        x
    };
    (0..len.div_ceil(8)).flat_map(|_| next().to_le_bytes()).take(len).collect()
}
