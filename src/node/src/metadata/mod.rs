//! The cluster's own state: one JSON document under one key of the meta group, changed by compare-and-set.
//!
//! This module has only data and pure functions. The document is an entry of an ordinary group, so it has the
//! same log, snapshots and reads as any key. Because it is a single document, every change is atomic.

pub(crate) mod store;
mod namespaces;
mod scripts;
pub(crate) mod tokens;

use std::collections::{BTreeMap, BTreeSet};

use quorate_state::command::AssignSlots;
use quorate_base::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use quorate_base::limits::GROUPS_MAX;
use quorate_state::map::{LifetimeTable, SlotSet};
use quorate_base::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::backup::repository::BackupSchedule;
use quorate_common::limits::{META_VOTERS_MAX, OPERATIONS_KEPT_MAX};
use quorate_common::namespace::{Eviction, NamespaceSettings, Replication};
use crate::ring::SlotTable;
use quorate_common::api_types::{MemberSpec, Operation, OperationState, SlotRange};

/// The operations that move slots. There is one at a time.
pub(crate) const MOVE_SLOTS: [&str; 3] = ["move-slots", "add-groups", "remove-group"];

/// Group 0, which holds the document.
pub(crate) const META_GROUP: GroupId = 0;

/// The agreement of the founders of a cluster. Each of them derives the same first state from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Founding {
    pub(crate) cluster_id: String,
    /// The node to which all founders gave their promise.
    pub(crate) coordinator: NodeId,
    pub(crate) founders: BTreeMap<NodeId, Member>,
    pub(crate) groups: u32,
    pub(crate) replication: usize,
    pub(crate) rebalances: bool,
}

/// One node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) http: String,
    pub(crate) peer: String,
    pub(crate) zone: String,
    /// The address for the Redis protocol. `None` if the node has none, or was admitted and never started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resp: Option<String>,
    /// The address at which the node acts as a node of a Redis Cluster. `None` in the same cases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resp_cluster: Option<String>,
    /// The id of the node's disk, or `None` if the node was admitted and never started. A node that comes
    /// back with another disk has lost its votes and acknowledged entries, and is refused.
    pub(crate) store: Option<String>,
}

/// The cluster's document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterDoc {
    pub(crate) cluster_id: String,
    /// The epoch of the slot table.
    pub(crate) epoch: u64,
    pub(crate) nodes: BTreeMap<NodeId, Member>,
    /// The ids of removed nodes. They are never used again.
    pub(crate) removed: BTreeSet<NodeId>,
    /// The nodes that are being emptied.
    pub(crate) drained: BTreeSet<NodeId>,
    /// The data groups and the nodes that hold them. The groups decide that, and their leaders note it here.
    pub(crate) groups: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// The number of replicas that each group should have.
    pub(crate) replication: usize,
    /// Whether replicas and leaderships move by themselves.
    pub(crate) rebalances: bool,
    /// Whether slots do not move by themselves, because somebody cancelled the last move. It would begin again at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) slots_stay: bool,
    pub(crate) slots: Vec<SlotRange>,
    /// The epoch of each group when its slots were last noted here. A new group has none.
    #[serde(default)]
    pub(crate) slot_epochs: BTreeMap<GroupId, u64>,
    /// The groups that were removed. Their numbers are never used again.
    #[serde(default)]
    pub(crate) removed_groups: BTreeSet<GroupId>,
    /// Whether the groups have to agree on their slots, because a majority of the nodes was lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_lost_quorum: bool,
    pub(crate) namespaces: BTreeMap<String, NamespaceId>,
    /// The settings of the namespaces that have any.
    #[serde(default)]
    pub(crate) settings: BTreeMap<NamespaceId, NamespaceSettings>,
    /// The number of named namespaces that were made. Their numbers are never used again.
    #[serde(default)]
    pub(crate) namespaces_made: u16,
    /// When backups are taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backups: Option<BackupSchedule>,
    /// The operations, newest first.
    pub(crate) operations: Vec<Operation>,
}

impl Member {
    /// Returns the member for a node that describes itself with `spec`, and whose disk has the id `store`.
    pub(crate) fn new(spec: MemberSpec, store: Option<String>) -> Self {
        let MemberSpec { id: _, http, peer, zone, resp, resp_cluster } = spec;
        Self { http, peer, zone, resp, resp_cluster, store }
    }

    /// Returns how the node describes itself.
    pub(crate) fn spec(&self, id: NodeId) -> MemberSpec {
        let Self { http, peer, zone, resp, resp_cluster, .. } = self.clone();
        MemberSpec { id, http, peer, zone, resp, resp_cluster }
    }
}

