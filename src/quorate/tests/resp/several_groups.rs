//! Commands and backups behave with several groups as with one. With three groups, the keys `b`, `c` and `a`
//! are in the groups 1, 2 and 3.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_api::types::OperationState;
use quorate_cluster::backup_repository::BackupHead;
use quorate_cluster::{ClusterNode, GroupChange};
use quorate_group::{Batch, Group};
use quorate_node::RequestContext;
use quorate_primitives::key::Key;
use quorate_state::backup::{BackupFrame, BackupReader, BackupRecord, PageReader};
use quorate_state::command::{
    Command, Condition, Copy, Delete, Finish, Get, Import, Invalidate, Invalidation, Prepare, Reply, Txn,
    TxnId,
};
use tokio::time::Instant;

use crate::support::{Cluster, Redis, eventually, request};

const LONG: Duration = Duration::from_secs(60);

fn key(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

/// Returns the first phase of a two-phase commit, which locks the command's keys. Without participants, the
/// transaction is only a lock and never commits.
fn prepare(id: u128, participants: &[u32], command: Command) -> Command {
    let lock = Prepare::lock(TxnId(id), Txn::new(Vec::new(), vec![command]));
    Command::Prepare(Prepare { participants: participants.to_vec(), ..lock })
}

fn finish(id: u128, commits: bool) -> Command {
    Command::Finish(Finish { id: TxnId(id), commits })
}

async fn apply(replica: &Group, command: Command) {
    let replies = replica.propose(Batch::new(&[command])).await.unwrap().replies;
    assert!(!matches!(replies[0], Reply::Rejected(_)), "{replies:?}");
}

/// Takes a backup. Returns its header, and the numbers that it stores in full.
async fn backup(node: &ClusterNode, since: Option<BackupHead>) -> (BackupHead, BTreeMap<Key, u64>) {
    let mut stream = node.backups().start(since, Instant::now() + LONG).await.unwrap();
    let mut reader = BackupReader::default();
    while let Some(bytes) = stream.next().await {
        reader.push(&bytes);
    }
    let Some(BackupFrame::Head(head)) = reader.next_frame().unwrap() else { panic!("the header is missing") };
    let mut values = BTreeMap::new();
    while let Some(BackupFrame::Page(page)) = reader.next_frame().unwrap() {
        for record in PageReader::default().read(&page).unwrap() {
            if let BackupRecord::Key(record) = record {
                let value = record.copied.entry.unwrap().value;
                values.insert(record.copied.key, String::from_utf8_lossy(&value).parse().unwrap());
            }
        }
    }
    (serde_json::from_slice(&head).unwrap(), values)
}

#[tokio::test(flavor = "multi_thread")]
async fn overlapping_read_locks_starve_neither_tag_invalidations_nor_imports() {
    let cluster = Cluster::with_groups(1, 1).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    redis.call("CACHE.SET a 1 TAGS 1 t").await;
    let replica = cluster.servers[0].node.storage().replica(1).unwrap();
    // Mark the transactions as active, so that the node's resolver leaves them to this test.
    let _active = [1, 2].map(|id| cluster.servers[0].node.requests().resolver.active.begin(TxnId(id)));
    let reader = |id, name: &str| prepare(id, &[], Command::Get(Get::full(key(name))));
    let slots = replica.map().read().owned().1.clone();
    let keys = replica.map().read().migration_source().copy_keys([key("a")]);
    let invalidate = Invalidate { slots, invalidations: vec![Invalidation::Tag(0, "t".into())] };
    for (id, command) in
        [(1, Command::Import(Import { replaces: true, keys })), (2, Command::Invalidate(invalidate))]
    {
        apply(&replica, reader(id, "a")).await;
        let batch = Batch::new(&[&command]);
        let mut waiting = pin!(replica.latches().await_keys(&batch));
        assert!(waiting.as_mut().now_or_never().is_none(), "{command:?} waits for the lock");
        let may_lock = |name: &str| {
            let next = Batch::new(&[reader(3, name)]);
            replica.latches().await_keys(&next).now_or_never().is_some()
        };

        // While the command waits, no new reader may lock its key. Otherwise overlapping readers could keep
        // it waiting forever.
        assert!(!may_lock("a") && may_lock("other"), "{command:?}");
        apply(&replica, finish(id, false)).await;
        let tickets = waiting.await.unwrap();
        apply(&replica, command).await;
        drop(tickets);
        assert!(may_lock("a"));
    }
    assert_eq!(redis.call("GET a").await, "nil");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_never_has_a_write_without_the_one_before_it() {
    let cluster = Cluster::with_groups(3, 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("MSET a 0 b 0 c 0").await, "+OK");
    let is_done = Cell::new(false);
    let write = async {
        while !is_done.get() {
            for name in ["a", "b", "c"] {
                assert!(redis.call(&format!("INCR {name}")).await.starts_with(':'));
            }
        }
    };
    let check = async {
        for server in cluster.servers.iter().cycle().take(12) {
            let (_, values) = backup(&server.node, None).await;
            let [a, b, c] = ["a", "b", "c"].map(|name| values[&key(name)]);

            // The writer increments `a`, `b` and `c` in this order, so only these states have ever existed.
            assert!(a >= b && b >= c && c + 1 >= a, "{a}, {b}, {c}");
        }
        is_done.set(true);
    };
    tokio::join!(write, check);
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_ends_automatically_and_a_later_write_fails_the_checkpoint() {
    let cluster = Cluster::with_groups(1, 1).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("SET a 0").await, "+OK");
    let replica = cluster.servers[0].node.storage().replica(1).unwrap();

    // A backup pauses the log to take its checkpoint. The first argument identifies the pause.
    let index = replica.pause_log(1, LONG).await.unwrap();
    redis.send(&request("SET a 1")).await;
    eventually("the write waits", async || (replica.proposals_queued() > 0).then_some(())).await;
    assert!(replica.view_if_still_at(index).await.is_some());
    replica.resume_log(1);
    assert_eq!(redis.read_reply().await, "+OK");

    let index = replica.pause_log(2, Duration::from_millis(20)).await.unwrap();
    assert_eq!(redis.call("SET a 2").await, "+OK");
    assert!(replica.view_if_still_at(index).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_has_a_transaction_once_all_its_groups_have_prepared() {
    let cluster = Cluster::with_groups(1, 3).await;
    let node = &cluster.servers[0].node;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    for command in ["SET {b}source 1", "SET {c}source 1"] {
        assert_eq!(redis.call(command).await, "+OK");
    }
    let [first, second] = [1, 2].map(|group| node.storage().replica(group).unwrap());
    // Mark the transaction as active, so that the node's resolver leaves it to this test.
    let _active = node.requests().resolver.active.begin(TxnId(u128::MAX));
    let share = |name: &str| {
        let copy = Copy { from: key(&format!("{{{name}}}source")), to: key(name), replace: true };
        prepare(u128::MAX, &[1, 2], Command::Copy(copy))
    };
    apply(&first, share("b")).await;
    let (full, values) = backup(node, None).await;

    // Only one group has prepared, so the backup has just the two source keys.
    assert_eq!(values.len(), 2, "{values:?}");
    // The incremental backups need `b`, although its version was reserved before the full backup.
    let written = BTreeMap::from([(key("b"), 1), (key("c"), 1)]);
    for (replica, step) in
        [(&second, share("c")), (&first, finish(u128::MAX, true)), (&second, finish(u128::MAX, true))]
    {
        apply(replica, step).await;
        assert_eq!(backup(node, Some(full.clone())).await.1, written);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pop_finds_an_element_that_moves_to_a_key_that_it_has_read() {
    for groups in [1, 3] {
        let cluster = Cluster::with_groups(1, groups).await;
        let node = &cluster.servers[0].node;
        let mut redis = Redis::connect(cluster.servers[0].resp).await;
        let mut popper = Redis::connect(cluster.servers[0].resp).await;
        for (push, pop) in [("RPUSH # x", "LMPOP 2 a b LEFT"), ("ZADD # 1 x", "ZMPOP 2 a b MIN")] {
            assert_eq!(redis.call(&push.replace('#', "b")).await, ":1");
            // The latch makes other writes to `b` wait, which stops the pop between its read and its write.
            let latches = node.latch(&[key("b")], Instant::now() + LONG).await.unwrap();
            let lookups = node.hits_and_misses();
            popper.send(&request(pop)).await;
            eventually("the keys are read", async || (node.hits_and_misses() != lookups).then_some(())).await;
            assert_eq!(redis.call(&push.replace('#', "a")).await, ":1");
            let delete = Command::Delete(Delete { key: key("b"), condition: Condition::None });
            let txn = Txn::new(Vec::new(), vec![delete]);
            node.commit(txn, Some(latches), None, RequestContext::internal(Instant::now() + LONG))
                .await
                .unwrap();
            let reply = popper.read_reply().await;
            assert!(reply.starts_with("[\"a\""), "{pop} with {groups} groups: {reply}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_removes_no_key_while_it_waits_for_another() {
    let cluster = Cluster::with_groups(1, 3).await;
    let node = &cluster.servers[0].node;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    let replica = node.storage().replica(1).unwrap();
    let many: String = (0..2_000).map(|number| format!(" missing{number}")).collect();
    for command in ["DEL a b".to_owned(), format!("UNLINK a b{many}")] {
        assert_eq!(redis.call("SET a 1").await, "+OK");
        assert_eq!(redis.call("SET b 1").await, "+OK");
        let latches = node.latch(&[key("a")], Instant::now() + LONG).await.unwrap();
        redis.send(&request(&command)).await;
        eventually("the group of b has prepared", async || {
            let map = replica.map().read();
            assert_eq!(map.key_count(), 1, "b was deleted on its own");
            map.txns().has_locked_keys().then_some(())
        })
        .await;
        drop(latches);
        assert_eq!(redis.read_reply().await, ":2");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_that_is_too_large_for_a_transaction_succeeds() {
    let cluster = Cluster::with_groups(1, 3).await;
    let mut redis = Redis::connect(cluster.servers[0].resp).await;
    assert_eq!(redis.call("MSET a 1 b 1").await, "+OK");

    // The command names more keys than `ATOMIC_DELETE_KEYS_MAX`, so it is executed in parts.
    assert_eq!(redis.call(&format!("DEL a{} b", " c".repeat(100_000))).await, ":2");
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_counts_the_followers_in_every_written_group() {
    let cluster = Cluster::with_groups(3, 3).await;

    // Group 1, which has the key `b`, is left with one follower. `WAIT` reports the written group with the
    // fewest.
    cluster.client(0).delete("/v1/cluster/groups/1/voters/3?wait=30s").await.json(200);
    let pipelines: [&[&str]; 5] = [
        &["SET a 1", "SET b 1", "SET c 1"],
        &["MSET a 1 b 1"],
        &["DEL a b"],
        &["MULTI", "SET a 1", "SET b 1", "EXEC"],
        &["EVAL redis.call('MSET','a',2,'b',2) 0"],
    ];
    for pipeline in pipelines {
        let mut redis = Redis::connect(cluster.servers[0].resp).await;
        redis.send(&pipeline.iter().flat_map(|command| request(command)).collect::<Vec<_>>()).await;
        for command in pipeline {
            assert!(!redis.read_reply().await.starts_with('-'), "{command}");
        }
        assert_eq!(redis.call("WAIT 2 100").await, ":1", "{pipeline:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn group_with_one_voter_has_no_followers_at_any_node() {
    let cluster = Cluster::with_groups(3, 3).await;
    for node in [2, 3] {
        cluster.client(0).delete(&format!("/v1/cluster/groups/1/voters/{node}?wait=30s")).await.json(200);
    }
    let node = &cluster.servers[0].node;

    // A learner receives the writes, but must not be counted.
    let added = node.membership().change_group(1, GroupChange::AddLearner(2)).await.unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    assert_eq!(node.operations().wait(&added.id, deadline).await.unwrap().state, OperationState::Done);
    for server in cluster.servers.iter().rev() {
        // The key `b` belongs to group 1, and `a` to a group with three voters.
        for (key, followers) in [("b", 0), ("a", 1)] {
            let mut redis = Redis::connect(server.resp).await;
            assert_eq!(redis.call(&format!("SET {key} 1")).await, "+OK");
            let (wait, count) = if followers == 0 { ("WAIT 1 50", ":0") } else { ("WAIT 2 0", ":2") };
            assert_eq!(redis.call(wait).await, count);
            assert_eq!(redis.call("WAITAOF 1 1 0").await, format!("[:1, :{followers}]"));
        }
    }
}
