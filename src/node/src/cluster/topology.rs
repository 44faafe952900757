//! The topology shown to cluster-aware clients: which node leads which slots.
//!
//! It is built from local knowledge and may be slightly stale. A node that no longer leads redirects the
//! client.

use std::collections::BTreeMap;

use quorate_base::slot::Slot;
use quorate_base::{GroupId, NodeId};
use quorate_common::api_types::MemberSpec;
use quorate_common::error::{Error, Result};
use quorate_net::transport::PeerState;
use quorate_util::clock;

use crate::Cluster;
use crate::metadata::ClusterMetadata;

/// The nodes of the cluster, and the slots that they serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The epoch of the slot table.
    pub epoch: u64,
    /// The id of this node.
    pub me: NodeId,
    /// Every node of the cluster.
    pub nodes: BTreeMap<NodeId, MemberSpec>,
    /// Every slot that belongs to a group, in order.
    pub slots: Vec<ServedSlots>,
    /// The health of the other nodes, as this node sees it.
    pub health: BTreeMap<NodeId, PeerHealth>,
}

/// The health of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerHealth {
    /// The state of the node.
    pub state: PeerState,
    /// When this node last received anything from the peer, as Unix time in ms, or 0 if never.
    pub contact_ms: u64,
}

/// A range of slots that belong to one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedSlots {
    /// The first slot.
    pub from: Slot,
    /// The last slot, inclusive.
    pub to: Slot,
    /// The group of these slots.
    pub group: GroupId,
    /// The group's leader, if it is known and responsive.
    pub leader: Option<NodeId>,
    /// The node that clients should contact: the leader, or else a voter that appears alive and will queue
    /// requests until there is a leader. `None` if there are no voters.
    pub contact: Option<NodeId>,
    /// The voters of the group except the leader.
    pub replicas: Vec<NodeId>,
}

impl Cluster {
    /// Returns what this node knows about the cluster. Fails with `not-ready` outside a cluster.
    pub(crate) fn topology(&self) -> Result<Topology> {
        let metadata = self.requests.require_metadata().map_err(Error::without_outcome)?;
        let groups: BTreeMap<GroupId, (Option<NodeId>, Vec<NodeId>)> = metadata
            .groups
            .keys()
            .map(|&group| (group, self.leader_and_replicas(&metadata, group)))
            .collect();
        let range = |range: &quorate_common::api_types::SlotRange| {
            let (leader, replicas) = groups.get(&range.group).cloned().unwrap_or_default();
            let contact = leader.or_else(|| self.fallback_contact(&replicas));
            ServedSlots { from: range.first, to: range.last, group: range.group, leader, contact, replicas }
        };
        let slots = metadata.slots.iter().map(range).collect();
        let nodes = metadata.nodes.iter().map(|(&id, member)| (id, member.spec(id))).collect();
        let others = metadata.nodes.keys().filter(|&&node| node != self.id);
        let health = others.filter_map(|&node| Some((node, self.health_of(node)?))).collect();
        Ok(Topology { epoch: metadata.epoch, me: self.id, nodes, slots, health })
    }

    fn health_of(&self, node: NodeId) -> Option<PeerHealth> {
        let ago = self.transport.last_contact(node);
        let contact_ms = ago.map_or(0, |ago| clock::wall_ms().saturating_sub(ago.as_millis() as u64));
        Some(PeerHealth { state: self.transport.health(node)?.state, contact_ms })
    }

    /// Returns the voter to contact while there is no leader: this node if it is a voter, or else one that
    /// appears alive.
    fn fallback_contact(&self, voters: &[NodeId]) -> Option<NodeId> {
        let living = || voters.iter().find(|&&node| !self.requests.is_unresponsive(node));
        voters.iter().find(|&&node| node == self.id).or_else(living).or(voters.first()).copied()
    }

    /// Returns a group's leader and its other voters, from the local replica if there is one, or else from
    /// the leader cache and the metadata.
    fn leader_and_replicas(
        &self,
        metadata: &ClusterMetadata,
        group: GroupId,
    ) -> (Option<NodeId>, Vec<NodeId>) {
        let own = self.storage.replicas.get(group).map(|replica| replica.summary());
        let leader = own.as_ref().and_then(|own| own.leader).or_else(|| self.requests.living_leader(group));
        if own.is_none() {
            self.requests.request_leader_refresh();
        }
        let placed = || metadata.groups.get(&group).into_iter().flatten().copied().collect();
        let voters: Vec<NodeId> =
            own.map(|own| own.voters).filter(|voters| !voters.is_empty()).unwrap_or_else(placed);
        let known = |node: &NodeId| metadata.nodes.contains_key(node);
        let replicas = voters.into_iter().filter(|node| Some(*node) != leader && known(node)).collect();
        (leader.filter(known), replicas)
    }
}
