//! Tests of the vote hold-off: for one lease after a restart, a voter neither votes nor campaigns.

use std::time::Duration;

use openraft::raft::{VoteRequest, VoteResponse};
use quorate_primitives::NodeId;
use quorate_transport::peer::{Lane, Service};
use raft_store::messages;
use raft_store::types::{TypeConfig, Vote};
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::{settings, wire};

/// Returns a vote request with a newer term than any node, and the longest log.
async fn vote_request(rig: &TestGroup, candidate: NodeId, terms_ahead: u64) -> VoteRequest<TypeConfig> {
    let metrics = rig.others(&[]).into_iter().map(|node| rig.at(node).status().metrics());
    let newest = metrics.max_by_key(|metrics| metrics.current_term).unwrap();
    let mut last = None;
    for node in rig.others(&[]) {
        last = last.max(rig.last_log(node).await);
    }
    VoteRequest::new(Vote::new(newest.current_term + terms_ahead, candidate), last)
}

async fn request_vote(
    rig: &TestGroup,
    voter: NodeId,
    service: Service,
    request: &VoteRequest<TypeConfig>,
) -> VoteResponse<TypeConfig> {
    let candidate = request.vote.leader_id.node_id;
    let body = wire::body(GROUP, |out| messages::put_vote_request(out, request));
    let response = rig.transport(candidate).call(voter, Lane::Control, service, body, LONG).await.unwrap();
    wire::decode(response, messages::vote_response).unwrap()
}

/// Restarts a follower that can reach only the other follower, which acts as the candidate.
async fn restarted_alone() -> (TestGroup, NodeId, NodeId, Instant) {
    let mut rig = TestGroup::start(3, with_lease(800)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    let [voter, candidate] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.cut(leader, voter);
    let restarted_at = rig.restart(voter).await;
    (rig, voter, candidate, restarted_at)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_restarted_voter_grants_no_vote_for_one_lease() {
    for service in [wire::VOTE, wire::PRE_VOTE] {
        let (rig, voter, candidate, restarted_at) = restarted_alone().await;
        let refused = request_vote(&rig, voter, service, &vote_request(&rig, candidate, 1).await).await;
        assert!(!refused.vote_granted, "{refused:?}");
        let granted = soon(async {
            while !request_vote(&rig, voter, service, &vote_request(&rig, candidate, 1).await)
                .await
                .vote_granted
            {
                pass(Duration::from_millis(5)).await;
            }
            Instant::now()
        });
        let after = granted.await - restarted_at;
        assert!(after >= rig.lease(), "service {service} granted {after:?} after the start");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_vote_for_a_leadership_transfer_is_granted_at_once() {
    let (rig, voter, candidate, restarted_at) = restarted_alone().await;
    let mut request = vote_request(&rig, candidate, 1).await;
    request.leadership_transfer_from = Some(rig.at(voter).status().metrics().vote);
    let response = request_vote(&rig, voter, wire::VOTE, &request).await;
    let after = restarted_at.elapsed();
    assert!(response.vote_granted, "{response:?}");
    assert!(after < rig.lease(), "the test ran too slowly to be conclusive: {after:?}");
}

/// The minimum election timeout is a tenth of the lease, so without the hold-off the voter would campaign
/// early.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restarted_voter_does_not_campaign_for_one_lease() {
    let mut rig = TestGroup::start(3, settings(20, 60, 600)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    let voter = rig.others(&[leader])[0];
    // The voter can send, but receives nothing.
    rig.filter(voter).drop_if(|_| true);
    let restarted_at = rig.restart(voter).await;
    let witness = rig.filter(leader);
    let vote_requests = || {
        let mut seen = [witness.seen(wire::PRE_VOTE), witness.seen(wire::VOTE)].concat();
        seen.retain(|seen| seen.from == voter && seen.at > restarted_at);
        seen
    };
    until("it campaigns", || !vote_requests().is_empty()).await;
    let first = vote_requests().iter().map(|seen| seen.at).min().unwrap();
    assert!(first >= restarted_at + rig.lease(), "it campaigned {:?} after the start", first - restarted_at);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_restarted_voter_remembers_its_vote() {
    let mut rig = TestGroup::three().await;
    let leader = rig.leader().await;
    let [voter, rival] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.write(&VOTERS, set("key", 1)).await;
    rig.converged(&VOTERS).await;
    rig.cut(leader, voter);
    let later = vote_request(&rig, rival, 5).await;
    soon(async {
        while !request_vote(&rig, voter, wire::VOTE, &later).await.vote_granted {
            pass(Duration::from_millis(5)).await;
        }
    })
    .await;
    rig.cut(voter, rival);
    let voted = rig.at(voter).status().metrics().vote;
    let restarted_at = rig.restart(voter).await;
    until("it knows its vote again", || rig.at(voter).status().metrics().vote >= voted).await;

    // Wait out the hold-off, so that only the stored vote can cause the refusal.
    tokio::time::sleep_until(restarted_at + rig.lease()).await;
    rig.join(voter, rival);
    let older = Vote::new(later.vote.leader_id.term - 1, rival);
    let other = VoteRequest::new(older, later.last_log_id);
    let response = request_vote(&rig, voter, wire::VOTE, &other).await;
    assert!(!response.vote_granted, "it voted in a term behind its own: {response:?}");
}
