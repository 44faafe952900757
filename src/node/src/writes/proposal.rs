//! Sends a batch of writes to its group's leader, exactly once even across leader changes
//! (`docs/design/retries.md#exactly-once-writes`).
//!
//! Each attempt to execute a batch is a *proposal* with a unique id. The group stores the proposal's
//! replies under that id until a later proposal acknowledges them. The id and these acknowledgements form
//! the proposal's *tag*. If a proposal's outcome is unknown, the node queries the same group, which either
//! returns the stored replies or promises never to apply that proposal. Only then is the batch sent again.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;

use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_config::namespace::ReplicationMode;
use quorate_group::{Batch, Contended, ProposeError};
use quorate_primitives::codec::Decoder;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::{GroupId, NodeId, mutant};
use quorate_runtime::random;
use quorate_state::command::{
    Command, ProposalId, ProposalTag, Recover, Rejection, Replies, Reply, Sender, replies,
};
use quorate_telemetry::trace;
use quorate_telemetry::trace::TARGET;
use quorate_transport::limits::PROPOSAL_BYTES_MAX;
use quorate_transport::peer::CallError;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument as _;

use super::Writer;
use super::admission::check_namespace_quotas;
use super::large_command::staged_batch;
use crate::RequestContext;
use crate::deadline::{left, millis_until};
use crate::errors::contention_timeout;
use crate::limits::{ROUTE_PAUSE, TXN_LEADER_SEARCH_MAX};
use crate::metadata::META_GROUP;
use crate::routing::{Attempt, attempt_of, queue_full, record_forwarded, too_large, unknown, wait_deadline};
use crate::rpc;
use crate::rpc::{Declined, Forwarded};

/// The proposals of this process that are waiting for their replies.
#[derive(Debug)]
pub(crate) struct Proposals {
    /// This node, with a random number that distinguishes this process from its earlier ones.
    sender: Sender,
    groups: Mutex<BTreeMap<GroupId, Window>>,
}

/// The proposals to one group, from the oldest pending one to the newest.
#[derive(Debug, Default)]
struct Window {
    /// The sequence number of the first element of `is_pending`.
    first: u64,
    /// For each sequence number from `first` on, whether its proposal still waits for its replies.
    is_pending: VecDeque<bool>,
    /// Proposals that finished ahead of an older one, since the last tag was issued.
    finished: Vec<u64>,
}

/// A proposal whose replies the group must keep. Dropping it acknowledges them, with the next proposal to the
/// group.
#[derive(Debug)]
pub(crate) struct PendingProposal<'a> {
    proposals: &'a Proposals,
    group: GroupId,
    tag: ProposalTag,
}

impl Proposals {
    pub(super) fn new(node: NodeId) -> Self {
        Self { sender: Sender { node, incarnation: random::bits64() }, groups: Mutex::default() }
    }

    /// Begins a proposal with the next sequence number. Its tag acknowledges the finished proposals: all
    /// below the oldest pending one, and a list of later ones.
    pub(crate) fn begin(&self, group: GroupId) -> PendingProposal<'_> {
        let mut groups = self.groups.lock();
        let window = groups.entry(group).or_default();
        let id = ProposalId { sender: self.sender, sequence: window.first + window.is_pending.len() as u64 };
        window.is_pending.push_back(true);
        let acknowledged_below = window.first;
        let acknowledged =
            window.finished.drain(..).filter(|&sequence| sequence > acknowledged_below).collect();
        PendingProposal { proposals: self, group, tag: ProposalTag { id, acknowledged_below, acknowledged } }
    }
}

impl PendingProposal<'_> {
    pub(crate) fn id(&self) -> ProposalId {
        self.tag.id
    }

    /// Returns the tag for the proposal's batch. At most one copy of the batch may reach the log.
    pub(crate) fn tag(&self) -> ProposalTag {
        self.tag.clone()
    }
}

