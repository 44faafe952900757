//! Tests of WAL disk usage: purged segments are removed, and a lagging group does not pin any.
//!
//! With the harness's `OPTIONS`, a segment fits about nine of these tests' entries, and compaction begins
//! above three segments. An entry is *live* until it is purged or truncated, and *dead* afterwards.

use std::time::Duration;

use quorate_primitives::GroupId;

use super::corruption::batches;
use super::harness::{OPTIONS, TestWal, entry, id};
use crate::SpaceLimits;
use crate::disk::Disk as _;
use crate::disk_full::reserve;
use crate::frame::segment_name;
use crate::operation::LogChange;
use crate::options::{RELOCATED_BYTES_PER_BATCH, WalOptions};
use crate::testing::FaultyDisk;

/// The number of files in a log's directory that are neither segments nor spares.
const END_RECORDS: usize = 1;

fn write(wal: &mut TestWal, group: GroupId, indexes: std::ops::Range<u64>) {
    for index in indexes {
        wal.append(group, vec![entry(index, 100)]);
        assert!(wal.flush());
    }
}

fn purge(wal: &mut TestWal, group: GroupId, index: u64) {
    wal.change(LogChange::Purge { group, upto: id(index, 1) }).unwrap();
    assert!(wal.flush());
}

#[test]
fn purged_segments_are_removed() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 1, 0..100);
    assert!(wal.segments() > 8);
    purge(&mut wal, 1, 98);
    assert!(wal.segments() <= 2, "{}", wal.segments());
    assert_eq!(TestWal::open(&disk).unwrap().read(1).unwrap().len(), 1);
}

#[test]
fn lagging_group_does_not_pin_segments() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 2, 0..3);
    for round in 0..50 {
        write(&mut wal, 1, round * 10..round * 10 + 10);
        purge(&mut wal, 1, round * 10 + 9);
        assert!(wal.segments() <= OPTIONS.segments_max + 1, "round {round}: {}", wal.segments());
    }
    assert!(wal.memory.lock().stats.relocated_bytes > 0);
    let lagging: Vec<_> = (0..3).map(|index| entry(index, 100)).collect();
    assert_eq!(wal.read(2).unwrap(), lagging);
    assert_eq!(TestWal::open(&disk).unwrap().read(2).unwrap(), lagging);
}

/// Returns a long log whose only live entries are a few of group 2, spread over several segments.
fn nearly_dead(disk: &FaultyDisk) -> TestWal {
    let mut wal = TestWal::open(disk).unwrap();
    for round in 0..4 {
        write(&mut wal, 1, round * 50..round * 50 + 5);
        write(&mut wal, 2, round..round + 1);
        write(&mut wal, 1, round * 50 + 5..round * 50 + 50);
    }
    purge(&mut wal, 1, 199);
    assert!(wal.segments() > 4 * OPTIONS.segments_max, "{}", wal.segments());
    wal
}

#[test]
fn idle_compaction_frees_segments_and_is_crash_safe() {
    let disk = FaultyDisk::default();
    let mut wal = nearly_dead(&disk);
    let state = wal.state();
    while wal.compact() {
        assert_eq!(TestWal::open(&disk.after_kill()).unwrap().state(), state);
    }
    assert!(wal.segments() <= OPTIONS.segments_max, "{}", wal.segments());
    assert_eq!(wal.state(), state);
}

#[test]
fn entries_truncated_during_compaction_stay_removed() {
    let disk = FaultyDisk::default();
    let mut wal = nearly_dead(&disk);
    wal.change(LogChange::Truncate { group: 2, from: 1 }).unwrap();
    wal.append(2, vec![entry(1, 7)]);
    while wal.compact() {}
    assert!(wal.flush());
    assert_eq!(TestWal::open(&disk).unwrap().read(2).unwrap(), [entry(0, 100), entry(1, 7)]);
}

/// No two of these entries fit into a segment, so the log is half empty however often they are moved.
#[test]
fn idle_compaction_skips_entries_that_cannot_be_packed_tighter() {
    let mut wal = TestWal::open(&FaultyDisk::default()).unwrap();
    for index in 0..10 {
        wal.append(1, vec![entry(index, 880)]);
        assert!(wal.flush());
    }
    assert!(wal.segments() > OPTIONS.segments_max);
    assert!(!wal.compact());
}

/// More than a quarter of the oldest segment is the lagging group's, but most of the log is dead.
#[test]
fn lagging_group_with_a_dense_segment_does_not_pin_segments() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 2, 0..10);
    for round in 0..100 {
        write(&mut wal, 1, round * 10..round * 10 + 10);
        purge(&mut wal, 1, round * 10 + 9);
    }
    assert!(wal.segments() <= OPTIONS.segments_max + 2, "{}", wal.segments());
    assert_eq!(TestWal::open(&disk).unwrap().read(2).unwrap().len(), 10);
}

