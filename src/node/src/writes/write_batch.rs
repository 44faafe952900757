//! Joins the concurrent writes to a group into one batch (`docs/design/request-path.md`). The batch
//! has one proposal id, deadline and retry loop, one admission check and one message to the leader.
//!
//! The leader proposes all commands of a batch or none, so the batch's outcome applies to every request in
//! it. The exception is a refusal, which may concern only one of them. Nothing was proposed in that case, so
//! each request is sent again on its own.

use std::mem::replace;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_api::batch_fault::{BatchFault, retry_size};
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::namespace::ReplicationMode;
use quorate_group::Batch;
use quorate_primitives::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX};
use quorate_primitives::{GroupId, task};
use quorate_runtime::batching::{Batches, Execution};
use quorate_state::command::{ApplyStaged, Replies, Reply, Stage};
use quorate_telemetry::trace;
use quorate_telemetry::trace::{RequestTimings, RequestTrace, TARGET, TraceContext};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::admission::Admission;
use super::large_command::is_large_command;
use super::namespaces::mismatch_of;
use super::proposal::Proposals;
use crate::RequestContext;
use crate::limits::GROUP_COMMIT_YIELDS_MAX;
use crate::routing::{Requesters, Router, unknown};
use crate::rpc::Forwarded;
use crate::writes::DecidedTxn;

/// The requests of an open batch, which further requests may still join.
#[derive(Debug)]
struct OpenWrites {
    group: GroupId,
    /// The class of the requests, or `None` for a request that is sent alone.
    class: Option<Class>,
    requests: Vec<Batch>,
    requesters: Requesters,
    /// The total number of commands in `requests`.
    commands: usize,
    /// Their total encoded size.
    bytes: usize,
    /// The trace of the first traced request, under which the batch logs its steps.
    trace: Option<Arc<RequestTrace>>,
}

/// Requests are joined only with those of the same class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Ordinary,
    /// Writes that may be acknowledged before they are applied. They have no proposal id.
    Async,
    /// The commands of the cross-group commit protocol, such as prepares. They are kept apart because they
    /// conflict more often than other writes, and a batch that would wait for a key must be split and sent
    /// again.
    TxnStep,
}

#[derive(Debug)]
struct BatchResult {
    /// Each request takes its own replies out.
    replies: Result<Mutex<Replies>>,
    /// The requests, if they must be sent again on their own.
    refused: Vec<Batch>,
    timings: RequestTimings,
}

impl Class {
    /// Returns `None` for a request that is sent alone. That includes the prepare of a commit round (a
    /// transaction that many clients' writes share), and a request with a latch (a claim on its keys in the
    /// leader's memory).
    fn of(request: &Batch) -> Option<Self> {
        // These requests must be the first of their batch. The leader looks only at the first command to
        // find a large command that was sent in chunks (staged), or the declared size of a large value.
        let is_staged = Stage::declared_bytes(&request.commands).is_some()
            || ApplyStaged::first_of(&request.commands).is_some();
        if is_staged
            || request.is_round
            || request.latch.is_some()
            || request.count == 0
            || request.sets_namespaces()
        {
            None
        } else if request.is_txn_step {
            Some(Self::TxnStep)
        } else if request.replication == ReplicationMode::Async {
            Some(Self::Async)
        } else {
            Some(Self::Ordinary)
        }
    }
}

impl Default for OpenWrites {
    fn default() -> Self {
        let requesters = Requesters::NONE.clone();
        Self { group: 0, class: None, requests: Vec::new(), requesters, commands: 0, bytes: 0, trace: None }
    }
}

impl OpenWrites {
    fn accepts(&self, group: GroupId, class: Option<Class>, commands: usize, bytes: usize) -> bool {
        self.group == group
            && class.is_some()
            && self.class == class
            && self.commands + commands <= BATCH_COMMANDS_MAX
            && self.bytes + bytes <= BATCH_BYTES_TARGET
    }

