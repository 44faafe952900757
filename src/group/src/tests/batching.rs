//! Tests of the batcher: queued commands share one entry, keep their order, and are never applied if
//! rejected.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_config::namespace::ReplicationMode;
use quorate_primitives::limits::{BATCH_COMMANDS_MAX, ENTRY_BUDGET_BYTES};
use quorate_state::command::{Command, Get, Reply};
use tokio::task::JoinHandle;

use super::harness::*;
use super::helpers::*;
use crate::limits::{PROPOSALS_IN_FLIGHT_MAX, PROPOSALS_QUEUED_MAX};
use crate::propose::ProposeResult;
use crate::{Batch, Group, ProposeError};

/// A leader whose in-flight entries are stalled, so that all other proposals queue up.
struct Busy {
    rig: TestGroup,
    leader: Arc<Group>,
    paused: Paused,
    in_flight: Vec<JoinHandle<ProposeResult>>,
}

impl Busy {
    async fn start() -> Self {
        // The leader must outlast the stall, also on a busy machine.
        let rig = TestGroup::start(3, with_lease(10_000)).await;
        rig.write(&VOTERS, set("before", 1)).await;
        rig.converged(&VOTERS).await;
        let leader = rig.at(rig.leader().await);
        let paused = Paused::at(&leader);
        let mut in_flight = Vec::new();
        for number in 1..=PROPOSALS_IN_FLIGHT_MAX as u64 {
            let group = leader.clone();
            let before = leader.status().metrics().last_log_index.unwrap();
            let name = format!("in-flight-{number}");
            in_flight.push(tokio::spawn(async move { propose(&group, set(&name, 1)).await }));
            until("it is in the log", || leader.status().metrics().last_log_index > Some(before)).await;
        }
        Self { rig, leader, paused, in_flight }
    }

    fn last_index(&self) -> u64 {
        self.leader.status().metrics().last_log_index.unwrap()
    }

    async fn resume(self) -> (TestGroup, Arc<Group>) {
        drop(self.paused);
        for proposal in self.in_flight {
            soon(proposal).await.unwrap().unwrap();
        }
        (self.rig, self.leader)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn queued_proposals_share_one_entry_in_order() {
    const WAITING: usize = 200;
    let busy = Busy::start().await;
    let group = busy.leader.clone();
    let before = busy.last_index();
    let expected: String = (0..WAITING).map(|number| format!("{number};")).collect();
    let waiting = tokio::spawn(async move {
        join_all((0..WAITING).map(|number| propose(&group, append("order", &format!("{number};")))))
            .await
            .into_iter()
            .map(|reply| format!("{reply:?}"))
            .collect::<Vec<_>>()
    });
    until("all wait", || busy.leader.proposals_queued() == WAITING).await;
    assert_eq!(busy.last_index(), before, "an entry too many is in flight");
    let (rig, leader) = busy.resume().await;
    let replies = soon(waiting).await.unwrap();
    assert!(
        leader.status().metrics().last_log_index <= Some(before + 1),
        "{:?}",
        leader.status().metrics().last_log_index
    );
    let lookups = rig.read(&VOTERS, "order").await;
    assert_eq!(value(&lookups).as_deref(), Some(expected.as_str()));
    // Each waiter got the reply to its own command, which is the length of the value after that command.
    let mut len = 0;
    for (number, reply) in replies.iter().enumerate() {
        len += format!("{number};").len();
        assert!(reply.contains(&format!("len: {len} ")), "reply {number} should contain {len}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn proposal_rejected_by_a_full_queue_is_never_applied() {
    let busy = Busy::start().await;
    let full: Vec<_> = (0..PROPOSALS_QUEUED_MAX / BATCH_COMMANDS_MAX)
        .map(|_| {
            let group = busy.leader.clone();
            let batch = Batch::new(&vec![append("full", "x"); BATCH_COMMANDS_MAX]);
            tokio::spawn(async move { group.propose(batch).await })
        })
        .collect();
    until("the queue is full", || busy.leader.proposals_queued() == PROPOSALS_QUEUED_MAX).await;
    let refused = propose(&busy.leader, set("one-too-many", 1)).await;
    assert_eq!(refused, Err(ProposeError::QueueFull));
    assert_eq!(busy.leader.proposals_queued(), PROPOSALS_QUEUED_MAX);
    let (rig, leader) = busy.resume().await;
    for batch in full {
        soon(batch).await.unwrap().unwrap();
    }
    assert_eq!(leader.proposals_queued(), 0);
    rig.write(&VOTERS, set("one-more", 1)).await;
    rig.converged(&VOTERS).await;
    rig.assert_nowhere("one-too-many");
    let lookups = rig.read(&VOTERS, "full").await;
    assert_eq!(value(&lookups).map(|value| value.len()), Some(PROPOSALS_QUEUED_MAX));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn malformed_batch_does_not_affect_others() {
    let busy = Busy::start().await;
    let before = busy.last_index();
    let malformed = Batch::received(Bytes::from_static(b"\xffnonsense"), 1);
    let batches = [Batch::new(&[set("first", 1)]), malformed, Batch::new(&[set("last", 1)])];
    let group = busy.leader.clone();
    let waiting = tokio::spawn(async move { join_all(batches.map(|batch| group.propose(batch))).await });
    until("all wait", || busy.leader.proposals_queued() == 3).await;
    let (rig, leader) = busy.resume().await;
    let outcomes = soon(waiting).await.unwrap();
    assert!(matches!(&outcomes[..], [Ok(_), Err(ProposeError::Malformed(_)), Ok(_)]), "{outcomes:?}");
    assert!(leader.status().metrics().last_log_index <= Some(before + 1));
    for name in ["first", "last"] {
        assert_eq!(value(&rig.read(&VOTERS, name).await).as_deref(), Some("1"));
    }
}

#[tokio::test]
async fn acknowledged_async_write_is_applied_when_a_large_reply_fills_the_entry() {
    // The leader must outlast the large entry.
    let rig = TestGroup::start(3, with_lease(10_000)).await;
    rig.write(&VOTERS, set("large", "x".repeat(ENTRY_BUDGET_BYTES))).await;
    let asynchronous = |command| Batch::new(&[command]).with_replication(ReplicationMode::Async);
    // A write is acknowledged early only if another write was applied a moment before, which depends on the
    // scheduler. That other write is `semi-sync`, so that the test does not depend on the disk too.
    let acknowledged = soon(async {
        for attempt in 0.. {
            // The followers share this thread, and may still have to apply the last large entry.
            rig.converged(&VOTERS).await;
            let leader = rig.at(rig.leader().await);
            let recent = Batch::new(&[set("recent", attempt)]).with_replication(ReplicationMode::SemiSync);
            leader.propose(recent).await.unwrap();
            let large_reply = leader.propose(asynchronous(Command::Get(Get::full(key("large")))));
            let (_, written) =
                tokio::join!(biased; large_reply, leader.propose(asynchronous(set("k", attempt))));

            // An early acknowledgement has the reply `Done`, because the write has not been applied yet.
            if written.is_ok_and(|written| written.replies == [Reply::Done]) {
                return attempt;
            }
        }
        unreachable!("the loop ends with the deadline")
    })
    .await;
    assert_eq!(value(&rig.read(&VOTERS, "k").await), Some(acknowledged.to_string()));
}