impl Founding {
    /// Returns the first voters of every group, including the meta group. The voter that should lead a group
    /// comes first.
    pub(crate) fn placement(&self) -> BTreeMap<GroupId, Vec<NodeId>> {
        let nodes: Vec<NodeId> = self.founders.keys().copied().collect();
        let data = (1..=self.groups).map(|group| {
            let first = (group as usize - 1) % nodes.len();
            let replicas = nodes.iter().cycle().skip(first).take(self.replication.min(nodes.len()));
            (group, replicas.copied().collect())
        });
        let meta = nodes.iter().copied().take(META_VOTERS_MAX).collect();
        data.chain([(META_GROUP, meta)]).collect()
    }

    /// Returns the first document of the cluster.
    pub(crate) fn document(&self) -> ClusterDoc {
        let placement = self.placement();
        let data = placement.iter().filter(|(group, _)| **group != META_GROUP);
        let of_a_cache = NamespaceSettings { eviction: Some(Eviction::S3Fifo), ..Default::default() };
        let slots = SlotTable::default().shared_among(&(1..=self.groups).collect());
        ClusterDoc {
            cluster_id: self.cluster_id.clone(),
            epoch: 1,
            nodes: self.founders.clone(),
            removed: BTreeSet::new(),
            drained: BTreeSet::new(),
            groups: data.map(|(&group, nodes)| (group, nodes.iter().copied().collect())).collect(),
            replication: self.replication,
            rebalances: self.rebalances,
            slots_stay: false,
            slots: slots.ranges().to_vec(),
            slot_epochs: (1..=self.groups).map(|group| (group, 1)).collect(),
            removed_groups: BTreeSet::new(),
            has_lost_quorum: false,
            namespaces: BTreeMap::from([("default".to_owned(), DEFAULT_NAMESPACE)]),
            settings: BTreeMap::from([(DEFAULT_NAMESPACE, of_a_cache)]),
            namespaces_made: 0,
            backups: None,
            operations: Vec::new(),
        }
    }
}

/// The reason why a node is not admitted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// The id belongs to another disk.
    #[error(
        "node id {0} is known here with another disk: a wiped node has forgotten its votes, so it must come \
         back under an id that was never used (remove the old one with `quorate member remove {0}`)"
    )]
    OtherDisk(NodeId),
    /// The id left the cluster.
    #[error("node id {0} was removed from this cluster; ids are never used again, so choose a new one")]
    Removed(NodeId),
    /// The cluster is full.
    #[error("the cluster has as many nodes as it may have")]
    Full,
}

impl ClusterDoc {
    /// Returns the number of a namespace. The first [`NUMBERED_NAMESPACES`] also go by their number.
    pub(crate) fn namespace(&self, name: &str) -> Option<NamespaceId> {
        let number = name.parse().ok().filter(|number: &NamespaceId| number.to_string() == name);
        let numbered = number.filter(|number| *number < NUMBERED_NAMESPACES);
        numbered.or_else(|| self.namespaces.get(name).copied())
    }

    /// Returns how keys of a namespace are chosen that make room. A namespace that does not say so is like the default one.
    pub(crate) fn eviction_of(&self, namespace: NamespaceId) -> Eviction {
        self.setting_of(namespace, |settings| settings.eviction).unwrap_or_default()
    }

    /// Returns when writes to a namespace are acknowledged. No namespace inherits that: each has to ask for less.
    pub(crate) fn replication_of(&self, namespace: NamespaceId) -> Replication {
        self.settings.get(&namespace).and_then(|settings| settings.replication).unwrap_or_default()
    }

    /// Returns whether writes to any namespace are acknowledged before their sync.
    pub(crate) fn defers_syncs(&self) -> bool {
        self.settings.keys().any(|namespace| self.replication_of(*namespace) != Replication::Sync)
    }

    /// Returns a setting of a namespace, or that of the default one if it has none of its own.
    pub(crate) fn setting_of<'a, T>(
        &'a self,
        namespace: NamespaceId,
        setting: impl Fn(&'a NamespaceSettings) -> Option<T>,
    ) -> Option<T> {
        let own = |namespace| self.settings.get(&namespace).and_then(&setting);
        own(namespace).or_else(|| own(DEFAULT_NAMESPACE))
    }

