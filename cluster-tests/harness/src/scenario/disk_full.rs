//! Disk-full scenarios.

use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use quorate_checker::history::{Consistency, Input, Outcome, Output};
use serde_json::{Value, json};

use super::{PROBE, RECOVERY_TIMEOUT, Setup};
use crate::client::Client;
use crate::cluster::Cluster;
use crate::http::request;
use crate::{admin, wait};

/// Enough writes to exceed the log's preallocated space: more than two segments.
const WRITES_PAST_SEGMENTS: u64 = 3000;
/// The time within which those writes must be acknowledged.
const LONG: Duration = Duration::from_secs(60);

/// The leader's disk is full for a while.
pub(super) async fn one(cluster: &mut Cluster, setup: &Setup) -> anyhow::Result<()> {
    fill(cluster, setup.leader)?;
    setup.running.await_writes(WRITES_PAST_SEGMENTS, LONG).await.context("while one disk is full")?;
    serves_reads(cluster, setup.leader).await?;
    free_space(cluster, setup.leader)?;
    admin::leader(cluster, setup.group).await.map(drop)
}

/// All disks are full for a while.
pub(super) async fn all(cluster: &mut Cluster) -> anyhow::Result<()> {
    let all_ids = cluster.ids();
    all_ids.iter().try_for_each(|&id| fill(cluster, id))?;
    for &id in &all_ids {
        refuses_writes(cluster, id).await?;
        serves_reads(cluster, id).await?;
    }
    all_ids.iter().try_for_each(|&id| free_space(cluster, id))
}

fn fill(cluster: &Cluster, id: u64) -> anyhow::Result<()> {
    let disk = cluster.disk(id)?;
    let used = disk.used_bytes();
    disk.fault(|faults| faults.capacity = Some(used));
    Ok(())
}

fn free_space(cluster: &Cluster, id: u64) -> anyhow::Result<()> {
    cluster.disk(id)?.fault(|faults| faults.capacity = None);
    Ok(())
}

/// Waits until a node rejects writes with `disk-full` and outcome `not_applied`.
async fn refuses_writes(cluster: &mut Cluster, id: u64) -> anyhow::Result<()> {
    let node = cluster.http(id)?;
    let mut last = String::new();
    let refused = wait::until("a write is refused", RECOVERY_TIMEOUT, async || {
        let write = request(Method::PUT, "/v1/kv/default/full", &json!({"value": "x".repeat(1000)}));
        let response = Client::default().send(node, write).await.ok()?;
        last = format!("{} {} {:?}", response.status, response.problem(), response.outcome());
        (response.status.as_u16() == 507).then_some(response)
    });
    let response = refused.await.with_context(|| format!("node {id} responded with {last}"))?;
    ensure!(response.problem() == "disk-full", "node {id} responded with {last}");
    ensure!(response.outcome().as_deref() == Some("not_applied"), "node {id} responded with {last}");
    let detail = response.json()["detail"].clone();
    ensure!(detail != Value::Null, "node {id} does not say which disk is full");
    Ok(())
}

/// Checks that a node still serves linearizable and local reads of the key `PROBE`, which was written
/// before the fault.
async fn serves_reads(cluster: &mut Cluster, id: u64) -> anyhow::Result<()> {
    let node = cluster.http(id)?;
    for level in [Consistency::Linearizable, Consistency::Local] {
        let read = wait::until("a read succeeds", RECOVERY_TIMEOUT, async || {
            let read = Client::default().execute(node, PROBE, &Input::Get(level)).await;
            (read.outcome == Outcome::Ok).then_some(read)
        });
        let read = read.await.with_context(|| format!("{level:?} at node {id}, whose disk is full"))?;
        ensure!(matches!(read.output, Some(Output::Read(Some(_)))), "{PROBE} is gone at node {id}: {read:?}");
    }
    Ok(())
}
