//! A workload for the queues of distributed locks (`docs/design/leases-and-locks.md#lock-queues`). A client
//! waits for a lock in a series of *calls*, which keep its place. It sends *copies* of each call, with one
//! idempotency key, to several nodes, and some of them arrive late. Clients leave while they wait, and pause
//! between calls.
//!
//! [`history`] checks mutual exclusion, the fencing tokens and the refusals. [`progress`] checks that a free
//! lock is granted to a live waiter. Meanwhile [`cache`] fills, flushes and invalidates the lock's namespace.

mod cache;
mod client;
mod history;
mod progress;
mod request;

use std::time::Duration;

use quorate_node::lock_key;
use quorate_primitives::key::{Key, NamespaceId};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use self::cache::Cache;
use self::client::Client;
use self::history::History;
use self::progress::Progress;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Plan;
use crate::simulation::{Simulation, Workload};
use crate::world::clock::SECOND;
use crate::world::seed::Seed;

/// The number of locks. With several, a slot migration is more likely to move one.
const LOCKS: usize = 2;
/// The namespace of the first lock. The others follow it.
const FIRST_NAMESPACE: NamespaceId = 10;
/// The most clients of one lock.
const CLIENTS_MAX: usize = 6;
/// The TTL of a lock, in ms.
const TTL_MS: u64 = 2000;
/// The longest time between two sets of stalled waiters, in ns.
const STALL_INTERVAL_NS_MAX: u64 = 12 * SECOND;
/// The longest time for which a stalled waiter ignores that it was woken, in ms.
const STALL_MS_MAX: u64 = 8000;
/// How long the clients continue in the healed cluster, in ns.
const HEALED_PHASE_NS: u64 = 8 * SECOND;
/// How long the last requests may take after that, in ns.
const QUIET_WITHIN_NS: u64 = 30 * SECOND;

/// The state of the workload. It has no locks if the plan disables it.
pub(crate) struct LockWorkload {
    locks: Vec<Lock>,
    violation: Option<Violation>,
}

/// One lock, with its clients and its checks.
struct Lock {
    key: Key,
    random: StdRng,
    /// The first client is the live waiter, which neither leaves nor pauses.
    clients: Vec<Client>,
    history: History,
    progress: Progress,
    cache: Cache,
    next_stall_ns: u64,
}

impl LockWorkload {
    pub(crate) fn new(seed: Seed, plan: &Plan) -> Self {
        let count = if plan.has_lock_waiters { LOCKS } else { 0 };
        let locks = (0..count).map(|number| Lock::new(seed.split("lock", number as u64), number, plan));
        Self { locks: locks.collect(), violation: None }
    }

    /// Collects the responses, and sends the requests that are due if `is_active`.
    fn step(&mut self, cluster: &Cluster, is_active: bool) -> Result<(), Violation> {
        self.locks.iter_mut().try_for_each(|lock| lock.step(cluster, is_active))
    }
}

impl Lock {
    fn new(seed: Seed, number: usize, plan: &Plan) -> Self {
        let mut random = seed.stream("waiters");
        let name = format!("{{queued-{}-{number}}}", random.random::<u16>());
        let namespace = FIRST_NAMESPACE + number as NamespaceId;
        let key = lock_key(namespace, name.as_bytes()).expect("keys of a simulation are short");
        let count = random.random_range(3..=CLIENTS_MAX);

        Self {
            clients: (0..count).map(|index| Client::new(key.clone(), index == 0)).collect(),
            progress: Progress::new(key.clone(), &name),
            cache: Cache::new(namespace, &name, seed.stream("cache")),
            history: History::new(name, plan),
            next_stall_ns: random.random_range(0..=STALL_INTERVAL_NS_MAX),
            key,
            random,
        }
    }

    fn step(&mut self, cluster: &Cluster, is_active: bool) -> Result<(), Violation> {
        for client in &mut self.clients {
            client.receive(cluster, &mut self.history)?;
            if is_active {
                client.act(cluster, &mut self.history, &mut self.random);
            }
        }
        if !is_active {
            self.progress.suspend(cluster.now_ns);
            return Ok(());
        }

        // The cache is quiet in the healed cluster, where its log entries could hide a missed timer.
        if cluster.clients_active {
            self.cache.act(cluster);
        }

        if cluster.now_ns >= self.next_stall_ns {
            self.next_stall_ns = cluster.now_ns + self.random.random_range(0..=STALL_INTERVAL_NS_MAX);
            self.add_stalled_waiters(cluster);
        }
        self.progress.check(cluster, &mut self.history, self.clients[0].waiting_since_ns(), &mut self.random)
    }

    /// Adds several waiters at once, so that they are next to each other in the queue.
    fn add_stalled_waiters(&mut self, cluster: &Cluster) {
        for index in 0..self.random.random_range(1..=3) {
            let Some(&machine) = cluster.reachable().choose(&mut self.random) else {
                return;
            };
            let key = self.key.clone();
            let owner = format!("stalled-{}-{index}", cluster.now_ns);
            let stall = Duration::from_millis(self.random.random_range(0..=STALL_MS_MAX));
            machine.spawn(move |node| async move { request::wait_stalled(&node, key, owner, stall).await });
        }
    }
}

impl Workload for LockWorkload {
    fn tick(&mut self, cluster: &mut Cluster) {
        self.violation = self.step(cluster, cluster.clients_active).err();
    }

    fn check_responses(&mut self) -> Result<(), Violation> {
        self.violation.take().map_or(Ok(()), Err)
    }

    /// Lets the clients continue without faults, because the faults seldom leave the cluster healthy for long
    /// enough to check the progress.
    fn check_final_state(&mut self, sim: &mut Simulation, _node: u64) -> Result<(), Violation> {
        if self.locks.is_empty() {
            return Ok(());
        }

        let healed_ns = sim.cluster.now_ns;
        while sim.cluster.now_ns < healed_ns + HEALED_PHASE_NS {
            self.step(&sim.cluster, true)?;
            sim.tick()?;
        }

        let until_ns = sim.cluster.now_ns + QUIET_WITHIN_NS;
        while self.locks.iter().flat_map(|lock| &lock.clients).any(Client::has_open_copy) {
            if sim.cluster.now_ns >= until_ns {
                let detail = format!("a request for a lock does not end; {}", sim.cluster.describe());
                return Err(Violation::new("liveness", detail));
            }
            self.step(&sim.cluster, false)?;
            sim.tick()?;
        }

        for lock in &self.locks {
            sim.cluster.trace.event(lock.history.summary());
            lock.history.check()?;
        }
        Ok(())
    }
}
