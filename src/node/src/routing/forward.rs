//! Forwards writes to other nodes that lead their groups. The writes that arrive in one turn of the scheduler
//! are sent together: one message for each group, whose commands are proposed together.
//!
//! Relies on the leader to propose either all commands of a message or none. Guarantees that each write gets
//! an answer that is true of it. An answer about the whole message is true of every write in it. The only
//! exception is a refusal, which may have been meant for one of them. Nothing was proposed in that case, so
//! each write is sent again by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_state::command::Replies;
use quorate_base::limits::{PACKED_BYTES_TARGET, PACKED_COMMANDS_MAX};
use quorate_base::{GroupId, NodeId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::router::{left, millis_until};
use quorate_util::outcome::Outcome;
use quorate_group::Batch;
use quorate_common::limits::{FORWARDED_DEADLINES_WITHIN, FORWARDED_QUEUED_MAX};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};
use quorate_common::trace;
use quorate_common::trace::Traced;
use quorate_net::transport::{CallError, Lane, Transport};

/// The result of a write that was forwarded, or could not be sent.
pub(crate) type ForwardedAnswer = Result<Forwarded<Replies>, CallError>;

/// The queues of writes for other nodes.
#[derive(Debug)]
pub(crate) struct Forwarder {
    transport: Transport,
    queues: Mutex<BTreeMap<NodeId, mpsc::Sender<ForwardedWrite>>>,
}

/// A write in such a queue.
#[derive(Debug)]
struct ForwardedWrite {
    group: GroupId,
    batch: Batch,
    deadline: Instant,
    /// The trace of the write, if it is traced. Such a write is sent by itself.
    traced: Option<Arc<Traced>>,
    reply: oneshot::Sender<ForwardedAnswer>,
}

impl Forwarder {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { transport, queues: Mutex::default() }
    }

    /// Makes a node propose commands of a group. Ends by the deadline, or up to
    /// [`FORWARDED_DEADLINES_WITHIN`] earlier.
    pub(crate) async fn write(
        &self,
        node: NodeId,
        group: GroupId,
        batch: Batch,
        deadline: Instant,
    ) -> ForwardedAnswer {
        let (reply, outcome) = oneshot::channel();
        let part = ForwardedWrite { group, batch, deadline, traced: trace::traced(), reply };
        if self.queue_to(node).try_send(part).is_err() {
            return Err(CallError::NotSent(format!("too many writes wait to be sent to node {node}")));
        }
        outcome.await.unwrap_or_else(|_| Err(CallError::Lost("the node is stopping".into())))
    }

    fn queue_to(&self, node: NodeId) -> mpsc::Sender<ForwardedWrite> {
        let begin = || {
            let (queue, parts) = mpsc::channel(FORWARDED_QUEUED_MAX);
            tokio::spawn(forward(self.transport.clone(), node, parts));
            queue
        };
        self.queues.lock().entry(node).or_insert_with(begin).clone()
    }
}

/// Sends the queued writes to one node, until the forwarder is dropped.
async fn forward(transport: Transport, node: NodeId, mut queue: mpsc::Receiver<ForwardedWrite>) {
    let (mut parts, mut under_way) = (Vec::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            received = queue.recv_many(&mut parts, FORWARDED_QUEUED_MAX) => {
                if received == 0 {
                    return;
                }
                // Other tasks may write in this turn too. Their writes are sent along.
                yield_now().await;
                while let Ok(part) = queue.try_recv() {
                    parts.push(part);
                }
                under_way.extend(bunches(&mut parts).into_iter().map(|bunch| send(&transport, node, bunch)));
            }
            Some(()) = under_way.next() => {}
        }
    }
}

/// Divides writes into bunches that can be sent together. Each bunch keeps their order.
fn bunches(parts: &mut Vec<ForwardedWrite>) -> Vec<Vec<ForwardedWrite>> {
    parts.sort_by_key(|part| part.group);
    let mut bunches: Vec<Vec<ForwardedWrite>> = Vec::new();
    let (mut bytes, mut commands) = (0, 0);
    for part in parts.drain(..) {
        bytes += part.batch.commands.len();
        commands += part.batch.count as usize;
        let fits = bytes <= PACKED_BYTES_TARGET && commands <= PACKED_COMMANDS_MAX;
        match bunches.last_mut() {
            Some(bunch) if fits && go_together(&bunch[0], &part) => bunch.push(part),
            _ => {
                (bytes, commands) = (part.batch.commands.len(), part.batch.count as usize);
                bunches.push(vec![part]);
            }
        }
    }
    bunches
}

fn go_together(first: &ForwardedWrite, other: &ForwardedWrite) -> bool {
    let apart = first.deadline.max(other.deadline) - first.deadline.min(other.deadline);
    let goes_alone = |write: &ForwardedWrite| write.traced.is_some() || write.batch.goes_alone;
    !goes_alone(first)
        && !goes_alone(other)
        && first.group == other.group
        && apart <= FORWARDED_DEADLINES_WITHIN
}

