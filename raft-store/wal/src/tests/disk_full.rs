//! WAL disk-full tests: nothing fails, only durable writes are acknowledged, votes and purges are still
//! written, and writing resumes automatically once space is free.
//!
//! An operation that waits for space is *stalled*. Several tests flush twice after a purge: the first flush
//! writes the purge and frees a segment, and the second writes the stalled appends.

use std::sync::Arc;

use quorate_primitives::power_loss::TestRng;

use super::crash::run_count;
use super::harness::{Model, ModelRun, OPTIONS, TestWal, entry, id};
use crate::operation::LogChange;
use crate::testing::{Fault, FaultyDisk};
use crate::{Disk as _, SharedLog, SpaceLimits, WalError, WalOptions};

const SEGMENT: usize = OPTIONS.segment_bytes as usize;

/// Appends to group 1, one entry per flush, until an entry is not acknowledged. Returns how many were.
fn fill(wal: &mut TestWal) -> u64 {
    for index in 0.. {
        wal.append(1, vec![entry(index, 100)]);
        if !wal.flush() {
            return index;
        }
    }
    unreachable!("the disk eventually fills up")
}

/// Returns a disk with space for this many segments, a log that has filled it, and the number of
/// acknowledged entries. The next append of group 1 is stalled.
fn full_wal(segments: usize) -> (FaultyDisk, TestWal, u64) {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(segments * SEGMENT));
    let mut wal = TestWal::open(&disk).unwrap();
    let acknowledged = fill(&mut wal);
    (disk, wal, acknowledged)
}

fn vote(group: u32, vote: u8) -> LogChange {
    LogChange::Vote { group, vote: vec![vote].into() }
}

fn stored_vote(wal: &TestWal, group: u32) -> Option<Vec<u8>> {
    wal.memory.lock().index.groups().get(&group)?.vote.as_ref().map(|vote| vote.to_vec())
}

#[test]
fn disk_full_is_reported_one_segment_early_with_missing_bytes() {
    let disk = FaultyDisk::default();

    // The first segment and the preallocated second one fit, but the third does not.
    disk.set_capacity(Some(3 * SEGMENT - 100));
    let mut wal = TestWal::open(&disk).unwrap();
    assert_eq!(wal.supply.full(), None);
    let mut index = 0;
    while wal.supply.full().is_none() {
        wal.append(1, vec![entry(index, 100)]);
        assert!(wal.flush());
        index += 1;
    }
    let reason = wal.supply.full().unwrap();
    assert!(reason.contains("needs 2048 bytes, 1948 are free, 100 are missing"), "{reason}");

    // The log has only just begun its second segment, which has space for these entries.
    for more in 0..8 {
        wal.append(1, vec![entry(index + more, 100)]);
        assert!(wal.flush(), "entry {more} after the disk was reported full");
    }
}

#[test]
fn appends_stall_while_votes_are_still_written() {
    let (disk, mut wal, acknowledged) = full_wal(3);
    assert!(wal.memory.lock().failure.is_none());
    wal.change(vote(7, 1)).unwrap();
    assert!(!wal.flush(), "the append still waits");
    assert_eq!(stored_vote(&wal, 7), Some(vec![1]));
    let after = TestWal::open(&disk.crash(&mut TestRng(1))).unwrap();
    assert_eq!(after.read(1).unwrap().len() as u64, acknowledged);
    assert_eq!(stored_vote(&after, 7), Some(vec![1]));
}

/// Appends never use a segment's reserve, so votes still fit even if they are larger than the stalled append.
#[test]
fn appends_leave_space_for_votes() {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(2 * SEGMENT));
    let mut wal = TestWal::open(&disk).unwrap();
    for index in 0.. {
        // Entries without a payload fill the segment as far as appends may.
        wal.append(1, vec![entry(index, 0)]);
        if !wal.flush() {
            break;
        }
    }
    for group in [7, 8] {
        wal.change(LogChange::Vote { group, vote: vec![1; 40].into() }).unwrap();
        wal.flush();
        assert_eq!(stored_vote(&wal, group), Some(vec![1; 40]));
    }
}

/// A vote must not become durable before entries that its group enqueued earlier.
#[test]
fn vote_does_not_bypass_its_own_group() {
    let (_, mut wal, _) = full_wal(3);
    wal.change(vote(1, 9)).unwrap();
    wal.flush();
    assert_eq!(stored_vote(&wal, 1), None);
}

