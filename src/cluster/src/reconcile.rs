//! The reconciliation loop, which drives the actual cluster state towards the cluster metadata.
//!
//! Every step is idempotent. A step that fails is retried in the next round.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_api::error::Result;
use quorate_group::{Batch, Group};
use quorate_node::catalog::store::MetadataStore;
use quorate_node::limits::{ADMIN_RPC_TIMEOUT, LEADERSHIP_TRANSFER_TIMEOUT};
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::storage::Storage;
use quorate_primitives::NodeId;
use quorate_state::command::{AssignSlots, Command, SetNamespaces};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::admin::AdminClient;
use crate::limits::{RECONCILE_INTERVAL, RECONCILE_WARNING_INTERVAL};
use crate::membership::Membership;
use crate::membership::address_discovery::AddressDiscovery;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::replica_gc::ReplicaGc;
use crate::migration::Migration;
use crate::operations::Operations;
use crate::placement::{MetaGroup, NodeTrust, VoteChange};
use crate::rebalance::Rebalancer;

pub(crate) struct Reconciler {
    pub(crate) storage: Arc<Storage>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) admin: Arc<AdminClient>,
    pub(crate) operations: Arc<Operations>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) addresses: Arc<AddressDiscovery>,
    pub(crate) replica_gc: Arc<ReplicaGc>,
    pub(crate) migration: Arc<Migration>,
    pub(crate) rebalancer: Arc<Rebalancer>,
    /// A signal that starts the next round of reconciliation early.
    pub(crate) reconcile_soon: Arc<Notify>,
}

/// Consecutive rounds that have failed.
#[derive(Debug, Default)]
struct FailureStreak {
    next_warning_at: Option<Instant>,
}

impl FailureStreak {
    /// Records a failed round, and returns whether a warning is due.
    fn should_warn(&mut self, now: Instant) -> bool {
        let warning_at = self.next_warning_at.get_or_insert(now + RECONCILE_WARNING_INTERVAL);
        if now < *warning_at {
            return false;
        }
        *warning_at = now + RECONCILE_WARNING_INTERVAL;
        true
    }
}

