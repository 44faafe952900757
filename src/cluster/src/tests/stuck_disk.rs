//! A node that responds but stores no entries counts for no majority, and is replaced.

use std::time::Duration;

use quorate_api::error::{ErrorKind, Outcome, Result};
use quorate_api::types::{OperationKind, OperationState};
use quorate_config::Config;
use quorate_group::{Batch, ChangeError};
use quorate_node::limits::META_TIMEOUT;
use quorate_node::metadata::META_GROUP;
use quorate_primitives::{GroupId, NodeId};
use tokio::time::Instant;

use super::harness::{LONG, set};
use super::simulated::{Cluster, Simulated};
use crate::GroupChange;

/// A replica that has lacked an entry for this long is no longer caught up.
const NOTICED_AFTER: Duration = Duration::from_secs(3);

/// Starts a cluster in which node 1 leads the meta group and group 1, whose voters are 1, 2 and 3.
// `Cluster` is a simulation. Its `at`, `write` and `nodes` take an index, so 0 means node 1.
fn start(size: NodeId, configure: fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::start_with(1, size, configure);
    cluster.at(0, |node| async move {
        for group in [META_GROUP, 1] {
            node.membership().transfer_leader(group, 1, Instant::now() + LONG).await.unwrap();
        }
    });
    cluster.drive(NOTICED_AFTER);
    cluster
}

fn one_group(config: &mut Config) {
    config.groups = 1;
}

fn stick_disk(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node - 1].is_disk_stuck = true;
}

/// Appends an entry to group 1 alone, and lets its leader notice which replicas lack it.
fn append_entry(cluster: &mut Cluster) {
    cluster.at(0, |node| async move {
        let replica = node.storage().replica(1).unwrap();
        tokio::spawn(async move { replica.propose(Batch::new(&[set("key", "value")])).await });
    });
    cluster.drive(NOTICED_AFTER);
}

fn change(cluster: &mut Cluster, group: GroupId, change: GroupChange) -> Result<OperationState> {
    cluster.at(0, |node| async move {
        let started = node.membership().change_group(group, change).await?;
        Ok(node.operations().wait(&started.id, Instant::now() + 2 * NOTICED_AFTER).await?.state)
    })
}

fn voters(nodes: &[Simulated], group: GroupId) -> Vec<NodeId> {
    nodes[0].node.storage().replica(group).unwrap().status().voters().into_iter().collect()
}

/// Returns the groups whose quorum depends on the node `needed`.
fn groups_needing(cluster: &mut Cluster, needed: NodeId) -> Vec<GroupId> {
    cluster.at(0, |node| async move { node.status().cluster().await.unwrap().groups_needing(needed) })
}

#[test]
fn only_the_stuck_voter_may_be_removed() {
    let mut cluster = start(3, one_group);
    stick_disk(&mut cluster, 2);
    append_entry(&mut cluster);
    for working in [3, 1] {
        let refusal = change(&mut cluster, 1, GroupChange::RemoveVoter(working)).unwrap_err();
        assert_eq!(refusal.kind, ErrorKind::WouldLoseQuorum, "{refusal}");
    }
    assert_eq!(change(&mut cluster, 1, GroupChange::RemoveVoter(2)), Ok(OperationState::Done));
    cluster.write(0, "after").unwrap();
}

#[test]
fn removal_from_an_idle_group_finds_the_stuck_disk() {
    for (group, stuck) in [(1, 2), (1, 1), (META_GROUP, 2)] {
        let mut cluster = start(3, one_group);
        stick_disk(&mut cluster, stuck);
        let refusal = change(&mut cluster, group, GroupChange::RemoveVoter(3)).unwrap_err();
        assert_eq!(refusal.kind, ErrorKind::WouldLoseQuorum, "{refusal}");
        assert_eq!(voters(&cluster.nodes, group), [1, 2, 3]);
    }
}

#[test]
fn node_removal_finds_the_stuck_disk_before_it_starts() {
    let mut cluster = start(3, one_group);
    stick_disk(&mut cluster, 2);
    let refusal = cluster.at(0, |node| async move { node.membership().remove_node(3).await }).unwrap_err();
    assert_eq!(refusal.kind, ErrorKind::WouldLoseQuorum, "{refusal}");
    cluster.write(0, "after").unwrap();
}

