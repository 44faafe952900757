//! Tests of replica removal: a removed node frees its disk space, votes as if it still had its log, and
//! starts afresh when it is added again. Its *log floor* is the position at which its deleted log ended.

use std::collections::BTreeSet;

use quorate_primitives::NodeId;
use quorate_wal::{EntryId, LogBounds};
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::limits::VOTER_ACKED_WITHIN;
use crate::{ChangeError, LogFloor, settings, wire};

const FOURTH: NodeId = 4;
const FIFTH: NodeId = 5;

/// Makes these nodes voters.
async fn promote(rig: &TestGroup, nodes: &[NodeId]) {
    // Ensures that the leader's initial configuration is committed, since only one membership change may be
    // pending.
    rig.write(&VOTERS, set("key", "first")).await;
    for &node in nodes {
        let group = rig.at(rig.leader().await);
        soon(group.members().add_learner(node)).await.unwrap();
        soon(group.members().promote(node)).await.unwrap();
    }
}

/// Takes a snapshot on each node and purges the log that it covers.
async fn purge(rig: &TestGroup, nodes: &[NodeId]) {
    rig.converged(nodes).await;
    for &node in nodes {
        let group = rig.at(node);
        soon(group.snapshots().take(Instant::now() + LONG)).await.unwrap();
        group.leadership.raft.trigger().purge_log(group.leadership.progress.index().unwrap()).await.unwrap();
        until("the log is purged", || group.status().view(false).log_first.is_none()).await;
    }
}

