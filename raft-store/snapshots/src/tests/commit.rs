//! Tests of committing snapshots: which one is current, which are retained, and what survives a crash.
//! `write` stores a snapshot for a group and a log index, and `write_current` also commits it. Each
//! snapshot has a database of its own, so `databases` shows how many snapshots or records of a removal are
//! retained.

use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES;

use super::*;

#[test]
fn a_committed_snapshot_outlives_a_crash() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let empty = Vec::new();
        let noise = noise(SNAPSHOT_CHUNK_BYTES);
        let contents: [&[u8]; 4] = [b"header", &empty, &noise, &[7; 100_000]];
        write_current(&store, 3, 10, &contents);
        let of_its_own = write_current(&store, 5, 10, &[&large(), b"last"]);
        let crashed = backend.crashed();
        let store = crashed.open();
        let snapshot = current(&store, 3);
        assert_eq!(chunks(&snapshot), contents);
        assert_eq!(*snapshot.metadata(), meta_at(10));

        // The repeated bytes compress to almost nothing, but the noise does not.
        assert!(snapshot.bytes() < (SNAPSHOT_CHUNK_BYTES + 10_000) as u64);
        assert_eq!(chunks(&current(&store, 5)), [&large()[..], b"last"]);
        assert_eq!((current(&store, 5).id(), store.groups()), (of_its_own.id(), vec![3, 5]));
        assert!(store.disk_bytes().unwrap() > snapshot.bytes());
    }
}

#[test]
fn a_crash_before_the_commit_leaves_the_old_one_current() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let old = write_current(&store, 1, 10, &[b"old"]);
        let _new = [write(&store, 1, 20, &[b"new"]), write(&store, 1, 20, &[&large()])];
        let crashed = backend.crashed();
        let store = crashed.open();
        assert_eq!(current(&store, 1).id(), old.id());
        assert_eq!(chunks(&current(&store, 1)), [b"old"]);
        assert_eq!(databases(&store), 1, "obsolete databases are removed");
    }
}

#[test]
fn a_crash_after_the_commit_leaves_the_new_one() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let handle = write_current(&store, 1, 10, &[&large()]);
        let new = write_current(&store, 1, 20, &[b"new"]);
        let crashed = backend.crashed();
        let after = crashed.open();
        assert_eq!((current(&after, 1).id(), databases(&after)), (new.id(), 1));
        assert_eq!(chunks(&handle), [large()]);
    }
}

#[test]
fn a_crash_while_writing_leaves_nothing() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let mut writer = store.begin(1).unwrap();
        writer.put(&large()).unwrap();
        writer.put(&large()).unwrap();
        let crashed = backend.crashed();
        let store = crashed.open();
        assert!(store.current(1).is_none());
        assert_eq!(databases(&store), 0);
    }
}

#[test]
fn an_older_snapshot_never_replaces_a_newer_one() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let older = write(&store, 1, 10, &[b"older"]);
        write_current(&store, 1, 20, &[b"newer"]);
        assert!(!store.commit(&older).unwrap());
        assert_eq!(chunks(&current(&store, 1)), [b"newer"]);
        write_current(&store, 2, 10, &[b"another group's"]);
    }
}

/// The snapshot that was begun first is committed last, and is in a different database.
#[test]
fn last_committed_snapshot_is_current_after_a_crash() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let mut slow = store.begin(1).unwrap();
        slow.put(&large()).unwrap();
        slow.put(b"newest").unwrap();
        write_current(&store, 1, 20, &[b"newer"]);
        let slow = slow.finish(meta_at(30)).unwrap();
        assert!(store.commit(&slow).unwrap());
        assert_eq!(current(&backend.crashed().open(), 1).id(), slow.id());
        store.remove(1).unwrap();
        assert!(backend.crashed().open().current(1).is_none());
    }
}

#[test]
fn a_superseded_snapshot_stays_until_its_last_handle_drops() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let old = write_current(&store, 1, 10, &[b"a", &large()]);
        let second = old.clone();
        write_current(&store, 1, 20, &[b"new"]);
        drop(old);
        assert_eq!(databases(&store), 2);
        assert_eq!(chunks(&second), [b"a", &large()[..]]);
        drop(second);
        assert_eq!(databases(&store), 1);
    }
}

#[test]
fn unfinished_and_uncommitted_snapshots_are_removed() {
    for backend in TestBackend::both() {
        let store = backend.open();
        store.begin(1).unwrap().put(&large()).unwrap();
        drop(write(&store, 2, 1, &[&large(), b"whole"]));
        assert_eq!(databases(&store), 0);

        // The store keeps a reserve file of 4 MiB.
        assert!(store.disk_bytes().unwrap() < 5 << 20, "no more than the reserve");
    }
}

#[test]
fn snapshot_removal_is_durable() {
    for backend in TestBackend::both() {
        let store = backend.open();
        write_current(&store, 1, 10, &[b"one"]);
        write_current(&store, 2, 10, &[b"two"]);
        assert!(store.remove(1).unwrap());
        assert!(!store.remove(7).unwrap());
        let crashed = backend.crashed();
        let after = crashed.open();
        assert_eq!((store.groups(), after.groups()), (vec![2], vec![2]));
        after.sweep().unwrap();
        assert_eq!(crashed.crashed().open().groups(), [2]);
    }
}

#[test]
fn removed_snapshot_that_is_still_being_read_does_not_return() {
    for backend in TestBackend::both() {
        let store = backend.open();
        let old = write_current(&store, 1, 10, &[b"old"]);
        write_current(&store, 1, 20, &[b"new"]);
        assert!(store.remove(1).unwrap());
        assert_eq!((databases(&store), chunks(&old)), (2, vec![b"old".to_vec()]));
        let after = backend.crashed().open();
        assert_eq!((after.groups(), databases(&after)), (vec![], 0));
        drop(old);
        assert_eq!(databases(&store), 0);
    }
}

/// The name of the metadata log that sled creates on open is synced only by the first write, so an earlier
/// power loss removes it.
#[test]
fn losing_the_empty_metadata_log_loses_no_data() {
    let backend = TestBackend::dir();
    write_current(&backend.open(), 4, 10, &[b"kept"]);
    drop(backend.open());
    let TestBackend::Dir(dir) = &backend else { unreachable!() };
    let metadata = dir.path().join("volume-1.1/metadata");
    let remove_log = || {
        for file in fs::read_dir(&metadata).unwrap().map(io::Result::unwrap) {
            if file.file_name().to_string_lossy().starts_with("log_") {
                assert_eq!(file.metadata().unwrap().len(), 0, "something was written to it");
                fs::remove_file(file.path()).unwrap();
            }
        }
    };
    for _ in 0..2 {
        remove_log();
        let store = backend.open();
        assert_eq!(current(&store, 4).read_chunk(0).unwrap(), b"kept");
    }
}