impl Reconciler {
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changed = self.metadata.subscribe();
        let mut streak = FailureStreak::default();
        loop {
            let failures = self.reconcile_once().await;
            if failures.is_empty() {
                streak = FailureStreak::default();
            } else if streak.should_warn(Instant::now()) {
                tracing::warn!(?failures, "reconciliation keeps failing; will retry");
            } else {
                tracing::debug!(?failures, "reconciliation failed; will retry");
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = self.reconcile_soon.notified() => {}
                () = self.storage.repaired.notified() => {}
                () = self.storage.activity.next_round(RECONCILE_INTERVAL) => {}
            }
        }
    }

    /// Runs one round, and returns descriptions of its failures for the log.
    async fn reconcile_once(&self) -> Vec<String> {
        let mut failures = Vec::new();
        self.replica_gc.clear_after_power_loss().await;
        let metadata = self.metadata.get();
        if let Some(metadata) = &metadata {
            self.addresses.learn_addresses(metadata);
            self.addresses.forget_removed(metadata);
            self.migration.initialize_new_groups(metadata).await;
            failures.extend(self.set_namespaces(metadata).await);
            failures.extend(self.assign_slots(metadata).await);
            self.migration.correct_table(metadata).await;
            self.membership.correct_replicas(metadata).await;
            self.membership.remove_abandoned_learners(metadata).await;
            self.replica_gc.retire_removed(metadata).await;
        }
        if self.storage.cluster_id().is_some() {
            self.addresses.publish_own_address(metadata.as_deref()).await;
        }
        let meta = self.storage.replicas.get(META_GROUP).filter(|meta| meta.leads());
        if let Some(metadata) = &metadata
            && let Err(error) = self.operations.fail_abandoned(metadata, meta.is_some()).await
        {
            failures.push(format!("marking abandoned operations: {error}"));
        }
        if let Some(meta) = meta
            && let Err(error) = self.lead_cluster(&meta).await
        {
            failures.push(format!("writing the initial metadata: {error}"));
        }
        self.replica_gc.retire_leftovers().await;
        failures
    }

    /// Assigns the initial slots to each group that this node leads. From then on the groups' logs decide
    /// ownership, and the slot table follows. Returns the failures.
    async fn assign_slots(&self, metadata: &ClusterMetadata) -> Vec<String> {
        let outdated = |group: &Arc<Group>| {
            let leads = group.leads();
            let map = group.map().read();
            // A group must not serve keys before it knows their namespaces.
            leads && map.owned().0 == 0 && map.namespaces().epochs.latest() > 0
        };
        let groups = self.storage.data_groups().filter(outdated);
        let failures = join_all(groups.map(async |group| {
            let slots = metadata.table().slots_of(group.id());
            let assign = Command::AssignSlots(AssignSlots { epoch: 1, slots });
            // Without a quorum the proposal would hang. It is idempotent, so the next round can repeat it.
            let assigned = timeout(ADMIN_RPC_TIMEOUT, group.propose(Batch::new(&[assign]))).await;
            tracing::debug!(group = group.id(), ?assigned, "slots assigned");
            let has_failed = !matches!(assigned, Ok(Ok(_)));
            has_failed.then(|| format!("assigning the slots of group {}: {assigned:?}", group.id()))
        }))
        .await;
        failures.into_iter().flatten().collect()
    }

    /// Gives the groups that this node leads the changes of namespaces that they have missed. Returns
    /// the failures.
    async fn set_namespaces(&self, metadata: &ClusterMetadata) -> Vec<String> {
        let epoch = metadata.namespace_epochs.latest();
        let outdated =
            |group: &Arc<Group>| group.leads() && group.map().read().namespaces().epochs.latest() < epoch;
        let groups = self.storage.data_groups().filter(outdated);
        let failures = join_all(groups.map(async |group| {
            let set = Command::SetNamespaces(SetNamespaces(Box::new(metadata.namespace_table())));
            let written = timeout(ADMIN_RPC_TIMEOUT, group.propose(Batch::new(&[set]))).await;
            tracing::debug!(group = group.id(), ?written, "namespaces set");
            let has_failed = !matches!(written, Ok(Ok(_)));
            has_failed.then(|| format!("setting the namespaces of group {}: {written:?}", group.id()))
        }))
        .await;
        failures.into_iter().flatten().collect()
    }

    /// The meta leader's duties: writing the initial metadata, and updating the meta group's membership.
    async fn lead_cluster(&self, meta: &Arc<Group>) -> Result<()> {
        let Some(metadata) = self.metadata.get() else { return self.bootstrap.write_first_metadata().await };
        self.reconcile_meta_membership(meta, &metadata).await;
        Ok(())
    }

    /// Updates the membership of the meta group, which has a replica on every node. New nodes join as
    /// learners, and [`MetaGroup`] chooses the voters.
    async fn reconcile_meta_membership(&self, meta: &Arc<Group>, metadata: &ClusterMetadata) {
        // Excludes concurrent membership changes, such as an admin operation on group 0.
        let Some(_changing) = self.membership.try_lock(META_GROUP) else { return };
        let summary = meta.status().summary();
        let voters: BTreeSet<NodeId> = summary.voters.into_iter().collect();
        let learners: BTreeSet<NodeId> = summary.learners.into_iter().collect();
        let known = |node: &NodeId| voters.contains(node) || learners.contains(node);
        if let Some(&gone) = voters.iter().chain(&learners).find(|node| metadata.removed.contains(node)) {
            return self.remove_from_meta_group(meta, gone, voters.contains(&gone)).await;
        }
        let started = |node: &&NodeId| metadata.nodes[node].store.is_some();
        if let Some(&node) = metadata.nodes.keys().filter(started).find(|node| !known(node)) {
            let added = timeout(ADMIN_RPC_TIMEOUT, meta.members().add_learner(node)).await;
            tracing::info!(node, ?added, "node added to the meta group");
            // After a failure, wait for the next round instead of retrying immediately.
            if matches!(added, Ok(Ok(()))) {
                self.reconcile_soon.notify_one();
            }
            return;
        }
        let mut replicas = meta.status().view(false).replicas;
        replicas.retain(|replica| replica.caught_up);
        let caught_up = &learners & &replicas.iter().map(|replica| replica.node).collect();
        let nodes = self.rebalancer.placed_nodes(metadata, |_| true);
        self.change_meta_voters(
            meta,
            metadata,
            MetaGroup {
                nodes,
                replication_factor: metadata.replication_factor,
                manual_voters: metadata.manual_voters.get(&META_GROUP).copied(),
                leader: self.storage.id,
                voters,
                caught_up,
            },
        )
        .await;
    }

    /// Makes the next change to the meta group's voters. While rebalancing is paused, only missing voters are
    /// added.
    async fn change_meta_voters(&self, meta: &Group, metadata: &ClusterMetadata, mut placed: MetaGroup) {
        if !metadata.rebalances {
            for node in placed.nodes.values_mut() {
                node.trust = NodeTrust::Suspect;
            }
        }
        let Some((change, reason)) = placed.next_change() else { return };
        // The local copy of the metadata may predate an operator's change, which this one would then undo.
        let Ok((latest, _)) = self.metadata.read().await else { return };
        if latest.manual_voters.get(&META_GROUP).copied() != placed.manual_voters {
            return;
        }
        let changed = match change {
            VoteChange::Promote(node) => timeout(ADMIN_RPC_TIMEOUT, meta.members().promote(node)).await,
            VoteChange::Demote(node) => timeout(ADMIN_RPC_TIMEOUT, meta.members().demote(node)).await,
        };
        tracing::info!(?change, reason, ?changed, "changing the voters of the meta group");
        // Replacing a voter takes two changes, and the group tolerates no failure between them.
        if matches!(changed, Ok(Ok(()))) {
            self.reconcile_soon.notify_one();
        }
    }

    /// Removes a node that left the cluster from the meta group and notifies it.
    async fn remove_from_meta_group(&self, meta: &Arc<Group>, gone: NodeId, votes: bool) {
        if gone == self.storage.id {
            // This node is the one being removed: transfer leadership so the next leader does it.
            meta.members()
                .transfer_leadership(LEADERSHIP_TRANSFER_TIMEOUT, &self.admin.nodes_with_free_space().await)
                .await;
            return;
        }
        let removed = if votes {
            timeout(ADMIN_RPC_TIMEOUT, meta.members().remove_voter(gone)).await
        } else {
            timeout(ADMIN_RPC_TIMEOUT, meta.members().remove_learner(gone)).await
        };
        tracing::info!(node = gone, ?removed, "removed node taken out of the meta group");
        self.admin.notify_removed(gone, META_GROUP).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_failures_cause_one_warning_in_each_interval() {
        let mut streak = FailureStreak::default();
        let start = Instant::now();
        let warnings =
            [0, 1, 2, 3, 4].map(|step| streak.should_warn(start + RECONCILE_WARNING_INTERVAL / 2 * step));
        assert_eq!(warnings, [false, false, true, false, true]);
    }
}
