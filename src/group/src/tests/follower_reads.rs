//! Tests of follower reads: the read index, and the reads that must go to the leader.

use std::sync::Arc;

use futures_util::FutureExt as _;
use quorate_primitives::NodeId;
use quorate_state::command::Expiry;
use quorate_state::map::Lookup;

use super::harness::*;
use super::helpers::*;
use crate::{Group, ReadIndex, ReadIndexRequest, wire};

/// Returns a group in which every replica has "key", its leader, and a follower.
async fn start() -> (TestGroup, NodeId, NodeId) {
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    let leader = rig.leader().await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    let follower = rig.others(&[leader])[0];
    (rig, leader, follower)
}

/// Requests a read index. A request can time out on a loaded machine.
async fn read_index(rig: &TestGroup, leader: NodeId, follower: NodeId) -> ReadIndex {
    soon(async {
        loop {
            let request = ReadIndexRequest::new(Some(rig.at(follower).reads()), leader, false);
            if let Some(read_index) = rig.at(leader).reads().serve_read_index(&request).await {
                return read_index;
            }
            pass(POLL).await;
        }
    })
    .await
}

fn has_new_value(replica: &Group) -> bool {
    value(&replica.reads().read_stale(&one_key("key"))).as_deref() == Some("new")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_applies_a_read_index_without_another_append() {
    let (rig, leader, follower) = start().await;
    let replica = rig.at(follower);
    let before = rig.at(leader).status().metrics().last_log_index;
    let has_entry = move |replica: &Group| replica.status().metrics().last_log_index > before;
    let watched = Arc::clone(&replica);

    // The follower gets the entry, but no later append that would report the commit.
    rig.filter(follower).drop_if(move |seen| seen.service == wire::APPEND && has_entry(&watched));
    rig.write(&[leader], set("key", "new")).await;
    until("the follower has the entry", || has_entry(&replica)).await;
    replica.reads().learn_commit(&read_index(&rig, leader, follower).await);
    until("the follower has applied the entry", || has_new_value(&replica)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_that_misses_a_read_index_lags_until_it_has_applied_it() {
    let (rig, leader, follower) = start().await;
    let replica = rig.at(follower);
    assert!(!replica.reads().is_lagging());
    rig.filter(follower).drop_if(|seen| seen.service == wire::APPEND);
    rig.write(&[leader], set("key", "new")).await;
    let read_index = read_index(&rig, leader, follower).await;
    replica.reads().learn_commit(&read_index);
    assert!(!replica.reads().await_read_index(&read_index).await && replica.reads().is_lagging());
    rig.filter(follower).drop_if(|_| false);
    until("the follower has caught up", || !replica.reads().is_lagging()).await;
    assert!(replica.reads().await_read_index(&read_index).await && has_new_value(&replica));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_declines_a_key_that_is_due_by_the_leaders_time() {
    let (rig, _, follower) = start().await;
    rig.write(&VOTERS, set_for("key", "new", Expiry::AfterMs(3_600_000))).await;
    let replica = rig.at(follower);
    until("the follower has the key", || has_new_value(&replica)).await;
    let found = replica.reads().read_stale(&one_key("key")).into_lookups().next();
    let Some(Lookup::Hit(entry)) = found else { panic!("{found:?}") };
    let expiry_time = entry.expiry_time.unwrap();

    // `read_confirmed` takes the leader's time, and returns `None` if the read must go to the leader.
    assert_eq!(
        replica.reads().read_confirmed(&one_key("key"), expiry_time.minus_ms(1)).unwrap().time_ms,
        expiry_time.minus_ms(1)
    );
    assert_eq!(replica.reads().read_confirmed(&one_key("key"), expiry_time), None);
}

/// A client may already have read the new value from the follower.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lease_read_is_never_older_than_a_follower() {
    let (rig, leader, follower) = start().await;
    let replica = rig.at(leader);
    until("the leader has a lease", || replica.reads().can_read_by_lease()).await;
    let paused = Paused::at(&replica);
    let writer = Arc::clone(&replica);
    let write = tokio::spawn(async move { propose(&writer, set("key", "new")).await });
    until("the follower has applied the write", || has_new_value(&rig.at(follower))).await;
    assert!(!replica.reads().can_read_by_lease());
    drop(paused);
    soon(write).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn leader_without_a_quorum_declines_a_read_index_at_once() {
    let (rig, leader, follower) = start().await;
    let request = ReadIndexRequest::new(Some(rig.at(follower).reads()), leader, true);
    for other in rig.others(&[leader]) {
        rig.filter(other).drop_if(|seen| seen.service == wire::APPEND);
    }
    let replica = rig.at(leader);
    let is_declined = || replica.reads().serve_read_index(&request).now_or_never() == Some(None);
    until("the leader declines without waiting", is_declined).await;
}
