//! Tests of quiescence. They drive the periodic checks and keepalives that a node would run.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use quorate_base::NodeId;
use quorate_base::codec::{put_option, put_u64};
use quorate_net::transport::Lane;
use raft_store::messages;
use raft_store::types::{TypeConfig, Vote};
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::LeadershipProof;
use crate::limits::{HEALTHY_WITHIN, VOTER_ACKED_WITHIN};
use crate::replication::wire;
use crate::replication::wire::AppendHeader;

/// Longer than an awake leader may be silent: a lease plus the longest election timeout.
const WHILE: Duration = Duration::from_millis(900);

/// Runs the quiescence check on each of `nodes`, and delivers the resulting keepalives.
fn run_checks(rig: &TestGroup, nodes: &[NodeId]) {
    let alive: BTreeSet<NodeId> = nodes.iter().copied().collect();
    for &node in nodes {
        let Some(quiesced) = rig.at(node).check_quiescence(&alive, false) else { continue };
        for &other in quiesced.with.iter() {
            if !rig.at(other).keepalive(node, quiesced.term, None) {
                rig.at(node).wake();
            }
        }
    }
}

/// Runs checks until the group is quiesced on all `nodes`.
async fn quiesce(rig: &TestGroup, nodes: &[NodeId]) {
    let is_quiesced = || {
        run_checks(rig, nodes);
        nodes.iter().all(|&node| rig.at(node).is_quiesced())
    };
    until("the group is quiesced", is_quiesced).await;
}

/// Keeps running checks for `time`.
async fn run_checks_for(rig: &TestGroup, nodes: &[NodeId], time: Duration) {
    let checking = async {
        loop {
            run_checks(rig, nodes);
            pass(POLL).await;
        }
    };
    let _ = tokio::time::timeout(time, checking).await;
}

fn appends(rig: &TestGroup) -> usize {
    VOTERS.iter().map(|&node| rig.filter(node).seen(wire::APPEND).len()).sum()
}

fn term(rig: &TestGroup, node: NodeId) -> u64 {
    rig.at(node).metrics().current_term
}

/// Returns a quiesced group of three voters with one write, and its leader.
async fn quiesced_group() -> (TestGroup, NodeId) {
    let rig = TestGroup::three().await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    quiesce(&rig, &VOTERS).await;
    (rig, leader)
}

/// The follower may have missed earlier commits, and learns of them only from an awake leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_read_wakes_the_group() {
    let (rig, leader) = quiesced_group().await;
    let follower = rig.at(rig.others(&[leader])[0]).follows(leader).await.expect("it follows");
    soon(rig.at(leader).read(&one_key("key"), LeadershipProof::Follower(follower))).await.unwrap();
    assert!(!rig.at(leader).is_quiesced());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn quiesced_group_sends_nothing_and_keeps_its_leader() {
    let (rig, leader) = quiesced_group().await;
    let (sent, in_term) = (appends(&rig), term(&rig, leader));
    run_checks_for(&rig, &VOTERS, WHILE).await;
    assert_eq!(appends(&rig), sent);
    assert_eq!(VOTERS.map(|node| (term(&rig, node), rig.at(node).leader())), [(in_term, Some(leader)); 3]);
}

