//! Membership changes under write load, requested through any node.

use anyhow::ensure;
use quorate_harness::cluster::{Cluster, Options};
use quorate_harness::{admin, wait};

use crate::support::{FAILOVER_MAX, every_group_takes_writes, mixed_workload, with_cluster};

/// The group that stores the cluster metadata.
const META_GROUP: u64 = 0;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn voters_are_added_and_removed_under_load_through_any_node() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let group = admin::group_of(cluster, "probe").await?;
        let running = workload.start(cluster.endpoints());
        let four = cluster.add_node().await?;
        let five = cluster.add_node().await?;
        let ids: Vec<u64> =
            admin::cluster(cluster.http(2)?).await?.nodes.iter().map(|node| node.id).collect();
        assert_eq!(ids, [1, 2, 3, 4, 5]);
        running.use_nodes(cluster.endpoints());
        running.await_writes(100, FAILOVER_MAX).await?;
        admin::add_voter(cluster.http(four)?, group, four).await?;
        admin::add_voter(cluster.http(1)?, group, five).await?;
        check_voters(cluster, group, &[1, 2, 3, 4, 5]).await?;
        running.await_writes(100, FAILOVER_MAX).await?;
        // The leader itself is among those removed.
        let leader = admin::leader(cluster, group).await?;
        let other = if leader == 1 { 2 } else { 1 };
        admin::remove_voter(cluster.http(five)?, group, leader).await?;
        admin::remove_voter(cluster.http(leader)?, group, other).await?;
        let left: Vec<u64> = (1..=5).filter(|id| ![leader, other].contains(id)).collect();
        check_voters(cluster, group, &left).await?;
        every_group_takes_writes(cluster.http(leader)?).await?;
        running.await_writes(200, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        admin::converged(cluster, group, &left).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_one_voter_too_many_is_refused() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let group = admin::group_of(cluster, "probe").await?;
        let leader = admin::leader(cluster, group).await?;
        let dead = cluster.ids().into_iter().find(|id| *id != leader).unwrap_or_default();
        cluster.kill(dead)?;
        let healthy = cluster.endpoints();
        for (id, node) in &healthy {
            let response = admin::try_remove_voter(*node, group, *id).await?;
            assert_eq!((response.status.as_u16(), response.problem().as_str()), (409, "would-lose-quorum"));
            assert_eq!(response.outcome().as_deref(), Some("not_applied"));
        }
        check_voters(cluster, group, &[1, 2, 3]).await?;
        // Removing the dead node is allowed, because it does not endanger the quorum.
        admin::remove_voter(healthy[0].1, group, dead).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "load: keeps every core busy"]
async fn removed_and_wiped_node_rejoins_with_a_new_id() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        let workload = mixed_workload();
        let keys = workload.keys;
        let group = admin::group_of(cluster, "probe").await?;
        let running = workload.start(cluster.endpoints());
        running.await_writes(100, FAILOVER_MAX).await?;
        running.use_nodes(cluster.endpoints().into_iter().filter(|(id, _)| *id != 3).collect());
        admin::remove_node(cluster.http(1)?, 3).await?;
        cluster.kill(3)?;
        cluster.wipe(3)?;
        let new = cluster.add_node().await?;
        ensure!(new == 4, "the new node has id {new}");
        admin::add_voter(cluster.http(new)?, group, new).await?;
        check_voters(cluster, group, &[1, 2, 4]).await?;
        every_group_takes_writes(cluster.http(new)?).await?;
        running.use_nodes(cluster.endpoints());
        running.await_writes(200, FAILOVER_MAX).await?;
        running.stop_and_check(cluster, keys).await?;
        admin::converged(cluster, group, &[1, 2, 4]).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn removed_node_exits_when_restarted() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        admin::remove_node(cluster.http(1)?, 3).await?;
        cluster.kill(3)?;
        cluster.start(3)?;
        let (status, log) = cluster.exited(3).await?;
        assert!(!status.success(), "{status}");
        assert!(log.contains("was removed from its cluster"), "{log}");
        Ok(())
    })
    .await
}

/// The removed node can only reach followers, because the leader joined after the removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: over a second of CPU time"]
async fn removed_node_exits_even_if_it_does_not_know_the_leader() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        admin::remove_node(cluster.http(1)?, 3).await?;
        cluster.kill(3)?;
        let new = cluster.add_node().await?;
        // The new node is added to the meta group automatically.
        wait::until("the new node is a voter", FAILOVER_MAX, async || {
            let group = admin::group(cluster.http(1).ok()?, META_GROUP).await.ok()?;
            group.summary.voters.contains(&new).then_some(())
        })
        .await?;
        admin::transfer_leader(cluster.http(1)?, META_GROUP, new).await?;
        cluster.start(3)?;
        let (status, log) = cluster.exited(3).await?;
        assert!(!status.success(), "{status}");
        assert!(log.contains("was removed from its cluster"), "{log}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_is_refused_under_its_old_id() -> anyhow::Result<()> {
    with_cluster(3, Options::default(), async |cluster| {
        cluster.kill(3)?;
        cluster.wipe(3)?;
        cluster.start(3)?;
        let (status, log) = cluster.exited(3).await?;
        assert!(!status.success(), "{status}");
        assert!(log.contains("never used"), "the log does not advise rejoining with an unused id: {log}");
        let up = admin::cluster(cluster.http(1)?).await?.health.nodes_up;
        assert_eq!(up, 2);
        Ok(())
    })
    .await
}

/// Checks that every node, voter or not, reports `expected` as the group's voters.
async fn check_voters(cluster: &Cluster, group: u64, expected: &[u64]) -> anyhow::Result<()> {
    for (_, node) in cluster.endpoints() {
        let mut voters = admin::group(node, group).await?.summary.voters;
        voters.sort_unstable();
        ensure!(
            voters == expected,
            "{node} says the voters of group {group} are {voters:?}, not {expected:?}"
        );
    }
    Ok(())
}
