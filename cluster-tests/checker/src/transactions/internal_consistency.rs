//! Internal consistency check: a read must agree with the other operations of its own transaction.

use super::transaction::{MicroOp, Transaction};
use super::verdict::{Anomaly, AnomalyKind};
use crate::history::Outcome;

/// Whether a read agrees with the operations before it, and with those after it.
type Agrees = fn(before: &[MicroOp], key: &str, list: &[u64], after: &[MicroOp]) -> bool;

/// Returns the transactions that contradict themselves.
pub(super) fn check(history: &[Transaction], agrees: Agrees) -> Vec<Anomaly> {
    let is_wrong = |transaction: &&Transaction| {
        let all = &transaction.operations;
        let disagrees = |(at, operation): (usize, &MicroOp)| match operation {
            MicroOp::Read { key, list } => !agrees(&all[..at], key, list, &all[at + 1..]),
            MicroOp::Append { .. } => false,
        };
        transaction.outcome == Outcome::Ok && all.iter().enumerate().any(disagrees)
    };
    let anomaly = |transaction: &Transaction| Anomaly {
        kind: AnomalyKind::Internal,
        detail: format!("a transaction contradicts itself\n{transaction}"),
    };
    history.iter().filter(is_wrong).map(anomaly).collect()
}

/// A list read must equal the transaction's previous read plus its appends since then, and must not contain
/// its later appends.
pub(super) fn of_list(before: &[MicroOp], key: &str, list: &[u64], after: &[MicroOp]) -> bool {
    let appends_shown = |operation: &MicroOp| match operation {
        MicroOp::Append { key: other, element } => other == key && list.contains(element),
        MicroOp::Read { .. } => false,
    };
    if after.iter().any(appends_shown) {
        return false;
    }
    let mut rest = list;
    for operation in before.iter().rev().filter(|operation| operation.key() == key) {
        match operation {
            MicroOp::Append { element, .. } => match rest.split_last() {
                Some((last, others)) if last == element => rest = others,
                _ => return false,
            },
            MicroOp::Read { list: earlier, .. } => return rest == earlier,
        }
    }
    true
}

/// A register read must return the value of the transaction's previous write or read. A register's write is
/// recorded as an append, and its read as a list of at most one element.
pub(super) fn of_register(before: &[MicroOp], key: &str, list: &[u64], _: &[MicroOp]) -> bool {
    match before.iter().rfind(|operation| operation.key() == key) {
        Some(MicroOp::Append { element, .. }) => *list == [*element],
        Some(MicroOp::Read { list: earlier, .. }) => list == earlier,
        None => true,
    }
}
