//! Membership changes and requests reach the real leader despite a stale leader cache.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use quorate_api::types::{GroupView, OperationState};
use quorate_config::read_consistency::Consistency;
use quorate_group::{Batch, GroupQuery};
use quorate_node::RequestContext;
use quorate_node::limits::ROUTE_PAUSE;
use quorate_node::metadata::META_GROUP;
use quorate_node::rpc::GroupRead;
use quorate_primitives::{GroupId, NodeId};

use super::fakes::within;
use super::harness::*;
use crate::admin_requests::{AdminRequest, GroupChange};

/// Only the leader knows which voters are healthy.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn wrongly_cached_leader_redirects_to_the_real_one() {
    let cluster = TestCluster::start().await;
    let groups: Vec<GroupId> = cluster
        .at(1)
        .control
        .requests
        .router
        .metadata()
        .unwrap()
        .groups
        .keys()
        .copied()
        .chain([META_GROUP])
        .collect();
    for group in groups {
        let leader = cluster.leader(group).await;
        let others: Vec<NodeId> = (1..=3).filter(|node| *node != leader).collect();
        let [client, wrong] = others[..] else { panic!("three nodes") };
        let parts = &cluster.at(client).control;
        parts.requests.router.cache_leader(group, Some(wrong));
        let view: GroupView = parts
            .admin
            .call_leader(group, &AdminRequest::LedGroup { group, digest: false }, within(LONG))
            .await
            .unwrap();

        // `seen_by` is the node that has responded.
        assert_eq!((view.seen_by, view.replicas.len()), (leader, 3));
    }
}

/// Regression test: a former leader behind a slow link responded only after the deadline, so it stayed in the
/// cache, and the cluster's status showed its idle groups without a leader from then on.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn wrongly_cached_leader_is_forgotten_although_no_time_is_left_to_retry() {
    let cluster = TestCluster::start().await;

    // `% 3 + 1` is the next of the three nodes, so the leader, `wrong` and the client all differ.
    let wrong = cluster.leader(1).await % 3 + 1;
    let parts = &cluster.at(wrong % 3 + 1).control;
    let request = AdminRequest::LedGroup { group: 1, digest: false };
    for timeout in [Duration::ZERO, ROUTE_PAUSE] {
        parts.requests.router.cache_leader(1, Some(wrong));
        parts.admin.call_leader::<GroupView>(1, &request, within(timeout)).await.unwrap_err();
        assert_ne!(parts.requests.router.cached_leader(1), Some(wrong), "{timeout:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_removal_succeeds_despite_stale_leader_cache() {
    let cluster = TestCluster::start().await;
    let gone = cluster.leader(META_GROUP).await;
    let client = (1..=3).find(|node| *node != gone).unwrap();
    let wrong = (1..=3).find(|node| *node != gone && *node != client).unwrap();
    for group in cluster.at(client).control.requests.router.metadata().unwrap().groups.keys().copied() {
        cluster.at(client).control.requests.router.cache_leader(group, Some(wrong));
    }
    let started = cluster.at(client).membership().remove_node(gone).await.unwrap();
    let finished = cluster.at(client).operations().wait(&started.id, within(LONG)).await.unwrap();
    assert_eq!(finished.state, OperationState::Done, "{finished:?}");
}

/// Regression test: the removal failed with `no-leader` if the leader that accepted a membership change lost
/// the leadership before it executed the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_removal_continues_at_the_next_leader() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader(1).await;
    let next = leader % 3 + 1;
    let gone = next % 3 + 1;
    let membership = cluster.at(leader).membership();

    // The leader accepts its own request within this future, so it stands still while the future is not
    // polled.
    let mut removal = pin!(membership.remove_from(1, gone));
    poll_fn(|context| {
        assert!(removal.as_mut().poll(context).is_pending(), "the removal ended before it locked the group");
        if membership.try_lock(1).is_none() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    membership.transfer_leader(1, next, within(LONG)).await.unwrap();

    removal.await.unwrap();
    let view = cluster.at(next).control.admin.view_from_leader(1).await.unwrap();
    assert!(!view.summary.voters.contains(&gone), "{view:?}");
}

/// Regression test: a follower kept waiting for a cached leader that had died, ignoring the leader that its
/// own replica followed.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn requests_bypass_cached_leader_that_is_down() {
    let mut cluster = TestCluster::start().await;
    cluster.stop(3).await;
    let node = cluster.at(1);
    until("node 3 is missed", || node.control.requests.router.is_unresponsive(3)).await;
    let groups: Vec<GroupId> =
        node.control.requests.router.metadata().unwrap().groups.keys().copied().collect();
    for group in groups {
        node.control.requests.router.cache_leader(group, Some(3));
        let read: GroupRead = GroupRead {
            group,
            consistency: Consistency::Linearizable,
            timeout_ms: 0,
            query: GroupQuery::Keys(Vec::new()),
        };
        node.control.requests.reader.read_group(read, RequestContext::internal(within(LONG))).await.unwrap();
        node.control.requests.router.cache_leader(group, Some(3));
        node.control
            .requests
            .writer
            .write_group(group, Batch::new(&[set("a", "1")]), RequestContext::internal(within(LONG)))
            .await
            .unwrap();
        node.control.requests.router.cache_leader(group, Some(3));
        let view: GroupView = node
            .control
            .admin
            .call_leader(group, &AdminRequest::LedGroup { group, digest: false }, within(LONG))
            .await
            .unwrap();
        assert_ne!(view.seen_by, 3);
    }
}

/// An idle group gets no requests that would correct the cache.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn status_finds_the_leader_when_the_cached_one_left_the_group() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader(1).await;
    let gone = leader % 3 + 1;
    let node = cluster.at(gone % 3 + 1);
    let started = node.membership().change_group(1, GroupChange::RemoveVoter(gone)).await.unwrap();
    assert_eq!(node.operations().wait(&started.id, within(LONG)).await.unwrap().state, OperationState::Done);
    until("its replica is gone", || cluster.at(gone).control.storage.replicas.get(1).is_none()).await;
    for client in 1..=3 {
        let parts = &cluster.at(client).control;
        parts.requests.router.cache_leader(1, Some(gone));
        // On a busy machine one query may time out, but the next continues from there.
        let found = async { while parts.status.group_view(1, false).await.unwrap().seen_by != leader {} };
        tokio::time::timeout(LONG, found).await.unwrap_or_else(|_| panic!("node {client} finds no leader"));
    }
}
