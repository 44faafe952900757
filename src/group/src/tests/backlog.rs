//! Tests of a backlog: more unapplied entries than the state machine reads at once, or the log caches.

use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::BatchBuilder;

use super::harness::*;
use super::helpers::*;
use super::snapshots::assert_same_state;

const ENTRIES: usize = 12;
const VALUE_BYTES: usize = 100_000;

/// Entries of an earlier term are committed only with one of the new term, so the follower must accept all of
/// them before it can apply any.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn long_uncommitted_tail_is_applied_in_a_new_term_and_after_a_restart() {
    let mut rig = TestGroup::three().await;
    let leader = rig.leader().await;
    let follower = rig.others(&[leader])[0];
    rig.write(&VOTERS, set("before", 1)).await;
    for node in VOTERS {
        rig.isolate(node);
    }

    for number in 0..ENTRIES {
        let mut entry = BatchBuilder::new();
        entry.push(&set(&format!("tail:{number}"), "v".repeat(VALUE_BYTES)));
        let entry = entry.finish(GroupTime::from_ms(1), UnixTime::from_ms(1));
        let ignored = raft_store::Callback::new(drop);
        rig.at(leader).leadership.raft.write(entry).responder(ignored).await.unwrap();
    }
    until("the tail is in the log", || rig.nodes_with_key(&format!("tail:{}", ENTRIES - 1)) == [leader])
        .await;

    // The restart ends the term. Only the node with the tail can win the follower's vote.
    rig.restart(leader).await;
    rig.join(leader, follower);
    rig.write(&[leader, follower], set("after", 1)).await;
    rig.heal();
    assert_same_state(&rig).await;

    rig.restart(follower).await;
    assert_same_state(&rig).await;
    assert_eq!(rig.at(follower).leadership.map.read().stats().keys, ENTRIES as u64 + 2);
}
