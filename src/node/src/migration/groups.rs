//! Adds groups to the cluster and removes them.
//!
//! A new group begins with one voter, who founds it when it finds the group in the document. It gets the others as any
//! group gets a replica, and then its share of the slots. A group that is removed first gives its slots away.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_state::command::{AssignSlots, Command, Reply};
use quorate_state::map::SlotSet;
use quorate_base::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use crate::metadata::ClusterDoc;
use crate::membership::{conflict, unknown_group};
use crate::metadata::store::DocChange;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_common::limits::{ASK_TIMEOUT, CATCH_UP_TIMEOUT, GROUPS_ADDED_MAX, OPERATION_POLL};
use crate::{Cluster, GroupChange};
use crate::placement::{NodeTrust, PlacedGroup, PlacedNode, Placement};
use quorate_net::transport::PeerState;
use quorate_common::api_types::{Operation, OperationState};

impl Cluster {
    /// Starts to add groups, each with its share of the slots.
    pub(crate) async fn add_groups(self: &Arc<Self>, count: u32) -> Result<Operation> {
        if !(1..=GROUPS_ADDED_MAX).contains(&count) {
            let detail = format!("from 1 to {GROUPS_ADDED_MAX} groups are added at once");
            return Err(Error::not_applied(ErrorKind::InvalidValue, detail));
        }
        let operation = self.new_operation("add-groups", None, None);
        self.record_moving(&operation).await?;
        let (cluster, begun) = (self.clone(), operation.clone());
        tokio::spawn(async move {
            let work = async {
                for added in 0..count {
                    let detail = format!("{added} of {count} groups founded");
                    if !cluster.refresh(&begun.id, Some(&detail)).await? {
                        return Err(conflict(format!("cancelled; {detail}")));
                    }
                    cluster.add_group().await?;
                }
                cluster.move_until(&begun, |doc| doc.table().shared_among(&doc.groups_with_slots())).await?;
                cluster.all_have_slots().await
            };
            let result = cluster.beat_while(&begun, work).await;
            cluster.finish(begun, result).await;
        });
        Ok(operation)
    }

    /// Fails if a group is left without slots because too few nodes are up for all its replicas.
    async fn all_have_slots(&self) -> Result<()> {
        let (doc, _) = self.read_doc().await?;
        let with_slots = doc.groups_with_slots();
        let empty = doc.groups.keys().find(|group| !with_slots.contains(group));
        empty.map_or(Ok(()), |group| {
            let detail = format!(
                "group {group} has too few replicas to get slots; unless `quorate rebalance status` says paused, it gets them \
                 once another node is up"
            );
            Err(conflict(detail))
        })
    }

