//! Follower reads: a follower obtains a read index from the leader, waits until it has applied that index,
//! and then reads its own map (Raft dissertation, section 6.4). `quorate-node` sends the requests; this
//! module contains what the follower and the leader do with them.
//!
//! The leader confirms its leadership as it does for a read of its own, and responds with the last entry
//! that it has applied and with its clock. The index is a whole log id, because after a power loss a
//! follower may have applied another entry at the same index.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use openraft::raft::AppendEntriesRequest;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{NodeId, mutant};
use raft_store::types::{LeaderId, LogId, Vote};
use serde::{Deserialize, Serialize};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

use super::{LeadershipProof, Reads};
use crate::limits::{FOLLOWER_APPLY_WAIT_MAX, READ_INDEX_WAIT_MAX};

/// Another node's request for the read index of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndexRequest {
    proof: LeadershipProof,
    /// The positions (hashes) of the keys that the follower has read since its last request. The leader
    /// needs them to select eviction victims.
    read_positions: Vec<u64>,
}

/// A committed entry that covers every write acknowledged before the request was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndex {
    /// The term and the node of the leader that created the entry.
    term: u64,
    node_id: NodeId,
    /// The index of the entry.
    pub index: u64,
    /// The leader's clock when it responded.
    pub time_ms: GroupTime,
}

impl ReadIndex {
    fn log_id(&self) -> LogId {
        LogId { leader_id: LeaderId { term: self.term, node_id: self.node_id }, index: self.index }
    }
}

impl ReadIndexRequest {
    /// Creates a request to `leader` that serves the reads that began before this call. `replica` is this
    /// node's replica of the group, if it has one. With `is_lease`, the leader may rely on its lease
    /// instead of asking a quorum.
    pub fn new(replica: Option<&Reads>, leader: NodeId, is_lease: bool) -> Self {
        let proof = match replica.and_then(|replica| replica.follows(leader)) {
            _ if is_lease => LeadershipProof::Lease,
            Some(follower) => LeadershipProof::Follower(follower),
            None => LeadershipProof::Quorum,
        };
        let read_positions =
            replica.map(|replica| replica.leadership.applied.evictor.take_unreported_reads());
        Self { proof, read_positions: read_positions.unwrap_or_default() }
    }
}

impl Reads {
    /// Responds to another node's request. Returns `None` if this replica cannot confirm its leadership in
    /// time.
    pub async fn serve_read_index(self: &Arc<Self>, request: &ReadIndexRequest) -> Option<ReadIndex> {
        // Refuse at once unless this replica still reports itself as the leader. A leader that has lost its
        // quorum would delay every request, and with it the reads of other groups.
        if self.status.leader() != Some(self.node) {
            return None;
        }
        self.served_read_indexes.fetch_add(1, Ordering::Relaxed);
        let applied = &self.leadership.applied;
        applied.evictor.record_follower_reads(&request.read_positions, applied.version());
        let within = self.leadership.transport.with_round_trips(READ_INDEX_WAIT_MAX);
        self.confirm(request.proof, Instant::now() + within).await.ok()?;
        let last = self.leadership.progress.last()?;
        let LeaderId { term, node_id } = last.leader_id;
        Some(ReadIndex { term, node_id, index: last.index, time_ms: self.leadership.now_ms() })
    }

    /// Passes a read index to the local Raft as a commit index, in the form of a heartbeat that the leader
    /// could have sent. The read would otherwise wait for the leader's own message, which may come a
    /// heartbeat interval later.
    pub fn learn_commit(&self, read_index: &ReadIndex) {
        let committed = read_index.log_id();
        let LeaderId { term, node_id } = committed.leader_id;
        // Do this only if an entry of the same leader has been applied already. `Inbound` must check that
        // the first appends of a new leader do not contradict this replica's committed entries, and this
        // heartbeat bypasses that check.
        let is_next = |last: LogId| last.leader_id == committed.leader_id && last.index < committed.index;
        if node_id == self.node || !self.leadership.progress.last().is_some_and(is_next) {
            return;
        }
        let heartbeat = AppendEntriesRequest {
            vote: Vote::new_committed(term, node_id),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(committed),
        };
        // The first poll queues the message. The response would wait for the disk, and is not needed.
        let _ = unconstrained(self.leadership.raft.append_entries(heartbeat)).now_or_never();
    }

    /// Returns whether this replica has applied a read index.
    pub fn has_applied(&self, read_index: &ReadIndex) -> bool {
        self.leadership.progress.last() >= Some(read_index.log_id()) || mutant!(FollowerReadBeforeApplied)
    }

    /// Waits briefly until this replica has applied a read index, and returns whether it has.
    pub async fn await_read_index(&self, read_index: &ReadIndex) -> bool {
        let reached = self.leadership.progress.reached_entry(read_index.log_id());
        let is_applied = timeout(FOLLOWER_APPLY_WAIT_MAX, reached).await.unwrap_or(false);
        if !is_applied {
            self.missed_read_index.fetch_max(read_index.index, Ordering::Relaxed);
        }
        is_applied
    }

    /// Returns whether reads should not wait for this replica, because it is installing a snapshot, has not
    /// stored its vote for a new leader, or has still not applied the index for which an earlier read waited
    /// in vain.
    pub fn is_lagging(&self) -> bool {
        let missed = self.missed_read_index.load(Ordering::Relaxed);
        self.leadership.progress.index().is_none_or(|applied| applied < missed)
            || self.leadership.with_metrics(|metrics| self.leadership.is_outdated(metrics))
    }
}
