//! Space: purged segments go, and a group that lags keeps none.

use super::harness::{OPTIONS, Rig, entry, id};
use quorate_base::GroupId;
use crate::state::LogChange;
use crate::options::WalOptions;
use crate::testing::FaultyDisk;

fn write(rig: &mut Rig, group: GroupId, indexes: std::ops::Range<u64>) {
    for index in indexes {
        rig.append(group, vec![entry(index, 100)]);
        assert!(rig.flush());
    }
}

fn purge(rig: &mut Rig, group: GroupId, index: u64) {
    rig.change(LogChange::Purge { group, upto: id(index, 1) }).unwrap();
    assert!(rig.flush());
}

#[test]
fn purged_segments_are_removed() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    write(&mut rig, 1, 0..100);
    assert!(rig.segments() > 8);
    purge(&mut rig, 1, 98);
    assert!(rig.segments() <= 2, "{}", rig.segments());
    assert_eq!(Rig::open(&disk).unwrap().read(1).unwrap().len(), 1);
}

#[test]
fn a_lagging_group_does_not_hold_the_disk() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    write(&mut rig, 2, 0..3);
    for round in 0..50 {
        write(&mut rig, 1, round * 10..round * 10 + 10);
        purge(&mut rig, 1, round * 10 + 9);
        assert!(rig.segments() <= OPTIONS.segments_max + 1, "round {round}: {}", rig.segments());
    }
    assert!(rig.memory.lock().stats.relocated_bytes > 0);
    let lagging: Vec<_> = (0..3).map(|index| entry(index, 100)).collect();
    assert_eq!(rig.read(2).unwrap(), lagging);
    assert_eq!(Rig::open(&disk).unwrap().read(2).unwrap(), lagging);
}

/// Returns a long log that is dead but for a few entries of group 2 in several of its segments.
fn nearly_dead(disk: &FaultyDisk) -> Rig {
    let mut rig = Rig::open(disk).unwrap();
    for round in 0..4 {
        write(&mut rig, 1, round * 50..round * 50 + 5);
        write(&mut rig, 2, round..round + 1);
        write(&mut rig, 1, round * 50 + 5..round * 50 + 50);
    }
    purge(&mut rig, 1, 199);
    assert!(rig.segments() > 4 * OPTIONS.segments_max, "{}", rig.segments());
    rig
}

#[test]
fn an_idle_log_gives_its_dead_segments_back_and_is_whole_after_each_step() {
    let disk = FaultyDisk::default();
    let mut rig = nearly_dead(&disk);
    let state = rig.state();
    while rig.compact() {
        assert_eq!(Rig::open(&disk.after_kill()).unwrap().state(), state);
    }
    assert!(rig.segments() <= OPTIONS.segments_max, "{}", rig.segments());
    assert_eq!(rig.state(), state);
}

#[test]
fn entries_that_are_truncated_while_it_does_so_stay_away() {
    let disk = FaultyDisk::default();
    let mut rig = nearly_dead(&disk);
    rig.change(LogChange::Truncate { group: 2, from: 1 }).unwrap();
    rig.append(2, vec![entry(1, 7)]);
    while rig.compact() {}
    assert!(rig.flush());
    assert_eq!(Rig::open(&disk).unwrap().read(2).unwrap(), [entry(0, 100), entry(1, 7)]);
}

/// No two of these entries fit into a segment, so the log is half empty however often they are moved.
#[test]
fn an_idle_log_does_not_move_what_cannot_be_packed_closer() {
    let mut rig = Rig::open(&FaultyDisk::default()).unwrap();
    for index in 0..10 {
        rig.append(1, vec![entry(index, 880)]);
        assert!(rig.flush());
    }
    assert!(rig.segments() > OPTIONS.segments_max);
    assert!(!rig.compact());
}