/// The limit is twice the live bytes, plus `segments_max` segments, plus three more: the active one, the
/// preallocated one and the one being compacted.
#[test]
fn disk_usage_is_bounded_by_settings_and_live_bytes() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 2, 0..40);
    for round in 0..100 {
        write(&mut wal, 1, round * 10..round * 10 + 10);
        purge(&mut wal, 1, round * 10 + 9);
        let live = 2 * wal.memory.lock().index.live().total();
        let limit = OPTIONS.segment_bytes * (OPTIONS.segments_max as u64 + 3) + live;
        assert!(disk.used() as u64 <= limit, "round {round}: {} of {limit}", disk.used());
    }
}

#[test]
fn segments_are_recycled() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    for round in 0..100 {
        write(&mut wal, 1, round * 5..round * 5 + 5);
        purge(&mut wal, 1, round * 5 + 4);
    }

    // The log has begun many segments, but has created only a few files for them.
    assert!(wal.supply.prepared() > 30);
    let segments_created = disk.files_created() - END_RECORDS;
    assert!(segments_created <= OPTIONS.segments_max, "{segments_created}");
    let wal = TestWal::open(&disk).unwrap();
    assert!(wal.read(1).unwrap().is_empty());
}

/// A group that writes occasionally has an entry in every segment, so the log stays at `segments_max`.
#[test]
fn segments_are_recycled_at_the_segment_limit() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    for round in 0..100 {
        write(&mut wal, 2, round..round + 1);
        write(&mut wal, 1, round * 5..round * 5 + 5);
        purge(&mut wal, 1, round * 5 + 4);
        purge(&mut wal, 2, round.saturating_sub(8));
    }
    assert!(wal.supply.prepared() > 30);
    assert!(disk.files_created() <= OPTIONS.segments_max + 3, "{}", disk.files_created());
}

/// Entries that a reader has located stay readable, even after their segment is retired.
#[test]
fn segment_is_not_recycled_while_being_read() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open_with(&disk, WalOptions { cache_bytes: 0, ..OPTIONS }).unwrap();
    write(&mut wal, 1, 0..5);
    let locations = wal.memory.lock().find(1, 0, 5, u64::MAX).unwrap();
    for round in 1..50 {
        write(&mut wal, 1, round * 5..round * 5 + 5);
        purge(&mut wal, 1, round * 5 + 4);
    }
    for (index, location) in locations.into_iter().enumerate() {
        assert_eq!(location.load().unwrap(), entry(index as u64, 100));
    }
}

#[test]
fn votes_outlive_every_segment_they_were_written_to() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.change(LogChange::Vote { group: 7, vote: vec![1, 2, 3].into() }).unwrap();
    for round in 0..20 {
        write(&mut wal, 1, round * 10..round * 10 + 10);
        purge(&mut wal, 1, round * 10 + 9);
    }
    let wal = TestWal::open(&disk).unwrap();
    let memory = wal.memory.lock();
    assert!(!memory.files.contains_key(&1));
    assert_eq!(memory.index.groups()[&7].vote.as_deref(), Some(&[1, 2, 3][..]));
}

#[test]
fn a_batch_larger_than_a_segment_gets_a_larger_one() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 1, 0..2);
    wal.append(1, vec![entry(2, 10_000)]);
    assert!(wal.flush());
    write(&mut wal, 1, 3..5);
    assert_eq!(TestWal::open(&disk).unwrap().read(1).unwrap(), wal.read(1).unwrap());
}

#[test]
fn purged_segments_are_reused_up_to_a_limit() {
    let disk = FaultyDisk::default();
    let files = || disk.list().unwrap().len();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.supply.limit_space(SpaceLimits { spare_bytes: u64::MAX, ..SpaceLimits::default() });
    write(&mut wal, 1, 0..200);
    let peak = files();
    purge(&mut wal, 1, 199);
    write(&mut wal, 1, 200..300);
    assert_eq!(files(), peak, "the log grows into its old segments");
    wal.supply.limit_space(SpaceLimits::default());
    purge(&mut wal, 1, 299);
    assert!(files() < peak / 2, "{} of {peak}", files());
}

/// Does what `SharedLog::shrink` requests: moves the live entries to new files and removes the old ones.
fn shrink(wal: &mut TestWal) {
    wal.memory.lock().shrink_requested = true;
    while wal.compact() {}
}

#[test]
fn shrinking_replaces_every_file_and_keeps_the_live_entries() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.supply.limit_space(SpaceLimits { spare_bytes: u64::MAX, ..SpaceLimits::default() });
    write(&mut wal, 2, 0..2);
    write(&mut wal, 1, 0..200);
    purge(&mut wal, 1, 199);
    let created = disk.files_created();
    let state = wal.state();
    shrink(&mut wal);

    // The two new files are the active segment and the preallocated one.
    assert_eq!((disk.list().unwrap().len(), disk.files_created()), (2 + END_RECORDS, created + 2));
    assert_eq!(TestWal::open(&disk).unwrap().state(), state);
}

