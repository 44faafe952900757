//! The faults of the simulator's regression tests, written as scripts: fixed sequences of steps.
//!
//! A seed that once found a bug produces other events after any change to the code, and then passes without
//! testing anything. A script waits for the state that the bug needs, and fails if that state does not
//! occur.

mod paused_leader;

use std::io::ErrorKind;
use std::sync::mpsc;
use std::time::Duration;

use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_cluster::GroupChange;
use quorate_wal::testing::Fault as DiskFault;
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use crate::checkers::liveness;
use crate::client::request;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::plan::Script;
use crate::simulation::Simulation;
use crate::world::clock::{MS, SECOND};
use crate::world::net::{Link, NARROW_BYTES_PER_MS};

/// The only data group.
const GROUP: u32 = 1;
/// The time limit for each step, in ns.
const WITHIN_NS: u64 = 10 * SECOND;
/// The number of reads, and of writes, that arrive while the leader fails.
const REQUESTS: usize = 8;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a disk stays stuck, in ns. That outlasts a write, a removal and another write.
const STUCK_NS: u64 = 3 * WITHIN_NS;
/// How long the links stay narrow (pass small messages but not data), in ns. That is long enough for the
/// nodes to test each link more than once.
const NARROW_NS: u64 = 8 * SECOND;
/// The time in which every write must succeed while links are narrow.
const REROUTED_WITHIN: Duration = Duration::from_secs(3);

/// Runs the plan's script, if it has one, on machines that have just been started.
pub(crate) fn inject(sim: &mut Simulation) -> Result<(), Violation> {
    match sim.cluster.plan.script {
        Some(Script::FailedLeader) => fail_leader(sim),
        Some(Script::LostCandidate) => lose_candidate(sim),
        Some(Script::StuckVoter) => remove_beside_stuck_voter(sim),
        Some(Script::NarrowLinks) => narrow_two_links_of_the_leader(sim),
        Some(Script::PausedLeader) => paused_leader::inject(sim),
        None => Ok(()),
    }
}

/// Makes the leader's storage fail, and sends it requests in the moment before its process exits.
fn fail_leader(sim: &mut Simulation) -> Result<(), Violation> {
    sim.until("the cluster serves", WITHIN_NS, |cluster| {
        liveness::has_leaders(cluster) && cluster.all_ready()
    })?;

    let leader = sim.cluster.leader_of(GROUP).expect("every group has a leader");
    let machine = &sim.cluster.machines[&leader];
    machine.spawn(|node| async move {
        // The process exits at the end of this tick, so these requests cannot wait for a timer to start them.
        node.storage().failed().await;
        for _ in 0..REQUESTS {
            for input in
                [Input::Get(Consistency::Linearizable), Input::Set { value: "v".to_owned(), ttl_ms: None }]
            {
                tokio::spawn(request::execute(
                    node.clone(),
                    vec![("waiting".to_owned(), input)],
                    REQUEST_TIMEOUT,
                ));
            }
            tokio::task::yield_now().await;
        }
    });

    // The seed decides whether the log's disk or the snapshot store fails.
    if sim.cluster.seed.0.is_multiple_of(2) {
        machine.disk.fault_at(0, DiskFault::Fail(ErrorKind::Other));
        let write = vec![("failing".to_owned(), Input::Set { value: "v".to_owned(), ttl_ms: None })];
        machine.spawn(|node| async move { drop(request::execute(node, write, REQUEST_TIMEOUT).await) });
    } else {
        machine.snapshots.fail_write(0, ErrorKind::Other);
        machine
            .spawn(|node| async move { drop(node.snapshot(GROUP, Instant::now() + REQUEST_TIMEOUT).await) });
    }

    sim.until("the failure stops the leader", WITHIN_NS, |cluster| !cluster.machines[&leader].is_up())
}

