//! Generates the simulated clients' operations: a small mix over few keys, for high contention.
//!
//! Each key has one kind, with operations whose results are distinguishable: registers, counters, lists, and
//! registers and hash fields with TTLs short enough to expire during the run.

use quorate_checker::hash_field;
use quorate_checker::history::{Consistency, Expect, Input, Operation, Output};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::plan::Plan;

/// The step between a client's logical process ids, so that no two clients share one.
pub(crate) const PROCESSES_STEP: u64 = 1000;
/// Most operations in one batch.
const BATCH_MAX: usize = 4;
/// Probe keys per group, enough to make it almost certain that every group gets one.
const PROBES_PER_GROUP: u32 = 4;
/// The key prefix of each kind. A `lease` key is a register with a TTL, and unrelated to a leader's lease.
const KINDS: [&str; 5] = ["register", "counter", "list", "lease", hash_field::PREFIX];
/// The number of fields of each hash. With so few, hashes often expire as a whole.
const FIELDS: u64 = 2;

/// The operation generator of one client.
pub(crate) struct OperationGenerator {
    client: u64,
    /// The number of keys of each kind.
    keys: u64,
    /// The longest TTL, in ms.
    ttl_ms: u64,
    /// The consistency of the reads of a client that only reads.
    only_reads: Option<Consistency>,
    /// The number of values generated so far, which makes each value unique.
    written: u64,
    /// The last key observed, with a condition that holds until the key changes.
    last_seen: Option<(String, Expect)>,
}

impl OperationGenerator {
    pub(crate) fn new(client: u64, plan: &Plan) -> Self {
        let only_reads = (client < plan.pinned_readers).then_some(plan.pinned_reads);
        Self { client, keys: plan.keys, ttl_ms: plan.ttl_ms, only_reads, written: 0, last_seen: None }
    }

    /// Records a result for use in later conditions.
    pub(crate) fn observe(&mut self, done: &Operation) {
        let holds = match &done.output {
            Some(Output::Deleted { version, .. }) => version.map(Expect::AbsentSince),
            output => output.as_ref().and_then(Output::version).map(Expect::Version),
        };
        if let Some(holds) = holds {
            self.last_seen = Some((done.key.clone(), holds));
        }
    }

    /// The next operations: one, or a batch of reads or of writes on different keys.
    pub(crate) fn choose(&mut self, random: &mut StdRng) -> Vec<(String, Input)> {
        if let Some(consistency) = self.only_reads {
            return vec![(self.key(random), Input::Get(consistency))];
        }
        let count = if random.random_bool(0.15) { random.random_range(2..=BATCH_MAX) } else { 1 };
        let reads = random.random_bool(0.5);
        let consistency = match random.random_range(0..10) {
            0..5 => Consistency::Linearizable,
            5..8 => Consistency::Lease,
            _ => Consistency::Local,
        };
        let mut operations: Vec<(String, Input)> = Vec::new();
        for _ in 0..count {
            let key = self.key(random);
            if operations.iter().any(|(other, _)| *other == key) {
                continue;
            }
            let input = if reads { Input::Get(consistency) } else { self.write(&key, random) };
            operations.push((key, input));
        }
        operations
    }

    /// A random key, biased towards the last one observed so that some compare-and-sets succeed.
    fn key(&self, random: &mut StdRng) -> String {
        match &self.last_seen {
            Some((key, _)) if random.random_bool(0.3) => key.clone(),
            _ => {
                let kind = KINDS[random.random_range(0..KINDS.len())];
                let key = format!("{kind}-{}", random.random_range(0..self.keys));
                if kind == hash_field::PREFIX {
                    format!("{key}.{}", random.random_range(0..FIELDS))
                } else {
                    key
                }
            }
        }
    }

    fn write(&mut self, key: &str, random: &mut StdRng) -> Input {
        if key.starts_with("counter") {
            return Input::Incr { by: random.random_range(1..=9) };
        }
        if key.starts_with("list") {
            return Input::Append { value: format!("{},", self.value()) };
        }
        if key.starts_with(hash_field::PREFIX) {
            return self.write_field(random);
        }
        match random.random_range(0..10) {
            0 => Input::Delete,
            1..4 => {
                Input::Cas { expect: self.expect(key), value: self.value(), ttl_ms: self.ttl(key, random) }
            }
            _ => Input::Set { value: self.value(), ttl_ms: self.ttl(key, random) },
        }
    }

    fn write_field(&mut self, random: &mut StdRng) -> Input {
        // The TTLs range from a few ms to the plan's, so that some expire between two writes and others
        // outlast a fault.
        let halvings: u32 = random.random_range(0..6);
        let ttl_ms_max: u64 = self.ttl_ms >> halvings;
        let ttl_ms = random.random_range(1..=ttl_ms_max.max(1));
        match random.random_range(0..20) {
            0 => Input::Delete,
            1 => Input::Persist,
            2 => Input::Set { value: self.value(), ttl_ms: None },
            3..6 => Input::Touch { ttl_ms },
            6..8 => Input::Cas { expect: Expect::Present, value: self.value(), ttl_ms: Some(ttl_ms) },
            8..14 => Input::Cas { expect: Expect::Absent, value: self.value(), ttl_ms: Some(ttl_ms) },
            _ => Input::Set { value: self.value(), ttl_ms: Some(ttl_ms) },
        }
    }

    fn expect(&self, key: &str) -> Expect {
        match &self.last_seen {
            Some((seen, holds)) if seen == key => holds.clone(),
            _ => Expect::Absent,
        }
    }

    fn ttl(&self, key: &str, random: &mut StdRng) -> Option<u64> {
        key.starts_with("lease").then(|| random.random_range(1..=self.ttl_ms))
    }

    fn value(&mut self) -> String {
        self.written += 1;
        format!("{}-{}", self.client, self.written)
    }
}

/// Every key clients use.
pub(crate) fn all(plan: &Plan) -> Vec<String> {
    let mut names = Vec::new();
    for kind in KINDS {
        for number in 0..plan.keys {
            if kind == hash_field::PREFIX {
                names.extend((0..FIELDS).map(|field| format!("{kind}-{number}.{field}")));
            } else {
                names.push(format!("{kind}-{number}"));
            }
        }
    }
    names
}

/// Keys with which the checks probe the groups. There are so many that each group almost certainly owns
/// one.
pub(crate) fn for_each_group(groups: u32) -> Vec<String> {
    (0..groups * PROBES_PER_GROUP).map(|number| format!("probe-{number}")).collect()
}
