//! Checks that consecutive commits over G groups take at most G + 1 log entries on average.
//!
//! A single client is the worst case, because its transactions share their entries with no others.

use std::time::Duration;

use quorate_api::error::Result;
use quorate_cluster::ClusterNode;
use quorate_node::RequestContext;
use quorate_state::command::Txn;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::ListNames;
use super::request::command;
use crate::cluster::Cluster;
use crate::outcome::Violation;
use crate::simulation::Simulation;
use crate::world::clock::SECOND;

/// The number of commits over which the entries are counted.
const COMMITS: u64 = 20;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that on average a commit writes at most one log entry per group, plus one. Must run before the
/// first fault.
pub(crate) fn check_entry_count(sim: &mut Simulation) -> Result<(), Violation> {
    if !sim.cluster.plan.checks_commits {
        return Ok(());
    }

    sim.cluster.clients_active = false;
    sim.wait_for("the cluster is idle", 30 * SECOND, |sim| sim.is_quiet() && sim.cluster.all_ready())?;

    let lists = ListNames::new(&sim.cluster.plan);
    let appends = lists.at(0).map(|list| command(&(format!("{list}-counted"), Some(0))));
    let txn = Txn::new(Vec::new(), appends.collect());

    let before = log_entries(&sim.cluster);
    let (sender, mut receiver) = oneshot::channel();
    sim.cluster.machines[&1].spawn(|node| async move {
        let _ = sender.send(commit_repeatedly(&node, txn).await);
    });
    let mut result = None;
    sim.until("the counted commits end", 30 * SECOND, |_| {
        result = receiver.try_recv().ok();
        result.is_some()
    })?;
    sim.cluster.clients_active = true;

    let count = log_entries(&sim.cluster) - before;
    let groups = u64::from(sim.cluster.plan.groups);
    sim.cluster.trace.event(format!("{count} entries for {COMMITS} commits"));
    if result == Some(Ok(())) && count <= (groups + 1) * COMMITS {
        return Ok(());
    }
    Err(Violation::new(
        "entry-count",
        format!("{count} entries for {COMMITS} commits in {groups} groups: {result:?}"),
    ))
}

async fn commit_repeatedly(node: &ClusterNode, txn: Txn) -> Result<()> {
    for _ in 0..COMMITS {
        node.commit(txn.clone(), None, None, RequestContext::internal(Instant::now() + TIMEOUT)).await?;
    }
    Ok(())
}

/// Returns the total length of the data groups' logs.
pub(crate) fn log_entries(cluster: &Cluster) -> u64 {
    let last_index = |group| {
        let replicas = cluster.machines.values().filter_map(|machine| machine.probe(group));
        replicas.filter_map(|replica| replica.last).map(|last| last.index).max()
    };
    (1..=cluster.plan.groups).filter_map(last_index).sum()
}