/// Requests the removal of one voter while the disk of another is stuck, and requires that the group still
/// commits afterwards. The seed decides which of the voters leads, whether the stuck one has already missed
/// a write, and whether a voter or its whole node is to be removed.
fn remove_beside_stuck_voter(sim: &mut Simulation) -> Result<(), Violation> {
    sim.until("the cluster serves", WITHIN_NS, |cluster| {
        liveness::has_leaders(cluster) && cluster.all_ready() && cluster.converged()
    })?;
    let mut random = sim.cluster.seed.stream("stuck voter");
    let mut voters = [1, 2, 3];
    voters.shuffle(&mut random);
    let [stuck, removed, staying] = voters;
    let set_sync_ns = |sim: &mut Simulation, sync_ns| {
        sim.cluster.machines.get_mut(&stuck).expect("the profile has three nodes").sync_ns = sync_ns;
    };
    let write = |sim: &mut Simulation, value: &str| {
        let input = Input::Set { value: value.to_owned(), ttl_ms: None };
        liveness::execute_at(sim, &[staying], &["stuck".to_owned()], &input)
    };

    set_sync_ns(sim, (STUCK_NS, STUCK_NS));
    if random.random_bool(0.5) {
        write(sim, "before")?;
        sim.pass(random.random_range(0..WITHIN_NS / 2))?;
    }
    let removes_node = random.random_bool(0.5);
    sim.cluster.machines[&staying].spawn(move |node| async move {
        // The effect on the group is checked, whatever the response is.
        let _ = if removes_node {
            node.membership().remove_node(removed).await
        } else {
            node.membership().change_group(GROUP, GroupChange::RemoveVoter(removed)).await
        };
    });
    // A leader whose own disk is stuck steps down within this time.
    sim.pass(WITHIN_NS)?;
    if write(sim, "after")?.iter().any(|(_, result)| result.outcome != Outcome::Ok) {
        let detail = format!(
            "writes have stopped after a request to remove node {removed} while the disk of node {stuck} is \
             stuck; {}",
            sim.cluster.describe()
        );
        return Err(Violation::new("removal-stops-writes", detail));
    }
    let usual_ns = sim.cluster.plan.sync_ns;
    set_sync_ns(sim, usual_ns);
    sim.until("the stuck voter catches up", STUCK_NS, Cluster::converged)
}

/// Makes the leader's links to two peers narrow, and requires that no write fails while a client at every
/// node writes 2 kB ten times a second.
fn narrow_two_links_of_the_leader(sim: &mut Simulation) -> Result<(), Violation> {
    sim.until("the cluster serves", WITHIN_NS, |cluster| {
        liveness::has_leaders(cluster) && cluster.all_ready() && cluster.converged()
    })?;

    let leader = sim.cluster.leader_of(GROUP).expect("every group has a leader");
    let mut peers = sim.cluster.numbers(|machine| machine.number != leader);
    peers.shuffle(&mut sim.cluster.seed.stream("narrow links"));
    let usual = sim.cluster.plan.link;
    let narrow = if sim.cluster.seed.0.is_multiple_of(2) {
        Link { bytes_per_ms: NARROW_BYTES_PER_MS, ..usual }
    } else {
        Link { packet_bytes_max: Some(1400), ..usual }
    };
    for &peer in &peers[..2] {
        sim.cluster.network.set_link(leader, peer, narrow);
        sim.cluster.network.set_link(peer, leader, narrow);
    }

    let (sender, results) = mpsc::channel();
    let mut writes = 0;
    let until_ns = sim.cluster.now_ns + NARROW_NS;
    while sim.cluster.now_ns < until_ns {
        for (&number, machine) in &sim.cluster.machines {
            let sender = sender.clone();
            let write = vec![("narrow".to_owned(), Input::Set { value: "v".repeat(2000), ttl_ms: None })];
            machine.spawn(move |node| async move {
                // The receiver is gone only after a violation.
                let _ = sender.send((number, request::execute(node, write, REROUTED_WITHIN).await));
            });
            writes += 1;
        }
        sim.pass(100 * MS)?;
    }

    let mut failed = Vec::new();
    sim.until("every write has ended", WITHIN_NS, |_| {
        for (node, results) in results.try_iter() {
            writes -= 1;
            let errors = results.into_iter().filter(|result| result.outcome != Outcome::Ok);
            failed.extend(errors.map(|result| format!("node {node}: {}", result.error)));
        }
        writes == 0
    })?;
    let Some(last) = failed.last() else { return Ok(()) };
    let detail =
        format!("{} writes have failed, the last at {last}; {}", failed.len(), sim.cluster.describe());
    Err(Violation::new("narrow-links", detail))
}

/// Destroys the group's first candidate after the others have voted for it, but before it has sent them an
/// entry. The later phases of the simulation check that the group still recovers.
fn lose_candidate(sim: &mut Simulation) -> Result<(), Violation> {
    sim.until("two empty replicas have voted for the third", WITHIN_NS, |cluster| {
        candidate(cluster).is_some()
    })?;
    let candidate = candidate(&sim.cluster).expect("the wait ends with a candidate");
    sim.nemesis.destroy(&mut sim.cluster, candidate);
    Ok(())
}

/// Returns the node for which all others have voted, if they have no log entry yet.
fn candidate(cluster: &Cluster) -> Option<u64> {
    cluster.machines.keys().copied().find(|&candidate| {
        cluster.machines.values().filter(|machine| machine.number != candidate).all(|machine| {
            machine.probe(GROUP).is_some_and(|replica| {
                replica.last.is_none() && replica.vote.0.term > 0 && replica.vote.0.node == candidate
            })
        })
    })
}
