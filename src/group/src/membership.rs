//! Membership changes and leadership transfer, which run on the leader only.
//!
//! Each change adds or removes one voter. Every old majority then intersects every new one, so the change is
//! a single log entry and needs no joint configuration (Ongaro's dissertation, section 4.1).
//!
//! That entry takes effect as soon as it is appended, and only the new voters can commit it or a later
//! change. A majority of them must therefore show first that it stores entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, RaftState};
use quorate_api::health::named;
use quorate_primitives::{GroupId, NodeId, mutant, task};
use raft_store::types::TypeConfig;
use tokio::time::Instant;

use crate::LeadershipProof;
use crate::election::Election;
use crate::leadership::Leadership;
use crate::limits::{
    HEALTHY_WITHIN, LEARNER_POLL, LEARNER_SILENT_MAX, LEARNER_STALLED_MAX, STORED_WITHIN, TRANSFER_POLL,
    TRANSFER_ROUND_TRIPS, VOTER_ACKED_WITHIN,
};
use crate::propose::Batcher;
use crate::read::{ReadIndexError, Reads};
use crate::snapshot::transfer_pin::install_timeout;
use crate::status::ReplicaStatus;

/// The reason why a membership change or leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node does not lead the group; nothing was proposed.
    #[error("this node does not lead the group")]
    NotLeader(Option<NodeId>),
    /// Too few caught-up voters would be left; the change was not proposed.
    #[error("{0}")]
    WouldLoseQuorum(String),
    /// Another membership change is in progress; nothing was proposed.
    #[error("another membership change is in progress in this group")]
    InProgress,
    /// The new member or the transferee does not respond. The change has left no effect.
    #[error("{0}")]
    Unresponsive(String),
    /// The transferee or the learner has not caught up. The leader and the voters have not changed.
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

/// Changes the members and the leader of a group.
pub struct Members {
    pub(crate) id: GroupId,
    pub(crate) node: NodeId,
    pub(crate) leadership: Leadership,
    pub(crate) batcher: Batcher,
    pub(crate) election: Election,
    pub(crate) status: Arc<ReplicaStatus>,
    pub(crate) reads: Arc<Reads>,
}

