//! The reconciliation loop, which drives the actual cluster state towards the cluster metadata.
//!
//! Every step is idempotent. A step that fails is retried in the next round.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_alloc;
use quorate_base::key::DEFAULT_NAMESPACE;
use quorate_base::{NodeId, blocking};
use quorate_common::error::Result;
use quorate_group::limits::CAUGHT_UP_LAG;
use quorate_group::{Batch, Group};
use quorate_state::command::{AssignSlots, Command, Condition, SetTtlPolicies};
use quorate_state::map::SlotSet;

use crate::Cluster;
use crate::limits::{
    ADMIN_RPC_TIMEOUT, LEADERSHIP_TRANSFER_TIMEOUT, MEMORY_RELEASE_BYTES_MAX, MEMORY_RELEASE_BYTES_MIN,
    MEMORY_RELEASE_DIVISOR, ORPHAN_CHECK_AFTER, RECONCILE_INTERVAL,
};
use crate::metadata::store::MetadataChange;
use crate::metadata::{ClusterMetadata, META_GROUP};
use crate::placement::{MetaGroup, NodeTrust, VoteChange};
use crate::rpc::AdminRequest;
use crate::start_progress::{StartPhase, StartProgress};
use crate::storage::NodeIdentity;

impl Cluster {
    /// Background task that reconciles whenever the metadata changes, and at least every
    /// [`RECONCILE_INTERVAL`].
    pub(crate) async fn reconcile(self: Arc<Self>) {
        let mut changed = self.metadata.subscribe();
        loop {
            self.reconcile_once().await;
            tokio::select! {
                _ = changed.changed() => {}
                () = self.reconcile_soon.notified() => {}
                () = self.storage.repaired.notified() => {}
                () = tokio::time::sleep(RECONCILE_INTERVAL) => {}
            }
        }
    }

    /// Background task that monitors local replicas and memory, and transfers leaderships if the disk is
    /// full. It is separate from reconciliation, which may block on other nodes.
    pub(crate) async fn monitor_local(self: Arc<Self>) {
        // The lowest resident memory outside maps and log since memory was last returned to the OS.
        let mut overhead_min = u64::MAX;
        loop {
            self.storage.watch_replicas();
            quorate_alloc::free_cached_blocks();
            let used = self.storage.measure_memory();
            let overhead =
                quorate_alloc::resident_bytes().map_or(0, |resident| resident.saturating_sub(used));
            overhead_min = overhead_min.min(overhead);
            if overhead - overhead_min
                >= (used / MEMORY_RELEASE_DIVISOR).clamp(MEMORY_RELEASE_BYTES_MIN, MEMORY_RELEASE_BYTES_MAX)
            {
                overhead_min = u64::MAX;
                blocking::spawn(quorate_alloc::trim);
            }
            self.transfer_leaders_if_disk_full().await;
            tokio::time::sleep(RECONCILE_INTERVAL).await;
        }
    }

    async fn reconcile_once(self: &Arc<Self>) {
        self.clear_diverged().await;
        self.end_joint_changes().await;
        let metadata = self.metadata();
        if let Some(metadata) = &metadata {
            self.learn_addresses(metadata);
            self.forget_removed(metadata);
            self.initialize_new_groups(metadata).await;
            // After quorum loss, forced recovery assigns the slots instead.
            if !metadata.has_lost_quorum && self.storage.cluster_id().as_ref() == Some(&metadata.cluster_id) {
                self.assign_slots(metadata).await;
                self.correct_table(metadata).await;
                self.correct_replicas(metadata).await;
            }
            self.retire_removed(metadata).await;
            self.set_ttl_policies(metadata).await;
        }
        if self.storage.cluster_id().is_some() {
            self.publish_own_address(metadata.as_deref()).await;
        }
        let meta = self.storage.replicas.get(META_GROUP).filter(|meta| meta.leads());
        if let Some(metadata) = &metadata
            && let Err(error) = self.fail_abandoned(metadata, meta.is_some()).await
        {
            tracing::debug!(%error, "failed to mark abandoned operations; will retry");
        }
        if let Some(meta) = meta
            && let Err(error) = self.lead_cluster(&meta).await
        {
            tracing::debug!(%error, "reconciliation failed; will retry");
        }
        self.retire_leftovers().await;
    }

