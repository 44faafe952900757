//! Membership changes: adding and removing nodes, voters and learners.
//!
//! A group's leader executes its membership changes. Each operation's start, progress and result are recorded
//! in the cluster metadata, so any node can report its state. Changes are idempotent: a repeated request
//! skips the completed steps.

pub(crate) mod address_discovery;
pub(crate) mod bootstrap;
pub(crate) mod copy_check;
pub(crate) mod duplicated_nodes;
mod manual_placement;
pub(crate) mod own_address;
pub(crate) mod peer_guard;
pub(crate) mod replica_gc;
pub(crate) mod seeds;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{NodeSpec, NodeState, NodeView, Operation, OperationKind, OperationState};
use quorate_group::{ChangeError, Group, LeadershipProof};
use quorate_node::catalog::store::{MetadataChange, MetadataStore, unknown_group};
use quorate_node::deadline::millis_until;
use quorate_node::errors::{conflict, invalid_value, nothing_written, partly_applied};
use quorate_node::limits::LEADERSHIP_TRANSFER_TIMEOUT;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::storage::Storage;
use quorate_node::{Node, Requesters};
use quorate_primitives::limits::REPLICAS_MAX;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock::wall_ms;
use quorate_state::command::Condition;
use tokio::time::{Instant, timeout};

use self::manual_placement::ManualChange;
use self::peer_guard::PeerGuard;
use crate::admin::AdminClient;
use crate::admin_requests::{AdminRequest, ChangeOrigin, GroupChange};
use crate::limits::{
    CHANGE_LEADER_WAIT, CHANGE_LOCK_WAIT, CHANGE_RETRY_MAX, META_REMOVAL_TIMEOUT, OPERATION_ABANDONED,
    OPERATION_POLL, PROMOTION_ATTEMPTS_MAX, TRANSFER_REPORT_INTERVAL, VIEW_TIMEOUT,
};
use crate::operations::Operations;
use crate::reconcile_failures::Failures;

impl GroupChange {
    /// Returns the node that is added or removed.
    pub fn node(self) -> NodeId {
        match self {
            Self::AddVoter(node)
            | Self::RemoveVoter(node)
            | Self::AddLearner(node)
            | Self::RemoveLearner(node) => node,
        }
    }

    pub(crate) fn kind(self) -> OperationKind {
        match self {
            Self::AddVoter(_) => OperationKind::AddVoter,
            Self::RemoveVoter(_) => OperationKind::RemoveVoter,
            Self::AddLearner(_) => OperationKind::AddLearner,
            Self::RemoveLearner(_) => OperationKind::RemoveLearner,
        }
    }

    fn adds(self) -> bool {
        matches!(self, Self::AddVoter(_) | Self::AddLearner(_))
    }
}

/// Per-group locks, for tasks that must not run concurrently on one group.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupLocks(Arc<Mutex<BTreeSet<GroupId>>>);

impl GroupLocks {
    /// Locks a group until the guard is dropped. Returns `None` if it is already locked.
    pub(crate) fn try_lock(&self, group: GroupId) -> Option<GroupLockGuard> {
        let first = self.0.lock().insert(group);
        first.then(|| GroupLockGuard { group, all: self.clone() })
    }
}

pub(crate) struct GroupLockGuard {
    group: GroupId,
    all: GroupLocks,
}

impl Drop for GroupLockGuard {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.group);
    }
}

/// Changes the nodes of the cluster, and the replicas and leaders of groups.
pub struct Membership {
    storage: Arc<Storage>,
    metadata: Arc<MetadataStore>,
    admin: Arc<AdminClient>,
    operations: Arc<Operations>,
    peer_guard: Arc<PeerGuard>,
    /// The groups in which this node, as their leader, is changing the membership.
    changing: GroupLocks,
}

impl Membership {
    pub(crate) fn new(
        node: &Node,
        admin: Arc<AdminClient>,
        operations: Arc<Operations>,
        peer_guard: Arc<PeerGuard>,
    ) -> Self {
        Self {
            storage: node.storage().clone(),
            metadata: node.metadata_store().clone(),
            admin,
            operations,
            peer_guard,
            changing: GroupLocks::default(),
        }
    }

