//! A lock has one owner at a time, and late writes from earlier owners are rejected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_api::error::ErrorKind;
use quorate_config::read_consistency::Consistency;
use quorate_node::{Fence, LockAcquisition, LockResult, Read, lock_key};
use quorate_primitives::key::Key;
use quorate_state::command::{Append, Command, Condition, Content, Reply};
use quorate_state::map::ValuePart;
use tokio::time::{Instant, sleep};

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

fn lock_request(lock: &Key, owner: &str, ttl_ms: u64) -> LockAcquisition {
    LockAcquisition { key: lock.clone(), owner: owner.to_owned(), ttl_ms, wait_until: Instant::now() + LONG }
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
            let request = lock_request(&self.lock, &owner, ttl_ms);
            let Ok(LockResult::Acquired(acquired)) = node.locks().acquire(&request, within(LONG)).await
            else {
                continue;
            };

            // Pause until the lock has expired, so that the write comes too late.
            if round % 3 == 0 {
                sleep(Duration::from_millis(2 * TTL_MS)).await;
            }
            let fence = Fence { lock: self.lock.clone(), number: acquired.fence };
            let written = node
                .locks()
                .write_fenced(vec![append(&self.log, acquired.fence)], &fence, within(LONG))
                .await;
            match written {
                Ok(done) if matches!(done.reply, Reply::Written(_)) => &self.made,
                _ => &self.late,
            }
            .fetch_add(1, Ordering::SeqCst);
            if round % 2 == 0 {
                let _ = node.locks().release(&self.lock, &owner, within(LONG)).await;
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
    let found = cluster.at(1).read(read, within(LONG)).await.unwrap().entry.unwrap();
    let fences: Vec<u64> = std::str::from_utf8(&found.value)
        .unwrap()
        .split_whitespace()
        .map(|number| number.parse().unwrap())
        .collect();
    assert!(fences.is_sorted(), "a late write was made: {fences:?}");
    assert!(fences.len() >= work.made.load(Ordering::SeqCst), "a write is gone");
}

/// The lock check and the write are atomic.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn fenced_write_is_atomic_with_the_lock_check() {
    let cluster = TestCluster::start().await;
    let node = cluster.at(1);
    let lock = lock_key(0, b"a").unwrap();
    let taken = node.locks().acquire(&lock_request(&lock, "first", 60_000), within(LONG)).await.unwrap();
    let LockResult::Acquired(acquired) = taken else { panic!("{taken:?}") };

    // The first key is in the slot of the lock, and the second is not. The lock changes its owner between
    // the first owner's check (`acquired`) and its write.
    for log in ["{lock:a}", "log"].map(key) {
        assert!(node.locks().release(&lock, "first", within(LONG)).await.is_ok());
        node.locks().acquire(&lock_request(&lock, "second", 60_000), within(LONG)).await.unwrap();
        let watched = acquired.unchanged(&lock);
        let late = vec![append(&log, acquired.fence)];
        let late = node.locks().write_atomically(watched, late, within(LONG)).await.unwrap_err();
        assert_eq!(late.kind, ErrorKind::VersionMismatch);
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
