//! Pauses a group's leader under steady traffic, and checks which pauses cause an election, and how long the
//! requests at the other nodes wait.

use std::sync::mpsc;
use std::time::Duration;

use quorate_checker::history::{Consistency, Input, Outcome};
use rand::RngExt;
use tokio::time::Instant;

use super::{GROUP, REQUEST_TIMEOUT, WITHIN_NS};
use crate::checkers::liveness;
use crate::client::request;
use crate::outcome::Violation;
use crate::simulation::Simulation;
use crate::world::clock::{MS, SECOND};

/// The time between two rounds of requests, in ns. A round has one request at each node but the paused one.
const REQUEST_INTERVAL_NS: u64 = 10 * MS;
/// How long a request may take during a failover.
const FAILOVER_MAX: Duration = Duration::from_millis(150);
/// How often each kind of short pause is repeated, once a second.
const REPETITIONS: u64 = 8;

/// The requests of all nodes but one. With odd seeds they only read, so that the leader proposes nothing.
struct Traffic {
    ended: (mpsc::Sender<Ended>, mpsc::Receiver<Ended>),
    rounds: u64,
    pending: usize,
}

/// The node of a request, whether the request has succeeded, and its duration.
type Ended = (u64, bool, Duration);

impl Traffic {
    fn run(&mut self, sim: &mut Simulation, except: u64, duration_ns: u64) -> Result<(), Violation> {
        let until_ns = sim.cluster.now_ns + duration_ns;
        while sim.cluster.now_ns < until_ns {
            self.rounds += 1;
            let input = if sim.cluster.seed.0.is_multiple_of(2) && self.rounds.is_multiple_of(2) {
                Input::Set { value: "v".to_owned(), ttl_ms: None }
            } else {
                Input::Get(Consistency::Linearizable)
            };

            for (&number, machine) in sim.cluster.machines.iter().filter(|(number, _)| **number != except) {
                let (ended, request) = (self.ended.0.clone(), vec![("paused".to_owned(), input.clone())]);
                self.pending += 1;
                machine.spawn(move |node| async move {
                    let began = Instant::now();
                    let results = request::execute(node, request, REQUEST_TIMEOUT).await;
                    let is_ok = results.iter().all(|result| result.outcome == Outcome::Ok);
                    // The receiver is gone only after a violation.
                    let _ = ended.send((number, is_ok, began.elapsed()));
                });
            }
            sim.pass(REQUEST_INTERVAL_NS.min(until_ns - sim.cluster.now_ns))?;
        }
        Ok(())
    }

    /// Pauses a node, and then lets it run for the rest of a second.
    fn pause(&mut self, sim: &mut Simulation, node: u64, pause_ns: u64) -> Result<(), Violation> {
        sim.cluster.machines.get_mut(&node).expect("the leader has a machine").pause();
        self.run(sim, node, pause_ns)?;
        sim.cluster.machines.get_mut(&node).expect("the leader has a machine").resume();
        self.run(sim, node, SECOND - pause_ns)
    }

    /// Requires that all requests so far succeed within [`FAILOVER_MAX`].
    fn check(&mut self, sim: &mut Simulation) -> Result<(), Violation> {
        let mut ended = Vec::new();
        sim.until("every request has ended", WITHIN_NS, |_| {
            ended.extend(self.ended.1.try_iter());
            ended.len() == self.pending
        })?;
        self.pending = 0;

        match ended.into_iter().max_by_key(|(_, is_ok, took)| (!is_ok, *took)) {
            Some((_, true, took)) if took <= FAILOVER_MAX => Ok(()),
            worst => Err(violation(sim, format!("the worst request (node, success, time) was {worst:?}"))),
        }
    }
}

pub(super) fn inject(sim: &mut Simulation) -> Result<(), Violation> {
    sim.until("the cluster serves", WITHIN_NS, |cluster| {
        liveness::has_leaders(cluster) && cluster.all_ready() && cluster.converged()
    })?;
    let mut random = sim.cluster.seed.stream("paused leader");
    let mut traffic = Traffic { ended: mpsc::channel(), rounds: 0, pending: 0 };
    let leader_of =
        |sim: &Simulation| sim.cluster.leader_of(GROUP).ok_or_else(|| violation(sim, "no leader".into()));

    // Short pauses cause no election, at whichever phase of the statuses they begin.
    let leader = leader_of(sim)?;
    traffic.run(sim, leader, 2 * SECOND)?;
    let first_term = term(sim);
    for _ in 0..REPETITIONS {
        traffic.run(sim, leader, random.random_range(0..25) * MS)?;
        traffic.pause(sim, leader, 90 * MS)?;
    }
    if term(sim) != first_term {
        return Err(violation(sim, "a pause of 90 ms has caused an election".into()));
    }

    // A long one delays no request for long, also at the nodes without a replica.
    traffic.pause(sim, leader, 900 * MS)?;
    traffic.check(sim)?;

    // Each node's pauses in between cause one election at most.
    let before = term(sim);
    for _ in 0..REPETITIONS {
        let leader = leader_of(sim)?;
        traffic.pause(sim, leader, 150 * MS)?;
    }
    let elections = term(sim) - before;
    if !(1..=sim.cluster.plan.replication_factor as u64).contains(&elections) {
        return Err(violation(sim, format!("the pauses of 150 ms have caused {elections} elections")));
    }
    sim.until("the replicas converge", WITHIN_NS, |cluster| cluster.converged())
}

/// Returns the highest term of the group.
fn term(sim: &Simulation) -> u64 {
    let replicas = sim.cluster.machines.values().filter_map(|machine| machine.probe(GROUP));
    replicas.map(|replica| replica.vote.0.term).max().unwrap_or(0)
}

fn violation(sim: &Simulation, detail: String) -> Violation {
    Violation::new("paused-leader", format!("{detail}; {}", sim.cluster.describe()))
}
