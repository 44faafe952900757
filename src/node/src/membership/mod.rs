//! Changes of members, voters and learners that people request.
//!
//! The leader of a group carries out its changes. Each operation is written into the cluster's document when
//! it begins, progresses and ends, so that any node can report its state. Every change can be requested
//! again: steps that are already done are skipped.

mod bootstrap;
pub(crate) mod address_discovery;
mod replica_gc;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_state::command::Condition;
use quorate_base::{GroupId, NodeId};
use tokio::time::Instant;

use crate::metadata::{ClusterDoc, META_GROUP};
use crate::metadata::store::DocChange;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_group::{ChangeError, Group, Proof};
use quorate_common::limits::{ASK_TIMEOUT, CATCH_UP_TIMEOUT, HAND_OVER_TIMEOUT, META_REMOVAL_TIMEOUT, OPERATION_POLL, VOTER_ACKED_WITHIN};
use crate::rpc::Ask;
use crate::{Cluster, GroupChange};
use quorate_common::api_types::{GroupView, MemberSpec, NodeView, Operation, OperationState};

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

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::AddVoter(_) => "add-voter",
            Self::RemoveVoter(_) => "remove-voter",
            Self::AddLearner(_) => "add-learner",
            Self::RemoveLearner(_) => "remove-learner",
        }
    }

    fn adds(self) -> bool {
        matches!(self, Self::AddVoter(_) | Self::AddLearner(_))
    }
}

impl Cluster {
    /// Starts a change of a group at its leader. The reason is given if the cluster makes the change by itself.
    pub(crate) async fn change_group(
        self: &Arc<Self>,
        group: GroupId,
        change: GroupChange,
        reason: Option<String>,
    ) -> Result<Operation> {
        // The node may have joined a moment ago, and this node's own copy of the document may lag.
        let doc = self.doc_to_change().await?;
        if !doc.groups.contains_key(&group) && group != META_GROUP {
            return Err(unknown_group(group));
        }
        if !doc.nodes.contains_key(&change.node()) {
            let detail = format!("no node {} in this cluster", change.node());
            return Err(Error::not_applied(ErrorKind::UnknownMember, detail));
        }
        self.ask_leader(group, &Ask::Change { group, change, reason }, Instant::now() + ASK_TIMEOUT).await
    }

    /// Returns the newest document, for a request that will change something. If it cannot be read, the
    /// request is not applied.
    async fn doc_to_change(&self) -> Result<ClusterDoc> {
        let read = self.read_doc().await;
        read.map(|(doc, _)| doc).map_err(|error| Error { outcome: Some(Outcome::NotApplied), ..error })
    }

    /// Starts a change of a group that this node leads. A change that has to be refused is refused now. Any
    /// other goes on in the background.
    pub(crate) async fn change_here(
        self: &Arc<Self>,
        group: GroupId,
        change: GroupChange,
        reason: Option<String>,
    ) -> Result<Operation> {
        let replica = self.storage.replica(group)?;
        if !replica.leads() {
            return Err(change_error(group, ChangeError::NotLeader(replica.leader())));
        }
        if let GroupChange::RemoveVoter(node) = change {
            replica.may_remove_voter(node).await.map_err(|error| change_error(group, error))?;
            if node == self.id {
                // The next leader carries out the removal. This error sends the request there.
                if replica.hand_over(HAND_OVER_TIMEOUT, &self.nodes_with_room().await).await {
                    return Err(change_error(group, ChangeError::NotLeader(None)));
                }
            }
        }
        if let GroupChange::RemoveLearner(node) = change {
            replica.may_remove_learner(node).map_err(|error| change_error(group, error))?;
        }
        let Some(lock) = self.changing.take(group) else {
            return Err(change_error(group, ChangeError::InProgress));
        };
        let operation =
            Operation { reason, ..self.new_operation(change.name(), Some(group), Some(change.node())) };
        self.change_doc(|doc| {
            if change.adds() && !doc.may_join_groups(change.node()) {
                return Err(conflict(format!("node {} is leaving the cluster", change.node())));
            }
            doc.record(operation.clone());
            Ok(DocChange::Write(()))
        })
        .await?;
        let (inner, begun) = (self.clone(), operation.clone());
        tokio::spawn(async move {
            let result = inner.beat_while(&begun, inner.carry_out(&replica, change)).await;
            // Whoever hears of the end may ask for the next change at once.
            drop(lock);
            inner.finish(begun, result.map_err(|error| change_error(group, error))).await;
        });
        Ok(operation)
    }

