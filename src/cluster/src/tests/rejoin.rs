//! Nodes with `--auto-id` that have lost their data directory.

use std::collections::BTreeSet;

use quorate_config::read_consistency::Consistency;
use quorate_node::metadata::META_GROUP;
use quorate_primitives::NodeId;

use super::harness::{TestCluster, read, set, until, write};

/// Starts a stopped node at its old address, with an empty data directory and a new id. The test cluster
/// still refers to it by its first id, `node`.
async fn restart_empty(cluster: &mut TestCluster, node: NodeId, id: NodeId) {
    let config = cluster.config(node);
    config.id = id;
    config.data_dir.set_file_name(id.to_string());
    cluster.restart(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn node_that_lost_its_volume_replaces_its_old_id() {
    let mut cluster =
        TestCluster::on_sled(3, |config| (config.auto_id, config.groups, config.rebalance) = (true, 1, true))
            .await;
    write(cluster.at(2), set("key", "value")).await.unwrap();
    cluster.stop(1).await;
    restart_empty(&mut cluster, 1, 11).await;

    let members = BTreeSet::from([2, 3, 11]);
    // Only the leader has certainly seen the last change.
    let is_voter_set = |group| {
        let mut replicas = (1..=3).filter_map(|node| cluster.at(node).control.storage.replicas.get(group));
        replicas.any(|replica| replica.status().voters() == members)
    };
    cluster.ready(1).await;
    assert!(is_voter_set(META_GROUP) && is_voter_set(1), "it is ready before it votes instead of the old id");
    let metadata = || cluster.at(2).control.requests.router.metadata().unwrap();
    until("the old id is removed", || metadata().removed.contains(&1)).await;
    assert!(metadata().nodes.keys().eq(&members) && metadata().replaced.is_empty());
    assert_eq!(read(cluster.at(1), "key", Consistency::Linearizable).await.unwrap().unwrap(), "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn groups_keep_their_quorum_if_the_volume_is_lost_again_during_the_rejoin() {
    let mut cluster =
        TestCluster::on_sled(3, |config| (config.auto_id, config.groups, config.rebalance) = (true, 1, true))
            .await;
    write(cluster.at(2), set("key", "value")).await.unwrap();
    // The node's disk is lost as soon as its id has a vote: first in the meta group, then in the data
    // group.
    for (id, group) in [(11, META_GROUP), (21, 1), (31, 1)] {
        cluster.stop(1).await;
        restart_empty(&mut cluster, 1, id).await;
        let survivor = cluster.at(2).control.storage.replicas.get(group).unwrap();
        until("the new id votes", || survivor.status().voters().contains(&id)).await;
        assert_eq!(survivor.status().voters(), BTreeSet::from([2, 3, id]), "group {group}");
    }
    let metadata = || cluster.at(2).control.requests.router.metadata().unwrap();
    until("the old ids are removed", || metadata().nodes.keys().eq(&[2, 3, 31])).await;
    cluster.ready(1).await;
    assert_eq!(read(cluster.at(1), "key", Consistency::Linearizable).await.unwrap().unwrap(), "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn empty_nodes_do_not_bootstrap_while_a_seed_may_have_data() {
    let mut cluster = TestCluster::on_sled(3, |config| (config.auto_id, config.groups) = (true, 1)).await;
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    // The two empty nodes are as many as a bootstrap expects, so only the third seed prevents it.
    for node in [2, 1] {
        cluster.config(node).bootstrap_expect = 2;
        restart_empty(&mut cluster, node, 10 + node).await;
    }
    // The node decides whether to bootstrap after it has probed all seeds. If it probes them again, it has
    // therefore decided not to.
    let storage = &cluster.at(1).control.storage;
    for _ in 0..2 {
        until("the coordinator has probed its seeds", || storage.bootstrap_wait.lock().take().is_some())
            .await;
    }
    assert_eq!(storage.cluster_id(), None);
    assert_eq!(cluster.at(2).control.storage.cluster_id(), None);
}
