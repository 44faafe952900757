//! The register workload: half reads and half writes, some of which are conditional or deletes.

use quorate_checker::history::{Expect, Input, Operation};

use super::{LastSeen, Script, Step};
use crate::workload::random::Sampler;

/// The register script.
#[derive(Debug, Default)]
pub(super) struct Register {
    seen: LastSeen,
}

impl Script for Register {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        // Prefer the last key observed, so that some compare-and-sets succeed.
        let again = if sampler.percent(25) { self.seen.key() } else { None };
        let key = again.unwrap_or_else(|| sampler.register_key());
        let input = match sampler.below(100) {
            0..50 => Input::Get(sampler.consistency()),
            50..58 => Input::Delete,
            58..72 => {
                let expect = self.seen.of(&key).map_or(Expect::Absent, Expect::Version);
                Input::Cas { expect, value: sampler.value(), ttl_ms: None }
            }
            _ => Input::Set { value: sampler.value(), ttl_ms: None },
        };
        Step::One(key, input)
    }

    fn learn(&mut self, done: &Operation) {
        self.seen.learn(done);
    }
}
