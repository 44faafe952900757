//! Workload scripts. For each kind of workload, a script (Rust code, not a Lua script) chooses a client's
//! next operation, and learns from the results of the earlier ones.

mod append;
mod batch;
mod bursts;
mod cas;
mod counter;
mod lease;
mod register;
mod set;
#[cfg(test)]
mod tests;
mod ttl;

use std::sync::Arc;
use std::time::Duration;

use quorate_checker::history::{Input, Operation};

use super::kind::Kind;
use super::random::Sampler;
use super::shared_state::Shared;

/// What a client does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// One operation in one request.
    One(String, Input),
    /// Several keys in one request; no key twice.
    Batch(Vec<(String, Input)>),
    /// A short pause, until something that the script wants to observe is due.
    Wait(Duration),
}

/// One client's behaviour for one workload kind.
pub(super) trait Script: Send {
    /// Chooses the next step.
    fn next(&mut self, sampler: &mut Sampler) -> Step;

    /// Receives the result of each operation that the script chose.
    fn learn(&mut self, _done: &Operation) {}
}

/// The script of a kind.
pub(super) fn of(kind: Kind, shared: &Arc<Shared>) -> Box<dyn Script> {
    match kind {
        Kind::Register => Box::<register::Register>::default(),
        Kind::Cas => Box::<cas::Cas>::default(),
        Kind::Counter => Box::new(counter::Counter),
        Kind::Set => Box::new(set::Set::new(shared)),
        Kind::Append => Box::<append::Append>::default(),
        Kind::Ttl => Box::<ttl::Ttl>::default(),
        Kind::Field => Box::new(ttl::Ttl::on_hash_fields()),
        Kind::Lease => Box::<lease::Lease>::default(),
        Kind::Batch => Box::<batch::Batch>::default(),
        Kind::Bursts => Box::new(bursts::Bursts),
    }
}

/// The key and version that this client last observed, for use in a compare-and-set.
#[derive(Debug, Default)]
struct LastSeen(Option<(String, u64)>);

impl LastSeen {
    fn learn(&mut self, done: &Operation) {
        if let Some(version) = done.output.as_ref().and_then(quorate_checker::history::Output::version) {
            self.0 = Some((done.key.clone(), version));
        }
    }

    /// The version last seen, if it was of this key.
    fn of(&self, key: &str) -> Option<u64> {
        self.0.as_ref().filter(|(seen, _)| seen == key).map(|(_, version)| *version)
    }

    /// The key, if there is one.
    fn key(&self) -> Option<String> {
        self.0.as_ref().map(|(key, _)| key.clone())
    }
}