    /// Returns how long the keys of each namespace live that says anything about that.
    pub(crate) fn lifetimes(&self) -> LifetimeTable {
        let own = |(id, settings): (&NamespaceId, &NamespaceSettings)| Some((*id, settings.lifetimes()?));
        self.settings.iter().filter_map(own).collect()
    }

    /// Returns the most operations a second through a node, for each namespace that has a bound on them.
    pub(crate) fn rates(&self) -> impl Iterator<Item = (NamespaceId, u64)> {
        self.settings.iter().filter_map(|(id, settings)| Some((*id, settings.operations_per_second?)))
    }

    /// Checks whether a node may enter the cluster, or come back to it, with this disk.
    pub(crate) fn admits(&self, node: NodeId, store: Option<&str>) -> Result<(), Refusal> {
        if self.removed.contains(&node) {
            return Err(Refusal::Removed(node));
        }
        match self.nodes.get(&node).map(|member| (member.store.as_deref(), store)) {
            None if self.nodes.len() >= quorate_common::limits::NODES_MAX => Err(Refusal::Full),
            Some((Some(known), Some(store))) if known != store => Err(Refusal::OtherDisk(node)),
            _ => Ok(()),
        }
    }

    /// Admits a node, or takes over its new addresses.
    pub(crate) fn admit(&mut self, spec: &MemberSpec, store: Option<String>) -> Result<(), Refusal> {
        self.admits(spec.id, store.as_deref())?;
        let known = self.nodes.get(&spec.id).and_then(|member| member.store.clone());
        self.nodes.insert(spec.id, Member::new(spec.clone(), store.or(known)));
        Ok(())
    }

    /// Removes a node for ever. Returns `false`, and changes nothing, while the node is being added to a group: it would
    /// stay in that group.
    pub(crate) fn expel(&mut self, node: NodeId) -> bool {
        let is_added = self.runs(&["add-voter", "add-learner"], node);
        if !is_added {
            self.nodes.remove(&node);
            self.drained.remove(&node);
            self.removed.insert(node);
        }
        !is_added
    }

