//! Forwards writes to remote leaders. Writes that arrive in the same scheduler iteration are batched into one
//! message per group, and proposed as a unit.
//!
//! The leader proposes all commands of a message or none, so the message's outcome applies to every write in
//! it. The exception is a rejection, which may concern only one of them. Nothing was proposed in that case,
//! so each write is resent on its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_base::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX};
use quorate_base::{GroupId, NodeId, task};
use quorate_common::trace;
use quorate_common::trace::RequestTrace;
use quorate_group::Batch;
use quorate_net::transport::{CallError, Transport};
use quorate_state::command::{ApplyStaged, Replies, Stage};
use quorate_util::outcome::Outcome;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::deadline::{left, millis_until};
use crate::limits::{FORWARDED_DEADLINES_WITHIN, FORWARDED_QUEUED_MAX};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};

/// The result of a write that was forwarded, or could not be sent.
pub(crate) type ForwardResult = Result<Forwarded<Replies>, CallError>;

/// Per-peer queues of writes to forward.
#[derive(Debug)]
pub(crate) struct Forwarder {
    transport: Transport,
    queues: Mutex<BTreeMap<NodeId, mpsc::Sender<ForwardedWrite>>>,
}

/// A write queued for forwarding.
#[derive(Debug)]
struct ForwardedWrite {
    group: GroupId,
    batch: Batch,
    deadline: Instant,
    /// The write's trace, if any. Traced writes are never batched.
    traced: Option<Arc<RequestTrace>>,
    reply: oneshot::Sender<ForwardResult>,
}

impl Forwarder {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { transport, queues: Mutex::default() }
    }

    /// Forwards a write to another node. Completes by the deadline unless a large message is still being transferred,
    /// and may time out up to [`FORWARDED_DEADLINES_WITHIN`] earlier.
    pub(crate) async fn write(
        &self,
        node: NodeId,
        group: GroupId,
        batch: Batch,
        deadline: Instant,
    ) -> ForwardResult {
        let (reply, outcome) = oneshot::channel();
        let write = ForwardedWrite { group, batch, deadline, traced: trace::current_trace(), reply };
        if self.queue_to(node).try_send(write).is_err() {
            return Err(CallError::NotSent(format!("too many writes are queued for node {node}")));
        }
        outcome.await.unwrap_or_else(|_| Err(CallError::Lost("the node is stopping".into())))
    }

    fn queue_to(&self, node: NodeId) -> mpsc::Sender<ForwardedWrite> {
        let begin = || {
            let (queue, writes) = mpsc::channel(FORWARDED_QUEUED_MAX);
            task::spawn(forward(self.transport.clone(), node, writes));
            queue
        };
        self.queues.lock().entry(node).or_insert_with(begin).clone()
    }
}

/// Sends the queued writes to one node, until the forwarder is dropped.
async fn forward(transport: Transport, node: NodeId, mut queue: mpsc::Receiver<ForwardedWrite>) {
    let (mut writes, mut in_flight) = (Vec::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            received = queue.recv_many(&mut writes, FORWARDED_QUEUED_MAX) => {
                if received == 0 {
                    return;
                }
                // Yield so that other ready tasks can add their writes to the same message.
                yield_now().await;
                while let Ok(write) = queue.try_recv() {
                    writes.push(write);
                }
                in_flight.extend(pack_messages(&mut writes).into_iter().map(|message| send(&transport, node, message)));
            }
            Some(()) = in_flight.next() => {}
        }
    }
}

/// Packs writes into messages, preserving their order within each group.
fn pack_messages(writes: &mut Vec<ForwardedWrite>) -> Vec<Vec<ForwardedWrite>> {
    writes.sort_by_key(|write| write.group);
    let mut messages: Vec<Vec<ForwardedWrite>> = Vec::new();
    let (mut bytes, mut commands) = (0, 0);
    for write in writes.drain(..) {
        bytes += write.batch.commands.len();
        commands += write.batch.count as usize;
        let fits = bytes <= BATCH_BYTES_TARGET && commands <= BATCH_COMMANDS_MAX;
        match messages.last_mut() {
            Some(message) if fits && can_batch(&message[0], &write) => message.push(write),
            _ => {
                (bytes, commands) = (write.batch.commands.len(), write.batch.count as usize);
                messages.push(vec![write]);
            }
        }
    }
    messages
}

fn can_batch(first: &ForwardedWrite, other: &ForwardedWrite) -> bool {
    let apart = first.deadline.max(other.deadline) - first.deadline.min(other.deadline);
    let goes_alone = |write: &ForwardedWrite| {
        // The leader looks for a staged command, and for the declared size of a large value, only in the first command.
        Stage::declared_bytes(&write.batch.commands).is_some()
            || ApplyStaged::first_of(&write.batch.commands).is_some()
            || write.traced.is_some()
            || write.batch.settles_outcome
            || write.batch.latch.is_some()
    };
    !goes_alone(first)
        && !goes_alone(other)
        && first.group == other.group
        // Steps conflict more often than other writes, and a message that would wait is resent in parts.
        && first.batch.is_txn_step == other.batch.is_txn_step
        && apart <= FORWARDED_DEADLINES_WITHIN
}

