//! The phases of one simulation: inject faults while checking safety, check liveness with only a majority
//! healed and then with all faults healed, and check the clients' history.

use std::path::Path;

use quorate_checker::failover::Coverage;
use quorate_checker::history::Operation;

use crate::client::EXPIRED_VALUE_RETURNED;
use crate::clock::SECOND;
use crate::cluster::Cluster;
use crate::eviction_check::Evictions;
use crate::faults::Nemesis;
use crate::observer::ReplicaObserver;
use crate::outcome::{Options, Violation};
use crate::plan::{Fault, Plan};
use crate::redis::{RedisWorkload, run_scenario};
use crate::seed::Seed;
use crate::trace::Trace;
use crate::transactions::{check_entry_count, check_transfers};
use crate::{group_liveness, liveness, majority_liveness, panics, regressions, replication_modes};

/// The time limit for a fault-free bootstrap, in simulated ns.
const BOOTSTRAP_TIMEOUT_NS: u64 = 30 * SECOND;
/// How long clients may wait for their last responses, in simulated ns.
const QUIET_WITHIN_NS: u64 = 10 * SECOND;

/// A running simulation.
pub(crate) struct Run {
    pub(crate) cluster: Cluster,
    /// The most chunks that one node has had staged at a time.
    pub(crate) staged_chunks_max: u64,
    pub(crate) nemesis: Nemesis,
    observer: ReplicaObserver,
}

impl Run {
    pub(crate) fn new(seed: Seed, options: &Options, dir: &Path, trace: Trace) -> Self {
        let plan = Plan::generate(seed, options.seconds.or(options.profile.seconds()))
            .with_profile(options.profile, seed);
        trace.event(format!("{plan:?}"));
        let observer = ReplicaObserver::new(&plan);
        let cluster = Cluster::new(seed, plan, dir, trace);
        Self { cluster, staged_chunks_max: 0, nemesis: Nemesis::new(seed, dir), observer }
    }

    /// Runs all phases. Returns the coverage of the failover check, or the first violation.
    pub(crate) fn run_all_phases(&mut self) -> Result<Coverage, Violation> {
        self.bootstrap()?;
        if let Some(scenario) = self.cluster.plan.scenario {
            return run_scenario(self, scenario).map(|()| Coverage::default());
        }
        check_entry_count(self)?;
        replication_modes::configure(self)?;
        let mut redis = RedisWorkload::start(self)?;
        let until_ns = self.cluster.now_ns + self.cluster.plan.fault_phase_ns;
        while self.cluster.now_ns < until_ns {
            self.nemesis.tick(&mut self.cluster);
            if let Some(redis) = &mut redis {
                redis.tick(&self.cluster);
            }
            self.tick()?;
        }
        majority_liveness::check(self)?;
        self.nemesis.heal(&mut self.cluster);
        self.cluster.trace.event("healed");
        self.cluster.clients_active = false;
        self.until("clients got their last responses", QUIET_WITHIN_NS, |cluster| cluster.quiet())?;
        if let Some(redis) = redis {
            redis.finish(self)?;
        }
        liveness::check(self)?;
        group_liveness::check(self)?;
        check_history(&self.cluster.history, &self.cluster.plan)?;
        self.cluster.transactions.check()?;
        // A bug that damages chunks also fails large writes. The history describes it better, so it is
        // checked first.
        check_transfers(self)?;
        self.cluster.failover.timeline.leader_changes = std::mem::take(&mut self.observer.leader_changes);
        self.cluster.failover.check()
    }

    /// Starts the machines and, unless faults begin immediately, waits for bootstrap.
    fn bootstrap(&mut self) -> Result<(), Violation> {
        for machine in self.cluster.machines.values_mut() {
            machine.start();
        }
        regressions::inject(self)?;
        if self.cluster.plan.faults_during_bootstrap {
            return Ok(());
        }
        self.until("the cluster has bootstrapped", BOOTSTRAP_TIMEOUT_NS, liveness::has_leaders)
    }

    /// The evictions seen in the logs so far.
    pub(crate) fn evictions(&self) -> &Evictions {
        &self.observer.evictions
    }

    /// Runs one tick and checks the invariants.
    pub(crate) fn tick(&mut self) -> Result<(), Violation> {
        // Restart processes that exited, as an init system would.
        self.nemesis.end_due(&mut self.cluster);
        self.cluster.tick();
        if let Some(detail) = panics::take() {
            return Err(Violation::new("panic", detail));
        }
        self.cluster.namespaces.check()?;
        if self.cluster.plan.large_value_clients > 0 {
            self.staged_chunks_max = self.staged_chunks_max.max(self.cluster.staged_chunks());
        }
        // A digest after every entry would dominate a scenario, which compares the replicas at its end.
        if self.cluster.plan.scenario.is_some() {
            return Ok(());
        }
        self.observer.observe(&self.cluster)
    }

    /// Runs ticks for this long, in ns.
    pub(crate) fn pass(&mut self, duration_ns: u64) -> Result<(), Violation> {
        let until_ns = self.cluster.now_ns + duration_ns;
        self.until("time passes", duration_ns, |cluster| cluster.now_ns >= until_ns)
    }

    /// Runs ticks until `done` holds. Reports a liveness violation after `within_ns`.
    pub(crate) fn until(
        &mut self,
        what: &str,
        within_ns: u64,
        mut done: impl FnMut(&mut Cluster) -> bool,
    ) -> Result<(), Violation> {
        let until_ns = self.cluster.now_ns + within_ns;
        while !done(&mut self.cluster) {
            if self.cluster.now_ns >= until_ns {
                let detail =
                    format!("not within {} s: {what}; {}", within_ns / SECOND, self.cluster.describe());
                return Err(Violation::new("liveness", detail));
            }
            self.tick()?;
        }
        Ok(())
    }
}

/// Checks the clients' history. Each group has its own time, so if slots migrate, late expiry can only be
/// checked against real time.
fn check_history(history: &[Operation], plan: &Plan) -> Result<(), Violation> {
    if let Some(shown) = history.iter().find(|operation| operation.error.starts_with(EXPIRED_VALUE_RETURNED))
    {
        return Err(Violation::new("shown-expired", quorate_checker::describe(shown)));
    }
    let tolerances = plan.expiry_tolerances();
    let verdict = if plan.faults.contains(&Fault::MoveSlots) {
        let timeless = |operation: &Operation| Operation { time_ms: None, ..operation.clone() };
        quorate_checker::check_with_tolerances(&history.iter().map(timeless).collect::<Vec<_>>(), &tolerances)
    } else {
        quorate_checker::check_with_tolerances(history, &tolerances)
    };
    match verdict.violations.first() {
        Some(first) => Err(Violation::new("history", format!("{:?} {verdict}", first.kind))),
        // An undecided search is not a violation.
        None => Ok(()),
    }
}
