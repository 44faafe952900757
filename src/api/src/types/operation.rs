//! Long-running operations, and the plan of the rebalancer.

use std::fmt;

use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::Transfer;
use crate::error::Error;

/// The state of a long-running operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum OperationState {
    /// In progress.
    Running,
    /// Finished.
    Done,
    /// Failed; `detail` gives the reason.
    Failed,
}

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum OperationKind {
    /// Adds a voter to a group.
    AddVoter,
    /// Removes a voter from a group.
    RemoveVoter,
    /// Adds a learner to a group.
    AddLearner,
    /// Removes a learner from a group.
    RemoveLearner,
    /// Removes a node from all its groups and from the cluster.
    RemoveNode,
    /// Transfers leaderships so that the nodes lead similar numbers of groups.
    SpreadLeaders,
    /// Creates groups, and migrates slots to them.
    AddGroups,
    /// Migrates a group's slots to the others, and deletes it.
    RemoveGroup,
    /// Merges groups into one.
    MergeGroups,
    /// Migrates slots between groups.
    MoveSlots,
    /// Compares the replicas of each group.
    Verify,
    /// Takes a scheduled backup.
    Backup,
    /// Checks that a scheduled backup can be restored.
    VerifyBackup,
    /// A kind that only a newer version knows.
    #[serde(other)]
    Other,
}

impl fmt::Display for OperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A long-running operation: the response to `GET /v1/operations/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Operation {
    /// The operation id.
    pub id: String,
    /// What the operation does.
    pub kind: OperationKind,
    /// The group that the operation affects, if any.
    pub group: Option<GroupId>,
    /// The node that the operation affects, if any.
    pub node: Option<NodeId>,
    /// The node that executes the operation.
    pub by: Option<NodeId>,
    /// The operation's state.
    pub state: OperationState,
    /// The current step, or the final result.
    pub detail: String,
    /// The number of slots that a running slot migration has moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots_moved: Option<u32>,
    /// The number of slots that a running slot migration moves in total.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots_total: Option<u32>,
    /// The progress of the data that the operation is moving. The server ends such an operation when its
    /// progress stops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
    /// Why the cluster started the operation automatically; absent if an operator requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The error, if the operation failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Error>,
    /// When the operation started, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub started_ms: UnixTime,
    /// When this record was last updated, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub updated_ms: UnixTime,
}

/// The body of `PUT /v1/cluster/rebalance`. A request changes only the fields that it includes; the response
/// shows the resulting settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RebalanceSettings {
    /// Whether automatic rebalancing is paused.
    pub paused: Option<bool>,
    /// The target number of voters of each data group, at most the number of nodes.
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub replication_factor: Option<usize>,
    /// Whether groups are added automatically as the cluster grows.
    pub adds_groups: Option<bool>,
}

/// The status of automatic rebalancing: the response to `GET /v1/cluster/rebalance`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RebalanceView {
    /// Whether automatic rebalancing is paused.
    pub paused: bool,
    /// The replication factor: the target number of replicas per group.
    pub replication_factor: usize,
    /// The planned moves, even while paused: up to 64 replica moves in order, then leadership transfers and
    /// slot migrations.
    pub next: Vec<MoveView>,
    /// The nodes that are not in the rebalancing plan yet, because they came up too recently.
    pub settling: Vec<NodeId>,
    /// The groups that are not in the rebalancing plan, because they have no leader with a quorum.
    pub leaderless: Vec<GroupId>,
    /// The seconds until groups may be added for a single new node, which may be replacing one that is about
    /// to leave; `null` if no such wait is running. That addition is not in `next` yet.
    pub add_groups_in_seconds: Option<u64>,
}

/// The kind of a rebalancing move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum MoveKind {
    /// Adds a voter to a group.
    AddReplica,
    /// Removes a voter from a group.
    RemoveReplica,
    /// Transfers a group's leadership.
    Lead,
    /// Migrates slots to a group.
    MoveSlots,
    /// Creates groups.
    AddGroups,
}

impl fmt::Display for MoveKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A planned replica move, leadership transfer or slot migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MoveView {
    /// What the move does.
    pub kind: MoveKind,
    /// The group; for a slot migration, the destination group; for `add-groups`, a new group.
    pub group: GroupId,
    /// The node that gains or loses the replica, or becomes leader; absent for the other kinds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The reason for the move.
    pub reason: String,
}
