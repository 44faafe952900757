//! Monitors this node's memory and disk. If the disk is full, the node transfers its leaderships to voters
//! with free space.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::NodeView;
use quorate_config::units::format_bytes;
use quorate_group::Group;
use quorate_node::errors::conflict;
use quorate_node::limits::LEADERSHIP_TRANSFER_TIMEOUT;
use quorate_node::metadata::META_GROUP;
use quorate_node::requests::Requests;
use quorate_node::storage::{Storage, describe_gaps};
use quorate_node::{ClusterClock, Node};
use quorate_primitives::{GroupId, NodeId};
use tokio::time::Instant;

use crate::admin::AdminClient;
use crate::admin_requests::AdminRequest;
use crate::limits::{
    GAP_WARNING_INTERVAL, LINK_BROKEN_AFTER, OPERATION_POLL, RECONCILE_INTERVAL, VIEW_TIMEOUT,
};
use crate::wall_clock_steps::log_wall_clock_steps;

/// Runs this node's periodic checks of its own replicas, memory and disk.
pub(crate) struct NodeMonitor {
    storage: Arc<Storage>,
    requests: Arc<Requests>,
    cluster_clock: Arc<ClusterClock>,
    admin: Arc<AdminClient>,
}

impl NodeMonitor {
    pub(crate) fn new(node: &Node, admin: Arc<AdminClient>) -> Self {
        let (storage, requests) = (node.storage().clone(), node.requests().clone());
        Self { storage, requests, cluster_clock: node.cluster_clock().clone(), admin }
    }

    /// While this node's disk is full, transfers each group it leads to a healthy voter with free space, so
    /// that writes are accepted again. Skips groups in which most voters' disks are full, since a transfer
    /// would not help. After `DISK_FULL_TRANSFERS_MAX` failures it stops trying for a group, until another
    /// node has led it or this disk has had free space again.
    pub(crate) async fn transfer_leaders_if_disk_full(&self) {
        let disk = &self.storage.disk;
        let full = disk.state().full.is_some();
        let led: Vec<_> =
            self.storage.replicas.all().into_iter().filter(|group| full && group.leads()).collect();
        disk.keep_attempts(&led);
        let due: Vec<_> = led.into_iter().filter(|group| disk.may_attempt(group.id())).collect();
        if due.is_empty() {
            return;
        }
        let nodes = self.admin.nodes_with_free_space().await;
        join_all(due.iter().map(|group| self.transfer_to_one_of(group, &nodes))).await;
    }

    async fn transfer_to_one_of(&self, group: &Arc<Group>, nodes: &BTreeSet<NodeId>) {
        if !self.requests.writer.admission.others_have_free_space(group) {
            return;
        }
        let Some(transferee) = group.members().best_transferee(nodes) else { return };
        self.storage.disk.count_attempt(group.id());
        match group.members().transfer_to(transferee, Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT).await {
            Ok(()) => tracing::info!(
                group = group.id(),
                transferee,
                "transferred leadership because the disk is full"
            ),
            Err(error) => {
                tracing::info!(group = group.id(), transferee, %error, "leadership transfer failed")
            }
        }
    }

    /// Rejects a leadership transfer to a node whose disk is full, or that would step down because of its
    /// links.
    pub(crate) async fn check_transferee(&self, group: GroupId, transferee: NodeId) -> Result<()> {
        if self.stays_impaired(transferee, &self.storage.replica(group)?.status().voters()).await {
            let detail = format!(
                "node {transferee} reaches a majority far more slowly than another voter does; \
                 GET /v1/cluster/nodes/{transferee} (`quorate doctor`) names its broken or slow links"
            );
            return Err(conflict(detail).group(group));
        }
        let view: Result<NodeView> =
            self.admin.call_node(transferee, &AdminRequest::Node, VIEW_TIMEOUT).await;
        match view.ok().and_then(|view| view.disk_full) {
            // The meta group accepts writes even if its leader's disk is full.
            Some(why) if group != META_GROUP => {
                let detail = format!("the disk of node {transferee} is full: {why}");
                Err(Error::not_applied(ErrorKind::DiskFull, detail).group(group))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a voter's links are broken or slow. Waits a moment for them to recover, because the
    /// links of a node that has just started or joined have not been probed yet.
    async fn stays_impaired(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let deadline = Instant::now() + self.storage.transport.scaled(LINK_BROKEN_AFTER);
        while voters.contains(&node) && self.storage.transport.connectivity().is_impaired(node, voters) {
            if Instant::now() >= deadline {
                return true;
            }
            tokio::time::sleep(OPERATION_POLL).await;
        }
        false
    }

    /// Warns if gaps (free heap memory that cannot be returned to the OS) lower the memory limit. Returns
    /// whether they do.
    fn warn_of_gaps(&self) -> bool {
        let gap_bytes = self.storage.capacity().gap_bytes;
        if gap_bytes > 0 {
            tracing::warn!(
                limit = format_bytes(self.storage.memory_limit()),
                memory_max = format_bytes(self.storage.config().memory_max),
                "the node stores less than --memory-max, because {}",
                describe_gaps(gap_bytes)
            );
        }
        gap_bytes > 0
    }

    /// Background task that monitors local replicas and memory, and transfers leaderships if the disk is
    /// full. It is separate from reconciliation, which may block on other nodes.
    pub(crate) async fn watch_local(self: Arc<Self>) {
        let mut next_warning = Instant::now();

        loop {
            self.storage.watch_replicas();
            self.storage.close_diverged().await;
            self.storage.check_views();
            self.cluster_clock.keep_up_with_groups();
            log_wall_clock_steps(&self.storage, &self.requests);

            self.storage.measure_memory();
            if Instant::now() >= next_warning && self.warn_of_gaps() {
                next_warning = Instant::now() + GAP_WARNING_INTERVAL;
            }

            self.transfer_leaders_if_disk_full().await;
            self.storage.activity.next_iteration(RECONCILE_INTERVAL).await;
        }
    }
}
