//! Tests of divergence, in which a replica has committed entries that the rest of its group has lost. That
//! replica must keep its files, and an operator can recover either version of the data.

use std::path::Path;

use anyhow::ensure;
use hyper::Method;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::{admin, wait};
use quorate_test_resp::Value;

use crate::support::{
    FAILOVER_MAX, HEALED_WITHIN, is_ready, quorate, recover, redis, resp_address, set_eventually,
    with_cluster,
};

/// The node that has the last copy, the one whose old disk image is restored, and the one that misses the
/// writes.
const NODES: [u64; 3] = [1, 2, 3];
const INCREMENTS: i64 = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn last_copy_of_lost_writes_is_kept_and_can_become_a_new_cluster() -> anyhow::Result<()> {
    with_cluster(3, Options { groups: Some(1), ..Options::default() }, async |cluster| {
        let [intact, ..] = NODES;
        lose_acknowledged_writes(cluster).await?;
        cluster.start(intact)?;
        assert_divergence_is_reported(cluster).await?;
        cluster.kill(intact)?;
        cluster.start(intact)?;
        assert_divergence_is_reported(cluster).await?;

        recover(cluster, &[intact]).await?;
        assert_eq!(
            redis(resp_address(cluster, intact)?, &["INCR token"]).await?,
            Value::Integer(INCREMENTS + 1)
        );
        Ok(())
    })
    .await
}

/// Setting `replace_after` enables the rebalancer, which makes the new node a voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn node_with_lost_writes_can_be_replaced() -> anyhow::Result<()> {
    with_cluster(
        3,
        Options { groups: Some(1), replace_after: Some(600_000), ..Options::default() },
        async |cluster| {
            let [intact, restored, _] = NODES;
            lose_acknowledged_writes(cluster).await?;
            cluster.start(intact)?;
            assert_divergence_is_reported(cluster).await?;
            cluster.discard(intact)?;
            let node = cluster.http(restored)?;
            admin::remove_node(node, intact).await?;
            let new = cluster.add_node().await?;
            wait::until("the new node is a voter", HEALED_WITHIN, async || {
                admin::cluster(node)
                    .await
                    .ok()?
                    .groups
                    .iter()
                    .all(|group| group.voters.contains(&new))
                    .then_some(())
            })
            .await?;

            // The lost increments were discarded with the only node that had them.
            assert_eq!(redis(resp_address(cluster, new)?, &["INCR token"]).await?, Value::Integer(1));
            assert_eq!(quorate(node, &["status"]).await?.0, 0);
            Ok(())
        },
    )
    .await
}

/// The leader that sends the snapshot was elected long after the entries were lost, and its log no longer
/// shows where the two replicas differ.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for timeouts or repeated faults"]
async fn last_copy_is_not_replaced_by_a_snapshot() -> anyhow::Result<()> {
    with_cluster(
        3,
        Options { groups: Some(1), snapshot_log: Some(4 << 10), ..Options::default() },
        async |cluster| {
            let [intact, restored, absent] = NODES;
            lose_acknowledged_writes(cluster).await?;
            let node = cluster.http(restored)?;
            wait::until("both logs are purged beyond the lost entries", HEALED_WITHIN, async || {
                for _ in 0..INCREMENTS {
                    set_eventually(node, "filler", &"x".repeat(8 << 10)).await.ok()?;
                }
                for id in [restored, absent] {
                    let first = admin::vote(cluster.http(id).ok()?, 1).await.ok()?.log_first;
                    first.is_none_or(|first| first > 2 * INCREMENTS as u64).then_some(())?;
                }
                Some(())
            })
            .await?;

            // Of the two running nodes, take the one that does not lead.
            let follower = restored + absent - admin::leader(cluster, 1).await?;
            admin::transfer_leader(node, 1, follower).await?;
            cluster.start(intact)?;
            assert_divergence_is_reported(cluster).await
        },
    )
    .await
}

/// Makes two nodes acknowledge increments, and restores one of them from an older image. The other stays
/// down.
async fn lose_acknowledged_writes(cluster: &mut Cluster) -> anyhow::Result<()> {
    let [intact, restored, absent] = NODES;
    let data_dir = cluster.data_dir(restored);
    let image = cluster.dir().join("image");
    set_eventually(cluster.http(intact)?, "before", "the image").await?;
    cluster.kill(absent)?;
    cluster.kill(restored)?;
    copy_dir(&data_dir, &image)?;
    cluster.restart(restored).await?;
    for count in 1..=INCREMENTS {
        assert_eq!(redis(resp_address(cluster, intact)?, &["INCR token"]).await?, Value::Integer(count));
    }
    cluster.kill_all()?;
    std::fs::remove_dir_all(&data_dir)?;
    copy_dir(&image, &data_dir)?;
    cluster.start(restored)?;
    cluster.restart(absent).await?;
    set_eventually(cluster.http(absent)?, "after", "the restore").await.map(drop)
}

async fn assert_divergence_is_reported(cluster: &Cluster) -> anyhow::Result<()> {
    let [intact, restored, _] = NODES;
    let node = cluster.http(intact)?;
    let other = cluster.http(restored)?;
    wait::until("the replica is closed", FAILOVER_MAX, async || {
        let nodes = admin::cluster(other).await.ok()?.nodes;
        nodes.iter().any(|node| node.id == intact && node.diverged.contains(&1)).then_some(())
    })
    .await?;
    let metrics = admin::call(node, Method::GET, "/metrics", serde_json::Value::Null).await?.body;
    let is_raised =
        |line: &str| line.strip_prefix("quorate_replicas_diverged ").is_some_and(|count| count != "0");
    ensure!(String::from_utf8_lossy(&metrics).lines().any(is_raised), "the alert does not fire");
    ensure!(!is_ready(node).await?, "the node is ready");
    let (code, report) = quorate(other, &["doctor"]).await?;
    ensure!(code != 0 && report.contains("node 1 has acknowledged writes"), "{code}: {report}");
    ensure!(quorate(other, &["status"]).await?.0 != 0, "status succeeds");
    Ok(())
}

fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()))?;
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