#[test]
fn purge_frees_space_for_stalled_appends() {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(4 * SEGMENT));
    let mut wal = TestWal::open(&disk).unwrap();
    for index in 0..10 {
        wal.append(2, vec![entry(index, 100)]);
        assert!(wal.flush());
    }
    let acknowledged = fill(&mut wal);
    wal.change(LogChange::Purge { group: 2, upto: id(9, 1) }).unwrap();
    wal.flush();
    assert!(wal.flush(), "group 2's segment is recycled");
    assert_eq!(wal.supply.full().is_some(), disk.used() + SEGMENT > 4 * SEGMENT);
    let after = TestWal::open(&disk.crash(&mut TestRng(1))).unwrap();
    assert_eq!(after.read(1).unwrap().len() as u64, acknowledged + 1);
    assert!(after.read(2).unwrap().is_empty());
}

fn purged(wal: &TestWal, group: u32) -> Option<u64> {
    wal.memory.lock().index.groups().get(&group)?.purged.map(|id| id.index)
}

#[test]
fn purge_frees_space_for_its_own_stalled_group() {
    let (disk, mut wal, acknowledged) = full_wal(3);
    wal.append(1, vec![entry(acknowledged + 1, 100)]);
    wal.change(LogChange::Purge { group: 1, upto: id(acknowledged - 1, 1) }).unwrap();
    wal.flush();
    assert_eq!(purged(&wal, 1), Some(acknowledged - 1), "the purge bypassed the appends");
    assert!(wal.flush(), "the purged segment is recycled");
    let both = [entry(acknowledged, 100), entry(acknowledged + 1, 100)];
    assert_eq!(wal.read(1).unwrap(), both);
    assert_eq!(TestWal::open(&disk.crash(&mut TestRng(1))).unwrap().read(1).unwrap(), both);
}

#[test]
fn purge_bypasses_only_appends_that_it_does_not_cover() {
    let (_, mut wal, acknowledged) = full_wal(3);

    // An empty append has no index, and must not hide that of the stalled entry, which is `acknowledged`.
    wal.append(1, vec![]);
    wal.change(LogChange::Purge { group: 1, upto: id(acknowledged, 1) }).unwrap();
    wal.flush();
    assert_eq!(purged(&wal, 1), None, "the append that waits is purged by it");
    let (_, mut wal, acknowledged) = full_wal(3);
    wal.change(LogChange::Truncate { group: 1, from: acknowledged - 2 }).unwrap();
    wal.change(LogChange::Purge { group: 1, upto: id(acknowledged - 1, 1) }).unwrap();
    wal.flush();
    assert_eq!(purged(&wal, 1), None, "a truncation waits");
}

#[test]
fn writes_resume_when_disk_space_is_freed() {
    let (disk, mut wal, acknowledged) = full_wal(3);
    disk.set_capacity(Some(6 * SEGMENT));
    assert!(wal.flush());
    assert_eq!(wal.supply.full(), None);
    assert_eq!(wal.read(1).unwrap().len() as u64, acknowledged + 1);
}

#[test]
fn a_batch_larger_than_a_segment_waits_for_a_larger_one() {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(3 * SEGMENT));
    let mut wal = TestWal::open(&disk).unwrap();
    wal.append(1, vec![entry(0, 3 * SEGMENT)]);
    assert!(!wal.flush());
    wal.change(vote(2, 1)).unwrap();
    wal.flush();
    assert_eq!(stored_vote(&wal, 2), Some(vec![1]));
    assert!(wal.supply.full().is_some());
    let after = TestWal::open(&disk.crash(&mut TestRng(3))).unwrap();
    assert!(after.read(1).unwrap().is_empty());
    disk.set_capacity(None);
    assert!(wal.flush());
    wal.append(1, vec![entry(1, 10)]);
    assert!(wal.flush());
    assert_eq!(TestWal::open(&disk).unwrap().read(1).unwrap(), [entry(0, 3 * SEGMENT), entry(1, 10)]);
}

/// The next segment was already preallocated, and recovery must not remove it.
#[test]
fn restart_on_full_disk_keeps_the_preallocated_segment() {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(2 * SEGMENT));
    drop(TestWal::open(&disk).unwrap());
    let disk = disk.crash(&mut TestRng(2));
    disk.set_capacity(Some(SEGMENT));
    let mut wal = TestWal::open(&disk).unwrap();
    assert_eq!(wal.supply.full(), None);

    // A batch takes more than 150 bytes, so this many entries cannot have fitted into one segment.
    assert!(fill(&mut wal) > SEGMENT as u64 / 150);
}

