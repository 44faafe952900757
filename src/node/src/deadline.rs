//! Deadlines, their extensions, and their conversion to timeouts.
//! A message contains a timeout, because the clocks of nodes differ.

use std::time::Duration;

use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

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

/// A deadline that progress extends. A timeout limits how long a request waits, and not how large it may be.
///
/// Code that only waits takes the [`Instant`] of [`Self::at`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    at: Instant,
    /// The time that [`Self::renew`] leaves for the next step.
    timeout: Duration,
    cap: Option<Instant>,
}

impl Deadline {
    /// Creates a deadline that can be extended without a limit. For a client's request, `timeout` is the
    /// node's `--request-timeout`.
    pub fn new(at: Instant, timeout: Duration) -> Self {
        Self { at, timeout, cap: None }
    }

    /// Returns a deadline that is never extended beyond `cap`.
    pub fn capped(self, cap: Instant) -> Self {
        Self { cap: Some(cap), ..self }
    }

    /// Returns when the request times out, unless it makes further progress.
    pub fn at(self) -> Instant {
        self.at
    }

    /// Leaves at least a full timeout for the next step. Call this when a part of a large value
    /// has been transferred.
    pub fn renew(&mut self) {
        self.extend_to(Instant::now() + self.timeout);
    }

    /// Adds the time that the request has spent on its own work.
    pub fn exclude(&mut self, work: Duration) {
        self.extend_to(self.at + work);
    }

    fn extend_to(&mut self, later: Instant) {
        self.at = self.at.max(later.min(self.cap.unwrap_or(later)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_extends_a_deadline_up_to_its_cap_and_never_shortens_it() {
        let now = Instant::now();
        let timeout = Duration::from_secs(7);
        let cap = now + 2 * timeout;
        let mut deadline = Deadline::new(now, timeout).capped(cap);
        deadline.renew();
        assert_eq!(deadline.at(), now + timeout);
        deadline.exclude(5 * timeout);
        deadline.renew();
        assert_eq!(deadline.at(), cap);
    }
}
