//! Cluster metadata: a JSON document stored under one key of the meta group and updated by compare-and-set.
//!
//! This module contains only data and functions without I/O. The metadata is an ordinary key, so it uses
//! the same log, snapshots and reads as any other. Keeping it in one key makes every change atomic.

pub mod backup_schedule;
pub(crate) mod local_copy;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::error::Result;
use quorate_api::health::GroupHealth;
use quorate_api::types::{
    ConsistencyView, GroupView, NodeSpec, Operation, OperationKind, OperationState, SlotRange,
};
use quorate_config::namespace::{
    EvictionPolicy, KeyspaceEventFlags, NamespaceCatalog, NamespaceSettings, ReplicationMode,
};
use quorate_config::online::Overrides;
use quorate_primitives::key::{DEFAULT_NAMESPACE, NUMBERED_NAMESPACES, NamespaceId};
use quorate_primitives::limits::GROUPS_MAX;
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, NodeId};
use quorate_runtime::clock::wall_ms;
use quorate_runtime::random;
use quorate_state::command::AssignSlots;
use quorate_state::map::{NamespaceEpochs, NamespaceTable, SlotSet, TtlPolicies};
use quorate_transport::peer::{Move, MoveId};
use serde::{Deserialize, Serialize};

use crate::limits::{META_VOTERS_MAX, OPERATIONS_KEPT_MAX};
use crate::metadata::backup_schedule::BackupSchedule;
use crate::slot_ring::SlotTable;

/// The kinds of operation that migrate slots. Only one may run at a time.
pub const SLOT_MIGRATION_KINDS: [OperationKind; 4] = [
    OperationKind::MoveSlots,
    OperationKind::AddGroups,
    OperationKind::RemoveGroup,
    OperationKind::MergeGroups,
];

const REPLICA_ADDITION_KINDS: [OperationKind; 2] = [OperationKind::AddVoter, OperationKind::AddLearner];

/// The group that stores the cluster metadata, and no keys of clients.
pub const META_GROUP: GroupId = 0;

/// The parameters that a cluster is bootstrapped with. Every initial node derives the same initial state
/// from them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapPlan {
    /// The random id of the new cluster.
    pub cluster_id: String,
    /// The node that made this plan.
    pub coordinator: NodeId,
    /// The nodes that form the cluster.
    pub initial_nodes: BTreeMap<NodeId, NodeRecord>,
    /// The number of data groups.
    pub groups: u32,
    /// See [`ClusterMetadata::adds_groups`].
    pub adds_groups: bool,
    /// The number of voters that each data group should have.
    pub replication_factor: usize,
    /// See [`ClusterMetadata::rebalances`].
    pub rebalances: bool,
    /// The highest version at which all initial nodes are willing to run.
    #[serde(default, skip_serializing_if = "ClusterVersion::is_default")]
    pub cluster_version: ClusterVersion,
}

/// One node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The advertised address of the HTTP API.
    pub http: String,
    /// The advertised address for other nodes.
    pub peer: String,
    /// The failure domain. Empty if none is configured.
    pub zone: String,
    /// The address of the standalone RESP port. `None` if the node has none, or was added but has never
    /// started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resp: Option<String>,
    /// The address of the Redis Cluster port. `None` if the node has none, or was added but has never
    /// started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resp_cluster: Option<String>,
    /// The id of the node's data directory, or `None` if the node was added but has never started. A node
    /// that returns with a different one has lost its votes and acknowledged entries, and is rejected.
    pub store: Option<String>,
    /// The move count of its data directory, or `None` if the node has never moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves: Option<u64>,
    /// The id of that move, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_id: Option<MoveId>,
}

