//! The client's estimate of the cluster time. A write with an idempotency key states, in that time, until
//! when the cluster may execute it. The estimate comes from a response header and the monotonic clock. The
//! client's wall clock may be wrong, so it only serves to detect that the estimate is *outdated*.

use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::clock;
use crate::millis;

/// The time in a response that took longer than this is too imprecise to replace a current estimate.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// An estimate that is older than this by either clock is outdated.
const AGE_MS_MAX: u64 = 60_000;
/// An estimate is outdated once its ages by the two clocks differ by this much. The monotonic clock may then
/// have stood still, as it does while a laptop sleeps.
const DIVERGENCE_MS: u64 = 1000;

/// A moment by both of the client's clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalTime {
    monotonic: Instant,
    wall_ms: u64,
}

/// The cluster time in a response, and when its request was sent. The node read its clock after that moment,
/// so the estimate is slightly ahead, and writes stay valid a little longer than intended.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    /// The cluster time in Unix ms.
    pub(super) time_ms: u64,
    pub(super) sent: LocalTime,
}

/// The reading on which the estimate is based.
pub(crate) struct ClusterClock {
    latest: Mutex<Option<Reading>>,
    /// Reads the wall clock in Unix ms. Tests in virtual time supply their own.
    wall_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl Default for ClusterClock {
    fn default() -> Self {
        Self::with_wall_clock(clock::wall_ms)
    }
}

impl fmt::Debug for ClusterClock {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ClusterClock").field("latest", &self.latest).finish_non_exhaustive()
    }
}

impl ClusterClock {
    pub(super) fn with_wall_clock(wall_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { latest: Mutex::new(None), wall_ms: Box::new(wall_ms) }
    }

    pub(super) fn local_time(&self) -> LocalTime {
        LocalTime { monotonic: Instant::now(), wall_ms: (self.wall_ms)() }
    }

    /// Records the time in a response that has just arrived.
    pub(super) fn observe(&self, reading: Reading) {
        if reading.sent.monotonic.elapsed() <= ROUND_TRIP_MAX || !self.is_current() {
            self.replace(reading);
        }
    }

    /// Replaces the estimate, however long the response has taken.
    pub(super) fn replace(&self, reading: Reading) {
        *self.latest.lock() = Some(reading);
    }

    /// Returns whether there is an estimate that is not outdated.
    pub(super) fn is_current(&self) -> bool {
        let Some(Reading { sent, .. }) = *self.latest.lock() else { return false };
        let now = self.local_time();
        let age_ms = millis(now.monotonic.saturating_duration_since(sent.monotonic));

        // The wall clock can step in both directions.
        let wall_age_ms = now.wall_ms.abs_diff(sent.wall_ms);
        let divergence_ms = now.wall_ms.abs_diff(sent.wall_ms.saturating_add(age_ms));
        age_ms.max(wall_age_ms) <= AGE_MS_MAX && divergence_ms < DIVERGENCE_MS
    }

    /// Returns the cluster time at a future instant, or `None` if no response has had the time yet.
    pub(super) fn time_ms_at(&self, instant: Instant) -> Option<u64> {
        let Reading { time_ms, sent } = (*self.latest.lock())?;
        Some(time_ms.saturating_add(millis(instant.saturating_duration_since(sent.monotonic))))
    }
}
