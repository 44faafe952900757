//! Conversions between deadlines and timeouts. A message contains a timeout, because the clocks of nodes differ.

use std::time::Duration;

use quorate_net::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

pub(crate) fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

pub(crate) fn millis_until(deadline: Instant) -> u64 {
    left(deadline).as_millis() as u64
}

pub(crate) fn deadline_in(timeout_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms).min(REQUEST_TIMEOUT_MAX)
}
