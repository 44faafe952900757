//! The set workload, with one key per element. Each element is added once, by the client that gets its
//! number, and is reread until the end of the run. Nothing is deleted, so an element that is missing after
//! its acknowledgement is a lost write.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_checker::history::{Consistency, Expect, Input};

use super::{Script, Step};
use crate::workload::random::Sampler;
use crate::workload::shared_state::Shared;

/// Maximum number of elements per run, since all are read through every node at the end.
const ELEMENTS_MAX: u64 = 20_000;
/// Elements read per batch.
const BATCH_KEYS: u64 = 16;

/// The set script.
#[derive(Debug)]
pub(super) struct Set {
    shared: Arc<Shared>,
}

impl Set {
    /// Creates the script of one client. All clients share the element counter.
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: shared.clone() }
    }
}

impl Script for Set {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let added = self.shared.elements.load(Ordering::Relaxed);
        if added == 0 || (added < ELEMENTS_MAX && sampler.percent(60)) {
            let number = self.shared.elements.fetch_add(1, Ordering::Relaxed);
            let input = Input::Cas { expect: Expect::Absent, value: sampler.value(), ttl_ms: None };
            return Step::One(sampler.element(number), input);
        }
        let level = if sampler.percent(70) { Consistency::Linearizable } else { Consistency::Lease };
        let first = sampler.below(added);
        let reads = (first..added.min(first + BATCH_KEYS)).map(|n| (sampler.element(n), Input::Get(level)));
        Step::Batch(reads.collect())
    }
}
