//! Decides when an origin that fails is asked again. Pure: the time comes in as an argument.
//!
//! (M. Nygard, "Release It!", 2007, "Circuit Breaker".)

use std::time::Duration;

use tokio::time::Instant;

use quorate_common::limits::{ORIGIN_FAILURES_MAX, ORIGIN_REST_MAX, ORIGIN_REST_MIN};

/// The state of one origin, as one node sees it.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    /// The number of failures since it last answered.
    failures: u32,
    /// Until when it is left alone.
    rests_until: Option<Instant>,
}

impl Breaker {
    /// Returns how long the origin is still left alone, or `None` if it may be asked.
    pub(super) fn rests_for(&self, now: Instant) -> Option<Duration> {
        self.rests_until.and_then(|until| until.checked_duration_since(now)).filter(|rest| !rest.is_zero())
    }

    /// Notes how a request ended. A failure after a rest doubles the next one. Those during a rest were asked before it, and say
    /// nothing new.
    pub(super) fn ended(&mut self, is_ok: bool, now: Instant) {
        if is_ok {
            *self = Self::default();
            return;
        }
        if self.rests_for(now).is_some() {
            return;
        }
        self.failures = self.failures.saturating_add(1);
        if let Some(more) = self.failures.checked_sub(ORIGIN_FAILURES_MAX) {
            let rest = ORIGIN_REST_MIN.saturating_mul(1 << more.min(16)).min(ORIGIN_REST_MAX);
            self.rests_until = Some(now + rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_rests_longer_with_each_failure_until_it_answers() {
        let (mut breaker, mut now) = (Breaker::default(), Instant::now());
        for _ in 1..ORIGIN_FAILURES_MAX {
            breaker.ended(false, now);
            assert_eq!(breaker.rests_for(now), None);
        }
        for rest in [ORIGIN_REST_MIN, 2 * ORIGIN_REST_MIN, 4 * ORIGIN_REST_MIN] {
            // Many were under way.
            (0..40).for_each(|_| breaker.ended(false, now));
            assert_eq!(breaker.rests_for(now), Some(rest));
            now += rest;
            assert_eq!(breaker.rests_for(now), None);
        }
        for _ in 0..40 {
            breaker.ended(false, now);
            now += breaker.rests_for(now).unwrap();
        }
        breaker.ended(false, now);
        assert_eq!(breaker.rests_for(now), Some(ORIGIN_REST_MAX));
        breaker.ended(true, now);
        assert_eq!(breaker.rests_for(now), None);
        breaker.ended(false, now);
        assert_eq!(breaker.rests_for(now), None);
    }
}
