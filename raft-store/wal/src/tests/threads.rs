//! Tests of the WAL with its threads, on a real directory.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::GroupId;
use tokio::sync::oneshot;

use super::harness::{entry, id};
use crate::frame::{BATCH_HEADER_BYTES, HEADER_BYTES, segment_name};
use crate::options::IDLE_BEFORE_SEAL;
use crate::testing::{Fault, FaultyDisk};
use crate::{SharedLog, WalError, WalOptions};

const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 64 << 10,
    segments_max: 4,
    cache_bytes: 8 << 10,
    queue_bytes: 4 << 10,
    salt: 99,
    clock: || 0,
    sync_within: std::time::Duration::ZERO,
    boot_id: 1,
};

fn open(dir: &Path) -> SharedLog {
    SharedLog::open(dir, OPTIONS).unwrap()
}

async fn append(log: &SharedLog, group: GroupId, index: u64, len: usize) {
    let (sender, receiver) = oneshot::channel();
    let done = Box::new(move |result| sender.send(result).unwrap());
    log.append(group, vec![entry(index, len)], done).await.unwrap();
    let last = log.bounds(group).unwrap().last;
    assert_eq!(last, Some(id(index, 1)), "readable before it is durable");
    receiver.await.unwrap().unwrap();
}

/// Waits until the next segment is preallocated, so that the next disk operation is the writer's.
async fn wait_for_preallocation(log: &SharedLog) {
    while log.stats().segments_prepared == 0 {
        tokio::task::yield_now().await;
    }
}

/// Entries larger than the queue, more at once than it holds, and far more than the cache holds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_appends_of_many_groups_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    let writers: Vec<_> = (0..16)
        .map(|group| {
            let log = log.clone();
            tokio::spawn(async move {
                for index in 0..40 {
                    append(&log, group, index, if index == 20 { 6000 } else { 100 }).await;
                }
                log.save_vote(group, Bytes::from_static(b"vote")).await.unwrap();
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
    assert!(log.stats().cached_bytes <= OPTIONS.cache_bytes);
    log.close().unwrap();
    drop(log);
    let log = open(dir.path());
    assert_eq!(log.groups(), (0..16).collect::<Vec<_>>());
    for group in 0..16 {
        let expected: Vec<_> = (0..40).map(|i| entry(i, if i == 20 { 6000 } else { 100 })).collect();
        assert_eq!(log.read(group, 0, 99, u64::MAX).unwrap(), expected);
        assert_eq!(log.vote(group).unwrap().as_deref(), Some(&b"vote"[..]));
    }
}

#[tokio::test]
async fn close_writes_everything_and_rejects_new_operations() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    for index in 0..10 {
        log.append(1, vec![entry(index, 10)], Box::new(|_| ())).await.unwrap();
    }
    log.close().unwrap();
    assert!(log.append(1, vec![entry(10, 10)], Box::new(|_| ())).await.is_err());
    assert!(log.save_vote(1, Bytes::new()).await.is_err());
    drop(log);
    let stats = open(dir.path()).group_stats(1);
    assert_eq!((stats.entries, stats.first_index, stats.last_index), (10, Some(0), Some(9)));
}

/// Regression test: only the first of two concurrent calls waited for the writer thread.
#[tokio::test]
async fn concurrent_closes_both_wait_for_the_queue() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());

    // The callback runs on the writer thread, and computes for a while, so that both calls begin before it
    // ends.
    let is_written = Arc::new(std::sync::OnceLock::new());
    let written = Arc::clone(&is_written);
    let callback = move |_| {
        std::hint::black_box((0..20_000_000u64).fold(0, u64::wrapping_add));
        written.set(()).unwrap();
    };
    log.append(1, vec![entry(0, 10)], Box::new(callback)).await.unwrap();

    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                log.close().unwrap();
                assert!(is_written.get().is_some());
            });
        }
    });
}

#[test]
fn a_directory_is_opened_once() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    assert!(matches!(SharedLog::open(dir.path(), OPTIONS), Err(WalError::Locked { .. })));
    drop(log);
    open(dir.path());
}

#[tokio::test]
async fn reads_respect_the_byte_limit_but_are_never_empty() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    for index in 0..10 {
        append(&log, 1, index, 1000).await;
    }
    assert_eq!(log.read(1, 2, 9, 1).unwrap(), [entry(2, 1000)]);

    // An entry counts as 1,038 bytes with its overhead, so two fit.
    assert_eq!(log.read(1, 2, 9, 2200).unwrap(), [entry(2, 1000), entry(3, 1000)]);
    assert!(log.read(1, 10, 20, u64::MAX).unwrap().is_empty());
    assert!(log.read(2, 0, 20, u64::MAX).unwrap().is_empty());
}