/// Random operations on a disk that is full intermittently, followed by a power loss.
#[test]
fn nothing_is_lost_on_a_disk_that_fills_up_and_empties() {
    for seed in 1..=u64::from(run_count(40)) {
        let mut rng = TestRng(seed);
        let disk = FaultyDisk::default();
        let mut run = ModelRun::begin(&disk, [&Model::default(); 2]).unwrap();
        for round in 0..6 {
            disk.set_capacity((round % 2 == 0).then(|| disk.used() + rng.below(SEGMENT as u64) as usize));
            run.run_steps(60, &mut rng);
            assert!(run.wal.memory.lock().failure.is_none(), "seed {seed}");
        }
        disk.set_capacity(None);
        disk.fault_at(rng.below(60), Fault::PowerLoss);
        run.run_steps(100, &mut rng);
        run.check_after_crash(&disk.crash(&mut rng));
    }
}

/// A failed write to the active segment is different: the state on disk is then unknown.
#[test]
fn enospc_on_the_active_segment_fails_the_log() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    disk.fault_at(0, Fault::Fail(std::io::ErrorKind::StorageFull));
    wal.append(1, vec![entry(0, 10)]);
    assert!(!wal.flush());
    let reason = wal.memory.lock().failure.as_ref().unwrap().to_wal().to_string();
    assert!(reason.contains("writing 96 bytes at byte 32 of 00000000000000000001.wal"), "{reason}");
}

const SHARED: WalOptions = WalOptions { segment_bytes: 8 << 10, queue_bytes: 64 << 10, ..OPTIONS };

fn append(log: &SharedLog, index: u64) -> tokio::sync::oneshot::Receiver<std::io::Result<()>> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let log = log.clone();
    tokio::spawn(async move {
        let done = Box::new(move |result| drop(sender.send(result)));
        log.append(1, vec![entry(index, 1000)], done).await.unwrap();
    });
    receiver
}