/// More than a quarter of the oldest segment is the lagging group's, but most of the log is dead.
#[test]
fn not_even_one_with_a_whole_segment() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    write(&mut rig, 2, 0..10);
    for round in 0..100 {
        write(&mut rig, 1, round * 10..round * 10 + 10);
        purge(&mut rig, 1, round * 10 + 9);
    }
    assert!(rig.segments() <= OPTIONS.segments_max + 2, "{}", rig.segments());
    assert_eq!(Rig::open(&disk).unwrap().read(2).unwrap().len(), 10);
}

/// Twice what is live, and what the log may have before it moves anything; one segment is being written, one ready,
/// and one is being emptied.
#[test]
fn the_disk_a_log_takes_is_bounded_by_its_settings_and_what_is_live() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    write(&mut rig, 2, 0..40);
    for round in 0..100 {
        write(&mut rig, 1, round * 10..round * 10 + 10);
        purge(&mut rig, 1, round * 10 + 9);
        let live = 2 * rig.memory.lock().index.live().total();
        let bound = OPTIONS.segment_bytes * (OPTIONS.segments_max as u64 + 3) + live;
        assert!(disk.used() as u64 <= bound, "round {round}: {} of {bound}", disk.used());
    }
}

#[test]
fn segments_are_used_again() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    for round in 0..100 {
        write(&mut rig, 1, round * 5..round * 5 + 5);
        purge(&mut rig, 1, round * 5 + 4);
    }
    assert!(rig.supply.prepared() > 30);
    assert!(disk.files_made() <= OPTIONS.segments_max, "{}", disk.files_made());
    let rig = Rig::open(&disk).unwrap();
    assert!(rig.read(1).unwrap().is_empty());
}

/// A group that writes now and then has an entry in each segment, so the log always has as many as it may.
#[test]
fn also_by_a_log_that_is_as_long_as_it_may_be() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    for round in 0..100 {
        write(&mut rig, 2, round..round + 1);
        write(&mut rig, 1, round * 5..round * 5 + 5);
        purge(&mut rig, 1, round * 5 + 4);
        purge(&mut rig, 2, round.saturating_sub(8));
    }
    assert!(rig.supply.prepared() > 30);
    assert!(disk.files_made() <= OPTIONS.segments_max + 3, "{}", disk.files_made());
}

/// What a reader found stays what it was, though the segment it is in may become another.
#[test]
fn a_segment_is_not_used_again_under_a_reader() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open_with(&disk, WalOptions { cache_bytes: 0, ..OPTIONS }).unwrap();
    write(&mut rig, 1, 0..5);
    let found = rig.memory.lock().find(1, 0, 5, u64::MAX).unwrap();
    for round in 1..50 {
        write(&mut rig, 1, round * 5..round * 5 + 5);
        purge(&mut rig, 1, round * 5 + 4);
    }
    for (index, found) in found.into_iter().enumerate() {
        assert_eq!(found.load().unwrap(), entry(index as u64, 100));
    }
}

#[test]
fn votes_outlive_every_segment_they_were_written_to() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    rig.change(LogChange::Vote { group: 7, vote: vec![1, 2, 3].into() }).unwrap();
    for round in 0..20 {
        write(&mut rig, 1, round * 10..round * 10 + 10);
        purge(&mut rig, 1, round * 10 + 9);
    }
    let rig = Rig::open(&disk).unwrap();
    let memory = rig.memory.lock();
    assert!(!memory.files.contains_key(&1));
    assert_eq!(memory.index.groups()[&7].vote.as_deref(), Some(&[1, 2, 3][..]));
}

#[test]
fn a_batch_larger_than_a_segment_gets_a_larger_one() {
    let disk = FaultyDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    write(&mut rig, 1, 0..2);
    rig.append(1, vec![entry(2, 10_000)]);
    assert!(rig.flush());
    write(&mut rig, 1, 3..5);
    assert_eq!(Rig::open(&disk).unwrap().read(1).unwrap(), rig.read(1).unwrap());
}
