//! The cluster as it is shown to clients that route their requests themselves: which node leads which slots.
//!
//! All of this is what the node knows without asking others. It may be outdated by moments. If a client then
//! asks a node that no longer leads, that node says so.

use std::collections::BTreeMap;

use quorate_base::slot::Slot;
use quorate_base::{GroupId, NodeId};

use crate::metadata::ClusterDoc;
use quorate_util::clock;
use quorate_common::error::{Error, Result};
use crate::Cluster;
use quorate_net::transport::PeerState;
use quorate_common::api_types::MemberSpec;

/// The nodes of the cluster, and the slots that they serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// The epoch of the slot table.
    pub epoch: u64,
    /// The node that has this view.
    pub me: NodeId,
    /// Every node of the cluster.
    pub nodes: BTreeMap<NodeId, MemberSpec>,
    /// Every slot that belongs to a group, in order.
    pub slots: Vec<ServedSlots>,
    /// The health of the other nodes, as this node sees it.
    pub signs: BTreeMap<NodeId, Sign>,
}

/// The health of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sign {
    /// The state of the node.
    pub state: PeerState,
    /// The time at which anything was last received from the node, in ms since 1970, or 0 if nothing was yet.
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
    /// The leader of the group, if this node knows one that is not silent.
    pub leader: Option<NodeId>,
    /// The node that clients are to ask: the leader or, if there is none, a voter that seems to be alive.
    /// That voter holds requests until there is a leader. `None` if there is no voter.
    pub contact: Option<NodeId>,
    /// The voters of the group except the leader.
    pub replicas: Vec<NodeId>,
}

impl Cluster {
    /// Returns what this node knows about the cluster. Fails with `not-ready` outside a cluster.
    pub(crate) fn topology(&self) -> Result<Topology> {
        let doc = self.requests.member_doc().map_err(Error::without_outcome)?;
        let groups: BTreeMap<GroupId, (Option<NodeId>, Vec<NodeId>)> =
            doc.groups.keys().map(|&group| (group, self.leader_and_replicas(&doc, group))).collect();
        let range = |range: &quorate_common::api_types::SlotRange| {
            let (leader, replicas) = groups.get(&range.group).cloned().unwrap_or_default();
            let contact = leader.or_else(|| self.stand_in(&replicas));
            ServedSlots { from: range.first, to: range.last, group: range.group, leader, contact, replicas }
        };
        let slots = doc.slots.iter().map(range).collect();
        let nodes = doc.nodes.iter().map(|(&id, member)| (id, member.spec(id))).collect();
        let others = doc.nodes.keys().filter(|&&node| node != self.id);
        let signs = others.filter_map(|&node| Some((node, self.sign_of(node)?))).collect();
        Ok(Topology { epoch: doc.epoch, me: self.id, nodes, slots, signs })
    }

    fn sign_of(&self, node: NodeId) -> Option<Sign> {
        let ago = self.transport.last_contact(node);
        let contact_ms = ago.map_or(0, |ago| clock::wall_ms().saturating_sub(ago.as_millis() as u64));
        Some(Sign { state: self.transport.health(node)?.state, contact_ms })
    }

    /// Returns the voter to ask while there is no leader: this node if it is one, or else another that seems
    /// to be alive.
    fn stand_in(&self, voters: &[NodeId]) -> Option<NodeId> {
        let living = || voters.iter().find(|&&node| !self.requests.is_quiet(node));
        voters.iter().find(|&&node| node == self.id).or_else(living).or(voters.first()).copied()
    }

    /// Returns the leader of a group and its other voters. This node's own replica knows them, if there is
    /// one. Otherwise the leader is the one that this node last learnt of, and the voters are those in the
    /// document.
    fn leader_and_replicas(&self, doc: &ClusterDoc, group: GroupId) -> (Option<NodeId>, Vec<NodeId>) {
        let own = self.storage.replicas.get(group).map(|replica| replica.summary());
        let leader = own.as_ref().and_then(|own| own.leader).or_else(|| self.requests.living_leader(group));
        if own.is_none() {
            self.requests.want_leaders();
        }
        let placed = || doc.groups.get(&group).into_iter().flatten().copied().collect();
        let voters: Vec<NodeId> =
            own.map(|own| own.voters).filter(|voters| !voters.is_empty()).unwrap_or_else(placed);
        let known = |node: &NodeId| doc.nodes.contains_key(node);
        let replicas = voters.into_iter().filter(|node| Some(*node) != leader && known(node)).collect();
        (leader.filter(known), replicas)
    }
}
