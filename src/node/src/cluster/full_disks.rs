//! Disk-full handling across the cluster. A leader polls its voters for their disk state and memory limit. If
//! its own disk is full, it transfers leadership to a voter with free space.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::NodeView;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Group;
use tokio::time::Instant;

use super::{Cluster, META_GROUP};
use crate::limits::{LEADERSHIP_TRANSFER_TIMEOUT, PEER_DISKS_INTERVAL, VIEW_TIMEOUT};
use crate::rpc::AdminRequest;

impl Cluster {
    /// Background task that polls the disk state and memory limit of the voters of groups led by this node.
    pub(crate) async fn watch_peer_disks(self: Arc<Self>) {
        loop {
            let led = self.storage.data_groups().filter(|group| group.leads());
            let mut voters: BTreeSet<NodeId> = led.flat_map(|group| group.voters()).collect();
            voters.remove(&self.id);
            let requests = voters.into_iter().map(async |node| {
                let view: Result<NodeView> =
                    self.call_node(node, &AdminRequest::Node, PEER_DISKS_INTERVAL).await;
                view.ok()
            });
            let seen: Vec<NodeView> = join_all(requests).await.into_iter().flatten().collect();
            let full = seen.iter().filter(|view| view.disk_full.is_some()).map(|view| view.id);
            self.requests.full_peers.learn(full.collect());
            let known = seen.iter().filter_map(|view| Some((view.id, view.memory_bytes_max?)));
            self.requests.memory_max.lock().extend(known);
            tokio::time::sleep(PEER_DISKS_INTERVAL).await;
        }
    }

    /// While this node's disk is full, transfers each group it leads to a healthy voter with free space, so
    /// that writes are accepted again. Skips groups in which most voters' disks are full, since a transfer
    /// would not help. After `DISK_FULL_TRANSFERS_MAX` failures it stops trying for a group, until another node
    /// has led it or this disk has had free space again.
    pub(crate) async fn transfer_leaders_if_disk_full(self: &Arc<Self>) {
        let disk = &self.storage.disk;
        let full = disk.state().full.is_some();
        let led: Vec<_> =
            self.storage.replicas.all().into_iter().filter(|group| full && group.leads()).collect();
        disk.keep_attempts(&led);
        let due: Vec<_> = led.into_iter().filter(|group| disk.may_attempt(group.id())).collect();
        if due.is_empty() {
            return;
        }
        let nodes = self.nodes_with_free_space().await;
        join_all(due.iter().map(|group| self.transfer_to_one_of(group, &nodes))).await;
    }

    async fn transfer_to_one_of(&self, group: &Arc<Group>, nodes: &BTreeSet<NodeId>) {
        if !self.requests.others_have_free_space(group) {
            return;
        }
        let Some(transferee) = group.best_transferee(nodes) else { return };
        self.storage.disk.count_attempt(group.id());
        match group.transfer_to(transferee, Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT).await {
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

    /// Returns the other nodes that are reachable, are not shutting down and have free disk space.
    pub(crate) async fn nodes_with_free_space(self: &Arc<Self>) -> BTreeSet<NodeId> {
        let Some(metadata) = self.metadata() else { return BTreeSet::new() };
        let others = metadata.nodes.keys().copied().filter(|&node| node != self.id);
        let requests = others.map(async |node| {
            let view: Result<NodeView> = self.call_node(node, &AdminRequest::Node, VIEW_TIMEOUT).await;
            view.is_ok_and(|view| view.disk_full.is_none() && view.state == "active").then_some(node)
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Rejects a leadership transfer to a node whose disk is full.
    pub(crate) async fn check_transferee(self: &Arc<Self>, group: GroupId, transferee: NodeId) -> Result<()> {
        let view: Result<NodeView> = self.call_node(transferee, &AdminRequest::Node, VIEW_TIMEOUT).await;
        match view.ok().and_then(|view| view.disk_full) {
            // The meta group accepts writes even if its leader's disk is full.
            Some(why) if group != META_GROUP => {
                let detail = format!("the disk of node {transferee} is full: {why}");
                Err(Error::not_applied(ErrorKind::DiskFull, detail).group(group))
            }
            _ => Ok(()),
        }
    }
}
