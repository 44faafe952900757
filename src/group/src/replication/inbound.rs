//! Passes Raft messages from peers to one group's replica.
//!
//! Appends keep their order of arrival and are pipelined: Raft gets the next one while earlier ones wait for
//! the disk. [`Embargo`] and [`Election`] make the replica refuse votes. The second also lets votes pass that
//! openraft would refuse because of a lease that nobody wants.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use quorate_base::NodeId;
use quorate_base::codec::{DecodeError, Decoder};
use raft_store::types::{LeaderId, LogId, Payload, RaftEntry, TypeConfig, Vote};
use raft_store::messages;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::Raft;
use super::append_order::Pipeline;
use crate::election;
use crate::election::{Election, Poll};
use crate::read::lease::Embargo;
use crate::quiesce::Rest;
use crate::election::leadership::Leadership;
use super::wire::{self, AppendFlags};
use quorate_common::limits::APPENDS_QUEUED_MAX;
use quorate_net::transport::{AnswerSender, Service};

type QueuedAppend = (AppendEntriesRequest<TypeConfig>, AppendFlags, AnswerSender);

/// Handles the Raft messages of one group.
#[derive(Debug)]
pub(crate) struct Inbound {
    raft: Raft,
    embargo: Embargo,
    pub(crate) election: Election,
    rest: Arc<Rest>,
    appends: mpsc::Sender<QueuedAppend>,
    last_append: Mutex<Option<LastAppend>>,
}

/// The last append of the newest known leadership, including heartbeats.
#[derive(Debug, Clone, Copy)]
struct LastAppend {
    leader: LeaderId,
    at: Instant,
    /// The last entry that its leader reported as committed.
    committed: Option<LogId>,
}

impl Inbound {
    pub(crate) fn new(leadership: Leadership, embargo: Embargo, election: Election) -> Self {
        let (appends, queue) = mpsc::channel(APPENDS_QUEUED_MAX);
        let (raft, rest) = (leadership.raft.clone(), leadership.rest.clone());
        tokio::spawn(apply_appends(leadership, queue));
        Self { raft, embargo, election, rest, appends, last_append: Mutex::default() }
    }

    /// Returns whether the task that appends entries has ended.
    pub(crate) fn has_stopped(&self) -> bool {
        self.appends.is_closed()
    }

    /// Handles one message. A malformed message is returned as an error and gets no answer.
    pub(crate) fn handle(
        &self,
        service: Service,
        body: Bytes,
        answer: AnswerSender,
    ) -> Result<(), DecodeError> {
        match service {
            wire::APPEND => {
                let (flags, mut request) =
                    wire::decode(body, |input| Ok((AppendFlags::read(input)?, messages::append(input)?)))?;
                request.entries.iter_mut().for_each(detach);
                self.note_append(&request);
                if flags.lease && !self.election.promises.promise() {
                    return Ok(());
                }
                // If the queue is full, the append gets no answer. The leader then sees a lost call and slows
                // down.
                let _ = self.appends.try_send((request, flags, answer));
            }
            wire::VOTE => self.vote(wire::decode(body, messages::vote_request)?, answer, false),
            wire::PRE_VOTE => self.vote(wire::decode(body, messages::vote_request)?, answer, true),
            wire::TRANSFER => self.transfer(wire::decode(body, transfer_request)?, answer),
            wire::POLL => self.poll(wire::decode(body, Poll::read)?, answer),
            other => return Err(DecodeError::Unknown { what: "Raft service", value: other.into() }),
        }
        Ok(())
    }

    /// Notes an append, unless it is a late one of a deposed leader, which says nothing about the present
    /// leader.
    fn note_append(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let leader = request.vote.leader_id;
        let mut last_append = self.last_append.lock();
        if last_append.is_some_and(|last_append| last_append.leader > leader) {
            return;
        }
        let before = last_append
            .filter(|last_append| last_append.leader == leader)
            .and_then(|last_append| last_append.committed);
        *last_append =
            Some(LastAppend { leader, at: Instant::now(), committed: request.leader_commit.max(before) });
    }

    /// Handles a keepalive: `node` still leads in `term`, while the group rests. Returns whether this replica
    /// relies on it. It does so only if the last append came from that leadership, because the keepalive then
    /// counts as another append. Otherwise the replica would rest without knowing a living leader.
    pub(crate) fn keepalive(&self, node: NodeId, term: u64) -> bool {
        let relied = self.rest.keepalive(node, term);
        let leader = LeaderId { term, node_id: node };
        match self.last_append.lock().as_mut().filter(|last_append| relied && last_append.leader == leader) {
            Some(last_append) => last_append.at = Instant::now(),
            None => return false,
        }
        true
    }

    /// Returns how long ago the last append or keepalive of a leader arrived. Returns `None` if none has
    /// arrived since the start, or if another leader followed.
    pub(crate) fn silence_of(&self, leader: NodeId) -> Option<Duration> {
        self.last_append_of(leader).map(|last_append| last_append.at.elapsed())
    }

