//! The compare-and-set workload: clients read a few hot keys and replace the version they read. At most one
//! write per version may succeed.

use quorate_checker::history::{Expect, Input, Operation};

use super::{LastSeen, Script, Step};
use crate::workload::kind::Kind;
use crate::workload::random::Sampler;

/// The number of keys in use at a time.
const KEYS: u64 = 3;

/// The compare-and-set script.
#[derive(Debug, Default)]
pub(super) struct Cas {
    seen: LastSeen,
}

impl Script for Cas {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let again = if sampler.percent(70) { self.seen.key() } else { None };
        let key = again.unwrap_or_else(|| sampler.key(Kind::Cas, KEYS));
        let input = match (self.seen.of(&key), sampler.below(100)) {
            (_, 0..3) => Input::Delete,
            (Some(version), 3..60) => self.replace(Expect::Version(version), sampler),
            (_, 3..6) => self.replace(Expect::Present, sampler),
            (None, 6..40) => self.replace(Expect::Absent, sampler),
            _ => Input::Get(sampler.consistency()),
        };
        Step::One(key, input)
    }

    fn learn(&mut self, done: &Operation) {
        self.seen.learn(done);
    }
}

impl Cas {
    fn replace(&self, expect: Expect, sampler: &mut Sampler) -> Input {
        Input::Cas { expect, value: sampler.value(), ttl_ms: None }
    }
}
