//! Cluster status queries and membership changes through the HTTP API.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use hyper::Method;
use quorate_api::types::{ClusterView, GroupView};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::{HttpClient, HttpResponse, request};
use crate::wait;

/// Timeout of an admin request, including any wait for the operation to finish.
const CALL_TIMEOUT: Duration = Duration::from_secs(70);
/// How long to wait for a membership change.
const CHANGE_WAIT: &str = "60s";
/// How long replicas may take to reach the same state once writing has stopped.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a group may take to find a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends one HTTP request to one node.
///
/// # Errors
/// The request cannot be sent, or no response arrives in time. An error status is not an error.
pub async fn call(node: SocketAddr, method: Method, path: &str, body: Value) -> anyhow::Result<HttpResponse> {
    let sent = HttpClient::default().send(node, request(method.clone(), path, &body), CALL_TIMEOUT).await;
    sent.with_context(|| format!("{method} {node}{path}"))
}

/// The cluster as one node sees it.
///
/// # Errors
/// The request fails, or the response has an error status or a malformed body.
pub async fn cluster(node: SocketAddr) -> anyhow::Result<ClusterView> {
    call(node, Method::GET, "/v1/cluster", Value::Null).await?.parse()
}

/// A group as its leader sees it.
///
/// # Errors
/// The request fails, or the response has an error status or a malformed body.
pub async fn group(node: SocketAddr, group: u64) -> anyhow::Result<GroupView> {
    call(node, Method::GET, &format!("/v1/cluster/groups/{group}"), Value::Null).await?.parse()
}

/// A node's own replica of a group, with its digest: a hash of its state, by which replicas are compared.
///
/// # Errors
/// As for [`group`].
pub async fn replica(node: SocketAddr, group: u64) -> anyhow::Result<GroupView> {
    let path = format!("/v1/cluster/groups/{group}?local=true&digest=true");
    call(node, Method::GET, &path, Value::Null).await?.parse()
}

/// A node's own replica of a group, without its digest. Works even if the group has no leader.
///
/// # Errors
/// The request fails, or the response has an error status or a malformed body.
pub async fn vote(node: SocketAddr, group: u64) -> anyhow::Result<GroupView> {
    let path = format!("/v1/cluster/groups/{group}?local=true");
    call(node, Method::GET, &path, Value::Null).await?.parse()
}

/// Waits until a running node reports a running leader for the group, and returns the leader's id.
///
/// # Errors
/// The group has no running leader within `ELECTION_TIMEOUT`.
pub async fn leader(cluster: &Cluster, group: u64) -> anyhow::Result<u64> {
    let nodes = cluster.endpoints();
    wait::until(&format!("group {group} has a leader"), ELECTION_TIMEOUT, async || {
        for (_, node) in &nodes {
            let leader = self::group(*node, group).await.ok().and_then(|view| view.summary.leader);
            if let Some(leader) = leader.filter(|id| nodes.iter().any(|(n, _)| n == id)) {
                return Some(leader);
            }
        }
        None
    })
    .await
}

/// The ids of the groups that store keys: all but group 0, which stores the cluster's metadata.
///
/// # Errors
/// No node is running, or the first one does not return the cluster status.
pub async fn data_groups(cluster: &Cluster) -> anyhow::Result<Vec<u64>> {
    let (_, node) = *cluster.endpoints().first().context("no node runs")?;
    let view = self::cluster(node).await?;
    Ok(view.groups.iter().map(|group| u64::from(group.id)).filter(|id| *id != 0).collect())
}

/// Returns the group that a key belongs to. It finds the group by writing the key, which overwrites its
/// value.
///
/// # Errors
/// No node is running, the request fails, or the response names no group.
pub async fn group_of(cluster: &Cluster, key: &str) -> anyhow::Result<u64> {
    let (_, node) = *cluster.endpoints().first().context("no node runs")?;
    let path = format!("/v1/kv/default/{key}");
    let response = call(node, Method::PUT, &path, json!({"value": "where"})).await?;
    response.number("x-quorate-group").context("no X-Quorate-Group")
}

