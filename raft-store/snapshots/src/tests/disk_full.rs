//! A full disk is outlived: nothing durable is lost, what was being written is, and it ends with the room.

use std::io::ErrorKind::{Other, QuotaExceeded, StorageFull};

use crate::faulty::FlushFault::{After, Before};
use super::*;
use quorate_base::limits::{SNAPSHOT_ABANDONED_MAX, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_RESIDENT_BYTES_MAX};

fn memory() -> (Home, FaultySnapshots, SnapshotStore) {
    let faulty = FaultySnapshots::default();
    let home = Home::Memory(faulty.clone());
    let store = home.open();
    (home, faulty, store)
}

#[test]
fn a_foreseen_full_disk_refuses_before_anything_is_written() {
    let (home, faulty, store) = memory();
    write_current(&store, 1, 10, &[b"old"]);
    faulty.set_capacity(Some(1 << 16), true);
    let error = try_write(&store, 1, 20, &[&noise(SNAPSHOT_CHUNK_BYTES)]).unwrap_err();
    assert!(error.may_pass(), "{error}");
    assert!(error.to_string().contains("beginning a snapshot of group 1"), "{error}");
    assert!(store.full().is_some() && !store.admits(1));
    assert_eq!(chunks(&current(&store, 1)), [b"old"]);
    faulty.set_capacity(None, true);
    assert_eq!(store.full(), None, "it ends without a write");
    write_current(&store, 1, 20, &[b"new"]);
    assert_eq!(chunks(&current(&home.crashed().open(), 1)), [b"new"]);
}

