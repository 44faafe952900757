//! The main loop of the simulator: it advances a cluster, its faults and its workloads in ticks of one
//! simulated millisecond, and checks the invariants after each tick.
//!
//! Workloads and checkers call the methods of [`Simulation`] to let time pass until a condition holds. The
//! simulation knows workloads only through the trait [`Workload`].

use crate::cluster::Cluster;
use crate::faults::Nemesis;
use crate::invariants::observer::ReplicaObserver;
use crate::outcome::Violation;
use crate::world::clock::SECOND;
use crate::world::panics;

/// Clients that act in every tick, with the checks of their results.
pub(crate) trait Workload {
    /// Acts before the machines run. Issues new requests only while [`Cluster::clients_active`] is set.
    fn tick(&mut self, cluster: &mut Cluster);

    /// Checks the responses that have arrived, after the machines have run.
    fn check_responses(&mut self) -> Result<(), Violation> {
        Ok(())
    }

    /// Whether the final checks must wait, because a client still expects a response.
    fn is_waiting(&self) -> bool {
        false
    }

    /// Checks what the healed cluster has stored, through a node that serves. Meanwhile the simulation calls
    /// no other method of this workload.
    fn check_final_state(&mut self, _sim: &mut Simulation, _node: u64) -> Result<(), Violation> {
        Ok(())
    }

    /// Checks the recorded history, which includes the requests of the final checks.
    fn check_history(&self, _cluster: &Cluster) -> Result<(), Violation> {
        Ok(())
    }
}

/// A cluster with everything that acts on it or observes it in each tick.
pub(crate) struct Simulation {
    pub(crate) cluster: Cluster,
    /// The fault injector.
    pub(crate) nemesis: Nemesis,
    pub(crate) observer: ReplicaObserver,
    /// The most chunks of incomplete large values that one node has held (had staged) at a time.
    pub(crate) staged_chunks_max: u64,
    workloads: Vec<Box<dyn Workload>>,
}

impl Simulation {
    pub(crate) fn new(
        cluster: Cluster,
        nemesis: Nemesis,
        observer: ReplicaObserver,
        workloads: Vec<Box<dyn Workload>>,
    ) -> Self {
        Self { cluster, nemesis, observer, staged_chunks_max: 0, workloads }
    }

    /// Runs one tick and checks the invariants.
    pub(crate) fn tick(&mut self) -> Result<(), Violation> {
        // Restart processes that exited, as an init system would.
        self.nemesis.end_due(&mut self.cluster);
        self.cluster.begin_tick();
        for workload in &mut self.workloads {
            workload.tick(&mut self.cluster);
        }
        self.cluster.finish_tick();
        if let Some(detail) = panics::take() {
            return Err(Violation::new("panic", detail));
        }
        for workload in &mut self.workloads {
            workload.check_responses()?;
        }
        if self.cluster.plan.large_value_clients > 0 {
            self.staged_chunks_max = self.staged_chunks_max.max(self.cluster.staged_chunks());
        }
        // A scenario, which is a performance measurement, skips the invariants: hashing each replica's
        // state after every entry would dominate its run time. It compares the replicas at its end instead.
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
        self.wait_for(what, within_ns, |sim| done(&mut sim.cluster))
    }

    /// Like [`Self::until`], for a condition that needs more than the cluster.
    pub(crate) fn wait_for(
        &mut self,
        what: &str,
        within_ns: u64,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Violation> {
        let until_ns = self.cluster.now_ns + within_ns;
        while !done(self) {
            if self.cluster.now_ns >= until_ns {
                let detail =
                    format!("not within {} s: {what}; {}", within_ns / SECOND, self.cluster.describe());
                return Err(Violation::new("liveness", detail));
            }
            self.tick()?;
        }
        Ok(())
    }

    /// Whether no client is waiting for a response.
    pub(crate) fn is_quiet(&self) -> bool {
        !self.workloads.iter().any(|workload| workload.is_waiting())
    }

    /// Runs [`Workload::check_final_state`] of each workload.
    pub(crate) fn check_final_states(&mut self, node: u64) -> Result<(), Violation> {
        for index in 0..self.workloads.len() {
            // Take the workload out of the list, because its check needs the whole simulation mutably.
            let mut workload = self.workloads.remove(index);
            let checked = workload.check_final_state(self, node);
            self.workloads.insert(index, workload);
            checked?;
        }
        Ok(())
    }

    /// Runs [`Workload::check_history`] of each workload.
    pub(crate) fn check_histories(&self) -> Result<(), Violation> {
        self.workloads.iter().try_for_each(|workload| workload.check_history(&self.cluster))
    }
}
