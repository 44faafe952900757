//! The whole simulated world: machines, cables, clients; and how a tick of true time passes over them.
//!
//! In each tick first what is due arrives, then machines run one after the other, in an order drawn anew, until the tick's
//! end. So two machines never run at once, and everything one does in a tick the others see in the next at the earliest.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_common::config::Config;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::client::{Client, Request};
use crate::clock::{Clock, MS};
use crate::eviction_workload::Crowd;
use crate::eviction_check::LastWrites;
use crate::invariants::{Id, Replica};
use crate::machine::Machine;
use crate::net::{Wire, address};
use crate::read_through::OriginWork;
use crate::plan::Plan;
use crate::replication::RiskyWriter;
use crate::seed::Seed;
use crate::trace::Trace;
use crate::transactions::TxnClients;
use quorate_checker::history::Operation;

/// How much true time passes at once, ns.
pub(crate) const TICK_NS: u64 = MS;

/// Everything.
pub(crate) struct Cluster {
    pub(crate) plan: Plan,
    pub(crate) now_ns: u64,
    pub(crate) wire: Wire,
    pub(crate) machines: BTreeMap<u64, Machine>,
    pub(crate) trace: Trace,
    pub(crate) history: Vec<Operation>,
    /// Clients of transactions, and what they saw.
    pub(crate) transactions: TxnClients,
    /// Nodes that clients cannot reach.
    pub(crate) unreachable: Vec<u64>,
    /// Processes that ended by themselves since somebody last looked, and why.
    pub(crate) ended: Vec<(u64, String)>,
    /// Whether clients ask for more.
    pub(crate) clients_go_on: bool,
    folder: String,
    clients: Vec<Client>,
    crowd: Crowd,
    pub(crate) origin: OriginWork,
    pub(crate) risky: RiskyWriter,
    requests: Vec<Request>,
    random: StdRng,
    seed: Seed,
    /// Time of the last call or return, so that no two are of the same time and what came first is earlier.
    stamp_ns: u64,
}

impl Cluster {
    /// Machines that are off. Their identities are kept below `folder`.
    pub(crate) fn new(seed: Seed, plan: Plan, folder: &Path, trace: Trace) -> Self {
        let wire = Wire::new(seed.stream("net"), trace.clone());
        wire.heal(plan.link);
        let clients = (0..plan.clients).map(|id| Client::new(id, seed, &plan)).collect();
        let mut cluster = Self {
            now_ns: 0,
            wire,
            machines: BTreeMap::new(),
            trace,
            history: Vec::new(),
            transactions: TxnClients::new(seed, &plan),
            unreachable: Vec::new(),
            ended: Vec::new(),
            clients_go_on: true,
            folder: folder.display().to_string(),
            clients,
            crowd: Crowd::new(seed, &plan),
            origin: OriginWork::new(seed, &plan),
            risky: RiskyWriter::new(seed, &plan),
            requests: Vec::new(),
            random: seed.stream("schedule"),
            seed,
            stamp_ns: 0,
            plan,
        };
        for number in 1..=cluster.plan.nodes {
            cluster.add(number, folder, cluster.plan.nodes as usize);
        }
        cluster
    }

    /// Adds a machine that is off; its node founds a cluster with others when `expect` says how many, or joins one.
    pub(crate) fn add(&mut self, number: u64, folder: &Path, expect: usize) {
        let config = self.config(number, folder, expect);
        let seed = self.seed.split("machine", number);
        let clock = Clock::new(seed.stream("world"));
        let mut machine =
            Machine::new(config, clock, seed.stream("machine"), self.wire.clone(), self.trace.clone());
        machine.sync_ns = self.plan.sync_ns;
        self.machines.insert(number, machine);
    }

    fn config(&self, number: u64, folder: &Path, expect: usize) -> Config {
        let [heartbeat, election_min, election_max] = self.plan.timing_ms;
        let ip = [10, 0, 0, number as u8];
        Config {
            id: number,
            data_dir: folder.join(format!("node-{number}")),
            http: (ip, 7070).into(),
            peer: (ip, 7170).into(),
            seeds: (1..=self.plan.nodes).map(address).collect(),
            bootstrap_expect: expect,
            groups: self.plan.groups,
            replication: self.plan.replication,
            rebalance: false,
            log_segment: quorate_common::config::validation::LOG_SEGMENT_MIN,
            snapshot_log: self.plan.snapshot_log,
            snapshot_interval: self.plan.snapshot_interval,
            heartbeat,
            election_min,
            election_max,
            rest_after: self.plan.rest_after_ms,
            ..Config::default()
        }
    }

