//! The status of the whole cluster, with its backups and consistency checks.

use std::fmt;

use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::{GroupSummary, LinkView, NodeView, PlacementMode, ReplicaTransfer, SlotRange};
use crate::health::{HealthView, named};

/// The cluster's status: the response to `GET /v1/cluster`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterView {
    /// The random id assigned when the cluster was bootstrapped.
    pub cluster_id: String,
    /// The version number of the slot table, which assigns the slots to groups.
    pub epoch: u64,
    /// The target number of voters of each data group.
    pub replication_factor: usize,
    /// Whether automatic rebalancing is paused. The replicas of a dead node are then not replaced.
    pub rebalancing_paused: bool,
    /// Whether groups are added as the cluster grows. False if an operator has chosen their number.
    #[serde(default)]
    pub adds_groups: bool,
    /// Every node.
    pub nodes: Vec<NodeView>,
    /// Every group, the meta group (0) first.
    pub groups: Vec<GroupSummary>,
    /// The slot table: sorted ranges that cover all 16,384 slots.
    pub slots: Vec<SlotRange>,
    /// The health summary.
    pub health: HealthView,
    /// The replicas that are catching up.
    pub transfers: Vec<ReplicaTransfer>,
    /// The results of the consistency checks.
    pub consistency: ConsistencyView,
    /// The status of scheduled backups. Absent if there is no schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupStatus>,
    /// The cluster version, which selects the formats and the behaviour that all nodes use. It only rises.
    /// Absent if the responding node's build has no cluster version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_version: Option<u16>,
    /// The members that keep the cluster version from rising. Empty unless it is below the latest release,
    /// or below a version to which some node has opted in.
    #[serde(default)]
    pub version_held_by: Vec<VersionHold>,
}

impl ClusterView {
    /// Returns the groups whose voters an operator has chosen.
    pub fn manually_placed_groups(&self) -> Vec<GroupId> {
        let manual = self.groups.iter().filter(|group| group.placement == PlacementMode::Manual);
        manual.map(|group| group.id).collect()
    }

    /// Returns the broken or slow links between running nodes, each with the node at which it begins.
    pub fn impaired_links(&self) -> Vec<(&NodeView, &LinkView)> {
        let is_up = |id: NodeId| self.nodes.iter().any(|node| node.id == id && node.is_up());
        let links =
            self.nodes.iter().flat_map(|node| node.impaired_links.iter().map(move |link| (node, link)));
        links.filter(|(_, link)| is_up(link.to)).collect()
    }

    /// Returns the groups that have a working leader, and a voter on `node` that cannot reach this leader.
    pub fn leaders_missed_by(&self, node: &NodeView) -> Vec<GroupId> {
        let led =
            self.groups.iter().filter(|group| group.leader.is_some() && group.voters.contains(&node.id));
        led.map(|group| group.id).filter(|group| node.leaderless.contains(group)).collect()
    }
}

/// A member that keeps the cluster version from rising.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct VersionHold {
    /// The member.
    pub node: NodeId,
    /// A clause about the member, such as `it runs an older build` or `it is not connected`.
    pub reason: String,
}

impl fmt::Display for VersionHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} holds back the cluster version: {}", self.node, self.reason)
    }
}

/// The status of scheduled backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupStatus {
    /// Whether the schedule works.
    pub state: BackupState,
    /// The age of the last backup, and the reason if the last attempt failed.
    pub detail: String,
}

/// Whether scheduled backups work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum BackupState {
    /// The first backup has not finished yet.
    Pending,
    /// The last backup is recent.
    Ok,
    /// The last attempt failed.
    Failing,
    /// No backup has succeeded for two intervals, although none has failed.
    Overdue,
    /// The time of the last backup is in the future, so a clock is wrong or has been.
    Misdated,
    /// A value of another release, as the command line reads it. It cannot be serialized.
    #[serde(skip_serializing)]
    Unknown,
}

impl BackupState {
    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Ok => "ok",
            Self::Failing => "failing",
            Self::Overdue => "overdue",
            Self::Misdated => "misdated",
            Self::Unknown => "unknown",
        }
    }

    /// Returns whether an operator must act.
    pub fn is_problem(self) -> bool {
        matches!(self, Self::Failing | Self::Overdue | Self::Misdated)
    }
}

/// The results of the consistency checks, which compare the replicas of each group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConsistencyView {
    /// When the last check of all groups ended, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub checked_ms: Option<UnixTime>,
    /// The groups in which the last attempt did not compare every replica.
    pub incomplete: Vec<GroupId>,
    /// The differences that no later check has found to be repaired.
    pub mismatches: Vec<Mismatch>,
    /// The number of times that any check has found a difference.
    pub mismatches_total: u64,
}

/// Replicas of one group that have different states after the same log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Mismatch {
    /// The group.
    pub group: GroupId,
    /// The index of the log entry.
    pub index: u64,
    /// The nodes whose replicas differ from the majority of the compared replicas. If there is no majority,
    /// all compared nodes.
    pub nodes: Vec<NodeId>,
    /// The number of slots whose keys differ. If it is 0, only the state outside the slots differs.
    pub slot_count: usize,
    /// The first few of the slots whose keys differ.
    pub slots: Vec<u16>,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} is inconsistent on {}: ", self.group, named("node", &self.nodes))?;
        match (self.slot_count, self.slot_count.saturating_sub(self.slots.len())) {
            (0, _) => write!(f, "the keys are equal, but counters, transactions or sessions differ"),
            (_, 0) => write!(f, "keys differ in {}", named("slot", &self.slots)),
            (_, more) => write!(f, "keys differ in {} and {more} more", named("slot", &self.slots)),
        }
    }
}
