//! The eviction workload: reads and writes many keys in a namespace with a small, changing quota, so that
//! keys are evicted constantly.
//!
//! Eviction is correct if replicas are identical at equal log ids, every written key is present unless it was
//! evicted, and the other clients' histories show no lost keys. The final check skips keys with an expiry
//! time, since expiry and loss look the same, and keys with a write of unknown outcome.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::Error;
use quorate_cluster::ClusterNode;
use quorate_config::namespace::{EvictionPolicy, NamespaceSettings};
use quorate_config::read_consistency::Consistency;
use quorate_node::{Read, RequestContext, Requesters, WriteOk};
use quorate_primitives::key::{Key, NamespaceId};
use quorate_primitives::outcome::Outcome;
use quorate_state::command::{Command, Condition, Content, Expiry, Reply, Set};
use quorate_state::map::ValuePart;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::simulation::{Simulation, Workload};
use crate::workloads::final_read::{READ_WITHIN_NS, read_metadata};
use crate::world::clock::MS;
use crate::world::seed::Seed;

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
    /// The longest pause between two requests, in ns.
    pause_ns: u64,
    /// When the next request is due, in ns.
    next_ns: u64,
    next_change_ns: u64,
    last_writes: LastWrites,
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

impl Workload for EvictionWorkload {
    /// Sends any due requests to a reachable machine.
    fn tick(&mut self, cluster: &mut Cluster) {
        if !cluster.clients_active {
            return;
        }

        let now_ns = cluster.now_ns;
        let machines = cluster.reachable();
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

    /// Reads the keys whose last write is known, and checks that any missing one was evicted.
    fn check_final_state(&mut self, sim: &mut Simulation, _node: u64) -> Result<(), Violation> {
        let expected = self.last_writes.expected_keys();
        let Some(number) = sim.cluster.numbers(|machine| machine.node().is_some()).first().copied() else {
            return Ok(());
        };

        let until_ns = sim.cluster.now_ns + READ_WITHIN_NS;
        let mut left: Vec<(Key, u64)> = expected;
        while !left.is_empty() {
            let found = read_metadata(sim, number, left.iter().map(|(key, _)| key.clone()).collect())?;
            let mut unread = Vec::new();
            for ((key, version), found) in left.into_iter().zip(found) {
                match found {
                    Ok(found) => check_key(sim, &key, version, found.entry.map(|entry| entry.version))?,
                    Err(_) => unread.push((key, version)),
                }
            }
            left = unread;

            if !left.is_empty() && sim.cluster.now_ns >= until_ns {
                let detail = format!(
                    "{} keys of the eviction workload could not be read; {}",
                    left.len(),
                    sim.cluster.describe()
                );
                return Err(Violation::new("liveness", detail));
            }
            sim.tick()?;
        }
        Ok(())
    }
}

/// Replaces the settings of `NAMESPACE`, which the API names by its number.
async fn change(node: &ClusterNode, settings: &NamespaceSettings) {
    let change = node.namespaces().change(Requesters::NONE, "7", |own| *own = settings.clone());
    // The result is irrelevant.
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, change).await;
}

async fn read(node: &ClusterNode, keys: Vec<Key>) {
    let read =
        |key| Read { key, consistency: Consistency::Lease, max_staleness: None, part: ValuePart::Full };
    node.read_many(
        keys.into_iter().map(read).collect(),
        RequestContext::internal(Instant::now() + REQUEST_TIMEOUT),
    )
    .await;
}

/// Writes the keys. With an even TTL, which serves as a coin toss, it writes only those that are absent.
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
    let written = node
        .write_many(
            &keys.iter().map(set).collect::<Vec<_>>(),
            RequestContext::internal(Instant::now() + REQUEST_TIMEOUT),
        )
        .await;
    last_writes.end(&keys, &written);
}

fn check_key(sim: &Simulation, key: &Key, version: u64, found: Option<u64>) -> Result<(), Violation> {
    if found == Some(version) || found.is_none() && sim.observer.evictions.contains(key, version) {
        return Ok(());
    }
    let detail = format!("{key:?} was last written at version {version} and not evicted; found {found:?}");
    Err(Violation::new("lost-write", detail))
}

/// What is known of the last write to a key.
#[derive(Debug, Clone, Copy, Default)]
struct LastWrite {
    /// The highest version that was acknowledged, or 0 if there is none.
    version: u64,
    expires: bool,
    /// The number of writes without a definite result, such as those to a process that crashed.
    unresolved: u64,
}

/// The last write to each key. Clones share it.
#[derive(Debug, Clone, Default)]
struct LastWrites(Arc<Mutex<BTreeMap<Key, LastWrite>>>);

impl LastWrites {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, LastWrite>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that these keys are about to be written.
    fn begin(&self, keys: &[Key]) {
        let mut all = self.lock();
        for key in keys.iter() {
            all.entry(key.clone()).or_default().unresolved += 1;
        }
    }

    /// Records the result of the write to each key.
    fn end(&self, keys: &[Key], results: &[Result<WriteOk, Error>]) {
        let mut all = self.lock();
        for (key, result) in keys.iter().zip(results) {
            let last = all.entry(key.clone()).or_default();
            if result.as_ref().is_err_and(|error| error.outcome != Some(Outcome::NotApplied)) {
                continue;
            }
            last.unresolved -= 1;
            if let Ok(WriteOk { reply: Reply::Written(written), .. }) = result
                && written.version > last.version
            {
                (last.version, last.expires) = (written.version, written.expiry_time.is_some());
            }
        }
    }

    /// Returns the keys that must be present unless they were evicted, with their versions.
    fn expected_keys(&self) -> Vec<(Key, u64)> {
        let is_expected = |last: &LastWrite| last.unresolved == 0 && last.version > 0 && !last.expires;
        self.lock()
            .iter()
            .filter(|(_, last)| is_expected(last))
            .map(|(key, last)| (key.clone(), last.version))
            .collect()
    }
}
