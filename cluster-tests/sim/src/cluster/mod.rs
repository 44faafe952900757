//! The simulated cluster (machines and network), and the records of what clients have seen of it.
//!
//! Simulated time advances in *ticks* of one millisecond. Each tick first delivers the packets that are
//! due, then runs the machines one at a time, in random order, until the end of the tick. Machines never
//! run concurrently, and one machine's actions reach the others in the next tick at the earliest.
//!
//! *True time* is this simulated time, from which the clocks of the machines may drift. Group 0 is the meta
//! group. The data groups are numbered from 1.

mod failover_log;
pub(crate) mod machine;
mod process;
pub(crate) mod redis_server;
pub(crate) mod replica;
mod replica_probe;

use std::collections::BTreeMap;
use std::path::Path;

use quorate_checker::history::Operation;
use quorate_checker::transactions::Transaction;
use quorate_cluster::ClusterNode;
use quorate_config::Config;
use quorate_config::namespace::EvictionPolicy;
use quorate_primitives::version::ClusterVersion;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::cluster::failover_log::FailoverLog;
use crate::cluster::machine::Machine;
use crate::cluster::replica::{LogId, Replica};
use crate::plan::{CacheLimit, DurabilityMode, Plan};
use crate::world::clock::{Clock, MS};
use crate::world::net::{SimNetwork, address};
use crate::world::seed::Seed;
use crate::world::trace::Trace;

/// The length of a tick, in ns of true time.
pub(crate) const TICK_NS: u64 = MS;
/// The `--memory-max` of nodes with [`CacheLimit::Node`], in bytes.
const MEMORY_MAX: u64 = 80 << 10;

/// The complete state of a simulated cluster.
pub(crate) struct Cluster {
    pub(crate) plan: Plan,
    /// The true time since the start, in ns.
    pub(crate) now_ns: u64,
    pub(crate) network: SimNetwork,
    pub(crate) machines: BTreeMap<u64, Machine>,
    pub(crate) trace: Trace,
    /// The history of operations on single keys.
    pub(crate) history: Vec<Operation>,
    /// The history of transactions.
    pub(crate) transactions: Vec<Transaction>,
    /// The requests and faults, for the check that a leader change causes no errors while a majority works.
    pub(crate) failover: FailoverLog,
    /// Nodes that clients cannot reach.
    pub(crate) unreachable: Vec<u64>,
    /// Processes that exited on their own and have not been handled yet, with the reasons.
    pub(crate) exited: Vec<(u64, String)>,
    /// Whether clients issue new requests.
    pub(crate) clients_active: bool,
    /// The directory that contains the nodes' identity files.
    dir: String,
    /// The most groups that the faults may have added. Their ids follow those of the plan.
    pub(crate) added_groups: u32,
    random: StdRng,
    pub(crate) seed: Seed,
    /// The last call or return timestamp. Timestamps strictly increase, so they reflect the order of events.
    stamp_ns: u64,
}

impl Cluster {
    /// Creates a cluster whose machines are off. Their identity files are stored under `dir`.
    pub(crate) fn new(seed: Seed, plan: Plan, dir: &Path, trace: Trace) -> Self {
        let network = SimNetwork::new(seed.stream("net"), trace.clone());
        network.heal(plan.link);
        network.add_distances(plan.nodes, plan.distance_max_ns, &mut seed.stream("distances"));

        let mut cluster = Self {
            now_ns: 0,
            network,
            machines: BTreeMap::new(),
            trace,
            history: Vec::new(),
            transactions: Vec::new(),
            failover: FailoverLog::new(&plan),
            unreachable: Vec::new(),
            exited: Vec::new(),
            clients_active: true,
            dir: dir.display().to_string(),
            added_groups: 0,
            random: seed.stream("schedule"),
            seed,
            stamp_ns: 0,
            plan,
        };

        for number in 1..=cluster.plan.nodes {
            cluster.add(number, dir, cluster.plan.nodes as usize);
        }
        cluster
    }