impl Drop for PendingProposal<'_> {
    fn drop(&mut self) {
        let mut groups = self.proposals.groups.lock();
        let Some(window) = groups.get_mut(&self.group) else { return };
        let sequence = self.tag.id.sequence;
        window.is_pending[(sequence - window.first) as usize] = false;
        if sequence > window.first {
            window.finished.push(sequence);
        }
        while window.is_pending.front() == Some(&false) {
            window.is_pending.pop_front();
            window.first += 1;
        }
    }
}

impl Writer {
    /// Executes a batch of writes exactly once, in one log entry, at whichever node leads the group. The
    /// outcome is unknown only if it cannot be recovered before the deadline, or if the batch is `async`,
    /// which means that it is acknowledged before its commit.
    ///
    /// The values in the replies may be compressed. Rejects oversized batches: they fit into no frame, so the
    /// leader would appear unreachable.
    pub(crate) async fn write_entry(
        &self,
        group: GroupId,
        mut batch: Batch,
        context: RequestContext<'_>,
    ) -> Result<Replies> {
        if batch.commands.len() > PROPOSAL_BYTES_MAX {
            return Err(too_large(group, batch.commands.len()));
        }

        loop {
            // An `async` write gets no proposal id. The group may refuse a proposal with an id when it
            // applies it, but an `async` write has been acknowledged by then.
            let proposal = (batch.replication != ReplicationMode::Async).then(|| self.proposals.begin(group));
            batch.tag = proposal.as_ref().map(PendingProposal::tag);

            let batch = &batch;
            let attempt = |node| self.try_write(node, group, batch, context);

            // Limit a transaction's search for a leader, because it keeps keys locked in other groups.
            let route_by = match batch.lock_timeout {
                Some(_) => {
                    context.deadline.min(Instant::now() + self.router.with_round_trips(TXN_LEADER_SEARCH_MAX))
                }
                None => context.deadline,
            };

            match (self.router.until_done(group, route_by, attempt).await, &proposal) {
                (Ok(replies), _)
                    if replies.replies.first() == Some(&Reply::Rejected(Rejection::NotAdmitted)) =>
                {
                    // The group keeps too many unacknowledged replies. Pause, so that the next proposal can
                    // acknowledge those that arrive in the meantime.
                    sleep(ROUTE_PAUSE).await;
                    if Instant::now() + ROUTE_PAUSE >= context.deadline {
                        return Err(queue_full(group));
                    }
                }
                (Ok(replies), _) => return Ok(replies),
                (Err(error), Some(proposal))
                    if error.outcome == Some(Outcome::Unknown)
                        && Instant::now() + ROUTE_PAUSE < context.deadline =>
                {
                    mutant!(RetryProposed => continue);
                    mutant!(CommitTwice => if batch.is_txn_step { return Err(error) });
                    // Recovery is rare, so its state is kept out of the future of every write.
                    if let Some(replies) =
                        Box::pin(self.recover(group, proposal.id(), context.deadline)).await?
                    {
                        return Ok(replies);
                    }
                }
                (Err(error), _) => return Err(error),
            }
        }
    }

    /// Returns the replies to a pending proposal, or `None` if it was not applied and never will be. Their
    /// values may be compressed.
    ///
    /// # Errors
    /// With an unknown outcome, if the group does not respond before the deadline or has forgotten the
    /// proposal.
    pub(crate) async fn recover(
        &self,
        group: GroupId,
        id: ProposalId,
        deadline: Instant,
    ) -> Result<Option<Replies>> {
        let batch = &Batch::new(&[Command::Recover(Recover { id })]);
        // `Recover` is idempotent, so every failed attempt is repeated.
        let attempt = |node| async move {
            match self.try_write(node, group, batch, RequestContext::internal(deadline)).await {
                Attempt::Finished(Err(error)) => Attempt::Unavailable(error.detail),
                // The proposal is in the same log entry as the query, or in a transaction that has not
                // finished.
                Attempt::Finished(Ok(response))
                    if response.replies == [Reply::Rejected(Rejection::Locked)] =>
                {
                    Attempt::Unavailable("it is applying the write".into())
                }
                other => other,
            }
        };

        // Unlike a new request, a recovery also waits for a group that is down, because its client could
        // not safely retry the write.
        let response = loop {
            match self.router.until_done(group, deadline, attempt).await {
                Err(error)
                    if error.kind == ErrorKind::NoLeader && Instant::now() + ROUTE_PAUSE < deadline => {}
                response => break response,
            }
        };

        match response.map_err(|error| unknown(group, deadline, error.detail))?.replies.pop() {
            Some(Reply::Decided(false)) => Ok(None),
            Some(Reply::Recovered(encoded)) => replies(&mut Decoder::new(encoded))
                .map(Some)
                .map_err(|error| unknown(group, deadline, format!("its stored reply is malformed: {error}"))),
            _ => Err(unknown(group, deadline, "its stored reply has expired".into())),
        }
    }

