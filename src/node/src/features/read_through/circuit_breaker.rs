//! A circuit breaker with exponential backoff for failing *origins*, the services from which missing keys
//! are fetched. After `ORIGIN_FAILURES_MAX` different keys have failed in a row, the circuit *opens*, and no
//! requests are sent until it closes again. A single key that keeps failing backs off in the same way, but
//! alone. The caller supplies the time.
//!
//! (M. Nygard, "Release It!", 2007, "Circuit Breaker".)

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_state::map::Position;
use tokio::time::Instant;

use crate::limits::{ORIGIN_BACKOFF_MAX, ORIGIN_BACKOFF_MIN, ORIGIN_FAILING_KEYS_MAX, ORIGIN_FAILURES_MAX};

/// What a failed fetch says about the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The origin works, but its response for this key cannot be used.
    Key,
    /// The origin may be down or overloaded.
    Origin,
}

/// This node's circuit breaker for one origin.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    origin: Backoff,
    /// The number of successful fetches.
    successes: u64,
    /// The keys whose last fetch has failed, by their hashes. There are at most `ORIGIN_FAILING_KEYS_MAX`.
    failing_keys: BTreeMap<Position, FailingKey>,
}

#[derive(Debug)]
struct FailingKey {
    backoff: Backoff,
    failed_at: Instant,
    /// The value of [`Breaker::successes`] when the key last counted as a failure of the origin.
    counted_at: Option<u64>,
}

/// The consecutive failures of an origin or of a key.
#[derive(Debug, Default)]
struct Backoff {
    failures: u32,
    /// When requests are allowed again.
    until: Option<Instant>,
}

impl Backoff {
    fn remaining(&self, now: Instant) -> Option<Duration> {
        self.until
            .and_then(|until| until.checked_duration_since(now))
            .filter(|remaining| !remaining.is_zero())
    }

    /// Records a failure, and returns whether it counts. One after the backoff has ended doubles it. Failures
    /// during the backoff are ignored, since those requests started earlier.
    fn record_failure(&mut self, now: Instant) -> bool {
        if self.remaining(now).is_some() {
            return false;
        }

        self.failures = self.failures.saturating_add(1);
        if let Some(more) = self.failures.checked_sub(ORIGIN_FAILURES_MAX) {
            self.until =
                Some(now + ORIGIN_BACKOFF_MIN.saturating_mul(1 << more.min(16)).min(ORIGIN_BACKOFF_MAX));
        }
        true
    }
}

impl Breaker {
    /// Returns how long the circuit stays open, or `None` if it is closed.
    pub(super) fn open_for(&self, now: Instant) -> Option<Duration> {
        self.origin.remaining(now)
    }

    /// Returns how long a key must not be fetched because of its own failures, if at all.
    pub(super) fn key_backoff(&self, key: Position, now: Instant) -> Option<Duration> {
        self.failing_keys.get(&key)?.backoff.remaining(now)
    }

    pub(super) fn record_success(&mut self, key: Position) {
        self.origin = Backoff::default();
        self.successes += 1;
        self.failing_keys.remove(&key);
    }

    /// Records a failed fetch. Until some fetch succeeds, each key counts only once towards the circuit.
    pub(super) fn record_failure(&mut self, key: Position, fault: Fault, now: Instant) {
        if self.failing_keys.len() >= ORIGIN_FAILING_KEYS_MAX
            && !self.failing_keys.contains_key(&key)
            && let Some((&oldest, _)) = self.failing_keys.iter().min_by_key(|(_, other)| other.failed_at)
        {
            self.failing_keys.remove(&oldest);
        }

        let new = FailingKey { backoff: Backoff::default(), failed_at: now, counted_at: None };
        let failing = self.failing_keys.entry(key).or_insert(new);
        failing.failed_at = now;
        failing.backoff.record_failure(now);

        let is_counted = failing.counted_at == Some(self.successes);
        if fault == Fault::Origin && !is_counted && self.origin.record_failure(now) {
            failing.counted_at = Some(self.successes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u32) -> Position {
        Position::within(0, number)
    }

    #[test]
    fn backoff_doubles_until_a_request_succeeds() {
        let mut breaker = Breaker::default();
        let mut now = Instant::now();
        let mut keys = (0..).map(key);
        let mut fail =
            |breaker: &mut Breaker, now| breaker.record_failure(keys.next().unwrap(), Fault::Origin, now);

        for _ in 1..ORIGIN_FAILURES_MAX {
            fail(&mut breaker, now);
            assert_eq!(breaker.open_for(now), None);
        }
        for backoff in [ORIGIN_BACKOFF_MIN, 2 * ORIGIN_BACKOFF_MIN, 4 * ORIGIN_BACKOFF_MIN] {
            // Many concurrent requests fail.
            for _ in 0..40 {
                fail(&mut breaker, now);
            }
            assert_eq!(breaker.open_for(now), Some(backoff));
            now += backoff;
            assert_eq!(breaker.open_for(now), None);
        }
        for _ in 0..40 {
            fail(&mut breaker, now);
            now += breaker.open_for(now).unwrap();
        }
        fail(&mut breaker, now);
        assert_eq!(breaker.open_for(now), Some(ORIGIN_BACKOFF_MAX));

        breaker.record_success(key(0));
        assert_eq!(breaker.open_for(now), None);
        fail(&mut breaker, now);
        assert_eq!(breaker.open_for(now), None);
    }

    #[test]
    fn each_key_counts_once_until_a_fetch_succeeds_and_backs_off_alone() {
        let mut breaker = Breaker::default();
        let now = Instant::now();

        for round in 0..2 {
            for number in (1..ORIGIN_FAILURES_MAX).cycle().take(100) {
                breaker.record_failure(key(number), Fault::Origin, now);
            }
            assert_eq!(breaker.open_for(now), None);
            assert_eq!(breaker.key_backoff(key(1), now), Some(ORIGIN_BACKOFF_MIN));
            assert_eq!(breaker.key_backoff(key(0), now), None);

            breaker.record_failure(key(0), Fault::Origin, now);
            assert_eq!(breaker.open_for(now), Some(ORIGIN_BACKOFF_MIN), "round {round}");
            breaker.record_success(key(0));
        }

        breaker.record_success(key(1));
        assert_eq!(breaker.key_backoff(key(1), now), None);
    }

    #[test]
    fn faults_of_keys_neither_open_the_circuit_nor_outgrow_the_table() {
        let mut breaker = Breaker::default();
        let now = Instant::now();

        for number in 0..ORIGIN_FAILING_KEYS_MAX as u32 + 10 {
            breaker.record_failure(key(number), Fault::Key, now);
        }

        assert_eq!((breaker.open_for(now), breaker.failing_keys.len()), (None, ORIGIN_FAILING_KEYS_MAX));
    }
}
