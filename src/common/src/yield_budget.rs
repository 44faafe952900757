//! Cooperative yielding for long-running work. A node has few threads, so a task that does not yield delays
//! heartbeats.

use tokio::task::yield_now;
use tokio::time::Instant;

use crate::limits::TIME_SLICE_MAX;

/// Tracks how long a task has run without yielding.
#[derive(Debug)]
pub struct YieldBudget {
    started: Instant,
}

impl YieldBudget {
    /// Starts a new time slice.
    pub fn start() -> Self {
        Self { started: Instant::now() }
    }

    /// Yields to other tasks if the time slice has lasted [`TIME_SLICE_MAX`]. Call this between units of work.
    pub async fn yield_if_exhausted(&mut self) {
        if self.started.elapsed() >= TIME_SLICE_MAX {
            yield_now().await;
            *self = Self::start();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn yields_only_when_budget_is_exhausted() {
        let mut budget = YieldBudget::start();
        sleep(TIME_SLICE_MAX);
        assert!(budget.yield_if_exhausted().now_or_never().is_none(), "an exhausted budget did not yield");
        let mut budget = YieldBudget { started: Instant::now() + 1000 * TIME_SLICE_MAX };
        assert!(budget.yield_if_exhausted().now_or_never().is_some(), "a fresh budget yielded");
    }
}
