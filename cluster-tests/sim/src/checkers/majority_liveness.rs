//! Checks that a connected majority makes progress while all other faults remain for good, like the liveness
//! mode of TigerBeetle's simulator
//! (<https://tigerbeetle.com/blog/2023-07-06-simulation-testing-for-liveness>).
//!
//! Healing everything before checking liveness would hide each outage that lasts exactly as long as its
//! fault.

use std::collections::BTreeSet;

use quorate_checker::history::{Consistency, Input, Outcome};

use crate::checkers::{liveness, readiness};
use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::outcome::Violation;
use crate::plan::{DurabilityMode, Fault};
use crate::simulation::Simulation;
use crate::workloads::keys::operation_generator;
use crate::world::clock::{MS, SECOND};

/// The kind of this check's violations.
const KIND: &str = "majority-liveness";
/// How long the cluster may take to adapt to the faults, in ns.
const ADAPTED_WITHIN_NS: u64 = 10 * SECOND;
/// The pause before each series of operations, in ns. It outlasts a lease, which steady writes would renew.
const IDLE_NS: u64 = 1200 * MS;
/// The longest acceptable round trip from a leader to a quorum, in ns. A slower leader must have been
/// replaced, unless the links within the healed majority are so slow that they justify a higher limit.
const LEADER_ROUND_TRIP_MAX_NS: u64 = 350 * MS;

/// Heals a majority, and requires that after [`ADAPTED_WITHIN_NS`], every node that reaches it reads and
/// writes in every group without an error. No leader may be slow, or change unless it has a narrow link
/// (see `check_progress`). Then checks the nodes' readiness.
pub(crate) fn check(sim: &mut Simulation) -> Result<(), Violation> {
    let Some(voters) = stable_voters(&sim.cluster) else { return Ok(()) };
    let majority = sim.nemesis.heal_only_a_majority(&mut sim.cluster, &voters);
    // An idle cluster is the harder case for heartbeats, and a busy one for leadership transfers. The
    // plan's random number of keys serves as the coin that chooses between them.
    sim.cluster.clients_active = sim.cluster.plan.keys.is_multiple_of(2);
    // A disk error that was injected earlier may still stop a process. The check then starts again with the
    // full time limit.
    loop {
        let before = process_starts(&sim.cluster);
        sim.pass(ADAPTED_WITHIN_NS)?;
        let checked = check_progress(sim, &voters, &majority);
        if process_starts(&sim.cluster) == before
            || checked.as_ref().is_err_and(|violation| ![KIND, readiness::KIND].contains(&&*violation.kind))
        {
            return checked;
        }
    }
}

/// Returns a value that changes whenever a process starts or ends.
pub(crate) fn process_starts(cluster: &Cluster) -> Vec<(u64, bool)> {
    cluster.machines.values().map(|machine| (machine.starts, machine.is_up())).collect()
}

/// Returns the voters of each group, indexed by group id. Returns `None` if the plan (the simulation's
/// configuration) does not enable this check, if its faults may still change voters or slots, if some
/// writes are acknowledged before they are on disk (any mode but `DurabilityMode::None`), or if a group has
/// not bootstrapped.
pub(crate) fn stable_voters(cluster: &Cluster) -> Option<Vec<BTreeSet<u64>>> {
    let plan = &cluster.plan;
    let moves_data =
        plan.faults.iter().any(|fault| [Fault::Members, Fault::Replace, Fault::MoveSlots].contains(fault));
    if !plan.checks_majority_liveness || moves_data || plan.durability != DurabilityMode::None {
        return None;
    }
    let mut voters = Vec::new();
    for group in 0..=plan.groups {
        let replicas = cluster.machines.values().filter_map(|machine| machine.probe(group));
        // Only a group that has committed an entry has completed its bootstrap.
        voters.extend(
            replicas
                .filter(|replica| replica.applied.is_some())
                .max_by_key(|replica| replica.last)?
                .members
                .voters,
        );
    }
    Some(voters)
}