/// The group commits nothing before the removal, so the check must not wait for a commit.
#[test]
fn removing_the_stuck_one_of_two_voters_resumes_writes() {
    let mut cluster = start(3, one_group);
    assert_eq!(change(&mut cluster, 1, GroupChange::RemoveVoter(3)), Ok(OperationState::Done));
    stick_disk(&mut cluster, 2);
    append_entry(&mut cluster);
    change(&mut cluster, 1, GroupChange::RemoveVoter(2)).unwrap();
    cluster.write(0, "after").unwrap();
}

/// The data group commits the removal, but the meta group needs the stuck node to record it.
#[test]
fn removal_that_cannot_be_recorded_fails_with_the_error_of_the_meta_group() {
    let mut cluster = start(3, one_group);
    assert_eq!(change(&mut cluster, META_GROUP, GroupChange::RemoveVoter(3)), Ok(OperationState::Done));
    let removal = GroupChange::RemoveVoter(2);
    let started = cluster.at(0, |node| async move { node.membership().change_group(1, removal).await });
    let id = started.unwrap().id;

    // The disk recovers in time for the operation to record its failure.
    stick_disk(&mut cluster, 2);
    cluster.drive(META_TIMEOUT + META_TIMEOUT / 2);
    cluster.nodes[1].is_disk_stuck = false;

    let ended = cluster.at(0, |node| async move { node.operations().wait(&id, Instant::now() + LONG).await });
    let error = ended.unwrap().error.unwrap();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Timeout, Some(Outcome::Unknown)), "{error}");
    assert_eq!(voters(&cluster.nodes, 1), [1, 3]);
}

#[test]
fn stuck_learner_is_not_promoted() {
    let mut cluster = start(4, one_group);
    assert_eq!(change(&mut cluster, 1, GroupChange::AddLearner(4)), Ok(OperationState::Done));
    stick_disk(&mut cluster, 4);
    let promoted =
        cluster.at(0, |node| async move { node.storage().replica(1).unwrap().members().promote(4).await });
    assert!(matches!(promoted, Err(ChangeError::Lagging(_))), "{promoted:?}");
}

#[test]
fn stuck_leader_is_not_caught_up() {
    let mut cluster = start(3, one_group);
    stick_disk(&mut cluster, 1);
    append_entry(&mut cluster);
    assert!(groups_needing(&mut cluster, 3).contains(&1));
}

#[test]
fn idle_groups_notice_a_disk_that_is_stuck_in_another_group() {
    let mut cluster = start(3, |_| {});
    assert!(groups_needing(&mut cluster, 1).is_empty());
    stick_disk(&mut cluster, 3);
    append_entry(&mut cluster);
    cluster.drive(2 * NOTICED_AFTER);
    assert_eq!(groups_needing(&mut cluster, 1), [META_GROUP, 1, 2]);
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn node_whose_disk_stays_stuck_is_replaced() {
    for (stuck, others) in [(2, [1, 3, 4]), (1, [2, 3, 4])] {
        let mut cluster = start(4, |config| {
            config.groups = 1;
            config.rebalance = true;
            config.replace_after = 10_000;
        });
        stick_disk(&mut cluster, stuck);
        append_entry(&mut cluster);
        cluster.drive(2 * NOTICED_AFTER);
        assert_eq!(voters(&cluster.nodes[2..], 1), [1, 2, 3], "the node was replaced too early");
        cluster.until(|nodes| [META_GROUP, 1].iter().all(|&group| voters(&nodes[2..], group) == others));
        cluster.write(2, "after").unwrap();
    }
}

#[test]
fn new_group_avoids_the_stuck_node() {
    let mut cluster = start(4, one_group);
    stick_disk(&mut cluster, 4);

    // Recording an operation appends to the meta group, whose leader then notices that node 4 stores
    // nothing.
    cluster.at(0, |node| async move {
        node.control
            .operations
            .finish(node.control.operations.create(OperationKind::Other, None, None), Ok(()))
            .await;
    });
    cluster.drive(2 * NOTICED_AFTER);
    cluster.at(0, |node| async move { node.migration().add_groups(1).await.unwrap() });
    let replicas = |nodes: &[Simulated]| nodes[0].node.metadata_store().get()?.groups.get(&2).cloned();
    cluster
        .until(|nodes| replicas(nodes).is_some_and(|replicas| replicas.len() == 3 || replicas.contains(&4)));
    assert_eq!(replicas(&cluster.nodes), Some([1, 2, 3].into()));
}
