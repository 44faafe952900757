//! Snapshot store disk-full tests: only the data being written is lost, and the store recovers once space is
//! free.

use std::io::ErrorKind::{Other, QuotaExceeded, StorageFull};

use quorate_primitives::limits::{SNAPSHOT_ABANDONED_MAX, SNAPSHOT_CHUNK_BYTES};

use super::*;
use crate::fault_injection::FlushFault::{After, Before};

fn memory() -> (TestBackend, FaultySnapshots, SnapshotStore) {
    let faulty = FaultySnapshots::default();
    let backend = TestBackend::Memory(faulty.clone());
    let store = backend.open();
    (backend, faulty, store)
}

#[test]
fn predicted_disk_full_rejects_before_writing() {
    let (backend, faulty, store) = memory();
    write_current(&store, 1, 10, &[b"old"]);

    // With `true`, the disk reports its free space, so the store can predict that the write would fail.
    faulty.set_capacity(Some(1 << 16), true);
    let error = try_write(&store, 1, 20, &[&noise(SNAPSHOT_CHUNK_BYTES)]).unwrap_err();
    assert!(error.is_retryable(), "{error}");
    assert!(error.to_string().contains("beginning a snapshot of group 1"), "{error}");
    assert!(store.full().is_some() && !store.admits(1));
    assert_eq!(chunks(&current(&store, 1)), [b"old"]);
    faulty.set_capacity(None, true);
    assert_eq!(store.full(), None, "the shortage ends without a write");
    write_current(&store, 1, 20, &[b"new"]);
    assert_eq!(chunks(&current(&backend.crashed().open(), 1)), [b"new"]);
}

/// A leader offers its snapshot again and again. The store disables itself once it has abandoned
/// `SNAPSHOT_ABANDONED_MAX` databases after failed flushes, so it must refuse these attempts before it
/// flushes.
#[test]
fn repeated_attempts_on_a_full_disk_do_not_disable_the_store() {
    let (_backend, faulty, store) = memory();
    write_current(&store, 1, 10, &[b"old"]);
    // This closes the database, which would otherwise consume the first fault.
    store.sweep().unwrap();
    faulty.set_capacity(Some(0), true);
    for _ in 0..=SNAPSHOT_ABANDONED_MAX {
        faulty.fail_flush(0, Before(StorageFull));
        if let Ok(mut writer) = store.begin(1) {
            let _ = writer.put(&large());
        }
        store.sweep().ok();
    }
    faulty.0.lock().flush_fault = None;
    faulty.set_capacity(None, true);
    assert_eq!(store.full(), None);
    write_current(&store, 1, 20, &[b"new"]);
}

/// The disk does not report that it is full, so the store learns it from a failed flush. `Before` fails the
/// flush before its writes are durable, and `After` fails it although they are.
#[test]
fn observed_disk_full_loses_only_the_current_write() {
    for kind in [StorageFull, QuotaExceeded] {
        for (fault, content) in [(Before(kind), b"new".to_vec()), (After(kind), large())] {
            let (backend, faulty, store) = memory();
            let old = write_current(&store, 1, 10, &[b"old"]);
            faulty.fail_flush(0, fault);
            let error = try_write(&store, 1, 20, &[&content]).unwrap_err();
            assert!(error.is_retryable(), "{error}");
            assert!(store.full().unwrap().contains("injected"));
            assert_eq!(chunks(&old), [b"old"]);
            write_current(&store, 1, 30, &[b"newer"]);
            assert_eq!(store.full(), None);
            assert_eq!(chunks(&current(&backend.crashed().open(), 1)), [b"newer"]);
        }
    }
}

/// The record of a failed commit may still be found at the next startup, until it is removed with its chunks.
#[test]
fn failed_commit_that_may_be_durable_keeps_its_chunks() {
    for (fault, expected) in [(Before(StorageFull), b"old"), (After(StorageFull), b"new")] {
        let (backend, faulty, store) = memory();
        write_current(&store, 1, 10, &[b"old"]);
        let new = write(&store, 1, 20, &[b"new"]);
        faulty.fail_flush(0, fault);
        assert!(store.commit(&new).unwrap_err().is_retryable());
        assert!(
            matches!(store.commit(&new), Err(SnapshotError::Lost(_))),
            "its database accepts no more writes"
        );
        assert_eq!(chunks(&current(&backend.crashed().open(), 1)), [expected]);
        drop(new);
        store.sweep().unwrap();
        for store in [&store, &backend.crashed().open()] {
            assert_eq!(chunks(&current(store, 1)), [b"old"]);
        }
        write_current(&store, 1, 30, &[b"last"]);
        assert_eq!(chunks(&current(&backend.crashed().open(), 1)), [b"last"]);
    }
}

#[test]
fn commit_rejected_for_lack_of_space_never_becomes_durable() {
    let (backend, faulty, store) = memory();
    write_current(&store, 1, 10, &[b"old"]);
    let new = write(&store, 1, 20, &[b"new"]);
    faulty.set_capacity(Some(1000), true);
    assert!(store.commit(&new).unwrap_err().is_retryable());
    drop(new);
    store.sweep().unwrap();
    assert_eq!(chunks(&current(&backend.crashed().open(), 1)), [b"old"]);
}

