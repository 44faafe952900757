//! Membership changes and leadership transfer, which run on the leader only, and the [`LogFloor`] that makes it
//! safe to clear a removed replica.
//!
//! Each change adds or removes one voter. Every old majority then intersects every new one, so the change is a
//! single log entry and needs no joint configuration (Ongaro's dissertation, section 4.1).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, RaftState};
use quorate_base::{GroupId, NodeId, mutant};
use quorate_wal::EntryId;
use raft_store::recovery;
use raft_store::types::{LogId, TypeConfig};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::limits::{
    CAUGHT_UP_LAG, LEARNER_POLL, LEARNER_SILENT_MAX, TRANSFER_POLL, TRANSFER_ROUND_TRIPS, VOTER_ACKED_WITHIN,
};
use crate::{Group, GroupDeps, ReadIndexError};

/// The reason why a membership change or leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node does not lead the group; nothing was proposed.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// Too few healthy voters would be left; nothing was proposed.
    #[error("{0}")]
    WouldLoseQuorum(String),
    /// Another membership change is in progress; nothing was proposed.
    #[error("another membership change is in progress in this group")]
    InProgress,
    /// The new member or the transferee does not respond. The change has left no effect.
    #[error("{0}")]
    Unresponsive(String),
    /// The transferee has not caught up. The leader has not changed.
    #[error("{0}")]
    Lagging(String),
    /// The node is not the kind of member that the change needs. Nothing was proposed.
    #[error("{0}")]
    NotAMember(String),
    /// The membership change or leadership transfer timed out. It may still complete.
    #[error("{0}")]
    TimedOut(String),
    /// The membership change may have been applied, fully or in part. A retry completes it.
    #[error("{0}")]
    Unknown(String),
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

impl Group {
    /// Sets the initial voters of a new group. Every bootstrap node may call this, since all write the same
    /// first log entry.
    pub async fn initialize(&self, voters: &BTreeSet<NodeId>) -> Result<(), String> {
        let members: BTreeMap<NodeId, EmptyNode> = voters.iter().map(|&id| (id, EmptyNode {})).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the voters of the newest configuration.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.leadership.with_metrics(|metrics| metrics.membership_config.voter_ids().collect())
    }