    /// Opens every group on disk before the node accepts peer messages, so that each replica knows its
    /// earlier votes and cannot contradict them.
    pub(crate) async fn recover(
        self: Arc<Self>,
        identity: NodeIdentity,
        progress: &StartProgress,
    ) -> anyhow::Result<()> {
        let Some(cluster) = identity.cluster else { return Ok(()) };
        self.enter(cluster.clone())?;
        let deps = self.storage.replicas.deps().clone();
        let mut groups = deps.log.groups();
        groups.extend(deps.snapshots.groups());
        groups.push(META_GROUP);
        groups.sort_unstable();
        groups.dedup();
        // Groups that this node has left have no state. They are opened on demand if a leader contacts them
        // again.
        let left: Vec<_> = groups
            .iter()
            .map(|&group| self.storage.replicas.has_left(group))
            .collect::<anyhow::Result<_>>()?;
        let mut left = left.into_iter();
        groups.retain(|_| left.next() == Some(false));
        let all = groups.len();
        progress.at(StartPhase::Groups(0, all));
        self.storage.replicas.open_all(groups, |opened| progress.at(StartPhase::Groups(opened, all))).await?;
        // The groups have loaded their snapshots, so the store can close the files that it opened for this.
        if let Err(error) = blocking::run(move || deps.snapshots.sweep()).await? {
            tracing::warn!(%error, "old snapshots could not be removed");
        }
        if let Some(plan) = cluster.bootstrap {
            self.open_initial_groups(&plan).await?;
        }
        Ok(())
    }

    /// Drops the connections to removed nodes once they fall silent. Until then they can still learn of their
    /// removal.
    fn forget_removed(&self, metadata: &ClusterMetadata) {
        let silent = |node: &&NodeId| {
            self.transport.last_contact(**node).is_some_and(|for_| for_ > ORPHAN_CHECK_AFTER)
        };
        metadata.removed.iter().filter(silent).for_each(|&node| self.transport.remove_peer(node));
    }

    /// Assigns the initial slots to each group that this node leads. From then on the groups' logs decide
    /// ownership, and the slot table follows.
    async fn assign_slots(&self, metadata: &ClusterMetadata) {
        let outdated = |group: &Arc<Group>| {
            group.id() != META_GROUP && group.leads() && group.map().read().owned().0 == 0
        };
        let groups = self.storage.replicas.all().into_iter().filter(outdated);
        futures_util::future::join_all(groups.map(async |group| {
            let ranges = metadata.slots.iter().filter(|range| range.group == group.id());
            let slots: SlotSet = ranges.flat_map(|range| range.first..=range.last).collect();
            let assign = Command::AssignSlots(AssignSlots { epoch: 1, slots });
            // Without a quorum the proposal would hang. It is idempotent, so the next round can repeat it.
            let assigned =
                tokio::time::timeout(ADMIN_RPC_TIMEOUT, group.propose(Batch::new(&[assign]))).await;
            tracing::debug!(group = group.id(), ?assigned, "slots assigned");
        }))
        .await;
    }

    /// Replicates the namespaces' TTL policies to each group that this node leads.
    async fn set_ttl_policies(&self, metadata: &ClusterMetadata) {
        let policies = metadata.ttl_policies();
        let outdated = |group: &Arc<Group>| {
            group.id() != META_GROUP && group.leads() && *group.map().read().ttl_policies() != policies
        };
        let groups = self.storage.replicas.all().into_iter().filter(outdated);
        futures_util::future::join_all(groups.map(async |group| {
            let set = Command::SetTtlPolicies(SetTtlPolicies { policies: policies.clone() });
            let written = tokio::time::timeout(ADMIN_RPC_TIMEOUT, group.propose(Batch::new(&[set]))).await;
            tracing::debug!(group = group.id(), ?written, "TTL policies set");
        }))
        .await;
    }

    /// Writes this node's addresses to the metadata if they have changed. Also runs without a local copy of
    /// the metadata, because the meta leader would otherwise keep sending to the old address.
    async fn publish_own_address(&self, metadata: Option<&ClusterMetadata>) {
        let current = |metadata: &ClusterMetadata| {
            metadata.nodes.get(&self.id).is_none_or(|me| me.spec(self.id) == self.me)
        };
        if metadata.is_some_and(current) {
            return;
        }
        let written = self.update_metadata(|metadata| {
            if current(metadata) || metadata.admit(&self.me, Some(self.storage.store_id())).is_err() {
                return Ok(MetadataChange::Keep(()));
            }
            Ok(MetadataChange::Write(()))
        });
        if let Err(error) = written.await {
            tracing::debug!(%error, "failed to publish this node's addresses; will retry");
        }
    }

    /// The meta leader's duties: writing the initial metadata, completing forced recovery and updating the
    /// meta group's membership.
    async fn lead_cluster(self: &Arc<Self>, meta: &Arc<Group>) -> Result<()> {
        let Some(metadata) = self.metadata() else { return self.write_first_metadata().await };
        self.finish_forced_recovery(&metadata).await?;
        self.reconcile_meta_members(meta, &metadata).await;
        Ok(())
    }

