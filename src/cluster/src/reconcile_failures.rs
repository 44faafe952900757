//! The failures of the reconciliation loop. One failed iteration is normal during an election, but a series
//! of them needs an operator.

use std::fmt::Display;

use parking_lot::Mutex;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use tokio::time::{Instant, timeout};

use crate::limits::RECONCILE_WARNING_INTERVAL;

/// The failed steps of one iteration.
#[derive(Debug, Default)]
pub(crate) struct Failures(Mutex<Vec<String>>);

impl Failures {
    pub(crate) fn add(&self, what: &str, error: impl Display) {
        self.0.lock().push(format!("{what}: {error}"));
    }

    /// Runs an idempotent step with a timeout, because it would hang without a quorum. Records a failure,
    /// and returns whether the step has succeeded.
    pub(crate) async fn attempt<T, E: Display>(
        &self,
        what: String,
        step: impl Future<Output = Result<T, E>>,
    ) -> bool {
        match timeout(ADMIN_RPC_TIMEOUT, step).await {
            Ok(Ok(_)) => return true,
            Ok(Err(error)) => self.add(&what, error),
            Err(_) => self.add(&what, "timed out"),
        }
        false
    }
}

/// Consecutive iterations that have failed.
#[derive(Debug, Default)]
pub(crate) struct FailureStreak {
    next_warning_at: Option<Instant>,
}

impl FailureStreak {
    /// Logs the failures of an iteration that has ended.
    pub(crate) fn record(&mut self, failures: Failures) {
        let failures = failures.0.into_inner();
        if failures.is_empty() {
            self.next_warning_at = None;
        } else if self.should_warn(Instant::now()) {
            tracing::warn!(?failures, "reconciliation keeps failing; will retry");
        } else {
            tracing::debug!(?failures, "reconciliation failed; will retry");
        }
    }

    /// Records a failed iteration, and returns whether a warning is due.
    fn should_warn(&mut self, now: Instant) -> bool {
        let warning_at = self.next_warning_at.get_or_insert(now + RECONCILE_WARNING_INTERVAL);
        if now < *warning_at {
            return false;
        }
        *warning_at = now + RECONCILE_WARNING_INTERVAL;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_failures_cause_one_warning_in_each_interval() {
        let mut streak = FailureStreak::default();
        let start = Instant::now();
        let warnings =
            [0, 1, 2, 3, 4].map(|step| streak.should_warn(start + RECONCILE_WARNING_INTERVAL / 2 * step));
        assert_eq!(warnings, [false, false, true, false, true]);
    }
}
