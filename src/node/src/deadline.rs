//! The deadlines of requests: how progress extends them, and how they are passed between nodes.
//!
//! The clocks of nodes differ, so a message contains the remaining time instead of the deadline. The sender
//! converts with `millis_until`, and the receiver with `deadline_in`.

use std::time::Duration;

use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

use crate::limits::{SLOW_LINK_BYTES_PER_SECOND, WORKER_EXTENSION_MAX};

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

/// Returns the timeout for a message of this size, which a slow link must be able to transfer.
pub(crate) fn with_transfer_time(timeout: Duration, bytes: usize) -> Duration {
    timeout + Duration::from_secs((bytes / SLOW_LINK_BYTES_PER_SECOND) as u64)
}

/// A deadline that progress extends. A timeout limits how long a request waits, and not how large it may be.
///
/// Code that only waits takes the [`Instant`] of [`Self::at`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    at: Instant,
    /// The time that [`Self::renew`] leaves for the next step of the work, such as the transfer of one
    /// chunk.
    timeout: Duration,
    /// The latest time to which `at` may be extended, or `None` if there is no limit.
    cap: Option<Instant>,
}

impl Deadline {
    /// Creates a deadline that can be extended without a limit. For a client's request, `timeout` is the
    /// node's `--request-timeout`.
    pub fn new(at: Instant, timeout: Duration) -> Self {
        Self { at, timeout, cap: None }
    }

    /// Creates the deadline of a request that occupies a worker thread. Its last step may begin at most
    /// [`WORKER_EXTENSION_MAX`] late.
    pub fn on_worker(at: Instant, timeout: Duration) -> Self {
        Self { at, timeout, cap: Some(at + WORKER_EXTENSION_MAX + timeout) }
    }

    /// Creates a deadline that is never extended.
    pub fn fixed(at: Instant) -> Self {
        Self { at, timeout: Duration::ZERO, cap: Some(at) }
    }

    /// Returns when the request times out, unless it makes further progress.
    pub fn at(self) -> Instant {
        self.at
    }

    /// Returns how long to wait for another node that extends its own copy of this deadline: until the
    /// limit of the extensions. If they have no limit, returns the current deadline, because the wait for a
    /// failed node must end.
    pub fn latest(self) -> Instant {
        self.cap.unwrap_or(self.at)
    }

    /// Returns the last time at which a step can begin and have a full timeout before [`Self::latest`].
    pub fn last_step_at(self) -> Instant {
        self.latest() - self.timeout
    }

    /// Leaves at least a full timeout for the next step. Call this when a part of a large value
    /// has been transferred.
    pub fn renew(&mut self) {
        self.extend_to(Instant::now() + self.timeout);
    }

    /// Extends the deadline by the time that the request has spent working rather than waiting.
    pub fn exclude(&mut self, work: Duration) {
        self.extend_to(self.at + work);
    }

    /// Returns what the deadline would be after another attempt, if the previous attempt has extended it by
    /// `previous`. The estimate allows the next attempt to take twice as long.
    pub(crate) fn after_another_attempt(mut self, previous: Duration) -> Instant {
        self.exclude(2 * previous);
        self.at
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
        let mut deadline = Deadline::on_worker(now, timeout);
        deadline.renew();
        assert_eq!(deadline.at(), now + timeout);

        // The estimate allows the next attempt twice the time of the previous one.
        assert_eq!(deadline.after_another_attempt(timeout), now + 3 * timeout);
        deadline.exclude(2 * WORKER_EXTENSION_MAX);
        deadline.renew();
        assert_eq!(deadline.at(), now + WORKER_EXTENSION_MAX + timeout);
        assert_eq!((deadline.last_step_at(), deadline.latest()), (now + WORKER_EXTENSION_MAX, deadline.at()));

        let mut fixed = Deadline::fixed(now);
        fixed.exclude(timeout);
        assert_eq!((fixed.at(), fixed.latest()), (now, now));
    }
}
