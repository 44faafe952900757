//! The consistency checker. It takes a history, the record of all client operations of a test, and returns
//! a verdict: whether a correct store could have produced these results, and if not, why. The checks
//! themselves use no clock or I/O.
//!
//! Linearizability is a local property (Herlihy and Wing, 1990), so keys are checked independently and in
//! parallel. The cheap checks in [`order`] classify anomalies by kind; the linearizability search finds the
//! ones they miss. Local (stale) reads have weaker guarantees and are checked only by [`order`].
//!
//! Record client operations in the format of [`history`] and pass them to [`check`]. The [`Verdict`] lists
//! each [`Violation`]; [`timeline`] renders a failing history as HTML, and [`edn`] converts histories for
//! Jepsen and Knossos. [`transactions`] checks multi-key histories, and [`failover`] checks that unknown
//! outcomes occur only where they are allowed.
//!
//! The checker does not know how a history was produced, so the harness (which tests real processes) and
//! the simulator share it.

#[cfg(test)]
mod brute_force;
pub mod clock_bounds;
pub mod corpus;
pub mod edn;
mod expiry_time;
pub mod failover;
pub mod generate;
#[cfg(test)]
mod generated_history_tests;
pub mod hash_field;
pub mod history;
#[cfg(test)]
mod history_builder;
pub mod minimise;
pub mod model;
mod observed_values;
pub mod order;
pub mod pubsub;
pub mod register;
pub mod search;
#[cfg(test)]
mod tests;
pub mod timeline;
pub mod transactions;
pub mod unique_set;
mod verdict;
pub mod write_loss_window;

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use self::clock_bounds::Tolerances;
use self::model::{Interval, Model};
use self::register::Register;
use self::search::SearchResult;
pub use self::search::Stuck;
pub use self::verdict::{Kind, Verdict, Violation};
use crate::history::{Consistency, Input, Operation, Outcome};

/// The maximum number of operations that the linearizability search tries to apply on one key. That is
/// seconds of work, and far more than a valid history needs.
pub const STEPS_MAX: u64 = 5_000_000;

/// Runs every check that does not need real time on a Quorate history. Expiry times are checked against the
/// group time that the responses report.
pub fn check(history: &[Operation]) -> Verdict {
    check_with_tolerances(history, &Tolerances::NONE)
}

/// Runs every check on a Quorate history, including expiry times against real time.
pub fn check_with_tolerances(history: &[Operation], tolerances: &Tolerances) -> Verdict {
    let mut verdict = check_linearizable(&Register::default(), history);
    let mut violations = order::check(history, tolerances);
    violations.append(&mut verdict.violations);
    verdict.violations = violations;
    verdict
}

/// Runs only the linearizability search, against a single-key model.
pub fn check_linearizable<M>(model: &M, history: &[Operation]) -> Verdict
where
    M: Model<Op = Operation> + Sync,
{
    let keys: Vec<_> = by_key(history).into_iter().collect();
    let mut verdict = Verdict { operations: history.len(), keys: keys.len(), ..Verdict::default() };
    for ((key, operations), result) in keys.iter().zip(parallel_map(&keys, |(_, key)| search_key(model, key)))
    {
        match result {
            SearchResult::Linearizable => {}
            SearchResult::Undecided => verdict.undecided.push((*key).to_owned()),
            SearchResult::NotLinearizable(stuck) => verdict.violations.push(Violation {
                key: (*key).to_owned(),
                kind: Kind::NotLinearizable,
                detail: stuck_at(operations, &stuck),
            }),
        }
    }
    verdict
}

fn search_key<M: Model<Op = Operation>>(model: &M, operations: &[&Operation]) -> SearchResult {
    let intervals: Vec<_> = operations.iter().copied().filter_map(interval).collect();
    search::search(model, &intervals, STEPS_MAX)
}

/// Returns where the search fails on one key's operations, as indices into them, or `None` if it does not
/// fail.
pub fn explain<M: Model<Op = Operation>>(model: &M, operations: &[Operation]) -> Option<Stuck> {
    let (indices, intervals): (Vec<usize>, Vec<_>) =
        operations.iter().enumerate().filter_map(|(at, op)| Some((at, interval(op)?))).unzip();
    match search::search(model, &intervals, STEPS_MAX) {
        SearchResult::Linearizable | SearchResult::Undecided => None,
        SearchResult::NotLinearizable(Stuck { placed, blocked, state }) => {
            let placed = placed.into_iter().map(|at| indices[at]).collect();
            Some(Stuck { placed, blocked: indices[blocked], state })
        }
    }
}

fn stuck_at(operations: &[&Operation], stuck: &Stuck) -> String {
    let intervals: Vec<_> = operations.iter().copied().filter_map(interval).collect();
    let placed = stuck.placed.len();
    let all = intervals.len();
    let blocked = describe(intervals[stuck.blocked].op);
    format!(
        "after linearizing {placed} of {all} operations, with the key in state {}, no order explains \
         {blocked}",
        stuck.state
    )
}

/// Maps the items on all CPUs and returns the results in order.
fn parallel_map<T: Sync, R: Send>(items: &[T], function: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let threads = thread::available_parallelism().map_or(1, NonZero::get).min(items.len().max(1));
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else { return done };
            done.push((at, function(item)));
        }
    };
    let mut all: Vec<(usize, R)> = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap_or_else(|e| std::panic::resume_unwind(e)))
            .collect()
    });
    all.sort_unstable_by_key(|(at, _)| *at);
    all.into_iter().map(|(_, result)| result).collect()
}

/// The operations of each key, in the order of the history.
fn by_key(history: &[Operation]) -> BTreeMap<&str, Vec<&Operation>> {
    let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys
}

/// The interval in which an operation took effect. `None` for operations that need no linearization point:
/// failed operations, reads without a response, and local reads.
fn interval(op: &Operation) -> Option<Interval<'_, Operation>> {
    let return_ns = match (op.outcome, &op.input) {
        (Outcome::Fail, _) | (Outcome::Unknown, Input::Get(_)) | (_, Input::Get(Consistency::Local)) => {
            return None;
        }
        (Outcome::Ok, _) => Some(op.return_ns),
        (Outcome::Unknown, _) => None,
    };
    Some(Interval { op, call_ns: op.call_ns, return_ns })
}

/// A one-line, human-readable description of an operation.
pub fn describe(op: &Operation) -> String {
    let Operation { client, node, call_ns, return_ns, input, output, outcome, .. } = op;
    let output = output.as_ref().map_or(String::new(), |o| format!(" {o:?}"));
    let called = call_ns / 1000;
    let returned = return_ns / 1000;
    format!("client {client} at node {node}, {called}..{returned} µs: {input:?} → {outcome:?}{output}")
}
