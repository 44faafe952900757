//! Tests that a log which has lost its end or its oldest segments is refused, and that a crash is not.
//!
//! Segments alone cannot show such a loss, so the log keeps an *end record*: an empty file whose name
//! states the oldest segment and how far the log is durable.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_primitives::power_loss::TestRng;

use super::harness::{OPTIONS, entry, id};
use crate::frame::{BATCH_HEADER_BYTES, HEADER_BYTES, SegmentId, parse, parse_segment_name, segment_name};
use crate::testing::{Fault, FaultyDisk};
use crate::{Disk as _, LogSteps, SharedLog, WalError, WalOptions};

/// With these options, no entry is relocated and no deferred sync becomes due.
const UNHURRIED: WalOptions =
    WalOptions { segment_bytes: 4 << 10, segments_max: 100, sync_within: Duration::MAX, ..OPTIONS };
/// This many entries fill two segments and a part of the third.
const ENTRIES: u64 = 45;
/// The segment that is being written after `ENTRIES` entries.
const ACTIVE: u64 = 3;

/// A process that has a log open.
struct Process {
    disk: FaultyDisk,
    log: SharedLog,
    steps: LogSteps,
}

impl Process {
    fn open(disk: &FaultyDisk) -> Result<Self, WalError> {
        let (log, steps) = SharedLog::open_stepped(Arc::new(disk.clone()), UNHURRIED)?;
        Ok(Self { disk: disk.clone(), log, steps })
    }

    fn with(entries: u64) -> Self {
        let mut process = Self::open(&FaultyDisk::default()).unwrap();
        process.append(1, entries);
        process
    }

    fn entries(&self, group: u32) -> u64 {
        self.log.bounds(group).unwrap().last.map_or(0, |last| last.index + 1)
    }

    /// Appends each entry in a batch of its own.
    fn append(&mut self, group: u32, count: u64) {
        for _ in 0..count {
            let entries = vec![entry(self.entries(group), 100)];
            self.log.append(group, entries, Box::new(drop)).now_or_never().unwrap().unwrap();
            self.steps.step();
        }
    }

    fn append_deferred(&mut self) {
        let entries = vec![entry(self.entries(1), 100)];
        self.log.append_deferred(1, entries, Box::new(drop)).now_or_never().unwrap().unwrap();
        self.steps.step();
    }

    fn purge(&mut self, upto: u64) {
        self.log.purge(1, id(upto, 1)).now_or_never().unwrap().unwrap();
        self.steps.step();
    }

    fn stop(self) -> FaultyDisk {
        self.steps.finish();
        self.disk
    }

    fn kill(self) -> FaultyDisk {
        self.disk.after_kill()
    }
}

type Files = BTreeMap<String, Vec<u8>>;

fn files(disk: &FaultyDisk) -> Files {
    disk.list().unwrap().into_iter().map(|name| (name.clone(), disk.bytes(&name))).collect()
}

/// Returns a copy of the directory with the changes of `damage`.
fn damaged(disk: &FaultyDisk, damage: impl FnOnce(&mut Files)) -> FaultyDisk {
    let mut files = files(disk);
    damage(&mut files);

    let copy = FaultyDisk::default();
    for (name, bytes) in files {
        copy.create(&name).unwrap().write_at(0, &bytes).unwrap();
    }
    copy
}

fn cut(disk: &FaultyDisk, segment: u64, len: usize) -> FaultyDisk {
    damaged(disk, |files| files.get_mut(&segment_name(segment)).unwrap().truncate(len))
}

fn zeroed(disk: &FaultyDisk, segment: u64, from: usize) -> FaultyDisk {
    damaged(disk, |files| files.get_mut(&segment_name(segment)).unwrap()[from..].fill(0))
}

fn without_segments(disk: &FaultyDisk, is_lost: impl Fn(u64) -> bool) -> FaultyDisk {
    damaged(disk, |files| files.retain(|name, _| !parse_segment_name(name).is_some_and(&is_lost)))
}

fn is_end_record(name: &str) -> bool {
    name.ends_with(".end")
}

/// Returns the offset of each batch of a segment, followed by the offset after the last one.
fn boundaries(disk: &FaultyDisk, segment: u64) -> Vec<usize> {
    let bytes = disk.bytes(&segment_name(segment));
    let segment_id = SegmentId { salt: OPTIONS.salt, segment };
    let next = |&at: &usize| parse(segment_id, &bytes[at..]).map(|frame| at + frame.end);
    std::iter::successors(Some(HEADER_BYTES), next).collect()
}

fn end(disk: &FaultyDisk, segment: u64) -> usize {
    *boundaries(disk, segment).last().unwrap()
}