/// With real threads, appends wait but votes do not, and the appends resume automatically once space is free.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_wait_until_space_is_free() {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(3 * SHARED.segment_bytes as usize));
    let log = SharedLog::open_on(Arc::new(disk.clone()), SHARED).unwrap();
    let mut index = 0;
    let waiting = loop {
        let mut receiver = append(&log, index);
        index += 1;
        // Once a vote queued after the append is durable, the append has either been written or stalled.
        while log.bounds(1).unwrap().last.is_none_or(|last| last.index + 1 < index) {
            tokio::task::yield_now().await;
        }
        log.save_vote(2, vec![1].into()).await.unwrap();
        // An append also stalls until the next segment has been attempted. More votes meanwhile would use up
        // the segment's reserve, and then wait for space too.
        let mut is_written = receiver.try_recv().is_ok();
        while !is_written && log.full().is_none() {
            tokio::task::yield_now().await;
            is_written = receiver.try_recv().is_ok();
        }
        if !is_written {
            break receiver;
        }
    };
    assert!(log.health().is_ok());
    disk.set_capacity(None);
    waiting.await.unwrap().unwrap();
    while log.full().is_some() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_a_full_log_reports_unwritten_operations() {
    let disk = FaultyDisk::default();
    disk.set_capacity(Some(2 * SHARED.segment_bytes as usize));
    let log = SharedLog::open_on(Arc::new(disk.clone()), SHARED).unwrap();
    let receivers: Vec<_> = (0..1).map(|index| append(&log, index)).collect();
    for receiver in receivers {
        receiver.await.unwrap().unwrap();
    }

    // This entry is larger than the whole disk, so it is still stalled when the log closes.
    let large = entry(1, 50_000);
    let (sender, receiver) = tokio::sync::oneshot::channel();
    log.append(1, vec![large], Box::new(move |result| drop(sender.send(result)))).await.unwrap();
    let closing = log.clone();
    let closed = quorate_primitives::blocking::run(move || closing.close()).await.unwrap();
    assert!(matches!(closed, Err(WalError::Full(_))), "{closed:?}");
    assert_eq!(receiver.await.unwrap().unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    drop(log);
    let log = SharedLog::open_on(Arc::new(disk.after_kill()), SHARED).unwrap();
    assert_eq!(log.group_stats(1).entries, 1);
}

/// Returns a log that has stalled at its space limit while the disk has space for `free_segments` more
/// segments, and the number of its acknowledged entries.
fn wal_at_its_limit(
    disk: &FaultyDisk,
    free_segments: usize,
    before: impl FnOnce(&mut TestWal),
) -> (TestWal, u64) {
    disk.set_capacity(Some((3 + free_segments) * SEGMENT + 3 * SEGMENT / 2));
    let mut wal = TestWal::open(disk).unwrap();
    before(&mut wal);
    wal.supply.limit_space(kept_free(free_segments + 1));
    let acknowledged = fill(&mut wal);
    assert!(wal.supply.is_at_limit() && wal.supply.full().is_none());
    assert!(disk.free_bytes().unwrap() >= (free_segments * SEGMENT) as u64);
    (wal, acknowledged)
}

fn kept_free(segments: usize) -> SpaceLimits {
    SpaceLimits { kept_free_bytes: (segments * SEGMENT) as u64, ..SpaceLimits::default() }
}

#[test]
fn log_leaves_the_space_for_a_snapshot_until_it_is_purged() {
    let disk = FaultyDisk::default();
    let (mut wal, acknowledged) = wal_at_its_limit(&disk, 10, |_| ());

    // Each new segment has raised the space that the log keeps free. Restoring the original limit does not
    // suffice to resume the appends.
    wal.supply.limit_space(kept_free(11));
    assert!(!wal.flush());
    wal.change(LogChange::Purge { group: 1, upto: id(acknowledged - 1, 1) }).unwrap();
    wal.flush();
    assert!(wal.flush());
}

#[test]
fn entry_of_an_idle_group_does_not_keep_a_stalled_log_from_shrinking() {
    let disk = FaultyDisk::default();
    let (mut wal, acknowledged) = wal_at_its_limit(&disk, 10, |wal| wal.append(2, vec![entry(0, 1)]));
    wal.supply.limit_space(kept_free(11));
    wal.change(LogChange::Purge { group: 1, upto: id(acknowledged - 1, 1) }).unwrap();
    wal.flush();
    assert!(wal.flush());
    assert_eq!(TestWal::open(&disk.crash(&mut TestRng(1))).unwrap().read(2).unwrap(), [entry(0, 1)]);
}

#[test]
fn vote_behind_a_stalled_append_uses_the_space_that_is_kept_free() {
    let disk = FaultyDisk::default();
    let (mut wal, _) = wal_at_its_limit(&disk, 10, |_| ());
    wal.change(vote(1, 9)).unwrap();

    // The first flush finds the vote stalled, and permits the next segment to exceed the limit.
    wal.flush();
    assert!(wal.flush());
    assert_eq!(stored_vote(&wal, 1), Some(vec![9]));
}

/// A group that waits for capacity in the queue could not take the snapshot that frees disk space.
#[test]
fn stalled_append_releases_its_queue_capacity_once() {
    let (disk, mut wal, acknowledged) = full_wal(3);
    let append = LogChange::Append { group: 1, entries: vec![entry(acknowledged + 1, 100)], deferred: false };
    let cost = append.cost();
    wal.change(append).unwrap();
    assert_eq!(wal.flush_and_count_released(), cost);

    disk.set_capacity(None);
    assert_eq!(wal.flush_and_count_released(), 0);
    assert!(wal.memory.lock().waiting.is_empty());
}

/// No later operation may come to repeat the update, because all groups may be waiting for space.
#[test]
fn purge_frees_space_even_if_the_end_record_first_finds_the_disk_full() {
    let (disk, mut wal, acknowledged) = full_wal(3);
    let before = disk.operations();
    wal.flush();
    let attempt_operations = disk.operations() - before;

    // The next flush also begins with an attempt to create a segment. It then writes and syncs the purge, and
    // the operation after that renames the end record.
    wal.change(LogChange::Purge { group: 1, upto: id(acknowledged - 1, 1) }).unwrap();
    disk.fault_at(attempt_operations + 2, Fault::Fail(std::io::ErrorKind::StorageFull));
    wal.flush();
    assert!(wal.flush(), "the purged segments were never released");
}

/// Stalls the log with an append that is larger than its disk.
fn stall(wal: &mut TestWal, disk: &FaultyDisk) {
    disk.set_capacity(Some(disk.used()));
    wal.append(3, vec![entry(0, 20 * SEGMENT)]);
    assert!(!wal.flush() && wal.supply.full().is_some());
}

fn write(wal: &mut TestWal, group: u32, indexes: std::ops::Range<u64>) {
    for index in indexes {
        wal.append(group, vec![entry(index, 100)]);
        assert!(wal.flush());
    }
}

fn purge(wal: &mut TestWal, group: u32, index: u64) {
    wal.change(LogChange::Purge { group, upto: id(index, 1) }).unwrap();
    assert!(wal.flush());
}

fn has_relocated(wal: &TestWal) -> bool {
    wal.memory.lock().stats.relocated_bytes > 0
}

#[test]
fn stalled_log_does_not_relocate_within_its_only_segment() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 1, 0..1);
    stall(&mut wal, &disk);
    assert!(!has_relocated(&wal));
}