/// The cluster's nodes, groups, slot table, namespaces and admin operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMetadata {
    /// The random id of the cluster.
    pub cluster_id: String,
    /// The cluster version. It rises only once every member refuses older builds.
    #[serde(default, skip_serializing_if = "ClusterVersion::is_default")]
    pub cluster_version: ClusterVersion,
    /// The version of the slot table, which increases whenever slots change owner.
    pub epoch: u64,
    /// The nodes of the cluster.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The ids of removed nodes, which are never reused.
    pub removed: BTreeSet<NodeId>,
    /// The nodes from which the rebalancer, which places replicas and leaders automatically, moves all
    /// replicas.
    pub drained: BTreeSet<NodeId>,
    /// The nodes that lost their data directory and have joined again under a new id. The rebalancer removes
    /// them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced: BTreeSet<NodeId>,
    /// The nodes that replicate each data group. Raft membership is authoritative; group leaders copy it
    /// here.
    pub groups: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// Whether the rebalancer adds groups as the cluster grows. False once an operator has chosen their
    /// number.
    #[serde(default)]
    pub adds_groups: bool,
    /// The largest number of nodes for which the number of groups has been chosen, or 0 if it must be
    /// chosen anew. The cluster counts as having grown only once it has more nodes than this.
    #[serde(default)]
    pub sized_for_nodes: usize,
    /// The number of groups that was chosen for `sized_for_nodes` nodes. The rebalancer adds groups while
    /// there are fewer.
    #[serde(default)]
    pub groups_wanted: usize,
    /// The number of voters that each data group should have.
    pub replication_factor: usize,
    /// The manually placed groups, each with the number of voters that the operator's last change has left.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub manual_voters: BTreeMap<GroupId, usize>,
    /// Whether automatic rebalancing of replicas and leaders is enabled.
    pub rebalances: bool,
    /// Whether automatic slot migration is suspended because an operator cancelled the last one. Otherwise it
    /// would restart immediately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub slot_migration_paused: bool,
    /// The slot table, sorted by slot.
    pub slots: Vec<SlotRange>,
    /// Each group's *slot epoch*, the version of its set of slots, when its slots were last recorded here.
    /// New groups have no entry.
    pub slot_epochs: BTreeMap<GroupId, u64>,
    /// The ids of removed groups, which are never reused.
    pub removed_groups: BTreeSet<GroupId>,
    /// The key version to which the latest recovery from a lost quorum has advanced its groups, or 0. It is
    /// above all versions that the lost entries may have used.
    #[serde(default)]
    pub version_floor: u64,
    /// The key version at which every data group starts: the Unix time of the bootstrap, in microseconds.
    /// `None` in a cluster that was bootstrapped before cluster version 4, whose groups start at 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_version: Option<u64>,
    /// How far the cluster time is ahead of the meta group's time, in ms; see
    /// [`ClusterClock`](crate::ClusterClock). It only grows.
    #[serde(default)]
    pub cluster_time_offset_ms: u64,
    /// The ids of the namespaces that have a name.
    pub namespaces: BTreeMap<String, NamespaceId>,
    /// The settings of the namespaces that have any. A named namespace always has an entry.
    pub settings: BTreeMap<NamespaceId, NamespaceSettings>,
    /// How many database numbers from [`NUMBERED_NAMESPACES`] up have been assigned. They are never reused.
    pub namespaces_created: u16,
    /// For each namespace, the *namespace epochs* of its last change and its last deletion. The epoch is a
    /// counter that increases with every change of any namespace.
    pub namespace_epochs: NamespaceEpochs,
    /// The backup schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupSchedule>,
    /// The node to which Sentinel clients are directed. `None` until a node has a standalone RESP port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_master: Option<NodeId>,
    /// The number of times that `sentinel_master` has changed.
    #[serde(default)]
    pub sentinel_epoch: u64,
    /// The settings that override the configuration of every node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: Overrides,
    /// The results of the consistency checks.
    #[serde(default)]
    pub consistency: ConsistencyView,
    /// Recent admin operations, newest first.
    pub operations: Vec<Operation>,
}

impl NodeRecord {
    /// Returns the record of a node with these addresses and this data directory id.
    pub fn new(spec: NodeSpec, store: Option<String>) -> Self {
        let NodeSpec { id: _, http, peer, zone, resp, resp_cluster } = spec;
        Self { http, peer, zone, resp, resp_cluster, store, moves: None, move_id: None }
    }

    /// Returns the node's latest move that the cluster has accepted.
    pub fn latest_move(&self) -> Move {
        Move { count: self.moves.unwrap_or(0), id: self.move_id }
    }

    /// Replaces the node's latest move.
    pub fn set_latest_move(&mut self, latest: Move) {
        self.moves = Some(latest.count).filter(|&count| count > 0);
        self.move_id = latest.id;
    }

    /// Returns the addresses and the zone of the node with this id.
    pub fn spec(&self, id: NodeId) -> NodeSpec {
        let Self { http, peer, zone, resp, resp_cluster, .. } = self.clone();
        NodeSpec { id, http, peer, zone, resp, resp_cluster }
    }
}

impl BootstrapPlan {
    /// Returns the initial voters of every group, including the meta group, with the preferred leader first.
    pub fn placement(&self) -> BTreeMap<GroupId, Vec<NodeId>> {
        let nodes: Vec<NodeId> = self.initial_nodes.keys().copied().collect();
        let stride = self.stride();
        let data = (1..=self.groups).map(|group| {
            let first = (group as usize - 1) * stride % nodes.len();
            let replicas = nodes.iter().cycle().skip(first).take(self.replication_factor.min(nodes.len()));
            (group, replicas.copied().collect())
        });
        let meta = nodes.iter().copied().take(META_VOTERS_MAX).collect();
        data.chain([(META_GROUP, meta)]).collect()
    }