    async fn carry_out(
        self: &Arc<Self>,
        replica: &Arc<Group>,
        change: GroupChange,
    ) -> Result<(), ChangeError> {
        let node = change.node();
        let catch_up = async {
            tokio::time::timeout(CATCH_UP_TIMEOUT, replica.add_learner(node))
                .await
                .unwrap_or_else(|_| Err(ChangeError::Late(format!("node {node} did not catch up in time"))))
        };
        match change {
            GroupChange::AddVoter(_) if replica.voters().contains(&node) => {}
            GroupChange::AddVoter(_) => {
                catch_up.await?;
                replica.promote(node).await?;
            }
            GroupChange::AddLearner(_) => catch_up.await?,
            GroupChange::RemoveVoter(_) => replica.remove_voter(node).await?,
            GroupChange::RemoveLearner(_) => replica.remove_learner(node).await?,
        }
        self.note_replica(replica.id(), change).await.map_err(|e| ChangeError::Unknown(e.to_string()))?;
        if !change.adds() {
            // This may fail. A node that cannot be reached finds out by itself.
            let _: Result<()> = self.ask(node, &Ask::Retire { group: replica.id() }, ASK_TIMEOUT).await;
        }
        Ok(())
    }

    async fn note_replica(self: &Arc<Self>, group: GroupId, change: GroupChange) -> Result<()> {
        self.change_doc(|doc| {
            let Some(replicas) = doc.groups.get_mut(&group) else { return Ok(DocChange::Keep(())) };
            let changed = match change.adds() {
                true => replicas.insert(change.node()),
                false => replicas.remove(&change.node()),
            };
            Ok(if changed { DocChange::Write(()) } else { DocChange::Keep(()) })
        })
        .await
    }

    /// Completes the changes of voters that were cut off halfway, in the groups that this node leads.
    pub(crate) async fn end_joint_changes(&self) {
        let halfway =
            self.storage.replicas.all().into_iter().filter(|group| group.leads() && group.is_joint());
        join_all(halfway.map(async |group| {
            let Some(_changing) = self.changing.take(group.id()) else { return };
            // Every node keeps a replica of the meta group.
            let ended = tokio::time::timeout(ASK_TIMEOUT, group.end_joint(group.id() == META_GROUP)).await;
            tracing::info!(group = group.id(), ?ended, "second step of an interrupted change of voters");
        }))
        .await;
    }

    /// Corrects the document where a group that this node leads has other members. A leader that ends in the middle of a
    /// change leaves it so.
    pub(crate) async fn correct_replicas(&self, doc: &ClusterDoc) {
        let wrong =
            self.storage.data_groups().filter(|group| group.leads() && corrected(doc, group).is_some());
        join_all(wrong.map(async |group| {
            let noted = tokio::time::timeout(ASK_TIMEOUT, self.note_replicas(&group)).await;
            tracing::debug!(group = group.id(), ?noted, "replicas noted");
        }))
        .await;
    }

    async fn note_replicas(&self, group: &Arc<Group>) -> Result<()> {
        // The members must be newer than the document that is changed, or a later change would be undone.
        let (mut doc, version) = self.read_doc().await?;
        let confirmed = group.confirm(Proof::Quorum).await;
        confirmed.map_err(|error| Error::not_applied(ErrorKind::NoLeader, error.to_string()))?;
        if let Some(replicas) = corrected(&doc, group) {
            doc.groups.insert(group.id(), replicas);
            self.write_doc(&doc, Condition::Version(version)).await?;
        }
        Ok(())
    }

