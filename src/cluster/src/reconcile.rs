//! The reconciliation loop, which drives the actual cluster state towards the cluster metadata.
//!
//! Every step is idempotent. A step that fails is retried in the next iteration.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_api::error::Result;
use quorate_group::{Batch, Group};
use quorate_node::catalog::store::MetadataStore;
use quorate_node::limits::LEADERSHIP_TRANSFER_TIMEOUT;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::storage::Storage;
use quorate_primitives::NodeId;
use quorate_state::command::{AssignSlots, Command, RaiseVersions, SetNamespaces};
use tokio::sync::Notify;

use crate::admin::AdminClient;
use crate::limits::RECONCILE_INTERVAL;
use crate::membership::Membership;
use crate::membership::address_discovery::AddressDiscovery;
use crate::membership::bootstrap::Bootstrap;
use crate::membership::replica_gc::ReplicaGc;
use crate::migration::Migration;
use crate::operations::Operations;
use crate::placement::{MetaGroup, NodeTrust, VoteChange};
use crate::rebalance::Rebalancer;
use crate::reconcile_failures::{FailureStreak, Failures};

/// Runs the reconciliation loop, on every node.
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
    /// A signal that starts the next iteration of reconciliation early.
    pub(crate) reconcile_soon: Arc<Notify>,
}

