//! Idle groups quiesce automatically on real nodes.

use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::GroupView;
use quorate_common::config::read_consistency::Consistency;
use quorate_group::Batch;

use super::fakes::within;
use super::harness::*;
use crate::rpc::AdminRequest;

const ALL: [NodeId; 3] = [1, 2, 3];

/// The idle time after which groups quiesce, in ms.
const QUIESCE_AFTER_MS: u64 = 50;

async fn start_cluster() -> (TestCluster, Vec<GroupId>) {
    let cluster = TestCluster::with(|config| config.quiesce_after = QUIESCE_AFTER_MS).await;
    let groups = cluster.at(1).inner.requests.metadata().unwrap().groups.keys().copied().collect();
    (cluster, groups)
}

/// Waits until every data group is quiesced on all `nodes`.
async fn await_quiesced(cluster: &TestCluster, nodes: &[NodeId], groups: &[GroupId]) {
    let is_quiesced = |group: &GroupId| {
        nodes.iter().all(|&node| {
            cluster.at(node).inner.storage.replicas.get(*group).is_some_and(|replica| replica.is_quiesced())
        })
    };
    until("all groups are quiesced", || groups.iter().all(is_quiesced)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn quiesced_groups_serve_the_first_request() {
    let (cluster, groups) = start_cluster().await;
    for node in ALL {
        await_quiesced(&cluster, &ALL, &groups).await;
        let parts = &cluster.at(node).inner;
        for &group in &groups {
            let leader = cluster.leader(group).await;
            let replica = cluster.at(leader).inner.storage.replicas.get(group).unwrap();
            // The leader proposes directly, so that no retry can hide a failure.
            let batch = Batch::new(&[set("key", "1")]);
            if leader == node {
                replica.propose(batch).await.unwrap();
            } else {
                parts.requests.write_group(group, batch, within(LONG)).await.unwrap();
            }
        }
        read(cluster.at(node), "key", Consistency::Linearizable).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn groups_quiesce_with_a_node_down_and_catch_it_up() {
    let (mut cluster, groups) = start_cluster().await;
    cluster.stop(3).await;
    await_quiesced(&cluster, &[1, 2], &groups).await;
    write(cluster.at(1), set("key", "while it was down")).await.unwrap();
    await_quiesced(&cluster, &[1, 2], &groups).await;
    cluster.restart(3).await;
    cluster.ready(3).await;
    await_quiesced(&cluster, &ALL, &groups).await;
    for &group in &groups {
        let request = AdminRequest::LedGroup { group, digest: false };
        let view: GroupView =
            cluster.at(3).inner.cluster.admin.call_leader(group, &request, within(LONG)).await.unwrap();
        assert!(view.replicas.iter().all(|replica| replica.healthy && replica.lag == 0), "{view:?}");
    }
}
