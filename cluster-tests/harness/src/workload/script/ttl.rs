//! The TTL workload, with TTLs from 50 ms to 5 s. Keys are read just before and after their expiry times, by
//! the client that set them and by all others. The `field` workload does the same with the fields of a hash.

use std::time::Duration;

use quorate_checker::history::{Consistency, Expect, Expires, Input, Operation, Outcome, Output};

use super::{LastSeen, Script, Step};
use crate::workload::kind::Kind;
use crate::workload::random::Sampler;

/// Nanoseconds in a millisecond.
const NS_PER_MS: u64 = 1_000_000;
/// The number of keys in use at a time.
const KEYS: u64 = 40;
/// Shortest time to live, ms.
const TTL_MS_MIN: u64 = 50;
/// Longest time to live, ms.
const TTL_MS_MAX: u64 = 5000;
/// A key is polled from this long before its expiry time until this long after it.
const NEAR_NS: u64 = 15_000_000;
/// How long after its expiry time a key is still polled if no read has found it absent yet. On a busy
/// machine a client may run late, and reads fail while the group has no leader.
const UNSEEN_NS: u64 = 1_000_000_000;
/// The pause between polls, so that polling clients leave CPU time for others.
const POLL_PAUSE: Duration = Duration::from_millis(1);
/// Maximum wait for an expiry time to approach.
const WAIT_NS_MAX: u64 = 10_000_000;
/// Maximum number of expiry times that a client tracks. At the limit it only reads, because keys that are
/// constantly rewritten never reach their expiry times.
const EXPIRY_TIMES_MAX: usize = 6;

/// The TTL script.
#[derive(Debug, Default)]
pub(super) struct Ttl {
    uses_hash_fields: bool,
    seen: LastSeen,
    expiry_times: Vec<ExpiryTime>,
}

/// A key that this client tracks: its expected expiry time (`at`), and until when to poll it, in ns on the
/// history's clock.
#[derive(Debug)]
struct ExpiryTime {
    key: String,
    at: u64,
    until: u64,
}

impl Script for Ttl {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let now = sampler.now_ns;
        self.expiry_times.retain(|expiry_time| expiry_time.until > now);
        let soonest = self.expiry_times.iter().min_by_key(|expiry_time| expiry_time.at);

        // `near` is the time at which polling of the key that expires first begins.
        match soonest.map(|expiry_time| (expiry_time, expiry_time.at.saturating_sub(NEAR_NS))) {
            Some((ExpiryTime { key, at, .. }, _)) if *at <= now => {
                Step::One(key.clone(), after_expiry_time(sampler))
            }
            Some((_, near)) if near <= now && sampler.percent(50) => Step::Wait(POLL_PAUSE),
            Some((ExpiryTime { key, .. }, near)) if near <= now => {
                Step::One(key.clone(), before_expiry_time(sampler))
            }
            Some((_, near)) if near - now < WAIT_NS_MAX => Step::Wait(Duration::from_nanos(near - now)),
            _ if self.expiry_times.len() < EXPIRY_TIMES_MAX => self.random_step(sampler),
            _ if sampler.percent(80) => Step::Wait(POLL_PAUSE),
            _ => Step::One(self.key(sampler), Input::Get(sampler.consistency())),
        }
    }

    fn learn(&mut self, done: &Operation) {
        self.seen.learn(done);
        let left_ms = match (done.expires, done.input.ttl_ms()) {
            (Expires::In(left_ms), _) => Some(left_ms),
            // The Redis protocol reports no expiry, but an acknowledged write has set its own TTL.
            (Expires::Unreported, ttl_ms)
                if self.uses_hash_fields && matches!(done.output, Some(Output::Written { .. })) =>
            {
                ttl_ms
            }
            // The response was lost. If the write was applied, the key expires after this TTL.
            (Expires::Unreported, Some(ttl_ms)) if done.outcome == Outcome::Unknown => Some(ttl_ms),
            (Expires::Never, _) => None,
            (Expires::Unreported, _) => return self.seen_gone(done),
        };
        self.expiry_times.retain(|expiry_time| expiry_time.key != done.key);
        let expiry_time = |left_ms| {
            let at = done.return_ns + left_ms * NS_PER_MS;
            ExpiryTime { key: done.key.clone(), at, until: at + UNSEEN_NS }
        };
        self.expiry_times.extend(left_ms.map(expiry_time));
        self.expiry_times.truncate(EXPIRY_TIMES_MAX);
    }
}

impl Ttl {
    pub(super) fn on_hash_fields() -> Self {
        Self { uses_hash_fields: true, ..Self::default() }
    }

    fn key(&self, sampler: &mut Sampler) -> String {
        sampler.key(if self.uses_hash_fields { Kind::Field } else { Kind::Ttl }, KEYS)
    }

    /// Once a key was seen absent, polls it only briefly, to check that it does not reappear.
    fn seen_gone(&mut self, done: &Operation) {
        let gone = matches!(done.output, Some(Output::Read(None) | Output::Missing));
        for expiry_time in
            self.expiry_times.iter_mut().filter(|expiry_time| gone && expiry_time.key == done.key)
        {
            expiry_time.until = expiry_time.at + NEAR_NS;
        }
    }

    fn random_step(&self, sampler: &mut Sampler) -> Step {
        let again = if sampler.percent(30) { self.seen.key() } else { None };
        let key = again.unwrap_or_else(|| self.key(sampler));
        let ttl_ms = sampler.log_between(TTL_MS_MIN, TTL_MS_MAX);
        let input = match sampler.below(100) {
            0..40 => Input::Set { value: sampler.value(), ttl_ms: Some(ttl_ms) },
            40..43 => Input::Set { value: sampler.value(), ttl_ms: None },
            43..58 => {
                let expect = self.seen.of(&key).map_or(Expect::Absent, Expect::Version);
                Input::Cas { expect, value: sampler.value(), ttl_ms: Some(ttl_ms) }
            }
            58..66 => Input::Touch { ttl_ms },
            66..69 => Input::Persist,
            69..72 => Input::Delete,
            _ => Input::Get(sampler.consistency()),
        };
        Step::One(key, input)
    }
}

/// An operation for just before an expiry time. Almost always a read, because a fast client's writes would
/// keep every key from expiring.
fn before_expiry_time(sampler: &mut Sampler) -> Input {
    match sampler.below(1000) {
        0..3 => Input::Touch { ttl_ms: sampler.log_between(TTL_MS_MIN, TTL_MS_MAX) },
        3..6 => Input::Persist,
        6..50 => Input::Cas { expect: Expect::Absent, value: sampler.value(), ttl_ms: Some(TTL_MS_MAX) },
        50..500 => Input::Get(Consistency::Lease),
        500..600 => Input::Get(Consistency::Local),
        _ => Input::Get(Consistency::Linearizable),
    }
}

/// An operation for after an expiry time: mostly reads at all consistency levels, and sometimes a write that
/// depends on the key's presence.
fn after_expiry_time(sampler: &mut Sampler) -> Input {
    match sampler.below(100) {
        0..4 => Input::Touch { ttl_ms: sampler.log_between(TTL_MS_MIN, TTL_MS_MAX) },
        4..8 => Input::Cas { expect: Expect::Absent, value: sampler.value(), ttl_ms: Some(TTL_MS_MAX) },
        8..10 => Input::Persist,
        10..50 => Input::Get(Consistency::Lease),
        50..60 => Input::Get(Consistency::Local),
        _ => Input::Get(Consistency::Linearizable),
    }
}
