//! The limit on hedges, which keeps a slow cluster from getting twice the load. A *hedge* is an extra
//! attempt that a call sends because its earlier attempts are silent.
//!
//! The budget is kept as a debt: each hedge adds to it, and each call repays a little. Hedges are allowed
//! until the debt reaches the *burst* size. Beyond that, a call that is running out of time may still
//! *overdraw* the budget, at a low rate.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The debt of one hedge. Each call repays one unit, so one call in ten may hedge.
const HEDGE_COST: usize = 10;
/// The hedges that are allowed in addition to one for each concurrent call.
const BURST_MIN: usize = 10;

/// The budget that all calls of a client share.
#[derive(Debug, Default)]
pub(crate) struct HedgeBudget(Mutex<Account>);

#[derive(Debug, Default)]
struct Account {
    debt: usize,
    /// The number of calls in progress.
    calls: usize,
    /// The highest value of `calls` since the debt was last zero.
    calls_peak: usize,
    last_overdraft: Option<Instant>,
}

impl Account {
    fn repay(&mut self, amount: usize) {
        self.debt = self.debt.saturating_sub(amount);
        self.calls_peak = if self.debt == 0 { self.calls } else { self.calls_peak.max(self.calls) };
    }
}

impl HedgeBudget {
    pub(super) fn begin_call(&self) {
        let mut account = self.0.lock();
        account.calls += 1;
        account.repay(1);
    }

    pub(super) fn end_call(&self) {
        let mut account = self.0.lock();
        account.calls -= 1;

        // This only updates `calls_peak`.
        account.repay(0);
    }

    /// Pays for a hedge if the debt stays within the burst.
    pub(super) fn try_spend(&self) -> bool {
        let mut account = self.0.lock();
        let is_allowed = account.debt + HEDGE_COST <= (BURST_MIN + account.calls_peak) * HEDGE_COST;
        if is_allowed {
            account.debt += HEDGE_COST;
        }
        is_allowed
    }

    /// Pays for a hedge beyond the burst, unless there was another within `interval`.
    pub(super) fn try_overdraw(&self, interval: Duration) -> bool {
        let mut account = self.0.lock();
        let is_allowed = account.last_overdraft.is_none_or(|last| last.elapsed() >= interval);
        if is_allowed {
            account.last_overdraft = Some(Instant::now());
            account.debt += HEDGE_COST;
        }
        is_allowed
    }

    /// Takes back the cost of a call's hedges. It is called if a hedge has succeeded while an earlier
    /// attempt was still silent, which shows that one node is slow, and not the cluster.
    pub(super) fn refund(&self, hedges: usize) {
        self.0.lock().repay(hedges * HEDGE_COST);
    }

    /// Cancels the whole debt. It is called instead of `refund` if that hedge had overdrawn the budget.
    pub(super) fn clear(&self) {
        self.0.lock().repay(usize::MAX);
    }
}