/// Asserts that two starts in a row are refused, and that they change no file. Returns the error message.
#[track_caller]
fn refusal(disk: &FaultyDisk, case: impl std::fmt::Debug) -> String {
    let before = files(disk);
    let [first, second] = [(); 2].map(|()| match Process::open(disk) {
        Ok(process) => panic!("{case:?}: the log opened with {} entries", process.entries(1)),
        Err(error @ WalError::Io { .. }) => panic!("{case:?}: {error}"),
        Err(error) => error.to_string(),
    });

    assert_eq!(first, second, "{case:?}");
    assert!(files(disk) == before, "{case:?}: a refused start changed a file");
    first
}

fn stopped_and_killed() -> [FaultyDisk; 2] {
    [Process::with(ENTRIES).stop(), Process::with(ENTRIES).kill()]
}

#[test]
fn active_segment_cut_at_any_length_is_refused() {
    for disk in stopped_and_killed() {
        for len in 0..end(&disk, ACTIVE) {
            let error = refusal(&cut(&disk, ACTIVE, len), len);
            assert!(error.starts_with(&format!("{} is corrupt at byte", segment_name(ACTIVE))), "{error}");
        }
    }
}

#[test]
fn cut_that_removes_only_unused_space_is_harmless() {
    for disk in stopped_and_killed() {
        let disk = cut(&disk, ACTIVE, end(&disk, ACTIVE) + BATCH_HEADER_BYTES);
        let disk = Process::open(&disk).unwrap().stop();

        let mut process = Process::open(&disk).unwrap();
        process.append(1, 1);
        assert_eq!(Process::open(&process.stop()).unwrap().entries(1), ENTRIES + 1);
    }
}

#[test]
fn shortened_preallocated_segment_is_replaced_at_the_start() {
    let disk = cut(&Process::with(ENTRIES).stop(), ACTIVE + 1, 2 * HEADER_BYTES);
    let process = Process::open(&disk).unwrap();
    assert_eq!(process.disk.bytes(&segment_name(ACTIVE + 1)).len() as u64, UNHURRIED.segment_bytes);
}

#[test]
fn zeroed_tail_is_refused_after_a_clean_stop_or_a_restart() {
    let restarted = Process::open(&Process::with(ENTRIES).kill()).unwrap().kill();

    for disk in [Process::with(ENTRIES).stop(), restarted] {
        for start in boundaries(&disk, ACTIVE).into_iter().rev().skip(1) {
            // The zeros begin either with a batch or within its header.
            for from in [start, start + 12] {
                refusal(&zeroed(&disk, ACTIVE, from), from);
            }
        }
    }
}

#[test]
fn zeroed_tail_is_refused_after_the_kill_of_an_idle_process() {
    let mut process = Process::with(ENTRIES);
    let last_entry = boundaries(&process.disk, ACTIVE).into_iter().nth_back(1).unwrap();
    process.steps.seal();

    refusal(&zeroed(&process.kill(), ACTIVE, last_entry), last_entry);
}

#[test]
fn zeroed_active_segment_is_refused_after_a_kill() {
    refusal(&zeroed(&Process::with(ENTRIES).kill(), ACTIVE, HEADER_BYTES), "no batch is left");
}

#[test]
fn older_copy_of_the_active_segment_is_refused() {
    // With 15 entries fewer, the copy is that of a preallocated segment without any batch.
    for entries in [ENTRIES - 15, ENTRIES - 1] {
        let mut process = Process::with(entries);
        let older = process.disk.bytes(&segment_name(ACTIVE));
        process.append(1, ENTRIES - entries);

        let disk = damaged(&process.stop(), |files| drop(files.insert(segment_name(ACTIVE), older)));
        refusal(&disk, entries);
    }
}

#[test]
fn deleted_last_segments_are_refused() {
    for disk in stopped_and_killed() {
        for from in 1..=ACTIVE {
            let error = refusal(&without_segments(&disk, |segment| segment >= from), from);
            assert!(error.contains(".wal is missing"), "{error}");
        }

        let without_unused = without_segments(&disk, |segment| segment > ACTIVE);
        assert_eq!(Process::open(&without_unused).unwrap().entries(1), ENTRIES);
    }
}

#[test]
fn shortened_earlier_segment_is_refused() {
    for disk in stopped_and_killed() {
        for segment in 1..ACTIVE {
            for len in (0..end(&disk, segment)).step_by(56) {
                refusal(&cut(&disk, segment, len), (segment, len));
            }
        }
    }
}

/// Group 2 has entries only in the oldest segment, so their loss leaves no gap in its log.
#[test]
fn deleted_oldest_segment_is_refused() {
    for finish in [Process::stop, Process::kill] {
        let mut process = Process::with(0);
        process.append(2, 1);
        process.append(1, ENTRIES);
        process.purge(ENTRIES - 1);

        let error = refusal(&without_segments(&finish(process), |segment| segment == 1), "segment 1");
        assert!(error.contains(&format!("{} is missing", segment_name(1))), "{error}");
    }
}