/// The other replicas would reject the pre-votes, so an unchanged term does not show this.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn quiesced_followers_do_not_campaign() {
    let (rig, _) = quiesced_group().await;
    let vote_requests = || {
        VOTERS
            .map(|node| rig.filter(node).seen(wire::PRE_VOTE).len() + rig.filter(node).seen(wire::VOTE).len())
    };
    let before = vote_requests();
    run_checks_for(&rig, &VOTERS, WHILE).await;
    assert_eq!(vote_requests(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn request_wakes_all_replicas_with_a_healthy_leader() {
    let (rig, leader) = quiesced_group().await;
    run_checks_for(&rig, &VOTERS, VOTER_ACKED_WITHIN).await;
    let healthy = || rig.at(leader).replication_status().unwrap().healthy;
    assert_eq!(healthy(), 3, "quiesced time must not count as silence");
    propose(&rig.at(leader), set("key", "new")).await.unwrap();
    assert_eq!(healthy(), 3, "nor is it once the group woke");
    until("all are awake", || VOTERS.iter().all(|&node| !rig.at(node).is_quiesced())).await;
    read(&rig.at(leader), "key", true).await.unwrap();
    quiesce(&rig, &VOTERS).await;
    read(&rig.at(leader), "key", false).await.unwrap();
    assert!(!rig.at(leader).is_quiesced());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn awake_follower_does_not_depose_a_quiesced_leader() {
    let (rig, leader) = quiesced_group().await;
    let in_term = term(&rig, leader);
    let [awake, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.at(awake).leadership.quiescence.wake(&rig.at(awake).raft);
    let sent_pre_vote = || !rig.filter(other).seen(wire::PRE_VOTE).is_empty();
    let step = || {
        rig.at(other).keepalive(leader, in_term, None);
        sent_pre_vote()
    };
    until("it sends pre-votes", step).await;
    until("the leader wakes the group", || !rig.at(leader).is_quiesced()).await;
    quiesce(&rig, &VOTERS).await;
    assert_eq!(VOTERS.map(|node| term(&rig, node)), [in_term; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_is_replaced_when_keepalives_stop() {
    let (rig, old) = quiesced_group().await;
    let others = rig.others(&[old]);
    // Its node is alive but no longer leads, as after a quick restart.
    rig.filter(old).drop_if(|_| true);
    let succeeded = || {
        others
            .iter()
            .for_each(|&node| drop(rig.at(node).check_quiescence(&others.iter().copied().collect(), false)));
        others.iter().any(|&node| rig.at(node).leads())
    };
    until("another one leads", succeeded).await;
    rig.write(&others, set("key", "new")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn quiesces_without_an_offline_node_and_wakes_on_its_return() {
    let rig = TestGroup::three().await;
    let leader = rig.leader().await;
    let others = rig.others(&[leader]);
    rig.isolate(others[0]);
    let here = [leader, others[1]];
    rig.write(&here, set("key", "new")).await;
    quiesce(&rig, &here).await;
    run_checks_for(&rig, &here, WHILE).await;
    assert!(rig.at(leader).is_quiesced() && !rig.at(others[0]).is_quiesced());
    assert_eq!(rig.at(leader).replication_status().unwrap().healthy, 2);
    rig.heal();
    run_checks(&rig, &VOTERS);
    assert!(!rig.at(leader).is_quiesced());
    rig.converged(&VOTERS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_without_a_majority_does_not_quiesce() {
    let rig = TestGroup::three().await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    run_checks_for(&rig, &[leader], WHILE).await;
    assert!(!rig.at(leader).is_quiesced());
}

/// Found by `cluster-tests nemesis`: the old leader's last heartbeats were delayed by packet loss, and
/// arrived after the group had quiesced under the new leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn late_heartbeat_of_a_deposed_leader_is_ignored() {
    let rig = TestGroup::three().await;
    let old = rig.leader().await;
    let [leader, other] = rig.others(&[old])[..] else { panic!("three nodes") };
    let vote: Vote = rig.at(old).metrics().vote;
    rig.at(old).transfer_to(leader, Instant::now() + LONG).await.unwrap();
    quiesce(&rig, &VOTERS).await;
    let late: AppendEntriesRequest<TypeConfig> =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    let body = wire::body(GROUP, |out| {
        AppendHeader::default().put(out);
        messages::put_append(out, &late);
    });
    rig.transport(old).call(other, Lane::Control, wire::APPEND, body, LONG).await.unwrap();
    run_checks_for(&rig, &VOTERS, WHILE).await;
    assert_eq!(rig.at(other).leader(), Some(leader));
    assert!(rig.at(other).caught_up_within(0));
}

/// Its election timer has expired after a long quiescence, so it would campaign against the transferee.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn transfer_to_another_voter_does_not_wake_a_follower() {
    let (rig, leader) = quiesced_group().await;
    let [transferee, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    let vote: Vote = rig.at(leader).metrics().vote;
    let last = rig.last_log(leader).await;
    let transfer = wire::body(GROUP, |out| {
        messages::put_vote(out, &vote);
        put_u64(out, transferee);
        put_option(out, last.as_ref(), messages::put_log_id);
    });
    rig.transport(leader).call(other, Lane::Control, wire::TRANSFER, transfer, LONG).await.unwrap();
    assert!(rig.at(other).is_quiesced());
}

/// Acknowledgements from an earlier quiescence, leader or configuration say nothing about the current one.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn quiesced_group_knows_its_leader_after_every_change() {
    let (rig, old) = quiesced_group().await;
    let others = rig.others(&[old]);
    let new = others[0];
    run_checks_for(&rig, &VOTERS, HEALTHY_WITHIN).await;
    rig.at(old).transfer_to(new, Instant::now() + LONG).await.unwrap();
    quiesce(&rig, &VOTERS).await;
    run_checks_for(&rig, &VOTERS, HEALTHY_WITHIN + POLL).await;
    assert_eq!(VOTERS.map(|node| rig.at(node).leader()), [Some(new); 3]);
    rig.at(new).remove_voter(old).await.unwrap();
    quiesce(&rig, &others).await;
    run_checks_for(&rig, &others, HEALTHY_WITHIN + POLL).await;
    assert_eq!([rig.at(new).leader(), rig.at(others[1]).leader()], [Some(new); 2]);
}
