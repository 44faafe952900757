//! The state of a blocking command such as `BLPOP`, between its attempts.
//!
//! The executor attempts the command immediately, and again whenever one of its keys may have an element.
//! In between, the connection waits in `BlockedCommand::wait`. The command finishes when an attempt
//! succeeds or its timeout expires. Nothing is popped between an empty attempt and the timeout reply, so no
//! element is lost.
//!
//! Clients that pop from the same keys with the same command are interchangeable, so only the
//! longest-waiting ones are *active*: they wait at the group's leader, and retry after a leader change. The
//! others queue on this node until an active one finishes.
//!
//! `WAIT`, `SHUTDOWN` and the commands that [wait for a lock or a fill lease](crate::waiting) block in the
//! same way, but wait for [other events](Awaited). A fill lease is one client's exclusive right to fetch a
//! missing key from the origin database.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_cluster::{ClusterNode, FollowerCount};
use quorate_commands::errors;
use quorate_commands::planners::collections::block_timeout;
use quorate_commands::planners::spec::{KeyPositions, Spec};
use quorate_commands::protocol::Value;
use quorate_commands::protocol::parse::Frame;
use quorate_node::{LockWaiter, QueuedRequest, RequestContext};
use quorate_primitives::key::{Key, NamespaceId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::command_table;
use crate::limits::BLOCKED_CLIENTS_ACTIVE_MAX;

/// A command's name, its consumer group if it has one, and its keys.
type QueueId = (&'static str, Bytes, Vec<Key>);

/// The queues of blocked clients. Each has a semaphore, whose permits make a client active, and the number
/// of its clients.
#[derive(Debug, Default)]
pub(crate) struct BlockedQueues(Mutex<BTreeMap<QueueId, (Arc<Semaphore>, usize)>>);

/// A client's membership in a queue.
#[derive(Debug)]
struct QueueTicket {
    queues: Arc<BlockedQueues>,
    id: QueueId,
    permits: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl BlockedQueues {
    fn join(self: &Arc<Self>, id: QueueId) -> QueueTicket {
        let mut queues = self.0.lock();
        let new_queue = || (Arc::new(Semaphore::new(BLOCKED_CLIENTS_ACTIVE_MAX)), 0);
        let (permits, clients) = queues.entry(id.clone()).or_insert_with(new_queue);
        *clients += 1;
        QueueTicket { queues: self.clone(), id, permits: permits.clone(), permit: None }
    }
}

impl QueueTicket {
    /// Waits until the client is active, which it then stays. Returns whether it had to queue.
    async fn activate(&mut self) -> bool {
        if self.permit.is_none() {
            self.permit = self.permits.clone().try_acquire_owned().ok();
        }
        let must_queue = self.permit.is_none();
        if must_queue {
            self.permit = self.permits.clone().acquire_owned().await.ok();
        }
        must_queue
    }
}

impl Drop for QueueTicket {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        if let Some((_, clients)) = queues.get_mut(&self.id) {
            *clients -= 1;
            if *clients == 0 {
                queues.remove(&self.id);
            }
        }
    }
}

/// Returns the queue of a command, or `None` if it does not compete with others for elements, like `XREAD`.
fn queue_of(spec: &Spec, frame: &Frame, keys: &[Key]) -> Option<QueueId> {
    let group = match &frame[..] {
        _ if spec.keys == KeyPositions::STREAMS => return None,
        _ if spec.keys != KeyPositions::STREAMS_OF_GROUP => Bytes::new(),
        // The copy keeps the queue from retaining a client's read buffer.
        [_, option, group, ..] if option.eq_ignore_ascii_case(b"group") => Bytes::copy_from_slice(group),
        _ => return None,
    };
    Some((spec.name, group, keys.to_vec()))
}

/// What a blocked command waits for.
#[derive(Debug)]
pub(crate) enum Awaited {
    /// An element in one of its keys.
    Elements,
    /// For `WAIT`: at least this many followers have the connection's writes.
    Followers(FollowerCount, usize),
    /// The end of the node's shutdown, which closes the connection.
    Shutdown,
    /// The release or expiry of a lock, once the earlier waiters have had it.
    Lock(Box<QueuedRequest>),
    /// The end of another client's fill lease for this key.
    FillLease(Key, Box<LockWaiter>),
    /// Nothing. The command blocks only so that the connection checks that its client is still there,
    /// before another attempt at a lock or a fill lease.
    NextAttempt,
}

/// A command that is blocked.
#[derive(Debug)]
pub(crate) struct BlockedCommand {
    awaited: Awaited,
    pub(crate) frame: Frame,
    keys: Vec<Key>,
    /// The queue that the command joins when it first waits.
    queue: Option<QueueId>,
    ticket: Option<Box<QueueTicket>>,
    /// Whether the command is `XREADGROUP`.
    is_consumer: bool,
    /// When the first attempt started.
    blocked_at: Instant,
    /// When the latest attempt started.
    attempted_at: Instant,
    deadline: Option<Instant>,
    /// If set, the next attempt is the last, and sends this reply if it finds no data.
    final_reply: Option<Value>,
}

/// The outcome of one attempt of a possibly blocking command.
pub(crate) enum AttemptOutcome {
    Finished(Value),
    Blocked(Box<BlockedCommand>),
}

/// Decides whether a command finishes or blocks after an attempt that started at `attempted_at` and produced
/// `reply`. `previous` is the state from earlier attempts, if any.
pub(crate) fn after_attempt(
    spec: &Spec,
    frame: Frame,
    namespace: NamespaceId,
    previous: Option<BlockedCommand>,
    attempted_at: Instant,
    reply: Value,
) -> AttemptOutcome {
    let Some(time) = block_timeout(spec, &frame[1..]) else { return AttemptOutcome::Finished(reply) };
    let is_other_type =
        previous.is_some() && stays_blocked_on_wrong_type(spec) && errors::is_wrong_type(&reply);
    if !reply.is_null() && !errors::is_retryable(&reply) && !is_other_type {
        return AttemptOutcome::Finished(reply);
    }

    let mut blocked = previous.unwrap_or_else(|| {
        // With two keys, the second is the destination, so only the first is waited on.
        let sources = if spec.keys == KeyPositions::TWO { 1 } else { usize::MAX };
        let keys = command_table::keys(spec, &frame).take(sources);
        let keys: Vec<Key> = keys.filter_map(|key: &Bytes| Key::new(namespace, key).ok()).collect();
        let deadline = if time.is_zero() { None } else { attempted_at.checked_add(time) };
        let queue = queue_of(spec, &frame, &keys);
        BlockedCommand {
            awaited: Awaited::Elements,
            frame,
            keys,
            queue,
            ticket: None,
            is_consumer: spec.keys == KeyPositions::STREAMS_OF_GROUP,
            blocked_at: attempted_at,
            attempted_at,
            deadline,
            final_reply: None,
        }
    });
    blocked.attempted_at = attempted_at;

    match blocked.final_reply {
        Some(last) => AttemptOutcome::Finished(last),
        None => AttemptOutcome::Blocked(Box::new(blocked)),
    }
}

/// Returns whether the command stays blocked when its key is replaced by a value of another type, as in
/// Redis. Commands with two keys do not, because the error may refer to the destination.
fn stays_blocked_on_wrong_type(spec: &Spec) -> bool {
    ![KeyPositions::TWO, KeyPositions::STREAMS_OF_GROUP].contains(&spec.keys)
}

impl BlockedCommand {
    /// Creates the state of a command that waits for something other than elements.
    pub(crate) fn without_keys(awaited: Awaited, deadline: Option<Instant>) -> Self {
        let now = Instant::now();
        Self {
            awaited,
            frame: Frame::default(),
            keys: Vec::new(),
            queue: None,
            ticket: None,
            is_consumer: false,
            blocked_at: now,
            attempted_at: now,
            deadline,
            final_reply: None,
        }
    }

    /// Returns the reply to a `WAIT` that is no longer blocked: the count, or the error of `CLIENT UNBLOCK`.
    pub(crate) fn reply_to_wait(self) -> Value {
        match (self.final_reply, self.awaited) {
            (Some(error @ Value::Error(_)), _) => error,
            (_, Awaited::Followers(count, _)) => Value::count(count.get()),
            _ => Value::err("internal error: another command is blocked"),
        }
    }

    pub(crate) fn awaits_lock_or_lease(&self) -> bool {
        matches!(self.awaited, Awaited::Lock(_) | Awaited::FillLease(..) | Awaited::NextAttempt)
    }

    /// Returns how long a command may still wait for a lock or a fill lease after its next attempt.
    ///
    /// # Errors
    /// The command's reply, if its wait has failed or `CLIENT UNBLOCK … ERROR` has ended it.
    pub(crate) fn remaining_wait(&self) -> Result<Duration, Value> {
        match (&self.final_reply, self.deadline) {
            (Some(error @ Value::Error(_)), _) => Err(error.clone()),
            (None, Some(deadline)) => Ok(deadline.saturating_duration_since(Instant::now())),
            _ => Ok(Duration::ZERO),
        }
    }

    /// Returns the request of a command that waits for a lock, which has a place in that lock's queue.
    pub(crate) fn into_queued_request(self) -> Option<Box<QueuedRequest>> {
        match self.awaited {
            Awaited::Lock(queued) => Some(queued),
            _ => None,
        }
    }

    /// Waits until another attempt is worthwhile. If the deadline passes or the wait fails, that attempt is
    /// the last.
    pub(crate) async fn wait(&mut self, node: &ClusterNode, queues: &Arc<BlockedQueues>) {
        if let Some(id) = self.queue.take() {
            self.ticket = Some(Box::new(queues.join(id)));
        }

        let deadline = self.deadline;

        // This limits the reads of the lock or the fill lease, but not the wait itself.
        let reading =
            || RequestContext::internal(deadline.unwrap_or_else(Instant::now) + node.request_timeout());
        let woken = async {
            match &mut self.awaited {
                Awaited::Elements => {}
                Awaited::Followers(count, required) => {
                    Box::pin(node.await_followers(count, *required)).await;
                    return Ok(());
                }
                Awaited::Shutdown => return std::future::pending().await,
                // These futures are boxed, so that they do not enlarge the wait of every blocked client.
                Awaited::Lock(queued) => {
                    return node.locks().await_chance(queued, reading()).boxed().await;
                }
                Awaited::FillLease(key, waiter) => {
                    return node.fill_leases().await_fetch(key, waiter, reading()).boxed().await;
                }
                Awaited::NextAttempt => return Ok(()),
            }

            // The leader reports the deletion of a stream only to active consumers. A consumer that had to
            // queue may have missed that, so it makes another attempt at once.
            if let Some(ticket) = &mut self.ticket
                && ticket.activate().await
                && self.is_consumer
            {
                return Ok(());
            }
            node.blocked_keys().await_elements(&self.keys, self.blocked_at, self.attempted_at).await;
            Ok(())
        };
        let timed_out = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };

        let final_reply = tokio::select! {
            result = woken => result.err().map(Value::from),
            () = timed_out => Some(Value::NullArray),
        };
        if let Some(reply) = final_reply {
            self.finish_with(reply);
        }
    }

    pub(crate) fn has_timeout(&self) -> bool {
        self.deadline.is_some()
    }

    /// Makes the next attempt the last one. `reply` is sent if it finds nothing.
    pub(crate) fn finish_with(&mut self, reply: Value) {
        self.final_reply = Some(reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only *active* clients wait at the group's leader. The others queue on this node, in a separate queue
    /// for each command.
    #[test]
    fn only_the_first_clients_of_a_queue_are_active() {
        let queues = Arc::<BlockedQueues>::default();
        let join = |name| queues.join((name, Bytes::new(), Vec::new()));
        let is_active = |ticket: &mut QueueTicket| ticket.activate().now_or_never().is_some();
        let mut active: Vec<_> = (0..BLOCKED_CLIENTS_ACTIVE_MAX).map(|_| join("blpop")).collect();
        assert!(active.iter_mut().all(is_active));
        let mut queued = join("blpop");
        assert!(!is_active(&mut queued) && is_active(&mut join("bzpopmin")));
        active.pop();
        assert!(is_active(&mut queued));
        drop((active, queued));
        assert!(queues.0.lock().is_empty());
    }
}
