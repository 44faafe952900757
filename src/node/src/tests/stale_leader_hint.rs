//! What a change of members rests on is the word of the leader, whoever is taken for it.

use quorate_base::{GroupId, NodeId};

use crate::cluster::META_GROUP;
use crate::rpc::{Ask, GroupRead};
use quorate_common::config::consistency::Consistency;
use crate::GroupChange;
use super::fakes::within;
use super::harness::*;
use quorate_group::{Batch, GroupQuery};
use quorate_common::api_types::{GroupView, OperationState};

/// A replica that does not lead knows of no healthy voter at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_that_is_taken_for_the_leader_sends_on_to_who_is() {
    let three = Three::start().await;
    let groups: Vec<GroupId> =
        three.at(1).parts.requests.doc().unwrap().groups.keys().copied().chain([META_GROUP]).collect();
    for group in groups {
        let leader = three.leader(group).await;
        let others: Vec<NodeId> = (1..=3).filter(|node| *node != leader).collect();
        let [asks, wrong] = others[..] else { panic!("three nodes") };
        let parts = &three.at(asks).parts;
        parts.requests.note_leader(group, Some(wrong));
        let view: GroupView = parts
            .cluster
            .ask_leader(group, &Ask::LedGroup { group, digest: false }, within(LONG))
            .await
            .unwrap();
        assert_eq!((view.seen_by, view.replicas.len()), (leader, 3));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_goes_though_others_are_taken_for_leaders() {
    let three = Three::start().await;
    let gone = three.leader(META_GROUP).await;
    let asks = (1..=3).find(|node| *node != gone).unwrap();
    let wrong = (1..=3).find(|node| *node != gone && *node != asks).unwrap();
    for group in three.at(asks).parts.requests.doc().unwrap().groups.keys().copied() {
        three.at(asks).parts.requests.note_leader(group, Some(wrong));
    }
    let begun = three.at(asks).remove_member(gone).await.unwrap();
    let ended = three.at(asks).await_operation(&begun.id, within(LONG)).await.unwrap();
    assert_eq!(ended.state, OperationState::Done, "{ended:?}");
}

/// Found by `resp::registers_are_linearizable_over_the_plain_port_while_nodes_die`: a follower that had been sent to
/// a leader which then died waited for that one, and never looked at whom its own replica followed meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn who_is_dead_and_was_taken_for_the_leader_keeps_nobody_waiting() {
    let mut three = Three::start().await;
    three.stop(3).await;
    let node = three.at(1);
    until("node 3 is missed", || node.parts.requests.is_quiet(3)).await;
    let groups: Vec<GroupId> = node.parts.requests.doc().unwrap().groups.keys().copied().collect();
    for group in groups {
        node.parts.requests.note_leader(group, Some(3));
        let read: GroupRead = GroupRead {
            group,
            consistency: Consistency::Linearizable,
            follower: None,
            timeout_ms: 0,
            query: GroupQuery::Keys(Vec::new()),
        };
        node.parts.requests.read_group(read, within(LONG)).await.unwrap();
        node.parts.requests.note_leader(group, Some(3));
        node.parts.requests.write_group(group, Batch::new(&[set("a", "1")]), within(LONG)).await.unwrap();
        node.parts.requests.note_leader(group, Some(3));
        let view: GroupView = node
            .parts
            .cluster
            .ask_leader(group, &Ask::LedGroup { group, digest: false }, within(LONG))
            .await
            .unwrap();
        assert_ne!(view.seen_by, 3);
    }
}

/// Nobody asks anything of an idle group, so nobody else would notice.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_group_has_a_leader_though_one_that_left_it_is_taken_for_that() {
    let three = Three::start().await;
    let leader = three.leader(1).await;
    let gone = leader % 3 + 1;
    let node = three.at(gone % 3 + 1);
    let begun = node.change_group(1, GroupChange::RemoveVoter(gone)).await.unwrap();
    assert_eq!(node.await_operation(&begun.id, within(LONG)).await.unwrap().state, OperationState::Done);
    until("its replica is gone", || three.at(gone).parts.storage.replicas.get(1).is_none()).await;
    for asked in 1..=3 {
        let parts = &three.at(asked).parts;
        parts.requests.note_leader(1, Some(gone));
        // On a busy machine a look may end before the leader is found, but the next one goes on from there.
        let found = async { while parts.cluster.group_view(1, false).await.unwrap().seen_by != leader {} };
        tokio::time::timeout(LONG, found).await.unwrap_or_else(|_| panic!("node {asked} finds no leader"));
    }
}
