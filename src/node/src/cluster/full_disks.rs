//! Handles full disks in the cluster. A leader asks the voters whether their disks are full, and how much memory they
//! have. If its own disk
//! is full, it hands its groups to a voter with room.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_base::{GroupId, NodeId};
use tokio::time::Instant;

use super::{Cluster, META_GROUP};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_group::Group;
use quorate_common::limits::{HAND_OVER_TIMEOUT, PEER_DISKS_INTERVAL, VIEW_TIMEOUT};
use crate::rpc::Ask;
use quorate_common::api_types::NodeView;

impl Cluster {
    /// Asks the voters of the groups that this node leads about their disks and memory, for ever.
    pub(crate) async fn watch_peer_disks(self: Arc<Self>) {
        loop {
            let led = self.storage.data_groups().filter(|group| group.leads());
            let mut voters: BTreeSet<NodeId> = led.flat_map(|group| group.voters()).collect();
            voters.remove(&self.id);
            let asked = voters.into_iter().map(async |node| {
                let view: Result<NodeView> = self.ask(node, &Ask::Node, PEER_DISKS_INTERVAL).await;
                view.ok()
            });
            let seen: Vec<NodeView> = join_all(asked).await.into_iter().flatten().collect();
            let full = seen.iter().filter(|view| view.disk_full.is_some()).map(|view| view.id);
            self.requests.full_peers.learn(full.collect());
            let known = seen.iter().filter_map(|view| Some((view.id, view.memory_bytes_max?)));
            self.requests.memory_max.lock().extend(known);
            tokio::time::sleep(PEER_DISKS_INTERVAL).await;
        }
    }

    /// Hands over all groups that this node leads while its disk is full, so that the cluster takes writes
    /// again. Each goes to a healthy voter whose disk is not full. This is not done where the disks of most
    /// voters are full, because it would not help. After `DISK_HAND_OVERS_MAX` failed attempts a group stays
    /// here, until another node has led it or this disk has had room in between.
    pub(crate) async fn flee_full_disk(self: &Arc<Self>) {
        let disk = &self.storage.disk;
        let full = disk.state().full.is_some();
        let led: Vec<_> =
            self.storage.replicas.all().into_iter().filter(|group| full && group.leads()).collect();
        disk.keep_attempts(&led);
        let due: Vec<_> = led.into_iter().filter(|group| disk.may_attempt(group.id())).collect();
        if due.is_empty() {
            return;
        }
        let nodes = self.nodes_with_room().await;
        join_all(due.iter().map(|group| self.hand_to_one_of(group, &nodes))).await;
    }

    async fn hand_to_one_of(&self, group: &Arc<Group>, nodes: &BTreeSet<NodeId>) {
        if !self.requests.others_have_room(group) {
            return;
        }
        let Some(heir) = group.best_heir(nodes) else { return };
        self.storage.disk.count_attempt(group.id());
        match group.transfer_to(heir, Instant::now() + HAND_OVER_TIMEOUT).await {
            Ok(()) => tracing::info!(group = group.id(), heir, "leadership left this node: its disk is full"),
            Err(error) => tracing::info!(group = group.id(), heir, %error, "leadership not handed over"),
        }
    }

    /// Returns the other nodes that answer, are not about to stop, and whose disk is not full.
    pub(crate) async fn nodes_with_room(self: &Arc<Self>) -> BTreeSet<NodeId> {
        let Some(doc) = self.doc() else { return BTreeSet::new() };
        let others = doc.nodes.keys().copied().filter(|&node| node != self.id);
        let asked = others.map(async |node| {
            let view: Result<NodeView> = self.ask(node, &Ask::Node, VIEW_TIMEOUT).await;
            view.is_ok_and(|view| view.disk_full.is_none() && view.state == "active").then_some(node)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Refuses to hand a group to a node that would refuse its writes.
    pub(crate) async fn check_heir(self: &Arc<Self>, group: GroupId, heir: NodeId) -> Result<()> {
        let view: Result<NodeView> = self.ask(heir, &Ask::Node, VIEW_TIMEOUT).await;
        match view.ok().and_then(|view| view.disk_full) {
            // The meta group takes writes even if the disk of its leader is full.
            Some(why) if group != META_GROUP => {
                let detail = format!("the disk of node {heir} is full: {why}");
                Err(Error::not_applied(ErrorKind::DiskFull, detail).group(group))
            }
            _ => Ok(()),
        }
    }
}