    /// Adds a request. Returns its index, and the position of its first command.
    fn add(
        &mut self,
        group: GroupId,
        class: Option<Class>,
        request: Batch,
        requesters: &Requesters,
    ) -> (usize, usize) {
        let position = (self.requests.len(), self.commands);
        self.group = group;
        self.class = class;
        self.commands += request.count as usize;
        self.bytes += request.commands.len();
        self.requests.push(request);
        self.requesters.add(requesters);
        match &self.trace {
            Some(first) => tracing::debug!(target: TARGET, group, batch = first.id(), "join"),
            None => self.trace = trace::current_trace(),
        }
        position
    }
}

/// Executes writes within one group.
pub struct Writer {
    /// A reference to this writer, for the tasks that execute batches.
    this: Weak<Self>,
    pub(crate) router: Arc<Router>,
    /// The checks that precede a proposal.
    pub admission: Admission,
    write_batches: Batches<OpenWrites, BatchResult>,
    /// Counts the requests for all groups, so that their batches close at the same time and share a disk
    /// sync.
    arrivals: AtomicU64,
    pub(crate) proposals: Proposals,
    /// The queue to the resolver, which removes the chunks of large values that are no longer needed.
    pub(super) resolver: mpsc::Sender<DecidedTxn>,
}

impl Writer {
    pub(crate) fn new(router: Arc<Router>, resolver: mpsc::Sender<DecidedTxn>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            admission: Admission::new(router.clone()),
            write_batches: Batches::default(),
            arrivals: AtomicU64::new(0),
            proposals: Proposals::new(router.id),
            resolver,
            router,
        })
    }

    /// Executes commands exactly once, in one log entry, at whichever node leads the group. A large command
    /// is staged first, and its progress extends the deadline. The replication mode is the strongest among
    /// those of the request and its namespaces.
    ///
    /// # Errors
    /// Not applied: `no-leader`, `moving` if the group was removed, `unknown-namespace` if a namespace was
    /// deleted, `too-large`, or the leader's refusal, such as `queue-full`, `quota-exceeded` or `disk-full`.
    ///
    /// The outcome is unknown (`timeout` or `no-leader`) if the commands were sent and their result cannot be
    /// recovered before the deadline. The result of `async` commands is never recovered. A malformed reply is
    /// `internal`, also with an unknown outcome.
    pub async fn write_group(
        &self,
        group: GroupId,
        mut request: Batch,
        context: RequestContext<'_>,
    ) -> Result<Replies> {
        trace::record(|stats| stats.group = Some(group));

        // This wait must not delay the other requests of a batch.
        if self.router.may_have_late_input(context.requesters) {
            self.router.confirm_for(group, context).await?;
        }
        self.apply_namespaces(&mut request, context.requesters)?;

        // Boxing keeps the state of the rare cases out of the future of every write.
        let replies = if is_large_command(group, &request) {
            Box::pin(self.write_large(group, request, context)).await?
        } else {
            let class = Class::of(&request);
            let count = request.count as usize;
            let bytes = request.commands.len();
            let ((index, first), completion, execution) = self.write_batches.join(
                context.deadline,
                |open| open.accepts(group, class, count, bytes),
                |open| open.add(group, class, request, context.requesters),
            );
            self.arrivals.fetch_add(1, Ordering::Relaxed);

            if let Some(execution) = execution
                && let Some(writer) = self.this.upgrade()
            {
                task::spawn_with(|| writer.execute_batch(execution));
            }

            // If the combined batch was refused, this request is sent again on its own.
            let result = completion.wait().await;
            let result = result
                .ok_or_else(|| unknown(group, context.deadline, "the node is stopping or stalled".into()))?;
            trace::record(|stats| stats.timings.include(&result.timings));
            match (result.refused.get(index), &result.replies) {
                (Some(request), _) => Box::pin(self.write_alone(group, request.clone(), context)).await?,
                (None, Ok(replies)) => take_replies(&mut replies.lock(), first, count),
                (None, Err(error)) => return Err(error.clone()),
            }
        };

        replies
            .decompressed()
            .map_err(|error| Error::unknown(ErrorKind::Internal, error.to_string()).group(group))
    }

    async fn execute_batch(self: Arc<Self>, mut execution: Execution<OpenWrites, BatchResult>) {
        let opened_at = Instant::now();
        self.gather().await;
        let (OpenWrites { group, mut requests, requesters, trace, .. }, deadline) = execution.close();
        let open_for = opened_at.elapsed();
        let traced = TraceContext::new(None, trace, false);
        let written = Box::pin(self.write_entry(group, Batch::joined(&requests), requesters.until(deadline)));
        let (replies, mut stats, _) = trace::with_context(traced, written).await;
        stats.timings.queued += open_for;

        // The batch was also refused if the group has another version (epoch) of a namespace's settings.
        let is_refused = match &replies {
            Ok(replies) => mismatch_of(replies).is_some(),
            Err(error) => retry_size(requests.len(), BatchFault::of(error)).is_some(),
        };
        if !is_refused {
            requests = Vec::new();
        }
        execution.complete(BatchResult {
            replies: replies.map(Mutex::new),
            refused: requests,
            timings: stats.timings,
        });
    }

    /// Yields until no more requests arrive, so that those that are ready can join the batch. One poll of the
    /// sockets wakes many tasks, and a larger log entry saves more time than a yield costs.
    async fn gather(&self) {
        for _ in 0..GROUP_COMMIT_YIELDS_MAX {
            let before = self.arrivals.load(Ordering::Relaxed);
            yield_now().await;
            if self.arrivals.load(Ordering::Relaxed) == before {
                return;
            }
        }
    }

    /// Proposes a batch that another node has sent.
    pub(crate) async fn serve_write(
        &self,
        group: GroupId,
        batch: Batch,
        deadline: Instant,
    ) -> Forwarded<Replies> {
        let newest_epoch = batch.namespaces.as_slice().iter().map(|(_, changed_at)| *changed_at).max();
        let replies = self.propose_local(group, batch, deadline).await?;
        if mismatch_of(&replies).is_some() {
            // The group may lag behind the sender. Make this node fetch the newer metadata, with which it
            // then updates the group.
            self.router.metadata.report_epoch(newest_epoch.unwrap_or(0));
        }
        Ok(replies)
    }
}

