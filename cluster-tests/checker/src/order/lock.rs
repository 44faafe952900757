//! Mutual exclusion check. A set-if-absent acquires a lock (a lease, if it has a TTL), which must never have
//! two holders.

use super::{Kind, Reporter, may_write, version};
use crate::history::{Expect, Input, Operation, Outcome, Output};

pub(super) fn check<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let mut writes: Vec<(u64, &Operation)> = operations
        .iter()
        .filter(|op| may_write(op) && op.outcome == Outcome::Ok)
        .filter_map(|op| Some((version(op)?, *op)))
        .collect();
    writes.sort_by_key(|(version, _)| *version);
    // A write with unknown outcome may have released the lock.
    let unknown = operations.iter().filter(|op| op.outcome == Outcome::Unknown && may_write(op));
    let first_unknown_ns = unknown.map(|op| op.call_ns).min().unwrap_or(u64::MAX);
    for pair in writes.windows(2) {
        let (before, after) = (pair[0].1, pair[1].1);
        let certain = after.return_ns < first_unknown_ns;
        if certain && is_grant(before) && is_grant(after) && grants_overlap(before, after) {
            report(Kind::GrantedTwice, after, Some(before));
        }
    }
}

fn is_grant(op: &Operation) -> bool {
    let if_absent = matches!(op.input, Input::Cas { expect: Expect::Absent, .. });
    if_absent && matches!(op.output, Some(Output::Written { .. }))
}

/// Whether the first grant was still valid, in group time, when the second was made.
fn grants_overlap(first: &Operation, second: &Operation) -> bool {
    let Some(ttl_ms) = first.input.ttl_ms() else { return true };
    match (first.time_ms, second.time_ms) {
        (Some(first_ms), Some(second_ms)) => second_ms < first_ms.saturating_add(ttl_ms),
        _ => false,
    }
}
