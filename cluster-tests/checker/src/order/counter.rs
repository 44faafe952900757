//! Counter check, for keys that are only incremented: every observed value lies between the sum of the
//! increments that definitely took effect before it, and the sum of those that possibly did.
//!
//! Like Jepsen's counter checker (`jepsen.checker/counter`), but for increments of both signs.

use super::{Kind, Reporter, is_local, may_write};
use crate::history::{Input, Operation, Outcome, Output};

pub(super) fn check<'a>(operations: &[&'a Operation], report: &mut impl Reporter<'a>) {
    let by = |op: &Operation| match op.input {
        Input::Incr { by } if may_write(op) => Some(i128::from(by)),
        _ => None,
    };
    let adds: Vec<(&Operation, i128)> = operations.iter().filter_map(|op| Some((*op, by(op)?))).collect();
    if adds.is_empty() || operations.iter().any(|op| may_write(op) && by(op).is_none()) {
        return;
    }
    let only_up = adds.iter().all(|(_, by)| *by >= 0);
    let bounds = CounterRange::of(&adds);
    for op in operations {
        let Some(value) = observed_count(op) else { continue };
        let (low, high) = bounds.at(op, by(op).unwrap_or_default());

        // With increments of both signs, a count out of range could mean either a lost or a repeated one.
        match (value < low, value > high, only_up) {
            (false, false, _) => {}
            (true, _, true) => report(Kind::LostWrite, op, None),
            (_, true, true) => report(Kind::AppliedTwice, op, None),
            (.., false) => report(Kind::CounterOutOfRange, op, None),
        }
    }
}

/// The count in an operation's result. Local reads are skipped, because they may be stale. Non-numeric
/// values are left to the linearizability search.
fn observed_count(op: &Operation) -> Option<i128> {
    match &op.output {
        Some(Output::Read(_)) if is_local(op) => None,
        Some(Output::Read(None)) => Some(0),
        Some(Output::Read(Some(seen))) => seen.value.parse().ok(),
        Some(Output::Written { value: Some(value), .. }) => value.parse().ok(),
        _ => None,
    }
}

/// Prefix sums of the increments: possible ones by call time, definite ones by return time.
struct CounterRange {
    called: PrefixSums,
    returned: PrefixSums,
}

impl CounterRange {
    fn of(adds: &[(&Operation, i128)]) -> Self {
        let called = adds.iter().map(|(op, by)| (op.call_ns, *by));
        let definite = adds.iter().filter(|(op, _)| op.outcome == Outcome::Ok);
        Self {
            called: PrefixSums::of(called),
            returned: PrefixSums::of(definite.map(|(op, by)| (op.return_ns, *by))),
        }
    }

    /// The minimum and maximum count that `op` can observe. `own` is its own increment.
    fn at(&self, op: &Operation, own: i128) -> (i128, i128) {
        let (down, up) = self.called.before(op.return_ns.saturating_add(1));
        let (definite_down, definite_up) = self.returned.before(op.call_ns);

        // The minimum counts the positive increments that definitely came first and every negative one that
        // may have; the maximum is the reverse. `down` and `up` already contain `own`, but it is also
        // definite, so it is added to the side that lacks it.
        (definite_up + down + own.max(0), definite_down + up + own.min(0))
    }
}

/// Prefix sums over time. Each element is a time in ns, and the sums of the negative and of the positive
/// increments up to it.
struct PrefixSums(Vec<(u64, i128, i128)>);

impl PrefixSums {
    fn of(adds: impl Iterator<Item = (u64, i128)>) -> Self {
        let mut adds: Vec<_> = adds.collect();
        adds.sort_unstable();
        let mut down = 0;
        let mut up = 0;
        let running = adds.into_iter().map(|(at_ns, by)| {
            down += by.min(0);
            up += by.max(0);
            (at_ns, down, up)
        });
        Self(running.collect())
    }

    fn before(&self, at_ns: u64) -> (i128, i128) {
        let count = self.0.partition_point(|(until_ns, ..)| *until_ns < at_ns);
        count.checked_sub(1).map_or((0, 0), |last| (self.0[last].1, self.0[last].2))
    }
}