/// Moves the replies to one request out of those to its batch, and leaves placeholders.
fn take_replies(all: &mut Replies, first: usize, count: usize) -> Replies {
    let own = all.replies.iter_mut().skip(first).take(count);
    Replies { time_ms: all.time_ms, replies: own.map(|reply| replace(reply, Reply::Done)).collect() }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use bytes::Bytes;
    use quorate_primitives::key::Key;
    use quorate_state::command::{Command, Condition, Delete, Prepare, Txn, TxnId};

    use super::*;

    fn are_joined(first: (GroupId, Batch), second: (GroupId, Batch)) -> bool {
        let (group, second) = second;
        let mut open = OpenWrites::default();
        open.add(first.0, Class::of(&first.1), first.1, Requesters::NONE);
        open.accepts(group, Class::of(&second), second.count as usize, second.commands.len())
    }

    #[test]
    fn only_requests_of_one_group_and_class_are_joined() {
        let plain = Command::Delete(Delete { key: Key::new(0, b"k").unwrap(), condition: Condition::None });
        let txn = Txn::new(Vec::new(), vec![plain.clone()]);
        let prepare = Prepare::lock(TxnId(2), txn);
        let plain = Batch::new(slice::from_ref(&plain));
        let classes = [
            plain.clone(),
            plain.clone().with_replication(ReplicationMode::Async),
            Batch::new(&[Command::Prepare(prepare)]),
        ];
        for first in &classes {
            for second in &classes {
                assert_eq!(are_joined((1, first.clone()), (1, second.clone())), first == second);
                assert!(!are_joined((1, first.clone()), (2, second.clone())));
            }
        }

        // A request whose sender has claimed keys at the leader (latches) is always sent alone.
        let latched = plain.with_latch(Some(7));
        assert!(!are_joined((1, latched.clone()), (1, latched)));
    }

    #[test]
    fn batch_is_limited_in_commands_and_bytes() {
        let request = |count: usize, bytes| (1, Batch::encoded(Bytes::from(vec![0; bytes]), count));
        assert!(are_joined(request(BATCH_COMMANDS_MAX - 1, 1), request(1, 1)));
        assert!(!are_joined(request(BATCH_COMMANDS_MAX, 1), request(1, 1)));
        assert!(are_joined(request(1, BATCH_BYTES_TARGET - 1), request(1, 1)));
        assert!(!are_joined(request(1, BATCH_BYTES_TARGET), request(1, 1)));
    }
}
