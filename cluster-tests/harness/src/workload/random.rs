//! The seeded source of one workload client's random choices.

use std::time::Duration;

use quorate_checker::history::Consistency;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::kind::Kind;
use super::{Workload, large_values};

/// Multiplier that derives a seed for each client.
const SEED_STEP: u64 = 0x9E37_79B9_7F4A_7C15;
/// The period after which most kinds of workload switch to a new set of keys. This keeps each key's history
/// short enough to check.
const WINDOW: Duration = Duration::from_secs(20);

/// One client's choices.
#[derive(Debug)]
pub(super) struct Sampler {
    /// The client.
    pub(super) client: u64,
    /// The client's random number generator.
    pub(super) random: StdRng,
    /// Number of keys registers have.
    pub(super) keys: u64,
    /// Now, ns on the run's clock.
    pub(super) now_ns: u64,
    /// The number of the first register key. It is also part of all other keys, which keeps workloads
    /// apart.
    first_key: u64,
    value_bytes: usize,
    /// The number of unique values that this client has made.
    written: u64,
}

impl Sampler {
    /// Creates the sampler of client number `client`.
    pub(super) fn new(client: u64, workload: &Workload) -> Self {
        Self {
            client,
            random: StdRng::seed_from_u64(workload.seed ^ client.wrapping_mul(SEED_STEP)),
            keys: workload.keys,
            now_ns: 0,
            first_key: workload.first_key,
            value_bytes: workload.value_bytes,
            written: 0,
        }
    }

    /// A number below `bound`, which is above 0.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.random.random_range(0..bound)
    }

    /// Returns `true` with a probability of `percent` percent.
    pub(super) fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// A log-uniform sample between two positive bounds.
    pub(super) fn log_between(&mut self, low: u64, high: u64) -> u64 {
        let low = (low as f64).ln();
        let high = (high as f64).ln();
        self.random.random_range(low..=high).exp().round() as u64
    }

    /// A random consistency level for a read.
    pub(super) fn consistency(&mut self) -> Consistency {
        match self.below(100) {
            0..60 => Consistency::Linearizable,
            60..85 => Consistency::Lease,
            _ => Consistency::Local,
        }
    }

    /// A value that is written once in the whole run, padded with dots to `value_bytes`.
    pub(super) fn value(&mut self) -> String {
        format!("{:.<width$}", self.unique(), width = self.value_bytes)
    }

    /// A short unique value: digits and one `-`.
    pub(super) fn unique(&mut self) -> String {
        self.written += 1;
        format!("{}-{}", self.client, self.written)
    }

    /// A compact name that stands for a unique value of `bytes` bytes.
    pub(super) fn huge(&mut self, bytes: usize) -> String {
        large_values::huge(&self.unique(), bytes)
    }

    /// One of a register's keys.
    pub(super) fn register_key(&mut self) -> String {
        let key = self.first_key + self.below(self.keys);
        super::name(key)
    }

    /// One of `count` keys of a kind. The set of keys changes over time.
    pub(super) fn key(&mut self, kind: Kind, count: u64) -> String {
        let window = self.now_ns / WINDOW.as_nanos() as u64;
        let number = self.below(count);
        format!("{}-{}.{window}.{number}", kind.prefix(), self.first_key)
    }

    /// The key of an element of the set.
    pub(super) fn element(&self, number: u64) -> String {
        format!("{}-{}.{number}", Kind::Set.prefix(), self.first_key)
    }
}