    /// Returns the distance between the first nodes of consecutive groups. It exceeds 1 if that gives all
    /// nodes the same number of replicas, as with two groups of three on six nodes.
    fn stride(&self) -> usize {
        let nodes = self.initial_nodes.len();
        let groups = self.groups.max(1) as usize;
        let is_even = nodes.is_multiple_of(groups) && self.replication_factor.is_multiple_of(nodes / groups);
        if is_even { nodes / groups } else { 1 }
    }

    /// Returns the metadata with which the cluster begins.
    pub fn initial_metadata(&self) -> ClusterMetadata {
        let placement = self.placement();
        let data = placement.iter().filter(|(group, _)| **group != META_GROUP);
        let defaults = NamespaceSettings { eviction: Some(EvictionPolicy::INITIAL), ..Default::default() };
        let slots = SlotTable::default().balanced_among(&(1..=self.groups).collect());

        ClusterMetadata {
            cluster_id: self.cluster_id.clone(),
            cluster_version: self.cluster_version,
            epoch: 1,
            nodes: self.initial_nodes.clone(),
            removed: BTreeSet::new(),
            drained: BTreeSet::new(),
            replaced: BTreeSet::new(),
            groups: data.map(|(&group, nodes)| (group, nodes.iter().copied().collect())).collect(),
            adds_groups: self.adds_groups,
            sized_for_nodes: self.initial_nodes.len(),
            groups_wanted: self.groups as usize,
            replication_factor: self.replication_factor,
            manual_voters: BTreeMap::new(),
            rebalances: self.rebalances,
            slot_migration_paused: false,
            slots: slots.ranges().to_vec(),
            slot_epochs: (1..=self.groups).map(|group| (group, 1)).collect(),
            removed_groups: BTreeSet::new(),
            version_floor: 0,
            first_version: None,
            cluster_time_offset_ms: 0,
            namespaces: BTreeMap::from([("default".to_owned(), DEFAULT_NAMESPACE)]),
            settings: BTreeMap::from([(DEFAULT_NAMESPACE, defaults)]),
            namespaces_created: 0,
            namespace_epochs: NamespaceEpochs::initial(),
            backups: None,
            sentinel_master: self
                .initial_nodes
                .iter()
                .find(|(_, node)| node.resp.is_some())
                .map(|(&id, _)| id),
            sentinel_epoch: 0,
            config: Overrides::new(),
            consistency: ConsistencyView::default(),
            operations: Vec::new(),
        }
    }
}

/// Why a node may not join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRejection {
    #[error(
        "node id {0} is registered with another disk: a wiped node has lost its votes, so it must rejoin \
         under an id that was never used (remove the old one with `quorate node remove {0}`)"
    )]
    /// The id is registered with another data directory.
    OtherDisk(NodeId),
    /// The id belonged to a node that was removed.
    #[error("node id {0} was removed from this cluster; ids are never used again, so choose a new one")]
    Removed(NodeId),
    /// The cluster has the maximum number of nodes.
    #[error("the cluster already has the maximum number of nodes")]
    Full,
}

impl ClusterMetadata {
    /// Resolves a namespace name or a database number. A namespace's id is its database number.
    pub(crate) fn namespace(&self, name: &str) -> Option<NamespaceId> {
        let number = name.parse().ok().filter(|number: &NamespaceId| number.to_string() == name);
        let numbered = number.filter(|number| self.has_database(*number));
        numbered.or_else(|| self.namespaces.get(name).copied())
    }

    /// Returns whether a database can be used: it always exists, or its namespace does.
    pub(crate) fn has_database(&self, id: NamespaceId) -> bool {
        id < NUMBERED_NAMESPACES || self.settings.contains_key(&id)
    }

    /// Returns the number of databases. Higher numbers cannot be selected, so a new namespace starts empty.
    pub(crate) fn databases(&self) -> NamespaceId {
        NUMBERED_NAMESPACES + self.namespaces_created
    }

    /// Returns the name of a namespace, or `None` if it has only a number.
    pub fn namespace_name(&self, id: NamespaceId) -> Option<&str> {
        self.namespaces.iter().find(|(_, known)| **known == id).map(|(name, _)| name.as_str())
    }

    pub(crate) fn namespace_catalog(&self) -> NamespaceCatalog {
        NamespaceCatalog {
            names: self.namespaces.clone(),
            settings: self.settings.clone(),
            created: self.namespaces_created,
        }
    }

    /// Returns the namespaces in the form in which data groups store them.
    pub fn namespace_table(&self) -> NamespaceTable {
        self.namespace_catalog().to_table(self.namespace_epochs.clone())
    }

