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
use quorate_node::ReadOk;
use quorate_node::routing::Requesters;
use quorate_primitives::task;
use quorate_state::command::Command;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Popped, Popper};
use crate::client_registry::RespClient;
use crate::limits::{POP_BATCH_MAX, POP_UNCHECKED_TIME};

/// The queues of a node.
#[derive(Debug, Default)]
pub(crate) struct PopQueues(Mutex<Queues>);

#[derive(Debug, Default)]
struct Queues {
    /// The waiting callers, by the encoded store commands of their pop. A queue exists while its task runs.
    waiting: BTreeMap<Bytes, Members>,
    arrivals: u64,
}

/// Callers, by the number of their arrival.
type Members = BTreeMap<u64, Member>;

/// The terms of one caller's pop.
#[derive(Debug)]
pub(crate) struct PopRequest {
    /// The client of a blocking pop, which is executed only while that client is connected. Any other command
    /// that has been received is executed even if its client has left, as in Redis.
    pub(crate) blocking_client: Option<Arc<RespClient>>,
    /// The time after which the pop is no longer proposed.
    pub(crate) propose_by: Instant,
    /// The time until which the caller waits for its commit, at least.
    pub(crate) deadline: Instant,
}

#[derive(Debug)]
struct Member {
    request: PopRequest,
    requesters: Requesters,
    /// The time from which the socket of a blocking client is checked before its pop is proposed.
    checked_from: Instant,
    reply: oneshot::Sender<Result<Option<Popped>>>,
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
        request: PopRequest,
    ) -> Result<Option<Popped>> {
        let mut id = Vec::new();
        for pop in &pops {
            pop.put(&mut id);
        }
        let id = Bytes::from(id);

        let propose_by = request.propose_by;
        let (reply, mut replied) = oneshot::channel();
        let (arrival, is_first) = self.join(&id, request, reply);
        if is_first {
            let queue = Queue { queues: self.clone(), id: id.clone(), is_closed: false };
            task::spawn(queue.serve(node.clone(), pops));
        }

        let result = match timeout_at(propose_by, &mut replied).await {
            Ok(result) => result,
            Err(_) if self.withdraw(&id, arrival) => return Err(not_proposed()),
            // The pop is in flight, and a reply without its result would lose the element.
            Err(_) => replied.await,
        };
        result.unwrap_or_else(|_| Err(Error::unknown(ErrorKind::Timeout, "the node is stopping")))
    }

    /// Adds a caller. Returns the number of its arrival, and whether it has opened the queue.
    fn join(
        &self,
        id: &Bytes,
        request: PopRequest,
        reply: oneshot::Sender<Result<Option<Popped>>>,
    ) -> (u64, bool) {
        let mut queues = self.0.lock();
        queues.arrivals += 1;
        let arrival = queues.arrivals;
        let is_first = !queues.waiting.contains_key(id);

        // A tool such as `nc` ends its input after the command, and still reads the reply. That looks like a
        // disconnect, so a pop that does not have to wait is not checked.
        let mut checked_from = Instant::now();
        if is_first {
            checked_from += POP_UNCHECKED_TIME;
        }

        let member = Member { request, requesters: Requesters::current(), checked_from, reply };
        queues.waiting.entry(id.clone()).or_default().insert(arrival, member);
        (arrival, is_first)
    }

    /// Removes a caller from its queue. Returns `false` if it is in a batch.
    fn withdraw(&self, id: &Bytes, arrival: u64) -> bool {
        self.0.lock().waiting.get_mut(id).is_some_and(|members| members.remove(&arrival).is_some())
    }
}

impl Member {
    /// Fails if the pop must no longer be proposed.
    fn check(&self) -> Result<()> {
        self.requesters.check()?;
        let has_left = self.reply.is_closed()
            || self.request.blocking_client.as_ref().is_some_and(|client| client.is_gone());
        if has_left || Instant::now() >= self.request.propose_by { Err(not_proposed()) } else { Ok(()) }
    }

    fn finish(self, result: Result<Option<Popped>>) {
        // Only a request over HTTP can be dropped, when its client leaves.
        let _ = self.reply.send(result);
    }
}

/// One queue, as its task sees it.
struct Queue {
    queues: Arc<PopQueues>,
    id: Bytes,
    is_closed: bool,
}

impl Drop for Queue {
    /// If the task has not run to its end, fails the callers, so that the next one starts a new task.
    fn drop(&mut self) {
        if !self.is_closed {
            self.queues.0.lock().waiting.remove(&self.id);
        }
    }
}