/// An interrupted copy can lack both the end record and the end, so the record is required.
#[test]
fn missing_end_record_is_refused() {
    for disk in stopped_and_killed() {
        let disk = damaged(&disk, |files| files.retain(|name, _| !is_end_record(name)));

        assert!(refusal(&disk, "intact segments").contains("end record"));
        refusal(&cut(&disk, ACTIVE, HEADER_BYTES), "an empty active segment");
    }
}

#[test]
fn end_record_that_is_deleted_while_the_log_is_open_is_created_again() {
    let process = Process::with(3);
    let record = files(&process.disk).into_keys().find(|name| is_end_record(name)).unwrap();
    process.disk.remove(&record).unwrap();

    assert_eq!(Process::open(&process.stop()).unwrap().entries(1), 3);
}

#[test]
fn stale_end_record_loses_nothing_and_still_detects_a_cut() {
    let mut process = Process::with(ENTRIES - 2);
    let mut stale = files(&process.disk);
    stale.retain(|name, _| is_end_record(name));
    process.append(1, 2);

    let disk = damaged(&process.stop(), |files| {
        files.retain(|name, _| !is_end_record(name));
        files.extend(stale);
    });

    let last_entry = boundaries(&disk, ACTIVE).into_iter().nth_back(2).unwrap();
    refusal(&cut(&disk, ACTIVE, last_entry), last_entry);
    assert_eq!(Process::open(&disk).unwrap().entries(1), ENTRIES);
}

/// Copying one directory over another leaves the end records of both, and the newer one counts.
#[test]
fn older_directory_copied_over_a_newer_one_is_refused() {
    let older = Process::with(ENTRIES - 2).stop();
    let mut process = Process::open(&older.after_kill()).unwrap();
    process.append(1, 2);
    let newer = process.stop();

    refusal(&damaged(&newer, |all| all.extend(files(&older))), "older over newer");

    let updated = damaged(&older, |all| all.extend(files(&newer)));
    assert_eq!(Process::open(&updated).unwrap().entries(1), ENTRIES);
    assert_eq!(files(&updated).keys().filter(|name| is_end_record(name)).count(), 1);
}

#[test]
fn ordinary_write_costs_one_write_and_one_sync() {
    let mut process = Process::with(1);
    let (operations, syncs) = (process.disk.operations(), process.log.stats().syncs);

    process.append(1, 10);

    assert_eq!(process.log.stats().syncs - syncs, 10);
    assert_eq!(process.disk.operations() - operations, 20);
}

#[test]
fn full_disk_prevents_neither_a_start_nor_the_end_record() {
    let disk = Process::with(ENTRIES).kill();
    disk.set_capacity(Some(0));

    let mut process = Process::open(&disk).unwrap();
    let last_entry = end(&disk, ACTIVE);
    process.append(1, 1);
    let disk = process.stop();

    refusal(&zeroed(&disk, ACTIVE, last_entry), last_entry);
    assert_eq!(Process::open(&disk).unwrap().entries(1), ENTRIES + 1);
}

/// The workload begins segments, removes them, defers syncs, becomes idle, and stops. A fault hits each of
/// its disk operations in turn, including those that change the end record.
#[test]
fn fault_at_any_operation_is_never_taken_for_a_lost_end() {
    // The first segment is almost full, so the workload's appends begin the second, and the purge then
    // removes the first.
    let start = Process::with(17).kill();
    let workload: [fn(&mut Process); 7] = [
        |process| process.append(1, 1),
        |process| process.append(1, 1),
        |process| process.append(1, 1),
        |process| process.purge(19),
        |process| process.steps.seal(),
        Process::append_deferred,
        Process::append_deferred,
    ];
    let run = |disk: &FaultyDisk| {
        let Ok(mut process) = Process::open(disk) else { return };
        for step in workload {
            if process.log.health().is_ok() {
                step(&mut process);
            }
        }
        process.stop();
    };

    let intact = start.after_kill();
    run(&intact);
    assert!(!files(&intact).contains_key(&segment_name(1)), "the workload removes a segment");

    for at in 0..intact.operations() {
        let failures = [io::ErrorKind::StorageFull, io::ErrorKind::Other].map(Fault::Fail);
        for fault in failures.into_iter().chain([Fault::PowerLoss]) {
            let disk = start.after_kill();
            disk.fault_at(at, fault);
            run(&disk);

            let crashes = (1..6).map(|seed| disk.crash(&mut TestRng(seed)));
            for disk in crashes.chain([disk.after_kill()]) {
                let process =
                    Process::open(&disk).unwrap_or_else(|error| panic!("{fault:?} at {at}: {error}"));
                assert!(process.entries(1) >= 17, "{fault:?} at {at}");
            }
        }
    }
}