    /// Replaces the namespaces with those of a group if they are newer, which they can be after the meta
    /// group has lost entries.
    ///
    /// # Errors
    /// If the table is malformed. Nothing changes then.
    pub fn recover_namespaces(&mut self, table: &NamespaceTable) -> serde_json::Result<()> {
        if table.epochs.latest() > self.namespace_epochs.latest() {
            let catalog = NamespaceCatalog::from_table(table)?;
            self.namespaces = catalog.names;
            self.settings = catalog.settings;
            self.namespaces_created = catalog.created;
            self.namespace_epochs = table.epochs.clone();
        }
        Ok(())
    }

    /// Advances the namespace epoch for each namespace whose name or settings differ from those in
    /// `before`.
    pub(crate) fn record_namespace_changes(&mut self, before: &NamespaceCatalog) {
        for (name, id) in &self.namespaces {
            if before.names.get(name) != Some(id) {
                self.namespace_epochs.record_change(*id);
            }
        }
        for (id, settings) in &self.settings {
            if before.settings.get(id) != Some(settings) {
                self.namespace_epochs.record_change(*id);
            }
        }
    }

    /// Removes a namespace's name and settings. Each group removes its keys when it learns of that.
    pub(crate) fn delete_namespace(&mut self, id: NamespaceId) {
        self.settings.remove(&id);
        self.namespaces.retain(|_, other| *other != id);
        self.namespace_epochs.record_deletion(id);
    }

    /// Returns a namespace's eviction policy, or else that of the default namespace.
    pub fn eviction_of(&self, namespace: NamespaceId) -> EvictionPolicy {
        self.setting_of(namespace, |settings| settings.eviction).unwrap_or_default()
    }

    /// Returns a namespace's replication mode. Weaker durability is opt-in and never inherited.
    pub(crate) fn replication_of(&self, namespace: NamespaceId) -> ReplicationMode {
        self.settings.get(&namespace).and_then(|settings| settings.replication_mode).unwrap_or_default()
    }

    /// Returns a namespace's compression threshold in bytes.
    pub(crate) fn compress_min_bytes(&self, namespace: NamespaceId) -> Option<u64> {
        self.settings.get(&namespace)?.compress_min_bytes
    }

    /// Returns whether any namespace acknowledges writes before they are synced to disk.
    pub fn defers_syncs(&self) -> bool {
        self.settings.keys().any(|namespace| self.replication_of(*namespace) != ReplicationMode::Sync)
    }

    pub(crate) fn setting_of<'a, T>(
        &'a self,
        namespace: NamespaceId,
        setting: impl Fn(&'a NamespaceSettings) -> Option<T>,
    ) -> Option<T> {
        let own = |namespace| self.settings.get(&namespace).and_then(&setting);
        own(namespace).or_else(|| own(DEFAULT_NAMESPACE))
    }

    pub(crate) fn has_keyspace_events(&self) -> bool {
        self.settings
            .values()
            .any(|settings| settings.key_events.as_ref().is_some_and(|events| events.is_enabled()))
    }

    /// Returns a namespace's keyspace events, or else those of the default namespace.
    pub fn key_events_of(&self, namespace: NamespaceId) -> KeyspaceEventFlags {
        self.setting_of(namespace, |settings| settings.key_events.clone()).unwrap_or_default()
    }

    /// Returns the TTL policy of each namespace that has one.
    pub fn ttl_policies(&self) -> TtlPolicies {
        let own = |(id, settings): (&NamespaceId, &NamespaceSettings)| Some((*id, settings.ttl_policy()?));
        self.settings.iter().filter_map(own).collect()
    }

    /// Returns the per-node rate limit, in operations per second, of each namespace that has one.
    pub fn rates(&self) -> impl Iterator<Item = (NamespaceId, u64)> {
        self.settings.iter().filter_map(|(id, settings)| Some((*id, settings.operations_per_second?)))
    }

    /// Checks whether a node with this id and data directory may join.
    ///
    /// # Errors
    /// [`JoinRejection::Removed`] if the id belonged to a removed node, [`JoinRejection::Full`] if a new node
    /// would exceed the limit, or [`JoinRejection::OtherDisk`] if the id is registered with another data
    /// directory.
    pub fn admits(&self, node: NodeId, store: Option<&str>) -> Result<(), JoinRejection> {
        if self.removed.contains(&node) {
            return Err(JoinRejection::Removed(node));
        }
        match self.nodes.get(&node).map(|record| (record.store.as_deref(), store)) {
            None if self.nodes.len() >= quorate_config::limits::NODES_MAX => Err(JoinRejection::Full),
            Some((Some(known), Some(store))) if known != store => Err(JoinRejection::OtherDisk(node)),
            _ => Ok(()),
        }
    }

