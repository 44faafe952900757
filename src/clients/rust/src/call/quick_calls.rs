//! Decides whether the recent calls of one kind, reads or writes, were so quick that a short silence is
//! suspect. A call is *quick* if its first attempt ends it in less than [`QUICK_LIMIT`].

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const QUICK_LIMIT: Duration = Duration::from_millis(20);
/// The silence before a call's first hedge, once enough calls were quick.
const HEDGE_DELAY: Duration = Duration::from_millis(80);
const NEEDED_AT_START: u32 = 10;
/// With this number, less than 1 % of a series of calls can be both slow and hedged early.
const NEEDED_AFTER_SLOW_CALL: u32 = 100;

/// The number of quick calls that must still end before calls hedge early.
#[derive(Debug)]
pub(crate) struct QuickCalls {
    needed: AtomicU32,
}

impl Default for QuickCalls {
    fn default() -> Self {
        Self { needed: AtomicU32::new(NEEDED_AT_START) }
    }
}

impl QuickCalls {
    /// Counts a call that its first attempt has ended after this time.
    ///
    /// A call that a hedge has ended must not count as slow. Otherwise, the calls that follow it during a
    /// failover would wait for the whole hedge delay at the silent node, which is not avoided yet.
    pub(super) fn record(&self, duration: Duration) {
        if duration < QUICK_LIMIT {
            let _ = self.needed.try_update(Relaxed, Relaxed, |needed| needed.checked_sub(1));
        } else {
            self.needed.store(NEEDED_AFTER_SLOW_CALL, Relaxed);
        }
    }

    pub(super) fn first_hedge_delay(&self, call_hedge_delay: Duration) -> Duration {
        if self.needed.load(Relaxed) == 0 { call_hedge_delay.min(HEDGE_DELAY) } else { call_hedge_delay }
    }
}
