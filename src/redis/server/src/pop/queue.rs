//! Group commit for pops whose keys span groups. Such a pop is a transaction that locks its keys, so
//! identical pops could only take turns. A node's identical pops therefore wait in a queue, and share
//! transactions.
//!
//! A task serves each queue, so that a caller that leaves cancels nothing. The task has one transaction in
//! flight, and never waits for more callers. It chooses the callers just before it proposes their pops,
//! because an element that was popped is never pushed back.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Outcome, Result};
use quorate_cluster::ClusterNode;
use quorate_config::Consistency;
use quorate_node::txn::caller_queue::{Caller, CallerQueue, QueuedWork};
use quorate_node::{ReadOk, RequestContext, Requesters};
use quorate_primitives::task;
use quorate_state::command::Command;
use tokio::time::Instant;

use super::{Popped, Popper};
use crate::client_registry::RespClient;
use crate::limits::{POP_BATCH_MAX, POP_UNCHECKED_TIME};

/// The queues of a node, by the encoded store commands of their pop. A queue exists while its task runs.
#[derive(Debug, Default)]
pub(crate) struct PopQueues(Mutex<BTreeMap<Bytes, Arc<CallerQueue<Pop>>>>);

/// The terms of one caller's pop.
#[derive(Debug)]
pub(crate) struct PopRequest<'a> {
    /// The client of a blocking pop, which is executed only while that client is connected. Any other command
    /// that has been received is executed even if its client has left, as in Redis.
    pub(crate) blocking_client: Option<Arc<RespClient>>,
    /// The time after which the pop is no longer proposed.
    pub(crate) propose_by: Instant,
    /// The caller waits for its commit at least until this deadline.
    pub(crate) context: RequestContext<'a>,
}

struct Pop {
    blocking_client: Option<Arc<RespClient>>,
    /// The time from which the socket of a blocking client is checked before its pop is proposed.
    checked_from: Instant,
}

impl QueuedWork for Pop {
    type Output = Option<Popped>;
    type Error = Error;

    fn too_late() -> Error {
        let detail =
            "nothing was popped, because the keys stayed locked or unavailable until the deadline; try again";
        Error::not_applied(ErrorKind::Timeout, detail)
    }

    fn is_abandoned(&self) -> bool {
        self.blocking_client.as_ref().is_some_and(|client| client.is_gone())
    }
}

impl PopQueues {
    /// Executes a pop together with the identical ones of other callers. `pops` has the store command for
    /// each key. Returns `None` if all keys are empty.
    ///
    /// # Errors
    /// If the keys cannot be read, or the pop was not proposed in time. The outcome is unknown only if the
    /// node is stopping.
    pub(crate) async fn pop(
        self: &Arc<Self>,
        node: &ClusterNode,
        pops: Vec<Command>,
        PopRequest { blocking_client, propose_by, context }: PopRequest<'_>,
    ) -> Result<Option<Popped>> {
        let mut id = Vec::new();
        for pop in &pops {
            pop.put(&mut id);
        }
        let id = Bytes::from(id);

        // The caller joins under the lock, so that the task cannot close the queue meanwhile.
        let callers;
        let (response, is_first) = {
            let mut queues = self.0.lock();
            let is_first = !queues.contains_key(&id);
            callers = queues.entry(id.clone()).or_default().clone();

            // A tool such as `nc` ends its input after the command, and still reads the reply. That looks
            // like a disconnect, so a pop that does not have to wait is not checked.
            let checked_from = Instant::now() + POP_UNCHECKED_TIME * u32::from(is_first);
            (callers.join(Pop { blocking_client, checked_from }, propose_by, context), is_first)
        };
        if is_first {
            let queue = Queue { queues: self.clone(), id, callers: callers.clone(), is_closed: false };
            task::spawn(queue.serve(node.clone(), pops));
        }

        // A pop in flight has no timeout, because a reply without its result would lose the element.
        let stopping = || Err(Error::unknown(ErrorKind::Timeout, "the node is stopping"));
        response.await.map_or_else(stopping, |(_, result)| result)
    }
}

/// One queue, as its task sees it.
struct Queue {
    queues: Arc<PopQueues>,
    id: Bytes,
    callers: Arc<CallerQueue<Pop>>,
    is_closed: bool,
}

impl Drop for Queue {
    /// If the task has not run to its end, fails the callers, so that the next one starts a new task.
    fn drop(&mut self) {
        if !self.is_closed {
            self.queues.0.lock().remove(&self.id);
            self.callers.take(|_| Ok(true));
        }
    }
}

impl Queue {
    /// Serves one batch after the other, until no caller waits.
    async fn serve(mut self, node: ClusterNode, pops: Vec<Command>) {
        let mut popper = Popper::new(&node, &pops);
        while let Some((newest, read_by)) = self.close_unless_awaited() {
            let result = match popper.read(Consistency::Linearizable, RequestContext::internal(read_by)).await
            {
                // Where several callers wait, other nodes probably pop too. Taking turns by latches costs
                // less than prepares that abort each other.
                Ok(Some(_)) if self.callers.has_several() && popper.expect_conflict() => continue,
                Ok(Some(found)) => {
                    self.commit(&mut popper, &found).await;
                    continue;
                }
                Ok(None) => Ok(None),
                Err(error) => Err(error),
            };

            // The read says nothing to the callers that have arrived since it began.
            for caller in self.callers.take(|caller| Ok(caller.number <= newest)) {
                caller.respond(result.clone());
            }
        }
    }

    /// Returns the newest arrival, and the latest time by which a pop must be proposed. Closes the queue
    /// instead if it is empty.
    fn close_unless_awaited(&mut self) -> Option<(u64, Instant)> {
        let mut queues = self.queues.0.lock();
        let awaited = self.callers.latest();
        if awaited.is_none() {
            queues.remove(&self.id);
            self.is_closed = true;
        }
        awaited
    }

    /// Pops for the first callers in one transaction. They may have arrived after the keys were `found`,
    /// because the transaction validates that read.
    async fn commit(&self, popper: &mut Popper<'_>, found: &[ReadOk]) {
        let mut room = 0..POP_BATCH_MAX;
        let batch = still_waiting(self.callers.take(|_| Ok(room.next().is_some()))).await;
        let Some((requesters, deadline)) = Caller::joined(&batch) else { return };
        let mut popped = popper.commit(found, batch.len(), requesters.until(deadline)).await;

        // After an interruption, the node refuses a write if one of its clients has left. The others retry.
        while popped.last().is_some_and(is_refused) && requesters.check().is_err() {
            popped.pop();
        }

        let mut batch = batch.into_iter();
        for (popped, caller) in popped.into_iter().zip(&mut batch) {
            caller.respond(Ok(Some(popped)));
        }
        self.callers.put_back(batch);
    }
}

/// Returns the callers that are still connected and within their time, and fails the others.
async fn still_waiting(batch: Vec<Caller<Pop>>) -> Vec<Caller<Pop>> {
    let now = Instant::now();
    let doubted =
        batch.iter().filter(|one| one.work.blocking_client.is_some() && now >= one.work.checked_from);
    let doubted = Requesters::joined(doubted.map(|caller| &caller.requesters));
    doubted.check_sockets(batch.iter().map(|caller| caller.join_by).max().unwrap_or(now)).await;
    batch.into_iter().filter_map(Caller::if_waiting).collect()
}

fn is_refused(popped: &Popped) -> bool {
    matches!(popped.written, Err(Error { kind: ErrorKind::NotReady, outcome: Some(Outcome::NotApplied), .. }))
}