/// Covers callers whose operation is being written, is queued, or is waiting for queue capacity.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_log_completes_all_callers() {
    let disk = FaultyDisk::default();
    let log = SharedLog::open_on(Arc::new(disk.clone()), OPTIONS).unwrap();
    append(&log, 1, 0, 10).await;
    disk.fault_at(0, Fault::PowerLoss);
    let callers: Vec<_> = (2..100)
        .map(|group| {
            let log = log.clone();
            tokio::spawn(async move {
                let (sender, receiver) = oneshot::channel();
                let done = Box::new(move |result| sender.send(result).unwrap());
                log.append(group, vec![entry(0, 1000)], done).await?;
                receiver.await.unwrap()
            })
        })
        .collect();
    for caller in callers {
        assert!(caller.await.unwrap().is_err());
    }
    assert!(log.save_vote(1, Bytes::new()).await.is_err());
    assert!(log.read(1, 0, 9, u64::MAX).is_err());
    assert!(matches!(log.health(), Err(WalError::Failed(_))));
    assert!(log.close().is_err());
}

/// Covers the caller whose operation is being written, and later callers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writer_panic_completes_all_callers() {
    let disk = FaultyDisk::default();
    let log = SharedLog::open_on(Arc::new(disk.clone()), OPTIONS).unwrap();
    append(&log, 1, 0, 10).await;
    wait_for_preallocation(&log).await;
    disk.fault_at(0, Fault::Panic);
    for group in 2..5 {
        assert!(log.save_vote(group, Bytes::from_static(b"vote")).await.is_err());
    }
    let (sender, receiver) = oneshot::channel();
    let appended =
        log.append(1, vec![entry(1, 10)], Box::new(move |result| sender.send(result).unwrap())).await;
    assert!(appended.is_err() || receiver.await.unwrap().is_err());
    assert!(log.health().unwrap_err().to_string().contains("panicked"));
}

/// Covers an append that the writer thread has already taken from the queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writer_panic_fails_the_in_flight_append() {
    let disk = FaultyDisk::default();
    let log = SharedLog::open_on(Arc::new(disk.clone()), OPTIONS).unwrap();
    wait_for_preallocation(&log).await;
    disk.fault_at(0, Fault::Panic);
    let (sender, receiver) = oneshot::channel();
    log.append(1, vec![entry(0, 10)], Box::new(move |result| sender.send(result).unwrap())).await.unwrap();
    let error = receiver.await.expect("the callback is called").unwrap_err().to_string();
    assert!(error.contains("may or may not be durable"), "{error}");
}

/// Flips a bit in the first batch, and returns whether recovery detects the corruption.
fn detects_corruption(disk: &FaultyDisk) -> bool {
    let disk = disk.after_kill();
    disk.flip(&segment_name(1), (HEADER_BYTES + BATCH_HEADER_BYTES + 9) * 8);
    matches!(SharedLog::open_on(Arc::new(disk), OPTIONS), Err(WalError::Corrupt { .. }))
}

/// Polls until the condition holds while the log is idle. Returns `false` on timeout.
fn eventually_while_idle(is_true: impl Fn() -> bool) -> bool {
    // Nothing is sent on this channel; it only provides the delay between polls.
    let (_open, pause) = std::sync::mpsc::channel::<()>();
    (0..200).take_while(|_| pause.recv_timeout(IDLE_BEFORE_SEAL / 10).is_err()).any(|_| is_true())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_log_compacts_itself() {
    let log = SharedLog::open_on(Arc::new(FaultyDisk::default()), OPTIONS).unwrap();

    // Group 2 has a small entry in every segment, so the purge of group 1 alone frees no segment.
    for index in 0..40 {
        append(&log, 1, index, 25_000).await;
        append(&log, 2, index, 10).await;
    }
    log.purge(1, id(39, 1)).await.unwrap();
    assert!(
        eventually_while_idle(|| log.stats().segments <= OPTIONS.segments_max as u64),
        "{:?}",
        log.stats()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_log_seals_its_last_batch() {
    let disk = FaultyDisk::default();
    let log = SharedLog::open_on(Arc::new(disk.clone()), OPTIONS).unwrap();
    append(&log, 1, 0, 10).await;
    assert!(eventually_while_idle(|| detects_corruption(&disk)), "no empty batch was written");
}

#[tokio::test]
async fn closed_log_seals_its_last_batch() {
    let disk = FaultyDisk::default();
    let log = SharedLog::open_on(Arc::new(disk.clone()), OPTIONS).unwrap();
    append(&log, 1, 0, 10).await;
    log.close().unwrap();
    assert!(detects_corruption(&disk));
}

#[tokio::test]
async fn recovery_progress_reaches_the_total() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    append(&log, 1, 0, 10).await;
    drop(log);
    let seen = std::cell::RefCell::new(Vec::new());
    drop(
        SharedLog::open_with(dir.path(), OPTIONS, &|done, all| seen.borrow_mut().push((done, all))).unwrap(),
    );
    let seen = seen.into_inner();
    assert!(
        seen.is_sorted()
            && seen.last().is_some_and(|(done, all)| done == all && *all >= OPTIONS.segment_bytes)
    );
}
