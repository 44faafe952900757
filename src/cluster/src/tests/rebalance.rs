//! Self-healing under adverse conditions, automatic growth, and cancelled slot migrations.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::error::ErrorKind;
use quorate_api::types::{MoveKind, OperationKind, OperationState, RebalanceSettings};
use quorate_config::Config;
use quorate_node::catalog::store::MetadataChange;
use quorate_node::metadata::{ClusterMetadata, META_GROUP, new_operation};
use quorate_node::{RequestContext, Requesters};
use quorate_primitives::slot::SLOTS;
use quorate_primitives::{GroupId, NodeId};
use tokio::time::Instant;

use super::harness::{LONG, TestCluster, set, until};
use crate::ClusterNode;
use crate::admin_requests::GroupChange;

fn heals(config: &mut Config) {
    config.rebalance = true;
    config.replace_after = 2_000;
}

fn metadata(node: &ClusterNode) -> Arc<ClusterMetadata> {
    node.control.requests.router.metadata().unwrap()
}

fn voters(node: &ClusterNode, group: GroupId) -> Vec<NodeId> {
    node.control.storage.replicas.get(group).unwrap().status().voters().into_iter().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn dead_node_is_replaced_despite_a_learner_and_a_migration() {
    let mut cluster = TestCluster::of(4, |config| {
        heals(config);
        config.groups = 2;
    })
    .await;
    let node = cluster.at(3).clone();
    assert_eq!((voters(&node, 1), voters(&node, 2)), (vec![1, 2, 3], vec![2, 3, 4]));
    let started = node.membership().change_group(1, GroupChange::AddLearner(4)).await.unwrap();
    let finished = node.operations().wait(&started.id, Instant::now() + LONG).await.unwrap();
    assert_eq!(finished.state, OperationState::Done);

    // Record a slot migration that does nothing. Its heartbeat below keeps it running during the
    // replacement.
    let moving = node.control.operations.create(OperationKind::MoveSlots, None, None);
    node.control.operations.record(moving.clone()).await.unwrap();
    cluster.stop(2).await;
    let replaced =
        until("node 2 is replaced", || [1, 2].iter().all(|&group| voters(&node, group) == [1, 3, 4]));
    node.control.operations.with_heartbeat(&moving, replaced).await;
    assert!(metadata(&node).is_running(&moving.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn group_without_quorum_does_not_block_healing() {
    // Group 1 has the voters 1, 2 and 3, so it loses its quorum. Group 2 has 2, 3 and 4.
    let mut cluster = TestCluster::of(5, |config| {
        heals(config);
        config.groups = 2;
    })
    .await;
    let node = cluster.at(3).clone();
    cluster.stop(1).await;
    cluster.stop(2).await;
    until("group 2 is fully replicated", || voters(&node, 2) == [3, 4, 5]).await;
    assert_eq!(voters(&node, 1), [1, 2, 3]);
}

/// One entry is needed, because nothing would complete a joint configuration whose leader has failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn change_of_one_voter_is_one_log_entry() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(cluster.leader(1).await);
    let replica = node.control.storage.replicas.get(1).unwrap();
    let gone = node.id() % 3 + 1;
    until("every voter has responded", || {
        replica.status().view(false).replicas.iter().all(|voter| voter.healthy)
    })
    .await;
    let before = replica.status().view(false).log_last.unwrap();
    replica.members().remove_voter(gone).await.unwrap();
    until("the voter is gone", || !metadata(node).groups[&1].contains(&gone)).await;
    // A blank entry, which tests the disks of the remaining voters, precedes the change.
    assert_eq!(replica.status().view(false).log_last, Some(before + 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn learner_of_an_interrupted_addition_is_removed_but_a_requested_one_stays() {
    let mut cluster = TestCluster::with(|config| config.groups = 1).await;
    let requested = cluster.join("").await;
    let abandoned = cluster.join("").await;
    let node = cluster.at(cluster.leader(1).await);
    node.membership().await_change(1, GroupChange::AddLearner(requested)).await.unwrap();
    let replica = node.control.storage.replicas.get(1).unwrap();

    // Exclude other membership changes, so that the learner is not removed before the setup is complete.
    let changing = loop {
        match node.membership().try_lock(1) {
            Some(changing) => break changing,
            None => tokio::task::yield_now().await,
        }
    };
    replica.members().add_learner(abandoned).await.unwrap();
    // Clear the record of operations, so that the test need not wait until they are old.
    node.control.metadata.modify(Requesters::NONE, |metadata| metadata.operations.clear()).await.unwrap();
    drop(changing);
    until("the abandoned learner is gone", || replica.status().summary().learners == [requested]).await;
    until("its replica is deleted", || cluster.at(abandoned).control.storage.replicas.get(1).is_none()).await;
}

/// Simulates a leader failing between a membership change and its metadata update.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn wrong_replica_sets_in_the_metadata_are_corrected() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let wrong = |metadata: &mut ClusterMetadata| {
        metadata.groups.extend([(1, BTreeSet::from([1, 2])), (2, BTreeSet::from([1, 2, 3, 4]))]);

        // The operation only marks this write, so that the wait below cannot succeed on older metadata.
        metadata.record(new_operation(1, OperationKind::Other, None, None));
        Ok(MetadataChange::Write(()))
    };
    node.control.metadata.update(Requesters::NONE, wrong).await.unwrap();
    until("the metadata is corrected", || {
        let metadata = metadata(node);
        !metadata.operations.is_empty() && metadata.groups.values().all(|nodes| nodes.iter().eq(&[1, 2, 3]))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn the_meta_group_spreads_over_zones_that_come_later() {
    let mut cluster = TestCluster::with(|config| {
        config.rebalance = true;
        config.groups = 1;
        config.zone = if config.id == 3 { "b" } else { "a" }.to_owned();
    })
    .await;
    let new = cluster.join("c").await;
    let spread = || matches!(voters(cluster.at(3), META_GROUP)[..], [1 | 2, 3, last] if last == new);
    until("each zone has one vote", spread).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn cancelled_migration_suspends_slot_rebalancing() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let started = node.migration().move_slots((0, SLOTS - 1), 1).await.unwrap();
    node.operations().wait(&started.id, Instant::now() + LONG).await.unwrap();
    // This operation is never executed, so it cannot finish before it is cancelled.
    let spread = node.control.operations.create(OperationKind::MoveSlots, None, None);
    let begin = |metadata: &mut ClusterMetadata| {
        metadata.rebalances = true;
        Ok(MetadataChange::Write(metadata.begin_migration(&spread)))
    };
    assert!(node.control.metadata.update(Requesters::NONE, begin).await.unwrap());
    assert_eq!(node.operations().cancel(&spread.id).await.unwrap().detail, "cancelled");
    // Leaders move only in an iteration of the rebalancer that has decided not to move slots.
    for group in 1..=3 {
        node.membership().transfer_leader(group, 1, Instant::now() + LONG).await.unwrap();
    }
    until("leaders have spread", || metadata(node).operations[0].kind == OperationKind::SpreadLeaders).await;
    assert_eq!(metadata(node).table().slots_of(1).len(), usize::from(SLOTS));
    let plan = node.rebalancer().status(None).await.unwrap().next;
    assert!(plan.last().unwrap().reason.contains("cancelled"), "{plan:?}");
    let resume = RebalanceSettings { paused: Some(false), ..RebalanceSettings::default() };
    node.rebalancer().configure(resume).await.unwrap();
    until("slots have spread", || metadata(node).table().slots_of(1).len() <= usize::from(SLOTS / 3 + 1))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_cluster_with_more_nodes_than_replicas_has_several_groups() {
    // 0 selects the number of groups automatically.
    let cluster = TestCluster::of(2, |config| (config.groups, config.replication_factor) = (0, 1)).await;
    let metadata = metadata(cluster.at(1));
    assert_eq!((metadata.groups.len(), metadata.adds_groups), (2, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn configured_number_of_groups_is_fixed() {
    let cluster = TestCluster::of(1, |config| config.groups = 2).await;
    let metadata = metadata(cluster.at(1));
    assert_eq!((metadata.groups.len(), metadata.adds_groups), (2, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn interrupted_growth_is_completed() {
    let mut cluster = TestCluster::of(1, |config| {
        // 0 selects the number of groups automatically.
        config.groups = 0;
        config.replication_factor = 1;
        config.replace_after = 2_000;
    })
    .await;
    cluster.join("").await;
    cluster.join("").await;
    let node = cluster.at(1);
    // This is the state after a rebalancer has failed between the first new group and the second.
    let interrupt = |metadata: &mut ClusterMetadata| {
        metadata.rebalances = true;
        metadata.size_for(3, 3);
        Ok(MetadataChange::Write(metadata.add_group(2)))
    };
    assert_eq!(node.control.metadata.update(Requesters::NONE, interrupt).await.unwrap(), Some(2));
    until("each node has a third of the slots", || {
        let metadata = metadata(node);
        let nodes: BTreeSet<_> = metadata.groups.values().flatten().collect();
        // The slot table is expensive to build at every poll.
        let slots = |group: GroupId| -> u16 {
            let ranges = metadata.slots.iter().filter(|range| range.group == group);
            ranges.map(|range| range.last - range.first + 1).sum()
        };
        nodes.len() == 3 && (1..=3).all(|group| slots(group) >= SLOTS / 3)
    })
    .await;
    assert!(metadata(node).adds_groups);
}

/// A second group would add no capacity, and would make pipelines commit as transactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "memory: measures or fills the memory of a node"]
async fn default_cluster_keeps_one_data_group_when_it_is_full() {
    let cluster = TestCluster::with(|config| {
        config.groups = Config::default().groups;
        config.rebalance = Config::default().rebalance;
        config.memory_max = 8 << 20;
    })
    .await;
    let node = cluster.at(cluster.leader(META_GROUP).await);
    let value = Bytes::from(vec![b'v'; 16 << 10]);
    let deadline = Instant::now() + LONG;
    for number in 0_u32.. {
        let written = node
            .write(set(&format!("key-{number}"), value.clone()), RequestContext::internal(deadline))
            .await;
        if let Err(error) = written {
            assert_eq!(error.kind, ErrorKind::QuotaExceeded, "{error}");
            break;
        }
    }

    let plan = node.rebalancer().status(None).await.unwrap();
    assert!(!plan.paused && plan.leaderless.is_empty(), "{plan:?}");
    assert!(plan.next.iter().all(|planned| planned.kind == MoveKind::Lead), "{plan:?}");
    assert_eq!(node.data_groups(), [1]);
}