    async fn write_first_metadata(self: &Arc<Self>) -> Result<()> {
        let plan =
            self.storage.identity.lock().identity.cluster.clone().and_then(|cluster| cluster.bootstrap);
        let Some(plan) = plan else { return Ok(()) };
        // Another node may have written the metadata while this replica lagged. The condition then makes this
        // a no-op.
        if self.write_metadata(&plan.initial_metadata(), Condition::Absent).await? {
            let eviction = plan.initial_metadata().eviction_of(DEFAULT_NAMESPACE).name();
            tracing::info!(
                cluster = plan.cluster_id,
                eviction,
                "cluster bootstrapped; keys are evicted when memory is full (change the eviction policy \
                 with `quorate namespace set`)"
            );
        }
        Ok(())
    }

    /// Updates the membership of the meta group, which has a replica on every node. New nodes join as
    /// learners, and [`MetaGroup`] chooses the voters.
    async fn reconcile_meta_members(self: &Arc<Self>, meta: &Arc<Group>, metadata: &ClusterMetadata) {
        // Excludes concurrent membership changes, such as an admin operation on group 0.
        let Some(_changing) = self.changing.try_lock(META_GROUP) else { return };
        let summary = meta.summary();
        let voters: BTreeSet<NodeId> = summary.voters.into_iter().collect();
        let learners: BTreeSet<NodeId> = summary.learners.into_iter().collect();
        let known = |node: &NodeId| voters.contains(node) || learners.contains(node);
        if let Some(&gone) = voters.iter().chain(&learners).find(|node| metadata.removed.contains(node)) {
            return self.remove_from_meta_group(meta, gone, voters.contains(&gone)).await;
        }
        let started = |node: &&NodeId| metadata.nodes[node].store.is_some();
        if let Some(&node) = metadata.nodes.keys().filter(started).find(|node| !known(node)) {
            let added = tokio::time::timeout(ADMIN_RPC_TIMEOUT, meta.add_learner(node)).await;
            tracing::info!(node, ?added, "node added to the meta group");
            // After a failure, wait for the next round instead of retrying immediately.
            if matches!(added, Ok(Ok(()))) {
                self.reconcile_soon.notify_one();
            }
            return;
        }
        let close = |node: &NodeId| meta.lag_of(*node).is_some_and(|lag| lag <= CAUGHT_UP_LAG);
        let caught_up = learners.into_iter().filter(close).collect();
        let nodes = self.placed_nodes(metadata, |_| true);
        self.change_meta_voters(meta, metadata, MetaGroup { nodes, leader: self.id, voters, caught_up })
            .await;
    }

    /// Makes the next change to the meta group's voters. While rebalancing is paused, only missing voters are
    /// added.
    async fn change_meta_voters(&self, meta: &Group, metadata: &ClusterMetadata, mut placed: MetaGroup) {
        if !metadata.rebalances {
            placed.nodes.values_mut().for_each(|node| node.trust = NodeTrust::Suspect);
        }
        let Some((change, reason)) = placed.next_change() else { return };
        let changed = match change {
            VoteChange::Promote(node) => tokio::time::timeout(ADMIN_RPC_TIMEOUT, meta.promote(node)).await,
            VoteChange::Demote(node) => tokio::time::timeout(ADMIN_RPC_TIMEOUT, meta.demote(node)).await,
        };
        tracing::info!(?change, reason, ?changed, "changing the voters of the meta group");
    }

    /// Removes a former cluster member from the meta group and notifies it.
    async fn remove_from_meta_group(self: &Arc<Self>, meta: &Arc<Group>, gone: NodeId, votes: bool) {
        if gone == self.id {
            // The next leader removes this node.
            meta.transfer_leadership(LEADERSHIP_TRANSFER_TIMEOUT, &self.nodes_with_free_space().await).await;
            return;
        }
        let removed = match votes {
            true => tokio::time::timeout(ADMIN_RPC_TIMEOUT, meta.remove_voter(gone)).await,
            false => tokio::time::timeout(ADMIN_RPC_TIMEOUT, meta.remove_learner(gone)).await,
        };
        tracing::info!(node = gone, ?removed, "removed node taken out of the meta group");
        // Best effort: an unreachable node detects its removal later.
        let _: Result<()> =
            self.call_node(gone, &AdminRequest::Retire { group: META_GROUP }, ADMIN_RPC_TIMEOUT).await;
    }
}
