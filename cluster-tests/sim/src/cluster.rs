//! The simulated cluster (machines, network and clients) and its tick loop.
//!
//! Each tick first delivers what is due, then runs the machines one at a time, in random order, until the end
//! of the tick. Machines never run concurrently, and one machine's actions reach the others in the next tick
//! at the earliest.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_checker::failover::ClientRequest;
use quorate_checker::history::{Operation, Outcome};
use quorate_cluster::ClusterNode;
use quorate_common::config::Config;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::client::{Client, Request};
use crate::clock::{Clock, MS};
use crate::eviction_check::LastWrites;
use crate::eviction_workload::EvictionWorkload;
use crate::failover::FailoverLog;
use crate::invariants::{LogId, Replica};
use crate::machine::Machine;
use crate::namespace_workload::NamespaceWorkload;
use crate::net::{SimNetwork, address};
use crate::plan::{CacheLimit, Plan};
use crate::read_through::OriginWorkload;
use crate::redis;
use crate::replication_modes::LossWorkload;
use crate::request::is_read;
use crate::seed::Seed;
use crate::trace::Trace;
use crate::transactions::TxnClients;

/// The length of a tick, in ns of true time.
pub(crate) const TICK_NS: u64 = MS;

/// The complete state of a simulated cluster.
pub(crate) struct Cluster {
    pub(crate) plan: Plan,
    pub(crate) now_ns: u64,
    pub(crate) network: SimNetwork,
    pub(crate) machines: BTreeMap<u64, Machine>,
    pub(crate) trace: Trace,
    pub(crate) history: Vec<Operation>,
    /// The transaction clients and their history.
    pub(crate) transactions: TxnClients,
    /// The writes and impairments, for the check of the failover promise.
    pub(crate) failover: FailoverLog,
    /// Nodes that clients cannot reach.
    pub(crate) unreachable: Vec<u64>,
    /// Processes that exited on their own and have not been handled yet, with the reasons.
    pub(crate) exited: Vec<(u64, String)>,
    /// Whether clients issue new requests.
    pub(crate) clients_active: bool,
    dir: String,
    clients: Vec<Client>,
    eviction_workload: EvictionWorkload,
    pub(crate) origin: OriginWorkload,
    pub(crate) namespaces: NamespaceWorkload,
    /// The most groups that the faults may have added. Their ids follow those of the plan.
    pub(crate) added_groups: u32,
    pub(crate) loss_workload: LossWorkload,
    requests: Vec<Request>,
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
        let clients = (0..plan.clients).map(|id| Client::new(id, seed, &plan)).collect();
        let mut cluster = Self {
            now_ns: 0,
            network,
            machines: BTreeMap::new(),
            trace,
            history: Vec::new(),
            transactions: TxnClients::new(seed, &plan),
            failover: FailoverLog::new(&plan),
            unreachable: Vec::new(),
            exited: Vec::new(),
            clients_active: true,
            dir: dir.display().to_string(),
            clients,
            eviction_workload: EvictionWorkload::new(seed, &plan),
            origin: OriginWorkload::new(seed, &plan),
            namespaces: NamespaceWorkload::new(seed, &plan),
            added_groups: 0,
            loss_workload: LossWorkload::new(seed, &plan),
            requests: Vec::new(),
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
                redis::MEMORY_MAX
            } else {
                defaults.memory_max
            },
            seeds: (1..=self.plan.nodes).map(address).collect(),
            bootstrap_expect: expect,
            groups: self.plan.groups,
            replication_factor: self.plan.replication_factor,
            rebalance: false,
            log_segment: quorate_common::config::validation::LOG_SEGMENT_MIN,
            snapshot_log: self.plan.snapshot_log,
            snapshot_interval: self.plan.snapshot_interval,
            heartbeat,
            election_min,
            election_max,
            ..defaults
        }
    }

    /// Advances the simulation by one tick.
    pub(crate) fn tick(&mut self) {
        self.now_ns += TICK_NS;
        self.trace.at(self.now_ns);
        self.network.advance(self.now_ns);
        // Sample before the machines run, since a killed process can restart within one tick.
        self.sample_impairments();
        self.collect_responses();
        self.issue_requests();
        self.deliver();
        self.transact();
        self.run_side_workloads();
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

    /// Collects the clients' responses into the history.
    fn collect_responses(&mut self) {
        for client in &mut self.clients {
            let completed = client.poll_response(self.now_ns);
            if completed.is_empty() {
                continue;
            }
            self.stamp_ns = self.now_ns.max(self.stamp_ns + 1);
            for mut operation in completed {
                operation.return_ns = self.stamp_ns;
                let description = quorate_checker::describe(&operation);
                self.failover.requests.push(ClientRequest {
                    is_write: !is_read(&operation.input),
                    node: operation.node,
                    connected_ns: operation.call_ns,
                    call_ns: operation.call_ns,
                    return_ns: operation.return_ns,
                    timeout_ns: client.timeout_ns,
                    may_wait: false,
                    outcome: operation.outcome,
                    description: match operation.outcome {
                        Outcome::Ok => String::new(),
                        _ => format!("{description} on {}: {}", operation.key, operation.error),
                    },
                });
                self.trace.event(description);
                self.history.push(operation);
            }
        }
    }

    /// Lets the clients issue new requests.
    fn issue_requests(&mut self) {
        if !self.clients_active {
            return;
        }
        let nodes: Vec<(u64, u64)> = self.machines.values().map(|m| (m.number, m.starts)).collect();
        for client in &mut self.clients {
            let stamp_ns = self.now_ns.max(self.stamp_ns + 1);
            if let Some(request) = client.call(stamp_ns, &nodes) {
                self.stamp_ns = stamp_ns;
                self.requests.push(request);
            }
        }
    }

    /// Runs the eviction, namespace, relaxed-durability and read-through workloads against the reachable
    /// nodes.
    fn run_side_workloads(&mut self) {
        if self.clients_active {
            let reached =
                |machine: &&Machine| machine.node().is_some() && !self.unreachable.contains(&machine.number);
            let reached: Vec<_> = self.machines.values().filter(reached).collect();
            self.eviction_workload.tick(self.now_ns, &reached);
            self.loss_workload.tick(self.now_ns, &reached);
            self.namespaces.tick(self.now_ns, &reached);
            self.origin.tick(self.now_ns, &reached);
        }
    }

    /// The eviction workload's last write to each key.
    pub(crate) fn last_writes(&self) -> LastWrites {
        self.eviction_workload.last_writes.clone()
    }

    /// Delivers the client requests that are due. A machine that is off rejects them, and a paused one
    /// handles them later.
    fn deliver(&mut self) {
        let (due, later) = std::mem::take(&mut self.requests).into_iter().partition(|request: &Request| {
            let is_blocked = self.unreachable.contains(&request.node);
            request.at_ns <= self.now_ns && !is_blocked
        });
        self.requests = later;
        let due: Vec<Request> = due;
        for request in due {
            if let Some(machine) = self.machines.get(&request.node) {
                machine.receive(request);
            }
        }
    }

    /// Whether no client is waiting for a response.
    pub(crate) fn quiet(&self) -> bool {
        !self.clients.iter().any(Client::is_waiting) && self.transactions.quiet()
    }

    /// The most chunks of large values that any node has staged now.
    pub(crate) fn staged_chunks(&self) -> u64 {
        self.machines.values().filter_map(Machine::node).map(ClusterNode::staged_chunks).max().unwrap_or(0)
    }

    /// Numbers of machines for which `which` holds.
    pub(crate) fn numbers(&self, which: impl Fn(&Machine) -> bool) -> Vec<u64> {
        self.machines.values().filter(|machine| which(machine)).map(|machine| machine.number).collect()
    }

    /// A time later than all before, for a call or a return.
    pub(crate) fn stamp(&mut self) -> u64 {
        self.stamp_ns = self.now_ns.max(self.stamp_ns + 1);
        self.stamp_ns
    }

    /// The node that considers itself the group's leader. If several do, the one with the newest vote.
    pub(crate) fn leader_of(&self, group: u32) -> Option<u64> {
        let probes = self.machines.values().filter_map(|machine| machine.probe(group));
        probes.filter(|replica| replica.leads).max_by_key(|replica| replica.vote).map(|replica| replica.node)
    }

    /// Whether the node of every running process has finished starting.
    pub(crate) fn all_started(&mut self) -> bool {
        self.machines.values().all(|machine| !machine.is_up() || machine.node().is_some())
    }

    /// Whether every running node reports that it is ready.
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