impl Members {
    /// Sets the initial voters of a new group. Every bootstrap node may call this, since all write the same
    /// first log entry.
    ///
    /// # Errors
    ///
    /// [`ChangeError::Unknown`] if Raft has stopped, or rejects `voters` because this node is not among them.
    /// A group that is already initialized is not an error.
    pub async fn initialize(&self, voters: &BTreeSet<NodeId>) -> Result<(), ChangeError> {
        let members: BTreeMap<NodeId, EmptyNode> = voters.iter().map(|&id| (id, EmptyNode {})).collect();
        match self.leadership.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(ChangeError::Unknown(error.to_string())),
        }
    }

    /// Adds a learner. Returns once it has caught up, however long that takes while it makes progress.
    ///
    /// # Errors
    ///
    /// - [`ChangeError::NotLeader`] if this node does not lead the group.
    /// - [`ChangeError::Unresponsive`] if the node does not respond or stops catching up. If this call added
    ///   the node, it has been removed again.
    /// - [`ChangeError::InProgress`] if another membership change is in progress.
    /// - [`ChangeError::Unknown`] if the change may have been applied. A retry completes it.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let known = self.status.metrics().membership_config.nodes().any(|(&known, _)| known == node);
        self.change(ChangeMembers::AddNodes([(node, EmptyNode {})].into()), true).await?;
        let caught_up = self.await_learner(node).await;
        if matches!(caught_up, Err(ChangeError::Unresponsive(_))) && !known {
            self.remove_learner(node).await?;
        }
        caught_up
    }

    /// Waits until a learner responds and has caught up. As in Ongaro's dissertation (section 4.2.1), the
    /// learner receives the log in catch-up passes, each of which ends at the entry that was the leader's
    /// last when it began. The learner has caught up once such a pass is short. A limit on the number of
    /// missing entries would not work, because a learner behind a slow link might never meet it.
    ///
    /// openraft's own wait is not enough: if the log is short, it counts a learner that never responded as
    /// caught up.
    async fn await_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        let mut responded_at = Instant::now();
        let mut pass_began = responded_at;
        let mut pass_end = self.status.metrics().last_log_index;

        // The learner's best progress so far: its stored index, and its progress in receiving a snapshot.
        let mut received = (None, None);
        let mut stalls_at = responded_at + LEARNER_STALLED_MAX;

        loop {
            self.ensure_leader()?;
            let metrics = self.status.metrics();
            let now = Instant::now();
            let matched = self.status.stored_index(&metrics, node);

            if self.status.acked_within(&metrics, node, VOTER_ACKED_WITHIN) {
                responded_at = now;
                let is_short = now - pass_began < HEALTHY_WITHIN;
                if matched >= pass_end && is_short && self.status.is_caught_up(&metrics, node) {
                    return Ok(());
                } else if matched >= pass_end {
                    pass_began = now;
                    pass_end = metrics.last_log_index;
                }
            }

            // A new entry or snapshot progress postpones the time at which the learner counts as stalled.
            // Installing a snapshot has its own timeout.
            let stream = self.status.catch_ups.outgoing.stream_to(node);
            if (matched, stream) > received {
                let install = stream
                    .filter(|stream| stream.is_installing())
                    .map(|stream| install_timeout(stream.chunks));
                received = (matched, stream);
                stalls_at = now + install.unwrap_or(LEARNER_STALLED_MAX);
            }

            if now - responded_at > LEARNER_SILENT_MAX {
                return Err(ChangeError::Unresponsive(format!(
                    "node {node} does not respond; is it running?"
                )));
            }
            if now > stalls_at {
                let detail =
                    format!("node {node} has stopped catching up; check its log and its free disk space");
                return Err(ChangeError::Unresponsive(detail));
            }

            tokio::time::sleep(LEARNER_POLL).await;
        }
    }

    /// Makes a learner a voter.
    ///
    /// # Errors
    ///
    /// - [`ChangeError::NotLeader`] if this node does not lead the group.
    /// - [`ChangeError::NotAMember`] if `node` is not a member.
    /// - [`ChangeError::Lagging`] unless `node` is caught up and stores a new entry.
    /// - [`ChangeError::WouldLoseQuorum`] unless a majority of the voters, including the new one, does so.
    /// - [`ChangeError::InProgress`] if another membership change is in progress.
    /// - [`ChangeError::Unknown`] if the change may have been applied. A retry completes it.
    pub async fn promote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.confirm_quorum(|working| self.has_a_quorum_with(node, working)).await?;
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([node])), false).await
    }

    fn has_a_quorum_with(&self, node: NodeId, working: &BTreeSet<NodeId>) -> Result<(), ChangeError> {
        let metrics = self.status.metrics();
        if !metrics.membership_config.nodes().any(|(&known, _)| known == node) {
            return Err(self.not_a_member(node, "learner"));
        }
        if !working.contains(&node) {
            return Err(ChangeError::Lagging(format!(
                "node {node} does not keep up with group {}, so it cannot become a voter; check its disk and \
                 its links",
                self.id
            )));
        }
        let voters = metrics.membership_config.voter_ids().chain([node]).collect();
        self.ensure_majority(&format!("with node {node}"), &voters, working)
    }

    /// Fails unless a majority of `voters` is `working`. The error begins with `change`.
    fn ensure_majority(
        &self,
        change: &str,
        voters: &BTreeSet<NodeId>,
        working: &BTreeSet<NodeId>,
    ) -> Result<(), ChangeError> {
        let failed: Vec<NodeId> = voters.difference(working).copied().collect();
        let count = voters.len() - failed.len();
        if count >= majority(voters) {
            return Ok(());
        }
        Err(ChangeError::WouldLoseQuorum(format!(
            "{change}, group {} would have {} voters, {count} of them caught up, and needs {} for a quorum \
             (down or not storing entries: {})",
            self.id,
            voters.len(),
            majority(voters),
            named("node", &failed),
        )))
    }

    /// Removes a voter from the group, and with it its replica.
    ///
    /// # Errors
    ///
    /// - The errors of [`Self::may_remove_voter`].
    /// - [`ChangeError::InProgress`] if another membership change is in progress.
    /// - [`ChangeError::Unknown`] if the change may have been applied. A retry completes it.
    pub async fn remove_voter(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_voter(node).await?;
        let mut removed = BTreeSet::from([node]);

        // `mutant!` marks a deliberate bug, which only the tests of the fault checkers enable.
        if mutant!(RemoveWithoutJoint) {
            removed.extend(self.status.voters().into_iter().find(|voter| ![node, self.node].contains(voter)));
        }
        self.change(ChangeMembers::RemoveVoters(removed), false).await
    }

    /// Demotes a voter to a learner.
    ///
    /// # Errors
    ///
    /// As for [`Self::remove_voter`].
    pub async fn demote(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_voter(node).await?;
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([node])), true).await
    }

    /// Removes a learner from the group.
    ///
    /// # Errors
    ///
    /// - The errors of [`Self::may_remove_learner`].
    /// - [`ChangeError::InProgress`] if another membership change is in progress.
    /// - [`ChangeError::Unknown`] if the change may have been applied. A retry completes it.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.may_remove_learner(node)?;
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])), false).await
    }

    /// Returns whether `node` was certainly not a member at some moment after the call: a quorum confirms
    /// this leader, and the node is in neither the committed nor the pending configuration.
    ///
    /// # Errors
    ///
    /// [`ChangeError::NotLeader`] if this node does not lead the group, and [`ChangeError::Unknown`] if no
    /// quorum confirms it or Raft has stopped.
    pub async fn excludes(&self, node: NodeId) -> Result<bool, ChangeError> {
        self.reads.read_index(LeadershipProof::Quorum).await.map_err(|error| match error {
            ReadIndexError::NotLeader(hint) => ChangeError::NotLeader(hint),
            other => ChangeError::Unknown(other.to_string()),
        })?;
        let named = move |state: &RaftState<TypeConfig>| {
            let configs = [state.membership_state.committed(), state.membership_state.effective()];
            configs.into_iter().any(|config| config.nodes().any(|(&named, _)| named == node))
        };
        let named = self.leadership.raft.with_raft_state(named).await;
        named.map(|named| !named).map_err(|error| ChangeError::Unknown(error.to_string()))
    }

    /// Checks that `node` is a learner of this group.
    ///
    /// # Errors
    ///
    /// [`ChangeError::NotLeader`] if this node does not lead the group, and [`ChangeError::NotAMember`] if
    /// `node` is not a learner.
    pub fn may_remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        let metrics = self.status.metrics();
        let is_learner =
            metrics.membership_config.membership().non_write_voter_ids().any(|learner| learner == node);
        if is_learner {
            return Ok(());
        }
        Err(self.not_a_member(node, "learner"))
    }

    /// Checks whether a voter can be removed. A majority of the remaining voters must be caught up and store
    /// a new entry. A majority of the current ones need only respond, which keeps this leader in office. A
    /// group that a stuck disk has stopped can therefore still remove that voter.
    ///
    /// # Errors
    ///
    /// - [`ChangeError::NotLeader`] if this node does not lead the group.
    /// - [`ChangeError::NotAMember`] if `node` is not a voter.
    /// - [`ChangeError::WouldLoseQuorum`] if either majority is missing, or `node` is the last voter.
    pub async fn may_remove_voter(&self, node: NodeId) -> Result<(), ChangeError> {
        if mutant!(RemoveByHeartbeats) {
            let responding = self.status.healthy_voters(&self.status.metrics(), VOTER_ACKED_WITHIN);
            return self.leaves_a_quorum_without(node, &responding);
        }
        self.confirm_quorum(|working| self.leaves_a_quorum_without(node, working)).await
    }

    /// Applies `check` to the replicas that are caught up, and then to those that also store a new entry. A
    /// replica whose disk has stopped since the last write still has the whole log, so only a new entry
    /// reveals the fault.
    async fn confirm_quorum(
        &self,
        check: impl Fn(&BTreeSet<NodeId>) -> Result<(), ChangeError>,
    ) -> Result<(), ChangeError> {
        // A new or busy leader may lack recent responses from working voters.
        self.await_quorum(&check, 0, Instant::now() + VOTER_ACKED_WITHIN).await?;
        let until = Instant::now() + STORED_WITHIN + 2 * self.leadership.transport.longest_round_trip();
        let index = self.append_blank().await?;
        self.await_quorum(&check, index, until).await
    }

    /// Repeats `check` with the caught-up replicas that have stored the entry at `index`, until it passes.
    async fn await_quorum(
        &self,
        check: impl Fn(&BTreeSet<NodeId>) -> Result<(), ChangeError>,
        index: u64,
        until: Instant,
    ) -> Result<(), ChangeError> {
        loop {
            self.ensure_leader()?;
            let metrics = self.status.metrics();
            let works = |&node: &NodeId| {
                self.status.is_caught_up(&metrics, node)
                    && self.status.stored_index(&metrics, node) >= Some(index)
            };
            let working = metrics.membership_config.nodes().map(|(&node, _)| node).filter(works).collect();
            match check(&working) {
                Err(ChangeError::WouldLoseQuorum(_) | ChangeError::Lagging(_)) if Instant::now() < until => {
                    tokio::time::sleep(TRANSFER_POLL).await;
                }
                result => return result,
            }
        }
    }

    /// Appends a blank entry, and returns its index or a later one. Replicas sync such an entry in every
    /// replication mode, and it does not wait in the proposal queue.
    async fn append_blank(&self) -> Result<u64, ChangeError> {
        let last_index = || self.status.metrics().last_log_index.unwrap_or(0);
        self.leadership.await_lease().await;
        let before = last_index();
        match tokio::time::timeout(STORED_WITHIN / 2, self.leadership.raft.write_blank()).await {
            Ok(Ok(applied)) => Ok(applied.log_id.index),
            Ok(Err(_)) => Err(ChangeError::NotLeader(None)),
            // The entry was not committed in time. That is not an error, because the new voters may have a
            // working majority although the current ones cannot commit.
            Err(_) => Ok(last_index().max(before + 1)),
        }
    }

    /// Appends a blank entry if this node leads the group, the group is idle, and a replica on one of the
    /// `suspects` has the whole log. If that replica's disk is stuck, it soon stops counting as caught up.
    pub fn probe_if_idle(&self, suspects: &BTreeSet<NodeId>) {
        if suspects.is_empty() || !self.leadership.leads() {
            return;
        }
        let metrics = self.status.metrics();
        let Some(last) = metrics.last_log_index else { return };
        let has_whole_log = |&node: &NodeId| self.status.stored_index(&metrics, node) >= Some(last);
        if self.status.catch_ups.is_idle(last) && suspects.iter().any(has_whole_log) {
            let raft = self.leadership.raft.clone();
            // The result is ignored here. The probe takes effect through the replication progress of the
            // replicas.
            task::spawn(async move { drop(tokio::time::timeout(STORED_WITHIN, raft.write_blank()).await) });
        }
    }

    fn leaves_a_quorum_without(&self, node: NodeId, working: &BTreeSet<NodeId>) -> Result<(), ChangeError> {
        let metrics = self.status.metrics();
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        if !voters.contains(&node) {
            return Err(self.not_a_member(node, "voter"));
        }
        let healthy = self.status.healthy_voters(&metrics, VOTER_ACKED_WITHIN);
        let remaining: BTreeSet<NodeId> = voters.iter().copied().filter(|&voter| voter != node).collect();
        if healthy.len() < majority(&voters) {
            return Err(ChangeError::WouldLoseQuorum(format!(
                "group {} has {} voters, {} of them responding, but a membership change needs {}",
                self.id,
                voters.len(),
                healthy.len(),
                majority(&voters),
            )));
        }
        if remaining.is_empty() {
            let detail = format!("node {node} is the last voter of group {}", self.id);
            return Err(ChangeError::WouldLoseQuorum(detail));
        }
        self.ensure_majority(&format!("without node {node}"), &remaining, working)
    }

    /// Transfers the leadership to a voter. Waits until this replica has applied the new leader's first
    /// entry, or until `deadline`. That entry proves that a quorum has accepted the new leader, and that it
    /// reports itself as the leader.
    ///
    /// The first half of the time is for the transferee to catch up, while this leader still serves writes.
    /// The deadline is extended by the round trips that the transfer needs.
    ///
    /// # Errors
    ///
    /// - [`ChangeError::NotLeader`] if this node does not lead the group.
    /// - [`ChangeError::NotAMember`] if `node` is not a voter.
    /// - [`ChangeError::Unresponsive`] or [`ChangeError::Lagging`] if `node` does not respond or has not
    ///   caught up. The transfer has not started.
    /// - [`ChangeError::TimedOut`] at the deadline, and [`ChangeError::Unknown`] if Raft has stopped. The
    ///   transfer may still complete.
    pub async fn transfer_to(&self, node: NodeId, deadline: Instant) -> Result<(), ChangeError> {
        self.ensure_leader()?;
        if !self.status.voters().contains(&node) {
            return Err(self.not_a_member(node, "voter"));
        }
        if node == self.node {
            return Ok(());
        }

        let deadline = deadline + TRANSFER_ROUND_TRIPS * self.leadership.transport.round_trip(node);
        self.await_ack(node).await?;
        let now = Instant::now();
        self.await_transferee(node, now + deadline.saturating_duration_since(now) / 2).await?;

        // In `async` mode, a write is acknowledged before it is committed. Wait for such writes, and
        // suspend early acknowledgements, so that the transfer loses none.
        let paused = tokio::time::timeout_at(deadline, self.batcher.async_writes.pause()).await;
        let _paused = paused
            .map_err(|_| ChangeError::TimedOut(format!("group {} timed out committing writes", self.id)))?;
        self.leadership
            .raft
            .trigger()
            .transfer_leader(node)
            .await
            .map_err(|e| ChangeError::Unknown(e.to_string()))?;

        while Instant::now() < deadline {
            if self.status.leader() == Some(node) && self.leadership.progress.leader() == Some(node) {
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
        while !self.status.acked_within(&self.status.metrics(), node, VOTER_ACKED_WITHIN) {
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
        let committed = self.status.metrics().local_committed;
        loop {
            self.ensure_leader()?;
            let matched = self.status.metrics().replication.as_ref().and_then(|all| *all.get(&node)?);
            if matched >= committed && self.election.may_lead(node).await {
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

    /// Returns the other healthy voter among `nodes` that has the most of this leader's log, and if possible
    /// one that is caught up and whose links are not impaired. Returns `None` if there is none or this node
    /// does not lead.
    pub fn best_transferee(&self, nodes: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.ensure_leader().ok()?;
        let metrics = self.status.metrics();
        let healthy = self.status.healthy_voters(&metrics, VOTER_ACKED_WITHIN);
        let matched = |node: &NodeId| metrics.replication.as_ref().and_then(|all| *all.get(node)?);
        let connectivity = self.leadership.transport.connectivity();
        let voters = self.status.voters();
        let candidates = healthy.into_iter().filter(|node| *node != self.node && nodes.contains(node));
        candidates.max_by_key(|node| {
            (
                self.status.is_caught_up(&metrics, *node),
                !connectivity.is_impaired(*node, &voters),
                matched(node),
            )
        })
    }

    /// Transfers the leadership to the most up-to-date healthy voter, from `preferred` if possible. Does
    /// nothing if this node is not the leader or no other voter is healthy. Returns whether a transfer was
    /// attempted, after which openraft may accept no more writes under this leadership.
    pub async fn transfer_leadership(&self, within: Duration, preferred: &BTreeSet<NodeId>) -> bool {
        let transferee =
            self.best_transferee(preferred).or_else(|| self.best_transferee(&self.status.voters()));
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

        // Wait for the writes that were acknowledged before their commit, and suspend such
        // acknowledgements.
        let _paused = self.batcher.async_writes.pause().await;
        let node = self.node;
        let seen = move |state: &RaftState<TypeConfig>| {
            let now = state.membership_state.effective();
            let before = state.membership_state.committed();
            let is_member =
                now.nodes().any(|(&named, _)| named == node) || before.voter_ids().any(|voter| voter == node);
            is_member.then(|| *now.log_id())
        };
        let seen = self.leadership.raft.with_raft_state(seen).await;
        let seen = seen.map_err(|error| ChangeError::Unknown(error.to_string()))?;
        let last_membership_log_id = seen.ok_or(ChangeError::NotLeader(None))?;
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id };
        self.leadership
            .raft
            .change_membership_if(members, retain, [unchanged])
            .await
            .map(drop)
            .map_err(change_error)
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
