//! The client's estimate of the cluster time. A write with an idempotency key states, in that time, until
//! when the cluster may execute it. The estimate comes from a response header and the monotonic clock, so it
//! does not depend on the client's wall clock.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::millis;

/// The time in a response that took longer than this is too imprecise to replace an existing estimate.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// The latest cluster time in Unix ms, and when the request that returned it was sent. The node read its
/// clock after that instant, so the estimate is slightly ahead, and writes stay valid a little longer than
/// intended.
#[derive(Debug, Default)]
pub(crate) struct ClusterClock(Mutex<Option<(u64, Instant)>>);

impl ClusterClock {
    /// Records the time in a response that has just arrived.
    pub(super) fn observe(&self, time_ms: u64, sent: Instant) {
        let mut latest = self.0.lock();
        if latest.is_none() || sent.elapsed() <= ROUND_TRIP_MAX {
            *latest = Some((time_ms, sent));
        }
    }

    /// Replaces an estimate that has proved wrong.
    pub(super) fn correct(&self, time_ms: u64, sent: Instant) {
        *self.0.lock() = Some((time_ms, sent));
    }

    /// Returns the cluster time at a future instant, or `None` if no response has had the time yet.
    pub(super) fn time_ms_at(&self, instant: Instant) -> Option<u64> {
        let (time_ms, sent) = (*self.0.lock())?;
        Some(time_ms.saturating_add(millis(instant.saturating_duration_since(sent))))
    }
}
