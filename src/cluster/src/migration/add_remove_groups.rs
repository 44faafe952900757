//! Adding and removing data groups.
//!
//! A new group starts with one voter, which initialises it on seeing it in the cluster metadata. The other
//! replicas are added by ordinary membership changes, and then slots migrate to it. A group is removed only
//! after all its slots have migrated away.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::error::Result;
use quorate_api::types::{Operation, OperationKind};
use quorate_group::Batch;
use quorate_node::catalog::store::{MetadataChange, unknown_group};
use quorate_node::errors::{conflict, invalid_value};
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::ClusterMetadata;
use quorate_node::{RequestContext, Requesters};
use quorate_primitives::limits::REPLICAS_MAX;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::command::{AssignSlots, Command, Reply};
use quorate_state::map::SlotSet;
use tokio::time::{Instant, sleep};

use super::Migration;
use crate::admin_requests::GroupChange;
use crate::limits::{CHANGE_RETRY_MAX, GROUPS_ADDED_MAX, OPERATION_POLL};
use crate::membership::is_transient;
use crate::placement::{NodeTrust, PlacedGroup, PlacedNode, Placement};

impl Migration {
    /// Starts adding groups and migrating an equal share of the slots to each. From then on, the rebalancer
    /// adds no groups of its own until an operator enables that again.
    ///
    /// # Errors
    /// `invalid-value` if `count` is 0 or too large, or `operation-running` if a slot migration is in
    /// progress. Neither is applied. Also fails if the meta group cannot record the operation, possibly
    /// with an unknown outcome. Later failures are recorded in the operation.
    pub async fn add_groups(self: &Arc<Self>, count: u32) -> Result<Operation> {
        if !(1..=GROUPS_ADDED_MAX).contains(&count) {
            let detail = format!("the number of groups to add must be between 1 and {GROUPS_ADDED_MAX}");
            return Err(invalid_value(detail));
        }
        let operation = self.operations.create(OperationKind::AddGroups, None, None);
        self.record_migration_start(&operation).await?;
        let migration = self.clone();
        let started = operation.clone();
        self.operations.spawn(&operation, async move {
            for added in 0..count {
                let detail = format!("{added} of {count} groups created");
                if !migration
                    .operations
                    .refresh(&started.id, |operation| operation.detail.clone_from(&detail))
                    .await?
                {
                    return Err(conflict(format!("cancelled; {detail}")));
                }
                migration.add_group().await?;
            }
            migration.migrate_until(&started, |metadata| metadata.balanced_table()).await?;
            migration.all_have_slots().await
        });
        Ok(operation)
    }

    /// Starts adding groups for the rebalancer until there are `total`, and migrating a share of the slots to
    /// each. If this is interrupted, the rebalancer's ordinary rules complete it.
    pub(crate) async fn grow_to(self: &Arc<Self>, total: usize, reason: String) -> Result<Operation> {
        let operation = Operation {
            reason: Some(reason),
            ..self.operations.create(OperationKind::AddGroups, None, None)
        };
        self.record_migration_start(&operation).await?;
        let migration = self.clone();
        let started = operation.clone();
        self.operations.spawn(&operation, async move {
            loop {
                let (metadata, _) = migration.metadata.read().await?;
                if !metadata.is_running(&started.id) {
                    return Err(conflict("cancelled"));
                }
                if !metadata.rebalances || !metadata.adds_groups || metadata.groups.len() >= total {
                    break;
                }
                migration.add_group().await?;
            }
            migration.migrate_until(&started, |metadata| metadata.rebalancing_target()).await
        });
        Ok(operation)
    }

    /// Fails if a group is left without slots because too few nodes are up for all its replicas.
    async fn all_have_slots(&self) -> Result<()> {
        let (metadata, _) = self.metadata.read().await?;
        let with_slots = metadata.groups_with_slots();
        let empty = metadata.groups.keys().find(|group| !with_slots.contains(group));
        empty.map_or(Ok(()), |group| {
            let detail = format!(
                "group {group} has too few replicas to get slots; unless rebalancing is paused, it gets them \
                 once another node is up"
            );
            Err(conflict(detail))
        })
    }

