//! A check at the end of a simulation: when some groups lose their majority, the groups that still have one
//! must keep serving, and requests for the lost groups must fail quickly.

use std::collections::BTreeSet;

use quorate_checker::history::{Consistency, Input, Outcome};
use rand::RngExt;
use rand::seq::SliceRandom;

use crate::checkers::liveness;
use crate::checkers::majority_liveness::{process_starts, stable_voters};
use crate::client::request::key;
use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::outcome::Violation;
use crate::simulation::Simulation;
use crate::workloads::keys::operation_generator;
use crate::world::clock::{MS, SECOND};

/// The kind of this check's violations.
const KIND: &str = "group-liveness";
/// How long the survivors get to declare a group down, in ns: the request timeout, plus the time to notice
/// the failures.
const DOWN_AFTER_NS: u64 = 7 * SECOND;
/// The time in which the requests for a group that is down must fail, in ns. The check also allows them
/// eight of the longest round trips that the cluster must support.
const FAILS_WITHIN_NS: u64 = 100 * MS;

/// Stops nodes of a healed cluster, whose faults have ended, until a data group has no majority. If another
/// still has one, every survivor must stay ready, serve that group, and refuse the requests for the lost
/// ones at once. Afterwards, the stopped nodes are started again.
pub(crate) fn check(sim: &mut Simulation) -> Result<(), Violation> {
    // The voters by group id. The check is skipped if it is disabled, or if the simulation's faults may
    // still change voters or slots or lose writes.
    let Some(voters) = stable_voters(&sim.cluster) else { return Ok(()) };

    let mut random = sim.cluster.seed.stream("lost groups");
    let mut survivors = sim.cluster.numbers(Machine::is_running);
    survivors.shuffle(&mut random);
    let has_majority = |voters: &BTreeSet<u64>, nodes: &[u64]| {
        2 * nodes.iter().filter(|node| voters.contains(node)).count() > voters.len()
    };
    let mut victims = Vec::new();

    // Group 0 is the meta group, which stores no keys.
    while voters[1..].iter().all(|voters| has_majority(voters, &survivors)) {
        victims.extend(survivors.pop());
    }
    if random.random_bool(0.3) {
        // Stopping one more node usually takes away the majority of the meta group too.
        victims.extend(survivors.pop());
    }

    let Some(node) = survivors.first().and_then(|node| sim.cluster.machines[node].node()) else {
        return Ok(());
    };
    let (served, lost): (Vec<String>, Vec<String>) =
        operation_generator::for_each_group(sim.cluster.plan.groups).into_iter().partition(|name| {
            node.group_of(&key(name)).is_ok_and(|group| has_majority(&voters[group as usize], &survivors))
        });
    if served.is_empty() {
        return Ok(());
    }

    sim.cluster.trace.event(format!("only {survivors:?} survive"));
    for machine in sim.cluster.machines.values_mut().filter(|machine| victims.contains(&machine.number)) {
        // Half of the crashes are power losses.
        machine.crash(random.random_bool(0.5));
    }

    // A link that was narrow may still have a backlog. Its bytes would arrive seconds after the crash, and
    // rightly count as a sign of life, so the outage would begin later than this check assumes.
    for &victim in &victims {
        for &survivor in &survivors {
            sim.cluster.network.drain(victim, survivor, 0);
        }
    }

    let before = process_starts(&sim.cluster);
    sim.pass(DOWN_AFTER_NS)?;

    match check_survivors(sim, &survivors, &served, &lost) {
        // Ignore the violation if a process has started or ended meanwhile: a disk error that was injected
        // earlier has then stopped a survivor too.
        Err(violation) if violation.kind == KIND && process_starts(&sim.cluster) != before => {}
        checked => checked?,
    }

    for machine in sim.cluster.machines.values_mut() {
        machine.start();
    }
    sim.until("every node runs again", liveness::WITHIN_NS, Cluster::all_started)?;
    sim.until("every node can serve again", liveness::WITHIN_NS, Cluster::all_ready)
}

/// Reads and writes at every survivor. `served` names keys in groups that have a majority, and `lost` the
/// keys in the other groups.
fn check_survivors(
    sim: &mut Simulation,
    survivors: &[u64],
    served: &[String],
    lost: &[String],
) -> Result<(), Violation> {
    // A node that receives nothing from any peer cannot know whether it or the others have failed, so it
    // reports a different error.
    let expected = if survivors.len() > 1 { "has lost its quorum" } else { "cannot reach group" };
    let mut problems = Vec::new();
    for node in survivors {
        for check in sim.cluster.machines[node].failing_checks().unwrap_or_default() {
            problems.push(format!("node {node} is not ready: {check}"));
        }
    }

    for input in
        [Input::Get(Consistency::Linearizable), Input::Set { value: "survives".to_owned(), ttl_ms: None }]
    {
        for (node, result) in liveness::execute_at(sim, survivors, served, &input)? {
            if result.outcome != Outcome::Ok {
                problems.push(format!("{input:?} fails at node {node}: {}", result.error));
            }
        }

        let started_ns = sim.cluster.now_ns;
        for (node, result) in liveness::execute_at(sim, survivors, lost, &input)? {
            if !result.error.contains(expected) {
                problems.push(format!(
                    "{input:?} in a lost group at node {node}: {:?} {}",
                    result.outcome, result.error
                ));
            }
        }
        let waited_ns = sim.cluster.now_ns - started_ns;
        if waited_ns > FAILS_WITHIN_NS + 8 * sim.cluster.plan.round_trip_supported_ns() {
            problems.push(format!("{input:?} waits {} ms for a lost group", waited_ns / MS));
        }
    }

    problems
        .first()
        .map_or(Ok(()), |problem| Err(Violation::new(KIND, format!("{problem}; {}", sim.cluster.describe()))))
}
