//! A lock has one owner at a time, and late writes from earlier owners are rejected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Fence, LockInfo, LockResult, LockWait, Read, RequestContext, Write, WriteOk, lock_key};
use quorate_primitives::key::Key;
use quorate_state::command::{
    AcquireLock, Append, Command, Condition, Content, Rejection, ReleaseLock, Reply,
};
use quorate_state::map::ValuePart;
use tokio::time::sleep;

use super::fakes::{key, within};
use super::harness::{LONG, TestCluster};
use super::watch::rotate_slots_and_leaders;
use crate::ClusterNode;

/// The lock's TTL.
const TTL_MS: u64 = 20;
const LONG_TTL_MS: u64 = 2_000;

/// What the workers of a test share.
struct Work {
    lock: Key,
    /// The key to which each worker appends its fencing token.
    log: Key,
    is_done: AtomicBool,
    /// The number of writes that succeeded.
    made: AtomicUsize,
    /// The number of writes that failed, normally because the worker had lost the lock.
    late: AtomicUsize,
}

async fn acquire(node: &ClusterNode, lock: &Key, owner: &str, ttl_ms: u64) -> Result<LockResult> {
    let command = Command::AcquireLock(AcquireLock::new(lock.clone(), owner.to_owned(), ttl_ms));
    LockResult::of(
        node.locks()
            .acquire(command.into(), LockWait::until(within(LONG)), RequestContext::internal(within(LONG)))
            .await?,
    )
}

async fn release(node: &ClusterNode, lock: &Key, owner: &str) -> Result<WriteOk> {
    let release = ReleaseLock { key: lock.clone(), owner: owner.to_owned() };
    node.write(Command::ReleaseLock(release), RequestContext::internal(within(LONG))).await
}

/// Appends a fencing token to the log, provided that the lock still has that token.
async fn append_fenced(node: &ClusterNode, log: &Key, lock: &Key, number: u64) -> Result<WriteOk> {
    let fence = Some(Box::new(Fence { lock: lock.clone(), number }));
    node.write(Write { fence, ..append(log, number).into() }, RequestContext::internal(within(LONG))).await
}

fn append(log: &Key, fence: u64) -> Command {
    let suffix = Bytes::from(format!("{fence} "));
    let condition = Condition::None;
    Command::Append(Append { key: log.clone(), suffix, content: Content::Text, len_max: 1 << 20, condition })
}

impl Work {
    fn has_seen_enough(&self) -> bool {
        self.made.load(Ordering::SeqCst) > 10 && self.late.load(Ordering::SeqCst) > 0
    }

    async fn run(self: Arc<Self>, node: ClusterNode, owner: String) {
        let mut round = 0;
        while !self.is_done.load(Ordering::SeqCst) || !self.has_seen_enough() {
            round += 1;
            // On a busy machine no write completes within the short TTL, so some iterations use a long one.
            // They release the lock themselves.
            let ttl_ms = if round % 6 == 2 { LONG_TTL_MS } else { TTL_MS };
            let Ok(LockResult::Acquired(acquired)) = acquire(&node, &self.lock, &owner, ttl_ms).await else {
                continue;
            };

            // Pause until the lock has expired, so that the write comes too late.
            if round % 3 == 0 {
                sleep(Duration::from_millis(2 * TTL_MS)).await;
            }
            match append_fenced(&node, &self.log, &self.lock, acquired.fence).await {
                Ok(done) if matches!(done.reply, Reply::Written(_)) => &self.made,
                _ => &self.late,
            }
            .fetch_add(1, Ordering::SeqCst);
            if round % 2 == 0 {
                let _ = release(&node, &self.lock, &owner).await;
            }
        }
    }
}

/// Some workers pause for longer than the lock's TTL, while slots and leaders move.
async fn fences_only_grow(lock: &str, log: &str) {
    let cluster = TestCluster::start().await;
    let work = Arc::new(Work {
        lock: lock_key(0, lock.as_bytes()).unwrap(),
        log: key(log),
        is_done: AtomicBool::new(false),
        made: AtomicUsize::new(0),
        late: AtomicUsize::new(0),
    });
    let worker =
        |id: u64| tokio::spawn(work.clone().run(cluster.at(id % 3 + 1).clone(), format!("worker-{id}")));
    let workers: Vec<_> = (0..5).map(worker).collect();
    rotate_slots_and_leaders(&cluster).await;
    work.is_done.store(true, Ordering::SeqCst);
    for worker in workers {
        worker.await.unwrap();
    }
    let consistency = Consistency::Linearizable;
    let part = ValuePart::Full;
    let read = Read { key: work.log.clone(), consistency, max_staleness: None, part };
    let found =
        cluster.at(1).read(read, RequestContext::internal(within(LONG))).await.unwrap().entry.unwrap();
    let fences: Vec<u64> = std::str::from_utf8(&found.value)
        .unwrap()
        .split_whitespace()
        .map(|number| number.parse().unwrap())
        .collect();
    assert!(fences.is_sorted(), "a late write was made: {fences:?}");
    assert!(fences.len() >= work.made.load(Ordering::SeqCst), "a write is gone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn fence_is_checked_in_the_group_of_its_lock_and_across_groups() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let lock = lock_key(0, b"a").unwrap();
    let elsewhere =
        (0..).map(|n| key(&format!("log{n}"))).find(|log| node.spans_groups([log, &lock])).unwrap();

    for log in [key("{lock:a}"), elsewhere] {
        let taken = acquire(node, &lock, "first", 60_000).await.unwrap();
        let LockResult::Acquired(LockInfo { fence, .. }) = taken else { panic!("{taken:?}") };
        assert!(matches!(append_fenced(node, &log, &lock, fence).await.unwrap().reply, Reply::Written(_)));

        release(node, &lock, "first").await.unwrap();
        acquire(node, &lock, "second", 60_000).await.unwrap();
        let late = append_fenced(node, &log, &lock, fence).await.unwrap();
        assert_eq!(late.reply, Reply::Rejected(Rejection::StaleFence { fence }));
        release(node, &lock, "second").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: over a second of CPU time"]
async fn late_fenced_write_is_rejected() {
    // The hash tag puts the lock and the log into one slot.
    fences_only_grow("{job}", "{job}:log").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "load: keeps every core busy"]
async fn late_fenced_write_in_another_group_is_rejected() {
    fences_only_grow("a", "log").await;
}

#[tokio::test]
async fn closing_a_replica_ends_its_lock_queues_at_once() {
    let single = super::fakes::SingleNode::start().await;
    let key = lock_key(0, b"job").unwrap();
    let replica = single.node.storage().replica(single.node.group_of(&key).unwrap()).unwrap();
    let waits = ["first", "second"].map(|owner| {
        let request = quorate_group::LockRequest { key: key.clone(), owner: owner.to_owned(), id: (1, 1) };
        replica.join_lock_queue(&request).unwrap()
    });
    assert_eq!(replica.lock_queues().waiters(), waits.len());

    replica.shutdown().await;

    assert_eq!(replica.lock_queues().waiters(), 0);
}
