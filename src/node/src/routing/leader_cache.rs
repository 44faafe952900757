//! The leader cache. Leaders are learned from local replicas, from redirect hints, and by polling the other
//! nodes.
//!
//! Correctness does not depend on it: a node that is not the leader says so, and unresponsive nodes are
//! skipped.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use tokio::sync::Notify;

use super::Requests;

/// The cached leaders of groups that have no replica on this node.
#[derive(Debug, Default)]
pub(super) struct LeaderCache {
    all: Mutex<BTreeMap<GroupId, NodeId>>,
    refresh: Notify,
}

impl Requests {
    pub(crate) fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.all.lock().get(&group).copied()
    }

    pub(crate) fn cache_leader(&self, group: GroupId, leader: Option<NodeId>) {
        let mut all = self.leaders.all.lock();
        match leader {
            Some(leader) => drop(all.insert(group, leader)),
            None => drop(all.remove(&group)),
        }
    }

    pub(crate) fn living_leader(&self, group: GroupId) -> Option<NodeId> {
        self.known_leader(group).filter(|&leader| !self.is_unresponsive(leader))
    }

    /// Returns the probable leader: this node, the cached leader, or the one that the local replica follows.
    /// Unresponsive nodes are skipped, since the group may be about to elect another.
    pub(crate) fn presumed_leader(&self, group: GroupId) -> Option<NodeId> {
        let own = self.storage.replicas.get(group);
        if own.as_ref().is_some_and(|replica| replica.leads()) {
            return Some(self.id);
        }
        let followed = || own?.leader().filter(|&leader| leader != self.id && !self.is_unresponsive(leader));
        self.living_leader(group).or_else(followed)
    }

    /// Returns whether a node is down, or has been silent for so long that requests should wait instead of
    /// going to it.
    pub(crate) fn is_unresponsive(&self, node: NodeId) -> bool {
        self.transport.health(node).is_some_and(|health| health.is_quiet())
    }

    pub(crate) fn request_leader_refresh(&self) {
        self.leaders.refresh.notify_one();
    }

    pub(crate) async fn leader_refresh_requested(&self) {
        self.leaders.refresh.notified().await;
    }
}