#[test]
fn relocation_on_a_full_disk_leaves_space_for_a_vote() {
    let mut relocated = Vec::new();

    // The idle group's entry ranges from one that fits easily to one that exceeds the free space.
    for len in (0..800).step_by(16) {
        let disk = FaultyDisk::default();
        let mut wal = TestWal::open(&disk).unwrap();
        wal.append(2, vec![entry(0, len)]);
        write(&mut wal, 1, 0..1);
        wal.append(1, vec![entry(1, 3 * SEGMENT / 4)]);
        assert!(wal.flush());
        purge(&mut wal, 1, 1);
        assert_eq!(wal.segments(), 2);

        stall(&mut wal, &disk);
        relocated.push(has_relocated(&wal));
        wal.change(vote(7, 1)).unwrap();
        wal.flush();
        assert_eq!(stored_vote(&wal, 7), Some(vec![1]), "after an entry of {len} bytes");
    }
    assert!(relocated.contains(&true) && relocated.contains(&false), "{relocated:?}");
}

/// Returns a log that begins with some entries of the idle group 2. Its disk has space for eight segments,
/// and compaction begins only with the last of them.
fn log_with_idle_group(disk: &FaultyDisk, idle_entries: u64) -> TestWal {
    disk.set_capacity(Some(8 * SEGMENT));
    let mut wal = TestWal::open_with(disk, WalOptions { segments_max: 7, ..OPTIONS }).unwrap();
    write(&mut wal, 2, 0..idle_entries);
    wal
}

/// Returns such a log on a disk that is full, although the active segment has space. Only the idle group has
/// live entries.
fn pinned_log_on_a_full_disk(disk: &FaultyDisk, idle_entries: u64) -> TestWal {
    let mut wal = log_with_idle_group(disk, idle_entries);
    let mut next = 0;
    while wal.supply.full().is_none() {
        write(&mut wal, 1, next..next + 1);
        next += 1;
    }
    purge(&mut wal, 1, next - 1);
    assert!(!has_relocated(&wal));
    wal
}

/// A copy of many entries would use up the space that is left for appends.
#[test]
fn only_a_sparse_segment_is_compacted_while_the_disk_is_full() {
    let mut sparse = pinned_log_on_a_full_disk(&FaultyDisk::default(), 1);
    while sparse.compact() {}
    assert_eq!(sparse.segments(), 1);

    let disk = FaultyDisk::default();
    let mut dense = pinned_log_on_a_full_disk(&disk, 5);
    while dense.compact() {}
    assert!(!has_relocated(&dense));

    disk.set_capacity(None);
    dense.writer.retry(&dense.memory);
    while dense.compact() {}
    assert_eq!(dense.segments(), 1);
}

#[test]
fn stalled_appends_do_not_wait_for_the_space_that_compaction_needs() {
    let disk = FaultyDisk::default();
    let mut wal = log_with_idle_group(&disk, 3);
    let acknowledged = fill(&mut wal);
    wal.append(3, vec![entry(0, 1100)]);

    // The purge makes the oldest segment sparse, but its live entries do not fit into the reserve.
    wal.change(LogChange::Purge { group: 1, upto: id(acknowledged - 1, 1) }).unwrap();
    assert!(!wal.flush() && !has_relocated(&wal));

    // One more segment has space for the stalled appends, but not for those entries too.
    disk.set_capacity(Some(9 * SEGMENT));
    assert!(wal.flush());
}

#[test]
fn shrinking_pauses_while_the_disk_is_full() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 2, 0..5);
    write(&mut wal, 1, 0..16);
    purge(&mut wal, 1, 15);

    // The log moves to its preallocated segment, and then finds no space for another one.
    disk.set_capacity(Some(disk.used()));
    wal.memory.lock().shrink_requested = true;
    while wal.compact() {}
    assert!(wal.supply.full().is_some() && !has_relocated(&wal));

    disk.set_capacity(None);
    wal.writer.retry(&wal.memory);
    while wal.compact() {}
    assert_eq!(wal.segments(), 1);
}
