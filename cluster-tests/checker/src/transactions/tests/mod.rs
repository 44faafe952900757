//! Tests each transaction anomaly with a minimal history, and the checker with thousands of generated ones.

mod brute_force;
mod pipelines;
mod public_histories;

use super::generate::{TxnHistoryOptions, generate};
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
    Transaction { client: call_ns, call_ns, return_ns, outcome, operations, continues_pipeline: false }
}

fn ok(call_ns: u64, return_ns: u64, operations: &str) -> Transaction {
    with(Outcome::Ok, call_ns, return_ns, operations)
}

/// Transactions that are all concurrent.
fn concurrent(all: &[&str]) -> Vec<Transaction> {
    (0..).zip(all).map(|(number, operations)| ok(number, 100 + number, operations)).collect()
}

#[track_caller]
fn accepted(history: &[Transaction]) {
    let verdict = check(history);
    assert!(verdict.is_ok(), "{verdict}");
}

#[track_caller]
fn assert_anomalies(history: &[Transaction], expected: &[AnomalyKind]) {
    let verdict = check(history);
    let kinds: Vec<AnomalyKind> = verdict.anomalies.iter().map(|anomaly| anomaly.kind).collect();
    assert_eq!(kinds, expected, "{verdict}");
}

#[test]
fn valid_histories_are_accepted() {
    accepted(&[]);
    accepted(&concurrent(&["x=1 y=2", "x:1 y:2", "x: y:", "x:1 x=3 x:1,3"]));
    accepted(&[ok(0, 1, "x=1"), ok(2, 3, "x:1 x=2"), ok(4, 5, "x:1,2")]);
}

#[test]
fn write_cycle_is_g0() {
    assert_anomalies(&concurrent(&["x=1 y=1", "x=2 y=2", "x:1,2 y:2,1"]), &[AnomalyKind::G0]);
}

#[test]
fn circular_information_flow_is_g1c() {
    assert_anomalies(&concurrent(&["x=1 y:2", "y=2 x:1"]), &[AnomalyKind::G1c]);
}

#[test]
fn fractured_read_is_g_single() {
    assert_anomalies(&concurrent(&["x=1 y=1", "x:1 y:"]), &[AnomalyKind::GSingle]);
}

#[test]
fn write_skew_is_g2() {
    assert_anomalies(&concurrent(&["x: y=1", "y: x=1"]), &[AnomalyKind::G2]);
}

#[test]
fn appends_after_the_same_read_form_a_cycle() {
    assert_anomalies(&concurrent(&["x: x=1", "x: x=2"]), &[AnomalyKind::G2]);
    assert_anomalies(&concurrent(&["x: x=1", "x: x=2", "x:1,2"]), &[AnomalyKind::GSingle]);
}

#[test]
fn writes_against_real_time_order_are_g0_realtime() {
    assert_anomalies(&[ok(0, 1, "x=1"), ok(2, 3, "x=2"), ok(0, 9, "x:2,1")], &[AnomalyKind::G0RealTime]);
}

#[test]
fn read_from_the_future_is_g1c_realtime() {
    assert_anomalies(&[ok(0, 1, "x:1"), ok(2, 3, "x=1")], &[AnomalyKind::G1cRealTime]);
}

#[test]
fn stale_read_is_g_single_realtime() {
    let stale = [ok(0, 1, "x=1"), ok(2, 3, "x:"), ok(2, 9, "x:1")];
    assert_anomalies(&stale, &[AnomalyKind::GSingleRealTime]);
}

#[test]
fn transitive_stale_read_is_g2_realtime() {
    let history = [ok(0, 1, "y=1"), ok(2, 9, "x:"), ok(0, 9, "x=1 y:")];
    assert_anomalies(&history, &[AnomalyKind::G2RealTime]);
}

#[test]
fn lost_append_is_detected() {
    assert_anomalies(&[ok(0, 1, "x=1"), ok(2, 3, "x:")], &[AnomalyKind::LostAppend]);
    assert_anomalies(&[ok(0, 1, "x=1"), ok(0, 5, "x=2"), ok(2, 3, "x:2")], &[AnomalyKind::LostAppend]);
    accepted(&[ok(0, 5, "x=1"), ok(2, 3, "x:")]);
}

#[test]
fn phantom_duplicate_and_aborted_elements_are_detected() {
    assert_anomalies(&[ok(0, 1, "x:7")], &[AnomalyKind::Phantom]);
    assert_anomalies(&[ok(0, 1, "x=7"), ok(2, 3, "x:7,7")], &[AnomalyKind::Duplicate]);
    assert_anomalies(&[with(Outcome::Fail, 0, 1, "x=7"), ok(2, 3, "x:7")], &[AnomalyKind::G1a]);
    assert_anomalies(&[ok(0, 9, "x=7"), ok(0, 9, "x=7")], &[AnomalyKind::Duplicate]);
}

#[test]
fn intermediate_read_is_g1b() {
    assert_anomalies(&concurrent(&["x=1 x=2", "x:1"]), &[AnomalyKind::G1b, AnomalyKind::GSingle]);
}

#[test]
fn incompatible_orders_are_detected() {
    assert_anomalies(&concurrent(&["x=1", "x=2", "x:1,2", "x:2"]), &[AnomalyKind::IncompatibleOrder]);
    assert_anomalies(&concurrent(&["x=1 x=2", "x:2,1"]), &[AnomalyKind::IncompatibleOrder, AnomalyKind::G1b]);
}

#[test]
fn internal_inconsistency_is_detected() {
    for operations in ["x=1 x:", "x: x:1", "x:1 x=1", "x: x=1 x:2,1"] {
        let verdict = check(&concurrent(&["x=2", operations]));
        assert_eq!(verdict.anomalies[0].kind, AnomalyKind::Internal, "{operations}: {verdict}");
    }
}

#[test]
fn unknown_transactions_count_as_committed_once_observed() {
    let lost = |operations| with(Outcome::Unknown, 0, 1, operations);
    accepted(&[lost("x=1 y=1"), ok(2, 3, "x: y:"), ok(4, 5, "x:1"), ok(6, 7, "x:1 y:1")]);
    accepted(&[lost("x=1 y=1"), ok(2, 3, "x: y:"), ok(4, 5, "y:")]);
    assert_anomalies(&[lost("x=1 y=1"), ok(2, 3, "x:1 y:")], &[AnomalyKind::GSingle]);
    assert_anomalies(&[lost("x=1 y=1"), ok(2, 3, "x:1"), ok(4, 5, "y:")], &[AnomalyKind::GSingleRealTime]);
}

#[test]
fn generated_histories_are_accepted() {
    for seed in 0..3000 {
        let shape =
            TxnHistoryOptions { transactions: 2 + seed as usize % 60, lists: 3, clients: 5, lost: 0.2, seed };
        let verdict = check(&generate(&shape));
        assert!(verdict.is_ok(), "seed {seed}: {verdict}");
    }
}