    /// Starts an operator's membership change, which the group's leader executes in the background. A
    /// change of the voters makes the group manually placed, so that the rebalancer does not undo it.
    ///
    /// # Errors
    /// Fails if the group or the node is unknown, if the change does not fit the node's role or would lose
    /// the quorum, or if another change of the group is in progress.
    pub async fn change_group(&self, group: GroupId, change: GroupChange) -> Result<Operation> {
        self.change_group_for(group, change, ChangeOrigin::Operator).await
    }

    /// Like [`Self::change_group`], for any requester.
    pub(crate) async fn change_group_for(
        &self,
        group: GroupId,
        change: GroupChange,
        origin: ChangeOrigin,
    ) -> Result<Operation> {
        // Read the latest metadata: the node may have just joined, and the local copy may lag.
        let metadata = self.metadata.read_for_update().await?;
        if !metadata.groups.contains_key(&group) && group != META_GROUP {
            return Err(unknown_group(group));
        }
        // A group that had no leader while a node left the cluster may still have that node as a member.
        let is_leftover = !change.adds() && metadata.removed.contains(&change.node());
        if !metadata.nodes.contains_key(&change.node()) && !is_leftover {
            return Err(unknown_node(change.node()));
        }
        self.admin.query_leader(group, &AdminRequest::Change { group, change, origin }).await
    }

    /// Starts a membership change on the leader, in the background. Invalid changes fail at once.
    pub(crate) async fn change_group_local(
        self: &Arc<Self>,
        group: GroupId,
        change: GroupChange,
        origin: ChangeOrigin,
    ) -> Result<Operation> {
        let replica = self.storage.replica(group)?;
        if !replica.leads() {
            return Err(change_error(group, ChangeError::NotLeader(replica.status().leader())));
        }

        let lock = self.lock(group).await?;
        let voters = replica.status().voters();
        let mut operation = self.operations.create(change.kind(), Some(group), Some(change.node()));
        if let ChangeOrigin::Rebalancer { reason, voters: planned_from, .. } = &origin {
            // The rebalancer has planned this change for other voters, so it must plan again.
            if *planned_from != voters {
                return Err(change_error(group, ChangeError::InProgress));
            }
            operation.reason = Some(reason.clone());
        }
        self.prepare_change(&replica, change).await?;

        // Record the operation in the cluster metadata before the change begins.
        let record = |metadata: &mut ClusterMetadata| {
            if change.adds() {
                check_addition(metadata, group, change)?;
            }
            let manual = ManualChange::begin(metadata, group, &voters, change, &origin)?;
            metadata.record(operation.clone());
            Ok(MetadataChange::Write(manual))
        };
        let manual = self.metadata.update(Requesters::NONE, record).await?;

        let membership = self.clone();
        let id = operation.id.clone();
        self.operations.spawn(&operation, async move {
            let result = membership.execute_change(&replica, change, &id).await;
            if result.is_ok() && group != META_GROUP {
                membership.publish_change(group, change).await.map_err(partly_applied)?;
            }
            if let Some(manual) = manual {
                let end = |metadata: &mut ClusterMetadata| {
                    Ok(MetadataChange::write_if(manual.end(metadata, &result), ()))
                };
                membership.metadata.update(Requesters::NONE, end).await.map_err(partly_applied)?;
            }

            // Unlock first: a client that sees the operation finish may request the next change immediately.
            drop(lock);
            // If this node has lost the leadership, repeat an operator's change once the group has a leader.
            // The rebalancer and other operations repeat their own changes.
            if matches!((&origin, &result), (ChangeOrigin::Operator, Err(ChangeError::NotLeader(_))))
                && timeout(CHANGE_LEADER_WAIT, membership.await_leader(&replica)).await.is_ok()
            {
                return membership.await_change_for(group, change, origin).await;
            }
            result.map_err(|error| change_error(group, error))
        });

        Ok(operation)
    }

