//! Short simulations, in every run of the tests, each in a process of its own.

use std::path::{Path, PathBuf};

use quorate_sim::profiles::Focus;
use quorate_sim::sweep::Sweep;
use quorate_sim::{Options, run_apart};

/// Simulated seconds of faults in each of these.
const SECONDS: u64 = 3;

fn program() -> PathBuf {
    env!("CARGO_BIN_EXE_cluster-tests").into()
}

fn options() -> Options {
    Options { seconds: Some(SECONDS), ..Options::default() }
}

fn sweep(seeds: std::ops::Range<u64>, keep: &Path) -> Sweep {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    Sweep { program: program(), seeds, jobs, resume: None, keep: keep.to_owned(), options: options() }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let folder = tempfile::tempdir().unwrap();
    let trace = |seed| run_apart(&program(), seed, &options(), folder.path()).unwrap().trace_hash;
    for seed in 1..=2 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    assert_ne!(trace(1), trace(2));
}

#[test]
fn a_few_seeds_find_nothing_wrong() {
    let mut told = Vec::new();
    let summary = sweep(100..114, &std::env::temp_dir()).run(&mut told).unwrap();
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&told));
    assert_eq!(summary.seeds, 14);
}

#[test]
fn transactions_over_groups_are_strictly_serialisable() {
    let mut told = Vec::new();
    let options = Options { focus: Focus::Transactions, ..options() };
    let summary = Sweep { options, ..sweep(0..4, &std::env::temp_dir()) }.run(&mut told).unwrap();
    assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&told));
}

#[test]
fn semi_sync_and_async_lose_no_more_than_they_say() {
    for focus in [Focus::SemiSync, Focus::Blackout, Focus::Async] {
        let (mut told, options) = (Vec::new(), Options { focus, ..options() });
        let summary = Sweep { options, ..sweep(0..2, &std::env::temp_dir()) }.run(&mut told).unwrap();
        assert!(summary.failed.is_empty(), "{}", String::from_utf8_lossy(&told));
    }
}

/// A leader's snapshot store failed, and requests that waited for the next leader never let go of the node's thread.
#[test]
fn requests_pause_at_a_leader_that_has_failed() {
    let folder = tempfile::tempdir().unwrap();
    let options = Options { seconds: Some(1), focus: Focus::SemiSync, ..Options::default() };
    let outcome = run_apart(&program(), 163, &options, folder.path()).unwrap();
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
}

/// One of three founders asked for votes and lost its disk before it told the others who the voters are.
#[test]
fn founders_begin_a_group_whose_candidate_was_lost() {
    let folder = tempfile::tempdir().unwrap();
    let options = Options { seconds: Some(4), focus: Focus::Rest, ..Options::default() };
    let outcome = run_apart(&program(), 70_258, &options, folder.path()).unwrap();
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
}

#[test]
fn a_sweep_goes_on_where_it_was_broken_off() {
    let folder = tempfile::tempdir().unwrap();
    let resume = folder.path().join("done");
    std::fs::write(&resume, "7 00ff ok\n8 00ff liveness\n9 00").unwrap();
    let sweep = Sweep { resume: Some(resume), ..sweep(7..9, folder.path()) };
    let summary = sweep.run(&mut Vec::new()).unwrap();
    assert_eq!((summary.seeds, summary.failed), (0, vec![8]));
}