fn check_progress(
    sim: &mut Simulation,
    voters: &[BTreeSet<u64>],
    majority: &BTreeSet<u64>,
) -> Result<(), Violation> {
    let violation = |cluster: &Cluster, what: String| {
        Violation::new(KIND, format!("{majority:?} are healed, but {what}; {}", cluster.describe()))
    };
    let leaders = |cluster: &Cluster| {
        (0..=cluster.plan.groups).map(|group| cluster.leader_of(group)).collect::<Vec<_>>()
    };
    let before = leaders(&sim.cluster);
    let nodes = nodes_that_must_serve(&sim.cluster, voters, majority);
    let names = operation_generator::for_each_group(sim.cluster.plan.groups);
    for input in
        [Input::Get(Consistency::Linearizable), Input::Set { value: "lasting".to_owned(), ttl_ms: None }]
    {
        sim.pass(IDLE_NS)?;
        for (node, result) in liveness::execute_at(sim, &nodes, &names, &input)? {
            if result.outcome != Outcome::Ok {
                return Err(violation(
                    &sim.cluster,
                    format!("{input:?} fails at node {node}: {}", result.error),
                ));
            }
        }
    }
    let cluster = &sim.cluster;
    // A narrow link, which passes small messages but not data, is noticed only when data is sent over it. A
    // leader with such a link may therefore lose its role at any time.
    let must_stay = |leader: Option<u64>| leader.is_none_or(|leader| !has_narrow_link(cluster, leader));
    if before.iter().zip(leaders(cluster)).any(|(&before, now)| before != now && must_stay(before)) {
        return Err(violation(cluster, format!("the leaders {before:?} have changed")));
    }

    // A leader may need twice the round trip of a healed node, plus the longest round trip that the cluster
    // must support.
    let healed_ns = majority.first().map_or(0, |&node| 2 * quorum_round_trip_ns(cluster, node, majority));
    for (leader, voters) in before.into_iter().zip(voters) {
        let round_trip_ns = leader.map_or(0, |leader| quorum_round_trip_ns(cluster, leader, voters));
        if round_trip_ns > LEADER_ROUND_TRIP_MAX_NS.max(healed_ns + cluster.plan.round_trip_supported_ns()) {
            return Err(violation(
                cluster,
                format!("leader {leader:?} needs {} ms to reach a quorum", round_trip_ns / MS),
            ));
        }
    }

    readiness::check(sim, &nodes)
}

/// Returns the nodes of `majority`, and the other running nodes with a working disk whose good links into
/// it reach a majority of each voter set.
fn nodes_that_must_serve(cluster: &Cluster, voters: &[BTreeSet<u64>], majority: &BTreeSet<u64>) -> Vec<u64> {
    let is_good = |from, to| cluster.link_effect(from, to).is_none();
    let is_healthy =
        |machine: &Machine| machine.is_running() && !machine.has_disk_fault(cluster.plan.sync_ns);
    cluster.numbers(|machine| {
        let node = machine.number;
        let reaches = |&&voter: &&u64| {
            voter == node || (majority.contains(&voter) && is_good(node, voter) && is_good(voter, node))
        };
        majority.contains(&node)
            || (is_healthy(machine)
                && voters.iter().all(|voters| 2 * voters.iter().filter(reaches).count() > voters.len()))
    })
}

fn has_narrow_link(cluster: &Cluster, node: u64) -> bool {
    let is_narrow = |from, to| cluster.network.link(from, to).is_narrow();
    cluster.machines.keys().any(|&other| is_narrow(node, other) || is_narrow(other, node))
}

/// Returns the round trip without jitter in which a node reaches a majority of `voters`, in ns.
fn quorum_round_trip_ns(cluster: &Cluster, node: u64, voters: &BTreeSet<u64>) -> u64 {
    let latency_ns = |from, to| if from == to { 0 } else { cluster.network.link(from, to).latency_ns };
    let mut round_trips: Vec<u64> =
        voters.iter().map(|&voter| latency_ns(node, voter) + latency_ns(voter, node)).collect();
    round_trips.sort_unstable();
    round_trips.get(voters.len() / 2).copied().unwrap_or(0)
}
