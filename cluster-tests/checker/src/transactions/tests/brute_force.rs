//! Compares the transaction checker with brute force on thousands of small random histories, valid and
//! invalid.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const HISTORIES: u64 = 8000;
const TRANSACTIONS_MAX: usize = 5;
const KEYS: [&str; 2] = ["x", "y"];

type Lists = BTreeMap<String, Vec<u64>>;

/// Returns whether the transactions that are left can be put in an order that explains every read.
fn any_order(history: &[Transaction], left: &[usize], lists: &Lists) -> bool {
    let is_ok = |at: &&usize| history[**at].outcome == Outcome::Ok;
    let Some(first_return_ns) = left.iter().filter(is_ok).map(|at| history[*at].return_ns).min() else {
        return true;
    };
    let may_be_next =
        |at: &&usize| history[**at].call_ns <= first_return_ns && !overtakes(history, left, **at);
    left.iter().filter(may_be_next).any(|&next| {
        let rest: Vec<usize> = left.iter().copied().filter(|at| *at != next).collect();
        let after = apply(&history[next], lists.clone());
        after.is_some_and(|after| any_order(history, &rest, &after))
    })
}

/// Returns whether an acknowledged transaction that is left precedes `next` in its pipeline.
fn overtakes(history: &[Transaction], left: &[usize], next: usize) -> bool {
    let mut earlier = (0..next).rev().take_while(|at| history[at + 1].continues_pipeline);
    earlier.any(|at| history[at].outcome == Outcome::Ok && left.contains(&at))
}

fn is_valid(history: &[Transaction]) -> bool {
    let possible: Vec<usize> =
        (0..history.len()).filter(|at| history[*at].outcome != Outcome::Fail).collect();
    any_order(history, &possible, &Lists::new())
}

/// Returns the lists after a transaction, if they explain what it read.
fn apply(transaction: &Transaction, mut lists: Lists) -> Option<Lists> {
    for operation in &transaction.operations {
        let list = lists.entry(operation.key().to_owned()).or_default();
        match operation {
            MicroOp::Append { element, .. } => list.push(*element),
            MicroOp::Read { list: shown, .. } if shown == list => {}
            MicroOp::Read { .. } => return None,
        }
    }
    Some(lists)
}

/// Returns a history from a store that executes single operations without any isolation. Occasionally the
/// store also applies a failed append, inserts an element before the last one, or omits the last one from a
/// read.
fn unisolated_history(random: &mut StdRng) -> Vec<Transaction> {
    let count = random.random_range(2..=TRANSACTIONS_MAX);
    let mut history: Vec<Transaction> = (0..count).map(|_| random_transaction(random)).collect();
    let mut lists = Lists::new();
    let mut element = 0;
    for _ in 0..random.random_range(count..=3 * count) {
        let transaction = &mut history[random.random_range(0..count)];
        let key = KEYS[random.random_range(0..KEYS.len())].to_owned();
        let list = lists.entry(key.clone()).or_default();
        element += 1;
        if random.random() {
            if transaction.outcome != Outcome::Fail || random.random_bool(0.02) {
                list.insert(list.len() - usize::from(!list.is_empty() && random.random_bool(0.03)), element);
            }
            transaction.operations.push(MicroOp::Append { key, element });
        } else if transaction.outcome == Outcome::Ok {
            let lacks = usize::from(random.random_bool(0.05));
            let list = list[..list.len().saturating_sub(lacks)].to_vec();
            transaction.operations.push(MicroOp::Read { key, list });
        }
    }
    history
}

fn random_transaction(random: &mut StdRng) -> Transaction {
    let call_ns = random.random_range(0..20);
    let outcome = match random.random_range(0..10) {
        0 => Outcome::Fail,
        1 => Outcome::Unknown,
        _ => Outcome::Ok,
    };
    with(outcome, call_ns, call_ns + random.random_range(1..20), "")
}

#[test]
fn checker_agrees_with_brute_force() {
    let mut verdicts = [0, 0];
    for seed in 0..HISTORIES {
        let history = unisolated_history(&mut StdRng::seed_from_u64(seed));
        let expected = is_valid(&history);
        let verdict = check(&history);
        let lines: Vec<String> = history.iter().map(Transaction::to_string).collect();
        assert_eq!(verdict.is_ok(), expected, "seed {seed}: {verdict}{}", lines.join("\n"));
        verdicts[usize::from(expected)] += 1;
    }
    assert!(
        verdicts.iter().all(|count| count * 10 > HISTORIES),
        "too few valid or too few invalid histories: {verdicts:?}"
    );
}

#[test]
fn checker_agrees_with_brute_force_on_pipelines() {
    let mut reordered = 0;
    for seed in 0..HISTORIES / 4 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut history = unisolated_history(random);
        for transaction in &mut history[1..] {
            transaction.continues_pipeline = random.random();
        }
        let verdict = check(&history);
        assert_eq!(verdict.is_ok(), is_valid(&history), "seed {seed}: {verdict}{history:#?}");
        reordered += verdict.anomalies.iter().filter(|found| found.kind == AnomalyKind::ProgramOrder).count();
    }
    assert!(reordered > 0);
}
