//! The restart strategy of the linearizability search: short attempts first.
//!
//! A wrong guess about an operation with unknown outcome may only show much later, and everything in
//! between is tried in every order before the guess is undone. Each attempt therefore has a budget of
//! steps, and a limit on how many such operations it linearizes in a row (a *run*). An attempt that exceeds
//! its budget is abandoned, and the search restarts with other limits, as in solvers for other hard
//! problems (Gomes, Selman and Kautz, 1998). The result is still exact, because an abandoned attempt
//! concludes nothing.

use super::{AttemptResult, Search};
use crate::model::Model;

/// The limit on consecutive operations with unknown outcome, for successive attempts.
const RUNS_MAX: [usize; 3] = [1, 2, 3];

/// Each pass makes one attempt for each of `RUNS_MAX`. The budget of an attempt is the number of remaining
/// steps, divided by the divisor of its pass. The steps left after these passes go to an attempt without a
/// run limit.
const BUDGET_DIVISORS: [u64; 3] = [1000, 100, 10];

impl<M: Model> Search<'_, M> {
    /// Runs attempts until one is conclusive. Without unknown outcomes there is nothing to limit, so one
    /// attempt is enough.
    pub(super) fn attempts(&mut self) -> AttemptResult {
        // The largest run limit that has been searched completely. Attempts up to it are skipped.
        let mut exhausted = if self.unknown.count() == 0 { usize::MAX } else { 0 };
        for (share, run_max) in
            BUDGET_DIVISORS.into_iter().flat_map(|share| RUNS_MAX.map(|run_max| (share, run_max)))
        {
            if run_max <= exhausted {
                continue;
            }
            match self.attempt(run_max, self.steps_left / share) {
                AttemptResult::Found => return AttemptResult::Found,
                AttemptResult::Exhausted if !self.pruned => return AttemptResult::Exhausted,
                AttemptResult::Exhausted => exhausted = run_max,
                AttemptResult::OutOfSteps => {}
            }
        }
        self.attempt(usize::MAX, self.steps_left)
    }
}