async fn send(transport: &Transport, node: NodeId, message: Vec<ForwardedWrite>) {
    let result = call_write(transport, node, &message).await;
    if message.len() > 1 && is_refusal(&result) {
        join_all(message.into_iter().map(|write| async move {
            let alone = call_write(transport, node, std::slice::from_ref(&write)).await;
            complete(vec![write], alone);
        }))
        .await;
    } else {
        complete(message, result);
    }
}

/// Returns whether the message was rejected before being proposed, possibly because of only one of its
/// writes.
fn is_refusal(result: &ForwardResult) -> bool {
    matches!(result, Ok(Err(Declined::Error(error))) if error.outcome == Some(Outcome::NotApplied))
}

async fn call_write(transport: &Transport, node: NodeId, message: &[ForwardedWrite]) -> ForwardResult {
    let deadline = message.iter().map(|write| write.deadline).min().unwrap_or_else(Instant::now);
    let batch = Batch::joined(message.iter().map(|write| &write.batch));
    let body = rpc::put_write(message[0].group, millis_until(deadline), &batch, message[0].traced.as_deref());
    let response = transport.call_unordered(node, rpc::WRITE, body, left(deadline)).await?;
    match rpc::forwarded(response, quorate_state::command::replies) {
        Ok(Ok(written)) if written.replies.len() != batch.count as usize => {
            let (replies, commands) = (written.replies.len(), batch.count);
            let detail = format!("the response has {replies} replies for {commands} commands");
            Err(CallError::Lost(detail))
        }
        Ok(response) => Ok(response),
        Err(error) => Err(CallError::Lost(format!("malformed response: {error}"))),
    }
}

fn complete(message: Vec<ForwardedWrite>, result: ForwardResult) {
    match result {
        Ok(Ok(Replies { time_ms, replies })) => {
            let mut replies = replies.into_iter();
            for write in message {
                let replies = replies.by_ref().take(write.batch.count as usize).collect();
                // The receiver is gone if the request was cancelled.
                let _ = write.reply.send(Ok(Ok(Replies { time_ms, replies })));
            }
        }
        refused => message.into_iter().for_each(|write| drop(write.reply.send(refused.clone()))),
    }
}

#[cfg(test)]
mod tests {
    use std::slice;
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_base::key::Key;
    use quorate_state::command::{Command, Condition, Delete, Finish, Prepare, Txn, TxnId};

    use super::*;

    /// Packs writes, given as (group, command count, deadline in ms from now), and returns the command counts
    /// in each message.
    fn shape(writes: &[(GroupId, u32, u64)]) -> Vec<Vec<u32>> {
        let now = Instant::now();
        let write = |&(group, count, ms): &(GroupId, u32, u64)| {
            let batch = Batch::received(Bytes::new(), count);
            let deadline = now + Duration::from_millis(ms);
            ForwardedWrite { group, batch, deadline, traced: None, reply: oneshot::channel().0 }
        };
        let mut writes = writes.iter().map(write).collect();
        let messages = pack_messages(&mut writes);
        messages.iter().map(|message| message.iter().map(|write| write.batch.count).collect()).collect()
    }

    #[test]
    fn writes_to_one_group_are_batched_in_order() {
        assert_eq!(shape(&[(2, 1, 0), (1, 2, 0), (2, 3, 0), (1, 4, 0)]), [[2, 4], [1, 3]]);
        assert_eq!(shape(&[]), Vec::<Vec<u32>>::new());
    }

    #[test]
    fn steps_share_messages_unless_they_unlock_keys() {
        let write = |command: &Command| ForwardedWrite {
            group: 1,
            batch: Batch::new(slice::from_ref(command)),
            deadline: Instant::now(),
            traced: None,
            reply: oneshot::channel().0,
        };
        let finish = Command::Finish(Finish { id: TxnId(1), commits: true });
        let plain = Command::Delete(Delete { key: Key::new(0, b"k").unwrap(), condition: Condition::None });
        assert!(can_batch(&write(&plain), &write(&plain)));
        assert!(!can_batch(&write(&plain), &write(&finish)));
        let txn = Txn::new(Vec::new(), vec![plain.clone()]);
        let prepare = Command::Prepare(Prepare {
            id: TxnId(2),
            coordinator: 2,
            in_order: true,
            is_pipeline: false,
            txn,
        });
        assert!(can_batch(&write(&prepare), &write(&prepare)));
        assert!(!can_batch(&write(&prepare), &write(&plain)));
        assert!(!can_batch(&write(&prepare), &write(&finish)));
        assert!(!can_batch(&write(&finish), &write(&prepare)));
    }

    #[test]
    fn messages_are_split_by_size_and_deadline() {
        let max = BATCH_COMMANDS_MAX as u32;
        assert_eq!(shape(&[(1, max - 1, 0), (1, 1, 0), (1, 1, 0)]), [vec![max - 1, 1], vec![1]]);
        assert_eq!(shape(&[(1, max + 1, 0), (1, 1, 0)]), [[max + 1], [1]]);
        let within = FORWARDED_DEADLINES_WITHIN.as_millis() as u64;
        assert_eq!(shape(&[(1, 1, 0), (1, 2, within), (1, 3, within + 1)]), [vec![1, 2], vec![3]]);
        assert_eq!(shape(&[(1, 1, 1000), (1, 2, 0)]), [[1], [2]]);
    }
}