    /// Returns whether a group may get a replica on a node: the node is a member, and nobody is removing it.
    pub(crate) fn may_join_groups(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node) && !self.runs(&["remove-member"], node)
    }

    /// Returns whether an operation of one of these kinds is under way for a node.
    fn runs(&self, kinds: &[&str], node: NodeId) -> bool {
        self.running()
            .any(|operation| operation.node == Some(node) && kinds.contains(&operation.kind.as_str()))
    }

    /// Returns the operations that are under way.
    pub(crate) fn running(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|operation| operation.state == OperationState::Running)
    }

    /// Returns the slot table.
    pub(crate) fn table(&self) -> SlotTable {
        SlotTable::from_ranges(self.slots.iter().copied()).unwrap_or_default()
    }

    /// Notes that slots went from one group to another, which have these epochs since then. Returns `false`, and changes
    /// nothing, if something newer is known of one of them.
    pub(crate) fn note_moved(&mut self, groups: [GroupId; 2], epochs: [u64; 2], slots: &SlotSet) -> bool {
        let is_new =
            |(group, epoch): (GroupId, u64)| self.slot_epochs.get(&group).is_none_or(|known| *known <= epoch);
        let are_new = groups.into_iter().zip(epochs).all(is_new);
        if are_new {
            self.slot_epochs.extend(groups.into_iter().zip(epochs));
            self.set_owner(groups[1], slots);
        }
        are_new
    }

    /// Notes which slots a group owned when it was asked just now. Returns whether that is new.
    pub(crate) fn note_owned(&mut self, group: GroupId, epoch: u64, slots: &SlotSet) -> bool {
        if epoch == AssignSlots::LAST {
            self.forget_group(group);
            return true;
        }
        let is_known = self.slot_epochs.get(&group).is_some_and(|known| *known >= epoch);
        if is_known && slots.without(&self.table().slots_of(group)).is_empty() {
            return false;
        }
        self.slot_epochs.insert(group, epoch);
        self.set_owner(group, slots);
        true
    }

    /// Takes out a group that gets no slots any more.
    pub(crate) fn forget_group(&mut self, group: GroupId) {
        self.groups.remove(&group);
        self.slot_epochs.remove(&group);
        self.removed_groups.insert(group);
    }

    /// Returns the groups that may have slots. One that was added and has too few replicas does not get any yet.
    pub(crate) fn groups_with_slots(&self) -> BTreeSet<GroupId> {
        let nodes = self.nodes.keys().filter(|node| !self.drained.contains(node)).count();
        let (table, replicas) = (self.table(), self.replication.min(nodes));
        let may_have = |(group, nodes): &(&GroupId, &BTreeSet<_>)| {
            nodes.len() >= replicas || !table.slots_of(**group).is_empty()
        };
        self.groups.iter().filter(may_have).map(|(group, _)| *group).collect()
    }

    fn set_owner(&mut self, group: GroupId, slots: &SlotSet) {
        let table = self.table().with(slots, group);
        if table.ranges() != self.slots {
            self.slots = table.ranges().to_vec();
            self.epoch += 1;
        }
    }

    /// Adds a group that begins on this node. Returns its number, or `None` if there are as many as there may be.
    pub(crate) fn add_group(&mut self, node: NodeId) -> Option<GroupId> {
        let group = self.groups.keys().chain(&self.removed_groups).max().map_or(1, |last| last + 1);
        let has_room = group < GROUPS_MAX;
        has_room.then(|| self.groups.insert(group, BTreeSet::from([node])));
        has_room.then_some(group)
    }

    /// Records an operation that moves slots. Returns `false`, and does not, while another one does.
    pub(crate) fn begin_moving(&mut self, operation: &Operation) -> bool {
        let is_free = !self.running().any(|known| MOVE_SLOTS.contains(&&*known.kind));
        if is_free {
            // What a person begins takes the place of what was cancelled.
            self.slots_stay &= operation.reason.is_some();
            self.record(operation.clone());
        }
        is_free
    }

    /// Makes this node the only one, under a new cluster id. It holds these groups. The others are replaced by new ones, without
    /// their keys. Returns them.
    pub(crate) fn leave_alone(
        &mut self,
        node: NodeId,
        cluster_id: &str,
        held: &BTreeSet<GroupId>,
    ) -> Vec<GroupId> {
        cluster_id.clone_into(&mut self.cluster_id);
        self.has_lost_quorum = true;
        self.removed.extend(self.nodes.keys().copied().filter(|other| *other != node));
        self.nodes.retain(|other, _| *other == node);
        self.drained.clear();
        for operation in self.operations.iter_mut().filter(|known| known.state == OperationState::Running) {
            operation.state = OperationState::Failed;
        }
        let lost: Vec<GroupId> = self.groups.keys().copied().filter(|group| !held.contains(group)).collect();
        for group in &lost {
            let slots = self.table().slots_of(*group);
            self.forget_group(*group);
            if let Some(new) = self.add_group(node) {
                self.set_owner(new, &slots);
            }
        }
        self.groups.values_mut().for_each(|nodes| *nodes = BTreeSet::from([node]));
        // The replicas here may be older than what was noted.
        self.slot_epochs.values_mut().for_each(|epoch| *epoch = 0);
        lost
    }

    /// Returns whether an operation is under way. Nobody may have ended it.
    pub(crate) fn is_running(&self, id: &str) -> bool {
        self.running().any(|known| known.id == id)
    }

    /// Returns the group that owns a slot.
    pub(crate) fn group_of(&self, slot: u16) -> Option<GroupId> {
        let at = self.slots.partition_point(|range| range.last < slot);
        self.slots.get(at).filter(|range| range.first <= slot).map(|range| range.group)
    }

    /// Replaces the older state of an operation, or adds a new operation in front of the others. The oldest one that has
    /// ended makes room.
    pub(crate) fn record(&mut self, operation: Operation) {
        match self.operations.iter_mut().find(|known| known.id == operation.id) {
            Some(known) => *known = operation,
            None => self.operations.insert(0, operation),
        }
        if self.operations.len() > OPERATIONS_KEPT_MAX {
            let ended =
                self.operations.iter().skip(1).rposition(|known| known.state != OperationState::Running);
            self.operations.remove(ended.map_or(OPERATIONS_KEPT_MAX, |at| at + 1));
        }
    }

    /// Marks abandoned operations as failed. Returns whether any of them was still running.
    pub(crate) fn fail_abandoned(&mut self, ids: &[String]) -> bool {
        let abandoned = |operation: &&mut Operation| {
            operation.state == OperationState::Running && ids.contains(&operation.id)
        };
        let mut any = false;
        for operation in self.operations.iter_mut().filter(abandoned) {
            operation.state = OperationState::Failed;
            "interrupted: the node that ran it stopped; ask again to complete it"
                .clone_into(&mut operation.detail);
            any = true;
        }
        any
    }
}

#[cfg(test)]
pub(super) mod tests {
    use crate::cluster::operations::new_operation;
    use super::*;

