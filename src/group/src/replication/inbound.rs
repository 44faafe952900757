//! Inbound Raft RPCs of one replica.
//!
//! Appends keep their arrival order and are pipelined: Raft receives the next one while earlier ones wait
//! for the disk. [`VoteHoldOff`] (the wait after a restart, until any forgotten lease has ended) and
//! [`Election`] can make the replica reject votes. The latter also permits votes that openraft would reject
//! because of a lease that was never requested.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use quorate_primitives::codec::{DecodeError, Decoder, put_u64};
use quorate_primitives::{NodeId, task};
use quorate_transport::peer::{Responder, Service};
use raft_store::messages;
use raft_store::types::{LeaderId, LogId, Payload, RaftEntry, TypeConfig};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::append_pipeline::Pipeline;
use crate::election::stall::{LastAppend, PreVoteFilter};
use crate::election::{Election, Poll};
use crate::group_time::ClockReading;
use crate::leadership::Leadership;
use crate::lease::VoteHoldOff;
use crate::limits::APPENDS_QUEUED_MAX;
use crate::wire::AppendHeader;
use crate::{election, metrics_of, wire};

/// An append that waits to enter Raft.
#[derive(Debug)]
struct QueuedAppend {
    request: AppendEntriesRequest<TypeConfig>,
    header: AppendHeader,
    /// The leader's clock, from which this follower estimates the group's time.
    clock: Option<ClockReading>,
    responder: Responder,
}

/// Handles the Raft messages of one group.
pub(crate) struct Inbound {
    leadership: Leadership,
    vote_hold_off: VoteHoldOff,
    pub(crate) election: Election,
    appends: mpsc::Sender<QueuedAppend>,
    last_append: Arc<Mutex<Option<LastAppend>>>,
    /// Refuses pre-votes while a blocked event loop explains the leader's silence.
    pre_votes: PreVoteFilter,
}

impl Inbound {
    /// Starts to handle appends. Each response states that a lease of this replica lasts for `promised`.
    pub(crate) fn new(
        leadership: Leadership,
        promised: Duration,
        vote_hold_off: VoteHoldOff,
        election: Election,
        pre_votes: PreVoteFilter,
    ) -> Self {
        let (appends, queue) = mpsc::channel(APPENDS_QUEUED_MAX);
        task::spawn(apply_appends(leadership.clone(), promised, queue));
        let last_append = pre_votes.last_append.clone();
        Self { leadership, vote_hold_off, election, appends, last_append, pre_votes }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.appends.is_closed()
    }

    /// Handles one message. A malformed message is returned as an error and gets no response.
    pub(crate) fn handle(
        &self,
        service: Service,
        body: Bytes,
        responder: Responder,
    ) -> Result<(), DecodeError> {
        match service {
            wire::APPEND => {
                let (header, mut request) = wire::decode(body, append_request)?;
                for entry in &mut request.entries {
                    detach(entry);
                }
                self.record_append(&request, header);

                // No lease can be promised while a vote is pending, so the append is dropped.
                if header.lease && !self.election.promises.promise() {
                    return Ok(());
                }
                let clock = header.time_ms.map(ClockReading::received_now);
                // If the queue is full, the append gets no response. The leader then sees a lost call and
                // slows down.
                let _ = self.appends.try_send(QueuedAppend { request, header, clock, responder });
            }
            wire::VOTE => self.vote(wire::decode(body, messages::vote_request)?, responder, false),
            wire::PRE_VOTE => self.vote(wire::decode(body, messages::vote_request)?, responder, true),
            wire::TRANSFER => self.transfer(wire::decode(body, transfer_request)?, responder),
            wire::POLL => self.poll(wire::decode(body, Poll::read)?, responder),
            wire::MAY_LEAD => respond(responder, self.election.is_log_complete()),
            other => return Err(DecodeError::Unknown { what: "Raft service", value: other.into() }),
        }
        Ok(())
    }

    /// Records an append, unless it is a late one from a deposed leader.
    fn record_append(&self, request: &AppendEntriesRequest<TypeConfig>, header: AppendHeader) {
        let leader = request.vote.leader_id;
        self.leadership.record_leader(leader);
        let mut last_append = self.last_append.lock();
        if last_append.is_some_and(|last_append| last_append.leader > leader) {
            return;
        }
        let before = last_append
            .filter(|last_append| last_append.leader == leader)
            .and_then(|last_append| last_append.committed);
        *last_append = Some(LastAppend {
            leader,
            at: Instant::now(),
            committed: request.leader_commit.max(before),
            lacks_quorum: header.lacks_quorum,
        });
    }

    /// Returns how long ago the last append of a leader arrived. Returns `None` if none has
    /// arrived since the start, if another leader followed, or if the leader has reported that it cannot
    /// commit.
    pub(crate) fn silence_of(&self, leader: NodeId) -> Option<Duration> {
        let last_append = self.last_append_of(leader)?;
        (!last_append.lacks_quorum).then(|| last_append.at.elapsed())
    }

    /// Returns the leadership to which the last append of a leader belongs, and what that leader reported as
    /// committed.
    pub(crate) fn committed_by(&self, leader: NodeId) -> Option<(LeaderId, Option<LogId>)> {
        self.last_append_of(leader).map(|last_append| (last_append.leader, last_append.committed))
    }

