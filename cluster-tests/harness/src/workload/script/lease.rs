//! The lease workload: locks are acquired if absent with a TTL, then renewed or released by version, or left
//! to expire. The version is the fencing token. At any group time a lock has at most one holder.

use quorate_checker::history::{Expect, Input, Operation, Output};

use super::{Script, Step};
use crate::workload::kind::Kind;
use crate::workload::random::Sampler;

/// The number of locks in use at a time. It is small, for high contention.
const KEYS: u64 = 3;
/// Shortest time to live, ms.
const TTL_MS_MIN: u64 = 100;
/// Longest time to live, ms.
const TTL_MS_MAX: u64 = 2000;
/// The TTL that releases a lock, in ms.
const RELEASE_TTL_MS: u64 = 1;

/// The lease script. It tracks the lock that this client believes it holds, with its fencing token.
#[derive(Debug, Default)]
pub(super) struct Lease {
    lock: Option<(String, u64)>,
}

impl Script for Lease {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let ttl_ms = sampler.log_between(TTL_MS_MIN, TTL_MS_MAX);
        let Some((key, token)) = &self.lock else {
            let key = sampler.key(Kind::Lease, KEYS);
            let input = match sampler.below(100) {
                0..60 => written(Expect::Absent, ttl_ms, sampler),
                _ => Input::Get(sampler.consistency()),
            };
            return Step::One(key, input);
        };

        let key = key.clone();
        let expect = Expect::Version(*token);
        let input = match sampler.below(100) {
            0..50 => written(expect, ttl_ms, sampler),
            50..60 => {
                self.lock = None;
                written(expect, RELEASE_TTL_MS, sampler)
            }
            60..65 => {
                // Abandon the lock. It must expire, and not before its expiry time.
                self.lock = None;
                Input::Get(sampler.consistency())
            }
            _ => Input::Get(sampler.consistency()),
        };
        Step::One(key, input)
    }

    fn learn(&mut self, done: &Operation) {
        match (&done.input, &done.output) {
            (Input::Cas { ttl_ms: Some(RELEASE_TTL_MS), .. }, _) | (Input::Get(_), _) => {}
            (Input::Cas { .. }, Some(Output::Written { version: Some(token), .. })) => {
                self.lock = Some((done.key.clone(), *token));
            }
            // The lock was lost or the outcome is unknown, so assume that this client no longer holds it.
            _ if self.lock.as_ref().is_some_and(|(key, _)| *key == done.key) => self.lock = None,
            _ => {}
        }
    }
}

fn written(expect: Expect, ttl_ms: u64, sampler: &mut Sampler) -> Input {
    Input::Cas { expect, value: sampler.value(), ttl_ms: Some(ttl_ms) }
}
