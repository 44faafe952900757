//! Benchmarks of the history checker. The generated histories are valid, so the checker has to examine each
//! one completely.
//!
//! Run all with `cargo bench -p cluster-tests`, or a subset with `cargo bench -p cluster-tests -- register`.

use std::fmt;

use divan::Bencher;
use divan::counter::ItemsCount;
use quorate_checker::generate::{HistoryOptions, Mix, generate};
use quorate_checker::history::{Input, Operation, Output};
use quorate_checker::transactions::check as check_transactions;
use quorate_checker::transactions::generate::{TxnHistoryOptions, generate as generate_transactions};
use quorate_checker::unique_set::{SEPARATOR, UniqueSet};
use quorate_checker::{check, check_linearizable};

/// The number of keys, as in the histories that `quorate-check --generate` writes.
const KEYS: u64 = 100;
/// The fraction of operations with an unknown outcome, in the cases that have any. All of them are writes.
const UNKNOWN: f64 = 0.05;
/// The number of operations, the number of clients, and whether some writes have an unknown outcome.
const CASES: [Case; 12] = [
    Case(1_000, 8, false),
    Case(1_000, 8, true),
    Case(1_000, 32, false),
    Case(1_000, 32, true),
    Case(10_000, 8, false),
    Case(10_000, 8, true),
    Case(10_000, 32, false),
    Case(10_000, 32, true),
    Case(100_000, 8, false),
    Case(100_000, 8, true),
    Case(100_000, 32, false),
    Case(100_000, 32, true),
];
/// The medium-sized cases, used for every workload mix except the register.
const MIDDLE: [Case; 2] = [Case(10_000, 32, false), Case(10_000, 32, true)];

fn main() {
    divan::main();
}

#[derive(Clone, Copy)]
struct Case(usize, usize, bool);

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(operations, clients, unknown) = self;
        let share = if *unknown { UNKNOWN * 100.0 } else { 0.0 };
        write!(f, "{operations} operations, {clients} clients, {share} % unknown")
    }
}

fn history(mix: Mix, Case(operations, clients, unknown): Case) -> Vec<Operation> {
    let unknown = if unknown { UNKNOWN } else { 0.0 };
    generate(&HistoryOptions { operations, keys: KEYS, clients, unknown, mix, seed: 1 })
}

/// Benchmarks all checks except those against real time.
fn all_checks(bencher: Bencher<'_, '_>, mix: Mix, case: Case) {
    let history = history(mix, case);
    let verdict = check(&history);
    assert!(verdict.is_ok(), "a generated history is right: {verdict}");
    bencher.counter(ItemsCount::new(history.len())).bench_local(|| check(&history));
}

#[divan::bench(args = CASES, sample_count = 10)]
fn register(bencher: Bencher<'_, '_>, case: Case) {
    all_checks(bencher, Mix::Register, case);
}

#[divan::bench(args = MIDDLE, sample_count = 10)]
fn counter(bencher: Bencher<'_, '_>, case: Case) {
    all_checks(bencher, Mix::Counter, case);
}

#[divan::bench(args = MIDDLE, sample_count = 10)]
fn append(bencher: Bencher<'_, '_>, case: Case) {
    all_checks(bencher, Mix::Append, case);
}

#[divan::bench(args = MIDDLE, sample_count = 10)]
fn everything(bencher: Bencher<'_, '_>, case: Case) {
    all_checks(bencher, Mix::Everything, case);
}

/// Benchmarks only the linearizability search, with the model of a set of unique elements.
#[divan::bench(args = MIDDLE, sample_count = 10)]
fn set(bencher: Bencher<'_, '_>, case: Case) {
    let history: Vec<Operation> = history(Mix::Append, case).into_iter().map(as_set).collect();
    let verdict = check_linearizable(&UniqueSet, &history);
    assert!(verdict.is_ok(), "a generated history is right: {verdict}");
    bencher.counter(ItemsCount::new(history.len())).bench_local(|| check_linearizable(&UniqueSet, &history));
}

/// Benchmarks list-append transactions, some of which failed or have an unknown outcome.
#[divan::bench(args = [1_000, 10_000, 100_000], sample_count = 10)]
fn transactions(bencher: Bencher<'_, '_>, transactions: usize) {
    let history = generate_transactions(&TxnHistoryOptions {
        transactions,
        lists: 10,
        clients: 32,
        lost: UNKNOWN,
        seed: 1,
    });
    let verdict = check_transactions(&history);
    assert!(verdict.is_ok(), "a generated history is right: {verdict}");
    bencher.counter(ItemsCount::new(history.len())).bench_local(|| check_transactions(&history));
}

/// Converts an operation on a list to one on the set of its elements.
fn as_set(mut operation: Operation) -> Operation {
    // The generator ends each appended element with `;`, and the model of a set expects `SEPARATOR`.
    if let Input::Append { value } = &mut operation.input {
        *value = value.replace(';', &SEPARATOR.to_string());
    }
    if let Some(Output::Read(Some(seen))) = &mut operation.output {
        let list = seen.value.replace(';', &SEPARATOR.to_string());
        let mut elements: Vec<&str> = list.split_inclusive(SEPARATOR).collect();
        elements.sort_unstable();
        seen.value = elements.concat();
    }
    operation
}