    /// Removes a node from every group, and then from the cluster. This node carries out the operation.
    pub(crate) async fn remove_member(self: &Arc<Self>, node: NodeId) -> Result<Operation> {
        let doc = self.doc_to_change().await?;
        if node == self.id
            && let Some(&other) = doc.nodes.keys().find(|&&other| other != node)
        {
            // This node will stop once it is removed, so it could not complete the operation.
            return self.ask(other, &Ask::RemoveMember { node }, ASK_TIMEOUT).await;
        }
        // A node that is already removed is accepted, so that a new request completes an interrupted removal.
        if !doc.nodes.contains_key(&node) && !doc.removed.contains(&node) {
            return Err(Error::not_applied(
                ErrorKind::UnknownMember,
                format!("no node {node} in this cluster"),
            ));
        }
        if doc.nodes.len() == 1 && doc.nodes.contains_key(&node) {
            let detail = format!("node {node} is the last one");
            return Err(Error::not_applied(ErrorKind::WouldLoseQuorum, detail));
        }
        for group in doc.groups.keys().copied().chain([META_GROUP]) {
            self.await_spared(group, node).await?;
        }
        let operation = self.new_operation("remove-member", None, Some(node));
        self.record(operation.clone()).await?;
        let (inner, begun) = (self.clone(), operation.clone());
        tokio::spawn(async move {
            let result = inner.beat_while(&begun, inner.remove_everywhere(node)).await;
            inner.finish(begun, result).await;
        });
        Ok(operation)
    }

    /// Removes a node from the data groups and from the document. Only the leader of the meta group removes
    /// it from that group, once it is no longer in the document (`reconcile`). This function waits for that.
    async fn remove_everywhere(self: &Arc<Self>, node: NodeId) -> Result<()> {
        loop {
            let groups: Vec<GroupId> = self.read_doc().await?.0.groups.keys().copied().collect();
            for group in groups {
                self.remove_from(group, node).await?;
            }
            let expel = |doc: &mut ClusterDoc| {
                Ok(if doc.expel(node) { DocChange::Write(true) } else { DocChange::Keep(false) })
            };
            if self.change_doc(expel).await? {
                return self.await_out_of_meta(node).await;
            }
            // An addition that had begun before may put it into a group that was looked at already. It ends by itself, or
            // counts as abandoned after a while.
            tokio::time::sleep(OPERATION_POLL).await;
        }
    }

    async fn await_out_of_meta(self: &Arc<Self>, node: NodeId) -> Result<()> {
        let deadline = Instant::now() + META_REMOVAL_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(view) = self.leaders_word(META_GROUP).await {
                let mut members = view.summary.voters.iter().chain(&view.summary.learners);
                if !members.any(|&member| member == node) {
                    return Ok(());
                }
            }
            tokio::time::sleep(OPERATION_POLL).await;
        }
        let detail = format!("node {node} is still in the meta group; its leader goes on trying");
        Err(Error::unknown(ErrorKind::Timeout, detail).group(META_GROUP))
    }

    /// Waits until a group can do without a node. A new leader may not have an answer from every voter yet,
    /// so it is asked for a while before the node counts as needed.
    async fn await_spared(self: &Arc<Self>, group: GroupId, node: NodeId) -> Result<()> {
        let until = Instant::now() + VOTER_ACKED_WITHIN;
        loop {
            match spares(&self.leaders_word(group).await?, node) {
                Err(_) if Instant::now() < until => tokio::time::sleep(OPERATION_POLL).await,
                judged => return judged,
            }
        }
    }

    /// Returns a group as its leader sees it.
    pub(crate) async fn leaders_word(self: &Arc<Self>, group: GroupId) -> Result<GroupView> {
        let view = self
            .ask_leader(group, &Ask::LedGroup { group, digest: false }, Instant::now() + ASK_TIMEOUT)
            .await;
        view.map_err(|error| Error { outcome: Some(Outcome::NotApplied), ..error })
    }

    async fn remove_from(self: &Arc<Self>, group: GroupId, node: NodeId) -> Result<()> {
        let until = Instant::now() + CATCH_UP_TIMEOUT;
        let operation = loop {
            let view = self.leaders_word(group).await?;
            let change = if view.summary.voters.contains(&node) {
                GroupChange::RemoveVoter(node)
            } else if view.summary.learners.contains(&node) {
                GroupChange::RemoveLearner(node)
            } else {
                return Ok(());
            };
            let begin = Ask::Change { group, change, reason: None };
            match self.ask_leader::<Operation>(group, &begin, Instant::now() + ASK_TIMEOUT).await {
                // The group may be getting or losing another replica just now.
                Err(error) if error.kind == ErrorKind::OperationRunning && Instant::now() < until => {
                    tokio::time::sleep(OPERATION_POLL).await;
                }
                begun => break begun?,
            }
        };
        let ended = self.await_operation(&operation.id, Instant::now() + CATCH_UP_TIMEOUT).await?;
        match (ended.state, ended.error) {
            (OperationState::Done, _) => Ok(()),
            (_, Some(error)) => Err(error.group(group)),
            (_, None) => Err(Error::unknown(ErrorKind::Conflict, ended.detail).group(group)),
        }
    }

    /// Admits a node before it starts.
    pub(crate) async fn add_member(self: &Arc<Self>, spec: MemberSpec) -> Result<NodeView> {
        let spec_ok =
            spec.id > 0 && is_host_port(&spec.http) && is_host_port(&spec.peer) && spec.http != spec.peer;
        if !spec_ok {
            let detail = "a member has an id from 1 on, and two addresses like host:port that differ";
            return Err(Error::not_applied(ErrorKind::InvalidValue, detail));
        }
        self.change_doc(|doc| {
            let taken = doc.nodes.iter().find(|(id, member)| {
                let same =
                    [&member.http, &member.peer].into_iter().any(|a| *a == spec.http || *a == spec.peer);
                **id == spec.id || same
            });
            if let Some((id, _)) = taken {
                return Err(conflict(format!(
                    "node {id} is a member already, or has one of these addresses"
                )));
            }
            doc.admit(&spec, None).map_err(|refusal| conflict(refusal.to_string()))?;
            Ok(DocChange::Write(()))
        })
        .await?;
        Ok(NodeView::unheard(spec, "admitted"))
    }

    /// Fails if a group does not exist.
    pub(crate) fn check_group(&self, group: quorate_base::GroupId) -> Result<()> {
        let known = group == META_GROUP || self.requests.member_doc()?.groups.contains_key(&group);
        if known { Ok(()) } else { Err(unknown_group(group)) }
    }
}