    /// Adds a group without slots, and waits until it has all its replicas.
    async fn add_group(&self) -> Result<GroupId> {
        let (metadata, _) = self.metadata.read().await?;
        let first = self.current_placement(&metadata).node_for_new_group();
        let first = first.ok_or_else(|| {
            conflict(format!(
                "every node is down, full or has the maximum of {REPLICAS_MAX} replicas; add a node"
            ))
        })?;

        let group = self
            .metadata
            .update(Requesters::NONE, |metadata| match metadata.add_group(first) {
                Some(group) => Ok(MetadataChange::Write(group)),
                None => Err(conflict("the cluster already has the maximum number of groups")),
            })
            .await?;

        // The group begins on one node. Once it has a leader, add the other voters one at a time.
        let until = Instant::now() + CHANGE_RETRY_MAX;
        loop {
            let (metadata, _) = self.metadata.read().await?;
            let is_led = self.admin.view_from_leader(group).await.is_ok();
            match self.current_placement(&metadata).missing_replica(group).filter(|_| is_led) {
                None if is_led => return Ok(group),
                Some(node) => match self.membership.await_change(group, GroupChange::AddVoter(node)).await {
                    Err(error) if is_transient(&error) && Instant::now() < until => {
                        sleep(OPERATION_POLL).await;
                    }
                    changed => changed?,
                },
                None if Instant::now() < until => sleep(OPERATION_POLL).await,
                None => return Err(conflict(format!("group {group} has no leader"))),
            }
        }
    }

    /// Returns the current replica placement, treating every working node as eligible for replicas.
    fn current_placement(&self, metadata: &ClusterMetadata) -> Placement {
        let trust = |node: NodeId| {
            if metadata.drained.contains(&node) {
                NodeTrust::Lost
            } else if self.availability.is_working(node) && metadata.may_join_groups(node) {
                NodeTrust::Stable
            } else {
                NodeTrust::Suspect
            }
        };

        let nodes = metadata.nodes.iter();
        let nodes = nodes.map(|(&id, node)| (id, PlacedNode { zone: node.zone.clone(), trust: trust(id) }));
        let groups = metadata.groups.iter();
        let groups = groups.map(|(&id, voters)| {
            (
                id,
                PlacedGroup {
                    voters: voters.clone(),
                    manual_voters: metadata.manual_voters.get(&id).copied(),
                    ..PlacedGroup::default()
                },
            )
        });

        Placement {
            replication_factor: metadata.replication_factor,
            nodes: nodes.collect(),
            groups: groups.collect(),
            sentinel_master: metadata.sentinel_master,
        }
    }

    /// Initialises the newly added groups whose only voter is this node. A group that has ever owned slots,
    /// and so has an entry in `slot_epochs`, is never reinitialised.
    pub(crate) async fn initialize_new_groups(&self, metadata: &ClusterMetadata) {
        let alone = BTreeSet::from([self.storage.id]);
        let is_new = |metadata: &ClusterMetadata, group| {
            !metadata.slot_epochs.contains_key(&group) && metadata.groups.get(&group) == Some(&alone)
        };
        for &group in metadata.groups.keys().filter(|group| is_new(metadata, **group)) {
            let initialized = async {
                // Check the latest metadata too. After a restart, the local copy may date from before the
                // group moved to other nodes.
                if !is_new(&self.metadata.read_for_update().await?, group) {
                    return Ok(());
                }
                let replica = self.storage.replicas.open(group).await?;
                if replica.status().is_pristine().await {
                    replica.members().initialize(&alone).await?;
                    tracing::info!(group, "group created");
                }
                anyhow::Ok(())
            };
            if let Err(error) = initialized.await {
                tracing::warn!(group, "failed to create the group: {error:#}");
            }
        }
    }

