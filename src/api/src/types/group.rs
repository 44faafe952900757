//! The status of a group, of its replicas, and of transfers to them.

use std::fmt;

use quorate_config::units::format_bytes;
use quorate_primitives::time::GroupTime;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::health::GroupHealth;

/// How the voters of a group are chosen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum PlacementMode {
    /// The rebalancer chooses the voters.
    #[default]
    Automatic,
    /// An operator has added or removed a voter. The rebalancer only replaces dead or drained voters.
    Manual,
    /// A value of another release, as the command line reads it. It cannot be serialized.
    #[serde(skip_serializing)]
    Unknown,
}

/// A summary of one Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupSummary {
    /// The group id.
    pub id: GroupId,
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The current term, if any replica is reachable.
    pub term: Option<u64>,
    /// The voting members.
    pub voters: Vec<NodeId>,
    /// The learners (non-voting members).
    pub learners: Vec<NodeId>,
    /// How the voters are chosen.
    pub placement: PlacementMode,
    /// The number of slots that the group owns.
    pub slots: u32,
    /// The group's health. Absent from the view of one replica (`?local=true`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<GroupHealth>,
}

/// The response to `GET /v1/cluster/groups/{g}`: one group as seen by its leader, or by the responding node
/// if there is no leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupView {
    /// Id, leader, term, members and slots.
    #[serde(flatten)]
    pub summary: GroupSummary,
    /// The node whose view this is.
    pub seen_by: NodeId,
    /// The two sets of voters, while the group is in a joint configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joint: Vec<Vec<NodeId>>,
    /// The other groups for whose decision (commit or abort) a transaction or a slot migration in this group
    /// has been waiting for more than two seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks_wait_for: Vec<GroupId>,
    /// First log index still in the log.
    pub log_first: Option<u64>,
    /// Last log index.
    pub log_last: Option<u64>,
    /// Last index known to be committed.
    pub committed: Option<u64>,
    /// Last index applied.
    pub applied: Option<u64>,
    /// Last index in the current snapshot.
    pub snapshot: Option<u64>,
    /// The size of the Raft log that is retained for the group, in bytes.
    pub log_bytes: Option<u64>,
    /// The replication progress of each replica. Only the leader reports it.
    pub replicas: Vec<ReplicaView>,
    /// The group time (the replicated clock by which keys expire), in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub time_ms: Option<GroupTime>,
    /// The number of keys stored.
    pub keys: Option<u64>,
    /// The size of the stored keys and values, in bytes.
    pub bytes: Option<u64>,
    /// Checksum of the entire replicated state at `applied`. Requested with `?digest=true`.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub digest: Option<String>,
}

impl GroupView {
    /// Returns the voters that acknowledged a recent heartbeat. Only a leader's view has any.
    pub fn healthy_voters(&self) -> impl Iterator<Item = NodeId> {
        let healthy = self.replicas.iter().filter(|replica| replica.healthy).map(|replica| replica.node);
        healthy.filter(|node| self.summary.voters.contains(node))
    }

    /// Returns the replicas that are catching up. Only a leader's view has any.
    pub fn transfers(&self) -> impl Iterator<Item = ReplicaTransfer> {
        let group = self.summary.id;
        self.replicas.iter().filter_map(move |replica| {
            Some(ReplicaTransfer { group, node: replica.node, transfer: replica.transfer? })
        })
    }
}

/// The replication progress of one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaView {
    /// The node that hosts the replica.
    pub node: NodeId,
    /// The highest log index known to be replicated to this replica.
    pub matched: Option<u64>,
    /// The number of entries by which the replica trails the leader's log.
    pub lag: u64,
    /// Whether the replica acknowledged a recent heartbeat.
    pub healthy: bool,
    /// The time since the leader sent the newest heartbeat that the replica acknowledged, in ms. `None` if it
    /// has acknowledged none of this leader.
    pub acked_ms_ago: Option<u64>,
    /// Whether the replica is healthy, and has every entry that was applied two seconds ago.
    pub caught_up: bool,
    /// The replica's progress while it catches up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transfer>,
}

/// A contiguous range of slots owned by one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SlotRange {
    /// First slot.
    pub first: u16,
    /// Last slot, inclusive.
    pub last: u16,
    /// The group that owns the slots.
    pub group: GroupId,
}

/// The progress of a transfer of data to a replica or a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Transfer {
    /// The current phase. The other fields describe only this phase.
    pub phase: TransferPhase,
    /// The bytes transferred so far.
    pub done_bytes: u64,
    /// An estimate of the bytes to transfer in total. It grows with the writes of clients.
    pub total_bytes: u64,
    /// The recent transfer rate, in bytes per second.
    pub bytes_per_second: u64,
    /// An estimate of the remaining time; `null` if there is none yet, or the remainder does not shrink.
    pub remaining_seconds: Option<u64>,
    /// While the group's writes are slowed for this transfer: their limit, in bytes per second.
    pub write_limit: Option<u64>,
}

/// What a transfer is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TransferPhase {
    /// A replica receives a snapshot.
    #[default]
    Snapshot,
    /// The replica loads that snapshot.
    Install,
    /// A replica receives the log entries that it has missed.
    Log,
    /// A group receives the keys of migrating slots.
    Slots,
    /// A value of another release, as the command line reads it. It cannot be serialized.
    #[serde(skip_serializing)]
    Unknown,
}

impl TransferPhase {
    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Install => "install",
            Self::Log => "log",
            Self::Slots => "slots",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Transfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [done, total, rate] =
            [self.done_bytes, self.total_bytes, self.bytes_per_second].map(format_bytes);
        match self.phase {
            TransferPhase::Install => write!(f, "loading the snapshot of {total}")?,
            TransferPhase::Slots | TransferPhase::Unknown => write!(f, "{done} of {total} at {rate}/s")?,
            phase => write!(f, "sending the {}: {done} of {total} at {rate}/s", phase.name())?,
        }
        if let Some(seconds) = self.remaining_seconds {
            write!(f, ", about {seconds} s left")?;
        }
        if let Some(limit) = self.write_limit {
            write!(f, "; writes are slowed to {}/s", format_bytes(limit))?;
        }
        Ok(())
    }
}

/// A replica that is catching up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaTransfer {
    /// The replica's group.
    pub group: GroupId,
    /// The replica's node.
    pub node: NodeId,
    /// The progress.
    pub transfer: Transfer,
}
