//! The Redis workloads: clients send bytes to the real Redis server of each node.
//!
//! They work in *rounds*. In a round, a few connections send a few pipelines each, on six keys that no
//! other round uses. That keeps the [search for a valid order](history) small. It also gives every round a
//! last write, so that no later write can hide an application's stale [copy](copies) of a key. Backups are
//! taken meanwhile, to check that each shows a state that the keys had at one moment. The first rounds have
//! no faults, so a command may fail only for lack of memory, if the plan limits it. Each of them is checked
//! at its end. The later ones run while faults are injected, and are checked after healing.

mod clients;
mod command;
mod connection;
mod coordinator;
mod copies;
mod generator;
mod history;
mod messages;
mod model;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_checker::pubsub::Subscription;
use quorate_config::namespace::EvictionPolicy;
use quorate_node::Requesters;
use quorate_test_resp::Value;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

pub(crate) use self::coordinator::run_scenario;
use self::copies::{Kind, LocalCopy};
use self::generator::{Generator, Mix};
use self::history::History;
use self::model::Rules;
use crate::cluster::Cluster;
use crate::cluster::redis_server::Server;
use crate::outcome::Violation;
use crate::plan::{CacheLimit, Fault};
use crate::simulation::Simulation;
use crate::world::clock::{MS, SECOND};
use crate::world::trace::Trace;

/// The quota of the namespace with [`CacheLimit::Namespace`], in bytes.
const QUOTA_BYTES: u64 = 8 * clients::FILLER_BYTES as u64;
/// The database that has its own eviction policy with [`CacheLimit::Node`].
const SECOND_DATABASE: u16 = 1;
/// The time after which the next round begins although a fault delays the last one, in ns.
const ROUND_NS: u64 = 400 * MS;
/// The pause before a client tries again, in ns.
const RETRY_NS: u64 = 50 * MS;
/// How long a healed cluster may take to serve a client, in ns.
const SERVED_WITHIN_NS: u64 = 60 * SECOND;
/// How long copies and subscribers may then take to catch up, in ns.
const CAUGHT_UP_WITHIN_NS: u64 = 10 * SECOND;

/// What the clients have recorded.
#[derive(Default)]
struct Records {
    trace: Trace,
    rounds: Vec<History>,
    /// The number of rounds that have been checked.
    checked: usize,
    /// The rounds whose keys the applications load into their copies, and against which backups are
    /// checked.
    active: Range<usize>,
    subscriptions: Vec<Subscription>,
    last_stamp: u64,
}

type Shared = Arc<Mutex<Records>>;

impl Records {
    /// Returns a time later than all before. The simulation has one thread, so these times are in real-time
    /// order.
    fn stamp(&mut self) -> u64 {
        self.last_stamp += 1;
        self.last_stamp
    }

    fn add_round(&mut self, rules: Rules) {
        self.rounds.push(History { rules, ..History::default() });
        self.active = rules.round..rules.round + 1;
    }

    fn unchecked(&self) -> Range<usize> {
        self.checked..self.rounds.len()
    }
}

/// A running client and its result. The client holds a second reference for as long as it runs. There is no
/// result if it failed, or its node crashed.
#[derive(Default)]
struct Task<T>(Arc<Mutex<Option<T>>>);

