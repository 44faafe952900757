//! Checks that `/readyz` is right during a partial partition. The readiness rule
//! (`docs/design/recovery.md`) has two directions: a node that serves fewer groups than a neighbour (a node
//! that it can reach directly) must be unready, and a node that serves all groups must stay ready.
//!
//! The random faults of a nemesis round overlap, and few of them outlast a request timeout. This check
//! therefore injects its own fault after the round.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use hyper::Method;
use quorate_checker::history::{Consistency, Input, Outcome};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::cluster::Cluster;
use crate::http::request;
use crate::netns::conditions::{Links, NetworkFaults};
use crate::netns::link::{Conditions, Cut};
use crate::{admin, wait, workload};

/// How long the nodes may take to find their routes and to report their readiness, on a busy machine.
const ADAPTED_WITHIN: Duration = Duration::from_secs(40);
/// The number of keys that are read, which is enough to cover every group.
const KEYS: u64 = 32;

/// What a client sees of one node.
#[derive(Debug)]
struct Observation {
    node: u64,
    /// The distinct errors of the reads that have failed.
    errors: BTreeSet<String>,
    is_ready: bool,
    /// The body of `/readyz?verbose`, for error messages.
    checks: String,
}

/// Cuts links of a healthy cluster so that one node has a single neighbour, which itself reaches a leader
/// only through a third node (a relay). No route has two relays, so the first node cannot serve that
/// leader's group. Heals the links afterwards.
///
/// Returns the nodes that have rightly become unready. It does nothing with fewer than four nodes.
///
/// # Errors
/// The rule is broken, or the cluster has no network of its own.
pub async fn check_partial_partition(cluster: &Cluster) -> anyhow::Result<Vec<u64>> {
    let mut nodes: Vec<u64> = cluster.endpoints().into_iter().map(|(node, _)| node).collect();
    if nodes.len() < 4 {
        return Ok(Vec::new());
    }

    // Sort the leaders first, so that the neighbour leads another group if possible. The remote node then
    // still serves that group.
    let mut leaders = BTreeSet::new();
    for group in admin::data_groups(cluster).await? {
        leaders.insert(admin::leader(cluster, group).await?);
    }
    nodes.sort_by_key(|node| !leaders.contains(node));
    let (leader, neighbour, remote) = (nodes[0], nodes[1], nodes[nodes.len() - 1]);
    let mut cuts = Links::from([(leader, neighbour), (neighbour, leader)]);
    for &node in nodes.iter().filter(|node| ![neighbour, remote].contains(node)) {
        cuts.extend([(remote, node), (node, remote)]);
    }

    let network = cluster.network()?;
    network.update_faults(|faults| faults.add(0, cuts.clone(), Conditions::cut(Cut::Silent)));
    let deadline = Instant::now() + ADAPTED_WITHIN;
    let mut checked = check_rule(cluster, &cuts).await;
    while checked.is_err() && Instant::now() < deadline {
        sleep(wait::POLL_INTERVAL).await;
        checked = check_rule(cluster, &cuts).await;
    }

    network.update_faults(NetworkFaults::clear);
    checked.with_context(|| format!("readiness, {ADAPTED_WITHIN:?} after the links {cuts:?} were cut"))
}

/// Returns the nodes that are unready because a neighbour serves more.
async fn check_rule(cluster: &Cluster, cuts: &Links) -> anyhow::Result<Vec<u64>> {
    let seen = try_join_all(cluster.endpoints().into_iter().map(|(node, http)| observe(node, http))).await?;
    let (serving, failing): (Vec<_>, Vec<_>) = seen.into_iter().partition(|seen| seen.errors.is_empty());
    ensure!(!serving.is_empty(), "no node serves every group: {failing:?}");
    for Observation { node, is_ready, checks, .. } in &serving {
        ensure!(*is_ready, "node {node} serves every group, but is not ready: {checks}");
    }

    let mut unready = Vec::new();
    for Observation { node, errors, is_ready, .. } in failing {
        // The rule does not apply to a node that reaches none of the nodes that serve every group.
        if serving.iter().all(|peer| cuts.contains(&(node, peer.node))) {
            continue;
        }
        ensure!(!is_ready, "node {node} is ready, but fails reads that its neighbour serves: {errors:?}");
        ensure!(
            errors.iter().all(|error| error.contains("cannot reach group")),
            "node {node} does not report that it cannot reach a group: {errors:?}"
        );
        unready.push(node);
    }
    Ok(unready)
}

async fn observe(node: u64, http: SocketAddr) -> anyhow::Result<Observation> {
    let mut client = Client::default();
    let reads: Vec<_> =
        (0..KEYS).map(|key| (workload::name(key), Input::Get(Consistency::Linearizable))).collect();
    let results = client.batch(http, &reads).await;
    let errors =
        results.into_iter().filter(|read| read.outcome != Outcome::Ok).map(|read| read.error).collect();

    let response = client.send(http, request(Method::GET, "/readyz?verbose", &Value::Null)).await;
    let response = response.with_context(|| format!("node {node}, readyz"))?;
    let checks = String::from_utf8_lossy(&response.body).into_owned();
    Ok(Observation { node, errors, is_ready: response.status.is_success(), checks })
}
