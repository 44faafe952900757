//! The admin requests between nodes, and the types in them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::error::{Error, Result};
use quorate_api::health::FailureTolerance;
use quorate_api::types::Event;
use quorate_config::online::Capacity;
use quorate_group::{FrequencyChunk, ReadReport};
use quorate_node::storage::Addresses;
use quorate_node::storage::Shortage;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::time::UnixTime;
use quorate_primitives::version::ClusterVersion;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::map::{Position, SlotSpan};
use quorate_transport::peer::Lane;
use serde::{Deserialize, Serialize};

use crate::backup::GroupCut;
use crate::backup_repository::SavedSlots;
use crate::service_level::ServiceLevel;

/// An infrequent control request between nodes. The response is a `Result<serde_json::Value, Error>`.
/// `Node` returns the node's `NodeView`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    Node,
    /// Returns the node's `NodeReport`, for a decision that needs a newer one than the published one.
    Report,
    /// Returns the node's `SettingView`s.
    Settings,
    /// Probes the node's seeds (the addresses through which it joins), and returns as `ForeignSeed`s those
    /// that belong to another cluster.
    ForeignSeeds,
    /// Returns the `Event`s that the node has.
    Events,
    /// Makes the node log and keep events that another node reports.
    AddEvents {
        events: Vec<Event>,
    },
    /// Returns the `ReplicaDigests` of a consistency check, if the node's replica has applied its entry.
    Digests {
        group: GroupId,
        id: u64,
    },
    /// Returns a group's `OpenState` from its leader: the part of its state on which other groups depend,
    /// such as its slots and prepared transactions.
    OpenState {
        group: GroupId,
    },
    /// Exchanges the known peer addresses. The response is the receiver's own `AddressReport`.
    Addresses(AddressReport),
    /// Reports the keys that were read on another replica to the leader, which chooses the keys to evict.
    Reads {
        group: GroupId,
        report: ReadReport,
    },
    /// Sends a chunk of a replica's access frequencies to the leader, which responds with the merged chunk if
    /// it tracks frequencies.
    Frequencies {
        group: GroupId,
        chunk: FrequencyChunk,
    },
    /// Returns how many ms ago a group that the node leads last needed an eviction that could take keys of
    /// the namespace, or `None`.
    LastEviction {
        namespace: NamespaceId,
    },
    /// Pauses a group's log at its leader for at most `ms`, for a backup, and returns a `PausedGroup`.
    PauseLog {
        group: GroupId,
        id: u64,
        ms: u64,
    },
    /// Takes a backup checkpoint at a group's leader, and ends the pause with this id. Returns the
    /// checkpoint's description, or `None` if the group's log has grown past `cut`, the position at which
    /// it was paused. A cluster with a single group needs no `cut`.
    Checkpoint {
        group: GroupId,
        id: u64,
        cut: Option<GroupCut>,
        /// For an incremental backup, the versions up to which its base already contains the entries.
        base_versions: Vec<SavedSlots>,
    },
    /// Leaves the mark of a full backup in a group that the node leads, and returns the mark's version.
    MarkHistory {
        group: GroupId,
        id: u64,
    },
    /// Tests a backup location that contains `file`, and returns a `Result<(), String>`.
    TestBackupLocation {
        location: String,
        file: String,
    },
    /// Returns the node's `SentinelState`.
    Sentinel,
    /// Returns the periods of the metrics history (`NodePeriod`) that the receiver has and the requester
    /// lacks. They may describe any node.
    History {
        known: KnownPeriods,
    },
    /// Returns the node's latest `SlowRequest`s.
    SlowLog,
    /// Returns the keys that were accessed most often on the node.
    HotKeys,
    /// Returns the node's `KeyAccesses` of one key, if it has any.
    KeyAccesses {
        position: Position,
    },
    /// Examines some keys of the node's replica, and returns the `limit` largest of more than `bytes_min`
    /// bytes.
    BigKeys {
        group: GroupId,
        from: Position,
        limit: usize,
        bytes_min: u64,
    },
    /// Returns the `GroupView` of the node's replica. With `digest`, it includes a checksum of the whole
    /// state.
    Group {
        group: GroupId,
        digest: bool,
    },
    /// Relays a query for the `GroupView` to the group's leader, whose address the sender may not know.
    GroupAtLeader {
        group: GroupId,
    },
    /// Returns the `GroupView` of the node's replica only if it is the leader, which alone knows the other
    /// replicas' progress.
    LedGroup {
        group: GroupId,
        digest: bool,
    },
    /// Returns a `FollowerReport` about the entry at `index` in a group that the node leads. Without an
    /// `index`, the leader chooses an index that covers all acknowledged writes. The response waits a while
    /// for `at_least` followers to have the entry.
    Followers {
        group: GroupId,
        index: Option<u64>,
        at_least: usize,
    },
    /// Fails if `node` is a voter without which a group would lose its quorum. The receiver must lead the
    /// group.
    CheckRemoval {
        group: GroupId,
        node: NodeId,
    },
    /// Starts a membership change of a group that the node leads, and returns the `Operation`.
    Change {
        group: GroupId,
        change: GroupChange,
        origin: ChangeOrigin,
    },
    /// Migrates some of these slots from a group that the node leads to the group `to`, and returns their
    /// number and bytes.
    MigrateSlots {
        group: GroupId,
        to: GroupId,
        slots: Vec<SlotSpan>,
    },
    /// Returns the rebalancing plan, for another replication factor if one is given.
    Rebalance {
        replication_factor: Option<usize>,
    },
    /// Transfers the leadership of a group that the node leads to the node `to`.
    Transfer {
        group: GroupId,
        to: NodeId,
        timeout_ms: u64,
    },
    /// Removes a node from the cluster. The receiver coordinates the removal.
    RemoveNode {
        node: NodeId,
    },
    /// Takes a snapshot of the node's replica, and returns the last log index that it covers.
    Snapshot {
        group: GroupId,
        timeout_ms: u64,
    },
    /// Returns whether `node` is certainly no longer a member of the group, according to its leader.
    Excludes {
        group: GroupId,
        node: NodeId,
    },
    /// Notifies the node that it was removed from a group. It verifies this before stopping its replica.
    Retire {
        group: GroupId,
    },
    /// Makes the node durably refuse older builds, as the first step of a rise of the cluster version. It is
    /// sent only to nodes that have reported a build of that version.
    RefuseBuildsBefore {
        version: ClusterVersion,
    },
}

