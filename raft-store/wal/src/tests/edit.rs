//! Tests of [`edit_entries`]: it changes the payloads and nothing else, whenever the power fails.

use quorate_primitives::power_loss::TestRng;

use super::harness::{Model, ModelRun, TestWal};
use crate::edit_entries;
use crate::testing::{Fault, FaultyDisk};

fn mark(_kind: u8, payload: &mut [u8]) {
    if let Some(first) = payload.first_mut() {
        *first |= 0x80;
    }
}

/// Returns a killed log of several segments, and its state once all entries are marked.
fn log_and_marked_state(seed: u64) -> (FaultyDisk, Model) {
    let disk = FaultyDisk::default();
    let mut run = ModelRun::begin(&disk, [&Model::default(); 2]).unwrap();
    run.run_steps(100, &mut TestRng(seed));
    assert!(run.wal.segments() > 1);

    let mut marked = run.durable.clone();
    for entry in marked.0.values_mut().flat_map(|group| group.entries.values_mut()) {
        let mut payload = entry.payload.to_vec();
        mark(entry.kind, &mut payload);
        entry.payload = payload.into();
    }
    assert_ne!(marked, run.durable);
    (disk.after_kill(), marked)
}

#[test]
fn only_the_payloads_change_and_a_second_edit_replaces_nothing() {
    for seed in 1..=10 {
        let (disk, marked) = log_and_marked_state(seed);
        edit_entries(&disk, mark, || ()).unwrap();
        edit_entries(&disk, mark, || panic!("a segment was replaced again")).unwrap();
        assert_eq!(TestWal::open(&disk).unwrap().state(), marked, "seed {seed}");
    }
}

#[test]
fn edit_can_be_repeated_after_a_power_loss_at_any_operation() {
    let (original, marked) = log_and_marked_state(7);
    let intact = original.after_kill();
    edit_entries(&intact, mark, || ()).unwrap();
    assert!(intact.operations() > 0);

    for at in 0..intact.operations() {
        let disk = original.after_kill();
        disk.fault_at(at, Fault::PowerLoss);
        assert!(edit_entries(&disk, mark, || ()).is_err(), "operation {at}");

        let disk = disk.crash(&mut TestRng(at + 1));
        edit_entries(&disk, mark, || ()).unwrap();
        assert_eq!(TestWal::open(&disk).unwrap().state(), marked, "operation {at}");
    }
}
