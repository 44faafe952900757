//! Groups at rest. Who looks at them and vouches for them is played here, as `node::vouching` does it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use quorate_base::NodeId;
use quorate_base::codec::{put_option, put_u64};
use raft_store::types::{TypeConfig, Vote};
use raft_store::messages;
use tokio::time::Instant;

use crate::Proof;
use crate::replication::wire;
use crate::replication::wire::AppendFlags;
use super::harness::*;
use super::helpers::*;
use quorate_common::limits::{HEALTHY_WITHIN, VOTER_ACKED_WITHIN};
use quorate_net::transport::Lane;

/// Longer than a leader may be silent that does not rest: a lease and the longest election timeout.
const WHILE: Duration = Duration::from_millis(900);

/// Has every one of `nodes` look at its replica, and vouch for it if it leads it at rest.
fn look(rig: &Rig, nodes: &[NodeId]) {
    let living: BTreeSet<NodeId> = nodes.iter().copied().collect();
    for &node in nodes {
        let Some(resting) = rig.at(node).look(&living, false) else { continue };
        for &other in resting.with.iter() {
            if !rig.at(other).keepalive(node, resting.term) {
                rig.at(node).disturb();
            }
        }
    }
}

/// Looks until the group rests at all `nodes`.
async fn rest(rig: &Rig, nodes: &[NodeId]) {
    let rests = || {
        look(rig, nodes);
        nodes.iter().all(|&node| rig.at(node).rests())
    };
    until("the group rests", rests).await;
}

/// Goes on looking for a time.
async fn rest_for(rig: &Rig, nodes: &[NodeId], time: Duration) {
    let looking = async {
        loop {
            look(rig, nodes);
            pass(POLL).await;
        }
    };
    let _ = tokio::time::timeout(time, looking).await;
}

fn appends(rig: &Rig) -> usize {
    VOTERS.iter().map(|&node| rig.gate(node).seen(wire::APPEND).len()).sum()
}

fn term(rig: &Rig, node: NodeId) -> u64 {
    rig.at(node).metrics().current_term
}

/// Three voters that have written something and rest, and their leader.
async fn rested() -> (Rig, NodeId) {
    let rig = Rig::three().await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rest(&rig, &VOTERS).await;
    (rig, leader)
}

