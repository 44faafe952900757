//! Replicas and leaderships move by themselves: when a node comes back, is lost, or is being emptied.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::cluster::{Cluster, Options, with_cluster};
use cluster_tests::{admin, wait};
use hyper::Method;
use serde_json::json;

use super::support::{FAILOVER_MAX, every_group_takes_writes, everything};

/// Longer than any test.
const NEVER_MS: u64 = 3_600_000;
/// Within this, leaders are spread after a node came back: ten seconds, and what the machine shares with other tests.
const SPREAD_WITHIN: Duration = Duration::from_secs(30);
/// Within this, a lost node is replaced everywhere.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_spread_again_when_a_node_comes_back() -> anyhow::Result<()> {
    let options = Options { groups: Some(6), replace_after: Some(NEVER_MS), ..Options::default() };
    with_cluster(3, options, async |cluster| {
        let workload = everything();
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        cluster.kill(1)?;
        every_group_takes_writes(cluster.http(2)?).await?;
        running.acknowledges(100, FAILOVER_MAX).await?;
        wait::until("the others lead all", SPREAD_WITHIN, async || {
            let led = led(cluster).await?;
            (led.values().sum::<usize>() == 6 && !led.contains_key(&1)).then_some(())
        })
        .await?;
        cluster.restart(1).await?;
        wait::until("each node leads two groups", SPREAD_WITHIN, async || {
            led(cluster).await?.into_values().eq([2, 2, 2]).then_some(())
        })
        .await?;
        running.judge(cluster, keys).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_replaced_under_load() -> anyhow::Result<()> {
    with_cluster(4, Options { replace_after: Some(2000), ..Options::default() }, async |cluster| {
        let workload = everything();
        let keys = workload.keys;
        let running = workload.start(cluster.endpoints());
        running.acknowledges(100, FAILOVER_MAX).await?;
        cluster.kill(2)?;
        let at = cluster.http(1)?;
        wait::until("every group has three replicas without node 2", REPLACED_WITHIN, async || {
            let groups = admin::cluster(at).await.ok()?.groups;
            groups.iter().all(|group| group.voters.len() == 3 && !group.voters.contains(&2)).then_some(())
        })
        .await?;
        running.acknowledges(100, FAILOVER_MAX).await?;
        running.judge(cluster, keys).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_emptied_before_it_leaves() -> anyhow::Result<()> {
    with_cluster(4, Options { replace_after: Some(NEVER_MS), ..Options::default() }, async |cluster| {
        let at = cluster.http(1)?;
        let (path, body) = ("/v1/cluster/members/3", json!({ "drained": true }));
        let answer = admin::call(at, Method::PUT, path, body).await?;
        anyhow::ensure!(answer.status.is_success(), "{answer:?}");
        wait::until("every group has three replicas without node 3", REPLACED_WITHIN, async || {
            let groups = admin::cluster(at).await.ok()?.groups;
            groups.iter().all(|group| group.voters.len() == 3 && !group.voters.contains(&3)).then_some(())
        })
        .await
    })
    .await
}

/// The number of data groups that each node leads, of the nodes that lead any.
async fn led(cluster: &Cluster) -> Option<BTreeMap<u64, usize>> {
    let (_, node) = *cluster.endpoints().first()?;
    let mut led = BTreeMap::new();
    for group in admin::cluster(node).await.ok()?.groups.iter().filter(|group| group.id != 0) {
        *led.entry(group.leader?).or_default() += 1;
    }
    Some(led)
}