    /// Sends a batch to one node, unless a client has left. A paused or isolated leader may not respond
    /// before the deadline, so the attempt ends with an unknown outcome as soon as another leader is known.
    /// Without a local replica, this node may miss the new leader's report, so the attempt also ends when the
    /// node fails.
    pub async fn try_write(
        &self,
        node: NodeId,
        group: GroupId,
        batch: &Batch,
        context: RequestContext<'_>,
    ) -> Attempt<Replies> {
        if let Err(refusal) = self.router.confirm_for(group, context).await {
            return Attempt::Finished(Err(refusal));
        }

        tracing::debug!(target: TARGET, group, node, commands = batch.count, "route");
        let attempt = pin!(async {
            if node == self.router.id {
                attempt_of(self.propose_local(group, batch.clone(), context.deadline).await)
            } else {
                self.forward_write(node, group, batch, context.deadline).await
            }
        });

        let router = &self.router;
        let gives_up = || {
            router.is_replaced(group, node)
                || router.storage.replicas.get(group).is_none() && router.has_failed(node)
        };
        router.unless(attempt, gives_up).await.unwrap_or_else(|| {
            Attempt::Finished(Err(unknown(
                group,
                context.deadline,
                format!("node {node} failed or lost the leadership"),
            )))
        })
    }

    /// Sends a batch to another node, which passes it to its own [`Self::propose_local`].
    async fn forward_write(
        &self,
        node: NodeId,
        group: GroupId,
        batch: &Batch,
        deadline: Instant,
    ) -> Attempt<Replies> {
        let started = Instant::now();
        let body = rpc::put_write(group, millis_until(deadline), batch, trace::current_trace().as_deref());
        let response =
            self.router.storage.transport.call_unordered(node, rpc::WRITE, body, left(deadline)).await;
        record_forwarded(started);

        let why = match response.map(|response| rpc::forwarded(response, replies)) {
            Ok(Ok(Ok(Replies { replies, .. }))) if replies.len() != batch.count as usize => {
                format!("the response has {} replies for {} commands", replies.len(), batch.count)
            }
            Ok(Ok(response)) => return attempt_of(response),
            Ok(Err(error)) => format!("malformed response: {error}"),
            Err(CallError::Lost(why)) => why,
            Err(CallError::NotSent(why) | CallError::Refused(why)) => return Attempt::Unavailable(why),
        };
        Attempt::Finished(Err(unknown(group, deadline, format!("node {node}: {why}"))))
    }

