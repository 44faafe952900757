//! Tests that the snapshot store's memory and disk usage stay bounded.

use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES;

use super::*;

#[test]
fn snapshot_larger_than_resident_limit_round_trips() {
    let (_dir, store) = open();
    let chunk = noise(SNAPSHOT_CHUNK_BYTES);
    let count = SnapshotLimits::AMPLE.write_cache_bytes / SNAPSHOT_CHUNK_BYTES + 8;
    let mut writer = store.begin(1).unwrap();
    for _ in 0..count {
        writer.put(&chunk).unwrap();
    }
    let snapshot = writer.finish(meta_at(1)).unwrap();
    assert!(store.commit(&snapshot).unwrap());
    assert!(chunks(&snapshot).iter().all(|read| *read == chunk));
    assert_eq!(snapshot.chunks() as usize, count);
}

/// sled has few slot sizes, so a slightly larger chunk would use 50% more space.
#[test]
fn incompressible_chunks_have_little_overhead() {
    let (_backend, store) = open();
    let chunk = noise(SNAPSHOT_CHUNK_BYTES + 200);
    let before = store.disk_bytes().unwrap();
    let snapshot = write_current(&store, 1, 1, &[chunk.as_slice(); 40]);
    let used = store.disk_bytes().unwrap() - before;
    assert!(used < snapshot.bytes() / 8 * 9, "{used} bytes for {}", snapshot.bytes());
}

/// Each snapshot replaces the previous one. For a soak test, set `QUORATE_SOAK_ROUNDS=50
/// QUORATE_SOAK_MIB=200`.
#[test]
fn disk_usage_stays_bounded_across_many_snapshots() {
    let setting = |name, default| std::env::var(name).ok().map_or(default, |text| text.parse().unwrap());
    let rounds = setting("QUORATE_SOAK_ROUNDS", 6);
    let mib = setting("QUORATE_SOAK_MIB", 12);
    let (_backend, store) = open();
    let chunk = noise(SNAPSHOT_CHUNK_BYTES);
    let mut largest = 0;
    for round in 1..=rounds {
        // Four chunks are about 1 MiB, so the snapshots vary between about 5/8 of `mib` and all of it.
        let count = (4 * mib - round % 4 * mib / 2) as usize;
        let snapshot = write_current(&store, 1, round, &vec![chunk.as_slice(); count]);
        largest = largest.max(snapshot.bytes());
        drop(snapshot);
        store.sweep().unwrap();
        let disk = store.disk_bytes().unwrap();
        let limit = largest * 3 / 2 + (5 << 20);
        assert!(disk <= limit, "round {round}: {disk} bytes on disk, where {largest} are stored");
    }
}

#[test]
fn removal_frees_space_without_data_loss() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let chunk = noise(SNAPSHOT_CHUNK_BYTES);
        write_current(&store, 1, 10, &[chunk.as_slice(); 7]);
        write_current(&store, 2, 10, &[chunk.as_slice(), b"small"]);
        drop(store);
        let store = backend.open();
        let before = store.disk_bytes().unwrap();
        store.remove(1).unwrap();
        assert!(store.disk_bytes().unwrap() + (1 << 20) < before);
        for store in [&store, &backend.crashed().open()] {
            assert_eq!(store.groups(), [2]);
            assert_eq!(chunks(&current(store, 2)), [chunk.as_slice(), b"small"]);
        }
    }
}