/// Sends one bunch and answers each of its writes.
async fn send(transport: &Transport, node: NodeId, bunch: Vec<ForwardedWrite>) {
    let result = ask(transport, node, &bunch).await;
    if bunch.len() > 1 && is_refusal(&result) {
        join_all(bunch.into_iter().map(|part| async move {
            let alone = ask(transport, node, std::slice::from_ref(&part)).await;
            tell(vec![part], alone);
        }))
        .await;
    } else {
        tell(bunch, result);
    }
}

/// Returns whether nothing was proposed, for a reason that need not be true of each write alone.
fn is_refusal(result: &ForwardedAnswer) -> bool {
    matches!(result, Ok(Err(Declined::Error(error))) if error.outcome == Some(Outcome::NotApplied))
}

async fn ask(transport: &Transport, node: NodeId, bunch: &[ForwardedWrite]) -> ForwardedAnswer {
    let deadline = bunch.iter().map(|part| part.deadline).min().unwrap_or_else(Instant::now);
    let batch = Batch::joined(bunch.iter().map(|part| &part.batch));
    let body = rpc::put_write(bunch[0].group, millis_until(deadline), &batch, bunch[0].traced.as_deref());
    let answer = transport.call(node, Lane::Control, rpc::WRITE, body, left(deadline)).await?;
    match rpc::forwarded(answer, quorate_state::command::replies) {
        Ok(Ok(written)) if written.replies.len() != batch.count as usize => {
            let (replies, asked) = (written.replies.len(), batch.count);
            let detail = format!("answered with {replies} replies to {asked} commands");
            Err(CallError::Lost(detail))
        }
        Ok(answer) => Ok(answer),
        Err(error) => Err(CallError::Lost(format!("answered nonsense: {error}"))),
    }
}

/// Answers each write: with the replies to its own commands, or with the error of the whole bunch.
fn tell(bunch: Vec<ForwardedWrite>, result: ForwardedAnswer) {
    match result {
        Ok(Ok(Replies { time_ms, replies })) => {
            let mut replies = replies.into_iter();
            for part in bunch {
                let replies = replies.by_ref().take(part.batch.count as usize).collect();
                // The request may have been cancelled, so nobody may receive this.
                let _ = part.reply.send(Ok(Ok(Replies { time_ms, replies })));
            }
        }
        refused => bunch.into_iter().for_each(|part| drop(part.reply.send(refused.clone()))),
    }
}

#[cfg(test)]
mod tests {
    use std::slice;
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_state::command::{Command, Condition, Delete, Finish, TxnId};
    use quorate_base::key::Key;

    use super::*;

    /// Returns the bunches made of these writes, with the number of commands of each write. A write is given
    /// by its group, its number of commands and its deadline, in ms from now.
    fn shape(writes: &[(GroupId, u32, u64)]) -> Vec<Vec<u32>> {
        let now = Instant::now();
        let part = |&(group, count, ms): &(GroupId, u32, u64)| {
            let batch = Batch::received(Bytes::new(), count);
            let deadline = now + Duration::from_millis(ms);
            ForwardedWrite { group, batch, deadline, traced: None, reply: oneshot::channel().0 }
        };
        let mut parts = writes.iter().map(part).collect();
        let bunches = bunches(&mut parts);
        bunches.iter().map(|bunch| bunch.iter().map(|part| part.batch.count).collect()).collect()
    }

    #[test]
    fn writes_of_one_group_travel_together_in_order() {
        assert_eq!(shape(&[(2, 1, 0), (1, 2, 0), (2, 3, 0), (1, 4, 0)]), [[2, 4], [1, 3]]);
        assert_eq!(shape(&[]), Vec::<Vec<u32>>::new());
    }

    #[test]
    fn a_step_of_a_transaction_never_waits_with_others() {
        let part = |command: &Command| ForwardedWrite {
            group: 1,
            batch: Batch::new(slice::from_ref(command)),
            deadline: Instant::now(),
            traced: None,
            reply: oneshot::channel().0,
        };
        let finish = Command::Finish(Finish { id: TxnId(1), commits: true });
        let plain = Command::Delete(Delete { key: Key::new(0, b"k").unwrap(), condition: Condition::None });
        assert!(go_together(&part(&plain), &part(&plain)));
        assert!(!go_together(&part(&plain), &part(&finish)));
        assert!(!go_together(&part(&finish), &part(&plain)));
    }

    #[test]
    fn a_message_ends_before_it_is_too_long_or_would_end_too_early_for_some() {
        let max = PACKED_COMMANDS_MAX as u32;
        assert_eq!(shape(&[(1, max - 1, 0), (1, 1, 0), (1, 1, 0)]), [vec![max - 1, 1], vec![1]]);
        assert_eq!(shape(&[(1, max + 1, 0), (1, 1, 0)]), [[max + 1], [1]]);
        let within = FORWARDED_DEADLINES_WITHIN.as_millis() as u64;
        assert_eq!(shape(&[(1, 1, 0), (1, 2, within), (1, 3, within + 1)]), [vec![1, 2], vec![3]]);
        assert_eq!(shape(&[(1, 1, 1000), (1, 2, 0)]), [[1], [2]]);
    }
}
