//! The last phase of a crash test with `semi-sync` replication: all nodes lose power at once.
//!
//! In that mode, replicas sync a write to disk only after it has been acknowledged, so this fault may lose
//! acknowledged writes. Only the writes of the last sync interval (`sync_within`) may be lost, and the
//! cluster must report the loss in a metric.

use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use hyper::Method;
use quorate_checker::history::{Consistency, Input, Output};
use quorate_checker::write_loss_window;
use quorate_checker::write_loss_window::{AcknowledgedWrite, Losses};
use quorate_config::Config;
use serde_json::{Value, json};

use super::RECOVERY_TIMEOUT;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::disk::PowerLoss;
use crate::{admin, wait};

/// How long the client writes before and after the power loss. Spans several syncs.
const WRITE_DURATION: Duration = Duration::from_millis(450);

/// Makes the default namespace `semi-sync`.
pub(super) async fn choose_semi_sync(cluster: &Cluster) -> anyhow::Result<()> {
    let node = cluster.endpoints()[0].1;
    let settings = json!({ "replication_mode": "semi-sync" });
    admin::call(node, Method::PUT, "/v1/namespaces/default", settings).await?.parse::<Value>().map(drop)
}

/// Waits until no replica is still recovering from a power loss. Otherwise that replica and the next ones
/// to lose power could form a majority.
pub(super) async fn await_recovery(cluster: &Cluster) -> anyhow::Result<()> {
    wait::until("all replicas have recovered", RECOVERY_TIMEOUT, async || {
        (sum_of(cluster, "quorate_replicas_recovering").await.ok()? == 0).then_some(())
    })
    .await
}

/// Cuts the power to all nodes and returns the writes lost.
pub(super) async fn cut_all_power(cluster: &mut Cluster) -> anyhow::Result<Losses> {
    let started = Instant::now();
    let all_ids = cluster.ids();
    let mut writes = write(cluster, started).await;
    cluster.crash(&all_ids, Some(PowerLoss::Dropped))?;
    all_ids.iter().try_for_each(|&id| cluster.start(id))?;
    cluster.ready().await?;
    await_recovery(cluster).await?;
    ensure!(sum_of(cluster, "quorate_majority_power_losses_total").await? > 0, "no node reported the loss");
    writes.extend(write(cluster, started).await);
    let mut client = Client::default();
    let node = cluster.endpoints()[0].1;
    for write in &mut writes {
        write.survived = wait::until("a key is read", RECOVERY_TIMEOUT, async || {
            let read = client.execute(node, &key(write.called), &Input::Get(Consistency::Linearizable)).await;
            if let Some(Output::Read(seen)) = read.output { Some(seen.is_some()) } else { None }
        })
        .await?;
    }
    write_loss_window::check_losses(&writes, Some(Duration::from_millis(Config::default().sync_within)))
        .map_err(|why| anyhow!(why))
}

/// Writes new keys sequentially for a while. Returns immediately after the last acknowledgement.
async fn write(cluster: &Cluster, started: Instant) -> Vec<AcknowledgedWrite> {
    let mut client = Client::default();
    let node = cluster.endpoints()[0].1;
    let until = started.elapsed() + WRITE_DURATION;
    let mut writes: Vec<AcknowledgedWrite> = Vec::new();
    while writes.last().is_none_or(|last| last.acknowledged_at < until) {
        let called = started.elapsed();
        let done =
            client.execute(node, &key(called), &Input::Set { value: "v".to_owned(), ttl_ms: None }).await;
        if let Some(Output::Written { version, .. }) = done.output {
            writes.push(AcknowledgedWrite {
                called,
                acknowledged_at: started.elapsed(),
                version,
                survived: false,
            });
        }
    }
    writes
}

/// A unique key for a write. The hash tag puts all keys in one slot, as `check_losses` requires.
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
