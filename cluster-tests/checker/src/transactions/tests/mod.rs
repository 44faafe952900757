//! Each anomaly by its smallest history, and thousands of generated ones.

mod brute_force;
mod public;

use super::generate::{TxnShape, generate};
use super::*;

/// A transaction from its operations: `x=1` appends 1 to x, `x:1,2` reads 1 and 2, and `x:` reads nothing.
fn with(outcome: Outcome, call_ns: u64, return_ns: u64, operations: &str) -> Transaction {
    let operation = |text: &str| match text.split_once('=') {
        Some((key, element)) => MicroOp::Append { key: key.into(), element: element.parse().unwrap() },
        None => {
            let (key, list) = text.split_once(':').unwrap();
            let list = list.split_terminator(',').map(|element| element.parse().unwrap()).collect();
            MicroOp::Read { key: key.into(), list }
        }
    };
    let operations = operations.split_whitespace().map(operation).collect();
    Transaction { client: call_ns, call_ns, return_ns, outcome, operations }
}

fn ok(call_ns: u64, return_ns: u64, operations: &str) -> Transaction {
    with(Outcome::Ok, call_ns, return_ns, operations)
}

/// Transactions that are all under way at once.
fn at_once(all: &[&str]) -> Vec<Transaction> {
    (0..).zip(all).map(|(number, operations)| ok(number, 100 + number, operations)).collect()
}

#[track_caller]
fn accepted(history: &[Transaction]) {
    let verdict = check(history);
    assert!(verdict.is_ok(), "{verdict}");
}

#[track_caller]
fn found(history: &[Transaction], expected: &[AnomalyKind]) {
    let verdict = check(history);
    let kinds: Vec<AnomalyKind> = verdict.anomalies.iter().map(|anomaly| anomaly.kind).collect();
    assert_eq!(kinds, expected, "{verdict}");
}

#[test]
fn right_histories_are_accepted() {
    accepted(&[]);
    accepted(&at_once(&["x=1 y=2", "x:1 y:2", "x: y:", "x:1 x=3 x:1,3"]));
    accepted(&[ok(0, 1, "x=1"), ok(2, 3, "x:1 x=2"), ok(4, 5, "x:1,2")]);
}

#[test]
fn transactions_that_overwrite_each_other() {
    found(&at_once(&["x=1 y=1", "x=2 y=2", "x:1,2 y:2,1"]), &[AnomalyKind::G0]);
}

#[test]
fn information_that_flows_in_a_cycle() {
    found(&at_once(&["x=1 y:2", "y=2 x:1"]), &[AnomalyKind::G1c]);
}

#[test]
fn a_read_that_sees_one_half_of_a_transaction() {
    found(&at_once(&["x=1 y=1", "x:1 y:"]), &[AnomalyKind::GSingle]);
}

#[test]
fn two_transactions_that_do_not_see_each_other() {
    found(&at_once(&["x: y=1", "y: x=1"]), &[AnomalyKind::G2]);
}

#[test]
fn both_append_behind_the_same_read() {
    found(&at_once(&["x: x=1", "x: x=2"]), &[AnomalyKind::G2]);
    found(&at_once(&["x: x=1", "x: x=2", "x:1,2"]), &[AnomalyKind::GSingle]);
}

#[test]
fn writes_in_the_wrong_order_of_time() {
    found(&[ok(0, 1, "x=1"), ok(2, 3, "x=2"), ok(0, 9, "x:2,1")], &[AnomalyKind::G0RealTime]);
}

#[test]
fn a_read_of_the_future() {
    found(&[ok(0, 1, "x:1"), ok(2, 3, "x=1")], &[AnomalyKind::G1cRealTime]);
}

#[test]
fn a_stale_read() {
    let stale = [ok(0, 1, "x=1"), ok(2, 3, "x:"), ok(2, 9, "x:1")];
    found(&stale, &[AnomalyKind::GSingleRealTime]);
}

#[test]
fn a_stale_read_through_another_transaction() {
    let history = [ok(0, 1, "y=1"), ok(2, 9, "x:"), ok(0, 9, "x=1 y:")];
    found(&history, &[AnomalyKind::G2RealTime]);
}

#[test]
fn a_lost_append() {
    found(&[ok(0, 1, "x=1"), ok(2, 3, "x:")], &[AnomalyKind::LostAppend]);
    found(&[ok(0, 1, "x=1"), ok(0, 5, "x=2"), ok(2, 3, "x:2")], &[AnomalyKind::LostAppend]);
    accepted(&[ok(0, 5, "x=1"), ok(2, 3, "x:")]);
}

#[test]
fn elements_that_should_not_be_there() {
    found(&[ok(0, 1, "x:7")], &[AnomalyKind::Phantom]);
    found(&[ok(0, 1, "x=7"), ok(2, 3, "x:7,7")], &[AnomalyKind::Duplicate]);
    found(&[with(Outcome::Fail, 0, 1, "x=7"), ok(2, 3, "x:7")], &[AnomalyKind::G1a]);
    found(&[ok(0, 9, "x=7"), ok(0, 9, "x=7")], &[AnomalyKind::Duplicate]);
}

#[test]
fn a_read_in_the_middle_of_a_transaction() {
    found(&at_once(&["x=1 x=2", "x:1"]), &[AnomalyKind::G1b, AnomalyKind::GSingle]);
}

#[test]
fn orders_that_disagree() {
    found(&at_once(&["x=1", "x=2", "x:1,2", "x:2"]), &[AnomalyKind::IncompatibleOrder]);
    found(&at_once(&["x=1 x=2", "x:2,1"]), &[AnomalyKind::IncompatibleOrder, AnomalyKind::G1b]);
}

#[test]
fn transactions_that_contradict_themselves() {
    for operations in ["x=1 x:", "x: x:1", "x:1 x=1", "x: x=1 x:2,1"] {
        let verdict = check(&at_once(&["x=2", operations]));
        assert_eq!(verdict.anomalies[0].kind, AnomalyKind::Internal, "{operations}: {verdict}");
    }
}

#[test]
fn unknown_transactions_happen_if_somebody_saw_them() {
    let lost = |operations| with(Outcome::Unknown, 0, 1, operations);
    accepted(&[lost("x=1 y=1"), ok(2, 3, "x: y:"), ok(4, 5, "x:1"), ok(6, 7, "x:1 y:1")]);
    accepted(&[lost("x=1 y=1"), ok(2, 3, "x: y:"), ok(4, 5, "y:")]);
    found(&[lost("x=1 y=1"), ok(2, 3, "x:1 y:")], &[AnomalyKind::GSingle]);
    found(&[lost("x=1 y=1"), ok(2, 3, "x:1"), ok(4, 5, "y:")], &[AnomalyKind::GSingleRealTime]);
}

#[test]
fn generated_histories_are_accepted() {
    for seed in 0..3000 {
        let shape = TxnShape { transactions: 2 + seed as usize % 60, lists: 3, clients: 5, lost: 0.2, seed };
        let verdict = check(&generate(&shape));
        assert!(verdict.is_ok(), "seed {seed}: {verdict}");
    }
}
