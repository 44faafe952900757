//! Tests of leaders that send heartbeats but make no progress. The tests run the periodic check themselves.

use std::sync::mpsc;

use bytes::Bytes;
use quorate_primitives::NodeId;
use quorate_transport::peer::Connectivity;
use quorate_wal::{EntryId, LogEntry, OnDurable};
use tokio::sync::oneshot;

use super::harness::*;
use super::helpers::*;
use crate::leader_progress::ProgressMonitor;
use crate::limits::CHECKS_WITHOUT_PROGRESS_MAX;
use crate::settings;

/// Starts three voters whose election timers are too long to interfere. Returns them and their leader.
async fn start() -> (TestGroup, NodeId) {
    let rig = TestGroup::start(3, settings(50, 5_000, 10_000)).await;
    rig.write(&VOTERS, set("key", "old")).await;
    rig.converged(&VOTERS).await;
    let leader = rig.leader().await;
    (rig, leader)
}

/// Proposes a write at `leader`, and runs checks until the other voters have taken over.
async fn assert_steps_down(rig: &TestGroup, leader: NodeId) {
    let group = rig.at(leader);
    let writer = group.clone();
    tokio::spawn(async move { propose(&writer, set("key", "stuck")).await });
    let others = rig.others(&[leader]);
    let mut monitor = ProgressMonitor::default();
    for _ in 0..CHECKS_WITHOUT_PROGRESS_MAX {
        assert!(!monitor.check(&group, &Connectivity::default()).await, "it stepped down too early");
    }
    soon(async {
        while !others.iter().any(|&node| rig.at(node).leads()) {
            monitor.check(&group, &Connectivity::default()).await;
            tokio::time::sleep(POLL).await;
        }
    })
    .await;
    rig.write(&others, set("key", "new")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_that_applies_nothing_steps_down() {
    let (rig, leader) = start().await;
    let _paused = Paused::at(&rig.at(leader));
    assert_steps_down(&rig, leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_with_a_stuck_disk_steps_down() {
    let (rig, leader) = start().await;
    // The log's writer thread runs this callback, and writes nothing until `_release` is dropped.
    let (_release, released) = mpsc::channel::<()>();
    let (blocking, blocked) = oneshot::channel();
    let block: OnDurable = Box::new(move |_| {
        blocking.send(()).unwrap();
        released.recv().unwrap_err();
    });
    let entry = LogEntry { id: EntryId { term: 1, node: 1, index: 0 }, kind: 0, payload: Bytes::new() };

    // All groups share the writer thread, so an entry of another group blocks it without changing this log.
    rig.log(leader).append(GROUP + 1, vec![entry], block).await.unwrap();
    soon(blocked).await.unwrap();
    assert_steps_down(&rig, leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn idle_leader_does_not_step_down() {
    let (rig, leader) = start().await;
    let group = rig.at(leader);
    // The followers alone may have committed the last entry.
    let written = || group.leadership.raft.watch_log_progress().get().and_then(|point| point.last_log_id);
    until("the leader has written its log", || written() >= group.leadership.progress.last()).await;
    let mut monitor = ProgressMonitor::default();
    for _ in 0..2 * CHECKS_WITHOUT_PROGRESS_MAX {
        assert!(!monitor.check(&group, &Connectivity::default()).await);
    }
}
