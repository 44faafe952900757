//! Groups that rest by themselves while nobody asks anything of them, on real nodes.

use quorate_base::{GroupId, NodeId};

use quorate_common::config::consistency::Consistency;
use crate::rpc::Ask;
use super::fakes::within;
use super::harness::*;
use quorate_group::Batch;
use quorate_common::api_types::GroupView;

const ALL: [NodeId; 3] = [1, 2, 3];

/// Time without requests after which groups rest here, ms.
const REST_AFTER: u64 = 50;

async fn three() -> (Three, Vec<GroupId>) {
    let three = Three::with(|config| config.rest_after = REST_AFTER).await;
    let groups = three.at(1).parts.requests.doc().unwrap().groups.keys().copied().collect();
    (three, groups)
}

/// Waits until every data group rests at all `nodes`.
async fn rest(three: &Three, nodes: &[NodeId], groups: &[GroupId]) {
    let rests = |group: &GroupId| {
        nodes.iter().all(|&node| {
            three.at(node).parts.storage.replicas.get(*group).is_some_and(|replica| replica.rests())
        })
    };
    until("all groups rest", || groups.iter().all(rests)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn groups_rest_and_the_first_request_is_served() {
    let (three, groups) = three().await;
    for node in ALL {
        rest(&three, &ALL, &groups).await;
        let parts = &three.at(node).parts;
        for &group in &groups {
            let leader = three.leader(group).await;
            let replica = three.at(leader).parts.storage.replicas.get(group).unwrap();
            // As the leader is asked, whoever forwards: nothing is tried twice here.
            let batch = Batch::new(&[set("key", "1")]);
            if leader == node {
                replica.propose(batch).await.unwrap();
            } else {
                parts.requests.write_group(group, batch, within(LONG)).await.unwrap();
            }
        }
        read(three.at(node), "key", Consistency::Linearizable).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn groups_rest_without_a_node_that_is_down_and_take_it_back() {
    let (mut three, groups) = three().await;
    three.stop(3).await;
    rest(&three, &[1, 2], &groups).await;
    write(three.at(1), set("key", "while it was down")).await.unwrap();
    rest(&three, &[1, 2], &groups).await;
    three.start_again(3).await;
    three.ready(3).await;
    rest(&three, &ALL, &groups).await;
    for &group in &groups {
        let ask = Ask::LedGroup { group, digest: false };
        let view: GroupView = three.at(3).parts.cluster.ask_leader(group, &ask, within(LONG)).await.unwrap();
        assert!(view.replicas.iter().all(|replica| replica.healthy && replica.lag == 0), "{view:?}");
    }
}
