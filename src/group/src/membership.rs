//! Changes a group's members and its leader. Only the leader does so. Members change by joint consensus.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, RaftState};
use quorate_base::NodeId;
use raft_store::types::TypeConfig;
use tokio::time::Instant;

use crate::{Group, ReadIndexError};
use quorate_common::limits::{CAUGHT_UP_LAG, LEARNER_POLL, LEARNER_SILENT_MAX, TRANSFER_POLL, VOTER_ACKED_WITHIN};

/// The reason why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node does not lead the group; nothing was proposed.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// Too few healthy voters would be left; nothing was proposed.
    #[error("{0}")]
    WouldLoseQuorum(String),
    /// Another change is under way; nothing was proposed.
    #[error("another change of the group's members is under way")]
    InProgress,
    /// The node that was to join or to lead does not answer. Nothing is left of the change.
    #[error("{0}")]
    Silent(String),
    /// The node is not the kind of member that the change needs. Nothing was proposed.
    #[error("{0}")]
    NotAMember(String),
    /// The change was not complete in time. It may still complete.
    #[error("{0}")]
    Late(String),
    /// The change may have been made, completely or in part. Making it again completes it.
    #[error("{0}")]
    Unknown(String),
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

impl Group {
    /// Gives a new group its first voters. Every founder may do so, since all of them write the same first
    /// log entry.
    pub async fn initialize(&self, voters: &BTreeSet<NodeId>) -> Result<(), String> {
        let members: BTreeMap<NodeId, EmptyNode> = voters.iter().map(|&id| (id, EmptyNode {})).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the voters of the newest configuration.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.leadership.seen(|metrics| metrics.membership_config.voter_ids().collect())
    }

    /// Returns whether the group is between the two steps of a change of voters, and needs a majority of both the old and the new.
    pub fn is_joint(&self) -> bool {
        self.leadership.seen(|metrics| metrics.membership_config.membership().get_joint_config().len() > 1)
    }

