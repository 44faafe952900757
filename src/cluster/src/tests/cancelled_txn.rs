//! A cancelled cross-group transaction leaves no locks or latches behind, tested in simulated time.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_api::idempotency::IdempotencyKey;
use quorate_group::Batch;
use quorate_node::limits::TXN_OVERDUE;
use quorate_node::{Consistency, RequestContext};
use quorate_primitives::key::Key;
use quorate_state::command::{Branch, Command, Get, Prepare, Reply, Txn, TxnId};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

use super::fakes::{key, within};
use super::harness::{LONG, read, write};
use super::idempotency::write_keyed;
use super::simulated::Cluster;
use super::txn::set;
use crate::ClusterNode;

/// How long a caller waits before it hangs up.
const PATIENCE: Duration = Duration::from_millis(400);
/// Enough time for a few round trips, and too little for a resolver to step in.
const ROUND_TRIPS: Duration = Duration::from_millis(100);

/// Returns a key of group 1 and a key of group 2.
fn keys_of_both_groups(node: &ClusterNode) -> [Key; 2] {
    [1, 2].map(|group| {
        (0..).map(|n| key(&format!("key:{n}"))).find(|key| node.group_of(key).unwrap() == group).unwrap()
    })
}

/// Returns a transaction like those of the HTTP API. Unlike an unconditional [`Txn`], it does not join a
/// commit round, so its caller runs the commit.
fn set_all(keys: &[Key], value: &str) -> Command {
    let then = keys.iter().map(|key| set(key, value)).collect();
    Command::Branch(Branch { compared: Vec::new(), then, otherwise: Vec::new() })
}

/// Writes a key, and returns its new version. Every prepare of a write uses up a version of its group, so
/// the gap between two results counts the prepares that have locked keys in between.
async fn next_version(node: &ClusterNode, key: &Key) -> u64 {
    match write(node, set(key, "next")).await.unwrap().reply {
        Reply::Written(written) => written.version,
        other => panic!("{other:?}"),
    }
}

/// Reads a key, or returns an error if a write intent keeps it locked.
async fn read_unless_locked(node: &ClusterNode, key: &Key) -> Result<Option<Bytes>, Elapsed> {
    let name = std::str::from_utf8(key.user_key()).unwrap();
    timeout(ROUND_TRIPS, read(node, name, Consistency::Linearizable)).await.map(Result::unwrap)
}

/// Regression test: each of these prepares was applied after its caller had left, and then kept the key
/// locked until it was overdue.
#[test]
fn waiting_prepares_of_cancelled_transactions_never_lock_their_keys() {
    let mut cluster = Cluster::start(1);

    // One of the coordinators leads group 1, and the others forward their prepares.
    for coordinator in 0..3 {
        let prepared = cluster.at(coordinator, |node| async move {
            let keys = keys_of_both_groups(&node);
            let before = next_version(&node, &keys[0]).await;

            // The transactions are cancelled while their prepares wait for a latch at the leader.
            let latches = node.latch(&keys[..1], within(LONG)).await.unwrap();
            let commit = || write(&node, set_all(&keys, "cancelled"));
            timeout(PATIENCE, join_all((0..8).map(|_| commit()))).await.unwrap_err();
            sleep(2 * TXN_OVERDUE).await;
            drop(latches);

            sleep(ROUND_TRIPS).await;
            next_version(&node, &keys[0]).await - before - 1
        });

        assert_eq!(prepared, 0, "prepares of node {coordinator} have locked the key");
    }
}

/// The caller hangs up at each moment of the commit, so that a prepare is on its way, waits, or is applied.
#[test]
fn transaction_that_is_cancelled_at_any_moment_is_atomic_and_unlocks_its_keys() {
    let mut cluster = Cluster::start(2);
    let follower = (cluster.leader() + 1) % 3;

    cluster.at(follower, |node| async move {
        let keys = keys_of_both_groups(&node);
        for patience_ms in 0..20 {
            let commit = write(&node, set_all(&keys, &patience_ms.to_string()));
            let _ = timeout(Duration::from_millis(patience_ms), commit).await;

            sleep(ROUND_TRIPS).await;
            let first = read_unless_locked(&node, &keys[0]).await.unwrap();
            let second = read_unless_locked(&node, &keys[1]).await.unwrap();
            assert_eq!(first, second, "cancelled after {patience_ms} ms");
        }
    });
}

