//! Tests the checker with transaction histories from other projects, for which it is known whether they are
//! valid.

use super::*;
use crate::check_linearizable;
use crate::edn::{self, Subject, parse_balances, parse_transactions};
use crate::unique_set::UniqueSet;

fn read(file: &str) -> String {
    std::fs::read_to_string(format!("{}/../data/transactions/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn lists(file: &str) -> TxnVerdict {
    check(&parse_transactions(&read(file)).unwrap())
}

fn registers(file: &str) -> TxnVerdict {
    registers::check(&parse_transactions(&read(file)).unwrap())
}

#[track_caller]
fn is_only(kind: AnomalyKind, verdict: &TxnVerdict) {
    let kinds: Vec<AnomalyKind> = verdict.anomalies.iter().map(|anomaly| anomaly.kind).collect();
    assert_eq!(kinds, [kind], "{verdict}");
}

#[test]
fn unobserved_appends_form_a_g2_cycle() {
    is_only(AnomalyKind::G2, &lists("list-append-gh-30.edn"));
}

#[test]
fn registers_with_unknown_write_order_are_accepted() {
    let verdict = registers("rw-register.edn");
    assert!(verdict.is_ok(), "{verdict}");
}

#[test]
fn long_fork_is_g2() {
    is_only(AnomalyKind::G2, &registers("long-fork.edn"));
}

#[test]
fn bank_totals_are_constant() {
    for file in ["bank.edn", "bank-neg.edn"] {
        let reads = parse_balances(&read(file)).unwrap();
        assert!(!reads.is_empty());
        assert_eq!(bank::first_invalid_read(&reads, true), None, "{file}");
    }
    let mut reads = parse_balances(&read("bank.edn")).unwrap();
    *reads[100].values_mut().next().unwrap() += 1;
    assert_eq!(bank::first_invalid_read(&reads, true), Some(&reads[100]));
}

/// The elements were added as `[key element]` but are read without the key, so no added element is found.
/// With the keys removed, the history is valid.
#[test]
fn set_with_mismatched_elements_is_rejected() {
    let is_valid = |text: &str| {
        let history = edn::parse(text, Subject::Set).unwrap();
        check_linearizable(&UniqueSet, &history).is_ok()
    };
    let text = read("set_full.edn");
    assert!(!is_valid(&text));
    let without_key = |line: &str| match line.split_once(":f :add, :value [0 ") {
        Some((before, after)) => format!("{before}:f :add, :value {}\n", after.replacen(']', "", 1)),
        None => format!("{line}\n"),
    };
    assert!(is_valid(&text.lines().map(without_key).collect::<String>()));
}

#[test]
fn edn_round_trip_preserves_history_and_verdict() {
    let shape = TxnHistoryOptions { transactions: 200, lists: 3, clients: 5, lost: 0.2, seed: 3 };
    let mut history = generate(&shape);
    // A lost append is still detected after the round trip.
    for broken in [false, true] {
        if broken {
            // This read comes after all other transactions, but finds the list empty.
            history.push(ok(u64::MAX - 3, u64::MAX - 2, "list-0-0:"));
        }
        let back = parse_transactions(&edn::transactions_to_text(&history)).unwrap();
        let operations = |history: &[Transaction]| -> Vec<_> {
            history.iter().map(|transaction| (transaction.outcome, transaction.operations.clone())).collect()
        };
        assert_eq!(operations(&back), operations(&history));
        assert_eq!(check(&back).is_ok(), !broken);
    }
}
