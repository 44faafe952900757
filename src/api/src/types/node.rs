//! The identity, status and readiness of a node.

use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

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