    /// Adds a node, or updates its addresses.
    ///
    /// # Errors
    /// As for [`Self::admits`]. The metadata is then unchanged.
    pub fn admit(&mut self, spec: &NodeSpec, store: Option<String>) -> Result<(), JoinRejection> {
        self.admits(spec.id, store.as_deref())?;
        let known = self.nodes.get(&spec.id).and_then(|record| record.store.clone());
        let mut record = NodeRecord::new(spec.clone(), store.or(known));
        record.set_latest_move(self.nodes.get(&spec.id).map(NodeRecord::latest_move).unwrap_or_default());
        let old = self.nodes.insert(spec.id, record);
        // A node that was marked as replaced has returned with its data, so it has only moved. Another node
        // took its old address before it could report the new one.
        if old.is_some_and(|old| old.peer != spec.peer) && self.replaced.remove(&spec.id) {
            self.drained.remove(&spec.id);
        }
        Ok(())
    }

    /// Drains the other nodes that have the peer address of `successor`, and marks them for removal.
    pub fn replace_predecessors(&mut self, successor: &NodeSpec) {
        // A delayed join request of a predecessor must not drain the node that runs now.
        if self.replaced.contains(&successor.id) {
            return;
        }
        for (&node, record) in &self.nodes {
            if node != successor.id && record.peer == successor.peer {
                self.drained.insert(node);
                self.replaced.insert(node);
            }
        }
    }

    /// Removes a node permanently. Returns `false` and changes nothing while the node is being added to a
    /// group, since it would remain in that group.
    pub fn remove_node(&mut self, node: NodeId) -> bool {
        let is_added = self.has_running(&REPLICA_ADDITION_KINDS, node);
        if !is_added {
            self.nodes.remove(&node);
            self.drained.remove(&node);
            self.replaced.remove(&node);
            self.removed.insert(node);
        }
        !is_added
    }

