//! The list-append workload: clients append unique elements to shared lists, and every read must be a prefix
//! of the same list.

use std::collections::HashSet;

use quorate_checker::history::{Input, Operation, Output};

use super::{Script, Step};
use crate::workload::kind::Kind;
use crate::workload::random::Sampler;

/// The number of lists in use at a time.
const KEYS: u64 = 6;
/// The size at which clients stop appending to a list, since every read returns all of it.
const LIST_BYTES_MAX: usize = 2000;
/// Ends an element.
pub(super) const END: char = ',';

/// The list-append script.
#[derive(Debug, Default)]
pub(super) struct Append {
    /// The keys whose lists this client has seen exceed `LIST_BYTES_MAX`.
    long: HashSet<String>,
}

impl Script for Append {
    fn next(&mut self, sampler: &mut Sampler) -> Step {
        let key = sampler.key(Kind::Append, KEYS);
        let appends = !self.long.contains(&key) && sampler.percent(50);
        let input = if appends {
            Input::Append { value: format!("{}{END}", sampler.unique()) }
        } else {
            Input::Get(sampler.consistency())
        };
        Step::One(key, input)
    }

    fn learn(&mut self, done: &Operation) {
        if let Some(Output::Read(Some(seen))) = &done.output
            && seen.value.len() > LIST_BYTES_MAX
        {
            self.long.insert(done.key.clone());
        }
    }
}
