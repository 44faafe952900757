//! The eviction workload: reads and writes many keys in a namespace with a small, changing quota, so that
//! keys are evicted constantly.
//!
//! Eviction is correct if replicas are identical at equal log ids, every written key is present unless it was
//! evicted, and the other clients' histories show no lost keys.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::key::{Key, NamespaceId};
use quorate_cluster::ClusterNode;
use quorate_common::config::read_consistency::Consistency;
use quorate_common::namespace::{EvictionPolicy, NamespaceSettings};
use quorate_node::Read;
use quorate_state::command::{Command, Condition, Content, Expiry, Set};
use quorate_state::map::ValuePart;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use crate::clock::MS;
use crate::eviction_check::LastWrites;
use crate::machine::Machine;
use crate::plan::Plan;
use crate::seed::Seed;

/// The namespace of these keys.
const NAMESPACE: NamespaceId = 7;
/// The number of different keys.
const KEYS: u64 = 300;
/// Maximum number of keys per request.
const BATCH_KEYS_MAX: usize = 8;
/// The request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Mean time between two changes of the settings, ns.
const CHANGE_NS: u64 = 1500 * MS;

/// The state of the eviction workload.
pub(crate) struct EvictionWorkload {
    random: StdRng,
    /// The largest key quota that the namespace can get, or 0 if the workload is disabled.
    keys_max: u64,
    pause_ns: u64,
    next_ns: u64,
    next_change_ns: u64,
    pub(crate) last_writes: LastWrites,
}

impl EvictionWorkload {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let random = seed.stream("crowd of writers");
        let pause_ns = plan.pause_ns;
        Self {
            random,
            keys_max: plan.eviction_keys_max,
            pause_ns,
            next_ns: 0,
            next_change_ns: 0,
            last_writes: LastWrites::default(),
        }
    }

    /// Sends any due requests to one of these machines.
    pub(crate) fn tick(&mut self, now_ns: u64, machines: &[&Machine]) {
        let Some(machine) = machines.choose(&mut self.random).filter(|_| self.keys_max > 0) else { return };
        if now_ns >= self.next_change_ns {
            self.next_change_ns = now_ns + self.random.random_range(0..=2 * CHANGE_NS);
            let mut settings = NamespaceSettings {
                eviction: EvictionPolicy::ALL.choose(&mut self.random).copied(),
                keys_max: Some(self.random.random_range(1..=self.keys_max)),
                default_ttl_ms: self.ttl_ms(),
                ttl_max_ms: self.ttl_ms(),
                ttl_jitter_percent: Some(self.random.random_range(1..=50)),
                idle_ttl_ms: self.ttl_ms(),
                compress_min_bytes: Some(self.random.random_range(1..=200)),
                ..NamespaceSettings::default()
            };
            // A default above the maximum is refused.
            settings.default_ttl_ms =
                settings.default_ttl_ms.map(|ms| ms.min(settings.ttl_max_ms.unwrap_or(ms)));
            machine.spawn(|node| async move { change(&node, &settings).await });
        }
        if now_ns >= self.next_ns {
            self.next_ns = now_ns + self.random.random_range(0..=self.pause_ns);
            let count = self.random.random_range(1..=BATCH_KEYS_MAX);
            let keys: Vec<Key> = (0..count).map(|_| self.key()).collect();
            match self.random.random_bool(0.5) {
                true => machine.spawn(|node| async move { read(&node, keys).await }),
                false => {
                    let ttl_ms = self.ttl_ms();
                    let last_writes = self.last_writes.clone();
                    machine.spawn(move |node| async move { write(&node, keys, ttl_ms, last_writes).await });
                }
            }
        }
    }

    /// A random TTL, or none half of the time.
    fn ttl_ms(&mut self) -> Option<u64> {
        self.random.random_bool(0.5).then(|| self.random.random_range(1..=4000))
    }

    /// A random key, with a skewed distribution.
    fn key(&mut self) -> Key {
        let number = self.random.random_range(0..KEYS).min(self.random.random_range(0..KEYS));
        Key::new(NAMESPACE, format!("crowd-{number}").as_bytes()).expect("keys of a simulation are short")
    }
}

async fn change(node: &ClusterNode, settings: &NamespaceSettings) {
    let change = node.namespaces().change("7", |own| *own = settings.clone());
    // The result is irrelevant.
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, change).await;
}

async fn read(node: &ClusterNode, keys: Vec<Key>) {
    let read =
        |key| Read { key, consistency: Consistency::Lease, max_staleness: None, part: ValuePart::Full };
    node.read_many(keys.into_iter().map(read).collect(), Instant::now() + REQUEST_TIMEOUT).await;
}

async fn write(node: &ClusterNode, keys: Vec<Key>, ttl_ms: Option<u64>, last_writes: LastWrites) {
    let expiry = ttl_ms.map_or(Expiry::Default, Expiry::JitteredMs);
    let condition =
        if ttl_ms.is_some_and(|ttl_ms| ttl_ms % 2 == 0) { Condition::Absent } else { Condition::None };
    let value = Bytes::from_static(&[b'c'; 100]);
    let content = Content::Octets;
    let set = |key: &Key| {
        let key = key.clone();
        let value = value.clone();
        let content = content.clone();
        Command::Set(Set { key, value, content, expiry, condition })
    };
    last_writes.begin(&keys);
    let written =
        node.write_many(&keys.iter().map(set).collect::<Vec<_>>(), Instant::now() + REQUEST_TIMEOUT).await;
    last_writes.end(&keys, &written);
}
