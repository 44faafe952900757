//! Operation generator: samples each operation's kind and key.

use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::insert_key_allocator::Inserted;
use super::mix::{Distribution, Kind, Mix};
use super::zipf::{Zipf, scramble};
use crate::driver::Request;

/// The maximum number of keys per scan. Each scan's length is uniform between 1 and this limit, as in YCSB.
const SCAN_KEYS_MAX: u32 = 100;

/// One operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Operation {
    /// The kind under which it is recorded.
    pub(crate) kind: Kind,
    /// The first request. A read-modify-write follows it with a write of the same key.
    pub(crate) request: Request,
}

/// The operation mix and key distribution, shared by all connections.
#[derive(Debug)]
pub(crate) struct Workload {
    mix: Mix,
    distribution: Distribution,
    keys: u64,
    zipf: Option<Zipf>,
    /// The keys that exist. Inserts add to them.
    pub(crate) inserted: Inserted,
}

impl Workload {
    /// Creates a workload over `keys` keys. `theta` is the skew of non-uniform distributions.
    pub(crate) fn new(mix: Mix, distribution: Distribution, keys: u64, theta: f64) -> Self {
        let zipf = (distribution != Distribution::Uniform).then(|| Zipf::new(keys, theta));
        Self { mix, distribution, keys, zipf, inserted: Inserted::new(keys) }
    }
}

/// Generates operations for one connection.
#[derive(Debug)]
pub(crate) struct Chooser {
    choice: Arc<Workload>,
    random: SmallRng,
}

impl Chooser {
    /// Creates a generator with this seed.
    pub(crate) fn new(choice: Arc<Workload>, seed: u64) -> Self {
        Self { choice, random: SmallRng::seed_from_u64(seed) }
    }

    /// The next operation.
    pub(crate) fn next(&mut self) -> Operation {
        let kind = self.choice.mix.at(self.random.random_range(0.0..100.0));
        let request = match kind {
            Kind::Get | Kind::Rmw => Request::Get(self.key()),
            Kind::Set => Request::Set(self.key()),
            Kind::Insert => Request::Set(self.choice.inserted.allocate()),
            Kind::Scan => Request::Scan(self.key(), self.random.random_range(1..=SCAN_KEYS_MAX)),
        };
        Operation { kind, request }
    }

    /// Records whether an insert succeeded.
    pub(crate) fn settle(&self, operation: Operation, written: bool) {
        if let Operation { kind: Kind::Insert, request: Request::Set(number) } = operation {
            self.choice.inserted.settle(number, written);
        }
    }

    /// Samples an existing key.
    fn key(&mut self) -> u64 {
        let Workload { keys, distribution, zipf, inserted, .. } = &*self.choice;
        let Some(zipf) = zipf else { return self.random.random_range(0..*keys) };
        let rank = zipf.sample(&mut self.random);
        match distribution {
            // Ranks count back from the newest key.
            Distribution::Latest => inserted.contiguous() - 1 - rank,
            Distribution::Zipfian | Distribution::Uniform => scramble(rank, *keys),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::mix::Ycsb;
    use super::*;

    fn chooser(preset: Ycsb, keys: u64) -> Chooser {
        Chooser::new(Arc::new(Workload::new(preset.mix(), preset.distribution(), keys, 0.99)), 1)
    }

    /// Half of the operations of YCSB workload F are read-modify-writes.
    #[test]
    fn shares_are_those_of_the_mix() {
        let mut chooser = chooser(Ycsb::F, 100);
        let rmw = (0..10_000).filter(|_| chooser.next().kind == Kind::Rmw).count();
        assert!((4_800..5_200).contains(&rmw), "{rmw} of 10,000");
    }

    /// YCSB workload D inserts a key in 5% of its operations, and otherwise reads a recent key. All keys
    /// below `contiguous` have been inserted.
    #[test]
    fn only_existing_keys_are_read() {
        let mut chooser = chooser(Ycsb::D, 50);
        for _ in 0..10_000 {
            let contiguous = chooser.choice.inserted.contiguous();
            let operation = chooser.next();
            match operation.request {
                Request::Get(number) => assert!(number < contiguous && number >= contiguous - 50),
                _ => chooser.settle(operation, true),
            }
        }
        assert!(chooser.choice.inserted.contiguous() > 400);
    }

    #[test]
    fn the_newest_key_is_read_most() {
        let mut chooser = chooser(Ycsb::D, 100);
        let gets = (0..10_000).map(|_| chooser.next().request);
        let newest = gets.filter(|request| *request == Request::Get(99)).count();
        assert!(newest > 1_500, "{newest} of 10,000");
    }

    #[test]
    fn same_seed_generates_the_same_operations() {
        let mut one = chooser(Ycsb::E, 100);
        let mut other = chooser(Ycsb::E, 100);
        assert!((0..100).all(|_| one.next() == other.next()));
    }
}
