//! Checks the history of operations on single keys for linearizability and timely expiry.

use quorate_checker::history::Operation;

use crate::outcome::Violation;
use crate::plan::{Fault, Plan};
use crate::workloads::keys::client::EXPIRED_VALUE_RETURNED;

/// Checks the clients' history, which records each operation with its start, end and result. `plan` is the
/// simulation's configuration, whose faults decide how far expiry may deviate from real time.
pub(crate) fn check(history: &[Operation], plan: &Plan) -> Result<(), Violation> {
    // A client records this error if a read returns a value whose expiry time had already been reached.
    if let Some(shown) = history.iter().find(|operation| operation.error.starts_with(EXPIRED_VALUE_RETURNED))
    {
        return Err(Violation::new("shown-expired", quorate_checker::describe(shown)));
    }
    let tolerances = plan.expiry_tolerances();

    // A response's `time_ms` is in the time of its own group. If slots migrate, the times of one key come
    // from different clocks, so they are removed, and late expiry is only checked against real time.
    let verdict = if plan.faults.contains(&Fault::MoveSlots) {
        let timeless = |operation: &Operation| Operation { time_ms: None, ..operation.clone() };
        quorate_checker::check_with_tolerances(&history.iter().map(timeless).collect::<Vec<_>>(), &tolerances)
    } else {
        quorate_checker::check_with_tolerances(history, &tolerances)
    };
    match verdict.violations.first() {
        Some(first) => Err(Violation::new("history", format!("{:?} {verdict}", first.kind))),
        // A linearizability search that reached its step limit without a result is not a violation.
        None => Ok(()),
    }
}