impl Reconciler {
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changed = self.metadata.subscribe();
        let mut streak = FailureStreak::default();
        loop {
            let failures = Failures::default();
            self.reconcile_once(&failures).await;
            streak.record(failures);
            tokio::select! {
                _ = changed.changed() => {}
                () = self.reconcile_soon.notified() => {}
                () = self.storage.repaired.notified() => {}
                () = self.storage.activity.next_iteration(RECONCILE_INTERVAL) => {}
            }
        }
    }

    async fn reconcile_once(&self, failures: &Failures) {
        self.replica_gc.clear_after_power_loss().await;

        self.raise_groups(failures).await;
        let metadata = self.metadata.get();
        if let Some(metadata) = &metadata {
            self.addresses.learn_addresses(metadata);
            self.addresses.forget_removed(metadata);
            self.migration.initialize_new_groups(metadata).await;
            self.set_namespaces(metadata, failures).await;
            self.assign_slots(metadata, failures).await;
            self.migration.correct_table(metadata, failures).await;
            self.membership.correct_replicas(metadata, failures).await;
            self.membership.remove_abandoned_learners(metadata, failures).await;
            self.replica_gc.retire_removed(metadata).await;
        }

        if self.storage.cluster_id().is_some() {
            self.addresses.publish_own_address(metadata.as_deref(), failures).await;
        }

        let meta = self.storage.replicas.get(META_GROUP).filter(|meta| meta.leads());
        if let Some(metadata) = &metadata
            && let Err(error) = self.operations.fail_abandoned(metadata, meta.is_some()).await
        {
            failures.add("marking abandoned operations", error);
        }
        if let Some(meta) = meta
            && let Err(error) = self.lead_cluster(&meta, failures).await
        {
            failures.add("writing the initial metadata", error);
        }

        self.replica_gc.retire_leftovers().await;
    }

    /// Raises the groups that this node leads to the cluster version. Any entry does that, but an idle group
    /// has none.
    async fn raise_groups(&self, failures: &Failures) {
        let version = self.storage.cluster_version();
        let outdated = |group: &Arc<Group>| group.leads() && group.map().read().cluster_version() < version;
        let groups = self.storage.replicas.all().into_iter().filter(outdated);
        join_all(groups.map(async |group| {
            let what = format!("raising group {} to the cluster version", group.id());
            failures.attempt(what, group.propose(Batch::tick())).await;
        }))
        .await;
    }

    /// Gives each group that this node leads its first version and its initial slots. From then on the
    /// groups' logs decide ownership, and the slot table follows.
    async fn assign_slots(&self, metadata: &ClusterMetadata, failures: &Failures) {
        let outdated = |group: &Arc<Group>| {
            let leads = group.leads();
            let map = group.map().read();
            // A slot epoch (`owned().0`) of 0 means that no slots were ever assigned, and a namespace epoch
            // of 0 that no namespaces were set. A group must not serve keys before it knows their
            // namespaces.
            leads && map.owned().0 == 0 && map.namespaces().epochs.latest() > 0
        };
        let groups = self.storage.data_groups().filter(outdated);
        join_all(groups.map(async |group| {
            // A group accepts neither writes nor migrating slots before this assignment. The raise shares its
            // log entry, so no crash or election can separate the two.
            let raise =
                metadata.first_version.map(|version| Command::RaiseVersions(RaiseVersions { version }));
            let slots = metadata.table().slots_of(group.id());
            let assign = Command::AssignSlots(AssignSlots { epoch: 1, slots });
            let commands: Vec<Command> = raise.into_iter().chain([assign]).collect();

            let what = format!("assigning the slots of group {}", group.id());
            failures.attempt(what, group.propose(Batch::new(&commands))).await;
        }))
        .await;
    }

    /// Gives the groups that this node leads the changes of namespaces that they have missed.
    async fn set_namespaces(&self, metadata: &ClusterMetadata, failures: &Failures) {
        let epoch = metadata.namespace_epochs.latest();
        let outdated =
            |group: &Arc<Group>| group.leads() && group.map().read().namespaces().epochs.latest() < epoch;
        let groups = self.storage.data_groups().filter(outdated);
        join_all(groups.map(async |group| {
            let set = Command::SetNamespaces(SetNamespaces(Box::new(metadata.namespace_table())));
            let what = format!("setting the namespaces of group {}", group.id());
            failures.attempt(what, group.propose(Batch::new(&[set]))).await;
        }))
        .await;
    }

    /// The meta leader's duties: writing the initial metadata, and updating the meta group's membership.
    async fn lead_cluster(&self, meta: &Arc<Group>, failures: &Failures) -> Result<()> {
        let Some(metadata) = self.metadata.get() else { return self.bootstrap.write_first_metadata().await };
        self.reconcile_meta_membership(meta, &metadata, failures).await;
        Ok(())
    }

    /// Updates the membership of the meta group, which has a replica on every node. New nodes join as
    /// learners, and [`MetaGroup`] chooses the voters.
    async fn reconcile_meta_membership(
        &self,
        meta: &Arc<Group>,
        metadata: &ClusterMetadata,
        failures: &Failures,
    ) {
        // Excludes concurrent membership changes, such as an admin operation on group 0.
        let Some(_changing) = self.membership.try_lock(META_GROUP) else { return };

        let summary = meta.status().summary();
        let voters: BTreeSet<NodeId> = summary.voters.into_iter().collect();
        let learners: BTreeSet<NodeId> = summary.learners.into_iter().collect();
        let known = |node: &NodeId| voters.contains(node) || learners.contains(node);

        if let Some(&gone) = voters.iter().chain(&learners).find(|node| metadata.removed.contains(node)) {
            return self.remove_from_meta_group(meta, gone, voters.contains(&gone), failures).await;
        }

        // A node that was registered but has never started has no `store`, the id of its data directory.
        let started = |node: &&NodeId| metadata.nodes[node].store.is_some();
        if let Some(&node) = metadata.nodes.keys().filter(started).find(|node| !known(node)) {
            tracing::info!(node, "adding a node to the meta group");
            // After a failure, wait for the next iteration instead of retrying immediately.
            let what = format!("adding node {node} to the meta group");
            if failures.attempt(what, meta.members().add_learner(node)).await {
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
            failures,
        )
        .await;
    }

    /// Makes the next change to the meta group's voters. While rebalancing is paused, only missing voters are
    /// added.
    async fn change_meta_voters(
        &self,
        meta: &Group,
        metadata: &ClusterMetadata,
        mut placed: MetaGroup,
        failures: &Failures,
    ) {
        if !metadata.rebalances {
            // A suspect voter is not demoted, and the voters are not spread over zones while one is
            // suspect. So this leaves only the promotions of missing voters.
            for node in placed.nodes.values_mut() {
                node.trust = NodeTrust::Suspect;
            }
        }
        let Some((change, reason)) = placed.next_change() else { return };
        // Check the latest metadata: the local copy may predate an operator's change of the voters, which
        // `change` would then undo.
        let Ok((latest, _)) = self.metadata.read().await else { return };
        if latest.manual_voters.get(&META_GROUP).copied() != placed.manual_voters {
            return;
        }
        let what = format!("changing the voters of the meta group ({change:?})");
        let is_changed = match change {
            VoteChange::Promote(node) => failures.attempt(what, meta.members().promote(node)).await,
            VoteChange::Demote(node) => failures.attempt(what, meta.members().demote(node)).await,
        };
        // Start the next iteration at once. Replacing a voter takes two changes, and the group tolerates no
        // failure between them.
        if is_changed {
            tracing::info!(?change, reason, "voters of the meta group changed");
            self.reconcile_soon.notify_one();
        }
    }

    /// Removes a node that left the cluster from the meta group and notifies it.
    async fn remove_from_meta_group(
        &self,
        meta: &Arc<Group>,
        gone: NodeId,
        votes: bool,
        failures: &Failures,
    ) {
        if gone == self.storage.id {
            // This node is the one being removed: transfer leadership so the next leader does it.
            meta.members()
                .transfer_leadership(LEADERSHIP_TRANSFER_TIMEOUT, &self.admin.nodes_with_free_space().await)
                .await;
            return;
        }
        let what = format!("removing node {gone} from the meta group");
        let is_removed = if votes {
            failures.attempt(what, meta.members().remove_voter(gone)).await
        } else {
            failures.attempt(what, meta.members().remove_learner(gone)).await
        };
        if is_removed {
            tracing::info!(node = gone, "removed node taken out of the meta group");
        }
        self.admin.notify_removed(gone, META_GROUP).await;
    }
}
