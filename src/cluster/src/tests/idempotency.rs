//! A retried idempotent write is executed once, whichever node receives it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::future::join;
use quorate_api::error::Result;
use quorate_api::idempotency::{IdempotencyKey, RecordScope};
use quorate_node::metadata::META_GROUP;
use quorate_node::{Acknowledge, Consistency, Read, RequestContext, Write, WriteOk};
use quorate_primitives::time::ClusterTime;
use quorate_state::command::{
    Command, Condition, Guarded, IdempotentRequest, Incr, RecordTerms, Rejection, Reply, Txn, encode_commands,
};
use quorate_state::map::ValuePart;
use tokio::time::sleep;

use super::fakes::{key, within};
use super::harness::{LONG, TestCluster};
use super::simulated::Cluster;
use super::watch::rotate_slots_and_leaders;
use crate::ClusterNode;

const DAY_MS: u64 = 86_400_000;

fn incr(name: &str, by: i64) -> Command {
    Command::Incr(Incr { key: key(name), by, init: Some(0), ttl_ms: None, condition: Condition::None })
}

async fn write_with_key(cluster: &TestCluster, node: u64, name: &str, command: Command) -> Result<WriteOk> {
    write_keyed(cluster.at(node), &IdempotencyKey { name: name.into(), ..Default::default() }, command).await
}

pub(super) async fn write_keyed(
    node: &ClusterNode,
    key: &IdempotencyKey,
    command: Command,
) -> Result<WriteOk> {
    let scope = RecordScope { namespace: "default", first_key: command.key().unwrap(), position: None };
    let idempotency = Some(key.request(scope, &encode_commands([&command])));
    node.write(Write { idempotency, ..command.into() }, RequestContext::internal(within(LONG))).await
}

/// Each request goes to two nodes concurrently and is retried until it succeeds, while slots and leaders
/// move.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn a_counter_counts_each_request_once() {
    let cluster = Arc::new(TestCluster::start().await);
    let is_done = Arc::new(AtomicBool::new(false));
    let sum = Arc::new(AtomicU64::new(0));
    let clients: Vec<_> = (0..4u64)
        .map(|client| {
            let cluster = cluster.clone();
            let is_done = is_done.clone();
            let sum = sum.clone();
            tokio::spawn(async move {
                for number in 0.. {
                    if is_done.load(SeqCst) {
                        return;
                    }
                    let name = format!("{client}:{number}");
                    loop {
                        let one = |node| write_with_key(&cluster, node % 3 + 1, &name, incr("hits", 1));
                        let (first, second) = join(one(client), one(client + number + 1)).await;
                        match (first, second) {
                            (Ok(first), Ok(second)) => assert_eq!(first.reply, second.reply),
                            (Err(_), Err(_)) => continue,
                            _ => {}
                        }
                        sum.fetch_add(1, SeqCst);
                        break;
                    }
                }
            })
        })
        .collect();
    rotate_slots_and_leaders(&cluster).await;
    is_done.store(true, SeqCst);
    for client in clients {
        client.await.unwrap();
    }

    // Adding 0 reads the counter.
    let total = cluster.at(1).write(incr("hits", 0), RequestContext::internal(within(LONG))).await.unwrap();
    let Reply::Written(written) = total.reply else { panic!("{total:?}") };
    assert_eq!(written.value.unwrap(), sum.load(SeqCst).to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn idempotency_key_covers_one_request_in_any_groups() {
    let cluster = TestCluster::start().await;
    write_with_key(&cluster, 1, "a", incr("k", 1)).await.unwrap();
    let reused = write_with_key(&cluster, 2, "a", incr("k", 2)).await.unwrap();
    assert_eq!(reused.reply, Reply::Rejected(Rejection::IdempotencyKeyReused));

    let both = |one, other| Command::Txn(Txn::new(Vec::new(), vec![incr(one, 1), incr(other, 1)]));
    let done = write_with_key(&cluster, 1, "b", both("{k}1", "{k}2")).await.unwrap();
    assert!(matches!(&done.reply, Reply::Many(replies) if replies.len() == 2), "{done:?}");
    assert_eq!(write_with_key(&cluster, 3, "b", both("{k}1", "{k}2")).await.unwrap().reply, done.reply);
    let (one, other) = (0..)
        .map(|n| (format!("k{n}"), format!("k{}", n + 1)))
        .find(|(one, other)| cluster.at(1).spans_groups(&[key(one), key(other)]))
        .unwrap();
    let done = write_with_key(&cluster, 1, "c", both(&one, &other)).await.unwrap();
    assert_eq!(write_with_key(&cluster, 2, "c", both(&one, &other)).await.unwrap(), done);

    // The stored replies have the versions that the keys really got.
    let Reply::Many(replies) = done.reply else { panic!("{done:?}") };
    for (name, reply) in [one, other].iter().zip(replies) {
        let Reply::Written(written) = reply else { panic!("{reply:?}") };
        let read = Read::new(key(name), Consistency::Linearizable, ValuePart::Full);
        let entry =
            cluster.at(3).read(read, RequestContext::internal(within(LONG))).await.unwrap().entry.unwrap();
        assert_eq!((entry.version, &entry.value[..]), (written.version, &b"1"[..]));
    }
}

/// Makes the group of the key `k` remember a time that is a day ahead, as a wrong clock would. Returns that
/// time.
async fn remember_tomorrow(node: &ClusterNode) -> ClusterTime {
    let tomorrow = node.cluster_clock().now().unwrap().plus_ms(DAY_MS);
    let mut request = IdempotentRequest::new(key("k").idempotency_record(0, b"old"), [0; 16], Some(tomorrow));
    request.terms = RecordTerms { ttl_ms: 0, budget_bytes: u64::MAX, free_bytes: 0, group: 1 };

    // This bypasses the node's check of the stated time. The record expires in the entry that stores it.
    let command = Command::Guarded(Guarded::new(incr("k", 1), None, Some(Box::new(request))));
    node.requests()
        .write(&command, Acknowledge::AfterCommit, RequestContext::internal(within(LONG)))
        .await
        .unwrap();
    tomorrow
}

#[test]
fn only_the_first_write_fails_after_a_group_remembers_a_future_time() {
    Cluster::start(1).at(0, |node| async move {
        remember_tomorrow(&node).await;

        let write = async |name: &str| {
            let valid_until = Some(node.cluster_clock().now().unwrap().plus_ms(7_000));
            let key = IdempotencyKey { name: name.into(), valid_until, ..Default::default() };
            write_keyed(&node, &key, incr("k", 1)).await.unwrap()
        };
        assert!(matches!(write("first").await.reply, Reply::Rejected(Rejection::RequestExpired { .. })));
        assert!(write("second").await.is_stored);
    });
}

#[test]
fn cluster_time_reaches_a_remembered_time_without_a_request_and_the_meta_group_keeps_its_own() {
    Cluster::start(1).at(0, |node| async move {
        let tomorrow = remember_tomorrow(&node).await;
        sleep(Duration::from_secs(6)).await;

        let meta_time = node.storage().replicas.get(META_GROUP).unwrap().synchronized_ms().unwrap();
        let now = node.cluster_clock().now().unwrap();
        assert!((tomorrow..tomorrow.plus_ms(6_500)).contains(&now), "{now} instead of {tomorrow}");
        assert!(now.as_ms() - meta_time.as_ms() > DAY_MS - 6_500, "the meta group's time is {meta_time}");
    });
}