    pub(crate) fn founding(nodes: u64, groups: u32) -> Founding {
        let member = |id: u64| {
            let address = format!("127.0.0.1:{}", 7000 + id);
            Member {
                http: address.clone(),
                peer: address,
                zone: String::new(),
                resp: None,
                resp_cluster: None,
                store: Some(format!("disk-{id}")),
            }
        };
        Founding {
            cluster_id: "c".into(),
            coordinator: 1,
            founders: (1..=nodes).map(|id| (id, member(id))).collect(),
            groups,
            replication: 3,
            rebalances: true,
        }
    }

    fn spec(id: NodeId) -> MemberSpec {
        MemberSpec {
            id,
            http: "h".into(),
            peer: "p".into(),
            zone: String::new(),
            resp: None,
            resp_cluster: None,
        }
    }

    #[test]
    fn a_node_that_leaves_gets_no_replica_and_one_that_gets_one_does_not_leave_yet() {
        let mut doc = founding(3, 1).document();
        let mut removal = new_operation(1, "remove-member", None, Some(2));
        doc.record(removal.clone());
        assert!(!doc.may_join_groups(2) && doc.may_join_groups(3) && !doc.may_join_groups(9));
        let mut addition = new_operation(1, "add-voter", Some(1), Some(2));
        doc.record(addition.clone());
        assert!(!doc.expel(2) && doc.nodes.contains_key(&2));
        addition.state = OperationState::Done;
        doc.record(addition);
        assert!(doc.expel(2) && !doc.may_join_groups(2));
        removal.state = OperationState::Failed;
        doc.record(removal);
        assert!(doc.removed.contains(&2) && !doc.may_join_groups(2));
    }

    #[test]
    fn first_leaders_are_spread_and_every_group_is_replicated() {
        let placement = founding(3, 3).placement();
        let first: Vec<NodeId> = (1..=3).map(|group| placement[&group][0]).collect();
        assert_eq!(first, [1, 2, 3]);
        assert!(placement.values().all(|replicas| replicas.len() == 3));
        assert_eq!(founding(2, 2).placement()[&2], [2, 1]);
    }

    #[test]
    fn every_slot_has_a_group() {
        let doc = founding(3, 8).document();
        assert!((0..quorate_base::slot::SLOTS).all(|slot| doc.group_of(slot).is_some_and(|group| group <= 8)));
    }

    #[test]
    fn an_operation_is_given_up_once() {
        let mut doc = founding(3, 3).document();
        let running = crate::cluster::operations::new_operation(1, "add-voter", Some(1), Some(2));
        doc.record(running.clone());
        assert!(!doc.fail_abandoned(&["another".into()]), "nothing was changed");
        assert!(doc.fail_abandoned(std::slice::from_ref(&running.id)));
        assert_eq!(doc.operations[0].state, OperationState::Failed);
        assert!(!doc.fail_abandoned(&[running.id]), "it had failed already");
    }

    #[test]
    fn a_long_operation_is_remembered_however_many_end_beside_it() {
        let mut doc = founding(3, 3).document();
        let long = new_operation(1, "move-slots", None, None);
        doc.record(long.clone());
        for _ in 0..2 * OPERATIONS_KEPT_MAX {
            doc.record(Operation {
                state: OperationState::Done,
                ..new_operation(1, "add-voter", Some(1), Some(2))
            });
        }
        assert!(doc.is_running(&long.id) && doc.operations.len() == OPERATIONS_KEPT_MAX);
    }

    #[test]
    fn a_wiped_or_removed_id_does_not_come_back() {
        let mut doc = founding(3, 3).document();
        assert_eq!(doc.admits(2, Some("disk-2")), Ok(()));
        assert_eq!(doc.admits(2, Some("fresh")), Err(Refusal::OtherDisk(2)));
        doc.expel(2);
        assert_eq!(doc.admit(&spec(2), Some("disk-2".into())), Err(Refusal::Removed(2)));
        assert_eq!(doc.admit(&spec(4), Some("fresh".into())), Ok(()));
    }

    #[test]
    fn a_node_admitted_in_advance_is_bound_to_the_first_disk_it_comes_with() {
        let mut doc = founding(3, 3).document();
        doc.admit(&spec(4), None).unwrap();
        doc.admit(&spec(4), Some("a".into())).unwrap();
        doc.admit(&spec(4), None).unwrap();
        assert_eq!(doc.admit(&spec(4), Some("b".into())), Err(Refusal::OtherDisk(4)));
    }
}
