//! Conversions between deadlines and timeouts. A message contains a timeout, because the clocks of nodes differ.

use std::time::Duration;

use quorate_net::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

use crate::limits::REQUEST_TIMEOUT_DEFAULT;

/// Returns the time until a deadline, or zero if it has passed.
pub fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Returns the timeout in ms to send with a request that has this deadline.
pub fn millis_until(deadline: Instant) -> u64 {
    left(deadline).as_millis() as u64
}

/// Returns the deadline of a request that has just arrived with this timeout. The timeout is capped.
pub fn deadline_in(timeout_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms).min(REQUEST_TIMEOUT_MAX)
}

/// Returns the deadline of a large request that has just completed a step.
pub(crate) fn after_progress(deadline: Instant) -> Instant {
    deadline.max(Instant::now() + REQUEST_TIMEOUT_DEFAULT)
}
