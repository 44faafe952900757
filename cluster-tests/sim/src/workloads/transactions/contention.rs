//! Checks that after healing, transactions that keep the same keys locked starve neither each other nor a
//! read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::error::Result;
use quorate_checker::history::{Consistency, Input};
use quorate_cluster::ClusterNode;
use quorate_node::RequestContext;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Condition, Incr, Txn};
use tokio::time::Instant;

use super::ListNames;
use crate::client::request::{key, read};
use crate::outcome::Violation;
use crate::simulation::Simulation;
use crate::world::clock::{MS, SECOND};

/// The number of clients that repeat a transaction on the same keys until the read has ended.
const WRITERS: usize = 6;
/// The time in which the writers' first attempts collide, and their queues form, in ns.
const WARM_UP_NS: u64 = 40 * MS;
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn check_contention(sim: &mut Simulation) -> Result<(), Violation> {
    if !sim.cluster.plan.checks_commits {
        return Ok(());
    }
    contend(sim, false)?;
    // Transactions without conditions are merged into one commit, but those with conditions are
    // committed separately, so they compete for the locks.
    contend(sim, true)
}

fn contend(sim: &mut Simulation, has_conditions: bool) -> Result<(), Violation> {
    let names: Vec<String> =
        ListNames::new(&sim.cluster.plan).at(0).map(|list| format!("{list}-busy")).collect();
    let has_read = Arc::new(AtomicBool::new(false));
    let results = Arc::new(Mutex::new(Vec::new()));
    let nodes = sim.cluster.numbers(|machine| machine.node().is_some());

    for number in nodes.iter().cycle().take(WRITERS) {
        let keys = names.iter().map(|name| key(name)).collect();
        let has_read = has_read.clone();
        let results = results.clone();
        sim.cluster.machines[number].spawn(|node| async move {
            let result = increment_until(&node, keys, has_conditions, &has_read).await;
            results.lock().push(result);
        });
    }
    sim.pass(WARM_UP_NS)?;

    // Read two keys, because only a read of several keys must wait for the transactions that begin after
    // it.
    let reads = [names[0].clone(), format!("{}-idle", names[0])];
    let reads = reads.iter().map(|name| read(name, &Input::Get(Consistency::Linearizable))).collect();
    let read_results = results.clone();
    sim.cluster.machines[&nodes[0]].spawn(|node| async move {
        let found = node.read_many(reads, RequestContext::internal(Instant::now() + TIMEOUT)).await;
        has_read.store(true, Ordering::Relaxed);
        read_results.lock().push(found.into_iter().try_for_each(|found| found.map(drop)));
    });

    sim.until("requests for busy keys end", 20 * SECOND, |_| results.lock().len() > WRITERS)?;
    let results = std::mem::take(&mut *results.lock());
    results
        .into_iter()
        .collect::<Result<()>>()
        .map_err(|error| Violation::new("starvation", error.to_string()))
}

async fn increment_until(
    node: &ClusterNode,
    keys: Vec<Key>,
    has_conditions: bool,
    is_done: &AtomicBool,
) -> Result<()> {
    let increment =
        |key| Command::Incr(Incr { key, by: 1, init: Some(0), ttl_ms: None, condition: Condition::None });
    let watched = if has_conditions { vec![(keys[0].clone(), Condition::Present)] } else { Vec::new() };
    let txn = Txn::new(watched, keys.into_iter().map(increment).collect());
    while !is_done.load(Ordering::Relaxed) {
        node.commit(txn.clone(), None, None, RequestContext::internal(Instant::now() + TIMEOUT)).await?;
    }
    Ok(())
}