#[test]
fn log_that_is_mostly_live_does_not_shrink() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 1, 0..100);
    let files = disk.list().unwrap();
    shrink(&mut wal);
    assert_eq!(disk.list().unwrap(), files);
}

fn has_shrink_step(wal: &TestWal) -> bool {
    wal.writer.has_shrink_step(&wal.memory.lock())
}

/// This log is neither long nor has it a sparse oldest segment, so only the shrinking moves its entries. More
/// than a quarter of it is live after the first of them have been moved.
#[test]
fn shrinking_continues_until_all_old_files_are_gone_and_then_ends() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open_with(&disk, WalOptions { segments_max: 100, ..OPTIONS }).unwrap();
    for round in 0..8 {
        write(&mut wal, 2, round * 4..round * 4 + 4);
        write(&mut wal, 1, round * 8..round * 8 + 8);
    }
    purge(&mut wal, 1, 63);
    let last_old_segment = *wal.memory.lock().files.keys().last().unwrap();
    shrink(&mut wal);
    assert_eq!(wal.memory.lock().files.keys().next(), Some(&(last_old_segment + 1)));

    let relocated_bytes = wal.memory.lock().stats.relocated_bytes;
    write(&mut wal, 1, 64..100);
    assert_eq!(wal.memory.lock().stats.relocated_bytes, relocated_bytes);
}

/// The writer's thread does not sleep while it has such a step.
#[test]
fn log_has_a_shrink_step_only_if_the_step_can_run() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    write(&mut wal, 1, 0..1);
    assert!(!has_shrink_step(&wal));

    shrink(&mut wal);
    wal.writer.retry(&wal.memory);
    assert!(!has_shrink_step(&wal), "the shrinking has ended");

    wal.memory.lock().shrink_requested = true;
    assert!(has_shrink_step(&wal));

    disk.set_capacity(Some(disk.used()));
    wal.append(1, vec![entry(1, 10_000)]);
    assert!(!wal.flush() && !has_shrink_step(&wal), "an append is stalled");
}

#[test]
fn idle_compaction_frees_segments_although_the_live_entries_fill_several() {
    let mut wal = TestWal::open(&FaultyDisk::default()).unwrap();
    for round in 0..40 {
        write(&mut wal, 2, round..round + 1);
        write(&mut wal, 1, round * 9..round * 9 + 9);
    }
    purge(&mut wal, 1, 359);
    let segments = wal.segments();

    while wal.compact() {}
    assert!(wal.segments() < segments / 2, "{} of {segments}", wal.segments());
}

/// The writer's thread does not sleep while compaction continues.
#[test]
fn idle_compaction_ends_if_a_partly_moved_segment_is_purged() {
    let options = WalOptions { segment_bytes: 8 * RELOCATED_BYTES_PER_BATCH, segments_max: 2, ..OPTIONS };
    let mut wal = TestWal::open_with(&FaultyDisk::default(), options).unwrap();

    // A batch relocates only one of these entries, and seven of them fill a segment.
    for (group, count) in [(2, 4), (1, 24)] {
        for index in 0..count {
            wal.append(group, vec![entry(index, RELOCATED_BYTES_PER_BATCH as usize - 100)]);
            assert!(wal.flush());
        }
    }
    purge(&mut wal, 1, 23);
    assert!(wal.compact());

    purge(&mut wal, 2, 3);
    assert!(!wal.compact());
}

/// Each new segment begins with a checkpoint, which grows with the groups and with their deferred appends.
#[test]
fn append_of_any_size_leaves_the_reserve_free_however_many_groups_there_are() {
    let options = WalOptions { segments_max: 100, sync_within: Duration::MAX, ..OPTIONS };
    for groups in [0, 5, 40] {
        let disk = FaultyDisk::default();
        let mut wal = TestWal::open_with(&disk, options).unwrap();
        for group in 2..2 + groups {
            wal.change(LogChange::Vote { group, vote: vec![1; 20].into() }).unwrap();
            for index in 0..2 {
                wal.change(LogChange::Append { group, entries: vec![entry(index, 1)], deferred: true })
                    .unwrap();
                assert!(wal.flush());
                wal.memory.lock().view.groups.get_mut(&group).unwrap().committed = Some(id(index, 1));
            }
            purge(&mut wal, group, 0);
        }

        for (index, len) in (0..4_000).step_by(8).enumerate() {
            // A checkpoint clears the markers of deferred appends, so each case needs new ones.
            for group in 2..2 + groups {
                let entries = vec![entry(index as u64 + 2, 1)];
                wal.change(LogChange::Append { group, entries, deferred: true }).unwrap();
            }
            assert!(wal.flush());

            wal.append(1, vec![entry(index as u64, len)]);
            assert!(wal.flush());

            let segment = *wal.memory.lock().files.keys().last().unwrap();
            let &(_, end) = batches(&disk, segment).last().unwrap();
            let free_bytes = disk.bytes(&segment_name(segment)).len() - end;
            assert!(free_bytes as u64 >= reserve(options.segment_bytes), "{groups} groups, {len} bytes");
        }
    }
}