    /// Returns whether a node may receive replicas: it is in the cluster and is not being removed.
    pub fn may_join_groups(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node) && !self.has_running(&[OperationKind::RemoveNode], node)
    }

    /// Returns the number of voters below which a group is degraded. A cluster that has only ever had one
    /// node is a single server by intention, whatever its replication factor.
    pub(crate) fn voters_required(&self, group: GroupId) -> usize {
        match group {
            _ if self.nodes.len() == 1 && self.removed.is_empty() => 1,
            META_GROUP => self.voters_target(group).min(META_VOTERS_MAX),
            _ => self.voters_target(group),
        }
    }

    /// Returns the health of a group, given its leader's view of it.
    pub fn health_of(&self, view: &GroupView) -> GroupHealth {
        let zone_of = |node| self.nodes.get(&node).map_or("", |record| record.zone.as_str());
        GroupHealth::of(view, self.voters_required(view.summary.id), zone_of)
    }

    /// Returns whether the slot table gives a group any slots.
    pub fn has_slots(&self, group: GroupId) -> bool {
        self.slots.iter().any(|range| range.group == group)
    }

    /// Returns the number of voters that an operator has chosen for a group, or else the replication factor.
    pub fn voters_target(&self, group: GroupId) -> usize {
        self.manual_voters.get(&group).copied().unwrap_or(self.replication_factor)
    }

    /// Returns whether a node is listed as a replica of a group, or an unfinished addition may have made it
    /// one. Every node may have a replica of the meta group.
    pub fn may_have_replica(&self, group: GroupId, node: NodeId) -> bool {
        let is_unfinished = |operation: &Operation| {
            operation.group == Some(group)
                && operation.node == Some(node)
                && operation.state != OperationState::Done
                && REPLICA_ADDITION_KINDS.contains(&operation.kind)
        };
        group == META_GROUP
            || self.groups.get(&group).is_some_and(|nodes| nodes.contains(&node))
            || self.operations.iter().any(is_unfinished)
    }

    /// Returns the advertised address of a node's standalone RESP port.
    pub fn resp_address(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node)?.resp.as_deref()
    }

    /// Returns whether a node has a standalone RESP port, and is neither drained nor being removed.
    pub fn may_be_sentinel_master(&self, node: NodeId) -> bool {
        self.resp_address(node).is_some() && self.may_join_groups(node) && !self.drained.contains(&node)
    }

    fn has_running(&self, kinds: &[OperationKind], node: NodeId) -> bool {
        self.running().any(|operation| operation.node == Some(node) && kinds.contains(&operation.kind))
    }

    /// Returns whether a replica is being added to a group. If the leader changed meanwhile, the new leader
    /// would have to send the replica its snapshot from the start.
    pub fn is_adding_replica(&self, group: GroupId) -> bool {
        self.running().any(|operation| {
            operation.group == Some(group) && REPLICA_ADDITION_KINDS.contains(&operation.kind)
        })
    }

    /// Returns the admin operations that have not finished.
    pub fn running(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|operation| operation.state == OperationState::Running)
    }

    /// Returns the slot table.
    pub fn table(&self) -> SlotTable {
        SlotTable::from_ranges(self.slots.iter().copied()).unwrap_or_default()
    }

    /// Returns the slot table in which all eligible groups have equal shares.
    pub fn balanced_table(&self) -> SlotTable {
        self.table().balanced_among(&self.groups_with_slots())
    }

    /// Returns the slot table at which a migration of the rebalancer aims. While the rebalancer is paused,
    /// that is the current table, so the migration stops.
    pub fn rebalancing_target(&self) -> SlotTable {
        if self.rebalances { self.balanced_table() } else { self.table() }
    }

    /// Records a slot migration. `groups` and `epochs` are the source and the destination, and their slot
    /// epochs afterwards. Returns `false` and changes nothing if a newer epoch is already recorded for
    /// either.
    pub fn record_migration(&mut self, groups: [GroupId; 2], epochs: [u64; 2], slots: &SlotSet) -> bool {
        let is_new =
            |(group, epoch): (GroupId, u64)| self.slot_epochs.get(&group).is_none_or(|known| *known <= epoch);
        let are_new = groups.into_iter().zip(epochs).all(is_new);
        if are_new {
            self.slot_epochs.extend(groups.into_iter().zip(epochs));
            self.set_owner(groups[1], slots);
        }
        are_new
    }

    /// Records the slots that a group has just reported owning, with their slot epoch. Returns whether
    /// anything changed. The final epoch, `AssignSlots::LAST`, means that the group is being removed.
    pub fn record_owned_slots(&mut self, group: GroupId, epoch: u64, slots: &SlotSet) -> bool {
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

    /// Removes a group from the metadata, after it has been closed to new slots.
    pub fn forget_group(&mut self, group: GroupId) {
        self.groups.remove(&group);
        self.manual_voters.remove(&group);
        self.slot_epochs.remove(&group);
        self.removed_groups.insert(group);
        self.consistency.mismatches.retain(|mismatch| mismatch.group != group);
    }

    /// Returns the groups eligible to own slots. A new group is eligible only once it has all its replicas.
    pub fn groups_with_slots(&self) -> BTreeSet<GroupId> {
        let nodes = self.nodes.keys().filter(|node| !self.drained.contains(node)).count();
        let table = self.table();
        let may_have = |(group, replicas): &(&GroupId, &BTreeSet<_>)| {
            replicas.len() >= self.voters_target(**group).min(nodes) || !table.slots_of(**group).is_empty()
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

    /// Returns the id for a new group, which no group has had before.
    pub fn next_group_id(&self) -> GroupId {
        self.groups.keys().chain(&self.removed_groups).max().map_or(1, |last| last + 1)
    }

    /// Adds a group with `node` as its first voter. Returns its id, or `None` if the group limit is reached.
    pub fn add_group(&mut self, node: NodeId) -> Option<GroupId> {
        let group = self.next_group_id();
        let is_allowed = group < GROUPS_MAX;
        is_allowed.then(|| self.groups.insert(group, BTreeSet::from([node])));
        is_allowed.then_some(group)
    }

    /// Records that the cluster has grown to `nodes` and should have at least `groups`. Does nothing if it
    /// has been sized for as many nodes already.
    pub fn size_for(&mut self, nodes: usize, groups: usize) {
        if nodes > self.sized_for_nodes {
            self.sized_for_nodes = nodes;
            self.groups_wanted = groups;
        }
    }

    /// Switches the automatic addition of groups. Switching it on sizes the cluster for its current nodes.
    pub fn set_adds_groups(&mut self, adds_groups: bool) {
        if adds_groups && !self.adds_groups {
            self.forget_size();
        }
        self.adds_groups = adds_groups;
    }

    fn forget_size(&mut self) {
        self.sized_for_nodes = 0;
        self.groups_wanted = 0;
    }

    /// Records a new slot migration. Returns `false` and changes nothing if one is running. An operation
    /// has a `reason` only if the cluster started it automatically.
    pub fn begin_migration(&mut self, operation: &Operation) -> bool {
        let is_free = !self.running().any(|known| SLOT_MIGRATION_KINDS.contains(&known.kind));
        if is_free {
            // A manually started migration lifts the suspension caused by an earlier cancellation.
            self.slot_migration_paused &= operation.reason.is_some();
            if matches!(operation.kind, OperationKind::AddGroups | OperationKind::RemoveGroup) {
                // An operator who adds or removes a group has chosen the number of groups.
                self.adds_groups &= operation.reason.is_some();
            }
            if operation.kind == OperationKind::MergeGroups {
                // The number of groups must be chosen anew. Otherwise the merged groups would be added
                // again at once, and no groups would be added when the cluster grows back.
                self.forget_size();
            }
            self.record(operation.clone());
        }
        is_free
    }

    /// Returns whether the admin operation with this id is recorded and has not finished.
    pub fn is_running(&self, id: &str) -> bool {
        self.running().any(|known| known.id == id)
    }

    /// Returns the group that owns a slot.
    pub fn group_of(&self, slot: u16) -> Option<GroupId> {
        let at = self.slots.partition_point(|range| range.last < slot);
        self.slots.get(at).filter(|range| range.first <= slot).map(|range| range.group)
    }

    /// Records an admin operation. If the history is full, the oldest finished one is dropped, but never
    /// the newest. If all others are running, the oldest of them is dropped.
    pub fn record(&mut self, operation: Operation) {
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
    pub fn fail_abandoned(&mut self, ids: &[String]) -> bool {
        let abandoned = |operation: &&mut Operation| {
            operation.state == OperationState::Running && ids.contains(&operation.id)
        };
        let mut any = false;
        for operation in self.operations.iter_mut().filter(abandoned) {
            operation.state = OperationState::Failed;
            "interrupted: the node that ran it stopped; run the command again to complete it"
                .clone_into(&mut operation.detail);
            any = true;
        }
        any
    }
}

/// Returns the record of an admin operation that node `by` starts now.
pub fn new_operation(
    by: NodeId,
    kind: OperationKind,
    group: Option<GroupId>,
    node: Option<NodeId>,
) -> Operation {
    let now_ms = wall_ms();
    Operation {
        id: random_id(),
        kind,
        group,
        node,
        by: Some(by),
        state: OperationState::Running,
        detail: "in progress".to_owned(),
        slots_moved: None,
        slots_total: None,
        transfer: None,
        reason: None,
        error: None,
        started_ms: now_ms,
        updated_ms: now_ms,
    }
}

/// Returns 128 random bits in hexadecimal.
pub fn random_id() -> String {
    format!("{:032x}", random::bits128())
}

#[cfg(test)]
mod tests {
    use super::testing::bootstrap;
    use super::*;

    #[test]
    fn running_node_is_not_replaced_after_a_late_join_or_a_reused_address() {
        let mut metadata = bootstrap(3, 1).initial_metadata();
        let old = metadata.nodes[&1].spec(1);
        let new = NodeSpec { id: 4, ..old.clone() };

        // Node 4 takes node 1's address and so replaces it. A late join request of node 1 must not reverse
        // that.
        for spec in [&new, &old] {
            metadata.admit(spec, None).unwrap();
            metadata.replace_predecessors(spec);
            assert_eq!(metadata.replaced, BTreeSet::from([1]));
            assert_eq!(metadata.drained, metadata.replaced);
        }

        // Node 1 returns at another address, so it has only moved.
        metadata.admit(&NodeSpec { peer: "127.0.0.2:7001".to_owned(), ..old }, None).unwrap();
        assert!(metadata.replaced.is_empty() && metadata.drained.is_empty());
    }

    fn spec(id: NodeId) -> NodeSpec {
        NodeSpec {
            id,
            http: "h".into(),
            peer: "p".into(),
            zone: String::new(),
            resp: None,
            resp_cluster: None,
        }
    }

    #[test]
    fn node_removal_and_replica_addition_exclude_each_other() {
        let mut metadata = bootstrap(3, 1).initial_metadata();
        let mut removal = new_operation(1, OperationKind::RemoveNode, None, Some(2));
        metadata.record(removal.clone());
        assert!(!metadata.may_join_groups(2) && metadata.may_join_groups(3) && !metadata.may_join_groups(9));
        let mut addition = new_operation(1, OperationKind::AddVoter, Some(1), Some(2));
        metadata.record(addition.clone());
        assert!(!metadata.remove_node(2) && metadata.nodes.contains_key(&2));
        addition.state = OperationState::Done;
        metadata.record(addition);
        assert!(metadata.remove_node(2) && !metadata.may_join_groups(2));
        removal.state = OperationState::Failed;
        metadata.record(removal);
        assert!(metadata.removed.contains(&2) && !metadata.may_join_groups(2));
    }

    #[test]
    fn first_leaders_are_spread_and_every_group_is_replicated() {
        let placement = bootstrap(3, 3).placement();
        let first: Vec<NodeId> = (1..=3).map(|group| placement[&group][0]).collect();
        assert_eq!(first, [1, 2, 3]);
        assert!(placement.values().all(|replicas| replicas.len() == 3));
        assert_eq!(bootstrap(2, 2).placement()[&2], [2, 1]);
    }

    #[test]
    fn size_is_forgotten_after_a_merge_or_a_return_to_automatic_groups() {
        // The size is the number of nodes for which the groups were last planned, and the groups wanted for
        // them.
        let size_after = |change: fn(&mut ClusterMetadata)| {
            let mut metadata = bootstrap(6, 2).initial_metadata();
            change(&mut metadata);
            (metadata.sized_for_nodes, metadata.groups_wanted)
        };
        assert_eq!(size_after(|metadata| metadata.size_for(9, 3)), (9, 3));
        assert_eq!(size_after(|metadata| metadata.size_for(5, 5)), (6, 2));
        assert_eq!(size_after(|metadata| assert!(metadata.remove_node(6))), (6, 2));
        assert_eq!(size_after(|metadata| metadata.set_adds_groups(true)), (6, 2));
        let merged = size_after(|metadata| {
            assert!(metadata.begin_migration(&new_operation(1, OperationKind::MergeGroups, None, None)));
        });
        let automatic_again = size_after(|metadata| {
            metadata.set_adds_groups(false);
            metadata.set_adds_groups(true);
        });
        assert_eq!([merged, automatic_again], [(0, 0); 2]);
    }

    #[test]
    fn sentinel_master_needs_a_resp_port_and_must_not_be_leaving() {
        let mut plan = bootstrap(4, 1);
        for record in plan.initial_nodes.values_mut().skip(1) {
            record.resp = Some("host:7270".into());
        }
        let mut metadata = plan.initial_metadata();
        assert_eq!(metadata.sentinel_master, Some(2));
        metadata.drained.insert(2);
        metadata.record(new_operation(1, OperationKind::RemoveNode, None, Some(3)));
        let eligible = [1, 2, 3, 4, 5].map(|node| metadata.may_be_sentinel_master(node));
        assert_eq!(eligible, [false, false, false, true, false]);
    }

    #[test]
    fn only_an_operators_change_fixes_the_number_of_groups() {
        // An operation has a reason only if the cluster started it automatically.
        let stays_automatic = |kind: OperationKind, reason: Option<&str>| {
            let mut metadata = bootstrap(3, 2).initial_metadata();
            let reason = reason.map(str::to_owned);
            assert!(metadata.begin_migration(&Operation { reason, ..new_operation(1, kind, None, None) }));
            metadata.adds_groups
        };
        assert!(
            stays_automatic(OperationKind::AddGroups, Some("more nodes"))
                && stays_automatic(OperationKind::MoveSlots, None)
        );
        assert!(
            !stays_automatic(OperationKind::AddGroups, None)
                && !stays_automatic(OperationKind::RemoveGroup, None)
        );
    }

    #[test]
    fn every_slot_has_a_group() {
        let metadata = bootstrap(3, 8).initial_metadata();
        assert!(
            (0..quorate_primitives::slot::SLOTS)
                .all(|slot| metadata.group_of(slot).is_some_and(|group| group <= 8))
        );
    }

    #[test]
    fn abandoned_operation_fails_once() {
        let mut metadata = bootstrap(3, 3).initial_metadata();
        let running = new_operation(1, OperationKind::AddVoter, Some(1), Some(2));
        metadata.record(running.clone());
        assert!(!metadata.fail_abandoned(&["another".into()]), "nothing was changed");
        assert!(metadata.fail_abandoned(std::slice::from_ref(&running.id)));
        assert_eq!(metadata.operations[0].state, OperationState::Failed);
        assert!(!metadata.fail_abandoned(&[running.id]), "it had failed already");
    }

    #[test]
    fn running_operation_is_never_dropped_from_history() {
        let mut metadata = bootstrap(3, 3).initial_metadata();
        let long = new_operation(1, OperationKind::MoveSlots, None, None);
        metadata.record(long.clone());
        for _ in 0..2 * OPERATIONS_KEPT_MAX {
            metadata.record(Operation {
                state: OperationState::Done,
                ..new_operation(1, OperationKind::AddVoter, Some(1), Some(2))
            });
        }
        assert!(metadata.is_running(&long.id) && metadata.operations.len() == OPERATIONS_KEPT_MAX);
    }

    #[test]
    fn wiped_or_removed_id_cannot_rejoin() {
        let mut metadata = bootstrap(3, 3).initial_metadata();

        // `bootstrap` gives node 2 the data directory with the id "disk-2".
        assert_eq!(metadata.admits(2, Some("disk-2")), Ok(()));
        assert_eq!(metadata.admits(2, Some("fresh")), Err(JoinRejection::OtherDisk(2)));
        metadata.remove_node(2);
        assert_eq!(metadata.admit(&spec(2), Some("disk-2".into())), Err(JoinRejection::Removed(2)));
        assert_eq!(metadata.admit(&spec(4), Some("fresh".into())), Ok(()));
    }

    #[test]
    fn preregistered_node_is_tied_to_its_first_disk() {
        let mut metadata = bootstrap(3, 3).initial_metadata();
        metadata.admit(&spec(4), None).unwrap();
        metadata.admit(&spec(4), Some("a".into())).unwrap();
        metadata.admit(&spec(4), None).unwrap();
        assert_eq!(metadata.admit(&spec(4), Some("b".into())), Err(JoinRejection::OtherDisk(4)));
    }
}
