//! Cheap anomaly checks based on versions, times and unique values. Each anomaly is reported with its kind.
//!
//! They rely on three per-key invariants: versions strictly increase, group time never goes backwards, and
//! each value or element is written by exactly one operation. The checks have no false positives: if an
//! operation with unknown outcome could explain a result, they leave it to the linearizability search.

mod counter;
mod list;
mod local_reads;
mod lock;
mod lost_writes;
mod real_time_predecessors;
#[cfg(test)]
mod tests;
mod time_and_expiry;
mod value_origins;
mod versions;

use crate::clock_bounds::Tolerances;
use crate::history::{Consistency, Input, Operation, Outcome, Output};
use crate::{Kind, Violation, by_key, describe};

/// Runs all cheap checks and returns the violations.
pub fn check(history: &[Operation], tolerances: &Tolerances) -> Vec<Violation> {
    let mut violations = Vec::new();
    for operations in by_key(history).into_values() {
        let mut report = |kind, op: &Operation, by: Option<&Operation>| {
            let by = by.map_or(String::new(), |by| format!("; against {}", describe(by)));
            violations.push(Violation { key: op.key.clone(), kind, detail: describe(op) + &by });
        };
        value_origins::check(&operations, &mut report);
        versions::check(&operations, &mut report);
        lost_writes::check(&operations, &mut report);
        local_reads::check(&operations, &mut report);
        counter::check(&operations, &mut report);
        list::check(&operations, &mut report);
        lock::check(&operations, &mut report);
        time_and_expiry::check(&operations, tolerances, &mut report);
    }
    violations
}

/// A callback that receives the kind of violation, the offending operation, and optionally one that it
/// contradicts.
trait Reporter<'a>: FnMut(Kind, &'a Operation, Option<&'a Operation>) {}
impl<'a, F: FnMut(Kind, &'a Operation, Option<&'a Operation>)> Reporter<'a> for F {}

/// Whether the operation is a read from one node's own replica, which may be stale.
fn is_local(op: &Operation) -> bool {
    op.input == Input::Get(Consistency::Local)
}

/// Whether the operation is a write that may have changed something.
fn may_write(op: &Operation) -> bool {
    let refused = matches!(op.output, Some(Output::Mismatch { .. } | Output::Missing | Output::NotANumber));
    !matches!(op.input, Input::Get(_)) && op.outcome != Outcome::Fail && !refused
}

/// Whether the operation may remove the key, immediately or by expiry.
fn may_remove(op: &Operation) -> bool {
    may_write(op) && (op.input == Input::Delete || op.input.ttl_ms().is_some())
}

/// Whether a linearizable result shows that the key was absent when the operation took effect.
fn observes_absent(op: &Operation) -> bool {
    let absent = matches!(
        op.output,
        Some(
            Output::Read(None)
                | Output::Written { created: Some(true), .. }
                | Output::Deleted { deleted: false, .. }
                | Output::Missing
        )
    );
    absent && !is_local(op)
}

/// The latest time at which the operation can take effect, in ns.
fn latest_effect_ns(op: &Operation) -> u64 {
    if op.outcome == Outcome::Unknown { u64::MAX } else { op.return_ns }
}

fn version(op: &Operation) -> Option<u64> {
    op.output.as_ref().and_then(Output::version)
}
