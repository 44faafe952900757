//! Tests of membership changes: the quorum is kept at every step, and removed nodes serve nothing.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use openraft::{ChangeMembers, ServerState};
use quorate_primitives::NodeId;
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::limits::{CAUGHT_UP_LAG, VOTER_ACKED_WITHIN};
use crate::{ChangeError, ProposeError, settings, wire};

/// Long enough for many heartbeat round trips.
const WHILE: std::time::Duration = std::time::Duration::from_millis(500);
/// A fourth node, which is not a member of the group yet.
const FOURTH: NodeId = 4;

async fn leader(rig: &TestGroup) -> std::sync::Arc<crate::Group> {
    rig.at(rig.leader_of(&VOTERS).await)
}

async fn assert_serves_nothing(rig: &TestGroup, node: NodeId) {
    let group = rig.at(node);
    for lease in [true, false] {
        let result = read(&group, "key", lease).await;
        assert!(result.is_err(), "lease {lease}: {result:?}");
    }
    let refused = soon(propose(&group, set("refused", 1))).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_learner_becomes_a_voter_and_leaves_again() {
    let rig = TestGroup::start(4, with_lease(800)).await;
    rig.write(&VOTERS, set("key", "old")).await;
    let fourth = rig.at(FOURTH);
    let group = leader(&rig).await;
    soon(group.members().add_learner(FOURTH)).await.unwrap();
    until("it holds what the voters do", || {
        value(&fourth.reads().read_stale(&one_key("key"))).as_deref() == Some("old")
    })
    .await;
    assert_eq!(
        (group.status().summary().learners, group.status().voters()),
        (vec![FOURTH], BTreeSet::from(VOTERS))
    );
    assert_serves_nothing(&rig, FOURTH).await;

    soon(group.members().promote(FOURTH)).await.unwrap();
    assert_eq!(group.status().voters(), BTreeSet::from([1, 2, 3, FOURTH]));
    soon(group.members().remove_voter(FOURTH)).await.unwrap();
    assert_eq!(
        (group.status().summary().learners, group.status().voters()),
        (vec![], BTreeSet::from(VOTERS))
    );

    rig.write(&VOTERS, set("key", "new")).await;
    assert_serves_nothing(&rig, FOURTH).await;
    // Wait long enough for the removed node to campaign, if it did.
    pass(rig.lease() * 2).await;
    assert_serves_nothing(&rig, FOURTH).await;
    let vote_requests = VOTERS.map(|voter| rig.filter(voter).seen(wire::VOTE)).concat();
    assert!(vote_requests.iter().all(|seen| seen.from != FOURTH), "it disturbed those it left");
    assert_eq!(value(&rig.read(&VOTERS, "key").await).as_deref(), Some("new"));
}

/// Judged by lag alone, a node that never responded would count as caught up with a short log.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unresponsive_learner_is_not_caught_up_with_a_short_log() {
    let rig = TestGroup::start(4, with_lease(800)).await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.isolate(FOURTH);
    let group = leader(&rig).await;
    let early = tokio::time::timeout(WHILE, group.members().add_learner(FOURTH)).await;
    assert!(early.is_err(), "{early:?}");
    rig.heal();
    soon(group.members().add_learner(FOURTH)).await.unwrap();
}