    /// Proposes a batch to the local replica.
    pub(super) async fn propose_local(
        &self,
        group: GroupId,
        mut batch: Batch,
        deadline: Instant,
    ) -> Forwarded<Replies> {
        let Some(replica) = self.router.storage.replicas.get(group) else {
            return Err(Declined::NotLeader(None));
        };

        let storage = &self.router.storage;
        let is_metadata = group == META_GROUP || batch.sets_namespaces();
        if !storage.disk.admits(batch.commands.len()) && !is_metadata && !batch.is_cleanup() {
            Box::pin(storage.await_disk(batch.commands.len(), wait_deadline(deadline))).await;
        }
        self.admission.admit_write(&replica, &batch)?;
        // A leader that has lost its quorum commits nothing. Refuse the batch now, because its outcome
        // would be unknown once it is proposed.
        if replica.is_proposing() && replica.status().leader().is_none() {
            return Err(Declined::NotLeader(None));
        }

        // If the batch executes a large command that was sent in chunks (staged), the checks apply to that
        // command.
        let staged = staged_batch(&replica, &batch);
        let executed = staged.as_ref().unwrap_or(&batch);
        check_namespace_quotas(&replica, executed)?;
        self.router.check_write_locks(&replica, executed)?;

        // Wait until other requests have released their locks and latches (claims in this leader's memory)
        // on the keys. A transaction waits only for its lock timeout.
        let waiting = replica.latches().await_keys(executed);
        let wait_until = wait_deadline(deadline);
        let give_up_at = batch.lock_timeout.and_then(|lock_timeout| Instant::now().checked_add(lock_timeout));
        let give_up_at = give_up_at.filter(|&at| at < wait_until);
        let locked = || {
            let replies = vec![Reply::Rejected(Rejection::Locked); batch.count as usize];
            Ok(Replies { time_ms: replica.now_ms(), replies })
        };
        let _tickets = match timeout_at(give_up_at.unwrap_or(wait_until), waiting).await {
            Ok(Ok(tickets)) => tickets,
            Ok(Err(Contended::WouldDeadlock | Contended::Withdrawn)) => return locked(),
            Err(_) if give_up_at.is_some() => return locked(),
            Ok(Err(Contended::QueueFull)) => return Err(Declined::Error(queue_full(group))),
            // `Joined` means that the batch combines several requests, of which some may not need to wait.
            // Its sender then resends them separately.
            Ok(Err(Contended::Joined)) | Err(_) => {
                self.router.check_write_locks(&replica, executed)?;
                return Err(Declined::Error(contention_timeout().group(group)));
            }
        };

        // The lock queues decide last, so that their decisions enter the log in the order in which they were
        // made. An attempt that would only learn that it must wait gets that reply without a log entry.
        if replica.review_lock_commands(&mut batch) {
            let replies = vec![Reply::Found(None); batch.count as usize];
            return Ok(Replies { time_ms: replica.now_ms(), replies });
        }

        let span = tracing::debug_span!(target: TARGET, "propose", group, commands = batch.count);
        let bytes = batch.commands.len();
        let _in_flight = storage.disk.begin_write(bytes);
        match timeout_at(deadline, replica.propose(batch).instrument(span)).await {
            Ok(Ok(replies)) => Ok(replies),
            Ok(Err(error)) => {
                storage.check_disk.notify_one();
                Err(declined(group, bytes, deadline, error))
            }
            Err(_) => Err(Declined::Error(unknown(
                group,
                deadline,
                "timed out waiting for it to be committed \
                and applied"
                    .into(),
            ))),
        }
    }
}

pub(super) fn declined(group: GroupId, bytes: usize, deadline: Instant, error: ProposeError) -> Declined {
    match error {
        ProposeError::NotLeader(hint) => Declined::NotLeader(hint),
        ProposeError::QueueFull => Declined::Error(queue_full(group)),
        ProposeError::TooLarge => Declined::Error(too_large(group, bytes)),
        ProposeError::Malformed(error) => {
            Declined::Error(Error::not_applied(ErrorKind::BadRequest, error.to_string()).group(group))
        }
        ProposeError::Unknown(why) => Declined::Error(unknown(group, deadline, why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a proposal's sequence number, the number below which all proposals have finished, and the
    /// higher numbers that it newly reports as finished.
    fn acknowledgements(proposal: &PendingProposal<'_>) -> (u64, u64, Vec<u64>) {
        let tag = proposal.tag();
        (tag.id.sequence, tag.acknowledged_below, tag.acknowledged)
    }

    #[test]
    fn slow_proposal_does_not_hold_back_the_acknowledgement_of_later_ones() {
        let proposals = Proposals::new(1);

        // The argument is the group. Each group numbers its proposals from 0, and dropping one finishes it.
        let slow = proposals.begin(1);
        drop(proposals.begin(1));
        assert_eq!(acknowledgements(&proposals.begin(1)), (2, 0, vec![1]));
        assert_eq!(acknowledgements(&proposals.begin(2)), (0, 0, vec![]));
        drop(slow);
        assert_eq!(acknowledgements(&proposals.begin(1)), (3, 3, vec![]));
    }
}
