//! A node that was down until the entries it needs were purged catches up by snapshot, even if the transfer
//! is interrupted.

use std::time::Duration;

use anyhow::Context;
use hyper::Method;
use quorate_checker::history::Consistency;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::http::{HttpClient, request};
use quorate_harness::workload::Workload;
use quorate_harness::{admin, wait};
use serde_json::Value;

use crate::support::{FAILOVER_MAX, get, registers, set, set_eventually, with_cluster};

/// Maximum time until enough of the log is written and purged.
const PURGE_TIMEOUT: Duration = Duration::from_secs(40);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn lagging_node_catches_up_by_snapshot() -> anyhow::Result<()> {
    let options = Options { snapshot_log: Some(256 << 10), log_segment: Some(1 << 20), ..Options::default() };
    with_cluster(3, options, async |cluster| {
        let workload = Workload { value_bytes: 1024, ..registers() };
        let keys = workload.keys;
        let group = admin::group_of(cluster, "probe").await?;
        let before = set(cluster.http(1)?, "probe", "before").await?;
        let running = workload.start(cluster.endpoints());
        running.await_writes(200, FAILOVER_MAX).await?;
        let lagging = admin::leader(cluster, group).await?;
        let last = admin::replica(cluster.http(lagging)?, group).await?.log_last.context("an empty log")?;
        cluster.kill(lagging)?;
        purge_beyond(cluster, group, last).await?;
        cluster.restart(lagging).await?;
        running.await_writes(100, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        admin::all_converged(cluster, &cluster.ids()).await?;
        let replica = admin::replica(cluster.http(lagging)?, group).await?;
        assert!(
            replica.log_first > Some(last),
            "node {lagging} stopped at index {last}, and its log now starts at {:?}",
            replica.log_first
        );
        check_versions_increase(cluster, group, lagging, before).await
    })
    .await
}

/// Number of values in the snapshot, and the size of each in bytes.
const LARGE: (usize, usize) = (40, 50_000);
/// Longer than the idle timeout of a connection, so the transfer is interrupted.
const SILENT_FOR: Duration = Duration::from_secs(8);

/// The snapshot has 2 MB of values, and its rate is limited so that the node can be paused during the
/// transfer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn interrupted_snapshot_transfer_resumes() -> anyhow::Result<()> {
    let options = Options {
        groups: Some(1),
        snapshot_log: Some(256 << 10),
        log_segment: Some(1 << 20),
        snapshot_rate: Some(256 << 10),
        ..Options::default()
    };
    with_cluster(3, options, async |cluster| {
        let group = admin::group_of(cluster, "probe").await?;
        let leader = admin::leader(cluster, group).await?;
        let lagging = cluster.ids().into_iter().find(|id| *id != leader).context("one node only")?;
        let last = admin::replica(cluster.http(lagging)?, group).await?.log_last.context("an empty log")?;
        cluster.kill(lagging)?;
        let (values, bytes) = LARGE;
        for number in 0..values {
            set_eventually(cluster.http(leader)?, &format!("large-{number}"), &noise(number, bytes)).await?;
        }
        purge_beyond(cluster, group, last).await?;
        cluster.start(lagging)?;
        received(cluster, lagging, bytes * values / 4).await?;
        cluster.pause(lagging)?;
        tokio::time::sleep(SILENT_FOR).await;
        cluster.resume(lagging)?;
        admin::all_converged(cluster, &cluster.ids()).await?;
        let starts = transfer_start_chunks(&std::fs::read_to_string(cluster.log(lagging))?, group);

        // Exactly one transfer may start at chunk 0. All others must continue where an earlier one stopped.
        let resumed = starts.iter().filter(|next| **next > 0).count();
        anyhow::ensure!(resumed > 0 && starts.len() - resumed == 1, "the streams began at chunks {starts:?}");
        Ok(())
    })
    .await
}

/// Waits until a node has received more than `bytes` bytes from its peers.
async fn received(cluster: &Cluster, id: u64, bytes: usize) -> anyhow::Result<()> {
    let node = cluster.http(id)?;
    wait::until("part of the snapshot is received", PURGE_TIMEOUT, async || {
        let get = request(Method::GET, "/metrics", &Value::Null);
        let response = HttpClient::default().send(node, get, FAILOVER_MAX).await.ok()?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        let line = text.lines().find_map(|line| line.strip_prefix("quorate_peer_bytes_in_total "));
        (line?.parse::<f64>().ok()? > bytes as f64).then_some(())
    })
    .await
}

/// Parses a node's log for the chunk index at which each transfer of a group's snapshot started.
fn transfer_start_chunks(log: &str, group: u64) -> Vec<u32> {
    let group = format!("group={group} ");
    let coming = log.lines().filter(|line| line.contains("receiving a snapshot") && line.contains(&group));
    let next = coming.filter_map(|line| line.split("next=").nth(1)?.split(' ').next()?.parse().ok());
    next.collect()
}

/// Returns poorly compressible text.
fn noise(seed: usize, bytes: usize) -> String {
    let mut random = (seed as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut text = String::with_capacity(bytes + 16);
    while text.len() < bytes {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        text.push_str(&format!("{random:016x}"));
    }
    text
}

/// Waits until the log of every running replica begins after `last`, taking snapshots meanwhile.
async fn purge_beyond(cluster: &Cluster, group: u64, last: u64) -> anyhow::Result<()> {
    let what = format!("group {group} purges its log beyond {last}");
    wait::until(&what, PURGE_TIMEOUT, async || {
        for (_, node) in cluster.endpoints() {
            admin::snapshot(node, group).await.ok()?;
            let first = admin::replica(node, group).await.ok()?.log_first;
            first.filter(|first| *first > last + 1)?;
        }
        Some(())
    })
    .await
}

/// Makes the node that installed the snapshot the leader, and checks that it has the old value and assigns
/// higher versions.
async fn check_versions_increase(
    cluster: &Cluster,
    group: u64,
    node: u64,
    before: u64,
) -> anyhow::Result<()> {
    let at = cluster.http(node)?;
    if admin::leader(cluster, group).await? != node {
        admin::transfer_leader(at, group, node).await?;
    }
    let seen = get(at, "probe", Consistency::Lease).await?.context("the value is lost")?;
    assert_eq!((seen.value.as_str(), seen.version), ("before", Some(before)));
    let after = set_eventually(at, "probe", "after").await?;
    assert!(after > before, "version {after} after {before}");
    Ok(())
}
