//! The data formats of the HTTP API that the server shares with its clients: the JSON types of the cluster
//! and admin endpoints, and the mapping from media types to stored content types.
//!
//! The types are strict, because nodes also store and exchange them. The command line reads them with
//! `quorate_cli_io::tolerant`, for which each enum needs a variant `Unknown` or a stand-in.

use std::fmt;

use bytes::Bytes;
use quorate_primitives::limits::CONTENT_TYPE_BYTES_MAX;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_primitives::{GroupId, NodeId};
use quorate_state::command::Content;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::error::Error;
use crate::health::{GroupHealth, HealthState, HealthView, named};
use quorate_config::namespace::{EvictionPolicy, NamespaceSettings};
pub use quorate_config::online::SettingView;
use quorate_config::units::format_bytes;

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

/// The settings in effect: the response to `GET /v1/cluster/config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettingsView {
    /// One row for each setting, or several if nodes differ in its value or source.
    pub settings: Vec<SettingView>,
    /// The nodes that did not respond.
    pub unreachable: Vec<NodeId>,
    /// The seeds (addresses that a node contacts to find its cluster) at which a node of another cluster
    /// responds.
    pub foreign_seeds: Vec<ForeignSeed>,
}

/// An address in a node's `seeds` that belongs to another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ForeignSeed {
    /// The node that has this seed.
    pub node: NodeId,
    /// The seed's address.
    pub seed: String,
    /// The id of the other cluster.
    pub cluster_id: String,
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

/// The state of a node in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// Just added to the cluster. Only the response to that request has this state.
    Admitted,
    /// Running, and able to host replicas.
    Active,
    /// Running, but must host no replicas.
    Drained,
    /// Shutting down.
    Stopping,
    /// Unreachable from the responding node.
    #[default]
    Down,
    /// A value of another release, as the command line reads it. It cannot be serialized.
    #[serde(skip_serializing)]
    Unknown,
}

impl NodeState {
    /// Returns the name that the state has in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Admitted => "admitted",
            Self::Active => "active",
            Self::Drained => "drained",
            Self::Stopping => "stopping",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// The status of one node. Values that only the node can report are `None` if it is unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeView {
    /// The node id.
    pub id: NodeId,
    /// The address of the node's HTTP API.
    pub http: String,
    /// The address at which peers reach the node.
    pub peer: String,
    /// Failure zone, empty if none was given.
    pub zone: String,
    /// `active`, `drained` (must host no replicas), `stopping`, or `down` (unreachable from the responding
    /// node).
    pub state: NodeState,
    /// The node's software version; empty if it is unreachable.
    pub version: String,
    /// The abbreviated hash of the commit from which the node was built. Absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The version of the node's protocol towards other nodes. For an unreachable node, it is known only if
    /// it is the reason why the responding node is refused.
    pub protocol_version: Option<u16>,
    /// The version above which the node keeps the cluster version from rising. Absent unless that is lower
    /// than its protocol version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_version_max: Option<u16>,
    /// The number of groups that the node leads.
    pub leads: Option<u32>,
    /// The number of replicas on the node.
    pub replicas: Option<u32>,
    /// Memory used by the node's stored data and Raft log, in bytes.
    pub memory_bytes: Option<u64>,
    /// The node's memory limit, in bytes.
    pub memory_max_bytes: Option<u64>,
    /// Whether eviction keeps the node within its memory limit.
    pub evicts: bool,
    /// The full quotas of which less than a tenth can be evicted, in the groups that the node leads.
    pub full_quotas: Vec<FullQuotaView>,
    /// Each user may fill a limited part of the memory that stores the results of requests with an
    /// idempotency key. This is the highest percentage of that part that any user has filled, in any of the
    /// node's groups. At 100 or more, that user's new requests with an idempotency key are refused.
    pub idempotency_used_percent: Option<u64>,
    /// How full the fullest table of pending invalidations in the node's groups is, in percent. At 100, that
    /// group refuses new invalidations. Absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invalidations_used_percent: Option<u64>,
    /// Disk space used by the node's log and snapshots, in bytes.
    pub disk_bytes: Option<u64>,
    /// Free space on the file system of the data directory, in bytes; `None` if unknown.
    pub disk_free_bytes: Option<u64>,
    /// Groups whose replica on this node has a corrupt snapshot and is waiting for one from a peer.
    pub repairing: Vec<GroupId>,
    /// Groups whose replica on this node stays closed, because it has committed entries that the group has
    /// lost.
    pub diverged: Vec<GroupId>,
    /// Groups whose replica on this node reaches no leader that can commit.
    pub leaderless: Vec<GroupId>,
    /// The direct links from this node to others that are broken or slow.
    pub impaired_links: Vec<LinkView>,
    /// While the node rejects client writes because its disk is full: the reason.
    pub disk_full: Option<String>,
    /// The node's wall clock when it responded, as Unix time in ms. Only used to show clock skew between
    /// nodes.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub clock_ms: Option<UnixTime>,
    /// The earliest expiry in the chains of the node's TLS certificates, as Unix time in ms; `None` if it has
    /// none.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub certificate_expires_ms: Option<UnixTime>,
    /// Why the node has refused changed TLS files, or why peers would refuse its certificate. For an
    /// unreachable node, why it and the responding node refuse each other's certificates.
    pub certificate_problems: Vec<String>,
    /// Whether the node needs credentials, but has neither peer TLS nor `--allow-insecure`. It then admits no
    /// new node. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_peer_tls: bool,
    /// If two processes have run as this node at once, their peer addresses. The cluster then refuses both,
    /// and the node must be replaced. Otherwise empty.
    pub duplicate_addresses: Vec<String>,
    /// The node's liveness as observed by the responding node; `None` for the responding node itself.
    pub seen: Option<LivenessView>,
}