/// The transaction has locked its key in group 1, and its prepare in group 2 waits for a latch.
#[test]
fn cancelled_transaction_unlocks_one_group_while_it_waits_in_another() {
    let mut cluster = Cluster::start(3);
    let follower = (cluster.leader() + 1) % 3;

    cluster.at(follower, |node| async move {
        let keys = keys_of_both_groups(&node);
        let before = next_version(&node, &keys[1]).await;
        let latches = node.latch(&keys[1..], within(LONG)).await.unwrap();
        let mut commit = Box::pin(write(&node, set_all(&keys, "cancelled")));
        timeout(PATIENCE, &mut commit).await.unwrap_err();
        read_unless_locked(&node, &keys[0]).await.unwrap_err();

        drop(commit);
        assert_eq!(read_unless_locked(&node, &keys[0]).await, Ok(None));

        drop(latches);
        assert_eq!(next_version(&node, &keys[1]).await, before + 1, "group 2 has prepared");
    });
}

/// Regression test: the first prepare of every copy waited in the queue of a busy key, although its attempt
/// could rarely get the other keys in time. Each hedge therefore locked the key once more.
#[test]
fn copies_of_an_idempotent_transaction_lock_a_busy_key_once() {
    let mut cluster = Cluster::start(4);
    let follower = (cluster.leader() + 1) % 3;

    let prepared = cluster.at(follower, |node| async move {
        // The record is in the group of the first key, which is prepared last.
        let keys = keys_of_both_groups(&node);
        let before = next_version(&node, &keys[1]).await;
        let request = IdempotencyKey { name: "hedged".into(), ..Default::default() };
        let copy = || write_keyed(&node, &request, set_all(&keys, "hedged"));

        let latches = node.latch(&keys[1..], within(LONG)).await.unwrap();
        let mut copies = Box::pin(join_all((0..4).map(|_| copy())));
        timeout(PATIENCE, &mut copies).await.unwrap_err();
        drop(latches);
        assert!(copies.await.into_iter().all(|result| result.unwrap().is_stored));

        next_version(&node, &keys[1]).await - before - 1
    });

    // The commit uses one version for its prepare, and one for its `Finish`.
    assert_eq!(prepared, 2);
}

/// Regression test: the leader kept waiting for the key's lock on behalf of a request that was released,
/// and made later transactions wait behind it.
#[test]
fn cancelled_latch_request_holds_back_no_transaction() {
    let mut cluster = Cluster::start(5);
    let follower = (cluster.leader() + 1) % 3;

    let reply = cluster.at(follower, |node| async move {
        let requests = &node.control.requests;
        let [key, _] = keys_of_both_groups(&node);
        let lock_for_reading = async |id| {
            let txn = Txn::new(Vec::new(), vec![Command::Get(Get::full(key.clone()))]);
            let prepare = Batch::new(&[Command::Prepare(Prepare::lock(id, txn))]);
            let prepare = prepare.with_lock_timeout(Some(ROUND_TRIPS));
            requests
                .writer
                .write_group(1, prepare, RequestContext::internal(within(LONG)))
                .await
                .unwrap()
                .replies
                .remove(0)
        };

        // The latch request is cancelled while it waits for a reader's lock.
        let _reader = requests.resolver.active.begin(TxnId(1));
        lock_for_reading(TxnId(1)).await;
        timeout(PATIENCE, node.latch(std::slice::from_ref(&key), within(LONG))).await.unwrap_err();

        lock_for_reading(TxnId(2)).await
    });

    assert!(matches!(reply, Reply::Many(_)), "the second reader got {reply:?}");
}

/// A commit round has its own task, so it finishes although the request is cancelled.
#[test]
fn cancelled_request_in_a_commit_round_leaves_no_lock() {
    let mut cluster = Cluster::start(1);
    let follower = (cluster.leader() + 1) % 3;

    let waited = cluster.at(follower, |node| async move {
        let keys = keys_of_both_groups(&node);

        // The transaction is cancelled while its prepare waits for a latch at the leader of group 1.
        let latches = node.latch(&keys[..1], within(LONG)).await.unwrap();
        let txn = Txn::new(Vec::new(), keys.iter().map(|key| set(key, "cancelled")).collect());
        let commit = node.commit(txn, None, None, RequestContext::internal(within(LONG)));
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
