//! Tests of the in-memory snapshot disk that the simulator uses.

use super::*;
use crate::fault_injection::FlushFault;

/// A store with one snapshot, and its disk.
fn store_with_snapshot() -> (FaultySnapshots, SnapshotStore) {
    let disk = FaultySnapshots::default();
    let store = SnapshotStore::open_simulated(&disk).unwrap();
    write_current(&store, 1, 10, &[b"ten"]);
    // This closes the database, which would otherwise consume a fault.
    store.sweep().unwrap();
    (disk, store)
}

#[test]
fn simulated_disk_injects_faults_and_keeps_flushed_data() {
    type Fault = fn(&FaultySnapshots);
    let faults: [Fault; 3] = [
        |disk| disk.fail_write(1, io::ErrorKind::StorageFull),
        |disk| disk.fail_flush(0, FlushFault::Before(io::ErrorKind::StorageFull)),
        |disk| disk.set_capacity(Some(disk.used()), false),
    ];
    for fault in faults {
        let (disk, store) = store_with_snapshot();
        fault(&disk);
        let written = try_write(&store, 1, 20, &[b"twenty"]);
        assert!(written.and_then(|written| store.commit(&written)).is_err());
        let again = SnapshotStore::open_simulated(&disk.crashed()).unwrap();
        assert_eq!(chunks(&current(&again, 1)), [b"ten"]);
        write_current(&again, 1, 20, &[b"twenty"]);
        assert_eq!(chunks(&current(&store, 1)), [b"ten"], "the crashed disk is a separate copy");
    }
    let (disk, store) = store_with_snapshot();
    disk.set_capacity(Some(disk.used()), true);
    assert!(!store.admits(1), "the store detects the full disk before writing");
    disk.set_capacity(None, true);
    assert!(store.admits(1));
}

#[test]
fn corruption_is_detected_on_read() {
    let disk = FaultySnapshots::default();
    assert!(!disk.corrupt(0), "nothing is stored");
    let store = SnapshotStore::open_simulated(&disk).unwrap();
    write_current(&store, 1, 10, &[b"ten"]);

    // Corrupt every stored value. `nth` wraps around, and each value is counted only once.
    let corrupt = (0..100).filter(|&nth| disk.corrupt(nth)).count();
    assert!(corrupt > 1, "both the chunk and its record are corrupted");
    assert!(current(&store, 1).read_chunk(0).unwrap_err().is_corruption());
    assert_eq!(SnapshotStore::open_simulated(&disk.crashed()).unwrap().groups(), [0u32; 0]);
}