impl Queue {
    /// Serves one batch after the other, until no caller waits.
    async fn serve(mut self, node: ClusterNode, pops: Vec<Command>) {
        let mut popper = Popper::new(&node, &pops);
        while let Some((newest, read_deadline)) = self.close_unless_awaited() {
            let result = match popper.read(Consistency::Linearizable, read_deadline).await {
                // Where several callers wait, other nodes probably pop too. Taking turns by latches costs
                // less than prepares that abort each other.
                Ok(Some(_)) if self.len() > 1 && popper.expect_conflict() => continue,
                Ok(Some(found)) => {
                    self.commit(&mut popper, &found).await;
                    continue;
                }
                Ok(None) => Ok(None),
                Err(error) => Err(error),
            };

            // The read says nothing to the callers that have arrived since it began.
            for (_, member) in self.take(newest, usize::MAX) {
                member.finish(result.clone());
            }
        }
    }

    /// Returns the newest arrival, and the latest time by which a pop must be proposed. Closes the queue
    /// instead if it is empty.
    fn close_unless_awaited(&mut self) -> Option<(u64, Instant)> {
        let mut queues = self.queues.0.lock();
        let members = queues.waiting.get(&self.id)?;
        let latest = members.values().map(|member| member.request.propose_by).max();
        let awaited = members.keys().next_back().copied().zip(latest);

        if awaited.is_none() {
            queues.waiting.remove(&self.id);
            self.is_closed = true;
        }
        awaited
    }

    fn len(&self) -> usize {
        self.queues.0.lock().waiting.get(&self.id).map_or(0, Members::len)
    }

    /// Removes up to `count` of the first callers, none of which has arrived after `newest`.
    fn take(&self, newest: u64, count: usize) -> Vec<(u64, Member)> {
        let mut queues = self.queues.0.lock();
        let Some(members) = queues.waiting.get_mut(&self.id) else { return Vec::new() };
        members.extract_if(..=newest, |_, _| true).take(count).collect()
    }

    /// Pops for the first callers in one transaction. They may have arrived after the keys were `found`,
    /// because the transaction validates that read.
    async fn commit(&self, popper: &mut Popper<'_>, found: &[ReadOk]) {
        let batch = still_waiting(self.take(u64::MAX, POP_BATCH_MAX)).await;

        // With the earliest deadline, a caller that has waited long would make the outcome unknown for all.
        let Some(deadline) = batch.iter().map(|(_, member)| member.request.deadline).max() else { return };
        let requesters = Requesters::joined(batch.iter().map(|(_, member)| &member.requesters));
        let mut popped = requesters.clone().scope(popper.commit(found, batch.len(), deadline)).await;

        // After an interruption, the node refuses a write if one of its clients has left. The others retry.
        while popped.last().is_some_and(is_refused) && requesters.check().is_err() {
            popped.pop();
        }

        let mut batch = batch.into_iter();
        for (popped, (_, member)) in popped.into_iter().zip(&mut batch) {
            member.finish(Ok(Some(popped)));
        }
        self.return_to_queue(batch);
    }

    /// Puts callers that have no result back at their places, which are ahead of all others.
    fn return_to_queue(&self, batch: impl Iterator<Item = (u64, Member)>) {
        // The time is checked under the lock, because a caller whose time is up tries to withdraw only once.
        let mut queues = self.queues.0.lock();
        let members = queues.waiting.entry(self.id.clone()).or_default();
        for (arrival, member) in batch {
            match member.check() {
                Ok(()) => drop(members.insert(arrival, member)),
                Err(error) => member.finish(Err(error)),
            }
        }
    }
}

/// Returns the callers that are still connected and within their time, and fails the others.
async fn still_waiting(batch: Vec<(u64, Member)>) -> Vec<(u64, Member)> {
    let now = Instant::now();
    let members = || batch.iter().map(|(_, member)| member);
    let doubted = members().filter(|one| one.request.blocking_client.is_some() && now >= one.checked_from);
    let doubted = Requesters::joined(doubted.map(|member| &member.requesters));
    let deadline = members().map(|member| member.request.propose_by).max().unwrap_or(now);
    doubted.check_sockets(deadline).await;

    let mut waiting = Vec::with_capacity(batch.len());
    for (arrival, member) in batch {
        match member.check() {
            Ok(()) => waiting.push((arrival, member)),
            Err(error) => member.finish(Err(error)),
        }
    }
    waiting
}

fn is_refused(popped: &Popped) -> bool {
    matches!(popped.written, Err(Error { kind: ErrorKind::NotReady, outcome: Some(Outcome::NotApplied), .. }))
}

fn not_proposed() -> Error {
    let detail =
        "nothing was popped, because the keys stayed locked or unavailable until the deadline; try again";
    Error::not_applied(ErrorKind::Timeout, detail)
}