/// A broken or slow direct link to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LinkView {
    /// The peer.
    pub to: NodeId,
    /// The round-trip time of the link, in ms; `None` if the link is broken or `is_narrow` is true.
    pub round_trip_ms: Option<u32>,
    /// Whether the link carries probes but not data, because it drops large packets or lacks bandwidth.
    pub is_narrow: bool,
    /// The node that relays the messages to the peer, if any.
    pub relay: Option<NodeId>,
    /// Whether messages reach the peer by any route.
    pub is_reachable: bool,
}

/// What a node's failure detector concludes about a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Liveness {
    /// Responding.
    Alive,
    /// Briefly silent.
    Suspect,
    /// Silent for long, or its connection was refused.
    Down,
    /// A value of another release, as the command line reads it. It cannot be serialized.
    #[serde(skip_serializing)]
    Unknown,
}

/// The liveness of a peer, as one node observes it from their traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LivenessView {
    /// What the observing node concludes about the peer.
    pub state: Liveness,
    /// A short explanation of the state.
    pub reason: String,
    /// How long the peer has been in this state, in ms.
    pub for_ms: u64,
}

impl NodeView {
    /// Returns whether the node is reachable, regardless of other problems.
    pub fn is_up(&self) -> bool {
        !matches!(self.state, NodeState::Admitted | NodeState::Down)
    }

    /// Returns the version with the commit, as `quorate version` prints them: `0.1.0 (51aa4a1f4c2e)`.
    pub fn build(&self) -> String {
        match &self.commit {
            Some(commit) => format!("{} ({commit})", self.version),
            None => self.version.clone(),
        }
    }

    /// Returns the view of a node for which only its membership record is known.
    pub fn from_spec(spec: NodeSpec, state: NodeState) -> Self {
        Self { id: spec.id, http: spec.http, peer: spec.peer, zone: spec.zone, state, ..Self::default() }
    }
}

/// A full quota of a group, of which little can be evicted. New keys there are soon evicted or refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FullQuotaView {
    /// The group.
    pub group: GroupId,
    /// The namespace whose quota is full, or `None` for the group's share of memory.
    pub namespace: Option<String>,
    /// The part of the quota's usage that can be evicted, in percent.
    pub evictable_percent: u64,
}

/// The name, database number and settings of a namespace after a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceConfig {
    /// The namespace's name, or its database number if it has no name.
    pub name: String,
    /// The database number, for `SELECT`.
    pub db: u16,
    /// The namespace's own settings, without inherited values.
    pub settings: NamespaceSettings,
}

/// The settings and usage of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceView {
    /// The namespace's name, or its database number if it has no name.
    pub name: String,
    /// The database number, for `SELECT`.
    pub db: u16,
    /// The namespace's own settings, without inherited values.
    pub settings: NamespaceSettings,
    /// The effective eviction policy, inherited from the `default` namespace if unset.
    pub eviction: EvictionPolicy,
    /// The number of keys, including expired keys that have not been removed yet.
    pub keys: u64,
    /// Memory used by the keys and values, in bytes, not counting replicas.
    pub bytes: u64,
    /// The number of keys with a TTL.
    pub expiring: u64,
}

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

/// The identity and addresses of a node. Sent in `POST /v1/cluster/nodes` and in a peer's join request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeSpec {
    /// The node id.
    pub id: NodeId,
    /// The address of the node's HTTP API.
    pub http: String,
    /// The address at which peers reach the node.
    pub peer: String,
    /// Failure zone.
    #[serde(default)]
    pub zone: String,
    /// The address of the standalone Redis port, if enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resp: Option<String>,
    /// The address of the Redis Cluster port, if enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resp_cluster: Option<String>,
}