impl<T: Send + 'static> Task<T> {
    /// Starts a client at a random node that clients can reach.
    fn spawn<F>(cluster: &Cluster, random: &mut StdRng, client: impl FnOnce(Server, StdRng) -> F) -> Self
    where
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let result = Arc::new(Mutex::new(None));
        let reachable =
            cluster.machines.values().filter(|machine| !cluster.unreachable.contains(&machine.number));
        let servers: Vec<_> = reachable.filter_map(|machine| Some((machine, machine.redis()?))).collect();
        if let Some(&(machine, server)) = servers.choose(random) {
            let client = client(server.clone(), StdRng::from_rng(random));
            let result = result.clone();
            machine.spawn(|_| async move {
                let value = client.await;
                *result.lock() = value;
            });
        }
        Self(result)
    }

    fn has_ended(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// The Redis clients of one simulation.
pub(crate) struct RedisWorkload {
    random: StdRng,
    limit: CacheLimit,
    shared: Shared,
    /// The clients of the rounds that may still run.
    clients: Vec<Task<()>>,
    copies: Vec<(LocalCopy, Task<()>)>,
    subscriber: Task<()>,
    next_round_ns: u64,
}

impl RedisWorkload {
    /// Runs and checks the rounds without faults. Returns `None` if the plan has no Redis clients.
    pub(crate) fn start(sim: &mut Simulation) -> Result<Option<Self>, Violation> {
        let Some(limit) = sim.cluster.plan.redis else { return Ok(None) };
        let kinds = [Kind::Tracking, Kind::Tracking, Kind::Broadcast, Kind::NearCache, Kind::ChangeFeed];
        let mut workload = Self {
            random: sim.cluster.seed.stream("redis"),
            limit,
            shared: Arc::new(Mutex::new(Records { trace: sim.cluster.trace.clone(), ..Records::default() })),
            clients: Vec::new(),
            copies: kinds.map(|kind| (LocalCopy::new(kind), Task::default())).into(),
            subscriber: Task::default(),
            next_round_ns: 0,
        };

        sim.until("every node can serve", SERVED_WITHIN_NS, Cluster::all_ready)?;
        if limit == CacheLimit::Namespace {
            workload.set_quota(sim, Some(QUOTA_BYTES))?;
        }
        if limit == CacheLimit::Node {
            workload.set_second_policy(sim)?;
        }

        // A round without clients ends when the applications have connected and copied its keys.
        workload.shared.lock().add_round(Rules::default());
        workload.check(sim)?;

        let mut mixes = Mix::ALL;
        mixes.shuffle(&mut workload.random);
        for mix in mixes {
            let backups = workload.begin_round(&sim.cluster, mix, false);
            workload.await_clients(sim)?;
            if workload.shared.lock().rounds.last().is_some_and(|round| round.backups.len() < backups) {
                return Err(Violation::new("backup", "a backup failed without a fault"));
            }
            workload.check(sim)?;
        }
        Ok(Some(workload))
    }

    /// Keeps the clients working while faults are injected.
    pub(crate) fn tick(&mut self, cluster: &Cluster) {
        self.reconnect(cluster);
        let is_idle = cluster.now_ns.is_multiple_of(RETRY_NS) && self.clients.iter().all(Task::has_ended);
        if is_idle || cluster.now_ns >= self.next_round_ns {
            let mix = Mix::ALL[self.random.random_range(0..Mix::ALL.len())];
            self.begin_round(cluster, mix, true);
        }
    }

    /// Checks the remaining rounds, once all faults are healed.
    pub(crate) fn finish(mut self, sim: &mut Simulation) -> Result<(), Violation> {
        self.await_clients(sim)?;
        if self.limit == CacheLimit::Node {
            self.retry(sim, "the memory limit is raised", clients::raise_memory_limit)?;
        }
        if self.limit == CacheLimit::Namespace {
            self.set_quota(sim, None)?;
        }
        let shared = self.shared.clone();
        let rounds = shared.lock().unchecked();
        shared.lock().active = rounds;
        self.retry(sim, "a backup succeeds", |server| {
            clients::back_up(server, shared.clone(), Duration::ZERO)
        })?;
        self.check(sim)?;
        shared.lock().active = 0..0;
        Ok(())
    }

    fn set_quota(&mut self, sim: &mut Simulation, bytes: Option<u64>) -> Result<(), Violation> {
        self.retry(sim, "the quota is set", |server| async move {
            server
                .node
                .namespaces()
                .change(Requesters::NONE, "default", |own| own.memory_max_bytes = bytes)
                .await
                .ok()
                .map(drop)
        })
    }

    fn set_second_policy(&mut self, sim: &mut Simulation) -> Result<(), Violation> {
        let policies =
            [EvictionPolicy::S3Fifo, EvictionPolicy::Lru, EvictionPolicy::Lfu, EvictionPolicy::VolatileTtl];
        let policy = policies.choose(&mut self.random).copied();
        self.retry(sim, "the second policy is set", |server| async move {
            let name = SECOND_DATABASE.to_string();
            server
                .node
                .namespaces()
                .change(Requesters::NONE, &name, |own| own.eviction = policy)
                .await
                .ok()
                .map(drop)
        })
    }

    /// Starts the clients of a new round. Returns how many backups they take.
    fn begin_round(&mut self, cluster: &Cluster, mix: Mix, has_faults: bool) -> usize {
        let Self { random, shared, clients, .. } = self;
        let round = shared.lock().rounds.len();
        let has_clock_jumps = has_faults && cluster.plan.faults.contains(&Fault::ClockJump);
        let rules = Rules { round, has_faults, is_full: self.limit != CacheLimit::None, has_clock_jumps };
        cluster.trace.event(format!("round {round} begins: {mix:?}"));
        shared.lock().add_round(rules);
        self.next_round_ns = cluster.now_ns + ROUND_NS;
        clients.retain(|client| !client.has_ended());

        // Only the scripts of one node are forwarded in the same message, so these connections all choose
        // the same node. Only the pops of one node share a transaction, so all but two workers do.
        let common_seed = matches!(mix, Mix::Scripts | Mix::Workers).then(|| random.random());
        for number in 0..mix.connections() {
            let generator = Generator::new(StdRng::from_rng(random), mix, format!("r{round}c{number}"));
            let seed = common_seed.filter(|_| mix != Mix::Workers || number >= 2);
            let mut placement = StdRng::seed_from_u64(seed.unwrap_or_else(|| random.random()));
            let work = |server, _| clients::work(server, shared.clone(), round, generator);
            clients.push(Task::spawn(cluster, &mut placement, work));
        }
        if rules.is_full {
            // Under the limit of the nodes, the databases compete for memory with different policies.
            let other = if cluster.plan.redis == Some(CacheLimit::Node) { SECOND_DATABASE } else { 0 };
            for database in [0, 0, other] {
                clients.push(Task::spawn(cluster, random, |server, random| {
                    clients::fill_cache(server, random, database)
                }));
            }
        }
        let backups = if mix == Mix::Sequences { 4 } else { random.random_bool(0.2).into() };
        let shared = shared.clone();
        clients.push(Task::spawn(cluster, random, |server, mut random| async move {
            for _ in 0..backups {
                let delay = Duration::from_millis(random.random_range(0..20));
                clients::back_up(server.clone(), shared.clone(), delay).await?;
            }
            Some(())
        }));
        backups
    }

    /// Starts the applications with copies, and the subscriber, unless they are running.
    fn reconnect(&mut self, cluster: &Cluster) {
        let Self { random, shared, copies, subscriber, .. } = self;
        if !cluster.now_ns.is_multiple_of(RETRY_NS) {
            return;
        }
        for (copy, task) in copies.iter_mut().filter(|(_, task)| task.has_ended()) {
            *task = Task::spawn(cluster, random, |server, random| {
                copy.clone().maintain(server, shared.clone(), random)
            });
        }
        if subscriber.has_ended() {
            *subscriber =
                Task::spawn(cluster, random, |server, _| messages::subscribe(server, shared.clone()));
        }
    }

    fn await_clients(&mut self, sim: &mut Simulation) -> Result<(), Violation> {
        sim.until("the Redis clients got their replies", SERVED_WITHIN_NS, |cluster| {
            self.reconnect(cluster);
            self.clients.iter().all(Task::has_ended)
        })
    }

    /// Runs a client at random nodes until it succeeds.
    fn retry<T, F>(
        &mut self,
        sim: &mut Simulation,
        what: &str,
        client: impl Fn(Server) -> F,
    ) -> Result<T, Violation>
    where
        T: Send + 'static,
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let mut task = Task::spawn(&sim.cluster, &mut self.random, |server, _| client(server));
        let mut result = None;
        sim.until(what, SERVED_WITHIN_NS, |cluster| {
            self.reconnect(cluster);
            result = task.0.lock().take();
            if result.is_none() && task.has_ended() && cluster.now_ns.is_multiple_of(RETRY_NS) {
                task = Task::spawn(cluster, &mut self.random, |server, _| client(server));
            }
            result.is_some()
        })?;
        Ok(result.expect("the wait ends with a result"))
    }

    /// Checks the rounds whose clients have ended since the last check.
    fn check(&mut self, sim: &mut Simulation) -> Result<(), Violation> {
        let caught_up = self.await_copies(sim);
        let mut state = self.shared.lock();
        // If a bug causes both an invalid history and a stale copy, report the history, which describes it
        // better.
        state.rounds[state.unchecked()].iter().try_for_each(History::check)?;
        state.checked = state.rounds.len();
        caught_up
    }

    /// Waits until the copies equal the store and the subscriber has its messages. The store is read
    /// repeatedly, because keys still expire, and a write without a reply may still take effect.
    fn await_copies(&mut self, sim: &mut Simulation) -> Result<(), Violation> {
        let shared = self.shared.clone();
        let rounds = self.shared.lock().unchecked();
        let mut waited_ns = 0;
        loop {
            let stored: Vec<Vec<Value>> =
                self.retry(sim, "the keys of the Redis clients are read", |server| {
                    let reads = join_all(
                        rounds.clone().map(|round| clients::read_all(server.clone(), shared.clone(), round)),
                    );
                    async move { reads.await.into_iter().collect() }
                })?;
            let pause_ns = waited_ns.clamp(2 * RETRY_NS, 2 * SECOND);
            let until_ns = sim.cluster.now_ns + pause_ns;
            let mut lag = None;
            sim.until("time passes", pause_ns, |cluster| {
                self.reconnect(cluster);
                lag = self.lag(cluster, rounds.clone(), &stored);
                lag.is_none() || cluster.now_ns >= until_ns
            })?;
            waited_ns += pause_ns;
            if lag.is_none() || waited_ns >= CAUGHT_UP_WITHIN_NS {
                return lag.map_or(Ok(()), Err);
            }
        }
    }

    /// Returns the violation to report if a copy or the subscriber does not catch up with the `stored`
    /// values and the published messages.
    fn lag(&self, cluster: &Cluster, rounds: Range<usize>, stored: &[Vec<Value>]) -> Option<Violation> {
        for (round, stored) in rounds.zip(stored) {
            if let Some(detail) = self.copies.iter().find_map(|(copy, _)| copy.difference(round, stored)) {
                return Some(Violation::new("stale-copy", detail));
            }
        }
        let has_crashed = cluster.machines.values().any(|machine| machine.starts > 1 || !machine.is_up());
        messages::anomaly(&self.shared.lock(), has_crashed).map(|detail| Violation::new("pubsub", detail))
    }
}