    /// Adds a learner. Returns once its log lags by at most `CAUGHT_UP_LAG` entries.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let known = self.metrics().membership_config.nodes().any(|(&known, _)| known == node);
        self.change(ChangeMembers::AddNodes([(node, EmptyNode {})].into()), true).await?;
        let caught_up = self.await_learner(node).await;
        if matches!(caught_up, Err(ChangeError::Unresponsive(_))) && !known {
            self.remove_learner(node).await?;
        }
        caught_up
    }

    /// Waits until a learner responds and has nearly caught up. openraft's own wait is not enough: if the log
    /// is short, it counts a learner that never responded as caught up.
    async fn await_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        let mut responded_at = Instant::now();
        loop {
            self.ensure_leader()?;
            let metrics = self.metrics();
            let responds = self.acked_within(&metrics, node, VOTER_ACKED_WITHIN);
            if responds {
                responded_at = Instant::now();
            }
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&node)?);
            let lag = matched.map(|id| metrics.last_log_index.unwrap_or(0).saturating_sub(id.index));
            if responds && lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG) {
                return Ok(());
            }
            if responded_at.elapsed() > LEARNER_SILENT_MAX {
                return Err(ChangeError::Unresponsive(format!(
                    "node {node} does not respond; is it running?"
                )));
            }
            tokio::time::sleep(LEARNER_POLL).await;
        }
    }

    /// Makes a learner a voter, if a majority of the voters, including the new one, is healthy.
    pub async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let metrics = self.metrics();
        if !metrics.membership_config.nodes().any(|(&known, _)| known == node) {
            return Err(self.not_a_member(node, "learner"));
        }
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().chain([node]).collect();
        let promoted = usize::from(self.acked_within(&metrics, node, VOTER_ACKED_WITHIN));
        let healthy = self.healthy_voters(&metrics, VOTER_ACKED_WITHIN).len() + promoted;
        if healthy < majority(&voters) {
            return Err(ChangeError::WouldLoseQuorum(format!(
                "with node {node}, group {} would have {} voters, {healthy} of them healthy, and needs {} for a quorum",
                self.id,
                voters.len(),
                majority(&voters),
            )));
        }
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([node])), false).await
    }

    /// Removes a voter from the group, and with it its replica.
    pub async fn remove_voter(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_voter(node).await?;
        let mut removed = BTreeSet::from([node]);
        if mutant!(RemoveWithoutJoint) {
            removed.extend(self.voters().into_iter().find(|voter| ![node, self.node].contains(voter)));
        }
        self.change(ChangeMembers::RemoveVoters(removed), false).await
    }

    /// Demotes a voter to a learner.
    pub async fn demote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_voter(node).await?;
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([node])), true).await
    }

    /// Removes a learner from the group.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_learner(node)?;
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])), false).await
    }

    /// Returns whether `node` was certainly not a member at some moment after the call: a quorum confirms
    /// this leader, and the node is in neither the committed nor the pending configuration.
    pub async fn excludes(&self, node: NodeId) -> Result<bool, ChangeError> {
        self.read_index(false).await.map_err(|error| match error {
            ReadIndexError::NotLeader(hint) => ChangeError::NotLeader(hint),
            other => ChangeError::Unknown(other.to_string()),
        })?;
        let named = move |state: &RaftState<TypeConfig>| {
            let configs = [state.membership_state.committed(), state.membership_state.effective()];
            configs.into_iter().any(|config| config.nodes().any(|(&named, _)| named == node))
        };
        let named = self.raft.with_raft_state(named).await;
        named.map(|named| !named).map_err(|error| ChangeError::Unknown(error.to_string()))
    }

    /// Checks that `node` is a learner of this group.
    pub fn may_remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let metrics = self.metrics();
        let is_learner =
            metrics.membership_config.membership().non_write_voter_ids().any(|learner| learner == node);
        if is_learner {
            return Ok(());
        }
        Err(self.not_a_member(node, "learner"))
    }

    /// Checks whether a voter can be removed. Both the current and the remaining voters need a healthy
    /// majority, or the group could stop during the change or after it. A new leader
    /// may not have a response from every voter yet, so the check is retried for a while.
    pub async fn may_remove_voter(&self, node: NodeId) -> Result<(), ChangeError> {
        let until = Instant::now() + VOTER_ACKED_WITHIN;
        loop {
            match self.leaves_a_quorum_without(node) {
                Err(ChangeError::WouldLoseQuorum(_)) if Instant::now() < until => {
                    tokio::time::sleep(TRANSFER_POLL).await;
                }
                result => return result,
            }
        }
    }

    fn leaves_a_quorum_without(&self, node: NodeId) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let metrics = self.metrics();
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        if !voters.contains(&node) {
            return Err(self.not_a_member(node, "voter"));
        }
        let healthy = self.healthy_voters(&metrics, VOTER_ACKED_WITHIN);
        let remaining: BTreeSet<NodeId> = voters.iter().copied().filter(|&voter| voter != node).collect();
        let healthy_remaining = healthy.intersection(&remaining).count();
        if healthy.len() < majority(&voters) {
            return Err(ChangeError::WouldLoseQuorum(format!(
                "group {} has {} voters, {} of them healthy, but a membership change needs {}",
                self.id,
                voters.len(),
                healthy.len(),
                majority(&voters),
            )));
        }
        if healthy_remaining < majority(&remaining) {
            return Err(ChangeError::WouldLoseQuorum(format!(
                "without node {node}, group {} would have {} voters, {healthy_remaining} of them healthy, and needs {} for a quorum",
                self.id,
                remaining.len(),
                majority(&remaining),
            )));
        }
        Ok(())
    }

    /// Transfers the leadership to a voter. Waits until this replica has applied the new leader's first
    /// entry, or until `deadline`. That entry proves that a quorum has accepted the new leader, and that it
    /// reports itself as the leader.
    ///
    /// The first half of the time is for the transferee to catch up, while this leader still serves writes. The
    /// deadline is extended by the round trips that the transfer needs.
    pub async fn transfer_to(&self, node: NodeId, deadline: Instant) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        if !self.voters().contains(&node) {
            return Err(self.not_a_member(node, "voter"));
        }
        if node == self.node {
            return Ok(());
        }
        let deadline = deadline + TRANSFER_ROUND_TRIPS * self.leadership.transport.round_trip(node);
        self.await_ack(node).await?;
        let now = Instant::now();
        self.await_transferee(node, now + deadline.saturating_duration_since(now) / 2).await?;
        let paused = tokio::time::timeout_at(deadline, self.batcher.async_writes.pause()).await;
        let _paused = paused
            .map_err(|_| ChangeError::TimedOut(format!("group {} timed out committing writes", self.id)))?;
        self.raft.trigger().transfer_leader(node).await.map_err(|e| ChangeError::Unknown(e.to_string()))?;
        while Instant::now() < deadline {
            if self.leader() == Some(node) && self.leadership.progress.leader() == Some(node) {
                return Ok(());
            }
            tokio::time::sleep(TRANSFER_POLL).await;
        }
        Err(ChangeError::TimedOut(format!(
            "timed out waiting for node {node} to become the leader of group {}",
            self.id
        )))
    }

    /// Waits briefly for an acknowledgement from a voter, since a new leader has none yet.
    async fn await_ack(&self, node: NodeId) -> Result<(), ChangeError> {
        let until = Instant::now() + VOTER_ACKED_WITHIN + self.leadership.transport.round_trip(node);
        while !self.acked_within(&self.metrics(), node, VOTER_ACKED_WITHIN) {
            self.ensure_leader()?;
            if Instant::now() >= until {
                return Err(ChangeError::Unresponsive(format!(
                    "node {node} does not respond, so it cannot become the leader"
                )));
            }
            tokio::time::sleep(TRANSFER_POLL).await;
        }
        Ok(())
    }

    /// Waits until a voter has the entries that are committed now, and reports that it may campaign
    /// (Ongaro's dissertation, section 3.10). openraft cannot cancel a transfer, so one that the transferee
    /// ignores leaves the group without a leader until an election timeout.
    async fn await_transferee(&self, node: NodeId, until: Instant) -> Result<(), ChangeError> {
        let committed = self.metrics().local_committed;
        loop {
            self.ensure_leader()?;
            let matched = self.metrics().replication.as_ref().and_then(|all| *all.get(&node)?);
            if matched >= committed && self.inbound.election.may_lead(node).await {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(ChangeError::Lagging(format!(
                    "node {node} has not caught up with group {}, so node {} remains the leader; try again later",
                    self.id, self.node
                )));
            }
            tokio::time::sleep(TRANSFER_POLL).await;
        }
    }

    /// Returns the other healthy voter among `nodes` that has the most of this leader's log, and if possible one
    /// whose links are not impaired. Returns `None` if there is none or this node does not lead.
    pub fn best_transferee(&self, nodes: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.ensure_leader().ok()?;
        let metrics = self.metrics();
        let healthy = self.healthy_voters(&metrics, VOTER_ACKED_WITHIN);
        let matched = |node: &NodeId| metrics.replication.as_ref().and_then(|all| *all.get(node)?);
        let (connectivity, voters) = (self.leadership.transport.connectivity(), self.voters());
        let candidates = healthy.into_iter().filter(|node| *node != self.node && nodes.contains(node));
        candidates.max_by_key(|node| (!connectivity.is_impaired(*node, &voters), matched(node)))
    }

    /// Transfers the leadership to the most up-to-date healthy voter, from `preferred` if possible. Does
    /// nothing if this node is not the leader or no other voter is healthy. Returns whether a transfer was
    /// attempted, after which openraft may accept no more writes under this leadership.
    pub async fn transfer_leadership(&self, within: Duration, preferred: &BTreeSet<NodeId>) -> bool {
        let transferee = self.best_transferee(preferred).or_else(|| self.best_transferee(&self.voters()));
        let Some(transferee) = transferee else { return false };
        if let Err(error) = self.transfer_to(transferee, Instant::now() + within).await {
            tracing::info!(group = self.id, %error, "leadership transfer failed");
        }
        true
    }

    fn not_a_member(&self, node: NodeId, role: &str) -> ChangeError {
        ChangeError::NotAMember(format!("node {node} is not a {role} of group {}", self.id))
    }

    fn ensure_leader(&self) -> Result<(), ChangeError> {
        self.leadership.current().map(drop).map_err(|not| ChangeError::NotLeader(not.0))
    }

    /// Changes the membership. With `retain`, removed voters stay as learners. In openraft, a leader that has
    /// removed itself stays in office briefly, and its core task exits if it changes the membership then. So
    /// the change is conditional on this leader being a member of an unchanged configuration.
    pub(crate) async fn change(
        &self,
        members: ChangeMembers<NodeId, EmptyNode>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        // openraft refuses a change until the leader has committed an entry of its own term.
        self.leadership.established().await.map_err(|not| ChangeError::NotLeader(not.0))?;
        let _paused = self.batcher.async_writes.pause().await;
        let node = self.node;
        let seen = move |state: &RaftState<TypeConfig>| {
            let (now, before) = (state.membership_state.effective(), state.membership_state.committed());
            let is_member =
                now.nodes().any(|(&named, _)| named == node) || before.voter_ids().any(|voter| voter == node);
            is_member.then(|| *now.log_id())
        };
        let seen = self.raft.with_raft_state(seen).await;
        let seen = seen.map_err(|error| ChangeError::Unknown(error.to_string()))?;
        let last_membership_log_id = seen.ok_or(ChangeError::NotLeader(None))?;
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id };
        self.raft.change_membership_if(members, retain, [unchanged]).await.map(drop).map_err(change_error)
    }
}

