//! A circuit breaker with exponential backoff for failing *origins*, the services from which missing keys
//! are fetched. After `ORIGIN_FAILURES_MAX` consecutive failures the circuit *opens*, and no requests are
//! sent until it closes again. The caller supplies the time.
//!
//! (M. Nygard, "Release It!", 2007, "Circuit Breaker".)

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{ORIGIN_BACKOFF_MAX, ORIGIN_BACKOFF_MIN, ORIGIN_FAILURES_MAX};

/// This node's circuit breaker for one origin.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    /// The number of consecutive failures.
    failures: u32,
    /// When the circuit closes again.
    open_until: Option<Instant>,
}

impl Breaker {
    /// Returns how long the circuit stays open, or `None` if requests are allowed.
    pub(super) fn open_for(&self, now: Instant) -> Option<Duration> {
        self.open_until
            .and_then(|until| until.checked_duration_since(now))
            .filter(|remaining| !remaining.is_zero())
    }

    /// Records a request's result. A failure after the circuit has closed again doubles the backoff. Failures
    /// while it is open are ignored, since those requests started earlier.
    pub(super) fn record(&mut self, is_ok: bool, now: Instant) {
        if is_ok {
            *self = Self::default();
            return;
        }
        if self.open_for(now).is_some() {
            return;
        }
        self.failures = self.failures.saturating_add(1);
        if let Some(more) = self.failures.checked_sub(ORIGIN_FAILURES_MAX) {
            let backoff = ORIGIN_BACKOFF_MIN.saturating_mul(1 << more.min(16)).min(ORIGIN_BACKOFF_MAX);
            self.open_until = Some(now + backoff);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_until_a_request_succeeds() {
        let mut breaker = Breaker::default();
        let mut now = Instant::now();
        for _ in 1..ORIGIN_FAILURES_MAX {
            breaker.record(false, now);
            assert_eq!(breaker.open_for(now), None);
        }
        for backoff in [ORIGIN_BACKOFF_MIN, 2 * ORIGIN_BACKOFF_MIN, 4 * ORIGIN_BACKOFF_MIN] {
            // Many concurrent requests fail.
            for _ in 0..40 {
                breaker.record(false, now);
            }
            assert_eq!(breaker.open_for(now), Some(backoff));
            now += backoff;
            assert_eq!(breaker.open_for(now), None);
        }
        for _ in 0..40 {
            breaker.record(false, now);
            now += breaker.open_for(now).unwrap();
        }
        breaker.record(false, now);
        assert_eq!(breaker.open_for(now), Some(ORIGIN_BACKOFF_MAX));
        breaker.record(true, now);
        assert_eq!(breaker.open_for(now), None);
        breaker.record(false, now);
        assert_eq!(breaker.open_for(now), None);
    }
}
