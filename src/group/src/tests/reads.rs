//! Tests of linearizable reads: each needs a quorum, and waits until its read index is applied.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_primitives::NodeId;
use quorate_runtime::clock::boot_ms;
use tokio::time::Instant;

use super::harness::*;
use super::helpers::*;
use crate::{Follower, LeadershipProof, QueryResult, ReadIndexError, wire};

/// Long enough for an unexpected result to arrive.
const WHILE: Duration = Duration::from_millis(250);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn partitioned_leader_never_serves_a_stale_read() {
    let rig = TestGroup::three().await;
    let old = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.isolate(old);
    let others = rig.others(&[old]);
    let result = read(&rig.at(old), "key", false).await;
    assert!(result.is_err(), "served without a quorum: {result:?}");
    let new = rig.leader_of(&others).await;
    rig.write(&others, set("key", "new")).await;
    // The others have elected, so the old leader's lease is over.
    for lease in [true, false] {
        let result = read(&rig.at(old), "key", lease).await;
        assert!(result.is_err(), "lease {lease}: {result:?}");
    }
    assert_eq!(value(&rig.read(&others, "key").await).as_deref(), Some("new"));
    rig.heal();
    let up_to_date = || value(&rig.at(old).reads().read_stale(&one_key("key"))).as_deref() == Some("new");
    let ends = Instant::now() + WHILE;
    while Instant::now() < ends || !up_to_date() {
        assert!(Instant::now() < ends + LONG, "node {new}'s write never reached node {old}");
        for lease in [true, false] {
            if let Ok(lookups) = read(&rig.at(old), "key", lease).await {
                assert_eq!(value(&lookups).as_deref(), Some("new"), "lease {lease}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_rejects_linearizable_reads() {
    let rig = TestGroup::three().await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", 1)).await;
    for follower in rig.others(&[leader]) {
        for lease in [true, false] {
            let refused = read(&rig.at(follower), "key", lease).await;
            assert!(matches!(refused, Err(ReadIndexError::NotLeader(_))), "{refused:?}");
        }
    }
}

/// Executes a read for `node`, which follows the leader in `term`.
async fn read_for(
    rig: &TestGroup,
    leader: NodeId,
    node: NodeId,
    term: u64,
) -> Result<QueryResult, ReadIndexError> {
    soon(rig.at(leader).reads().read(
        &one_key("key"),
        LeadershipProof::Follower(Follower { node, term }),
        later(),
    ))
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn read_index_for_a_voter_needs_no_quorum_round() {
    let rig = TestGroup::start(4, with_lease(10_000)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "there")).await;
    rig.converged(&VOTERS).await;
    let follower = rig.others(&[leader, 4])[0];
    let term = rig.at(follower).reads().follows(leader).expect("it follows").term;

    // No quorum can confirm the leader any more. But the leader and one follower of its term are a
    // majority.
    for node in VOTERS {
        rig.filter(node).drop_if(|seen| {
            matches!(seen.service, wire::APPEND | wire::QUERY_VOTES | wire::VOTE | wire::POLL)
        });
    }

    // `fresh_at` is the time from which a replica measures its staleness.
    let fresh_at = rig.at(leader).reads.fresh_at.load(Ordering::Acquire);
    assert_eq!(value(&read_for(&rig, leader, follower, term).await.unwrap()).as_deref(), Some("there"));
    assert_eq!(
        rig.at(leader).reads.fresh_at.load(Ordering::Acquire),
        fresh_at,
        "the follower's confirmation may be stale"
    );

    // None of these confirms the leader: another term, node 4, which is no voter, or the leader itself.
    let other_proofs = [(follower, term - 1), (follower, term + 1), (4, term), (leader, term)];
    for (node, term) in other_proofs {
        let result = tokio::time::timeout(WHILE, read_for(&rig, leader, node, term)).await;
        assert!(!matches!(result, Ok(Ok(_))), "node {node} in term {term}: {result:?}");
    }
}

/// Either the leader or the follower may have helped to elect another leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn vote_for_another_candidate_voids_follower_confirmation() {
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    let [one, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    let term = rig.at(one).reads().follows(leader).expect("it follows").term;
    for node in VOTERS {
        rig.filter(node).drop_if(|seen| matches!(seen.service, wire::APPEND | wire::POLL));
    }
    rig.grant(one, other, term + 1).await;
    assert_eq!(rig.at(one).reads().follows(leader), None);
    rig.grant(leader, other, term + 1).await;
    let result = tokio::time::timeout(WHILE, read_for(&rig, leader, one, term)).await;
    assert!(!matches!(result, Ok(Ok(_))), "it has voted for node {other}: {result:?}");
}

/// The entry is committed, so a read that begins now covers it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_read_waits_until_its_index_is_applied() {
    for proof in ["lease", "quorum", "follower"] {
        let rig = TestGroup::three().await;
        let id = rig.leader().await;
        let leader = rig.at(id);
        rig.write(&VOTERS, set("key", "old")).await;
        let paused = Paused::at(&leader);
        let writer = leader.clone();
        let write = tokio::spawn(async move { propose(&writer, set("key", "new")).await });
        committed_unapplied(&leader).await;
        let leadership_proof = match proof {
            "lease" => LeadershipProof::Lease,
            "quorum" => LeadershipProof::Quorum,
            _ => LeadershipProof::Follower(
                rig.at(rig.others(&[id])[0]).reads().follows(id).expect("it follows"),
            ),
        };
        let reader = leader.clone();
        let mut reading = tokio::spawn(async move {
            soon(reader.reads().read(&one_key("key"), leadership_proof, later())).await
        });
        let early = tokio::time::timeout(WHILE, &mut reading).await;
        assert!(early.is_err(), "served before its index was applied: {early:?}");
        drop(paused);
        let result = soon(reading).await.unwrap();
        // Leadership may be lost on a slow machine, but a successful read must be correct.
        if let Ok(lookups) = &result {
            assert_eq!(value(lookups).as_deref(), Some("new"), "{proof}");
        }
        soon(write).await.unwrap().ok();
    }
}

/// The transferee's log has an acknowledged write that it has not applied yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_leader_applies_earlier_entries_before_serving_reads() {
    for lease in [false, true] {
        let rig = TestGroup::three().await;
        let old = rig.leader().await;
        let transferee = rig.others(&[old])[0];
        rig.write(&VOTERS, set("key", "old")).await;
        rig.converged(&VOTERS).await;
        let paused = Paused::at(&rig.at(transferee));
        rig.write(&[old], set("key", "new")).await;
        rig.at(old).members().transfer_to(transferee, Instant::now() + LONG).await.unwrap();
        until("the transferee leads", || rig.at(transferee).leads()).await;
        let reader = rig.at(transferee);
        let mut reading = tokio::spawn(async move { read(&reader, "key", lease).await });
        let early = tokio::time::timeout(WHILE, &mut reading).await;
        assert!(!matches!(early, Ok(Ok(Ok(_)))), "served from an old map: {early:?}");
        drop(paused);
        if early.is_err()
            && let Ok(lookups) = soon(reading).await.unwrap()
        {
            assert_eq!(value(&lookups).as_deref(), Some("new"), "lease {lease}");
        }
    }
}

/// The staleness that a replica reports depends on this.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_replica_is_caught_up_only_once_it_has_applied_the_index() {
    let rig = TestGroup::three().await;
    let leader = rig.leader().await;
    let behind = rig.others(&[leader])[0];
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    rig.isolate(behind);
    rig.write(&rig.others(&[behind]), set("key", "new")).await;
    let started_ms = boot_ms();
    let index =
        soon(rig.at(rig.leader_of(&rig.others(&[behind])).await).reads().read_index(LeadershipProof::Quorum))
            .await
            .unwrap();
    let replica = rig.at(behind);
    let early = tokio::time::timeout(WHILE, replica.reads().caught_up(index, started_ms)).await;
    assert!(early.is_err(), "it cannot have received the write: {early:?}");
    assert_eq!(replica.reads().staleness(), None, "nothing has confirmed it yet");
    rig.heal();
    soon(replica.reads().caught_up(index, started_ms)).await.unwrap();
    assert_eq!(value(&replica.reads().read_stale(&one_key("key"))).as_deref(), Some("new"));
    let staleness_ms = replica.reads().staleness().expect("a round has confirmed it").as_millis() as u64;
    assert!(
        staleness_ms <= boot_ms().ms_since(started_ms) + 1,
        "{staleness_ms} ms is more than has passed since the round began"
    );
}

/// Heartbeats get no response here, so a read that waited for one in flight would never be served.
#[tokio::test]
async fn concurrent_reads_share_one_round_trip_to_each_voter() {
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "there")).await;
    rig.converged(&VOTERS).await;
    let [one, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    rig.filter(one).drop_if(|seen| seen.service == wire::APPEND);
    rig.filter(other).drop_if(|_| true);
    let group = rig.at(leader);
    let query = one_key("key");
    let deadline = later();
    let reads = (0..20).map(|_| group.reads().read(&query, LeadershipProof::Quorum, deadline));
    for found in soon(join_all(reads)).await {
        assert_eq!(value(&found.unwrap()).as_deref(), Some("there"));
    }

    // A leader confirms its leadership for reads by querying the current votes of the voters.
    assert_eq!(rig.filter(one).seen(wire::QUERY_VOTES).len(), 1);
}

