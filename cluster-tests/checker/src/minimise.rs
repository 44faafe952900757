//! Minimises a failing history to a few operations that contradict each other.
//!
//! Uses delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002).
//! Deleting a write would create false anomalies, because reads would return values that were never written.
//! Excluded operations are therefore weakened instead: a read is dropped, which only removes constraints, and
//! a write may take effect at any time after its call, or never. If the history still fails in the same way,
//! the operation is irrelevant to the failure. The remaining operations contradict each other regardless of
//! the rest.

use crate::clock_bounds::Tolerances;
use crate::history::{Input, Operation, Outcome};
use crate::model::{Interval, Model};
use crate::search::SearchResult;
use crate::{Kind, Violation, interval, order, search};

/// Step limit for the linearizability search on one candidate, which is a subset of the operations. A
/// candidate that needs more steps counts as passing.
const STEPS_MAX: u64 = 20_000;
/// Maximum number of candidates to try.
const CANDIDATES_MAX: usize = 1000;

/// Returns the smallest subset found of the key's operations that still shows the same kind of violation.
pub fn minimal<M>(
    model: &M,
    history: &[Operation],
    violation: &Violation,
    tolerances: &Tolerances,
) -> Vec<Operation>
where
    M: Model<Op = Operation>,
{
    let operations: Vec<&Operation> = history.iter().filter(|op| op.key == violation.key).collect();
    let fails = |retained: &[usize]| match violation.kind {
        Kind::NotLinearizable => search_fails(model, &operations, retained),
        kind => {
            let weakened = weaken(&operations, retained);
            order::check(&weakened, tolerances).iter().any(|violation| violation.kind == kind)
        }
    };
    let all: Vec<usize> = (0..operations.len()).collect();
    let retained = reduce(cut_tail(all, &operations, &fails), fails);
    retained.into_iter().map(|at| operations[at].clone()).collect()
}

