//! Commits the segments of pipelines that span groups (`docs/decisions/pipeline-order.md`).
//!
//! Segments that need the same groups wait in one queue. In each round, everything in the queue commits as one
//! transaction, so concurrent segments share their log entries and cannot conflict with each other. If that transaction
//! does not commit, each segment gets one of its own, so that no client fails because of another.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::{GroupId, task};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_state::command::{Command, Reply, Txn};
use quorate_util::outcome::Outcome;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};

use super::{CommitOptions, Coordinator};
use crate::WriteOk;
use crate::deadline::left;
use crate::limits::{
    PIPELINE_COMBINED_BYTES_MAX, PIPELINE_COMBINED_COMMANDS_MAX, PIPELINE_COMBINED_TIME_MIN,
    PIPELINE_ROUND_MAX,
};

/// A round lasts until all clones of this are dropped, which is when its segments have their results.
type Round = mpsc::Sender<()>;

/// The segments that wait for the next round, by their groups. Each queue has a task, which removes it when it is idle.
#[derive(Debug, Default)]
pub(crate) struct SegmentQueues(Mutex<BTreeMap<Vec<GroupId>, Queue>>);

#[derive(Debug, Default)]
struct Queue {
    /// The commands of all segments, in order.
    commands: Vec<Command>,
    bytes: usize,
    segments: Vec<QueuedSegment>,
}

#[derive(Debug)]
struct QueuedSegment {
    /// The number of commands.
    count: usize,
    deadline: Instant,
    dispatch: oneshot::Sender<Dispatch>,
}

/// How a segment leaves its queue.
#[derive(Debug)]
enum Dispatch {
    /// The segment was part of a combined transaction, which committed or has an unknown outcome.
    Combined(Result<WriteOk>),
    /// The commands were not applied, and the caller must commit them.
    Separate(Vec<Command>, Option<Round>),
}

impl Coordinator {
    /// Commits commands atomically. Each has its keys in one of `groups`, which are sorted, and `bytes` is their estimated
    /// size. The reply is [`Reply::Many`], or a rejection if they are too large for one transaction.
    pub(crate) async fn commit_segment(
        self: &Arc<Self>,
        groups: Vec<GroupId>,
        commands: Vec<Command>,
        bytes: usize,
        deadline: Instant,
    ) -> Result<WriteOk> {
        let Ok(Ok(dispatch)) =
            timeout_at(deadline, self.enqueue_segment(groups, commands, bytes, deadline)).await
        else {
            let detail =
                "the write may or may not have been applied: its transaction was not decided in time";
            return Err(Error::unknown(ErrorKind::Timeout, detail));
        };
        match dispatch {
            Dispatch::Combined(result) => result,
            Dispatch::Separate(commands, _round) => {
                self.commit_pipelined(&Txn::new(Vec::new(), commands), deadline, deadline).await
            }
        }
    }

    fn enqueue_segment(
        self: &Arc<Self>,
        groups: Vec<GroupId>,
        commands: Vec<Command>,
        bytes: usize,
        deadline: Instant,
    ) -> oneshot::Receiver<Dispatch> {
        let (dispatch, dispatched) = oneshot::channel();
        let may_wait = left(deadline) >= PIPELINE_COMBINED_TIME_MIN;
        let mut queues = self.segments.0.lock();
        let queue = queues.entry(groups).or_insert_with_key(|groups| {
            task::spawn(self.clone().run_rounds(groups.clone()));
            Queue::default()
        });
        let fits = queue.commands.len() + commands.len() <= PIPELINE_COMBINED_COMMANDS_MAX
            && queue.bytes + bytes <= PIPELINE_COMBINED_BYTES_MAX;
        if may_wait && fits {
            queue.segments.push(QueuedSegment { count: commands.len(), deadline, dispatch });
            queue.commands.extend(commands);
            queue.bytes += bytes;
        } else {
            // The receiver is still here, so this cannot fail.
            let _ = dispatch.send(Dispatch::Separate(commands, None));
        }
        dispatched
    }

    /// Dispatches the segments of one queue until it is empty.
    async fn run_rounds(self: Arc<Self>, groups: Vec<GroupId>) {
        loop {
            // Let other ready tasks add their segments.
            yield_now().await;
            let Some(queue) = self.segments.take(&groups) else { return };
            let (round, mut ended) = mpsc::channel(1);
            if queue.segments.len() == 1 {
                dispatch_separately(queue.segments, queue.commands, round);
            } else {
                task::spawn(self.clone().commit_combined(queue, round));
            }
            // The next transaction would probably find locked keys. Afterwards, it follows the `Finish` of this one.
            let _ = timeout(self.router.with_round_trips(PIPELINE_ROUND_MAX), ended.recv()).await;
        }
    }

    async fn commit_combined(self: Arc<Self>, Queue { commands, segments, .. }: Queue, round: Round) {
        let Some(deadline) = segments.iter().map(|segment| segment.deadline).max() else { return };
        let txn = Txn::new(Vec::new(), commands);
        let prepare_by = deadline.min(Instant::now() + self.router.with_round_trips(PIPELINE_ROUND_MAX));
        // A receiver is gone if its request was cancelled or has timed out.
        match self.commit_pipelined(&txn, prepare_by, deadline).await {
            Ok(WriteOk { group, time_ms, reply: Reply::Many(replies) }) => {
                let mut replies = replies.into_iter();
                for QueuedSegment { count, dispatch, .. } in segments {
                    let reply = Reply::Many(replies.by_ref().take(count).collect());
                    let _ = dispatch.send(Dispatch::Combined(Ok(WriteOk { group, time_ms, reply })));
                }
            }
            Err(error) if error.outcome == Some(Outcome::Unknown) => {
                for segment in segments {
                    let _ = segment.dispatch.send(Dispatch::Combined(Err(error.clone())));
                }
            }
            _ => dispatch_separately(segments, txn.commands, round),
        }
    }

    async fn commit_pipelined(&self, txn: &Txn, prepare_by: Instant, deadline: Instant) -> Result<WriteOk> {
        self.commit(
            super::Work::Txn(txn),
            CommitOptions { prepare_by: Some(prepare_by), ..Default::default() },
            deadline,
        )
        .await
    }
}

impl SegmentQueues {
    /// Takes the segments of a queue, or removes the queue if it has none.
    fn take(&self, groups: &[GroupId]) -> Option<Queue> {
        let mut queues = self.0.lock();
        let queue = take(queues.get_mut(groups)?);
        if queue.segments.is_empty() {
            queues.remove(groups);
            return None;
        }
        Some(queue)
    }
}

fn dispatch_separately(segments: Vec<QueuedSegment>, commands: Vec<Command>, round: Round) {
    let mut commands = commands.into_iter();
    for QueuedSegment { count, dispatch, .. } in segments {
        let own = commands.by_ref().take(count).collect();
        let _ = dispatch.send(Dispatch::Separate(own, Some(round.clone())));
    }
}