#[tokio::test]
async fn round_fails_if_the_voters_follow_another_leader() {
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    let [one, other] = rig.others(&[leader])[..] else { panic!("three nodes") };
    let term = rig.at(one).reads().follows(leader).expect("it follows").term;
    for node in VOTERS {
        rig.filter(node).drop_if(|seen| matches!(seen.service, wire::APPEND | wire::POLL));
    }
    rig.grant(one, other, term + 1).await;
    assert!(read(&rig.at(leader), "key", false).await.is_ok(), "one follower makes a majority");
    rig.grant(other, one, term + 2).await;
    let result = read(&rig.at(leader), "key", false).await;
    assert!(matches!(result, Err(ReadIndexError::NoQuorum(_))), "{result:?}");
}

/// Returns a group in which every replica has "key", its leader and its followers.
async fn converged_group(nodes: u64) -> (TestGroup, NodeId, [NodeId; 2]) {
    let rig = TestGroup::start(nodes, with_lease(10_000)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    let followers = rig.others(&[leader, 4]).try_into().expect("three voters");
    (rig, leader, followers)
}

#[tokio::test]
async fn candidate_no_longer_confirms_its_leader() {
    let (rig, leader, [candidate, _]) = converged_group(3).await;
    for node in VOTERS {
        rig.filter(node).drop_if(|_| true);
    }
    let replica = rig.at(candidate);
    assert!(replica.reads().follows(leader).is_some());
    replica.inbound.election.campaign_if_unchanged(replica.status().metrics().vote).await.unwrap();
    until("it has asked for a vote", || !rig.filter(leader).seen(wire::VOTE).is_empty()).await;
    assert_eq!(replica.reads().follows(leader), None);
}

#[tokio::test]
async fn replica_confirms_its_leader_only_while_it_is_open() {
    let (mut rig, leader, [one, other]) = converged_group(3).await;
    rig.restart(one).await;
    rig.at(other).shutdown().await;
    assert!(read(&rig.at(leader), "key", false).await.is_ok(), "the stored vote is published");
    rig.at(one).shutdown().await;
    let result = read(&rig.at(leader), "key", false).await;
    assert!(matches!(result, Err(ReadIndexError::NoQuorum(_))), "{result:?}");
}

#[tokio::test]
async fn lagging_metrics_do_not_hide_a_membership_change() {
    let (rig, leader, _) = converged_group(4).await;
    let replica = rig.at(leader);

    // Metrics that are kept from before the change stand for metrics that lag.
    let lagging = replica.status().metrics();
    assert!(replica.reads().view_from(&lagging, lagging.vote.leader_id).is_some());
    soon(replica.members().add_learner(4)).await.unwrap();
    assert!(replica.reads().view_from(&lagging, lagging.vote.leader_id).is_none());
    assert!(read(&replica, "key", false).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lagging_metrics_do_not_hide_what_a_follower_has_applied() {
    let (rig, leader, [follower, _]) = converged_group(3).await;
    let replica = rig.at(leader);
    let lagging = replica.status().metrics();
    let paused = Paused::at(&replica);
    let writer = replica.clone();
    let write = tokio::spawn(async move { propose(&writer, set("key", "new")).await });
    let at_follower = || value(&rig.at(follower).reads().read_stale(&one_key("key")));
    until("the follower has applied the write", || at_follower().as_deref() == Some("new")).await;
    let view = replica.reads().view_from(&lagging, lagging.vote.leader_id).unwrap();
    assert!(Some(view.index) >= rig.at(follower).leadership.progress.index());
    drop(paused);
    soon(write).await.unwrap().unwrap();
}