/// A leader offers its snapshot again and again.
#[test]
fn however_often_a_snapshot_is_begun_on_a_full_disk_none_is_once_there_is_room() {
    let (_home, faulty, store) = memory();
    write_current(&store, 1, 10, &[b"old"]);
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

#[test]
fn a_full_disk_that_was_met_costs_only_what_was_being_written() {
    for kind in [StorageFull, QuotaExceeded] {
        for (fault, content) in [(Before(kind), b"new".to_vec()), (After(kind), large())] {
            let (home, faulty, store) = memory();
            let old = write_current(&store, 1, 10, &[b"old"]);
            faulty.fail_flush(0, fault);
            let error = try_write(&store, 1, 20, &[&content]).unwrap_err();
            assert!(error.may_pass(), "{error}");
            assert!(store.full().unwrap().contains("injected"));
            assert_eq!(chunks(&old), [b"old"]);
            write_current(&store, 1, 30, &[b"newer"]);
            assert_eq!(store.full(), None);
            assert_eq!(chunks(&current(&home.crashed().open(), 1)), [b"newer"]);
        }
    }
}

/// The record of a failed commit may be the one the next start finds.
#[test]
fn a_commit_that_may_be_durable_after_all_keeps_its_chunks() {
    for (fault, found) in [(Before(StorageFull), b"old"), (After(StorageFull), b"new")] {
        let (home, faulty, store) = memory();
        write_current(&store, 1, 10, &[b"old"]);
        let new = write(&store, 1, 20, &[b"new"]);
        faulty.fail_flush(0, fault);
        assert!(store.commit(&new).unwrap_err().may_pass());
        assert!(matches!(store.commit(&new), Err(SnapshotError::Lost(_))), "its volume takes no more");
        drop(new);
        store.sweep().unwrap();
        assert_eq!(chunks(&current(&store, 1)), [b"old"]);
        assert_eq!(chunks(&current(&home.crashed().open(), 1)), [found]);
        write_current(&store, 1, 30, &[b"last"]);
        assert_eq!(chunks(&current(&home.crashed().open(), 1)), [b"last"]);
    }
}

#[test]
fn a_commit_refused_for_want_of_room_never_becomes_durable() {
    let (home, faulty, store) = memory();
    write_current(&store, 1, 10, &[b"old"]);
    let new = write(&store, 1, 20, &[b"new"]);
    faulty.set_capacity(Some(1000), true);
    assert!(store.commit(&new).unwrap_err().may_pass());
    drop(new);
    store.sweep().unwrap();
    assert_eq!(chunks(&current(&home.crashed().open(), 1)), [b"old"]);
}

#[test]
fn any_other_failed_write_ends_the_store_and_says_at_what() {
    let (_home, faulty, store) = memory();
    let held = write_current(&store, 1, 10, &[b"old"]);
    faulty.fail_write(1, Other);
    assert!(store.health().is_ok());
    let error = try_write(&store, 1, 20, &[b"0", b"1", b"2"]).unwrap_err();
    assert!(!error.may_pass());
    assert!(error.to_string().starts_with("chunk 1 of snapshot"), "{error}");
    assert!(error.to_string().ends_with("of group 1: writing in memory: injected"), "{error}");
    let why = held.read_chunk(0).unwrap_err().to_string();
    assert!(why.contains("injected"), "{why}");
    assert!(matches!(store.begin(1), Err(SnapshotError::Closed(_))));
    assert!(store.health().is_err_and(|error| error.to_string().contains("injected")));
    assert_eq!(store.full(), None);
}

#[test]
fn a_failed_sync_is_never_tried_again() {
    for fault in [Before(Other), After(Other)] {
        let (_home, faulty, store) = memory();
        faulty.fail_flush(0, fault);
        assert!(!try_write(&store, 1, 10, &[b"x"]).unwrap_err().may_pass());
        assert!(matches!(try_write(&store, 1, 10, &[b"x"]), Err(SnapshotError::Closed(_))));
    }
}

#[test]
fn a_disk_that_stays_full_lets_the_store_rest_before_it_takes_all_memory() {
    let (home, faulty, store) = memory();
    let old = write_current(&store, 1, 10, &[b"old"]);
    let mut kept = 0;
    for _ in 0..SNAPSHOT_ABANDONED_MAX {
        kept += store.0.disk.resident_max() + store.0.disk.unflushed_max();
        faulty.fail_flush(0, Before(StorageFull));
        assert!(try_write(&store, 1, 20, &[b"new"]).unwrap_err().may_pass());
    }
    assert!(kept < 3 * SNAPSHOT_RESIDENT_BYTES_MAX, "{kept} bytes may stay in memory");
    assert!(store.begin(1).unwrap_err().may_pass());
    assert!(store.commit(&old).unwrap(), "nothing has to be written for this");
    assert!(store.remove(1).unwrap_err().may_pass());
    assert!(store.full().unwrap().ends_with("until a restart"));
    assert!(!store.admits(0));
    assert_eq!(chunks(&current(&store, 1)), [b"old"]);
    let store = home.crashed().open();
    assert_eq!(chunks(&current(&store, 1)), [b"old"]);
    write_current(&store, 1, 20, &[b"x"]);
}

#[test]
fn after_one_unforeseen_full_disk_the_room_is_tried_for_first() {
    let (_home, faulty, store) = memory();
    faulty.fail_flush(0, Before(QuotaExceeded));
    assert!(try_write(&store, 1, 10, &[b"x"]).is_err());
    faulty.set_capacity(Some(1 << 20), false);
    for _ in 0..2 * SNAPSHOT_ABANDONED_MAX {
        let error = try_write(&store, 1, 10, &[&noise(SNAPSHOT_CHUNK_BYTES)]).unwrap_err();
        assert!(error.may_pass() && error.to_string().contains("trying for room"), "{error}");
    }
    faulty.set_capacity(None, false);
    write_current(&store, 1, 20, &[b"new"]);
    assert_eq!(store.full(), None);
}

#[test]
fn room_is_tried_for_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let folder = Folder::lock(dir.path()).unwrap();
    folder.try_room(1 << 20).unwrap();
    let error = folder.try_room(1 << 60).unwrap_err();
    assert!(database::is_full(&error) || error.kind() == io::ErrorKind::FileTooLarge, "{error}");
    assert!(!dir.path().join("TRIAL").exists());
}

/// Opening a database writes a little, and the disk may be full then.
#[test]
fn a_store_with_snapshots_keeps_room_for_its_next_start() {
    let dir = tempfile::tempdir().unwrap();
    write_current(&SnapshotStore::open(dir.path()).unwrap(), 1, 10, &[b"x"]);
    let reserve = std::fs::metadata(dir.path().join("RESERVE")).unwrap();
    assert!(reserve.len() >= 1 << 20, "{} bytes", reserve.len());
}

/// What a real database does: given up with writes in it, opened again beside its own locks, and taken off the disk, whose room
/// comes back although its files are still open.
#[test]
fn the_real_database_opens_again_after_it_was_given_up() {
    let home = Home::folder();
    let store = home.open();
    let old = write_current(&store, 1, 10, &[b"old", &noise(SNAPSHOT_CHUNK_BYTES)]);
    for content in [b"small".to_vec(), large()] {
        store.fail_next_flush(StorageFull);
        assert!(try_write(&store, 1, 20, &[&content, b"rest"]).unwrap_err().may_pass());
        assert!(store.full().is_some());
        assert_eq!(chunks(&old)[0], b"old");
        assert_eq!(current(&home.crashed().open(), 1).id(), old.id());
    }
    let new = write_current(&store, 1, 20, &[b"new"]);
    assert_eq!(store.full(), None);
    drop(old);
    assert_eq!(volumes(&store), 1);
    drop((store, new));
    assert_eq!(chunks(&current(&home.open(), 1)), [b"new"]);
}