/// A voter with an empty log would raise the quorum without being able to help to reach it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_learner_has_not_caught_up_before_its_log_has() {
    let rig = TestGroup::start(4, with_lease(800)).await;
    rig.isolate(FOURTH);
    for number in 0..=CAUGHT_UP_LAG {
        rig.write(&VOTERS, set("key", number)).await;
    }
    let group = leader(&rig).await;
    let early = tokio::time::timeout(rig.lease(), group.members().add_learner(FOURTH)).await;
    assert!(early.is_err(), "it cannot have got anything: {early:?}");
    rig.heal();
    let leader_last = group.status().metrics().last_log_index;
    soon(leader(&rig).await.members().add_learner(FOURTH)).await.unwrap();
    // openraft's metrics may be stale.
    let fourth = rig.at(FOURTH);
    let received = fourth.log.group_stats(fourth.id()).last_index;
    assert!(received.map(|index| index + CAUGHT_UP_LAG) >= leader_last, "{received:?} of {leader_last:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_learner_does_not_count_for_a_majority() {
    let rig = TestGroup::start(4, with_lease(800)).await;
    rig.write(&VOTERS, set("key", 1)).await;
    let group = leader(&rig).await;
    soon(group.members().add_learner(FOURTH)).await.unwrap();
    let led_by = group.status().view(false).seen_by;
    for voter in rig.others(&[led_by, FOURTH]) {
        rig.isolate(voter);
    }
    rig.join(led_by, FOURTH);
    let result = read(&group, "key", false).await;
    assert!(result.is_err(), "one voter and a learner are no majority: {result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn change_that_would_lose_quorum_is_rejected() {
    let rig = TestGroup::three().await;
    let led_by = rig.leader().await;
    let [lost, healthy] = rig.others(&[led_by])[..] else { panic!("three nodes") };
    let group = rig.at(led_by);
    let healthy_voters = || group.status().healthy_voters(&group.status().metrics(), VOTER_ACKED_WITHIN);
    until("all voters are healthy", || healthy_voters() == VOTERS.into()).await;
    rig.isolate(lost);
    until("the lost voter is missed", || healthy_voters() == [led_by, healthy].into()).await;
    let before = group.status().metrics().last_log_index;
    let refused = soon(group.members().remove_voter(healthy)).await;
    assert!(matches!(refused, Err(ChangeError::WouldLoseQuorum(_))), "{refused:?}");
    assert_eq!(
        (group.status().metrics().last_log_index, group.status().voters()),
        (before, BTreeSet::from(VOTERS))
    );
    soon(group.members().remove_voter(lost)).await.unwrap();
    assert_eq!(group.status().voters(), BTreeSet::from([led_by, healthy]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_that_was_removed_serves_nothing() {
    let rig = TestGroup::three().await;
    rig.write(&VOTERS, set("key", "old")).await;
    let old = rig.leader().await;
    let others = rig.others(&[old]);
    soon(rig.at(old).members().remove_voter(old)).await.unwrap();
    rig.write(&others, set("key", "new")).await;
    assert_serves_nothing(&rig, old).await;
    assert_eq!(value(&rig.read(&others, "key").await).as_deref(), Some("new"));
}

/// openraft's core task would exit otherwise.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_leader_cannot_change_membership() {
    let rig = TestGroup::start(4, with_lease(800)).await;
    let old = rig.leader_of(&VOTERS).await;
    let group = rig.at(old);
    let other = VOTERS.into_iter().find(|voter| *voter != old).unwrap();
    soon(group.members().remove_voter(old)).await.unwrap();
    let members = ChangeMembers::RemoveVoters(BTreeSet::from([other]));
    let refused = soon(group.members().change(members, false)).await;
    assert!(matches!(refused, Err(ChangeError::NotLeader(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn removed_leader_steps_down_without_a_successor() {
    let rig = TestGroup::three().await;
    rig.write(&VOTERS, set("key", "old")).await;
    let old = rig.leader().await;
    let group = rig.at(old);
    let others = rig.others(&[old]);
    for &transferee in &others {
        rig.filter(transferee)
            .drop_if(|seen| [wire::TRANSFER, wire::PRE_VOTE, wire::VOTE].contains(&seen.service));
        // The last voter could elect itself.
        rig.at(transferee).leadership.raft.runtime_config().elect(false);
    }
    soon(group.members().remove_voter(others[0])).await.unwrap();
    soon(group.members().remove_voter(old)).await.unwrap();
    until("it has stepped down", || group.status().metrics().state != ServerState::Leader).await;
    assert_eq!(group.status().metrics().current_leader, Some(old), "else this shows nothing");
    assert_eq!((group.leads(), group.status().leader(), group.status().last_leader()), (false, None, None));
    assert!(group.status().await_other_leader(None).now_or_never().is_none(), "it is no new leader either");
    assert_serves_nothing(&rig, old).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn changes_require_the_leader_and_valid_members() {
    let rig = TestGroup::start(4, with_lease(800)).await;
    rig.write(&VOTERS, set("key", 1)).await;
    let led_by = rig.leader().await;
    let follower = rig.at(rig.others(&[led_by, FOURTH])[0]);
    for refused in [
        soon(follower.members().add_learner(FOURTH)).await,
        soon(follower.members().remove_voter(led_by)).await,
    ] {
        assert!(matches!(refused, Err(ChangeError::NotLeader(_))), "{refused:?}");
    }
    let group = rig.at(led_by);
    let ends = Instant::now() + LONG;
    for refused in [
        soon(group.members().remove_voter(FOURTH)).await,
        soon(group.members().remove_learner(led_by)).await,
        soon(group.members().promote(FOURTH)).await,
        soon(group.members().transfer_to(FOURTH, ends)).await,
    ] {
        assert!(matches!(refused, Err(ChangeError::NotAMember(_))), "{refused:?}");
    }
    assert_eq!(group.status().voters(), BTreeSet::from(VOTERS));
}

/// A replica may be reopened, as during bootstrap, and a task that waits on the old instance would never
/// wake.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn shutdown_wakes_content_waiters() {
    let rig = TestGroup::three().await;
    let group = rig.at(1);
    rig.converged(&VOTERS).await;

    // Consume the pending notifications, so that only the shutdown can end the wait below.
    while tokio::time::timeout(rig.lease(), group.content_changed()).await.is_ok() {}
    group.shutdown().await;
    soon(group.content_changed()).await;
}

/// openraft stops accepting writes as soon as a transfer starts, and a transferee that lacks entries does not
/// campaign.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_stays_until_the_transferee_has_the_committed_entries() {
    let rig = TestGroup::start(3, settings(50, 5_000, 10_000)).await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    let led_by = rig.leader().await;
    let leader = rig.at(led_by);
    let transferee = rig.others(&[led_by])[0];
    rig.filter(transferee).drop_if(|seen| seen.service == wire::APPEND);
    rig.write(&[led_by], set("key", "new")).await;
    // openraft may reply to a write before it publishes the new commit index.
    until("the leader reports an entry that the transferee lacks", || {
        let metrics = leader.status().metrics();
        metrics.local_committed > metrics.replication.as_ref().and_then(|all| all[&transferee])
    })
    .await;

    // The transferee counts as unresponsive instead if its last acknowledgement is already too old.
    let refused = leader.members().transfer_to(transferee, Instant::now() + VOTER_ACKED_WITHIN).await;
    assert!(matches!(refused, Err(ChangeError::Lagging(_) | ChangeError::Unresponsive(_))), "{refused:?}");
    assert!(rig.filter(transferee).seen(wire::TRANSFER).is_empty());
    soon(propose(&leader, set("key", "still writable"))).await.unwrap();

    rig.filter(transferee).drop_if(|_| false);
    rig.converged(&VOTERS).await;
    leader.members().transfer_to(transferee, Instant::now() + LONG).await.unwrap();
}
