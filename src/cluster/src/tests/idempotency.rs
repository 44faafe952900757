//! A retried idempotent write is executed once, whichever node receives it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use futures_util::future::join;
use quorate_api::error::Result;
use quorate_api::idempotency::IdempotencyKey;
use quorate_node::metadata::META_GROUP;
use quorate_node::{Consistency, Read, WriteOk};
use quorate_state::command::{Command, Condition, Incr, Rejection, Reply, Txn};
use quorate_state::map::ValuePart;
use tokio::time::{Instant, sleep};

use super::fakes::{key, within};
use super::harness::{LONG, TestCluster};
use super::watch::rotate_slots_and_leaders;
use crate::limits::CLUSTER_TIME_LAG_MS_MAX;

fn incr(name: &str, by: i64) -> Command {
    Command::Incr(Incr { key: key(name), by, init: Some(0), ttl_ms: None, condition: Condition::None })
}

async fn write_with_key(cluster: &TestCluster, node: u64, name: &str, command: Command) -> Result<WriteOk> {
    let request = IdempotencyKey { caller: 0, name: name.into(), ..Default::default() };
    let result = cluster.at(node).write_idempotent(command, None, &request, within(LONG)).await?;
    Ok(result.written)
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
    let total = cluster.at(1).write(incr("hits", 0), within(LONG)).await.unwrap();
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
        let entry = cluster.at(3).read(read, within(LONG)).await.unwrap().entry.unwrap();
        assert_eq!((entry.version, &entry.value[..]), (written.version, &b"1"[..]));
    }
}

/// After an outage in which the wall clock was set back, the cluster time resumes from the meta group's log.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: waits until a record expires"]
async fn meta_group_logs_the_cluster_time_once_a_stated_time_has_passed() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let now_ms = node.cluster_time_ms().unwrap();
    let valid_until_ms = now_ms.plus_ms(3 * CLUSTER_TIME_LAG_MS_MAX);

    let key = IdempotencyKey { name: "a".into(), valid_until_ms: Some(valid_until_ms), ..Default::default() };
    assert!(node.write_idempotent(incr("k", 1), None, &key, within(LONG)).await.unwrap().is_stored);

    let meta = node.storage().replicas.get(META_GROUP).unwrap();
    let deadline = within(LONG);
    while meta.map().read().time_ms().as_ms() + CLUSTER_TIME_LAG_MS_MAX < valid_until_ms.as_ms() {
        assert!(Instant::now() < deadline, "the meta group has logged no entry");
        sleep(Duration::from_millis(20)).await;
    }
}
