//! Replica probes for the simulator: the state that Raft's invariants refer to. Read-only and non-blocking.

use std::collections::BTreeSet;

use openraft::ServerState;
use quorate_primitives::codec::Decoder;
use quorate_primitives::time::GroupTime;
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::map::SlotSet;
use quorate_wal::{EntryId, LogBounds};
use raft_store::types::Vote;
use raft_store::{entry_id, messages};

use crate::{Group, GroupMetrics};

/// The role that a replica itself thinks it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The replica is a learner (a non-voting member).
    Learner,
    /// The replica is a voter that is neither the leader nor a candidate.
    Follower,
    /// The replica is campaigning to become the leader.
    Candidate,
    /// The replica leads.
    Leader,
    /// The replica is stopping.
    Stopping,
}

/// A replica's Raft vote, which identifies a leadership once a quorum has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VoteProbe {
    /// The term.
    pub term: u64,
    /// The node that got the vote.
    pub node: NodeId,
    /// Whether a quorum granted the vote.
    pub committed: bool,
}

/// A configuration of a group's members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembersProbe {
    /// The entry that set the configuration, or `None` if no entry has yet.
    pub set_by: Option<EntryId>,
    /// The voters: one set, or two during joint consensus.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The members without a vote.
    pub learners: BTreeSet<NodeId>,
}

/// The current state of a replica. The Raft core's state is as of the end of its last iteration.
#[derive(Debug, Clone)]
pub struct GroupProbe {
    /// The number of the group.
    pub group: GroupId,
    /// The role of the replica.
    pub role: Role,
    /// The vote of the replica, as its Raft core knows it.
    pub vote: VoteProbe,
    /// The vote on disk. It never goes back, not even over restarts.
    pub stored_vote: Option<VoteProbe>,
    /// The leader that the replica follows, however long ago the last message came from it.
    pub leader: Option<NodeId>,
    /// The last entry that was purged from the log.
    pub purged: Option<EntryId>,
    /// The last entry in the log, durable or not. If the log is empty, the last purged entry.
    pub last: Option<EntryId>,
    /// The last entry in the log that the replica knows to be committed.
    pub committed: Option<EntryId>,
    /// The last entry that was applied to the state.
    pub applied: Option<EntryId>,
    /// The last entry that the current snapshot covers.
    pub snapshot: Option<EntryId>,
    /// The newest configuration in the log, committed or not.
    pub members: MembersProbe,
    /// The group time of the state.
    pub time_ms: GroupTime,
    /// The version (sequence number) of the last change to the state.
    pub version: u64,
    /// The cluster version of the state.
    pub cluster_version: ClusterVersion,
    /// The epoch (version number) of the slot table that the state knows, and the slots that the group
    /// owns.
    pub slots: (u64, SlotSet),
    /// A checksum of the state, if requested. It is equal on all replicas with equal `applied`.
    pub digest: Option<u64>,
    /// The reason why the replica has stopped for good, if it has.
    pub failure: Option<String>,
}

impl Group {
    /// Returns the state of this replica. With `digest`, it includes a checksum that requires reading the
    /// whole map. Between task polls, all state machine fields are from the same moment.
    pub fn probe(&self, digest: bool) -> GroupProbe {
        let metrics = self.status().metrics();
        let LogBounds { purged, last } = self.log.bounds(self.id).unwrap_or_default();
        let map = self.map().read();
        let (epoch, slots) = map.owned();
        GroupProbe {
            group: self.id,
            role: role(metrics.state),
            vote: vote(&metrics.vote),
            stored_vote: self.stored_vote(),
            leader: metrics.current_leader,
            purged,
            last,
            committed: metrics.local_committed.as_ref().map(entry_id),
            applied: self.leadership.progress.last().as_ref().map(entry_id),
            snapshot: metrics.snapshot.as_ref().map(entry_id),
            members: members(&metrics),
            time_ms: map.time_ms(),
            version: map.version(),
            cluster_version: map.cluster_version(),
            slots: (epoch, slots.clone()),
            digest: digest.then(|| map.freeze().digest()),
            failure: self.status().failure(),
        }
    }

    fn stored_vote(&self) -> Option<VoteProbe> {
        let stored = self.log.vote(self.id).ok()??;
        messages::vote(&mut Decoder::new(stored)).ok().as_ref().map(vote)
    }
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopping,
    }
}

fn vote(vote: &Vote) -> VoteProbe {
    VoteProbe { term: vote.leader_id.term, node: vote.leader_id.node_id, committed: vote.committed }
}

fn members(metrics: &GroupMetrics) -> MembersProbe {
    let members = &metrics.membership_config;
    MembersProbe {
        set_by: members.log_id().as_ref().map(entry_id),
        voters: members.get_joint_config().clone(),
        learners: members.membership().non_write_voter_ids().collect(),
    }
}
