//! Tests of commit records: they are never wrong, and are persisted with the next append or seal.

use super::harness::{TestWal, entry, id};
use crate::operation::LogChange;
use crate::record::{EntryId, LogEntry};
use crate::testing::FaultyDisk;

/// Marks group 1 as committed up to `id`, in memory only, as `SharedLog::commit` does.
fn commit(wal: &TestWal, id: EntryId) {
    wal.memory.lock().view.groups.get_mut(&1).unwrap().committed = Some(id);
}

/// A log with three entries on disk.
fn log_with_entries() -> (FaultyDisk, TestWal) {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.append(1, (0..3).map(|index| entry(index, 10)).collect());
    assert!(wal.flush());
    (disk, wal)
}

/// Returns the committed entry that recovery finds.
fn recovered_commit(disk: &FaultyDisk) -> Option<EntryId> {
    let wal = TestWal::open(&disk.after_kill()).unwrap();
    let memory = wal.memory.lock();
    memory.index.groups().get(&1).and_then(|group| group.committed())
}

#[test]
fn commit_is_persisted_with_next_append_and_survives_segment_removal() {
    let (disk, mut wal) = log_with_entries();
    commit(&wal, id(1, 1));
    assert_eq!(recovered_commit(&disk), None);
    wal.append(1, vec![entry(3, 10)]);
    assert!(wal.flush());
    assert_eq!(recovered_commit(&disk), Some(id(1, 1)));

    // Another group writes and purges until the segment with the commit record is removed.
    for index in 0..200 {
        wal.append(2, vec![entry(index, 100)]);
        wal.change(LogChange::Purge { group: 2, upto: id(index, 1) }).unwrap();
        assert!(wal.flush());
    }
    assert!(wal.memory.lock().files.first_key_value().unwrap().0 > &1, "the first segment is gone");
    assert_eq!(recovered_commit(&disk), Some(id(1, 1)));
}

#[test]
fn commit_is_persisted_with_the_seal_of_an_idle_log() {
    let (disk, mut wal) = log_with_entries();
    commit(&wal, id(2, 1));
    wal.writer.seal(&wal.memory).complete();
    assert_eq!(recovered_commit(&disk), Some(id(2, 1)));
}

/// A replica may learn of a commit before it has the entry, while another leader's entry is at that index.
#[test]
fn conflicting_entry_at_commit_index_is_not_reported_committed() {
    let (disk, mut wal) = log_with_entries();

    // The log's entry at index 2 has term 1, but the committed one has term 5.
    commit(&wal, id(2, 5));
    wal.append(1, vec![entry(3, 10)]);
    assert!(wal.flush());
    assert_eq!(recovered_commit(&disk), None);
    wal.change(LogChange::Truncate { group: 1, from: 2 }).unwrap();
    wal.append(1, vec![LogEntry { id: id(2, 5), ..entry(2, 10) }]);
    assert!(wal.flush());
    assert_eq!(recovered_commit(&disk), Some(id(2, 5)));
    wal.change(LogChange::Clear { group: 1 }).unwrap();
    assert!(wal.flush());
    assert_eq!(recovered_commit(&disk), None);
}
