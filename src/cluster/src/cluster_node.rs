//! The handle to a running node and its control plane.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use quorate_api::error::Result;
use quorate_node::Node;
use quorate_node::deadline::millis_until;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::{GroupId, NodeId};
use quorate_telemetry::trace::SlowRequest;
use quorate_transport::limits::REQUEST_TIMEOUT_MAX;
use tokio::time::Instant;

use crate::admin_requests::AdminRequest;
use crate::backup::Backups;
use crate::control_plane::ControlPlane;
use crate::followers::FollowerCount;
use crate::health::consistency::ConsistencyChecks;
use crate::health::events::Events;
use crate::health::key_stats::KeyReports;
use crate::health::metrics_history::MetricsHistory;
use crate::health::status::Status;
use crate::limits::SLOW_LOG_TIMEOUT;
use crate::membership::Membership;
use crate::membership::bootstrap::Bootstrap;
use crate::migration::Migration;
use crate::operations::Operations;
use crate::rebalance::Rebalancer;
use crate::sentinel::Sentinel;
use crate::settings::Settings;
use crate::shutdown::StopError;

/// A [`Node`] and its control plane. It dereferences to the node, which serves reads and writes. Clones are
/// cheap and refer to the same node.
#[derive(Clone)]
pub struct ClusterNode {
    pub(crate) control: Arc<ControlPlane>,
}

impl fmt::Debug for ClusterNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterNode({})", self.id())
    }
}

impl Deref for ClusterNode {
    type Target = Node;

    #[inline]
    fn deref(&self) -> &Node {
        &self.control.node
    }
}

impl ClusterNode {
    /// Counts the followers that have all acknowledged writes, for Redis's `WAIT`. The count covers the
    /// data groups that `is_included` selects, or all if it selects none. If a leader does not respond
    /// promptly, the count is 0.
    pub async fn count_followers(&self, is_included: impl Fn(GroupId) -> bool) -> FollowerCount {
        FollowerCount::begin(self, &self.control.admin, is_included).await
    }

    /// Waits until `count` has reached `required`, which may never happen. If the wait is cancelled,
    /// `count` still has the latest result.
    pub async fn await_followers(&self, count: &mut FollowerCount, required: usize) {
        count.wait_for(&self.control.admin, required).await;
    }

    /// Transfers all leaderships, stops every group and flushes the log. The node serves no requests
    /// afterwards.
    pub async fn shutdown(&self) {
        if let Err(error) = self.shutdown_by(Instant::now() + 2 * REQUEST_TIMEOUT_MAX).await {
            tracing::error!(%error, "the node did not shut down cleanly");
        }
    }

    /// Like [`Self::shutdown`], but waits only until `deadline`.
    ///
    /// # Errors
    /// If a component is still running at the deadline. The error names it.
    pub async fn shutdown_by(&self, deadline: Instant) -> std::result::Result<(), StopError> {
        self.control.stop_by(deadline).await
    }

    /// Takes a snapshot of a group at its leader. Returns the last log index that the snapshot covers.
    ///
    /// # Errors
    /// `unknown-group`, `not-ready` if the node has no cluster metadata yet, `no-leader`, or the leader's
    /// reason for having no snapshot. After a timeout, the snapshot may still complete.
    pub async fn snapshot(&self, group: GroupId, deadline: Instant) -> Result<Option<u64>> {
        self.control.metadata.check_group(group)?;
        // The leader gets a shorter timeout, so that it can still report that the snapshot is merely
        // unfinished.
        let timeout_ms = millis_until(deadline) / 10 * 9;
        let request = AdminRequest::Snapshot { group, timeout_ms };
        self.control.admin.call_leader(group, &request, deadline).await
    }

    /// Returns whether this node has been able to serve none of the data groups for the request timeout.
    pub fn is_unavailable(&self) -> bool {
        self.control.availability.is_unavailable()
    }

    /// Returns the component that reports the state of this node and of the cluster.
    pub fn status(&self) -> &Status {
        &self.control.status
    }

    /// Returns the component that chooses and reports the node that Redis Sentinel clients see as the
    /// master.
    pub fn sentinel(&self) -> &Sentinel {
        &self.control.sentinel
    }

    /// Returns the component that bootstraps or joins a cluster.
    pub fn bootstrap(&self) -> &Arc<Bootstrap> {
        &self.control.bootstrap
    }

    /// Returns the component that changes cluster nodes, replicas and leaders.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.control.membership
    }

    /// Returns the component that migrates slots, and adds and removes groups.
    pub fn migration(&self) -> &Arc<Migration> {
        &self.control.migration
    }

    /// Returns the automatic rebalancer.
    pub fn rebalancer(&self) -> &Rebalancer {
        &self.control.rebalancer
    }

    /// Returns the records of admin operations.
    pub fn operations(&self) -> &Operations {
        &self.control.operations
    }

    /// Returns the component that takes and schedules backups.
    pub fn backups(&self) -> &Arc<Backups> {
        &self.control.backups
    }

    /// Returns the settings that can change while the cluster runs.
    pub fn settings(&self) -> &Settings {
        &self.control.settings
    }

    /// Returns the recent events.
    pub fn events(&self) -> &Events {
        &self.control.events
    }

    /// Returns the component that compares the replicas of each group.
    pub fn consistency_checks(&self) -> &Arc<ConsistencyChecks> {
        &self.control.consistency
    }

    /// Returns the metrics history.
    pub fn history(&self) -> &MetricsHistory {
        &self.control.history
    }

    /// Returns the reports of hot and big keys.
    pub fn key_reports(&self) -> &KeyReports {
        &self.control.key_reports
    }

    /// Returns whether the cluster has exceeded a quota after `since`, for which it has evicted or will evict
    /// keys that may be in `namespace`. It queries the other nodes, unless the namespace never evicts.
    pub async fn has_evicted(&self, namespace: NamespaceId, since: Instant) -> bool {
        self.control.quotas.has_evicted(namespace, since).await
    }

    /// Returns the latest slow requests of all nodes, newest first, and the nodes that did not respond.
    ///
    /// # Errors
    /// Fails if this node has not joined a cluster.
    pub async fn cluster_slow_log(&self) -> Result<(Vec<SlowRequest>, Vec<NodeId>)> {
        let metadata = self.control.requests.router.require_metadata()?;
        let admin = &self.control.admin;
        let nodes: Vec<NodeId> = metadata.nodes.keys().copied().collect();
        let logs = admin.call_nodes::<Vec<_>>(nodes.clone(), &AdminRequest::SlowLog, SLOW_LOG_TIMEOUT).await;
        let unreachable = nodes.into_iter().filter(|node| !logs.contains_key(node)).collect();
        let mut requests: Vec<SlowRequest> = logs.into_values().flatten().collect();
        requests.sort_by_key(|request| std::cmp::Reverse(request.entry.at_ms));
        Ok((requests, unreachable))
    }
}
