//! All nodes lose power while a client writes with `semi-sync`: the loss stays within its bound, and the cluster says so.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use hyper::Method;
use quorate_common::config::Config;
use serde_json::{Value, json};

use super::SERVED_AGAIN;
use quorate_checker::losses;
use quorate_checker::losses::{AcknowledgedWrite, Losses};
use crate::client::Client;
use crate::cluster::Cluster;
use crate::disk::PowerLoss;
use quorate_checker::history::{Consistency, Input, Output};
use crate::{admin, wait};

/// How long the client writes before the power goes, and after it is back: several syncs long.
const WRITES_FOR: Duration = Duration::from_millis(450);

/// Makes the default namespace `semi-sync`.
pub(super) async fn choose_semi_sync(cluster: &Cluster) -> anyhow::Result<()> {
    let (node, settings) = (cluster.endpoints()[0].1, json!({ "replication": "semi-sync" }));
    admin::call(node, Method::PUT, "/v1/namespaces/default", settings).await?.parse::<Value>().map(drop)
}

/// Waits until no replica is recovering, so that the next one to lose power is in a minority again.
pub(super) async fn await_recovery(cluster: &Cluster) -> anyhow::Result<()> {
    wait::until("all replicas have recovered", SERVED_AGAIN, async || {
        (sum_of(cluster, "quorate_replicas_recovering").await.ok()? == 0).then_some(())
    })
    .await
}

/// Cuts the power of all nodes. Returns what that lost.
pub(super) async fn strike(cluster: &mut Cluster) -> anyhow::Result<Losses> {
    let (began, everyone) = (Instant::now(), cluster.ids());
    let mut writes = write(cluster, began).await;
    cluster.crash(&everyone, Some(PowerLoss::Dropped))?;
    everyone.iter().try_for_each(|&id| cluster.start(id))?;
    cluster.ready().await?;
    await_recovery(cluster).await?;
    ensure!(sum_of(cluster, "quorate_majority_power_losses_total").await? > 0, "no node tells of the loss");
    writes.extend(write(cluster, began).await);
    let (mut client, node) = (Client::default(), cluster.endpoints()[0].1);
    for write in &mut writes {
        write.is_kept = wait::until("a key is read", SERVED_AGAIN, async || {
            let read = client.operate(node, &key(write.called), &Input::Get(Consistency::Linearizable)).await;
            if let Some(Output::Read(seen)) = read.output { Some(seen.is_some()) } else { None }
        })
        .await?;
    }
    losses::judge(&writes, Some(Duration::from_millis(Config::default().sync_within)))
        .map_err(|why| anyhow!(why))
}

/// Writes one new key after the other for a while. The last one was just acknowledged when this returns.
async fn write(cluster: &Cluster, began: Instant) -> Vec<AcknowledgedWrite> {
    let (mut client, node, until) =
        (Client::default(), cluster.endpoints()[0].1, began.elapsed() + WRITES_FOR);
    let mut writes: Vec<AcknowledgedWrite> = Vec::new();
    while writes.last().is_none_or(|last| last.answered < until) {
        let called = began.elapsed();
        let done =
            client.operate(node, &key(called), &Input::Set { value: "v".to_owned(), ttl_ms: None }).await;
        if let Some(Output::Written { version, .. }) = done.output {
            writes.push(AcknowledgedWrite { called, answered: began.elapsed(), version, is_kept: false });
        }
    }
    writes
}

fn key(called: Duration) -> String {
    format!("{{blackout}}{}", called.as_nanos())
}

/// Returns the sum of a metric without labels over all nodes.
async fn sum_of(cluster: &Cluster, metric: &str) -> anyhow::Result<u64> {
    let mut sum = 0;
    for (id, node) in cluster.endpoints() {
        let body = admin::call(node, Method::GET, "/metrics", Value::Null).await?.body;
        let value = String::from_utf8_lossy(&body)
            .lines()
            .find_map(|line| line.strip_prefix(metric)?.trim().parse::<u64>().ok());
        sum += value.with_context(|| format!("node {id} has no {metric}"))?;
    }
    Ok(sum)
}
