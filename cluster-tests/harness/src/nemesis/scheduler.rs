//! The fault injector of the nemesis: starts and ends the faults of a plan on schedule, and tracks how to
//! undo each. `faults.rs` applies the individual faults, and `undo.rs` ends them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::failover::FailoverLog;
use super::fault_log::{Edge, Events};
use super::node_replacement::AfterRemoval;
use super::plan::{Kind, Plan, PlannedFault, Profile};
use crate::admin;
use crate::cluster::Cluster;
use crate::crash::vote_monitor::VoteMonitor;
use crate::workload::RunningWorkload;

/// Timeout for finding the leader to target.
const QUERY_TIMEOUT: Duration = Duration::from_millis(300);

/// How to end a fault.
#[derive(Debug)]
pub(super) enum Undo {
    /// Start these nodes.
    Start(Vec<u64>),
    /// Restart this node, which was sent SIGTERM.
    Restart(u64),
    /// Resume these paused nodes.
    Resume(Vec<u64>),
    /// Remove the network fault with this id.
    HealNetwork(u64),
    /// Clear the faults of these disks.
    Disk(Vec<u64>),
    /// Cut the power to this node's failing disk and clear its fault.
    FailedDisk(u64),
    /// Reset the wall clocks of these nodes.
    Wall(Vec<u64>),
    /// Replace a node that has left by a new one.
    Replace(u64, AfterRemoval),
    /// Nothing to undo: the fault ends on its own.
    Nothing,
}

/// An injected fault.
pub(super) struct Injected {
    /// The victims.
    pub(super) nodes: Vec<u64>,
    pub(super) undo: Undo,
    /// The details for the fault log.
    pub(super) detail: String,
}

/// A fault that has started and not yet ended.
#[derive(Debug)]
struct ActiveFault {
    kind: Kind,
    nodes: Vec<u64>,
    undo: Undo,
}

/// Injects faults into a cluster and tracks the active ones.
pub(super) struct Injector<'a> {
    pub(super) cluster: &'a mut Cluster,
    /// The clients.
    pub(super) running: &'a RunningWorkload,
    /// Observes the nodes' Raft votes, and thus knows the leaders.
    votes: &'a VoteMonitor,
    /// The fault log.
    pub(super) events: Events,
    /// The effects of the faults, for the later check that a leader change causes no errors while a
    /// majority works.
    pub(super) failover: &'a mut FailoverLog,
    /// Whether this is a round of the `nemesis` command (`Stress`) or of the `verify` command.
    pub(super) profile: Profile,
    /// The ids of the data groups at the start.
    pub(super) groups: Vec<u64>,
    /// Nodes whose process is under an active fault. Other faults leave the process alone until it ends.
    pub(super) reserved: BTreeSet<u64>,
    /// Nodes whose removal was requested. They may exit on their own.
    pub(super) leaving: BTreeSet<u64>,
    /// Whether the latest removal request was certainly rejected.
    pub(super) removal_rejected: Arc<AtomicBool>,
    /// Removed nodes that were restarted under their old ids.
    pub(super) zombies: BTreeSet<u64>,
    /// Administrative changes in flight, each with its own timeout.
    pub(super) jobs: JoinSet<()>,
    /// Tasks that starve nodes, by fault.
    pub(super) starving: BTreeMap<u64, JoinSet<()>>,
    /// The faults that must still be undone, by their index in the plan.
    active: BTreeMap<u64, ActiveFault>,
}

impl<'a> Injector<'a> {
    /// Creates an injector with no active faults.
    pub(super) async fn new(
        cluster: &'a mut Cluster,
        running: &'a RunningWorkload,
        votes: &'a VoteMonitor,
        failover: &'a mut FailoverLog,
        profile: Profile,
    ) -> anyhow::Result<Self> {
        let groups = admin::data_groups(cluster).await?;
        let events = Events::create(cluster.dir(), running.epoch())?;
        Ok(Self {
            cluster,
            running,
            votes,
            events,
            failover,
            profile,
            groups,
            reserved: BTreeSet::new(),
            leaving: BTreeSet::new(),
            removal_rejected: Arc::default(),
            zombies: BTreeSet::new(),
            jobs: JoinSet::new(),
            starving: BTreeMap::new(),
            active: BTreeMap::new(),
        })
    }

    /// Executes a plan. Faults that would outlast it end with it. `injected` counts the faults that started,
    /// by kind.
    pub(super) async fn run_plan(
        &mut self,
        plan: &Plan,
        injected: &mut BTreeMap<String, u64>,
    ) -> anyhow::Result<()> {
        let mut started = Instant::now();
        for ScheduledEdge { number, at, edge } in schedule(plan) {
            let due = started + at.min(plan.duration);
            sleep_until(due).await;
            if plan.profile != Profile::Stress && edge == Edge::Begin {
                // On a slow machine, the next fault would interrupt every voter change. Wait for the
                // changes in flight, and postpone the rest of the plan by that time.
                while self.jobs.join_next().await.is_some() {}
                started += due.elapsed();
            }
            let planned = &plan.faults[number as usize];
            match edge {
                Edge::Begin if self.begin(number, planned).await? => {
                    *injected.entry(planned.kind.name()).or_default() += 1;
                }
                Edge::Begin => {}
                Edge::End => self.end(number).await?,
            }
            self.check_no_unexpected_exit()?;
        }
        Ok(())
    }

