//! Scenarios that measure the coordinator of cross-group writes (`docs/design/transactions.md`). It commits
//! the unconditional writes of many clients in one transaction, which is called a *commit round*.
//!
//! Computation takes no simulated time, so the scenarios detect waiting and repeated work, but not a busy
//! CPU.

mod contention;
mod late_commands;
mod load;
mod outages;
mod recovery;

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_node::slot_ring::SlotTable;
use tokio::sync::oneshot;

use crate::client::request::key;
use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::cluster::redis_server::Server;
use crate::outcome::Violation;
use crate::plan::Scenario;
use crate::simulation::Simulation;
use crate::world::clock::SECOND;

/// The time limit for each step, in ns.
const WITHIN_NS: u64 = 15 * SECOND;
/// The default request timeout of a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The usual number of connections.
const CLIENTS: u64 = 48;
/// The size of a keyspace that is so small that any two commit rounds have a key in common.
const POPULAR_KEYS: u64 = 1000;

type Result<T = ()> = std::result::Result<T, Violation>;

/// Runs a scenario on a cluster that has bootstrapped.
pub(crate) fn run_scenario(sim: &mut Simulation, scenario: Scenario) -> Result {
    sim.until("the cluster serves", WITHIN_NS, Cluster::all_ready)?;
    let bench = &mut Bench { sim, unmet: Vec::new() };
    match scenario {
        Scenario::PopularKeys => contention::popular_keys(bench),
        Scenario::FairRounds => contention::fair_rounds(bench),
        Scenario::ManyClients => contention::many_clients(bench),
        Scenario::FullNamespace => contention::full_namespace(bench),
        Scenario::RoundTrips => contention::round_trips(bench),
        Scenario::SlowScripts => recovery::slow_scripts(bench),
        Scenario::CoordinatorChange => recovery::coordinator_change(bench),
        Scenario::CoordinatorCrash => outages::coordinator_crash(bench),
        Scenario::ContendedCrash => outages::contended_crash(bench),
        Scenario::LostQuorum => outages::lost_quorum(bench),
        Scenario::StalledDisk => outages::stalled_disk(bench),
        Scenario::LateCommands => late_commands::late_commands(bench),
    }?;
    if !bench.unmet.is_empty() {
        return Err(Violation::new("coordinator", bench.unmet.join("; ")));
    }
    sim.until("the replicas are identical", WITHIN_NS, Cluster::converged)
}

/// A simulation in which a scenario takes its measurements.
struct Bench<'a> {
    sim: &'a mut Simulation,
    /// The measurements that have missed their requirements.
    unmet: Vec<String>,
}

/// The prepare requests (the first phase of a cross-group commit) that the running nodes have sent, by the
/// outcome of their transaction.
#[derive(Debug, Default, Clone, Copy)]
struct Prepares {
    committed: u64,
    aborted: u64,
}

impl Prepares {
    fn of(cluster: &Cluster) -> Self {
        let mut sum = Self::default();
        for node in cluster.machines.values().filter_map(Machine::node) {
            let counts = &node.requests().coordinator.prepares;
            sum.committed += counts.committed.load(Ordering::Relaxed);
            sum.aborted += counts.aborted.load(Ordering::Relaxed);
        }
        sum
    }

    fn since(self, before: Self) -> Self {
        Self { committed: self.committed - before.committed, aborted: self.aborted - before.aborted }
    }

    fn total(self) -> u64 {
        self.committed + self.aborted
    }
}

impl Bench<'_> {
    /// Records a measurement. The scenario continues after a miss, so that its trace has all the numbers.
    fn require(&mut self, is_met: bool, measurement: String) {
        self.sim.cluster.trace.event(format!("measured: {measurement}"));
        if !is_met {
            self.unmet.push(measurement);
        }
    }

    fn now_ns(&self) -> u64 {
        self.sim.cluster.now_ns
    }

    fn nodes(&self) -> Vec<u64> {
        self.sim.cluster.numbers(Machine::is_running)
    }

    fn machine(&mut self, node: u64) -> &mut Machine {
        self.sim.cluster.machines.get_mut(&node).expect("scenarios remove no machine")
    }

    /// Starts a task in a node's process. Returns the receiver of its result.
    fn spawn<F>(&self, node: u64, work: impl FnOnce(Server) -> F) -> oneshot::Receiver<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let machine = &self.sim.cluster.machines[&node];
        let work = work(machine.redis().expect("the node is running").clone());
        let (sender, receiver) = oneshot::channel();
        machine.spawn(|_| async move { drop(sender.send(work.await)) });
        receiver
    }

    /// Waits for a task, which must succeed.
    fn join<T>(&mut self, what: &str, mut task: oneshot::Receiver<anyhow::Result<T>>) -> Result<T> {
        let mut result = None;
        self.sim.until(what, WITHIN_NS, |_| {
            result = task.try_recv().ok();
            result.is_some()
        })?;
        let result = result.expect("the wait ends with a result");
        result.map_err(|error| Violation::new("coordinator", format!("{what}: {error:#}")))
    }

    /// Returns the node that runs the commit rounds, in the view of the first running node.
    fn coordinator(&mut self) -> Result<u64> {
        let task = self.spawn(self.nodes()[0], |server| async move {
            Ok(server.node.requests().coordinator.round_node())
        });
        self.join("a node names the coordinator", task)
    }

    /// Returns the voters of a group, or none if it has no leader.
    fn voters(&self, group: u32) -> Vec<u64> {
        let cluster = &self.sim.cluster;
        let leader = cluster.leader_of(group).and_then(|node| cluster.machines[&node].probe(group));
        leader.into_iter().flat_map(|replica| replica.members.voters).flatten().collect()
    }

    /// Returns one key of each data group, in the order of the groups.
    fn key_per_group(&self, prefix: &str) -> Vec<String> {
        let groups = (1..=self.sim.cluster.plan.groups).collect();
        let table = SlotTable::default().balanced_among(&groups);
        let mut keys = Vec::new();
        for group in groups {
            let mut names = (0_u64..).map(|number| format!("{prefix}-{number}"));
            keys.extend(names.find(|name| table.group_of(key(name).slot()) == Some(group)));
        }
        keys
    }
}
