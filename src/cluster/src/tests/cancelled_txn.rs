//! A cancelled cross-group transaction leaves no locks behind, tested in simulated time.

use std::time::Duration;

use quorate_node::limits::TXN_OVERDUE;
use quorate_state::command::Txn;
use tokio::time::{Instant, sleep, timeout};

use super::fakes::{key, within};
use super::harness::{LONG, write};
use super::simulated::Cluster;
use super::txn::set;

/// Regression test: a prepare was applied after its transaction's abort, and locked a busy key until it was
/// overdue. Clients that hedge cancel so many requests that the key was almost always locked.
#[test]
fn prepare_that_waits_at_its_leader_is_aborted_when_it_arrives() {
    let mut cluster = Cluster::start(1);
    let follower = (cluster.leader() + 1) % 3;

    let waited = cluster.at(follower, |node| async move {
        let key_of = |group| {
            (0..).map(|n| key(&format!("key:{n}"))).find(|key| node.group_of(key).unwrap() == group).unwrap()
        };
        let keys = [key_of(1), key_of(2)];

        // The transaction is cancelled while its prepare waits for a latch at the leader of group 1.
        let latches = node.latch(&keys[..1], within(LONG)).await.unwrap();
        let txn = Txn::new(Vec::new(), keys.iter().map(|key| set(key, "cancelled")).collect());
        let commit = node.commit(txn, None, None, within(LONG));
        timeout(Duration::from_millis(400), commit).await.unwrap_err();
        sleep(Duration::from_millis(20)).await;
        drop(latches);

        let started = Instant::now();
        write(&node, set(&keys[0], "next")).await.unwrap();
        write(&node, set(&keys[0], "last")).await.unwrap();
        started.elapsed()
    });

    assert!(waited < TXN_OVERDUE / 3, "the key stayed locked for {waited:?}");
}
