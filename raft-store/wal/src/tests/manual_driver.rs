//! Tests of the manually driven WAL that the simulator uses.

use std::io;
use std::sync::Arc;

use quorate_primitives::power_loss::TestRng;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::harness::{OPTIONS, entry};
use crate::testing::{Fault, FaultyDisk};
use crate::{LogSteps, SharedLog};

type Completion = oneshot::Receiver<io::Result<()>>;

fn open(disk: &FaultyDisk) -> (SharedLog, LogSteps) {
    SharedLog::open_stepped(Arc::new(disk.clone()), OPTIONS).unwrap()
}

async fn append(log: &SharedLog, index: u64, len: usize) -> Completion {
    let (sender, wait) = oneshot::channel();
    let done = Box::new(|result| drop(sender.send(result)));
    log.append(1, vec![entry(index, len)], done).await.unwrap();
    wait
}

fn indexes(log: &SharedLog) -> Vec<u64> {
    log.read(1, 0, u64::MAX, u64::MAX).unwrap().iter().map(|entry| entry.id.index).collect()
}

#[tokio::test]
async fn operations_become_durable_with_the_next_step() {
    let disk = FaultyDisk::default();
    let (log, mut steps) = open(&disk);
    assert!(steps.is_idle() && !steps.step());
    let mut first = append(&log, 0, 10).await;
    let mut second = append(&log, 1, 10).await;
    let mut voted = tokio::spawn({
        let log = log.clone();
        async move { log.save_vote(1, vec![7].into()).await }
    });
    tokio::task::yield_now().await;
    assert_eq!(indexes(&log), [0, 1], "it can be read at once");
    assert!(matches!(first.try_recv(), Err(TryRecvError::Empty)) && !voted.is_finished());
    let (before, _) = open(&disk.crash(&mut TestRng(1)));
    assert_eq!((indexes(&before), before.vote(1).unwrap()), (vec![], None), "nothing was written");

    assert!(!steps.is_idle() && steps.step() && steps.is_idle());
    assert!(first.try_recv().unwrap().is_ok() && second.try_recv().unwrap().is_ok());
    (&mut voted).await.unwrap().unwrap();
    let (after, _) = open(&disk.crash(&mut TestRng(1)));
    assert_eq!((indexes(&after), after.vote(1).unwrap()), (vec![0, 1], Some(vec![7].into())));
}

#[tokio::test]
async fn power_loss_during_step_tears_batch_and_reports_failure() {
    // The power fails at the batch's write (operation 0) or at its sync (operation 1).
    for (at, seed) in (0..2).flat_map(|at| (1..20).map(move |seed| (at, seed))) {
        let disk = FaultyDisk::default();
        let (log, mut steps) = open(&disk);
        append(&log, 0, 10).await;
        steps.step();
        let mut torn = append(&log, 1, 900).await;
        disk.fault_at(at, Fault::PowerLoss);
        steps.step();
        assert!(torn.try_recv().unwrap().is_err() && log.health().is_err());
        let (after, _) = open(&disk.crash(&mut TestRng(seed)));
        let actual = indexes(&after);
        assert!(actual == [0] || actual == [0, 1], "{actual:?}");
    }
}

#[tokio::test]
async fn retry_resumes_writes_after_disk_full() {
    let disk = FaultyDisk::default();
    let (log, mut steps) = open(&disk);
    disk.set_capacity(Some(disk.used()));
    let mut index = 0;
    let mut last = loop {
        let mut receiver = append(&log, index, 500).await;
        index += 1;
        steps.step();
        if matches!(receiver.try_recv(), Err(TryRecvError::Empty)) {
            break receiver;
        }
        assert!(index < 100, "the log never stalls on disk space");
    };
    assert!(log.full().is_some() && steps.is_idle());
    steps.retry();
    assert!(steps.step() && log.full().is_some() && last.try_recv().is_err());
    disk.set_capacity(None);
    steps.retry();
    assert!(log.full().is_none());
    while steps.step() {}
    assert!(last.try_recv().unwrap().is_ok());
}

#[tokio::test]
async fn finish_writes_queued_operations_and_seals() {
    let disk = FaultyDisk::default();
    let (log, mut steps) = open(&disk);
    append(&log, 0, 10).await;
    steps.step();
    let operations = disk.operations();
    steps.seal();
    assert_eq!(disk.operations(), operations + 3, "one write, one sync, and the rename of the end record");
    steps.seal();
    assert_eq!(disk.operations(), operations + 3, "it is sealed");
    let mut receiver = append(&log, 1, 10).await;
    log.close().unwrap();
    let late = log.append(1, vec![entry(2, 10)], Box::new(|_| ())).await;
    assert_eq!(late.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    steps.finish();
    assert!(receiver.try_recv().unwrap().is_ok());
    assert_eq!(indexes(&open(&disk.crash(&mut TestRng(1))).0), [0, 1]);
}

#[tokio::test]
async fn dropping_the_driver_simulates_a_process_crash() {
    let disk = FaultyDisk::default();
    let (log, steps) = open(&disk);
    append(&log, 0, 10).await;
    drop(steps);
    assert!(
        log.append(1, vec![entry(1, 10)], Box::new(|_| ())).await.is_err(),
        "an append must fail rather than hang"
    );
    drop(log);
    assert_eq!(indexes(&open(&disk.after_kill()).0), [] as [u64; 0]);
}
