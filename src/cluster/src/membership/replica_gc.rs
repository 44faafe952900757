//! Replica garbage collection: stops the replicas of groups that no longer include this node, and deletes
//! their data except for the vote.
//!
//! The group may still rely on entries that a voter acknowledged. So the replica is first closed, which stops
//! acknowledgements, and then the leader is consulted. The leader agrees only after confirming its leadership
//! with a quorum, and only if the node is in no committed or pending configuration ([`Group::excludes`]). All
//! earlier committed entries are then on a majority of the remaining voters, and a replica added later starts
//! empty.
//!
//! Deletion, which the code calls *retiring*, has three steps, each durable before the next: record the end
//! of the log ([`LogFloor`]), clear the log, remove the snapshot. A crash in between leaves a complete
//! replica, a lagging one, or none. If the node is later added to the group again, the recorded end keeps
//! it from voting as if it had never had those entries.
//!
//! [`LogFloor`]: quorate_group::LogFloor

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_api::types::GroupView;
use quorate_config::{Config, Consistency};
use quorate_group::{Group, GroupQuery};
use quorate_node::RequestContext;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::metadata::{ClusterMetadata, META_GROUP};
use quorate_node::requests::Requests;
use quorate_node::rpc::GroupRead;
use quorate_node::storage::Storage;
use quorate_primitives::GroupId;
use quorate_state::command::SkipVersions;
use tokio::time::Instant;

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::ORPHAN_CHECK_AFTER;

/// Deletes the local replicas that are no longer needed.
pub(crate) struct ReplicaGc {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    admin: Arc<AdminClient>,
    /// Since when each local replica has had no leader, or has not been a member of its group.
    leaderless: Mutex<BTreeMap<GroupId, Instant>>,
}

impl ReplicaGc {
    pub(crate) fn new(storage: Arc<Storage>, requests: Arc<Requests>, admin: Arc<AdminClient>) -> Self {
        Self { storage, requests, admin, leaderless: Mutex::default() }
    }

    /// Retires the replicas of groups that removed this node without notifying it, and resumes unfinished
    /// deletions.
    pub(crate) async fn retire_leftovers(&self) {
        let is_orphaned = |group: &Arc<Group>| {
            group.status().leader().is_none() || group.status().is_member() == Some(false)
        };
        for group in self.storage.replicas.all() {
            let since = self.leaderless_since(group.id(), is_orphaned(&group));
            // A voter that was removed while its node was down keeps the node unready, so it is checked at
            // once.
            let is_unlisted = self.requests.router.metadata().is_some_and(|metadata| {
                metadata.groups.contains_key(&group.id())
                    && !metadata.may_have_replica(group.id(), self.storage.id)
            });
            let was_removed = is_unlisted && group.status().voters().contains(&self.storage.id);
            if since.is_some_and(|since| was_removed || since.elapsed() > ORPHAN_CHECK_AFTER) {
                self.retire(group.id()).await;
            }
        }
        for group in self.storage.replicas.retiring() {
            self.retire(group).await;
        }
    }

    /// Clears the diverged replicas (those with committed entries that their group has lost), if a recorded
    /// power loss explains the loss and none of those entries was synced before it was acknowledged. The
    /// leader then rebuilds these replicas. All other diverged replicas keep their files until an operator
    /// decides.
    pub(crate) async fn clear_after_power_loss(&self) {
        for (group, divergence) in self.storage.replicas.diverged() {
            if divergence.has_synced_entry || !self.has_skipped_past(group, divergence.version).await {
                continue;
            }
            tracing::warn!(group, "a power loss explains the divergence; rebuilding the replica");
            let save_floor = |floor| self.storage.identity.lock().set_floor(group, floor);
            let forget = || self.storage.identity.lock().set_diverged(group, None);
            if let Err(error) = self.storage.replicas.clear_diverged(group, save_floor, forget).await {
                tracing::error!(group, "the replica was not cleared: {error:#}");
            }
        }
    }

    /// Returns whether a group has skipped a range of key versions since `version`. A group does so after a
    /// majority has lost power, so the skip is the evidence of that power loss.
    async fn has_skipped_past(&self, group: GroupId, version: u64) -> bool {
        // A read of no keys still returns the group's current version.
        let query: GroupQuery = GroupQuery::Keys(Vec::new());
        let timeout_ms = ADMIN_RPC_TIMEOUT.as_millis() as u64;
        let read = GroupRead { group, consistency: Consistency::Linearizable, timeout_ms, query };
        let found = self
            .requests
            .reader
            .read_group(read, RequestContext::internal(Instant::now() + ADMIN_RPC_TIMEOUT))
            .await;
        found.is_ok_and(|found| SkipVersions::before(found.reading.revision.0) > version)
    }