    /// One tick passes.
    pub(crate) fn tick(&mut self) {
        self.now_ns += TICK_NS;
        self.trace.at(self.now_ns);
        self.wire.advance(self.now_ns);
        self.hear();
        self.call();
        self.deliver();
        self.transact();
        self.fill();
        let mut order: Vec<u64> = self.machines.keys().copied().collect();
        order.shuffle(&mut self.random);
        for number in order {
            let Some(machine) = self.machines.get_mut(&number) else { continue };
            let Some(why) = machine.tick(self.now_ns, TICK_NS) else { continue };
            // The folder's name differs from run to run.
            let why = why.replace(&*self.folder, "");
            self.trace.event(format!("node {number} has ended: {why}"));
            machine.crash(false);
            self.ended.push((number, why));
        }
    }

    /// Clients get their answers.
    fn hear(&mut self) {
        for client in &mut self.clients {
            let ended = client.hear(self.now_ns);
            if ended.is_empty() {
                continue;
            }
            self.stamp_ns = self.now_ns.max(self.stamp_ns + 1);
            for mut operation in ended {
                operation.return_ns = self.stamp_ns;
                self.trace.event(quorate_checker::describe(&operation));
                self.history.push(operation);
            }
        }
    }

    /// Clients ask for more.
    fn call(&mut self) {
        if !self.clients_go_on {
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

    /// The crowd, and those who stand before a database, write and read at any node that clients reach.
    fn fill(&mut self) {
        if self.clients_go_on {
            let reached =
                |machine: &&Machine| machine.node().is_some() && !self.unreachable.contains(&machine.number);
            let reached: Vec<_> = self.machines.values().filter(reached).collect();
            self.crowd.turn(self.now_ns, &reached);
            self.risky.turn(self.now_ns, &reached);
            self.origin.turn(self.now_ns, &reached);
        }
    }

    /// What the crowd wrote last.
    pub(crate) fn last_writes(&self) -> LastWrites {
        self.crowd.last_writes.clone()
    }

    /// What clients asked arrives; a machine that is off refuses it, one that is stopped gets it later.
    fn deliver(&mut self) {
        let (due, later) = std::mem::take(&mut self.requests).into_iter().partition(|request: &Request| {
            let held = self.unreachable.contains(&request.node);
            request.at_ns <= self.now_ns && !held
        });
        self.requests = later;
        let due: Vec<Request> = due;
        for request in due {
            if let Some(machine) = self.machines.get(&request.node) {
                machine.receive(request);
            }
        }
    }

    /// Whether no client waits for an answer.
    pub(crate) fn quiet(&self) -> bool {
        !self.clients.iter().any(Client::waits) && self.transactions.quiet()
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

    /// Who leads a group, as it says itself; the one of the newest vote if several say so.
    pub(crate) fn leader_of(&self, group: u32) -> Option<u64> {
        let probes = self.machines.values().filter_map(|machine| machine.probe(group));
        probes.filter(|replica| replica.leads).max_by_key(|replica| replica.vote).map(|replica| replica.node)
    }

    /// Whether every machine that has a process has a node.
    pub(crate) fn all_started(&mut self) -> bool {
        self.machines.values().all(|machine| !machine.is_up() || machine.node().is_some())
    }

    /// Whether every node that runs can serve, as it says itself.
    pub(crate) fn all_ready(&mut self) -> bool {
        self.machines
            .values()
            .filter(|machine| machine.is_up())
            .all(|machine| machine.unready() == Some(Vec::new()))
    }

    /// Whether all replicas of each group have applied the same entries and hold the same.
    pub(crate) fn converged(&mut self) -> bool {
        (0..=self.plan.groups).all(|group| {
            let Some(leader) = self.leader_of(group).and_then(|node| self.machines.get(&node)) else {
                return false;
            };
            let Some(wanted) = leader.probe(group) else { return false };
            let same = |machine: &Machine| {
                let replica = machine.probe(group);
                replica.is_none_or(|replica| replica.applied == wanted.last)
                    && machine.digest(group).is_none_or(|digest| Some(digest) == leader.digest(group))
            };
            wanted.applied == wanted.last && self.machines.values().all(same)
        })
    }

    /// How everything stands, for people.
    pub(crate) fn describe(&self) -> String {
        let one = |machine: &Machine| {
            let group = |group| {
                machine.probe(group).map(|replica| {
                    let Replica { vote, leads, last, applied, .. } = replica;
                    let index = |id: Option<Id>| id.map_or(0, |id| id.index);
                    let leads = if leads { " leads" } else { "" };
                    let ((vote, _), last, applied) = (vote, index(last), index(applied));
                    format!("g{group}{leads} term {}.{} last {last} applied {applied}", vote.term, vote.node)
                })
            };
            let groups: Vec<String> = (0..=self.plan.groups).filter_map(group).collect();
            let state = [vec![machine.state().to_owned()], machine.unready().unwrap_or_default()].concat();
            format!("node {} ({}): {}", machine.number, state.join("; "), groups.join(", "))
        };
        self.machines.values().map(one).collect::<Vec<_>>().join("; ")
    }
}