/// The node's readiness: the response to `GET /readyz?verbose`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReadyView {
    /// Whether every check passed.
    pub ready: bool,
    /// The result of each check.
    pub checks: Vec<ReadyCheck>,
}

/// One check of [`ReadyView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReadyCheck {
    /// The name of the check, such as `joined`, `leaders`, `caught-up`, `replicas` or `disk`.
    pub name: String,
    /// Whether the check passed.
    pub ok: bool,
    /// Details of the check's result.
    pub detail: String,
}

/// A token or another user, without its passwords.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenView {
    /// The token id, which is not secret.
    pub id: String,
    /// The name of the token's user.
    pub name: String,
    /// The permissions, as rules of `ACL SETUSER`: one string for each selector (a set of rules for commands,
    /// keys, channels and namespaces), then one for each cluster-wide right, such as `admin`.
    pub allow: Vec<String>,
    /// The names in the token's `db=` rules whose namespace was deleted, or did not exist when the rule was
    /// set. `allow` omits them, because they give no access to a new namespace of that name. Absent if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dead_bindings: Vec<String>,
    /// When the token was created, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub created_ms: UnixTime,
    /// When the token expires, as Unix time in ms; `null` if it never expires.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub expires_ms: Option<UnixTime>,
    /// The token's rate limit in operations per second, per node; absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operations_per_second: Option<u64>,
}

/// Why a value cannot be stored with its media type.
#[derive(Debug, thiserror::Error)]
pub enum ContentTypeError {
    /// The media type is malformed or too long.
    #[error(
        "invalid Content-Type: expected type/subtype in at most {CONTENT_TYPE_BYTES_MAX} ASCII characters"
    )]
    Type,
    /// The media type is JSON, but the value is not valid JSON.
    #[error("the body is not JSON: {0}")]
    Json(serde_json::Error),
}

/// Returns the content type for a value sent with this `Content-Type`. The value's bytes are stored
/// unchanged. A value that is not the UTF-8 text or JSON that its `charset` promises keeps its media type.
///
/// # Errors
/// [`ContentTypeError::Type`] if the media type is malformed or too long, and [`ContentTypeError::Json`] if
/// it is `application/json`, without parameters, but the value is not JSON.
pub fn content_of(content_type: Option<&[u8]>, bytes: &Bytes) -> Result<Content, ContentTypeError> {
    let Some(content_type) = content_type else { return Ok(Content::Octets) };
    let media_type = std::str::from_utf8(content_type).map_err(|_| ContentTypeError::Type)?.trim();
    match normalize_media_type(media_type).as_str() {
        // The form type is what `curl -d` sends by default, so it says nothing about the value.
        "application/octet-stream" | "application/x-www-form-urlencoded" => Ok(Content::Octets),
        "application/json" => json_content(bytes),
        other if is_utf8_json(other) => json_content(bytes).or_else(|_| media_content(media_type)),
        "text/plain" | "text/plain;charset=utf-8" if std::str::from_utf8(bytes).is_ok() => Ok(Content::Text),
        _ => media_content(media_type),
    }
}

/// Returns a media type in lower case, without blanks and quotes, for comparisons.
pub fn normalize_media_type(media_type: &str) -> String {
    media_type.chars().filter(|c| !matches!(c, ' ' | '\t' | '"')).collect::<String>().to_ascii_lowercase()
}

/// Returns whether a normalized media type is JSON whose parameters add nothing, because JSON is always UTF-8
/// (RFC 8259, section 8.1).
fn is_utf8_json(media_type: &str) -> bool {
    let mut parts = media_type.split(';');
    parts.next() == Some("application/json")
        && parts.all(|parameter| matches!(parameter, "" | "charset=utf-8" | "charset=utf8"))
}

fn json_content(bytes: &Bytes) -> Result<Content, ContentTypeError> {
    let raw: &RawValue = serde_json::from_slice(bytes).map_err(ContentTypeError::Json)?;

    // `Content::Json` is for JSON other than a string, and `Content::Text` has no quotes. A JSON string
    // keeps its bytes only as a value of a named media type.
    match raw.get().starts_with('"') {
        true => Ok(Content::Media(Bytes::from_static(b"application/json"))),
        false => Ok(Content::Json),
    }
}

fn media_content(name: &str) -> Result<Content, ContentTypeError> {
    let printable = name.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if name.len() > CONTENT_TYPE_BYTES_MAX || !printable || !name.contains('/') {
        return Err(ContentTypeError::Type);
    }
    Ok(Content::Media(Bytes::copy_from_slice(name.as_bytes())))
}