    /// Adds a group without slots, and waits until it has all its replicas.
    async fn add_group(self: &Arc<Self>) -> Result<()> {
        let (doc, _) = self.read_doc().await?;
        let first = self.placement_now(&doc).node_for_new_group();
        let first = first.ok_or_else(|| conflict("no node has room for another group".to_owned()))?;
        let group = self
            .change_doc(|doc| match doc.add_group(first) {
                Some(group) => Ok(DocChange::Write(group)),
                None => Err(conflict("the cluster has as many groups as it may have".to_owned())),
            })
            .await?;
        let until = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let (doc, _) = self.read_doc().await?;
            let is_led = self.leaders_word(group).await.is_ok();
            match self.placement_now(&doc).missing_replica(group).filter(|_| is_led) {
                None if is_led => return Ok(()),
                Some(node) => match self.await_change(group, GroupChange::AddVoter(node)).await {
                    // The change before this one has just ended.
                    Err(error) if error.kind == ErrorKind::OperationRunning && Instant::now() < until => {
                        sleep(OPERATION_POLL).await;
                    }
                    changed => changed?,
                },
                None if Instant::now() < until => sleep(OPERATION_POLL).await,
                None => return Err(conflict(format!("group {group} has no leader"))),
            }
        }
    }

    /// Returns where replicas are. A node that answers may get some.
    fn placement_now(&self, doc: &ClusterDoc) -> Placement {
        let is_alive = |node: NodeId| {
            let health = self.transport.health(node);
            node == self.id || health.is_some_and(|health| health.state == PeerState::Alive)
        };
        let trust = |node: NodeId| match is_alive(node) && doc.may_join_groups(node) {
            _ if doc.drained.contains(&node) => NodeTrust::Lost,
            true => NodeTrust::Steady,
            false => NodeTrust::Unsure,
        };
        let nodes = doc.nodes.iter();
        let nodes = nodes.map(|(&id, node)| (id, PlacedNode { zone: node.zone.clone(), trust: trust(id) }));
        let groups = doc.groups.iter();
        let groups = groups
            .map(|(&id, voters)| (id, PlacedGroup { voters: voters.clone(), ..PlacedGroup::default() }));
        Placement { replication: doc.replication, nodes: nodes.collect(), groups: groups.collect() }
    }

    async fn await_change(self: &Arc<Self>, group: GroupId, change: GroupChange) -> Result<()> {
        let begun = self.change_group(group, change, None).await?;
        let ended = self.await_operation(&begun.id, Instant::now() + CATCH_UP_TIMEOUT).await?;
        match (ended.state, ended.error) {
            (OperationState::Done, _) => Ok(()),
            (_, error) => Err(error.unwrap_or_else(|| conflict(ended.detail))),
        }
    }

    /// Founds the groups that were added and begin on this node. A group that ever had slots is never founded again.
    pub(crate) async fn found_groups(&self, doc: &ClusterDoc) {
        let alone = BTreeSet::from([self.id]);
        let new = doc.groups.iter().filter(|(group, _)| !doc.slot_epochs.contains_key(group));
        for (&group, _) in new.filter(|(_, nodes)| **nodes == alone) {
            let founded = async {
                let replica = self.storage.replicas.open(group).await?;
                if replica.is_pristine().await {
                    replica.initialize(&alone).await.map_err(|error| anyhow::anyhow!("{error}"))?;
                    tracing::info!(group, "group founded");
                }
                anyhow::Ok(())
            };
            if let Err(error) = founded.await {
                tracing::warn!(group, "group not founded: {error:#}");
            }
        }
    }

    /// Starts to remove a group: the others take its slots.
    pub(crate) async fn remove_group(self: &Arc<Self>, group: GroupId) -> Result<Operation> {
        let (doc, _) = self.read_doc().await?;
        if !doc.groups.contains_key(&group) {
            return Err(unknown_group(group));
        }
        if doc.groups_with_slots().iter().all(|&other| other == group) {
            return Err(
                conflict(format!("no other group could take the slots of group {group}")).group(group)
            );
        }
        let operation = self.new_operation("remove-group", Some(group), None);
        self.record_moving(&operation).await?;
        let (cluster, begun) = (self.clone(), operation.clone());
        tokio::spawn(async move {
            let result = cluster.beat_while(&begun, cluster.empty_and_close(&begun, &doc, group)).await;
            cluster.finish(begun, result).await;
        });
        Ok(operation)
    }

    async fn empty_and_close(
        self: &Arc<Self>,
        operation: &Operation,
        doc: &ClusterDoc,
        group: GroupId,
    ) -> Result<()> {
        let others = |doc: &ClusterDoc| {
            let mut others = doc.groups_with_slots();
            others.remove(&group);
            doc.table().shared_among(&others)
        };
        if !self.is_stillborn(doc, group).await {
            self.move_until(operation, others).await?;
            while !self.close_group(group).await? {
                // Slots may have come at the last moment, or another group may still ask for a decision.
                sleep(OPERATION_POLL).await;
                self.move_until(operation, others).await?;
            }
        }
        self.forget_group(group).await
    }

    /// Lets a group take no more slots. Returns `false` if it still has some, or if another group may ask it for a decision.
    async fn close_group(self: &Arc<Self>, group: GroupId) -> Result<bool> {
        let close = Command::AssignSlots(AssignSlots { epoch: AssignSlots::LAST, slots: SlotSet::none() });
        let deadline = Instant::now() + ASK_TIMEOUT;
        let answer = self.requests.write_group(group, Batch::new(&[close]), deadline).await?;
        Ok(answer.replies == [Reply::Done])
    }

    async fn forget_group(&self, group: GroupId) -> Result<()> {
        self.change_doc(|doc| {
            doc.forget_group(group);
            Ok(DocChange::Write(()))
        })
        .await
    }

    /// Returns whether a group was added, and its first node was lost before there was another one. It never had a slot, since only
    /// whole groups get some.
    async fn is_stillborn(self: &Arc<Self>, doc: &ClusterDoc, group: GroupId) -> bool {
        let is_begun = doc.groups[&group].len() == 1 && !doc.groups_with_slots().contains(&group);
        is_begun && self.leaders_word(group).await.is_err()
    }

    /// Removes this node's replicas of groups that are no more.
    pub(crate) async fn retire_removed(&self, doc: &ClusterDoc) {
        for &group in &doc.removed_groups {
            if self.storage.replicas.get(group).is_none() {
                continue;
            }
            let note = |floor| self.storage.identity.lock().set_floor(group, floor);
            if let Err(error) = self.storage.replicas.retire(group, std::future::ready(true), note).await {
                tracing::warn!(group, "the replica of a removed group was not cleared: {error:#}");
            }
        }
    }
}
