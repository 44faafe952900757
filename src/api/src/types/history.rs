//! What has happened in the cluster: events, the use of keys, and statistics.

use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::health::HealthState;

/// Something that happened in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Event {
    /// When the event was observed, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub at_ms: UnixTime,
    /// The node that observed it.
    pub node: NodeId,
    /// `election`, `node`, `membership`, `health`, `operation`, `repair`, `settings` or `version`.
    pub kind: String,
    /// A sentence that describes it.
    pub text: String,
    /// The new health, in an event of the kind `health`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthChange>,
}

/// The new health of a group or of the cluster, as reported by an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HealthChange {
    /// The group, or `null` for the whole cluster.
    pub group: Option<GroupId>,
    /// The health after the change.
    pub state: HealthState,
}

/// The hottest or the biggest keys of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyReport {
    /// The keys, the hottest or biggest first.
    pub keys: Vec<ReportedKey>,
    /// False if a node or group did not respond, or the search reached the request's timeout.
    pub complete: bool,
}

/// One key of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReportedKey {
    /// The name of the key's namespace, or its database number.
    pub ns: String,
    /// The key, with backslash escapes for quotes and for bytes that are not printable ASCII. A key of more
    /// than 1 KiB is truncated, and ends with `...`.
    pub key: String,
    /// The group that stores the key.
    pub group: u32,
    /// The type, as Redis's `TYPE` names it.
    #[serde(rename = "type")]
    pub kind: String,
    /// The memory that the key uses on one replica, in bytes.
    pub bytes: u64,
    /// The number of elements, if the value is a collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elements: Option<u64>,
    /// For a hot key, the number of recent reads. It halves every minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<u64>,
    /// For a hot key, the number of recent writes. It halves every minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writes: Option<u64>,
}

/// Cluster-wide statistics for the last hour: the response to `GET /v1/cluster/history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HistoryView {
    /// The length of a period, ms.
    pub period_ms: u64,
    /// Upper bounds of the durations in `latency`, µs.
    pub latency_bounds_us: Vec<u64>,
    /// The periods, oldest first. Periods in which no node was running are omitted.
    pub periods: Vec<PeriodView>,
}

/// The statistics of one period.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PeriodView {
    /// The end of the period, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub at_ms: UnixTime,
    /// Operations over HTTP, counting each key separately.
    pub http: u64,
    /// Operations over the Redis protocol, counting each key separately.
    pub resp: u64,
    /// Operations over either protocol that were rejected, or whose outcome is unknown.
    pub failed: u64,
    /// Key lookups.
    pub reads: u64,
    /// Lookups that found the key.
    pub hits: u64,
    /// Latency histogram: one count for each upper bound, plus an overflow bucket.
    pub latency: Vec<u64>,
    /// The number of keys at the end of the period.
    pub keys: u64,
    /// Memory used by the stored data and the Raft logs of all replicas at the end of the period, in bytes.
    pub memory_bytes: u64,
    /// Keys that were evicted.
    pub evicted: u64,
    /// Keys that expired.
    pub expired: u64,
    /// Client connections at the end of the period.
    pub connections: u64,
    /// Resident memory of the processes at the end of the period, in bytes.
    pub resident_bytes: u64,
    /// User and system CPU time of the processes, in ms.
    pub cpu_ms: u64,
}