    /// Returns the leadership to which the last append of a leader belongs, and what that leader reported as
    /// committed.
    pub(crate) fn committed_by(&self, leader: NodeId) -> Option<(LeaderId, Option<LogId>)> {
        self.last_append_of(leader).map(|last_append| (last_append.leader, last_append.committed))
    }

    fn last_append_of(&self, leader: NodeId) -> Option<LastAppend> {
        self.last_append.lock().filter(|last_append| last_append.leader.node_id == leader)
    }

    fn vote(&self, mut request: VoteRequest<TypeConfig>, answer: AnswerSender, pre: bool) {
        let raft = self.raft.clone();
        let promised = self.embargo.holds() || self.stands_by_its_leader(request.vote.leader_id.node_id);
        if (promised && !request.leadership_transfer) || !self.election.may_vote_for(request.last_log_id) {
            answer.send(encode_vote(&refusal(&raft), false));
            return;
        }
        let passing = if pre || request.leadership_transfer { None } else { self.election.release() };
        request.leadership_transfer |= passing.is_some();
        let (rest, majority_forgot) = (self.rest.clone(), !pre && self.election.recovery.majority_forgot());
        tokio::spawn(async move {
            let _passing = passing;
            let response = if pre { raft.pre_vote(request).await } else { raft.vote(request).await };
            match response {
                Ok(response) => {
                    if response.vote_granted && !pre {
                        rest.wake(&raft);
                    }
                    answer.send(encode_vote(&response, majority_forgot));
                }
                Err(error) => tracing::debug!(%error, "vote request not answered"),
            }
        });
    }

    /// Returns whether this replica refuses a vote because the group rests and the leader's node does not
    /// seem gone. If this replica is the leader, it also wakes, so that all others get its heartbeats.
    fn stands_by_its_leader(&self, candidate: NodeId) -> bool {
        let stands = self.rest.stands_against(candidate) && self.election.lost_leader().is_none();
        if stands {
            self.rest.disturb(&self.raft);
        }
        stands
    }

    fn poll(&self, poll: Poll, answer: AnswerSender) {
        let election = self.election.clone();
        tokio::spawn(async move {
            let follows = election.would_follow(&poll).await;
            answer.send(Bytes::from_static(if follows { &election::YES } else { &election::NO }));
        });
    }

    fn transfer(&self, request: TransferLeaderRequest<TypeConfig>, answer: AnswerSender) {
        if !self.election.lacks_nothing() {
            return;
        }
        // Only the heir wakes. After a long rest the election timers of the others would be over at once, and
        // they would stand against it.
        if *request.to_node_id() == self.election.node {
            self.rest.wake(&self.raft);
        }
        let raft = self.raft.clone();
        tokio::spawn(async move {
            match raft.handle_transfer_leader(request).await {
                Ok(_) => answer.send(Bytes::new()),
                Err(error) => tracing::debug!(%error, "leadership transfer not taken"),
            }
        });
    }
}

async fn apply_appends(leadership: Leadership, mut queue: mpsc::Receiver<QueuedAppend>) {
    let mut pipeline = Pipeline::new();
    loop {
        tokio::select! {
            biased;
            next = queue.recv(), if pipeline.len() < APPENDS_QUEUED_MAX => match next {
                Some((request, flags, answer)) => {
                    if leadership.diverges_from(&request).await {
                        continue;
                    }
                    let (raft, word) = (leadership.raft.clone(), (request.vote.leader_id, flags.keepalive));
                    pipeline.begin(async move { (raft.append_entries(request).await, word, answer) }).await;
                }
                None => return,
            },
            Some((response, (leader, keepalive), answer)) = pipeline.next() => match response {
                Ok(response) => {
                    if response.is_success() {
                        leadership.applied.clock.met_other_leader();
                        leadership.rest.appended(&leadership.raft, leader, keepalive);
                    }
                    answer.send(wire::encode(|out| messages::put_append_response(out, &response)));
                }
                Err(error) => tracing::debug!(%error, "append not answered"),
            },
        }
    }
}

/// Copies an entry out of the connection's read buffer. The log keeps entries in memory for a while, and they
/// must not keep the buffer with them.
fn detach(entry: &mut RaftEntry) {
    if let Payload::Normal(packed) = &mut entry.payload {
        *packed = packed.clone().detached();
    }
}

fn refusal(raft: &Raft) -> VoteResponse<TypeConfig> {
    let vote: Vote = crate::metrics_of(raft).vote;
    VoteResponse::new(vote, None, false)
}

/// Encodes the answer to a vote request. One more byte says that a majority may have forgotten entries.
fn encode_vote(response: &VoteResponse<TypeConfig>, majority_forgot: bool) -> Bytes {
    wire::encode(|out| {
        messages::put_vote_response(out, response);
        out.extend(majority_forgot.then_some(1));
    })
}

fn transfer_request(input: &mut Decoder) -> Result<TransferLeaderRequest<TypeConfig>, DecodeError> {
    let from = messages::vote(input)?;
    let to = input.u64()?;
    Ok(TransferLeaderRequest::new(from, to, input.option(messages::log_id)?))
}
