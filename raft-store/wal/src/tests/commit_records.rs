//! Tests of commit records: they are never wrong, and are persisted with the next append or seal.

use super::harness::{OPTIONS, TestWal, entry, id};
use crate::operation::LogChange;
use crate::options::WalOptions;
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

/// Returns a log in which each of these groups has a committed entry, and no commit record yet.
fn log_with_commits(disk: &FaultyDisk, groups: u32, segment_bytes: u64) -> TestWal {
    let mut wal = TestWal::open_with(disk, WalOptions { segment_bytes, ..OPTIONS }).unwrap();
    for group in 0..groups {
        wal.append(group, vec![entry(0, 1)]);
    }
    assert!(wal.flush());

    for view in wal.memory.lock().view.groups.values_mut() {
        view.committed = Some(id(0, 1));
    }
    wal
}

#[test]
fn log_without_a_batch_writes_no_seal() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    let operations = disk.operations();
    wal.writer.seal(&wal.memory).complete();
    assert_eq!(disk.operations(), operations);
}

#[test]
fn seal_persists_the_commits_of_all_groups() {
    let disk = FaultyDisk::default();
    let mut wal = log_with_commits(&disk, 100, 64 << 10);
    wal.writer.seal(&wal.memory).complete();

    let wal = TestWal::open(&disk.after_kill()).unwrap();
    assert_eq!(
        wal.memory.lock().index.groups().values().filter(|group| group.committed().is_some()).count(),
        100
    );
}

/// A write beyond the preallocated blocks would fail the log.
#[test]
fn seal_on_a_full_disk_writes_only_what_fits_into_the_segment() {
    for (votes, vote_bytes) in (0..25).flat_map(|votes| [1, 9, 17, 25].map(|bytes| (votes, bytes))) {
        let disk = FaultyDisk::default();
        disk.set_capacity(Some(OPTIONS.segment_bytes as usize));
        let mut wal = log_with_commits(&disk, 20, OPTIONS.segment_bytes);

        // Votes may use the reserve, so the last cases leave no space for the seal at all.
        for _ in 0..votes {
            wal.change(LogChange::Vote { group: 99, vote: vec![1; vote_bytes].into() }).unwrap();
            wal.flush();
        }
        wal.writer.seal(&wal.memory).complete();
        assert!(wal.memory.lock().failure.is_none(), "{votes} votes of {vote_bytes} bytes");
    }
}
