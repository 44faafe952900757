//! Mutual exclusion check. A set-if-absent acquires a lock (a lease, if it has a TTL), which must never have
//! two holders.

use super::{Kind, Reporter, latest_effect_ns, may_write, version};
use crate::history::{Expect, Input, Operation, Outcome, Output};

/// Reports two grants with no write between them in version order, unless the first had expired.
pub(super) fn check<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let mut writes: Vec<(u64, &Operation)> = operations
        .iter()
        .filter(|op| may_write(op) && op.outcome == Outcome::Ok)
        .filter_map(|op| Some((version(op)?, *op)))
        .collect();
    writes.sort_by_key(|(version, _)| *version);
    // A write without a version may have released the lock. A write has no version if its outcome is unknown,
    // or if it used the Redis protocol.
    let unordered: Vec<_> = operations.iter().filter(|op| may_write(op) && version(op).is_none()).collect();
    for pair in writes.windows(2) {
        let before = pair[0].1;
        let after = pair[1].1;
        let may_be_released = || {
            unordered.iter().any(|op| op.call_ns <= after.return_ns && latest_effect_ns(op) >= before.call_ns)
        };
        if is_grant(before) && is_grant(after) && grants_overlap(before, after) && !may_be_released() {
            report(Kind::GrantedTwice, after, Some(before));
        }
    }
}

fn is_grant(op: &Operation) -> bool {
    let if_absent = matches!(op.input, Input::Cas { expect: Expect::Absent, .. });
    if_absent && matches!(op.output, Some(Output::Written { .. }))
}

/// Whether the first grant was still valid when the second was made, by group time. `false` if a time is
/// needed but was not reported.
fn grants_overlap(first: &Operation, second: &Operation) -> bool {
    let Some(ttl_ms) = first.input.ttl_ms() else { return true };
    match (first.time_ms, second.time_ms) {
        (Some(first_ms), Some(second_ms)) => second_ms < first_ms.saturating_add(ttl_ms),
        _ => false,
    }
}
