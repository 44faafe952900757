//! The leader cache. Leaders are learned from local replicas, from redirect hints, and from the other nodes'
//! reports.
//!
//! Correctness does not depend on it: a node that is not the leader says so, and unresponsive nodes are
//! skipped.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_api::error::Result;
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, NodeId};
use quorate_transport::peer::{CallError, Health, Lane, Service};
use tokio::sync::Notify;

use super::Router;

/// The cached leader of each group. For a group without a replica on this node, it is the only source.
#[derive(Debug, Default)]
pub(super) struct LeaderCache {
    all: RwLock<BTreeMap<GroupId, NodeId>>,
    /// Notified when a group may have a new leader.
    pub(super) changed: Notify,
}

impl Router {
    /// Returns the cached leader of a group.
    pub fn cached_leader(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.all.read().get(&group).copied()
    }

    /// Returns the leader of a key's group and its HTTP address, for redirects. Returns `None` if no leader
    /// is known, or the leader is unresponsive.
    pub(crate) fn leader_of(&self, key: &Key) -> Option<(NodeId, String)> {
        let group = self.group_of(key.slot()).ok()?;
        let own = self.storage.replicas.get(group).and_then(|replica| replica.status().leader());
        let leader = own.or_else(|| self.cached_leader(group))?;
        if self.is_unresponsive(leader) {
            return None;
        }
        let http = self.metadata()?.nodes.get(&leader)?.http.clone();
        Some((leader, http))
    }

    /// Sets or clears the cached leader of a group.
    pub fn cache_leader(&self, group: GroupId, leader: Option<NodeId>) {
        let mut all = self.leaders.all.write();
        match leader {
            Some(leader) => drop(all.insert(group, leader)),
            None => drop(all.remove(&group)),
        }
    }

    /// Clears the cached leader of a group if it is `node`, and not already its successor.
    pub(super) fn forget_leader(&self, group: GroupId, node: NodeId) {
        let mut all = self.leaders.all.write();
        if all.get(&group) == Some(&node) {
            all.remove(&group);
        }
    }

    /// Makes the slow requests check whether their groups have new leaders.
    pub fn check_waiting_requests(&self) {
        self.leaders.changed.notify_waiters();
    }

    /// Returns the cached leader of a group, unless it is unresponsive.
    pub fn cached_leader_if_responsive(&self, group: GroupId) -> Option<NodeId> {
        self.cached_leader(group).filter(|&leader| !self.is_unresponsive(leader))
    }

    /// Returns the probable leader: this node, the cached leader, or the one that the local replica follows.
    /// Unresponsive nodes are skipped, since the group may be about to elect another.
    pub(crate) fn presumed_leader(&self, group: GroupId) -> Option<NodeId> {
        let own = self.storage.replicas.get(group);
        if own.as_ref().is_some_and(|replica| replica.leads()) {
            return Some(self.id);
        }
        let followed =
            || own?.status().leader().filter(|&leader| leader != self.id && !self.is_unresponsive(leader));
        self.cached_leader_if_responsive(group).or_else(followed)
    }

    /// Returns whether a node is down, or has been silent for so long that requests should wait instead of
    /// going to it.
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.storage.transport.health(node).is_some_and(|health| health.is_quiet())
    }

    /// Returns whether the failure detector suspects a node, or knows it to be down. A silent node reaches
    /// this state later than that of [`Self::is_unresponsive`].
    pub(crate) fn has_failed(&self, node: NodeId) -> bool {
        self.storage.transport.health(node).is_some_and(|health| health.is_gone())
    }

    /// Waits until the failure detector suspects a node.
    pub(crate) async fn await_failure(&self, node: NodeId) {
        self.await_health(node, Health::is_gone).await;
    }

    /// Waits until a node, whose request has just arrived, is disconnected or has stopped responding.
    pub(crate) async fn await_disconnect(&self, node: NodeId) {
        let mut health = self.storage.transport.watch_health();

        // Only later changes of health count, because the request is newer than the present state.
        health.mark_unchanged();
        while health.changed().await.is_ok() {
            if self.is_unresponsive(node) || !self.storage.transport.reaches(node) {
                return;
            }
        }
    }

    /// Waits until the health of a node meets a condition, which is checked whenever its state changes.
    pub(crate) async fn await_health(&self, node: NodeId, is_met: fn(&Health) -> bool) {
        let mut changes = self.storage.transport.watch_health();
        while !self.storage.transport.health(node).as_ref().is_some_and(is_met) {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Calls a node, and stops waiting if it fails. The connections of a paused process stay open, so the
    /// call would otherwise last until its timeout.
    pub(crate) async fn call_unless_failed(
        &self,
        node: NodeId,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let transport = &self.storage.transport;
        let call = async {
            // A request to latch keys (to make other writes to them wait) or to wait at the leader uses an
            // ordered connection, so that the message that ends it cannot overtake it.
            if matches!(service, crate::rpc::LATCH | crate::rpc::LOCK_QUEUE | crate::rpc::BLOCKED_KEYS) {
                transport.call(node, Lane::Control, service, body, timeout).await
            } else {
                transport.call_unordered(node, service, body, timeout).await
            }
        };
        tokio::select! {
            biased;
            response = call => response,
            () = self.await_failure(node) => {
                Err(CallError::Lost("the node has stopped responding".into()))
            }
        }
    }
}
