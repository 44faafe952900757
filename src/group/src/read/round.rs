//! Runs the read rounds of all groups on a node. In a read round, a leader queries the current votes of the
//! other voters, to confirm that it still leads before it serves a batch of linearizable reads.
//!
//! The read rounds that begin at the same time, in whichever groups, share one query to each voter.
//! `serve_votes` is the voter's side of that query.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, join_all};
use parking_lot::Mutex;
use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::{GroupId, NodeId, mutant, task};
use quorate_runtime::batching::Execution;
use quorate_runtime::clock::boot_ms;
use quorate_transport::peer::{Lane, Transport};
use raft_store::types::LeaderId;
use tokio::time::Instant;

use super::{ReadIndexResult, Reads};
use crate::wire;

/// The term and the node of a replica's vote, for each group of a query.
pub(crate) type Votes = Vec<Option<(u64, NodeId)>>;

/// The read rounds that wait to begin at the same time.
#[derive(Default)]
pub struct ReadRounds {
    /// `Some` while a task is about to begin the read rounds.
    waiting: Mutex<Option<Vec<Round>>>,
}

/// A read round that has not begun, so that further reads of its group can still join its batch. The
/// batch's content is whether a lease is sufficient for those reads.
pub(super) struct Round {
    pub(super) reads: Arc<Reads>,
    pub(super) execution: Execution<bool, ReadIndexResult>,
}

impl ReadRounds {
    /// Runs a read round with the others that are ready.
    pub(super) fn start(self: &Arc<Self>, round: Round) {
        let mut waiting = self.waiting.lock();
        if let Some(rounds) = &mut *waiting {
            return rounds.push(round);
        }
        *waiting = Some(Vec::new());
        drop(waiting);
        task::spawn_with(|| self.clone().run(round));
    }

    async fn run(self: Arc<Self>, first: Round) {
        // Give further reads and read rounds the chance to join before the batches are closed.
        first.execution.gather().await;
        let leadership = &first.reads.leadership;
        let mut queries = VoteQueries::new(leadership.transport.clone(), leadership.lease(), Vec::new());
        let others = self.waiting.lock().take().unwrap_or_default();
        // Every batch is closed before the first query is sent, so each response is newer than each read.
        let mut closed = Vec::with_capacity(1 + others.len());
        for mut round in others.into_iter().chain([first]) {
            queries.groups.push(round.reads.status.id);
            closed.push((round.close(), round));
        }
        let started_ms = boot_ms();
        let queries = &queries;
        let rounds = closed.into_iter().map(|((is_lease, deadline), round)| async move {
            round.execution.complete(round.reads.run_round(is_lease, queries, started_ms, deadline).await);
        });
        join_all(rounds).await;
    }
}

impl Round {
    /// Stops further reads from joining. Returns whether a lease is sufficient, and the batch's deadline.
    fn close(&mut self) -> (bool, Instant) {
        mutant!(JoinRunningRound => {
            let deadline = Instant::now() + crate::limits::READ_ATTEMPT_MAX;
            return (self.execution.inspect(|is_lease| *is_lease), deadline);
        });
        self.execution.close()
    }
}

/// The queries of read rounds that have begun at the same time. A node is queried once, about all their
/// groups, when the first read round needs its vote.
pub(super) struct VoteQueries {
    transport: Transport,
    timeout: Duration,
    groups: Vec<GroupId>,
    sent: Mutex<Vec<(NodeId, Shared<BoxFuture<'static, Votes>>)>>,
}

impl VoteQueries {
    pub(super) fn new(transport: Transport, timeout: Duration, groups: Vec<GroupId>) -> Self {
        Self { transport, timeout, groups, sent: Mutex::default() }
    }

    /// Returns the vote of a node's replica, as of a moment after the creation of `self`. Returns `None` if
    /// the node does not respond, or has no open replica.
    pub(super) async fn vote(&self, node: NodeId, group: GroupId) -> Option<LeaderId> {
        let position = self.groups.iter().position(|&other| other == group)?;
        let (term, node_id) = (*self.query(node).await.get(position)?)?;
        Some(LeaderId { term, node_id })
    }

    fn query(&self, node: NodeId) -> Shared<BoxFuture<'static, Votes>> {
        let mut sent = self.sent.lock();
        if let Some((_, query)) = sent.iter().find(|(other, _)| *other == node) {
            return query.clone();
        }
        let body = wire::encode(|out| put_value(out, &self.groups));
        let transport = self.transport.clone();
        let timeout = self.timeout;
        let query = async move {
            let response = transport.call(node, Lane::Control, wire::QUERY_VOTES, body, timeout).await;
            response.ok().and_then(|response| wire::decode(response, Decoder::value).ok()).unwrap_or_default()
        };
        sent.push_mut((node, query.boxed().shared())).1.clone()
    }
}

/// Returns the response to [`wire::QUERY_VOTES`]. `reads_of` finds this node's replica of a group.
///
/// # Errors
///
/// If the query does not decode.
pub fn serve_votes(
    query: Bytes,
    reads_of: impl Fn(GroupId) -> Option<Arc<Reads>>,
) -> Result<Bytes, DecodeError> {
    let groups: Vec<GroupId> = wire::decode(query, Decoder::value)?;
    let vote_in = |group| reads_of(group)?.vote().map(|vote| (vote.term, vote.node_id));
    let votes: Votes = groups.into_iter().map(vote_in).collect();
    Ok(wire::encode(|out| put_value(out, &votes)))
}