    /// Waits until another node leads the group, or until a quorum confirms that this node still does. The
    /// second case is needed because a leader also refuses a change while its voters respond late, and then
    /// usually remains the leader.
    async fn await_leader(&self, replica: &Group) {
        let confirmed = async {
            loop {
                tokio::time::sleep(OPERATION_POLL).await;
                if replica.reads().read_index(LeadershipProof::Quorum).await.is_ok() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = replica.status().await_other_leader(Some(self.storage.id)) => {}
            () = confirmed => {}
        }
    }

    /// Locks a group's membership. Waits briefly, because reconciliation also takes the lock for a moment.
    async fn lock(&self, group: GroupId) -> Result<GroupLockGuard> {
        let until = Instant::now() + CHANGE_LOCK_WAIT;
        loop {
            match self.changing.try_lock(group) {
                Some(lock) => return Ok(lock),
                None if Instant::now() < until => tokio::time::sleep(OPERATION_POLL).await,
                None => return Err(change_error(group, ChangeError::InProgress)),
            }
        }
    }

    /// Checks a change against the group's members. A leader that is to be removed transfers its leadership.
    async fn prepare_change(&self, replica: &Group, change: GroupChange) -> Result<()> {
        let group = replica.id();
        match change {
            GroupChange::AddLearner(node) | GroupChange::RemoveLearner(node)
                if replica.status().voters().contains(&node) =>
            {
                return Err(conflict(format!(
                    "node {node} is a voter of group {group}, not a learner; remove its vote with \
                     DELETE /v1/cluster/groups/{group}/voters/{node}"
                )));
            }
            GroupChange::AddVoter(_) | GroupChange::AddLearner(_) => {}
            GroupChange::RemoveLearner(node) => {
                replica.members().may_remove_learner(node).map_err(|error| change_error(group, error))?;
                if group == META_GROUP {
                    return Err(conflict(format!(
                        "node {node} cannot run without its replica of group {META_GROUP}, which stores the cluster \
                         metadata; remove the whole node with DELETE /v1/cluster/nodes/{node}"
                    )));
                }
            }
            GroupChange::RemoveVoter(node) => {
                replica.members().may_remove_voter(node).await.map_err(|error| change_error(group, error))?;
                if node == self.storage.id {
                    // The next leader executes the removal. This error makes the caller retry there.
                    let transferees = self.admin.nodes_with_free_space().await;
                    if replica.members().transfer_leadership(LEADERSHIP_TRANSFER_TIMEOUT, &transferees).await
                    {
                        return Err(change_error(group, ChangeError::NotLeader(None)));
                    }
                }
            }
        }
        Ok(())
    }

    async fn execute_change(
        &self,
        replica: &Arc<Group>,
        change: GroupChange,
        operation: &str,
    ) -> Result<(), ChangeError> {
        let node = change.node();
        let catch_up = || async move {
            tokio::select! {
                biased;
                added = replica.members().add_learner(node) => added,
                never = self.report_transfer(replica, node, operation) => match never {},
            }
        };

        match change {
            GroupChange::AddVoter(_) if replica.status().voters().contains(&node) => {}
            GroupChange::AddVoter(_) => {
                for attempt in 1..=PROMOTION_ATTEMPTS_MAX {
                    catch_up().await?;
                    match replica.members().promote(node).await {
                        Ok(()) => break,
                        // Under heavy writes, a learner that has only just caught up may fall behind again.
                        Err(ChangeError::Lagging(_)) if attempt < PROMOTION_ATTEMPTS_MAX => {}
                        Err(error) => return Err(error),
                    }
                }
            }
            GroupChange::AddLearner(_) => catch_up().await?,
            // A voter of the meta group only becomes a learner, because every node needs a replica of the
            // cluster metadata.
            GroupChange::RemoveVoter(_) if replica.id() == META_GROUP => {
                replica.members().demote(node).await?
            }
            GroupChange::RemoveVoter(_) => replica.members().remove_voter(node).await?,
            GroupChange::RemoveLearner(_) => replica.members().remove_learner(node).await?,
        }
        Ok(())
    }

    /// Copies the progress of a new replica into the record of its operation.
    async fn report_transfer(&self, replica: &Group, node: NodeId, operation: &str) -> Infallible {
        loop {
            tokio::time::sleep(TRANSFER_REPORT_INTERVAL).await;
            let Some(own) = replica.status().view(false).transfers().find(|own| own.node == node) else {
                continue;
            };
            let record = |operation: &mut Operation| {
                operation.transfer = Some(own.transfer);
                operation.detail = own.transfer.to_string();
            };
            if let Err(error) = self.operations.refresh(operation, record).await {
                tracing::debug!(%error, "progress not recorded");
            }
        }
    }

    /// Records a committed change of a data group in the metadata, and notifies a node that it has removed.
    async fn publish_change(&self, group: GroupId, change: GroupChange) -> Result<()> {
        let node = change.node();
        let record = |metadata: &mut ClusterMetadata| {
            let Some(replicas) = metadata.groups.get_mut(&group) else {
                return Ok(MetadataChange::Keep(()));
            };
            let changed = if change.adds() { replicas.insert(node) } else { replicas.remove(&node) };
            Ok(MetadataChange::write_if(changed, ()))
        };
        self.metadata.update(Requesters::NONE, record).await?;

        if !change.adds() {
            self.admin.notify_removed(node, group).await;
        }
        Ok(())
    }

    /// Updates the metadata where it disagrees with the Raft membership of a group that this node leads. This
    /// happens when a leader fails in the middle of a change.
    pub(crate) async fn correct_replicas(&self, metadata: &ClusterMetadata, failures: &Failures) {
        let wrong =
            self.storage.data_groups().filter(|group| group.leads() && corrected(metadata, group).is_some());
        join_all(wrong.map(async |group| {
            let what = format!("recording the replicas of group {}", group.id());
            failures.attempt(what, self.record_replicas(&group)).await;
        }))
        .await;
    }

    /// Removes the learners that an interrupted addition has left in the groups that this node leads. They
    /// would receive the log and keep a copy of the data forever.
    pub(crate) async fn remove_abandoned_learners(&self, metadata: &ClusterMetadata, failures: &Failures) {
        for group in self.storage.data_groups().filter(|group| group.leads()) {
            if abandoned_learner(metadata, &group).is_some() {
                let what = format!("removing an abandoned learner of group {}", group.id());
                failures.attempt(what, self.remove_abandoned_learner(&group)).await;
            }
        }
    }

    async fn remove_abandoned_learner(&self, group: &Arc<Group>) -> Result<()> {
        // The lock prevents an addition from starting on this node. An addition that started on an earlier
        // leader is recorded in the latest metadata.
        let Some(_changing) = self.changing.try_lock(group.id()) else { return Ok(()) };
        let (metadata, _) = self.metadata.read_as_leader(group).await?;
        let Some(node) = abandoned_learner(&metadata, group) else { return Ok(()) };
        tracing::info!(group = group.id(), node, "removing a learner whose addition was interrupted");
        group.members().remove_learner(node).await.map_err(|error| change_error(group.id(), error))?;
        self.admin.notify_removed(node, group.id()).await;
        Ok(())
    }

    async fn record_replicas(&self, group: &Arc<Group>) -> Result<()> {
        // Read the metadata before confirming leadership. The membership is then at least as new as the
        // metadata, so the compare-and-set cannot undo a later change.
        let (mut metadata, version) = self.metadata.read_as_leader(group).await?;
        if let Some(replicas) = corrected(&metadata, group) {
            metadata.groups.insert(group.id(), replicas);
            self.metadata.write(Requesters::NONE, &metadata, Condition::Version(version)).await?;
        }
        Ok(())
    }

    /// Removes a node from every group and then from the cluster. This node coordinates the operation.
    ///
    /// # Errors
    /// `unknown-node`; `would-lose-quorum` if the node is the last one, or one of its groups cannot spare it;
    /// `not-ready` if this node is to be removed and no other can coordinate that. None of these is applied.
    /// Also fails if a group's leader is unreachable, and as [`MetadataStore::update`] does. Later failures
    /// are recorded in the operation.
    pub async fn remove_node(self: &Arc<Self>, node: NodeId) -> Result<Operation> {
        let metadata = self.metadata.read_for_update().await?;
        if node == self.storage.id && metadata.nodes.len() > 1 {
            // This node will stop once it is removed, so it could not complete the operation.
            let nodes =
                metadata.nodes.keys().copied().filter(|&other| metadata.may_join_groups(other)).collect();
            return self.admin.call_any_other(nodes, &AdminRequest::RemoveNode { node }).await;
        }
        // A node that is already removed is accepted, so that a new request completes an interrupted removal.
        if !metadata.nodes.contains_key(&node) && !metadata.removed.contains(&node) {
            return Err(unknown_node(node));
        }
        if metadata.nodes.len() == 1 && metadata.nodes.contains_key(&node) {
            let detail = format!("cannot remove node {node}: it is the last node of the cluster");
            return Err(Error::not_applied(ErrorKind::WouldLoseQuorum, detail));
        }
        let groups = self.data_groups_of(&metadata, node).await.into_iter().chain([META_GROUP]);
        try_join_all(groups.map(|group| self.check_removal(group, node))).await?;
        let operation = self.operations.create(OperationKind::RemoveNode, None, Some(node));
        self.operations.record(operation.clone()).await?;
        let membership = self.clone();
        self.operations.spawn(&operation, async move { membership.remove_everywhere(node).await });
        Ok(operation)
    }

    /// Returns the data groups that may have a replica on a node, according to the metadata or to their
    /// leader. Removing the node does not depend on the other groups, which may have lost their quorum.
    async fn data_groups_of(&self, metadata: &ClusterMetadata, node: NodeId) -> Vec<GroupId> {
        let checks = metadata.groups.keys().map(async |&group| {
            if metadata.may_have_replica(group, node) {
                return Some(group);
            }
            let view = timeout(VIEW_TIMEOUT, self.admin.view_from_leader(group)).await.ok()?.ok()?;
            (view.summary.voters.contains(&node) || view.summary.learners.contains(&node)).then_some(group)
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Removes a node from the data groups and the metadata, then waits for the meta group's leader to remove
    /// it from the meta group during reconciliation.
    async fn remove_everywhere(&self, node: NodeId) -> Result<()> {
        loop {
            let (metadata, _) = self.metadata.read().await?;
            for group in self.data_groups_of(&metadata, node).await {
                self.remove_from(group, node).await?;
            }
            // Check the quorum again, because the removal from the metadata cannot be undone, and the first
            // check may be outdated by now.
            self.check_removal(META_GROUP, node).await.map_err(partly_applied)?;
            let expel = |metadata: &mut ClusterMetadata| {
                let is_removed = metadata.remove_node(node);
                Ok(MetadataChange::write_if(is_removed, is_removed))
            };
            if self.metadata.update(Requesters::NONE, expel).await? {
                return self.await_out_of_meta(node).await;
            }
            // An addition that started earlier may put the node into a group that was already checked. It
            // will finish or be marked abandoned, so retry.
            tokio::time::sleep(OPERATION_POLL).await;
        }
    }

    async fn await_out_of_meta(&self, node: NodeId) -> Result<()> {
        let deadline = Instant::now() + META_REMOVAL_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(view) = self.admin.view_from_leader(META_GROUP).await {
                let mut replicas = view.summary.voters.iter().chain(&view.summary.learners);
                if !replicas.any(|&replica| replica == node) {
                    return Ok(());
                }
            }
            tokio::time::sleep(OPERATION_POLL).await;
        }
        let detail =
            format!("node {node} is still in the meta group; the meta leader will keep trying to remove it");
        Err(Error::unknown(ErrorKind::Timeout, detail).group(META_GROUP))
    }

    /// Fails if removing `node` would cost a group its quorum. The removal itself repeats the check.
    async fn check_removal(&self, group: GroupId, node: NodeId) -> Result<()> {
        let request = AdminRequest::CheckRemoval { group, node };
        self.admin.query_leader(group, &request).await.map_err(nothing_written)
    }

    /// Handles [`AdminRequest::CheckRemoval`].
    pub(crate) async fn check_removal_local(&self, group: GroupId, node: NodeId) -> Result<()> {
        match self.storage.replica(group)?.members().may_remove_voter(node).await {
            Ok(()) | Err(ChangeError::NotAMember(_)) => Ok(()),
            Err(error) => Err(change_error(group, error)),
        }
    }

    /// Removes a node's replica from a group, if it has one.
    pub(crate) async fn remove_from(&self, group: GroupId, node: NodeId) -> Result<()> {
        let mut until = Instant::now() + CHANGE_RETRY_MAX;
        loop {
            let view = self.admin.view_from_leader(group).await?;

            // Waiting for a change that is copying data to a replica does not count against the timeout.
            if view.transfers().next().is_some() {
                until = Instant::now() + CHANGE_RETRY_MAX;
            }
            let change = if view.summary.voters.contains(&node) {
                GroupChange::RemoveVoter(node)
            } else if view.summary.learners.contains(&node) {
                GroupChange::RemoveLearner(node)
            } else {
                return Ok(());
            };
            match self.await_change(group, change).await {
                Err(error) if is_transient(&error) && Instant::now() < until => {
                    tokio::time::sleep(OPERATION_POLL).await;
                }
                result => return result,
            }
        }
    }

    /// Starts a membership change on the group's leader, and waits for its result.
    pub(crate) async fn await_change(&self, group: GroupId, change: GroupChange) -> Result<()> {
        self.await_change_for(group, change, ChangeOrigin::Operation).await
    }

    async fn await_change_for(
        &self,
        group: GroupId,
        change: GroupChange,
        origin: ChangeOrigin,
    ) -> Result<()> {
        let request = AdminRequest::Change { group, change, origin };
        let mut operation: Operation = self.admin.query_leader(group, &request).await?;
        // This loop ends, because the operation fails if it makes no progress or its leader stops.
        while operation.state == OperationState::Running {
            operation = self.operations.wait(&operation.id, Instant::now() + CHANGE_RETRY_MAX).await?;
        }
        match (operation.state, operation.error) {
            (OperationState::Done, _) => Ok(()),
            (_, Some(error)) => Err(error.group(group)),
            (_, None) => Err(Error::unknown(ErrorKind::Conflict, operation.detail).group(group)),
        }
    }

    /// Registers a node before it starts.
    ///
    /// # Errors
    /// `invalid-value` for the id 0 or invalid addresses. `conflict` if the id or an address is in use, the
    /// id was removed, or the cluster is full or admits no new node. Neither is applied. Otherwise as for
    /// [`MetadataStore::update`].
    pub async fn add_node(&self, spec: NodeSpec) -> Result<NodeView> {
        let spec_ok =
            spec.id > 0 && is_host_port(&spec.http) && is_host_port(&spec.peer) && spec.http != spec.peer;
        if !spec_ok {
            let detail = "a node needs an id of at least 1 and two different host:port addresses";
            return Err(invalid_value(detail));
        }
        self.peer_guard.check_admission().await?;

        self.metadata
            .update(Requesters::NONE, |metadata| {
                let taken = metadata.nodes.iter().find(|(id, record)| {
                    let same =
                        [&record.http, &record.peer].into_iter().any(|a| *a == spec.http || *a == spec.peer);
                    **id == spec.id || same
                });
                if let Some((id, _)) = taken {
                    return Err(conflict(format!(
                        "cannot add the node: existing node {id} has the same id or address"
                    )));
                }
                metadata.admit(&spec, None).map_err(|refusal| conflict(refusal.to_string()))?;
                Ok(MetadataChange::Write(()))
            })
            .await?;
        Ok(NodeView::from_spec(spec, NodeState::Admitted))
    }

    /// Moves a group's leadership to one of its voters and waits until that voter leads.
    ///
    /// # Errors
    /// `unknown-group`, `no-leader`, or the leader's refusal, for example because `to` is not a voter or is
    /// lagging. After `timeout` the outcome is unknown: the leadership may still move.
    pub async fn transfer_leader(&self, group: GroupId, to: NodeId, deadline: Instant) -> Result<()> {
        self.metadata.check_group(group)?;
        let timeout_ms = millis_until(deadline);
        self.admin.call_leader(group, &AdminRequest::Transfer { group, to, timeout_ms }, deadline).await
    }

    /// Excludes other membership changes of a group until the guard is dropped. Returns `None` if one is
    /// running.
    pub(crate) fn try_lock(&self, group: GroupId) -> Option<GroupLockGuard> {
        self.changing.try_lock(group)
    }
}

/// Fails unless the node of an addition may receive a replica of the group.
fn check_addition(metadata: &ClusterMetadata, group: GroupId, change: GroupChange) -> Result<()> {
    let node = change.node();
    if !metadata.may_join_groups(node) {
        return Err(conflict(format!("node {node} is leaving the cluster")));
    }
    if change == GroupChange::AddVoter(node) && metadata.drained.contains(&node) {
        return Err(conflict(format!(
            "node {node} is drained, so it would lose its vote again; first send {{\"drained\":false}} to \
             PUT /v1/cluster/nodes/{node} (`quorate node drain {node} --undo`)"
        )));
    }
    let others = metadata.groups.iter().filter(|(id, nodes)| **id != group && nodes.contains(&node));
    if group != META_GROUP && others.count() >= REPLICAS_MAX {
        return Err(conflict(format!(
            "node {node} has the maximum of {REPLICAS_MAX} replicas; choose another node"
        )));
    }
    Ok(())
}

/// Returns a group's actual replicas if the metadata lists other ones. A learner that the metadata does not
/// list is still catching up, and is left out.
fn corrected(metadata: &ClusterMetadata, group: &Group) -> Option<BTreeSet<NodeId>> {
    let named = metadata.groups.get(&group.id())?;
    let mut replicas = group.status().voters();
    if *named != replicas {
        replicas.extend(group.status().summary().learners.into_iter().filter(|node| named.contains(node)));
    }
    (*named != replicas).then_some(replicas)
}

/// Returns a learner that the metadata does not list and that no operation is adding. A learner is kept for
/// [`OPERATION_ABANDONED`] after the last operation on it, so that a repeated addition need not send the
/// data again.
fn abandoned_learner(metadata: &ClusterMetadata, group: &Group) -> Option<NodeId> {
    let named = metadata.groups.get(&group.id()).filter(|_| !metadata.is_adding_replica(group.id()))?;
    let is_recent = |operation: &Operation| {
        u128::from(wall_ms().ms_apart(operation.updated_ms)) < OPERATION_ABANDONED.as_millis()
    };
    group.status().summary().learners.into_iter().find(|&node| {
        let is_own =
            |operation: &&Operation| (operation.group, operation.node) == (Some(group.id()), Some(node));
        !named.contains(&node) && !metadata.operations.iter().filter(is_own).any(is_recent)
    })
}

fn would_lose_quorum(group: GroupId, problem: &str) -> Error {
    let detail = format!(
        "{problem}; first repair or remove the voters that are not caught up, or \
         add a voter with POST /v1/cluster/groups/{group}/voters"
    );
    Error::not_applied(ErrorKind::WouldLoseQuorum, detail).group(group)
}

/// Returns whether a failed membership change is worth repeating: another change was in progress, or the
/// leadership moved before the change was executed.
pub(crate) fn is_transient(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::OperationRunning | ErrorKind::NoLeader)
}

pub(crate) fn change_error(group: GroupId, error: ChangeError) -> Error {
    let detail = error.to_string();
    let error = match error {
        ChangeError::NotLeader(hint) => {
            Error { leader: hint, ..Error::not_applied(ErrorKind::NoLeader, detail) }.retry_after_ms(150)
        }
        ChangeError::WouldLoseQuorum(_) => would_lose_quorum(group, &detail),
        ChangeError::InProgress => Error::not_applied(
            ErrorKind::OperationRunning,
            format!("{detail}; try again when GET /v1/operations shows that it has ended"),
        ),
        ChangeError::Unresponsive(_) | ChangeError::Lagging(_) => conflict(detail),
        ChangeError::NotAMember(_) => Error::not_applied(ErrorKind::UnknownNode, detail),
        ChangeError::TimedOut(_) => Error::unknown(ErrorKind::Timeout, detail),
        ChangeError::Unknown(_) => Error::unknown(ErrorKind::Internal, detail),
    };
    error.group(group)
}

fn is_host_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains('@') && port.parse::<u16>().is_ok_and(|p| p > 0)
    })
}

pub(crate) fn unknown_node(node: NodeId) -> Error {
    Error::not_applied(ErrorKind::UnknownNode, format!("no node {node} in this cluster"))
}
