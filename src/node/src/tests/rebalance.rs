//! What must not keep a cluster from healing, and what must keep its slots where they are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll};

use quorate_base::slot::SLOTS;
use quorate_base::{GroupId, NodeId};
use tokio::time::Instant;

use crate::cluster::{ClusterDoc, DocChange, META_GROUP, new_operation};
use crate::{GroupChange, Node};
use super::harness::{LONG, Three, until};
use quorate_common::config::Config;
use quorate_common::api_types::OperationState;

fn heals(config: &mut Config) {
    (config.rebalance, config.replace_after) = (true, 2_000);
}

fn doc(node: &Node) -> Arc<ClusterDoc> {
    node.parts.requests.doc().unwrap()
}

fn voters(node: &Node, group: GroupId) -> Vec<NodeId> {
    node.parts.storage.replicas.get(group).unwrap().voters().into_iter().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_dead_node_is_replaced_beside_a_learner_and_a_long_move() {
    let mut cluster = Three::of(4, |config| {
        heals(config);
        config.groups = 2;
    })
    .await;
    let node = cluster.at(3).clone();
    assert_eq!((voters(&node, 1), voters(&node, 2)), (vec![1, 2, 3], vec![2, 3, 4]));
    let begun = node.change_group(1, GroupChange::AddLearner(4)).await.unwrap();
    let ended = node.await_operation(&begun.id, Instant::now() + LONG).await.unwrap();
    assert_eq!(ended.state, OperationState::Done);
    let moving = node.parts.cluster.new_operation("move-slots", None, None);
    node.parts.cluster.record(moving.clone()).await.unwrap();
    cluster.stop(2).await;
    let replaced =
        until("node 2 is replaced", || [1, 2].iter().all(|&group| voters(&node, group) == [1, 3, 4]));
    node.parts.cluster.beat_while(&moving, replaced).await;
    assert!(doc(&node).is_running(&moving.id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_group_without_a_quorum_keeps_no_other_from_healing() {
    let mut cluster = Three::of(5, |config| {
        heals(config);
        config.groups = 2;
    })
    .await;
    let node = cluster.at(3).clone();
    cluster.stop(1).await;
    cluster.stop(2).await;
    until("group 2 is whole", || voters(&node, 2) == [3, 4, 5]).await;
    assert_eq!(voters(&node, 1), [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_change_of_voters_that_was_cut_off_halfway_is_completed() {
    let cluster = Three::start().await;
    let node = cluster.at(cluster.leader(1).await);
    let (replica, gone) = (node.parts.storage.replicas.get(1).unwrap(), node.id() % 3 + 1);
    until("every voter has answered", || replica.view(false).replicas.iter().all(|voter| voter.healthy))
        .await;
    // The call is dropped when its first step has woken it.
    let mut removal = Box::pin(replica.remove_voter(gone));
    let halfway = |context: &mut Context<'_>| match replica.is_joint() {
        true => Poll::Ready(()),
        false => removal.as_mut().poll(context).map(|ended| panic!("it was not cut off: {ended:?}")),
    };
    std::future::poll_fn(halfway).await;
    drop(removal);
    until("the voter is gone", || !replica.is_joint() && !doc(node).groups[&1].contains(&gone)).await;
}

/// It is so after a leader has died between a change and its note.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_document_that_names_other_replicas_is_corrected() {
    let cluster = Three::start().await;
    let node = cluster.at(1);
    let wrong = |doc: &mut ClusterDoc| {
        doc.groups.extend([(1, BTreeSet::from([1, 2])), (2, BTreeSet::from([1, 2, 3, 4]))]);
        doc.record(new_operation(1, "wrong", None, None));
        Ok(DocChange::Write(()))
    };
    node.parts.cluster.change_doc(wrong).await.unwrap();
    until("the document is right", || {
        let doc = doc(node);
        !doc.operations.is_empty() && doc.groups.values().all(|nodes| nodes.iter().eq(&[1, 2, 3]))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_meta_group_spreads_over_zones_that_come_later() {
    let mut cluster = Three::with(|config| {
        (config.rebalance, config.groups) = (true, 1);
        config.zone = if config.id == 3 { "b" } else { "a" }.to_owned();
    })
    .await;
    let new = cluster.join("c").await;
    let spread = || matches!(voters(cluster.at(3), META_GROUP)[..], [1 | 2, 3, last] if last == new);
    until("each zone has one vote", spread).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn slots_stay_after_a_move_was_cancelled_until_they_are_let_move() {
    let cluster = Three::start().await;
    let node = cluster.at(1);
    let begun = node.move_slots((0, SLOTS - 1), 1).await.unwrap();
    node.await_operation(&begun.id, Instant::now() + LONG).await.unwrap();
    // An operation that nobody carries out cannot end before it is cancelled.
    let spread = node.parts.cluster.new_operation("move-slots", None, None);
    let begin = |doc: &mut ClusterDoc| {
        doc.rebalances = true;
        Ok(DocChange::Write(doc.begin_moving(&spread)))
    };
    assert!(node.parts.cluster.change_doc(begin).await.unwrap());
    assert_eq!(node.cancel_operation(&spread.id).await.unwrap().detail, "cancelled");
    // Leaderships move only in a look that has left the slots alone.
    for group in 1..=3 {
        node.transfer_leader(group, 1, Instant::now() + LONG).await.unwrap();
    }
    until("leaders have spread", || doc(node).operations[0].kind == "spread-leaders").await;
    assert_eq!(doc(node).table().slots_of(1).len(), usize::from(SLOTS));
    let plan = node.rebalancing().await.unwrap().next;
    assert!(plan.last().unwrap().reason.contains("cancelled"), "{plan:?}");
    node.pause_rebalancing(false).await.unwrap();
    until("slots have spread", || doc(node).table().slots_of(1).len() <= usize::from(SLOTS / 3 + 1)).await;
}