    /// Starts removing a group. Its slots migrate to the remaining groups. From then on, the rebalancer
    /// adds no groups until an operator enables that again.
    ///
    /// # Errors
    /// `unknown-group`, `conflict` if no other group owns slots, or `operation-running` if a slot migration
    /// is in progress. None of these is applied. Also fails if the meta group cannot record the operation,
    /// possibly with an unknown outcome. Later failures are recorded in the operation.
    pub async fn remove_group(self: &Arc<Self>, group: GroupId) -> Result<Operation> {
        let (metadata, _) = self.metadata.read().await?;
        if !metadata.groups.contains_key(&group) {
            return Err(unknown_group(group));
        }
        if metadata.groups_with_slots().iter().all(|&other| other == group) {
            return Err(conflict(format!(
                "cannot remove group {group}: no other group owns slots and could take its \
                    slots"
            ))
            .group(group));
        }
        let operation = self.operations.create(OperationKind::RemoveGroup, Some(group), None);
        self.record_migration_start(&operation).await?;
        let migration = self.clone();
        let started = operation.clone();
        self.operations.spawn(&operation, async move {
            migration.empty_and_close(&started, &metadata, group, ClusterMetadata::groups_with_slots).await
        });
        Ok(operation)
    }

    /// Starts migrating all slots to the group that has the most, and removing the other groups. Each key
    /// moves at most once. Whether the rebalancer adds groups later does not change.
    ///
    /// # Errors
    /// `conflict` if more nodes than the replication factor are not drained, or `operation-running` if a slot
    /// migration is in progress. Neither is applied. Also fails if the meta group cannot record the
    /// operation, possibly with an unknown outcome. Later failures are recorded in the operation.
    pub async fn merge_groups(self: &Arc<Self>) -> Result<Operation> {
        let (metadata, _) = self.metadata.read().await?;
        let nodes = metadata.nodes.keys().filter(|node| !metadata.drained.contains(node)).count();
        let factor = metadata.replication_factor;
        if nodes > factor {
            return Err(conflict(format!(
                "one group would use only {factor} of the {nodes} nodes, and its keys might not fit; remove nodes first, \
                 or remove single groups"
            )));
        }
        let table = metadata.table();
        let kept = metadata.groups.keys().copied().rev().max_by_key(|&group| table.slots_of(group).len());
        let operation = self.operations.create(OperationKind::MergeGroups, kept, None);
        self.record_migration_start(&operation).await?;
        let migration = self.clone();
        let started = operation.clone();
        self.operations.spawn(&operation, async move {
            for &group in metadata.groups.keys().filter(|&&group| Some(group) != kept) {
                migration.empty_and_close(&started, &metadata, group, |_| kept.into_iter().collect()).await?;
            }
            Ok(())
        });
        Ok(operation)
    }

    /// Spreads all slots over the `owners` other than `group`, and then removes `group`.
    async fn empty_and_close(
        &self,
        operation: &Operation,
        metadata: &ClusterMetadata,
        group: GroupId,
        owners: impl Fn(&ClusterMetadata) -> BTreeSet<GroupId>,
    ) -> Result<()> {
        let others = |metadata: &ClusterMetadata| {
            let mut others = owners(metadata);
            others.remove(&group);
            metadata.table().balanced_among(&others)
        };
        if !self.failed_to_start(metadata, group).await {
            self.migrate_until(operation, others).await?;
            while !self.close_group(group).await? {
                // Slots may have arrived at the last moment, or another group may still need a transaction
                // decision from this one.
                sleep(OPERATION_POLL).await;
                self.migrate_until(operation, others).await?;
            }
        }
        self.metadata.modify(Requesters::NONE, |metadata| metadata.forget_group(group)).await
    }

    /// Closes a group to new slots. Returns `false` if it still owns some, or stores a transaction decision
    /// that another group may need.
    async fn close_group(&self, group: GroupId) -> Result<bool> {
        let close = Command::AssignSlots(AssignSlots { epoch: AssignSlots::LAST, slots: SlotSet::none() });
        let deadline = Instant::now() + ADMIN_RPC_TIMEOUT;
        let response = self
            .requests
            .writer
            .write_group(group, Batch::new(&[close]), RequestContext::internal(deadline))
            .await?;
        Ok(response.replies == [Reply::Done])
    }

    /// Returns whether a new group lost its first voter before gaining a second. Such a group has never owned
    /// a slot, because only fully replicated groups receive any.
    async fn failed_to_start(&self, metadata: &ClusterMetadata, group: GroupId) -> bool {
        let is_new = metadata.groups[&group].len() == 1 && !metadata.groups_with_slots().contains(&group);
        is_new && self.admin.view_from_leader(group).await.is_err()
    }
}