/// Pairs every operation with whether it is retained.
fn marked<'a, 'b>(
    operations: &'b [&'a Operation],
    retained: &'b [usize],
) -> impl Iterator<Item = (&'a Operation, bool)> + 'b {
    let mut retained = retained.iter().copied().peekable();
    operations.iter().enumerate().map(move |(at, op)| (*op, retained.next_if_eq(&at).is_some()))
}

/// Drops the excluded reads and marks the excluded writes as unknown, which the cheap checks tolerate.
fn weaken(operations: &[&Operation], retained: &[usize]) -> Vec<Operation> {
    let weakened = |(op, retained): (&Operation, bool)| match (retained, &op.input) {
        (true, _) => Some(op.clone()),
        (false, Input::Get(_)) => None,
        // A failed write stays failed: as an unknown one, it could explain a read of its value.
        (false, _) if op.outcome == Outcome::Fail => Some(op.clone()),
        (false, _) => Some(Operation { outcome: Outcome::Unknown, output: None, ..op.clone() }),
    };
    marked(operations, retained).filter_map(weakened).collect()
}

/// Whether the search still fails when an excluded write may take effect late or never, but only with its
/// recorded result.
fn search_fails<M: Model<Op = Operation>>(model: &M, operations: &[&Operation], retained: &[usize]) -> bool {
    let weakened = |(op, retained)| {
        let known = interval(op)?;
        match (retained, &op.input) {
            (true, _) => Some(known),
            (false, Input::Get(_)) => None,
            (false, _) => Some(Interval { return_ns: None, ..known }),
        }
    };
    let intervals: Vec<_> = marked(operations, retained).filter_map(weakened).collect();
    matches!(search::search(model, &intervals, STEPS_MAX), SearchResult::NotLinearizable(_))
}

/// Drops the latest operations by bisection, since most failures appear long before the end.
fn cut_tail(
    mut retained: Vec<usize>,
    operations: &[&Operation],
    fails: &impl Fn(&[usize]) -> bool,
) -> Vec<usize> {
    retained.sort_by_key(|at| operations[*at].call_ns);
    let sorted = |mut indices: Vec<usize>| {
        indices.sort_unstable();
        indices
    };

    // The lengths of the longest prefix known to pass and of the shortest known to fail.
    let mut good = 0;
    let mut bad = retained.len();
    while good + 1 < bad {
        let middle = usize::midpoint(good, bad);
        if fails(&sorted(retained[..middle].to_vec())) { bad = middle } else { good = middle }
    }
    retained.truncate(bad);
    sorted(retained)
}

/// Zeller's `ddmin`: removes ever smaller chunks until no single operation can be removed.
fn reduce(mut retained: Vec<usize>, fails: impl Fn(&[usize]) -> bool) -> Vec<usize> {
    let mut chunks = 2;
    let mut candidates = 0;
    while retained.len() > 1 && candidates < CANDIDATES_MAX {
        let chunk_len = retained.len().div_ceil(chunks);
        let without = |from: usize| {
            let to = retained.len().min(from + chunk_len);
            [&retained[..from], &retained[to..]].concat()
        };
        let smaller = (0..retained.len()).step_by(chunk_len).map(without).find(|candidate| {
            candidates += 1;
            fails(candidate)
        });
        match smaller {
            Some(smaller) => {
                retained = smaller;
                chunks = (chunks - 1).max(2);
            }
            None if chunk_len == 1 => break,
            None => chunks = (chunks * 2).min(retained.len()),
        }
    }
    retained
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::{HistoryOptions, Mix, generate};
    use crate::history_builder::{incr, read, set};
    use crate::register::Register;
    use crate::{check, check_linearizable};

    fn reduced(history: &[Operation], kind: Kind) -> Vec<Operation> {
        let verdict = check(history);
        let violation = verdict.violations.iter().find(|violation| violation.kind == kind);
        minimal(
            &Register::default(),
            history,
            violation.expect("the history has a violation of this kind"),
            &Tolerances::NONE,
        )
    }

    #[test]
    fn stale_read_keeps_the_missed_write() {
        let history = [
            set(0, 1, "a", 1),
            read(2, 3, Some(("a", 1))),
            set(4, 5, "b", 2),
            read(6, 7, Some(("b", 2))),
            set(8, 9, "c", 3),
            read(10, 11, Some(("a", 1))),
            set(12, 13, "d", 4),
        ];
        let left = reduced(&history, Kind::NotLinearizable);
        assert_eq!(left.last(), Some(&history[5]));
        assert_eq!(left.len(), 2, "{left:?}");
        assert!(!check_linearizable(&Register::default(), &left).is_ok());
    }

    /// If the first increment were deleted rather than weakened, the second one's result would look wrong.
    #[test]
    fn excluded_write_still_explains_later_results() {
        let history = [incr(0, 1, 1, Some((1, 1))), incr(2, 3, 1, Some((2, 2))), incr(4, 5, 1, Some((2, 3)))];
        let left = reduced(&history, Kind::NotLinearizable);
        assert!(left.contains(&history[2]) && left.len() == 2, "{left:?}");
    }

    #[test]
    fn long_history_shrinks_to_a_few_operations() {
        let kinds = [
            (Mix::Register, Kind::NotLinearizable),
            (Mix::Append, Kind::NotLinearizable),
            (Mix::Everything, Kind::StaleRead),
        ];
        for (mix, kind) in kinds {
            let shape = HistoryOptions { operations: 120, keys: 1, clients: 5, unknown: 0.03, mix, seed: 5 };
            let mut history = generate(&shape);
            let reads = |op: &&Operation| matches!(op.output, Some(crate::history::Output::Read(Some(_))));
            let early = history.iter().find(reads).and_then(|op| op.output.clone());
            let late = history.iter().rposition(|op| reads(&op)).expect("there are reads");
            history[late].output = early;
            let left = reduced(&history, kind);
            assert!(left.len() <= 4 && !check_linearizable(&Register::default(), &left).is_ok(), "{left:?}");
        }
    }
}
