//! A node that leaves a group deletes everything but its vote, and can rejoin later.

use quorate_api::types::OperationState;
use quorate_config::read_consistency::Consistency;
use quorate_node::storage::IdentityFile;
use quorate_primitives::{GroupId, NodeId};

use super::fakes::{key, within};
use super::harness::*;
use crate::ClusterNode;
use crate::admin_requests::GroupChange;

/// Changes a group's members, and waits until that is done.
async fn change(node: &ClusterNode, group: GroupId, change: GroupChange) {
    let started = node.membership().change_group(group, change).await.unwrap();
    let finished = node.operations().wait(&started.id, within(LONG)).await.unwrap();
    assert_eq!(finished.state, OperationState::Done, "{finished:?}");
}

/// Entries in a node's log of a group, and whether it has a snapshot and a vote.
fn stored(node: &ClusterNode, group: GroupId) -> (u64, bool, bool) {
    let deps = node.control.storage.replicas.deps();
    let snapshot = deps.snapshots.current(group).is_some();
    (deps.log.group_stats(group).entries, snapshot, deps.log.vote(group).unwrap().is_some())
}

fn digest(cluster: &TestCluster, node: NodeId, group: GroupId) -> Option<(Option<u64>, Option<String>)> {
    let view = cluster.at(node).control.storage.replicas.get(group)?.status().view(true);
    Some((view.applied, view.digest))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_replica_is_deleted_and_can_rejoin() {
    let mut cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&key("{one}")).unwrap();
    let leader = cluster.leader(group).await;
    let gone = (1..=3).find(|node| *node != leader).unwrap();
    write(cluster.at(1), set("{one}", "old")).await.unwrap();
    let replica = cluster.at(gone).control.storage.replicas.get(group).unwrap();
    replica.snapshots().take(within(LONG)).await.unwrap();
    replica.snapshots().purge_up_to_snapshot(0).await;
    drop(replica);

    change(cluster.at(leader), group, GroupChange::RemoveVoter(gone)).await;
    until("nothing is left but the vote", || stored(cluster.at(gone), group) == (0, false, true)).await;

    // The node also keeps its *log floor*: the position at which its log ended, which still counts in
    // elections.
    let floors = |cluster: &TestCluster| IdentityFile::read(&cluster.dir(gone)).unwrap().unwrap().floors;
    assert_eq!(floors(&cluster).keys().collect::<Vec<_>>(), [&group]);

    // Startup does not open or wait for the deleted replica.
    cluster.stop(gone).await;
    cluster.restart(gone).await;
    assert!(cluster.at(gone).control.storage.replicas.get(group).is_none());
    cluster.ready(gone).await;
    write(cluster.at(1), set("{one}", "new")).await.unwrap();

    let leader = cluster.leader(group).await;
    change(cluster.at(leader), group, GroupChange::AddVoter(gone)).await;
    until("it holds what the others hold", || {
        digest(&cluster, gone, group) == digest(&cluster, leader, group)
    })
    .await;
    cluster.stop(gone).await;
    cluster.restart(gone).await;
    cluster.ready(gone).await;
    let found = read(cluster.at(gone), "{one}", Consistency::Linearizable).await.unwrap();
    assert_eq!(found.as_deref(), Some(&b"new"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn replica_rejoins_although_the_leader_briefly_had_no_quorum() {
    let mut cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&key("{one}")).unwrap();
    change(cluster.at(1), group, GroupChange::RemoveVoter(3)).await;
    let leader = cluster.leader(group).await;
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.stop(follower).await;
    // The read fails only at its deadline, when the leader's lease has expired.
    read(cluster.at(leader), "{one}", Consistency::Linearizable).await.unwrap_err();

    let started =
        cluster.at(leader).membership().change_group(group, GroupChange::AddVoter(3)).await.unwrap();
    cluster.restart(follower).await;
    let finished = cluster.at(leader).operations().wait(&started.id, within(LONG)).await.unwrap();
    assert_eq!(finished.state, OperationState::Done, "{finished:?}");
}

/// A replica is deleted only if the leader confirms its removal after the replica has closed. An earlier
/// observation does not suffice.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replica_that_is_still_needed_keeps_its_data() {
    let cluster = TestCluster::on_sled(3, |_| {}).await;
    let group = cluster.at(1).group_of(&key("{one}")).unwrap();
    write(cluster.at(1), set("{one}", "kept")).await.unwrap();
    let leader = cluster.leader(group).await;
    let other = (1..=3).find(|node| *node != leader).unwrap();
    let node = cluster.at(other);
    let before = stored(node, group);

    // `async { false }` stands for a leader that does not confirm the removal.
    let retired =
        node.control.storage.replicas.retire(group, async { false }, |_| panic!("nothing goes")).await;
    assert!(!retired.unwrap());
    assert!(stored(node, group).0 >= before.0 && stored(node, group).2);
    until("its leader has it opened again", || node.control.storage.replicas.get(group).is_some()).await;
    assert!(node.control.storage.replicas.retiring().is_empty());
}