    /// Starts a fault, unless it needs a node that another fault has reserved.
    async fn begin(&mut self, number: u64, planned: &PlannedFault) -> anyhow::Result<bool> {
        let mut random = StdRng::seed_from_u64(planned.seed);
        let name = planned.kind.name();
        let from_ns = self.failover.now_ns();
        let leaders = self.votes.leaders();
        let injected = self.inject(number, planned, &mut random).await;
        let Some(Injected { nodes, undo, detail }) =
            injected.with_context(|| format!("fault {number}, {name}"))?
        else {
            return Ok(false);
        };
        self.failover.begin(number, planned.kind, &nodes, from_ns, &leaders);
        self.events.write(Edge::Begin, number, &name, &nodes, detail);
        if !matches!(undo, Undo::Nothing) {
            self.active.insert(number, ActiveFault { kind: planned.kind, nodes, undo });
        }
        Ok(true)
    }

    /// Ends a fault if it is active.
    async fn end(&mut self, number: u64) -> anyhow::Result<()> {
        let Some(ActiveFault { kind, nodes, undo }) = self.active.remove(&number) else { return Ok(()) };
        let name = kind.name();
        self.starving.remove(&number);
        let ended = self.undo(undo).await;
        let detail = ended.with_context(|| format!("end of fault {number}, {name}"))?;
        self.failover.end(number);
        self.events.write(Edge::End, number, &name, &nodes, detail);
        Ok(())
    }

    /// Ends all active faults.
    pub(super) async fn end_all(&mut self) -> anyhow::Result<()> {
        while let Some(&number) = self.active.keys().next() {
            self.end(number).await?;
        }
        Ok(())
    }

    /// Fails if a node exited although no fault or removal targeted it.
    pub(super) fn check_no_unexpected_exit(&mut self) -> anyhow::Result<()> {
        for id in self.cluster.ids() {
            if self.reserved.contains(&id) {
                continue;
            }
            let ended = self.cluster.try_exited(id)?;
            ensure!(
                ended.is_none() || self.leaving.contains(&id),
                "node {id} exited unexpectedly: {ended:?}"
            );
        }
        Ok(())
    }

    /// Whether a node is running and is neither reserved by a fault nor being removed.
    pub(super) fn is_free(&self, id: u64) -> bool {
        !self.reserved.contains(&id) && !self.leaving.contains(&id) && self.cluster.is_running(id)
    }

    /// The free nodes in random order. Half the time, a group's leader comes first.
    pub(super) async fn free_nodes(&self, random: &mut StdRng) -> Vec<u64> {
        let mut ids: Vec<u64> = self.cluster.ids().into_iter().filter(|&id| self.is_free(id)).collect();
        self.order(&mut ids, random).await;
        ids
    }

    /// All nodes in random order. Half the time, a group's leader comes first.
    pub(super) async fn all_nodes(&self, random: &mut StdRng) -> Vec<u64> {
        let mut ids = self.cluster.ids();
        self.order(&mut ids, random).await;
        ids
    }

    async fn order(&self, ids: &mut [u64], random: &mut StdRng) {
        ids.shuffle(random);
        if !random.random::<bool>() {
            return;
        }
        let group = self.groups.choose(random).copied().unwrap_or(0);
        let leader = self.leader(group).await;
        if let Some(at) = ids.iter().position(|id| Some(*id) == leader) {
            ids.swap(0, at);
        }
    }

    /// A group's leader, according to the node with the highest term among those that respond promptly.
    async fn leader(&self, group: u64) -> Option<u64> {
        let queries = self.cluster.endpoints().into_iter().map(async |(_, node)| {
            let view = timeout(QUERY_TIMEOUT, admin::vote(node, group)).await.ok()?.ok()?;
            Some((view.summary.term, view.summary.leader?))
        });
        let views = futures_util::future::join_all(queries).await;
        views.into_iter().flatten().max().map(|(_, leader)| leader)
    }
}

/// The start or the end of a fault.
struct ScheduledEdge {
    /// The fault's index in the plan.
    number: u64,
    at: Duration,
    edge: Edge,
}

/// The start and end events of all faults, in time order.
fn schedule(plan: &Plan) -> Vec<ScheduledEdge> {
    let mut all = Vec::new();
    for (number, fault) in (0..).zip(&plan.faults) {
        all.push(ScheduledEdge { number, at: fault.at, edge: Edge::Begin });
        all.push(ScheduledEdge { number, at: fault.at + fault.duration, edge: Edge::End });
    }
    all.sort_by_key(|event| event.at);
    all
}