    /// Makes the second step of a change of voters. In openraft only the call that made the first one does, so the step is left
    /// out if that call is dropped or its leader ends. With `retain`, voters that go stay as learners.
    pub async fn end_joint(&self, retain: bool) -> Result<(), ChangeError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), retain).await
    }

    /// Adds a replica without a vote. Returns once its log lacks at most `CAUGHT_UP_LAG` entries.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.leading()?;
        let known = self.metrics().membership_config.nodes().any(|(&known, _)| known == node);
        self.change(ChangeMembers::AddNodes([(node, EmptyNode {})].into()), true).await?;
        let caught_up = self.await_learner(node).await;
        if matches!(caught_up, Err(ChangeError::Silent(_))) && !known {
            self.remove_learner(node).await?;
        }
        caught_up
    }

    /// Waits until a learner answers and its log is close to this leader's. openraft's own wait is not
    /// enough: if the log is short, it counts a learner that never answered as close.
    async fn await_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        let mut answered_at = Instant::now();
        loop {
            self.leading()?;
            let metrics = self.metrics();
            let answers = self.acked_within(&metrics, node, VOTER_ACKED_WITHIN);
            if answers {
                answered_at = Instant::now();
            }
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&node)?);
            let lag = matched.map(|id| metrics.last_log_index.unwrap_or(0).saturating_sub(id.index));
            if answers && lag.is_some_and(|lag| lag <= CAUGHT_UP_LAG) {
                return Ok(());
            }
            if answered_at.elapsed() > LEARNER_SILENT_MAX {
                return Err(ChangeError::Silent(format!("node {node} does not answer; is it running?")));
            }
            tokio::time::sleep(LEARNER_POLL).await;
        }
    }

    /// Makes a learner a voter, if a majority of the voters, including the new one, is healthy.
    pub async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.leading()?;
        let metrics = self.metrics();
        if !metrics.membership_config.nodes().any(|(&known, _)| known == node) {
            return Err(ChangeError::NotAMember(format!("node {node} is no learner of group {}", self.id)));
        }
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().chain([node]).collect();
        let heir = usize::from(self.acked_within(&metrics, node, VOTER_ACKED_WITHIN));
        let healthy = self.healthy_voters(&metrics, VOTER_ACKED_WITHIN).len() + heir;
        if healthy < majority(&voters) {
            return Err(ChangeError::WouldLoseQuorum(format!(
                "with node {node}, group {} would have {} voters, {healthy} of them healthy, and needs {}",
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
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([node])), false).await
    }

    /// Takes a voter's vote. It stays in the group as a learner.
    pub async fn demote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_voter(node).await?;
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([node])), true).await
    }

    /// Removes a learner from the group.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_learner(node)?;
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])), false).await
    }

    /// Returns whether `node` certainly was no member of the group at some moment after the call. For that, a
    /// quorum confirms this leader, and the node must be neither in the committed configuration nor in one
    /// that is under way.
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
        self.leading()?;
        let metrics = self.metrics();
        let is_learner = metrics.membership_config.membership().learner_ids().any(|learner| learner == node);
        if is_learner {
            return Ok(());
        }
        Err(ChangeError::NotAMember(format!("node {node} is no learner of group {}", self.id)))
    }

    /// Checks whether a voter can be removed. The remaining voters must have a healthy majority, and so must
    /// the present ones, since both configurations have to agree (joint consensus, Raft paper, section 6). A
    /// new leader may not have an answer from every voter yet, so this checks again for a while before it
    /// refuses.
    pub async fn may_remove_voter(&self, node: NodeId) -> Result<(), ChangeError> {
        let until = Instant::now() + VOTER_ACKED_WITHIN;
        loop {
            match self.leaves_a_quorum_without(node) {
                Err(ChangeError::WouldLoseQuorum(_)) if Instant::now() < until => {
                    tokio::time::sleep(TRANSFER_POLL).await;
                }
                judged => return judged,
            }
        }
    }

    fn leaves_a_quorum_without(&self, node: NodeId) -> Result<(), ChangeError> {
        self.leading()?;
        let metrics = self.metrics();
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        if !voters.contains(&node) {
            return Err(ChangeError::NotAMember(format!("node {node} is no voter of group {}", self.id)));
        }
        let healthy = self.healthy_voters(&metrics, VOTER_ACKED_WITHIN);
        let rest: BTreeSet<NodeId> = voters.iter().copied().filter(|&voter| voter != node).collect();
        let healthy_rest = healthy.intersection(&rest).count();
        if healthy.len() < majority(&voters) {
            return Err(ChangeError::WouldLoseQuorum(format!(
                "group {} has {} voters, {} of them healthy: the {} needed to agree to any change are not there",
                self.id,
                voters.len(),
                healthy.len(),
                majority(&voters),
            )));
        }
        if healthy_rest < majority(&rest) {
            return Err(ChangeError::WouldLoseQuorum(format!(
                "without node {node}, group {} would have {} voters, {healthy_rest} of them healthy, and needs {}",
                self.id,
                rest.len(),
                majority(&rest),
            )));
        }
        Ok(())
    }

    /// Hands the leadership to a voter. Waits until the voter leads and this replica has applied its first
    /// entry, or until `deadline`. Once that entry is applied, a quorum has accepted the new leader, and the
    /// new leader reports itself as such.
    pub async fn transfer_to(&self, node: NodeId, deadline: Instant) -> Result<(), ChangeError> {
        self.leading()?;
        if !self.voters().contains(&node) {
            return Err(ChangeError::NotAMember(format!("node {node} is no voter of group {}", self.id)));
        }
        if node == self.node {
            return Ok(());
        }
        self.answers(node).await?;
        let paused = tokio::time::timeout_at(deadline, self.batcher.early.pause()).await;
        let _paused =
            paused.map_err(|_| ChangeError::Late(format!("group {} still has writes to commit", self.id)))?;
        self.raft.trigger().transfer_leader(node).await.map_err(|e| ChangeError::Unknown(e.to_string()))?;
        while Instant::now() < deadline {
            if self.leader() == Some(node) && self.leadership.progress.leader() == Some(node) {
                return Ok(());
            }
            tokio::time::sleep(TRANSFER_POLL).await;
        }
        Err(ChangeError::Late(format!("node {node} did not take over group {} in time", self.id)))
    }

    /// Waits a moment for an acknowledgement from a voter, since a leader that has just begun has none yet.
    async fn answers(&self, node: NodeId) -> Result<(), ChangeError> {
        let until = Instant::now() + VOTER_ACKED_WITHIN;
        while !self.acked_within(&self.metrics(), node, VOTER_ACKED_WITHIN) {
            self.leading()?;
            if Instant::now() >= until {
                return Err(ChangeError::Silent(format!("node {node} does not answer; it cannot take over")));
            }
            tokio::time::sleep(TRANSFER_POLL).await;
        }
        Ok(())
    }

    /// Returns the other healthy voter among `nodes` that has the most of this leader's log. Returns `None`
    /// if there is none or this node does not lead.
    pub fn best_heir(&self, nodes: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.leading().ok()?;
        let metrics = self.metrics();
        let healthy = self.healthy_voters(&metrics, VOTER_ACKED_WITHIN);
        let matched = |node: &NodeId| metrics.replication.as_ref().and_then(|all| *all.get(node)?);
        healthy.into_iter().filter(|node| *node != self.node && nodes.contains(node)).max_by_key(matched)
    }

    /// Hands the leadership to the healthy voter that has the most of the log, if possible to one of
    /// `preferred`. Does nothing if this node does not lead or no other voter is healthy. Returns whether it
    /// tried. Once a voter was asked, openraft accepts nothing more under this leadership.
    pub async fn hand_over(&self, within: Duration, preferred: &BTreeSet<NodeId>) -> bool {
        let heir = self.best_heir(preferred).or_else(|| self.best_heir(&self.voters()));
        let Some(heir) = heir else { return false };
        if let Err(error) = self.transfer_to(heir, Instant::now() + within).await {
            tracing::info!(group = self.id, %error, "leadership not handed over");
        }
        true
    }

    /// Checks that this replica leads. This also keeps the group awake while somebody changes it.
    fn leading(&self) -> Result<(), ChangeError> {
        self.leadership.rest.disturb(&self.raft);
        self.leadership.current().map(drop).map_err(|not| ChangeError::NotLeader(not.0))
    }

    /// Changes the members. With `retain`, voters that are removed stay as learners. openraft lets a leader that has removed itself
    /// go on for a moment, and its core ends if it changes the members then. So the change is made only if this leader is one of them,
    /// and if they have not changed since that was seen.
    pub(crate) async fn change(
        &self,
        members: ChangeMembers<NodeId, EmptyNode>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        self.leadership.rest.confirm(&self.raft).await;
        let _paused = self.batcher.early.pause().await;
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
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(
            _,
        ))) => ChangeError::InProgress,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => ChangeError::InProgress,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(refused)) => {
            ChangeError::NotAMember(refused.to_string())
        }
        other => ChangeError::Unknown(other.to_string()),
    }
}
