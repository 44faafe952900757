//! The leaders of groups, as this node knows them. It learns them from its own replicas, from nodes that name
//! another leader, and by asking all others (`cluster::leaders`).
//!
//! Correctness does not depend on them. A node that is wrongly taken for the leader says so, and a silent
//! node is not asked.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_base::{GroupId, NodeId};
use tokio::sync::Notify;

use super::Requests;

/// The leaders of groups without a replica here.
#[derive(Debug, Default)]
pub(super) struct KnownLeaders {
    all: Mutex<BTreeMap<GroupId, NodeId>>,
    /// Wakes the task that asks the others.
    wanted: Notify,
}

impl Requests {
    pub(crate) fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.all.lock().get(&group).copied()
    }

    pub(crate) fn note_leader(&self, group: GroupId, leader: Option<NodeId>) {
        let mut all = self.leaders.all.lock();
        match leader {
            Some(leader) => drop(all.insert(group, leader)),
            None => drop(all.remove(&group)),
        }
    }

    /// Returns the known leader, unless it is silent.
    pub(crate) fn living_leader(&self, group: GroupId) -> Option<NodeId> {
        self.known_leader(group).filter(|&leader| !self.is_quiet(leader))
    }

    /// Returns the node to take for the leader: this node, the known leader, or the one that this node's replica follows. A
    /// silent node is none of them: it may never answer, and the group may elect another leader any moment.
    pub(crate) fn presumed_leader(&self, group: GroupId) -> Option<NodeId> {
        let own = self.storage.replicas.get(group);
        if own.as_ref().is_some_and(|replica| replica.leads()) {
            return Some(self.id);
        }
        let followed = || own?.leader().filter(|&leader| leader != self.id && !self.is_quiet(leader));
        self.living_leader(group).or_else(followed)
    }

    /// Returns whether a node is gone, or has been silent for so long that requests that can wait should not
    /// be sent to it.
    pub(crate) fn is_quiet(&self, node: NodeId) -> bool {
        self.transport.health(node).is_some_and(|health| health.is_quiet())
    }

    /// Makes this node ask the others soon which groups they lead.
    pub(crate) fn want_leaders(&self) {
        self.leaders.wanted.notify_one();
    }

    /// Waits for a call of [`Self::want_leaders`].
    pub(crate) async fn leaders_wanted(&self) {
        self.leaders.wanted.notified().await;
    }
}
