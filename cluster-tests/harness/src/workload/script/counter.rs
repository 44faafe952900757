//! The counter workload: clients increment and decrement a few counters. A lost or duplicated increment shows
//! in every later value.

use quorate_checker::history::Input;

use super::{Script, Step};
use crate::workload::kind::Kind;
use crate::workload::random::Sampler;

/// The number of counters in use at a time.
const KEYS: u64 = 4;
/// The largest increment. A wide range makes a sum reveal which increments it includes.
const BY_MAX: u64 = 1000;

/// The counter script.
#[derive(Debug)]
pub(super) struct Counter;

impl Script for Counter {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let key = sampler.key(Kind::Counter, KEYS);
        let by = 1 + sampler.below(BY_MAX) as i64;
        let input = match sampler.below(100) {
            0..60 => Input::Incr { by },
            60..70 => Input::Incr { by: -by },
            _ => Input::Get(sampler.consistency()),
        };
        Step::One(key, input)
    }
}
