//! Crash tests: after a power loss at any operation, acknowledged data survives and other batches are atomic.

use proptest::prelude::*;
use quorate_primitives::power_loss::TestRng;

use super::harness::{Model, ModelRun, TestWal, entry};
use crate::WalError;
use crate::operation::LogChange;
use crate::testing::{Fault, FaultyDisk};

const STEPS: u64 = 100;

/// Returns the disk after either a process kill, which keeps unsynced data, or a power loss.
fn kill_or_crash(disk: &FaultyDisk, rng: &mut TestRng) -> FaultyDisk {
    if rng.below(3) == 0 { disk.after_kill() } else { disk.crash(rng) }
}

/// Opens `disk`, crashing up to twice during recovery.
fn open(mut disk: FaultyDisk, allowed: [&Model; 2], rng: &mut TestRng) -> (FaultyDisk, ModelRun) {
    for _ in 0..rng.below(3) {
        disk.fault_at(rng.below(7), Fault::PowerLoss);
        match ModelRun::begin(&disk, allowed) {
            Ok(_) | Err(WalError::Io { .. }) => disk = kill_or_crash(&disk, rng),
            Err(error) => panic!("a crash must never look like corruption: {error}"),
        }
    }
    disk = disk.after_kill();
    let run = ModelRun::begin(&disk, allowed).unwrap();
    (disk, run)
}

/// Runs one log through several cycles of random operations, crash and recovery.
fn run_crash_cycles(seed: u64) {
    let mut rng = TestRng(seed);
    let nothing = Model::default();
    let (mut disk, mut run) = open(FaultyDisk::default(), [&nothing; 2], &mut rng);
    for _ in 0..4 {
        disk.fault_at(rng.below(250), Fault::PowerLoss);
        run.run_steps(STEPS, &mut rng);
        disk = kill_or_crash(&disk, &mut rng);
        (disk, run) = open(disk, [&run.durable, &run.expected], &mut rng);
    }
}

/// Returns the number of random runs per test, which `QUORATE_WAL_RUNS` overrides.
pub(super) fn run_count(default: u32) -> u32 {
    std::env::var("QUORATE_WAL_RUNS").ok().and_then(|lives| lives.parse().ok()).unwrap_or(default)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: run_count(120), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn nothing_acknowledged_is_lost_and_nothing_is_half_applied(seed in 1..u64::MAX) {
        run_crash_cycles(seed);
    }
}

#[test]
fn power_loss_at_every_operation_is_recoverable() {
    let nothing = Model::default();
    let run_workload = |disk: &FaultyDisk| {
        let mut run = ModelRun::begin(disk, [&nothing; 2]).ok()?;
        run.run_steps(STEPS, &mut TestRng(7));
        Some(run)
    };
    let intact = FaultyDisk::default();
    run_workload(&intact).unwrap();
    for at in 0..intact.operations() {
        let disk = FaultyDisk::default();
        disk.fault_at(at, Fault::PowerLoss);
        let run = run_workload(&disk);
        let allowed = run.as_ref().map_or([&nothing; 2], |run| [&run.durable, &run.expected]);
        ModelRun::begin(&disk.crash(&mut TestRng(at + 1)), allowed).unwrap();
    }
}

/// The process is killed between the rename of the first segment and the directory sync. The next start sees
/// the segment, but its name is not durable yet.
#[test]
fn recovery_makes_segment_names_durable() {
    let disk = FaultyDisk::default();
    TestWal::open(&disk).unwrap();
    for at in 0..disk.operations() {
        for seed in 1..10 {
            let disk = FaultyDisk::default();
            disk.fault_at(at, Fault::PowerLoss);
            // This open may succeed, if the fault hits the preallocation of the next segment.
            drop(TestWal::open(&disk));
            let disk = disk.after_kill();
            let mut wal = TestWal::open(&disk).unwrap();
            wal.append(1, vec![entry(0, 10)]);
            assert!(wal.flush());
            let wal = TestWal::open(&disk.crash(&mut TestRng(seed))).unwrap();
            assert_eq!(wal.read(1).unwrap().len(), 1, "operation {at}, seed {seed}");
        }
    }
}

#[test]
fn clean_log_reopens_unchanged() {
    let disk = FaultyDisk::default();
    let mut run = ModelRun::begin(&disk, [&Model::default(); 2]).unwrap();
    run.run_steps(500, &mut TestRng(3));
    assert!(run.wal.flush());
    assert_eq!(TestWal::open(&disk).unwrap().state(), run.expected);
}

#[test]
fn failed_sync_fails_the_log_permanently() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.append(1, vec![entry(0, 10)]);
    assert!(wal.flush());

    // Operation 0 is the write of the next batch, and operation 1 is its sync.
    disk.fault_at(1, Fault::Fail(std::io::ErrorKind::StorageFull));
    wal.append(1, vec![entry(1, 10)]);
    assert!(!wal.flush());
    let operations = disk.operations();
    let error = wal.change(LogChange::Truncate { group: 1, from: 0 }).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    assert!(wal.read(1).is_err());
    wal.flush();
    assert_eq!(disk.operations(), operations, "nothing is tried again");
}

/// Operations enqueued during the seal are failed, and their queue capacity is released.
#[test]
fn failed_seal_fails_queued_operations_and_releases_capacity() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    wal.append(1, vec![entry(0, 10)]);
    assert!(wal.flush());
    let change = LogChange::Append { group: 1, entries: vec![entry(1, 10)], deferred: false };
    let charged = change.cost();
    wal.change(change).unwrap();
    disk.fault_at(1, Fault::Fail(std::io::ErrorKind::Other));
    let flushed = wal.writer.seal(&wal.memory);
    assert_eq!(flushed.charged, charged);
    flushed.complete();
    let memory = wal.memory.lock();
    assert!(memory.queue.is_empty() && memory.failure.is_some());
}

/// After a failed sync the batch is still in the page cache. If recovery accepts it, it must also make it
/// durable.
#[test]
fn recovered_state_survives_the_next_power_loss() {
    let disk = FaultyDisk::default();
    let mut wal = TestWal::open(&disk).unwrap();
    disk.fault_at(1, Fault::Fail(std::io::ErrorKind::Other));
    wal.append(1, vec![entry(0, 10)]);
    assert!(!wal.flush());
    let recovered = TestWal::open(&disk).unwrap().state();
    assert_eq!(recovered.0[&1].entries.len(), 1);
    assert_eq!(TestWal::open(&disk.crash(&mut TestRng(1))).unwrap().state(), recovered);
}

/// Any single operation may fail. That fails the log if it affects a segment in use, but never loses data.
#[test]
fn a_failure_at_any_operation_loses_nothing() {
    for at in (0..150).step_by(3) {
        for kind in [std::io::ErrorKind::StorageFull, std::io::ErrorKind::Other] {
            let disk = FaultyDisk::default();
            let mut run = ModelRun::begin(&disk, [&Model::default(); 2]).unwrap();
            disk.fault_at(at, Fault::Fail(kind));
            run.run_steps(60, &mut TestRng(at + 1));
            run.check_after_crash(&disk.after_kill());
            run.check_after_crash(&disk.crash(&mut TestRng(at + 1)));
        }
    }
}