fn majority(voters: &BTreeSet<NodeId>) -> usize {
    voters.len() / 2 + 1
}

fn change_error(error: WriteError) -> ChangeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            ChangeError::NotLeader(forward.leader_id)
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        )) => ChangeError::InProgress,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => ChangeError::InProgress,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(refused)) => {
            ChangeError::NotAMember(refused.to_string())
        }
        other => ChangeError::Unknown(other.to_string()),
    }
}

/// The log floor: where a replica's log ended before it was cleared.
///
/// A node that has left a group clears its log and snapshot ([`clear`]) but keeps its vote. If it is added
/// again, it starts with a short log, which may contain an old configuration in which it is a voter. But a
/// voter must also reject candidates whose log ends before its own. If several nodes left in sequence and
/// forgot their logs, they could elect, in the old configuration, a node that was offline all along, and
/// everything committed meanwhile would be lost.
///
/// So the end of the log is stored durably as its floor before anything is cleared. Until its log reaches the
/// floor again, the replica rejects candidates whose log ends before it and does not campaign, so it votes as
/// if it still had its old log. It reaches the floor soon: its removal was committed after all its entries,
/// or by a newer leader, and every later leader has that removal entry.
///
/// Floors are ordered as Raft orders logs: by the leader of the last entry, then by its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogFloor {
    term: u64,
    node: NodeId,
    index: u64,
}

impl From<LogId> for LogFloor {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<EntryId> for LogFloor {
    fn from(EntryId { term, node, index }: EntryId) -> Self {
        Self { term, node, index }
    }
}

/// Returns where this disk's copy of a group ends, considering both log and snapshot. Returns `None` if only
/// a vote is stored.
pub fn stored_log_end(group: GroupId, deps: &GroupDeps) -> anyhow::Result<Option<LogFloor>> {
    let logged = deps.log.bounds(group)?.1.map(LogFloor::from);
    let covered = deps.snapshots.current(group).and_then(|snapshot| snapshot.metadata().last);
    Ok(logged.max(covered.map(|last| LogFloor { term: last.term, node: last.node, index: last.index })))
}

/// Frees the disk space of a closed replica, except for its vote.
pub async fn clear(group: GroupId, deps: &GroupDeps) -> anyhow::Result<()> {
    Ok(recovery::clear(&deps.log, &deps.snapshots, group).await?)
}