    /// Adds a machine that is off. Its node bootstraps a cluster of `expect` nodes, or joins one if `expect`
    /// is 0.
    pub(crate) fn add(&mut self, number: u64, dir: &Path, expect: usize) {
        let config = self.config(number, dir, expect);
        let seed = self.seed.split("machine", number);
        let mut clock = Clock::new(seed.stream("world"));
        clock.chunk_bytes = self.plan.chunk_bytes;
        let mut machine =
            Machine::new(config, clock, seed.stream("machine"), self.network.clone(), self.trace.clone());
        machine.sync_ns = self.plan.sync_ns;
        machine.timings_ms = self.plan.other_timing_ms.map(|other| [self.plan.timing_ms, other]);
        machine.varies_version_max = self.plan.raises_version && expect > 0;
        self.machines.insert(number, machine);
    }

    fn config(&self, number: u64, dir: &Path, expect: usize) -> Config {
        let [heartbeat, election_min, election_max] = self.plan.timing_ms;
        let ip = [10, 0, 0, number as u8];
        let defaults = Config::default();

        Config {
            id: number,
            data_dir: dir.join(format!("node-{number}")),
            http: (ip, 7070).into(),
            peer: (ip, 7170).into(),
            resp: self.plan.redis.map(|_| (ip, 7270).into()),
            memory_max: if self.plan.redis == Some(CacheLimit::Node) {
                MEMORY_MAX
            } else {
                defaults.memory_max
            },
            // The workloads with a memory limit check eviction as well as refusals.
            maxmemory_policy: if self.plan.redis.is_some() {
                EvictionPolicy::VolatileS3Fifo
            } else {
                defaults.maxmemory_policy
            },
            seeds: (1..=self.plan.nodes).map(address).collect(),
            bootstrap_expect: expect,
            groups: self.plan.groups,
            replication_factor: self.plan.replication_factor,
            rebalance: false,
            starts_versions_at_zero: true,
            cluster_version_max: if self.plan.keeps_released_version && !self.plan.raises_version {
                defaults.cluster_version_max
            } else {
                ClusterVersion::NEWEST
            },
            log_segment: quorate_config::validation::LOG_SEGMENT_MIN,
            snapshot_log: self.plan.snapshot_log,
            snapshot_interval: self.plan.snapshot_interval,
            heartbeat,
            election_min,
            election_max,
            ..defaults
        }
    }

    /// Advances the time by one tick, and delivers the packets that are due.
    pub(crate) fn begin_tick(&mut self) {
        self.now_ns += TICK_NS;
        self.trace.at(self.now_ns);
        self.network.advance(self.now_ns);
        // Sample before the machines run, since a killed process can restart within one tick.
        self.sample_impairments();
    }

    /// Runs the machines until the end of the tick.
    pub(crate) fn finish_tick(&mut self) {
        let mut order: Vec<u64> = self.machines.keys().copied().collect();
        order.shuffle(&mut self.random);
        for number in order {
            let Some(machine) = self.machines.get_mut(&number) else { continue };
            let Some(why) = machine.tick(self.now_ns, TICK_NS) else { continue };
            // The directory's name differs between runs, so keep it out of the trace.
            let why = why.replace(&*self.dir, "");
            self.trace.event(format!("node {number} has ended: {why}"));
            machine.crash(false);
            self.exited.push((number, why));
        }
    }

    /// The machines that clients can reach and whose nodes have started, including paused ones.
    pub(crate) fn reachable(&self) -> Vec<&Machine> {
        let is_reachable =
            |machine: &&Machine| machine.node().is_some() && !self.unreachable.contains(&machine.number);
        self.machines.values().filter(is_reachable).collect()
    }