/// Returns the nodes that the document should name for a group, if it names others. A learner that it does not name is still
/// catching up.
fn corrected(doc: &ClusterDoc, group: &Group) -> Option<BTreeSet<NodeId>> {
    let (named, mut replicas) = (doc.groups.get(&group.id())?, group.voters());
    if *named != replicas {
        replicas.extend(group.summary().learners.into_iter().filter(|node| named.contains(node)));
    }
    (*named != replicas).then_some(replicas)
}

/// Fails if a group cannot do without a node, as its leader sees it. This is checked again when the node is
/// removed.
fn spares(view: &GroupView, node: NodeId) -> Result<()> {
    let voters = &view.summary.voters;
    if !voters.contains(&node) {
        return Ok(());
    }
    let healthy = |voter: &&NodeId| {
        **voter != node && view.replicas.iter().any(|replica| replica.node == **voter && replica.healthy)
    };
    let (rest, healthy) = (voters.len() - 1, voters.iter().filter(healthy).count());
    if rest > 0 && healthy > rest / 2 {
        return Ok(());
    }
    let group = view.summary.id;
    let detail =
        format!("without node {node}, group {group} would have {rest} voters, {healthy} of them healthy");
    Err(Error::not_applied(ErrorKind::WouldLoseQuorum, detail).group(group))
}

pub(crate) fn unknown_group(group: GroupId) -> Error {
    let detail = match group {
        META_GROUP => "group 0 holds the cluster's own state: it has no slots, and stays".to_owned(),
        _ => format!("no group {group} in this cluster"),
    };
    Error::not_applied(ErrorKind::UnknownGroup, detail)
}

/// Returns the error that a client sees if a group refuses a change.
pub(crate) fn change_error(group: GroupId, error: ChangeError) -> Error {
    let detail = error.to_string();
    let error = match error {
        ChangeError::NotLeader(hint) => {
            Error { leader: hint, ..Error::not_applied(ErrorKind::NoLeader, detail) }.retry_after_ms(150)
        }
        ChangeError::WouldLoseQuorum(_) => Error::not_applied(ErrorKind::WouldLoseQuorum, detail),
        ChangeError::InProgress => Error::not_applied(ErrorKind::OperationRunning, detail),
        ChangeError::Silent(_) => Error::not_applied(ErrorKind::Conflict, detail),
        ChangeError::NotAMember(_) => Error::not_applied(ErrorKind::UnknownMember, detail),
        ChangeError::Late(_) => Error::unknown(ErrorKind::Timeout, detail),
        ChangeError::Unknown(_) => Error::unknown(ErrorKind::Internal, detail),
    };
    error.group(group)
}

fn is_host_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains('@') && port.parse::<u16>().is_ok_and(|p| p > 0)
    })
}

pub(crate) fn conflict(detail: String) -> Error {
    Error::not_applied(ErrorKind::Conflict, detail)
}
