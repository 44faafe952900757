//! Tests of fast failover. A partition here refuses connections, like a dead process, while the leader is
//! still alive, so the failure detector is wrong.

use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use quorate_primitives::NodeId;
use quorate_primitives::codec::put_value;
use quorate_transport::peer::Lane;
use raft_store::messages;
use raft_store::types::{TypeConfig, Vote};
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::wire;
use crate::wire::AppendHeader;

/// Far longer than a fast failover, and than any of these tests may take.
const LONG_LEASE: u64 = 10_000;
/// Long enough for an unexpected event to happen.
const WHILE: Duration = Duration::from_millis(400);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn failover_does_not_wait_for_an_unrequested_lease() {
    let rig = TestGroup::start(3, with_lease(LONG_LEASE)).await;
    let old = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    let others = rig.others(&[old]);
    rig.isolate(old);
    let cut = Instant::now();
    rig.leader_of(&others).await;
    assert!(cut.elapsed() < rig.lease() / 2, "it took {:?}", cut.elapsed());
    rig.write(&others, set("key", "new")).await;
    let by_lease =
        tokio::time::timeout(WHILE, rig.at(old).reads().read(&one_key("key"), proof(true), later())).await;
    assert!(!matches!(by_lease, Ok(Ok(_))), "a deposed leader served a read: {by_lease:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn failover_waits_for_a_promised_lease() {
    let rig = TestGroup::start(3, with_lease(1500)).await;
    let old = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    let requested_at = Instant::now();

    // Followers promise a lease only when the leader requests one, which this lease read makes it do.
    read(&rig.at(old), "key", true).await.unwrap();
    rig.isolate(old);
    rig.leader_of(&rig.others(&[old])).await;
    let elected = requested_at.elapsed();
    assert!(elected >= rig.lease(), "elected {elected:?} after a lease was requested");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn single_voter_cannot_depose_the_leader() {
    let rig = TestGroup::start(3, with_lease(LONG_LEASE)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    let term = rig.at(leader).status().metrics().current_term;
    let [one, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.cut(leader, one);
    let gone = || rig.transport(one).health(leader).is_some_and(|health| health.is_gone());
    until("one of them sees it gone", gone).await;
    pass(WHILE).await;
    let terms = [leader, one, other].map(|node| rig.at(node).status().metrics().current_term);
    assert_eq!(terms, [term; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn voter_does_not_campaign_after_its_vote_changed() {
    let rig = TestGroup::start(3, with_lease(LONG_LEASE)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    let [voter, candidate] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.cut(leader, voter);
    let group = rig.at(voter);
    let election = &group.inbound.election;
    until("it sees the leader gone", || election.lost_leader().is_some()).await;
    let lost_leader = election.lost_leader().unwrap();
    let term = lost_leader.vote.leader_id.term + 1;
    rig.grant(voter, candidate, term).await;
    election.campaign_if_unchanged(lost_leader.vote).await.unwrap();
    let vote = group.leadership.raft.with_raft_state(|state| *state.vote_ref()).await.unwrap();
    assert_eq!(vote, Vote::new(term, candidate));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn voters_retry_after_a_failed_campaign() {
    let rig = TestGroup::start(3, with_lease(LONG_LEASE)).await;
    let old = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    let voters = rig.others(&[old]);
    let follows = |voter: &NodeId| rig.at(*voter).inbound.election.seen().lost_leader().is_some();
    assert!(voters.iter().all(follows), "they follow their leader");
    let term = rig.at(old).status().metrics().current_term + 1;

    // The voters grant their votes in a campaign that was never started, so this term gets no leader.
    for voter in &voters {
        rig.grant(*voter, voters[0], term).await;
    }
    // A campaign times out only after the voter has noticed it, and openraft's metrics lag.
    let has_noticed = |voter: &NodeId| {
        let lost_leader = rig.at(*voter).inbound.election.seen().lost_leader();
        lost_leader.is_some_and(|lost_leader| lost_leader.vote.leader_id.term == term)
    };
    until("they notice the campaign", || voters.iter().all(has_noticed)).await;
    rig.isolate(old);
    let cut = Instant::now();
    rig.leader_of(&voters).await;
    assert!(cut.elapsed() < rig.lease() / 4, "it took {:?}", cut.elapsed());
    rig.write(&voters, set("key", "new")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn own_campaign_does_not_override_leases() {
    let rig = TestGroup::start(3, with_lease(LONG_LEASE)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    let [one, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.cut(leader, one);
    let group = rig.at(one);
    let election = &group.inbound.election;
    until("it sees the leader gone", || election.lost_leader().is_some()).await;

    // This lease read makes `other` promise a lease to the leader.
    read(&rig.at(leader), "key", true).await.unwrap();
    let before = rig.at(other).status().metrics().vote;
    election.campaign(election.lost_leader().unwrap()).await;
    assert_eq!(rig.at(one).status().metrics().vote, Vote::new(before.leader_id.term + 1, one));
    pass(WHILE).await;
    assert_eq!(rig.at(other).status().metrics().vote, before, "a lease was promised");
}

/// Found by `cluster-tests nemesis`: packet loss delayed the old leader's last heartbeats until after the
/// election.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn late_heartbeat_of_a_deposed_leader_is_ignored() {
    let rig = TestGroup::three().await;
    let old = rig.leader().await;
    let [leader, other] = rig.others(&[old])[..] else { panic!("three nodes") };
    let vote: Vote = rig.at(old).status().metrics().vote;
    rig.at(old).members().transfer_to(leader, Instant::now() + LONG).await.unwrap();

    // `silence_of` is `Some` only for the node that the replica regards as its leader.
    until("the third voter follows", || rig.at(other).inbound.silence_of(leader).is_some()).await;
    let late: AppendEntriesRequest<TypeConfig> =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    let body = wire::body(GROUP, |out| {
        put_value(out, &AppendHeader::default());
        messages::put_append(out, &late);
    });
    rig.transport(old).call(other, Lane::Control, wire::APPEND, body, LONG).await.unwrap();
    assert_eq!(rig.at(other).inbound.silence_of(old), None);
    assert!(rig.at(other).inbound.silence_of(leader).is_some());
}

/// A term that was not stored would decrease again at a restart, as nemesis seed 7924180462702695834
/// showed.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_vote_that_was_not_stored_is_not_reported() {
    let rig = TestGroup::three().await;
    let follower = rig.others(&[rig.leader().await])[0];
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    rig.isolate(follower);

    // With its log closed, the replica cannot store the vote in the heartbeat below.
    rig.log(follower).close().unwrap();
    let replica = rig.at(follower);
    let unstored = replica.status().metrics().current_term + 100;
    let vote = Vote::new_committed(unstored, rig.others(&[follower])[0]);
    let heartbeat =
        AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries: Vec::new() };
    assert!(replica.leadership.raft.append_entries(heartbeat).await.is_err());
    until("its replica has stopped", || replica.status().metrics().running_state.is_err()).await;
    let summary = replica.status().summary();
    assert!(summary.term < Some(unstored) && summary.leader.is_none(), "{summary:?}");
}

/// A node that is still loading other groups would be a leader to which no request can be forwarded.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replica_does_not_campaign_before_its_node_serves() {
    let mut rig = TestGroup::three().await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    let [starting, witness] = rig.others(&[leader])[..] else { panic!("three nodes") };

    // The starting replica receives nothing even once it serves, so it always has a reason to campaign.
    rig.filter(starting).drop_if(|_| true);
    rig.restart_without_serving(starting).await;
    let restarted_at = Instant::now();
    let requests = |service| {
        let seen = rig.filter(witness).seen(service);
        seen.iter().filter(|seen| seen.from == starting && seen.at > restarted_at).count()
    };

    // A refused connection shows that the leader is down, which starts a fast failover too.
    rig.cut(starting, leader);
    let body = wire::body(GROUP, |_| {});
    rig.transport(starting).call(leader, Lane::Control, wire::MAY_LEAD, body, LONG).await.unwrap_err();

    pass(4 * rig.lease()).await;
    assert_eq!([wire::POLL, wire::PRE_VOTE, wire::VOTE].map(requests), [0, 0, 0]);

    rig.serve(starting);
    until("it campaigns in both ways", || requests(wire::POLL) > 0 && requests(wire::PRE_VOTE) > 0).await;
}