    /// Returns whether a machine may lose power now. With [`DurabilityMode::SemiSync`], writes are
    /// acknowledged before they are on disk, so the voters that may have lost entries must remain a
    /// minority in each group.
    pub(crate) fn may_lose_power(&self, number: u64) -> bool {
        let stays_minority = |group| {
            let forgot = |voter: &&u64| **voter == number || self.machines[voter].may_have_forgotten(group);
            let replicas = self.machines.values().filter_map(|machine| machine.probe(group));
            let mut voters = replicas.flat_map(|replica| replica.members.voters).peekable();
            voters.peek().is_some()
                && voters.all(|voters| voters.iter().filter(forgot).count() * 2 <= voters.len())
        };
        self.plan.durability != DurabilityMode::SemiSync || (1..=self.plan.groups).all(stays_minority)
    }

    /// The most chunks that any node has staged now. A large value is written in chunks, which are staged
    /// (held back) until the value is complete.
    pub(crate) fn staged_chunks(&self) -> u64 {
        self.machines.values().filter_map(Machine::node).map(ClusterNode::staged_chunks).max().unwrap_or(0)
    }

    /// Numbers of machines for which `which` holds.
    pub(crate) fn numbers(&self, which: impl Fn(&Machine) -> bool) -> Vec<u64> {
        self.machines.values().filter(|machine| which(machine)).map(|machine| machine.number).collect()
    }

    /// Returns a timestamp for a call or a return. It is later than all earlier timestamps, even within one
    /// tick.
    pub(crate) fn stamp(&mut self) -> u64 {
        self.stamp_ns = self.next_stamp();
        self.stamp_ns
    }

    /// The time that [`Self::stamp`] would return now.
    pub(crate) fn next_stamp(&self) -> u64 {
        self.now_ns.max(self.stamp_ns + 1)
    }

    /// The node that considers itself the group's leader. If several do, the one with the newest vote.
    pub(crate) fn leader_of(&self, group: u32) -> Option<u64> {
        let probes = self.machines.values().filter_map(|machine| machine.probe(group));
        probes.filter(|replica| replica.leads).max_by_key(|replica| replica.vote).map(|replica| replica.node)
    }

    /// Whether the node of every process, paused or not, has finished starting.
    pub(crate) fn all_started(&mut self) -> bool {
        self.machines.values().all(|machine| !machine.is_up() || machine.node().is_some())
    }

    /// Whether the node of every process, paused or not, reports that it is ready.
    pub(crate) fn all_ready(&mut self) -> bool {
        self.machines
            .values()
            .filter(|machine| machine.is_up())
            .all(|machine| machine.failing_checks() == Some(Vec::new()))
    }

    /// Whether all replicas of each group have applied the same entries and have the same state.
    pub(crate) fn converged(&mut self) -> bool {
        (0..=self.plan.groups).all(|group| {
            let Some(leader) = self.leader_of(group).and_then(|node| self.machines.get(&node)) else {
                return false;
            };
            let Some(expected) = leader.probe(group) else { return false };
            let same = |machine: &Machine| {
                let replica = machine.probe(group);
                replica.is_none_or(|replica| replica.applied == expected.last)
                    && machine.digest(group).is_none_or(|digest| Some(digest) == leader.digest(group))
            };
            expected.applied == expected.last && self.machines.values().all(same)
        })
    }

    /// A human-readable summary of every node and replica.
    pub(crate) fn describe(&self) -> String {
        let one = |machine: &Machine| {
            let group = |group| {
                machine.probe(group).map(|replica| {
                    let Replica { vote, leads, last, applied, .. } = replica;
                    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
                    let leads = if leads { " leads" } else { "" };
                    let ((vote, _), last, applied) = (vote, index(last), index(applied));
                    format!("g{group}{leads} term {}.{} last {last} applied {applied}", vote.term, vote.node)
                })
            };
            let groups: Vec<String> = (0..=self.plan.groups).filter_map(group).collect();
            let state =
                [vec![machine.state().to_owned()], machine.failing_checks().unwrap_or_default()].concat();
            format!("node {} ({}): {}", machine.number, state.join("; "), groups.join(", "))
        };
        self.machines.values().map(one).collect::<Vec<_>>().join("; ")
    }
}