/// Who asks may have missed what was committed before, and hears of it only from a leader that does not rest.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_read_that_a_follower_sends_on_wakes_the_group() {
    let (rig, leader) = rested().await;
    let follower = rig.at(rig.others(&[leader])[0]).follows(leader).await.expect("it follows");
    soon(rig.at(leader).read(&one_key("key"), Proof::Follower(follower))).await.unwrap();
    assert!(!rig.at(leader).rests());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_group_at_rest_sends_nothing_and_keeps_its_leader() {
    let (rig, leader) = rested().await;
    let (sent, in_term) = (appends(&rig), term(&rig, leader));
    rest_for(&rig, &VOTERS, WHILE).await;
    assert_eq!(appends(&rig), sent);
    assert_eq!(VOTERS.map(|node| (term(&rig, node), rig.at(node).leader())), [(in_term, Some(leader)); 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_request_wakes_it_everywhere_and_finds_its_leader_confirmed() {
    let (rig, leader) = rested().await;
    rest_for(&rig, &VOTERS, VOTER_ACKED_WITHIN).await;
    let healthy = || rig.at(leader).standing().unwrap().healthy;
    assert_eq!(healthy(), 3, "time at rest is no silence");
    propose(&rig.at(leader), set("key", "new")).await.unwrap();
    assert_eq!(healthy(), 3, "nor is it once the group woke");
    until("all are awake", || VOTERS.iter().all(|&node| !rig.at(node).rests())).await;
    read(&rig.at(leader), "key", true).await.unwrap();
    rest(&rig, &VOTERS).await;
    read(&rig.at(leader), "key", false).await.unwrap();
    assert!(!rig.at(leader).rests());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn who_missed_that_the_group_rests_deposes_nobody() {
    let (rig, leader) = rested().await;
    let in_term = term(&rig, leader);
    let [awake, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.at(awake).leadership.rest.wake(&rig.at(awake).raft);
    let asked = || !rig.gate(other).seen(wire::PRE_VOTE).is_empty();
    let looked = || {
        rig.at(other).keepalive(leader, in_term);
        asked()
    };
    until("it asks for votes", looked).await;
    until("its leader hears of it and wakes the group", || !rig.at(leader).rests()).await;
    rest(&rig, &VOTERS).await;
    assert_eq!(VOTERS.map(|node| term(&rig, node)), [in_term; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_for_whom_nobody_vouches_any_more_is_succeeded() {
    let (rig, old) = rested().await;
    let others = rig.others(&[old]);
    // Its node lives and is heard, but it leads nothing any more, as after a quick restart.
    rig.gate(old).refuse(|_| true);
    let succeeded = || {
        others.iter().for_each(|&node| drop(rig.at(node).look(&others.iter().copied().collect(), false)));
        others.iter().any(|&node| rig.at(node).leads())
    };
    until("another one leads", succeeded).await;
    rig.write(&others, set("key", "new")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn it_rests_without_a_node_that_is_away_and_wakes_when_that_returns() {
    let rig = Rig::three().await;
    let leader = rig.leader().await;
    let others = rig.others(&[leader]);
    rig.isolate(others[0]);
    let here = [leader, others[1]];
    rig.write(&here, set("key", "new")).await;
    rest(&rig, &here).await;
    rest_for(&rig, &here, WHILE).await;
    assert!(rig.at(leader).rests() && !rig.at(others[0]).rests());
    assert_eq!(rig.at(leader).standing().unwrap().healthy, 2);
    rig.heal();
    look(&rig, &VOTERS);
    assert!(!rig.at(leader).rests());
    rig.converged(&VOTERS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_leader_without_a_majority_does_not_rest() {
    let rig = Rig::three().await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    rest_for(&rig, &[leader], WHILE).await;
    assert!(!rig.at(leader).rests());
}

/// Found by `cluster-tests nemesis`: the old leader's last heartbeats waited in a connection that lost packets, and came
/// when the group rested under the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_late_heartbeat_of_a_deposed_leader_hides_the_one_there_is_from_nobody() {
    let rig = Rig::three().await;
    let old = rig.leader().await;
    let [leader, other] = rig.others(&[old])[..] else { panic!("three nodes") };
    let vote: Vote = rig.at(old).metrics().vote;
    rig.at(old).transfer_to(leader, Instant::now() + LONG).await.unwrap();
    rest(&rig, &VOTERS).await;
    let late: AppendEntriesRequest<TypeConfig> =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    let body = wire::body(GROUP, |out| {
        AppendFlags::default().put(out);
        messages::put_append(out, &late);
    });
    rig.transport(old).call(other, Lane::Control, wire::APPEND, body, LONG).await.unwrap();
    rest_for(&rig, &VOTERS, WHILE).await;
    assert_eq!(rig.at(other).leader(), Some(leader));
    assert!(rig.at(other).caught_up_within(0));
}

/// Its election timer is over after a long rest, so that it would stand against the heir.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn who_hears_of_a_hand_over_to_another_voter_rests_on() {
    let (rig, leader) = rested().await;
    let [heir, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    let vote: Vote = rig.at(leader).metrics().vote;
    let last = rig.last_log(leader).await;
    let hand_over = wire::body(GROUP, |out| {
        messages::put_vote(out, &vote);
        put_u64(out, heir);
        put_option(out, last.as_ref(), messages::put_log_id);
    });
    rig.transport(leader).call(other, Lane::Control, wire::TRANSFER, hand_over, LONG).await.unwrap();
    assert!(rig.at(other).rests());
}

/// Acknowledgements of an earlier rest, leader or configuration say nothing about this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn it_has_a_leader_at_rest_after_every_change() {
    let (rig, old) = rested().await;
    let others = rig.others(&[old]);
    let new = others[0];
    rest_for(&rig, &VOTERS, HEALTHY_WITHIN).await;
    rig.at(old).transfer_to(new, Instant::now() + LONG).await.unwrap();
    rest(&rig, &VOTERS).await;
    rest_for(&rig, &VOTERS, HEALTHY_WITHIN + POLL).await;
    assert_eq!(VOTERS.map(|node| rig.at(node).leader()), [Some(new); 3]);
    rig.at(new).remove_voter(old).await.unwrap();
    rest(&rig, &others).await;
    rest_for(&rig, &others, HEALTHY_WITHIN + POLL).await;
    assert_eq!([rig.at(new).leader(), rig.at(others[1]).leader()], [Some(new); 2]);
}
