//! The batch workload: keys of several groups in one request. Each operation has its own result and is
//! checked separately.

use std::collections::{HashMap, HashSet};

use quorate_checker::history::{Consistency, Expect, Input, Operation, Output};

use super::{Script, Step};
use crate::workload::kind::Kind;
use crate::workload::random::Sampler;

/// The number of keys in use at a time. Each also has a counter variant.
const KEYS: u64 = 24;
/// Most operations of one batch.
const OPERATIONS_MAX: u64 = 12;
/// Maximum number of versions that a client remembers.
const SEEN_MAX: usize = 64;
/// The suffix of counter keys.
const NUMBER: &str = "n";

/// The batch script.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The last version that this client has seen of each key, for compare-and-sets.
    seen: HashMap<String, u64>,
}

impl Script for Batch {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let level = sampler.consistency();
        let count = 1 + sampler.below(OPERATIONS_MAX);
        let mut keys = HashSet::new();
        let operations = (0..count).filter_map(|_| {
            let (key, input) = self.one(level, sampler);
            keys.insert(key.clone()).then_some((key, input))
        });
        Step::Batch(operations.collect())
    }

    fn learn(&mut self, done: &Operation) {
        if let Some(version) = done.output.as_ref().and_then(Output::version) {
            if self.seen.len() == SEEN_MAX {
                self.seen.clear();
            }
            self.seen.insert(done.key.clone(), version);
        }
    }
}

impl Batch {
    fn one(&self, level: Consistency, sampler: &mut Sampler) -> (String, Input) {
        let mut key = sampler.key(Kind::Batch, KEYS);
        if sampler.percent(20) {
            key.push_str(NUMBER);
            let input = if sampler.percent(70) { Input::Incr { by: 1 } } else { Input::Get(level) };
            return (key, input);
        }
        let input = match sampler.below(100) {
            0..40 => Input::Get(level),
            40..50 => Input::Delete,
            50..70 => {
                let expect = self.seen.get(&key).map_or(Expect::Absent, |version| Expect::Version(*version));
                Input::Cas { expect, value: sampler.value(), ttl_ms: None }
            }
            _ => Input::Set { value: sampler.value(), ttl_ms: None },
        };
        (key, input)
    }
}