/// Waits until the replicas of a group on these nodes hold the same state: same applied index, same digest.
///
/// # Errors
/// The replicas still differ after `CONVERGE_TIMEOUT`. The message shows their last states.
pub async fn converged(cluster: &Cluster, group: u64, ids: &[u64]) -> anyhow::Result<()> {
    let mut last = String::new();
    let result = wait::until(&format!("replicas of group {group} agree"), CONVERGE_TIMEOUT, async || {
        let mut views = Vec::new();
        for &id in ids {
            let view = replica(cluster.http(id).ok()?, group).await;
            views.push(view.map(|view| (view.applied, view.digest)).map_err(|e| format!("{e:#}")));
        }
        last = format!("{views:?}");
        let first = views.first()?.as_ref().ok()?;
        let known = first.0.is_some() && first.1.is_some();
        (known && views.iter().all(|view| view.as_ref() == Ok(first))).then_some(())
    })
    .await;
    result.with_context(|| format!("nodes {ids:?} have {last}"))
}

/// Waits until the replicas of every data group on these nodes have converged.
///
/// # Errors
/// As for [`data_groups`] and [`converged`].
pub async fn all_converged(cluster: &Cluster, ids: &[u64]) -> anyhow::Result<()> {
    for group in data_groups(cluster).await? {
        converged(cluster, group, ids).await?;
    }
    Ok(())
}

/// Transfers a group's leadership and waits for the transfer to complete.
///
/// # Errors
/// The request fails, or the status is not 200. After a timeout or a 202, the transfer may still complete.
pub async fn transfer_leader(node: SocketAddr, group: u64, to: u64) -> anyhow::Result<()> {
    let path = format!("/v1/cluster/groups/{group}/leader");
    ensure_completed(call(node, Method::PUT, &path, json!({"node": to})).await?)
}

/// Has a group's leader take a snapshot, and returns the last log index that it includes.
///
/// # Errors
/// The request fails, or the response has an error status.
pub async fn snapshot(node: SocketAddr, group: u64) -> anyhow::Result<Option<u64>> {
    let path = format!("/v1/cluster/groups/{group}/snapshot");
    let response = call(node, Method::POST, &path, Value::Null).await?;
    ensure!(response.status.is_success(), "snapshot: {}", String::from_utf8_lossy(&response.body));
    Ok(response.json()["last_index"].as_u64())
}

/// Adds a voter through `node` and waits for the change to complete.
///
/// # Errors
/// The request fails, or the status is not 200. After a timeout or a 202, the change may still complete.
pub async fn add_voter(node: SocketAddr, group: u64, voter: u64) -> anyhow::Result<()> {
    let path = format!("/v1/cluster/groups/{group}/voters?wait={CHANGE_WAIT}");
    ensure_completed(call(node, Method::POST, &path, json!({"node": voter})).await?)
}

/// Removes a voter through `node` and waits for the change to complete.
///
/// # Errors
/// The request fails, or the status is not 200. After a timeout or a 202, the change may still complete.
pub async fn remove_voter(node: SocketAddr, group: u64, voter: u64) -> anyhow::Result<()> {
    ensure_completed(try_remove_voter(node, group, voter).await?)
}

/// Requests the removal of a voter and returns the response, whatever its status.
///
/// # Errors
/// As for [`call`].
pub async fn try_remove_voter(node: SocketAddr, group: u64, voter: u64) -> anyhow::Result<HttpResponse> {
    let path = format!("/v1/cluster/groups/{group}/voters/{voter}?wait={CHANGE_WAIT}");
    call(node, Method::DELETE, &path, Value::Null).await
}

/// Migrates slots to a group and waits for the migration to complete.
///
/// # Errors
/// The request fails, or the status is not 200. After a timeout or a 202, the migration may still complete.
pub async fn move_slots(node: SocketAddr, slots: RangeInclusive<u16>, to: u64) -> anyhow::Result<()> {
    let (first, last) = slots.into_inner();
    let path = format!("/v1/cluster/slots?wait={CHANGE_WAIT}");
    ensure_completed(call(node, Method::POST, &path, json!({"first": first, "last": last, "to": to})).await?)
}

/// Removes a node from the cluster and waits for the removal to complete.
///
/// # Errors
/// The request fails, or the status is not 200. After a timeout or a 202, the removal may still complete.
pub async fn remove_node(node: SocketAddr, id: u64) -> anyhow::Result<()> {
    let path = format!("/v1/cluster/nodes/{id}?wait={CHANGE_WAIT}");
    ensure_completed(call(node, Method::DELETE, &path, Value::Null).await?)
}

/// Requires status 200. A 202 would mean that the operation is still running.
fn ensure_completed(response: HttpResponse) -> anyhow::Result<()> {
    if response.status.as_u16() != 200 {
        bail!("{}: {}", response.status, String::from_utf8_lossy(&response.body));
    }
    Ok(())
}