impl AdminRequest {
    /// Returns the lane (the class of connection) on which this request is sent. Access frequencies use the
    /// bulk lane, because even an idle node sends them, and they outweigh all its other traffic. On a link
    /// with little bandwidth, reads and writes would otherwise queue behind them indefinitely.
    pub(crate) fn lane(&self) -> Lane {
        if matches!(self, Self::Frequencies { .. }) { Lane::Bulk } else { Lane::Control }
    }
}

/// The response to an admin request.
pub(crate) type JsonResponse = Result<serde_json::Value, Error>;

/// A node's resources and health, and the groups that it leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) is_stopping: bool,
    pub(crate) disk_shortage: Option<Shortage>,
    pub(crate) capacity: Capacity,
    /// The memory that each of its data groups uses, in bytes.
    pub(crate) group_bytes: Vec<(GroupId, u64)>,
    pub(crate) led: Vec<LedGroup>,
    /// The data groups whose keys the node can serve, and the result of its own readiness checks.
    pub(crate) service: ServiceLevel,
}

impl NodeReport {
    /// Returns whether the node is not shutting down and has free disk space.
    pub(crate) fn has_free_space(&self) -> bool {
        !self.is_stopping && self.disk_shortage.is_none()
    }
}

/// A group that the reporting node leads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LedGroup {
    pub(crate) group: GroupId,
    pub(crate) term: u64,
    /// The number of operations in the last period (10 s) of the metrics history, or `None` if the node has
    /// led for less than one period.
    pub(crate) operations: Option<u64>,
    /// The size of the group's map in bytes.
    pub(crate) bytes: u64,
    pub(crate) voters: BTreeSet<NodeId>,
    /// The nodes whose replicas lack entries and are not caught up.
    pub(crate) lagging: BTreeSet<NodeId>,
    /// Whether the leader has lost contact with a majority, and therefore cannot commit.
    pub(crate) lacks_quorum: bool,
    /// How many more nodes or zones may fail without the loss of the group's quorum.
    pub(crate) failure_tolerance: FailureTolerance,
}

/// Returns a group's leader from the nodes' reports. If several claim it, the highest term wins.
pub(crate) fn leader_of(
    group: GroupId,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> Option<(NodeId, &LedGroup)> {
    let all = reports.iter().flat_map(|(&node, report)| report.led.iter().map(move |led| (node, led)));
    let leading = all.filter(|(_, led)| led.group == group);
    leading.max_by_key(|(_, led)| led.term)
}

/// For each node, the range of its metrics history that the requester already has: the end times of the first
/// and the last period.
pub(crate) type KnownPeriods = BTreeMap<NodeId, (UnixTime, UnixTime)>;

/// The peer addresses known to one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressReport {
    /// The node that sent this address report.
    pub(crate) of: NodeId,
    /// The sender's own address, and the last known addresses of the other nodes.
    pub(crate) nodes: Addresses,
}

/// The requester of a membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeOrigin {
    /// An operator. A change of the voters makes the group *manually placed*: the metadata then records its
    /// number of voters, in `manual_voters`.
    Operator,
    /// A larger operation, such as the removal of a node or the addition of a group.
    Operation,
    /// The rebalancer. The leader refuses the move unless the group still has the `voters` and the
    /// `manual_voters` from which it was planned. A stale plan could otherwise remove a second replica, or
    /// undo an operator's change.
    Rebalancer { reason: String, voters: BTreeSet<NodeId>, manual_voters: Option<usize> },
}

/// A change of a group's members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupChange {
    /// Adds a node as a learner, waits until it has caught up, and makes it a voter.
    AddVoter(NodeId),
    /// Removes a voter from the group, and its replica from the node. A voter of the meta group becomes a
    /// learner instead, because that group stores the cluster metadata, of which every node has a replica.
    RemoveVoter(NodeId),
    /// Adds a replica that does not vote.
    AddLearner(NodeId),
    /// Removes a learner from the group, and its replica from the node.
    RemoveLearner(NodeId),
}