/// Returns whether the node's log has a purge point, and whether it has a last entry.
fn bounds(rig: &TestGroup, node: NodeId) -> (bool, bool) {
    let LogBounds { purged, last } = rig.log(node).bounds(GROUP).unwrap();
    (purged.is_some(), last.is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_voter_keeps_only_its_vote_and_rejoins_by_snapshot() {
    let mut rig = TestGroup::start(4, with_lease(400)).await;
    promote(&rig, &[FOURTH]).await;
    rig.write(&VOTERS, set("key", "old")).await;
    let all = rig.others(&[]);
    purge(&rig, &all).await;
    rig.write(&VOTERS, set("key", "behind the snapshot")).await;
    rig.converged(&all).await;
    soon(rig.at(rig.leader().await).members().remove_voter(FOURTH)).await.unwrap();
    let vote = rig.log(FOURTH).vote(GROUP).unwrap();

    let floor = rig.clear(FOURTH).await;
    assert_eq!(bounds(&rig, FOURTH), (false, false));
    assert!(rig.snapshots(FOURTH).current(GROUP).is_none());
    assert_eq!((vote.is_some(), rig.log(FOURTH).vote(GROUP).unwrap()), (true, vote.clone()));

    rig.reopen_cleared(FOURTH, Some(floor)).await;
    assert_eq!(bounds(&rig, FOURTH), (false, false));
    assert!(rig.log(FOURTH).vote(GROUP).unwrap() >= vote, "a vote is not forgotten");
    promote(&rig, &[FOURTH]).await;
    rig.write(&VOTERS, set("key", "new")).await;
    rig.converged(&all).await;
    assert_eq!(value(&rig.at(FOURTH).reads().read_stale(&one_key("key"))).as_deref(), Some("new"));
    assert!(rig.snapshots(FOURTH).current(GROUP).is_some(), "its log alone cannot hold everything");
    // The node is a full voter again, and may lead.
    let leader = rig.at(rig.leader().await);
    soon(leader.members().transfer_to(FOURTH, Instant::now() + LONG)).await.unwrap();
    rig.restart(FOURTH).await;
}

/// Voters 4 and 5 are removed in sequence while node 3, which still considers them voters, is partitioned.
/// Their logs would prevent them from electing it, and so must their log floors. Returns whether it was
/// elected.
async fn is_elected_by_removed_voters(remembered: impl Fn(LogFloor) -> Option<LogFloor>) -> bool {
    let mut rig = TestGroup::start(5, with_lease(400)).await;
    promote(&rig, &[FOURTH, FIFTH]).await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&rig.others(&[])).await;
    soon(rig.at(rig.leader().await).members().transfer_to(1, Instant::now() + LONG)).await.unwrap();
    rig.isolate(3);
    for gone in [FIFTH, FOURTH] {
        let leader = rig.leader_of(&[1, 2, FOURTH]).await;
        assert_eq!(leader, 1);
        soon(rig.at(leader).members().remove_voter(gone)).await.unwrap();
        rig.write(&[1], set("key", "acknowledged")).await;
    }
    assert_eq!(rig.at(1).status().voters(), BTreeSet::from(VOTERS));
    for gone in [FOURTH, FIFTH] {
        let floor = rig.clear(gone).await;
        rig.reopen_cleared(gone, remembered(floor)).await;
    }
    rig.isolate(1);
    rig.isolate(2);
    rig.join(3, FOURTH);
    rig.join(3, FIFTH);
    let ends = Instant::now() + 8 * rig.lease();
    while Instant::now() < ends && !rig.at(3).leads() {
        pass(POLL).await;
    }
    let elected = rig.at(3).leads();
    if !elected {
        rig.heal();
        assert_eq!(value(&rig.read(&VOTERS, "key").await).as_deref(), Some("acknowledged"));
    }
    elected
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_voters_do_not_elect_a_stale_node() {
    assert!(!is_elected_by_removed_voters(Some).await);
}

/// Control for the previous test.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_voters_elect_a_stale_node_without_the_log_floor() {
    assert!(is_elected_by_removed_voters(|_| None).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removal_must_be_committed_and_confirmed_by_the_leader() {
    let rig = TestGroup::start(4, with_lease(400)).await;
    promote(&rig, &[FOURTH]).await;
    let led_by = rig.leader_of(&VOTERS).await;
    let leader = rig.at(led_by);
    assert!(!soon(leader.members().excludes(FOURTH)).await.unwrap());
    assert!(
        soon(rig.at(rig.others(&[led_by])[0]).members().excludes(FIFTH)).await.is_err(),
        "a follower cannot confirm a removal"
    );
    soon(leader.members().remove_voter(FOURTH)).await.unwrap();
    assert!(soon(leader.members().excludes(FOURTH)).await.unwrap());
    rig.isolate(led_by);
    let alone = tokio::time::timeout(rig.lease(), leader.members().excludes(FOURTH)).await;
    assert!(!matches!(alone, Ok(Ok(_))), "{alone:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replica_below_its_log_floor_does_not_campaign() {
    let mut rig = TestGroup::three().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    let leader = rig.leader().await;
    let [short, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.at(short).shutdown().await;

    // No log ever reaches this floor.
    let far = LogFloor::from(EntryId { term: u64::MAX, node: 1, index: 1 });
    rig.reopen_cleared(short, Some(far)).await;
    rig.isolate(leader);
    // No other node prevents it from campaigning.
    rig.isolate(other);
    rig.join(short, other);
    rig.filter(short).drop_if(|_| true);
    pass(6 * rig.lease()).await;
    let vote_requests = [wire::PRE_VOTE, wire::VOTE].map(|service| rig.filter(other).seen(service)).concat();
    assert!(vote_requests.iter().all(|seen| seen.from != short), "{vote_requests:?}");
}

/// A replica below its log floor ignores the leader's request to campaign. If the leader sent it anyway, the
/// group would have no leader until an election timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_stays_until_a_rejoined_transferee_reaches_its_log_floor() {
    let mut rig = TestGroup::start(4, settings(50, 5_000, 10_000)).await;
    promote(&rig, &[FOURTH]).await;
    rig.converged(&rig.others(&[])).await;
    let leader = rig.at(rig.leader_of(&VOTERS).await);
    soon(leader.members().remove_voter(FOURTH)).await.unwrap();
    let floor = rig.clear(FOURTH).await;
    rig.reopen_cleared(FOURTH, Some(floor)).await;

    // The rejoined replica applies nothing, so it does not reach its floor.
    let paused = Paused::at(&rig.at(FOURTH));
    promote(&rig, &[FOURTH]).await;

    let refused = leader.members().transfer_to(FOURTH, Instant::now() + 2 * VOTER_ACKED_WITHIN).await;
    assert!(matches!(refused, Err(ChangeError::Lagging(_))), "{refused:?}");
    assert!(rig.filter(FOURTH).seen(wire::TRANSFER).is_empty());
    soon(propose(&leader, set("key", "still writable"))).await.unwrap();

    drop(paused);
    leader.members().transfer_to(FOURTH, Instant::now() + LONG).await.unwrap();
}
