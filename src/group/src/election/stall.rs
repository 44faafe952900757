//! Keeps a short stall of a node from causing an election (`docs/design/consensus.md#failover`).
//!
//! A node is *stalled* while its event loop is blocked, so that it sends no heartbeats. A separate thread
//! then sends *stall notices*, which show that the node is alive. Followers wait for such a leader, up to
//! `STALL_MAX`, by suppressing pre-votes.
//!
//! This only delays elections, which is always safe. Leases and reads never depend on it.

use std::sync::Arc;

use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_transport::limits::STALL_MAX;
use quorate_transport::peer::Transport;
use raft_store::types::{LeaderId, LogId, TypeConfig};
use tokio::time::Instant;

/// Suppresses the pre-votes that a follower sends or receives, while a stall explains its leader's silence.
/// openraft's election timer starts with a pre-vote, and repeats it after each election timeout.
#[derive(Debug, Clone)]
pub(crate) struct PreVoteFilter {
    node: NodeId,
    transport: Transport,
    pub(crate) last_append: Arc<Mutex<Option<LastAppend>>>,
}

impl PreVoteFilter {
    pub(crate) fn new(node: NodeId, transport: Transport) -> Self {
        Self { node, transport, last_append: Arc::default() }
    }

    pub(crate) fn suppresses(&self, request: &VoteRequest<TypeConfig>) -> bool {
        let Some(LastAppend { leader, at, .. }) = *self.last_append.lock() else { return false };
        let candidate = request.vote.leader_id;
        // A later term, or a campaign by the leader itself, shows that the leadership has already ended.
        let would_depose = candidate.term == leader.term + 1 && candidate.node_id != leader.node_id;
        // A stall notice is about a node, whose replica may no longer lead or even exist. So the wait
        // counts from this group's last append, and further notices do not extend it.
        would_depose
            && at.elapsed() < STALL_MAX
            && self.transport.health(leader.node_id).is_some_and(|health| !health.is_gone())
            // After a stall of this node, the leader's messages may still be unread.
            && (self.transport.is_stalled(leader.node_id) || self.transport.is_stalled(self.node))
    }
}

/// The last append of the newest known leadership, including heartbeats.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastAppend {
    pub(crate) leader: LeaderId,
    pub(crate) at: Instant,
    /// The last entry that the append's sender reported as committed.
    pub(crate) committed: Option<LogId>,
    /// Whether the sender reported that it has been unable to commit for a while.
    pub(crate) lacks_quorum: bool,
}
