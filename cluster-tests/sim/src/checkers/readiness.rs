//! Checks that simulated nodes report their readiness correctly. The readiness rule
//! (`docs/design/recovery.md`) has two directions: a node that serves fewer groups than a neighbour (a node
//! that it can reach directly) must be unready, and a node that serves all groups must stay ready.
//!
//! Reads show what a node serves, so the check does not depend on the nodes' own reports.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checker::history::{Consistency, Input, Outcome};
use rand::seq::SliceRandom;

use crate::checkers::liveness;
use crate::checkers::majority_liveness::{process_starts, stable_voters};
use crate::cluster::Cluster;
use crate::cluster::machine::Machine;
use crate::outcome::Violation;
use crate::simulation::Simulation;
use crate::workloads::keys::operation_generator;
use crate::world::clock::SECOND;
use crate::world::net::Link;

/// The kind of this check's violations.
pub(crate) const KIND: &str = "readiness";
/// How long a node may take to become unready, in ns: the request timeout, plus the time to notice a
/// failure.
const UNREADY_AFTER_NS: u64 = 7 * SECOND;

/// What a client sees of one node.
struct Observation {
    /// The errors of the reads that have failed.
    errors: Vec<String>,
    /// The node's failing readiness checks, as `name: detail`. The node is ready if there are none.
    failing_checks: Vec<String>,
}

/// Cuts links of a healed cluster so that one node has a single neighbour, which itself reaches a leader
/// only through a third node (a relay). No route has two relays, so the first node cannot serve that
/// leader's group. Then checks the rule, and heals the links.
pub(crate) fn check_partial_partition(sim: &mut Simulation) -> Result<(), Violation> {
    let cluster = &sim.cluster;
    let mut nodes = cluster.numbers(Machine::is_running);

    // The scenario needs a leader, a relay, the neighbour and the remote node. It is also skipped if the
    // liveness checks are disabled, or if faults may still change voters or slots or lose writes.
    if nodes.len() < 4 || stable_voters(cluster).is_none() {
        return Ok(());
    }

    // Sort the leaders first, so that the neighbour leads another group if possible. The remote node then
    // still serves that group.
    let leaders: BTreeSet<u64> =
        (1..=cluster.plan.groups).filter_map(|group| cluster.leader_of(group)).collect();
    nodes.shuffle(&mut cluster.seed.stream("partial partition"));
    nodes.sort_by_key(|node| !leaders.contains(node));
    let (leader, neighbour, remote) = (nodes[0], nodes[1], nodes[nodes.len() - 1]);
    let mut cuts = vec![(leader, neighbour)];
    cuts.extend(nodes.iter().filter(|node| ![neighbour, remote].contains(node)).map(|&node| (remote, node)));

    set_links(cluster, &cuts, Link { cut: true, ..cluster.plan.link });
    sim.cluster.trace.event(format!("the links {cuts:?} are cut"));

    let before = process_starts(&sim.cluster);
    sim.pass(UNREADY_AFTER_NS)?;
    match check(sim, &nodes) {
        // Ignore the violation if a process has started or ended meanwhile: a disk error that was injected
        // earlier has then stopped a node.
        Err(violation) if violation.kind == KIND && process_starts(&sim.cluster) != before => {}
        checked => checked?,
    }

    set_links(&sim.cluster, &cuts, sim.cluster.plan.link);
    for machine in sim.cluster.machines.values_mut() {
        machine.start();
    }
    sim.until("every node runs again", liveness::WITHIN_NS, Cluster::all_started)?;
    sim.until("every node can serve again", liveness::WITHIN_NS, Cluster::all_ready)
}

fn set_links(cluster: &Cluster, pairs: &[(u64, u64)], link: Link) {
    for &(one, other) in pairs {
        cluster.network.set_link(one, other, link);
        cluster.network.set_link(other, one, link);
    }
}

/// Checks the rule while the faults do not change. `trusted` are the nodes that do not depend on a narrow
/// link, which passes small messages but not data. Only at such a node does a successful read prove that
/// the node serves the key's group.
pub(crate) fn check(sim: &mut Simulation, trusted: &[u64]) -> Result<(), Violation> {
    let first = observe(sim)?;
    if find_problem(&sim.cluster, &first, trusted).is_none() {
        return Ok(());
    }

    // The rule allows a node one request timeout to change its readiness, so only a problem that lasts is a
    // violation.
    sim.pass(UNREADY_AFTER_NS)?;
    let second = observe(sim)?;
    match find_problem(&sim.cluster, &second, trusted) {
        Some(problem) => Err(Violation::new(KIND, format!("{problem}; {}", sim.cluster.describe()))),
        None => Ok(()),
    }
}

/// Reads keys of all groups at every node that runs on a working disk.
fn observe(sim: &mut Simulation) -> Result<BTreeMap<u64, Observation>, Violation> {
    let sync_ns = sim.cluster.plan.sync_ns;
    let nodes = sim.cluster.numbers(|machine| {
        machine.is_running() && machine.node().is_some() && !machine.has_disk_fault(sync_ns)
    });
    let names = operation_generator::for_each_group(sim.cluster.plan.groups);
    let results = liveness::execute_at(sim, &nodes, &names, &Input::Get(Consistency::Linearizable))?;

    let mut observations = BTreeMap::new();
    for node in nodes {
        let Some(failing_checks) = sim.cluster.machines[&node].failing_checks() else { continue };
        let failed = results.iter().filter(|(at, result)| *at == node && result.outcome != Outcome::Ok);
        let errors = failed.map(|(_, result)| result.error.clone()).collect();
        observations.insert(node, Observation { errors, failing_checks });
    }
    Ok(observations)
}

/// Returns the first breach of the rule. Only a node that serves all groups is used for comparison.
fn find_problem(cluster: &Cluster, seen: &BTreeMap<u64, Observation>, trusted: &[u64]) -> Option<String> {
    let mut serving = Vec::new();
    let mut ready = Vec::new();
    for (&node, Observation { errors, failing_checks }) in seen {
        if !trusted.contains(&node) || !errors.is_empty() {
            continue;
        }

        // The check `leaders` reports groups without a reachable leader. A single node may fail other
        // checks for good reasons, for example while it catches up.
        if let Some(check) = failing_checks.iter().find(|check| check.starts_with("leaders")) {
            return Some(format!("node {node} serves every group, but is not ready: {check}"));
        }
        serving.push(node);
        ready.extend(failing_checks.is_empty().then_some(node));
    }
    if ready.is_empty() && !serving.is_empty() {
        return Some(format!("the nodes {serving:?} serve every group, but none of them is ready"));
    }

    for (&node, Observation { errors, failing_checks }) in seen {
        let is_neighbour =
            |&&peer: &&u64| cluster.link_effect(node, peer).or(cluster.link_effect(peer, node)).is_none();
        let (Some(error), Some(peer)) = (errors.first(), ready.iter().find(is_neighbour)) else { continue };
        if failing_checks.is_empty() {
            return Some(format!("node {node} is ready, but fails a read that node {peer} serves: {error}"));
        }
        if let Some(error) = errors.iter().find(|error| error.contains("lost its quorum")) {
            return Some(format!("node {peer} serves every group, but node {node} reports: {error}"));
        }
    }
    None
}