#[test]
fn other_write_errors_fail_the_store_with_context() {
    let (_backend, faulty, store) = memory();
    let handle = write_current(&store, 1, 10, &[b"old"]);
    faulty.fail_write(1, Other);
    assert!(store.health().is_ok());
    let error = try_write(&store, 1, 20, &[b"0", b"1", b"2"]).unwrap_err();
    assert!(!error.is_retryable());
    assert!(error.to_string().starts_with("chunk 1 of snapshot"), "{error}");
    assert!(error.to_string().ends_with("of group 1: writing in memory: injected"), "{error}");
    let reason = handle.read_chunk(0).unwrap_err().to_string();
    assert!(reason.contains("injected"), "{reason}");
    assert!(matches!(store.begin(1), Err(SnapshotError::Closed(_))));
    assert!(store.health().is_err_and(|error| error.to_string().contains("injected")));
    assert_eq!(store.full(), None);
}

#[test]
fn a_failed_sync_is_never_tried_again() {
    for fault in [Before(Other), After(Other)] {
        let (_backend, faulty, store) = memory();
        faulty.fail_flush(0, fault);
        assert!(!try_write(&store, 1, 10, &[b"x"]).unwrap_err().is_retryable());
        assert!(matches!(try_write(&store, 1, 10, &[b"x"]), Err(SnapshotError::Closed(_))));
    }
}

/// Each failed flush makes the store abandon a sled database, whose cache stays in memory. The store halves
/// the cache of the next databases, and stops writing after `SNAPSHOT_ABANDONED_MAX` failures.
#[test]
fn persistently_full_disk_disables_writes_before_exhausting_memory() {
    let (backend, faulty, store) = memory();
    let old = write_current(&store, 1, 10, &[b"old"]);
    let mut leaked = 0;
    for _ in 0..SNAPSHOT_ABANDONED_MAX {
        leaked += store.0.disk.resident_max() + store.0.disk.unflushed_max();
        faulty.fail_flush(0, Before(StorageFull));
        assert!(try_write(&store, 1, 20, &[b"new"]).unwrap_err().is_retryable());
    }
    assert!(leaked < 3 * SnapshotLimits::AMPLE.write_cache_bytes, "{leaked} bytes may stay in memory");
    assert!(store.begin(1).unwrap_err().is_retryable());
    assert!(store.commit(&old).unwrap(), "nothing has to be written for this");
    assert!(store.remove(1).unwrap_err().is_retryable());
    assert!(store.full().unwrap().ends_with("until a restart"));
    assert!(!store.admits(0));
    assert_eq!(chunks(&current(&store, 1)), [b"old"]);
    let store = backend.crashed().open();
    assert_eq!(chunks(&current(&store, 1)), [b"old"]);
    write_current(&store, 1, 20, &[b"x"]);
}

#[test]
fn space_is_probed_after_an_unpredicted_disk_full() {
    let (_backend, faulty, store) = memory();
    faulty.fail_flush(0, Before(QuotaExceeded));
    assert!(try_write(&store, 1, 10, &[b"x"]).is_err());

    // With `false`, the disk hides its free space, so only a trial allocation shows that it is still full.
    faulty.set_capacity(Some(1 << 20), false);
    for _ in 0..2 * SNAPSHOT_ABANDONED_MAX {
        let error = try_write(&store, 1, 10, &[&noise(SNAPSHOT_CHUNK_BYTES)]).unwrap_err();
        assert!(error.is_retryable() && error.to_string().contains("probing free space"), "{error}");
    }
    faulty.set_capacity(None, false);
    write_current(&store, 1, 20, &[b"new"]);
    assert_eq!(store.full(), None);
}

#[test]
fn space_probe_works_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot_dir = SnapshotDir::lock(dir.path()).unwrap();
    snapshot_dir.probe_space(1 << 20).unwrap();
    let error = snapshot_dir.probe_space(1 << 60).unwrap_err();
    assert!(crate::error::is_full(&error) || error.kind() == io::ErrorKind::FileTooLarge, "{error}");

    // The probe allocates its space in the file `TRIAL`, which must not remain.
    assert!(!dir.path().join("TRIAL").exists());
}

/// Opening a database writes a little, and the disk may be full then.
#[test]
fn store_reserves_space_for_its_next_startup() {
    let dir = tempfile::tempdir().unwrap();
    write_current(&SnapshotStore::open(dir.path()).unwrap(), 1, 10, &[b"x"]);
    let reserve = std::fs::metadata(dir.path().join("RESERVE")).unwrap();
    assert!(reserve.len() >= 1 << 20, "{} bytes", reserve.len());
}

/// A real database is abandoned with unflushed writes, reopened despite its leaked locks, and then removed.
/// Its space is freed although its files are still open.
#[test]
fn real_database_reopens_after_being_abandoned() {
    let backend = TestBackend::dir();
    let store = backend.open();
    let old = write_current(&store, 1, 10, &[b"old", &noise(SNAPSHOT_CHUNK_BYTES)]);
    for content in [b"small".to_vec(), large()] {
        store.fail_next_flush(StorageFull);
        assert!(try_write(&store, 1, 20, &[&content, b"rest"]).unwrap_err().is_retryable());
        assert!(store.full().is_some());
        assert_eq!(chunks(&old)[0], b"old");
        assert_eq!(current(&backend.crashed().open(), 1).id(), old.id());
    }
    let new = write_current(&store, 1, 20, &[b"new"]);
    assert_eq!(store.full(), None);
    drop(old);
    assert_eq!(databases(&store), 1);
    drop((store, new));
    assert_eq!(chunks(&current(&backend.open(), 1)), [b"new"]);
}
