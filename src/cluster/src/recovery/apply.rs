//! Applies one node's part of a recovery plan to its data directory.
//!
//! A recovery restarts the groups that have lost a majority of their voters for good. For each such group,
//! the plan chooses one surviving replica as the source of its data, and names the new voters.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use quorate_node::metadata::META_GROUP;
use quorate_node::storage::{ClusterMembership, IdentityFile, PendingRecovery};
use raft_store::{LeaderId, recovery};

use super::OfflineNode;
use super::plan::RecoveryPlan;

impl OfflineNode {
    /// Checks that a plan was made for this data directory as it is now, or that the node has begun to apply
    /// it.
    ///
    /// # Errors
    /// If neither is so, or if the disk fails.
    pub async fn check_plan(&self, plan: &RecoveryPlan) -> anyhow::Result<()> {
        let node = self.identity.node;
        let report =
            plan.reports.get(&node).with_context(|| format!("node {node} is not among the survivors"))?;
        ensure!(
            self.cluster_id() == plan.cluster_id || self.is_described_by(report).await?,
            "node {node} has changed since its report; write new reports on all survivors, and apply them on all"
        );
        Ok(())
    }

    /// Applies this node's part of a plan. After an interruption the node does not start until this is
    /// repeated.
    ///
    /// # Errors
    /// Those of [`Self::check_plan`].
    pub async fn apply_plan(&self, plan: &RecoveryPlan) -> anyhow::Result<()> {
        self.check_plan(plan).await?;
        let node = self.identity.node;
        let mut file = IdentityFile::open(&self.data_dir, node)?;

        if self.cluster_id() != plan.cluster_id {
            // The cluster id changes first, so that no lost node, which still has the old id, can ever
            // reach a replica with the new members.
            let cluster = ClusterMembership {
                cluster_id: plan.cluster_id.clone(),
                bootstrap: None,
                peers: plan.peers.clone(),
            };
            file.begin_recovery(cluster, plan.recovery.clone())?;
        }

        // The plan was applied completely before, and the recovery may even have finished.
        if file.identity.recovery.as_ref().is_none_or(|recovery| recovery.is_applied) {
            return Ok(());
        }

        for (group, floor) in plan.floors(node) {
            // In a recovered group, a higher floor would be that of an abandoned attempt.
            if plan.recovered_groups.contains_key(&group) || file.identity.floors.get(&group) < Some(&floor) {
                file.set_floor(group, floor)?;
            }
        }

        for (&group, change) in &plan.recovered_groups {
            if change.deleted.contains_key(&node) {
                // This node's replica cannot be loaded, so the plan discards it. If it were kept, it would
                // wait for a snapshot with entries that the group no longer has.
                recovery::clear(&self.log, &self.snapshots, group).await?;
            }
            if change.source == node {
                // The other survivors stay in the meta group as learners, because a node that is not a member
                // of it concludes that it was removed.
                let learners = if group == META_GROUP {
                    &plan.recovery.survivors - &change.voters
                } else {
                    BTreeSet::new()
                };
                let leader = LeaderId { term: change.term, node_id: node };
                recovery::force_members(&self.log, &self.snapshots, group, leader, &change.voters, &learners)
                    .await?;
                // This replica defines the group's history from now on.
                self.log.mark_recovered(group).await?;
                file.set_diverged(group, None)?;
                file.remove_floor(group)?;
            }
        }

        file.set_recovery(Some(PendingRecovery { is_applied: true, ..plan.recovery.clone() }))
    }
}