    /// Returns the newest leader that has sent an append.
    pub(crate) fn last_append_sender(&self) -> Option<NodeId> {
        self.last_append.lock().map(|last_append| last_append.leader.node_id)
    }

    fn last_append_of(&self, leader: NodeId) -> Option<LastAppend> {
        self.last_append.lock().filter(|last_append| last_append.leader.node_id == leader)
    }

    fn vote(&self, mut request: VoteRequest<TypeConfig>, responder: Responder, pre: bool) {
        let raft = self.leadership.raft.clone();
        let is_transfer = request.leadership_transfer_from.is_some();

        // A leadership transfer overrides leases, so the hold-off does not apply to it.
        if (self.vote_hold_off.is_active() && !is_transfer)
            || !self.election.may_vote_for(request.last_log_id)
            || (pre && self.pre_votes.suppresses(&request))
        {
            let refusal = VoteResponse::new(metrics_of(&raft).vote, None, false);
            responder.send(encode_vote(&refusal, false));
            return;
        }
        let permit = if pre || is_transfer { None } else { self.election.bypass_lease(&mut request) };
        let majority_lost_entries = !pre && self.election.recovery.majority_lost_entries();
        task::spawn(async move {
            let _permit = permit;
            let response = if pre { raft.pre_vote(request).await } else { raft.vote(request).await };
            match response {
                Ok(response) => responder.send(encode_vote(&response, majority_lost_entries)),
                Err(error) => tracing::debug!(%error, "vote request failed"),
            }
        });
    }

    /// Reports to a node that considers a fast failover whether this replica would vote for it.
    fn poll(&self, poll: Poll, responder: Responder) {
        let election = self.election.clone();
        task::spawn(async move {
            respond(responder, election.would_follow(&poll).await);
        });
    }

    fn transfer(&self, request: TransferLeaderRequest<TypeConfig>, responder: Responder) {
        // A replica that has lost or cleared entries must not become leader before it has them again.
        if !self.election.is_log_complete() {
            return;
        }
        let raft = self.leadership.raft.clone();
        task::spawn(async move {
            match raft.handle_transfer_leader(request).await {
                Ok(_) => responder.send(Bytes::new()),
                Err(error) => tracing::debug!(%error, "leadership transfer failed"),
            }
        });
    }
}

fn respond(responder: Responder, yes: bool) {
    responder.send(Bytes::from_static(if yes { &election::YES } else { &election::NO }));
}

/// Passes the queued appends to Raft. Each response also states whether this replica needs to learn of
/// commits promptly, and how long its lease promise lasts, in ms.
async fn apply_appends(leadership: Leadership, promised: Duration, mut queue: mpsc::Receiver<QueuedAppend>) {
    let promised_ms = promised.as_millis() as u64;
    let mut pipeline = Pipeline::new();

    loop {
        tokio::select! {
            biased;
            next = queue.recv(), if pipeline.len() < APPENDS_QUEUED_MAX => match next {
                Some(QueuedAppend { request, header, clock, responder }) => {
                    // An append that contradicts this replica's committed entries gets no response.
                    if leadership.diverges_from(&request, header.first_index).await {
                        continue;
                    }
                    let raft = leadership.raft.clone();
                    let sender = (request.vote.leader_id, clock);
                    pipeline.start(async move { (raft.append_entries(request).await, sender, responder) }).await;
                }
                None => return,
            },

            Some((response, (leader, clock), responder)) = pipeline.next() => match response {
                Ok(response) => {
                    if let Some(clock) = clock.filter(|_| !matches!(response, Err(AppendError::HigherVote(_)))) {
                        leadership.applied.clock.follow(&leader, clock);
                    }
                    let awaits_commits = leadership.applied.awaits_commits();
                    responder.send(encode_append_response(&response, awaits_commits, promised_ms));
                }
                Err(error) => tracing::debug!(%error, "append failed"),
            },
        }
    }
}

/// Copies the payload of a small entry out of the connection's read buffer. The log keeps entries in
/// memory, and they would otherwise keep that whole buffer alive.
fn detach(entry: &mut RaftEntry) {
    if let Payload::Normal(packed) = &mut entry.payload {
        *packed = packed.clone().detached();
    }
}

pub(crate) fn append_request(
    input: &mut Decoder,
) -> Result<(AppendHeader, AppendEntriesRequest<TypeConfig>), DecodeError> {
    Ok((input.value()?, messages::append(input)?))
}

pub(crate) fn encode_append_response(
    response: &AppendResult<TypeConfig>,
    awaits_commits: bool,
    promised_ms: u64,
) -> Bytes {
    wire::encode(|out| {
        messages::put_append_response(out, response);
        out.push(awaits_commits.into());
        put_u64(out, promised_ms);
    })
}

/// Encodes a vote response. An extra byte signals that a majority may have lost entries.
pub(crate) fn encode_vote(response: &VoteResponse<TypeConfig>, majority_lost_entries: bool) -> Bytes {
    wire::encode(|out| {
        messages::put_vote_response(out, response);
        out.extend(majority_lost_entries.then_some(1));
    })
}

pub(crate) fn transfer_request(
    input: &mut Decoder,
) -> Result<TransferLeaderRequest<TypeConfig>, DecodeError> {
    let from = messages::vote(input)?;
    let to = input.u64()?;
    Ok(TransferLeaderRequest::new(from, to, input.option(messages::log_id)?))
}