    /// Returns a group's state as reported by its leader, if the leader is another node and is reachable.
    async fn remote_leader_view(&self, group: GroupId) -> Option<GroupView> {
        let request = AdminRequest::Group { group, digest: false };
        let view: GroupView = self.admin.query_leader(group, &request).await.ok()?;
        let leader = view.summary.leader.filter(|&leader| leader != self.storage.id)?;
        if view.seen_by == leader {
            return Some(view);
        }
        // The leader may have joined after this node left and be unknown here. Relay through the node that
        // responded.
        let view: GroupView = self
            .admin
            .call_node(view.seen_by, &AdminRequest::GroupAtLeader { group }, ADMIN_RPC_TIMEOUT)
            .await
            .ok()?;
        (view.summary.leader == Some(view.seen_by)).then_some(view)
    }

    /// Stops and deletes the local replica if the leader confirms that this node is not in the group. A node
    /// that is not in the meta group has been removed from the cluster, and stops.
    pub(crate) async fn retire(&self, group: GroupId) {
        let Some(view) = self.remote_leader_view(group).await else { return };
        let mut members = view.summary.voters.iter().chain(&view.summary.learners);
        if members.any(|&node| node == self.storage.id) {
            return;
        }
        if group == META_GROUP {
            self.stop_removed_node().await;
            return self.storage.replicas.close(group).await;
        }
        let excluded = self.is_excluded(group);
        let save_floor = |floor| self.storage.identity.lock().set_floor(group, floor);
        match self.storage.replicas.retire(group, excluded, save_floor).await {
            Ok(true) => tracing::info!(group, "deleted the local replica"),
            Ok(false) => {
                tracing::info!(group, "replica stopped; its data is kept because the group may still need it")
            }
            Err(error) => tracing::warn!(group, "failed to delete the replica's data: {error:#}"),
        }
    }

    async fn stop_removed_node(&self) {
        // A deposed leader may not know a new node, and would wrongly report it as removed. A recorded
        // removal leads to the loss of the node's data, so only a leader with a quorum may confirm it.
        let is_recorded = self.storage.identity.lock().identity.is_removed;
        let is_certain = is_recorded || self.is_excluded(META_GROUP).await;
        if is_certain && let Err(error) = self.storage.identity.lock().set_removed() {
            tracing::warn!("failed to record the removal of this node: {error:#}");
        }

        self.storage.fail(removal_message(&self.storage.config(), is_certain));
    }

    async fn is_excluded(&self, group: GroupId) -> bool {
        let request = AdminRequest::Excludes { group, node: self.storage.id };
        self.admin.query_leader(group, &request).await.unwrap_or(false)
    }

    /// Deletes the local replicas of groups that were removed from the cluster. No leader has to agree.
    pub(crate) async fn retire_removed(&self, metadata: &ClusterMetadata) {
        for &group in &metadata.removed_groups {
            if self.storage.replicas.get(group).is_none() {
                continue;
            }
            let save_floor = |floor| self.storage.identity.lock().set_floor(group, floor);
            if let Err(error) =
                self.storage.replicas.retire(group, std::future::ready(true), save_floor).await
            {
                tracing::warn!(group, "failed to delete the replica of a removed group: {error:#}");
            }
        }
    }

    /// Records whether a replica is leaderless and, if so, returns since when.
    fn leaderless_since(&self, group: GroupId, is_leaderless: bool) -> Option<Instant> {
        let mut all = self.leaderless.lock();
        if is_leaderless {
            return Some(*all.entry(group).or_insert_with(Instant::now));
        }
        all.remove(&group);
        None
    }
}

/// Returns why a removed node stops, and what the operator can do. Only a confirmed removal justifies the
/// advice to delete the data directory.
fn removal_message(config: &Config, is_confirmed: bool) -> String {
    let removed = format!("node {} was removed from its cluster", config.id);
    let rejoin = format!(
        "to join again as a new node, delete its data directory {}, and start it with a new --id or with \
         --auto-id",
        config.data_dir.display()
    );

    if !is_confirmed {
        format!(
            "it seems that {removed}, but no leader with a quorum has confirmed that; start it again to repeat \
             the check, or see whether `quorate node list` on another node still shows it"
        )
    } else if config.auto_id {
        format!("{removed}; at its next start it sets its data aside, and joins as a new node")
    } else {
        format!("{removed}; {rejoin}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_confirmed_removal_advises_to_delete_the_data() {
        let config = Config::default();

        assert!(removal_message(&config, true).contains("delete its data directory"));

        let unconfirmed = removal_message(&config, false);
        assert!(unconfirmed.contains("start it again") && !unconfirmed.contains("delete"), "{unconfirmed}");
    }
}
