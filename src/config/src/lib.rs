//! Node configuration and its sources: flags, environment, file and defaults.
//!
//! [`settings`] defines every setting once. [`load`] merges the sources. [`validation`] rejects invalid
//! configurations. [`online`] applies the values that were set for the whole cluster while it runs.
//! [`namespace`] has the settings of a namespace, and [`resource_plan`] the sizes that depend on the machine.
//!
//! To add a setting, add a field to [`Config`] and a row to [`settings::SETTINGS`], which defines its flag,
//! its environment variable and its key in the file.

#![forbid(unsafe_code)]

mod error;
pub mod limits;
pub mod load;
pub mod log_filter;
pub mod namespace;
pub mod node_defaults;
pub mod online;
mod protected_mode;
pub mod read_consistency;
pub mod resource_plan;
pub mod saves;
mod secret;
pub mod settings;
pub mod spelling;
pub mod text_file;
mod tls;
pub mod units;
pub mod validation;
pub mod verbatim;

use std::net::SocketAddr;
use std::path::PathBuf;

pub use error::ConfigError;
pub use protected_mode::ProtectedMode;
use quorate_primitives::NodeId;
use quorate_primitives::version::ClusterVersion;
pub use read_consistency::{Consistency, ParseConsistencyError};
pub use secret::Secret;
use serde::{Deserialize, Serialize};
pub use tls::TlsFiles;

use crate::limits::REQUEST_TIMEOUT_DEFAULT;
use crate::namespace::{EvictionPolicy, KeyspaceEventFlags};
use crate::resource_plan::HostLimits;
use crate::saves::{SavePoints, ShutdownSave};

/// The complete configuration of a node. Every field is also a flag of `serve`, a key of its file and an
/// environment variable ([`settings`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// The node id, starting at 1; the default 0 means that none is set. It must never be reused.
    pub id: NodeId,
    /// Whether an empty data directory gets a random id, and replaces the members that have its peer address.
    pub auto_id: bool,
    /// The directory of the log, the snapshots and the node identity. Locked while the node runs.
    pub data_dir: PathBuf,
    /// The listen address of the HTTP API.
    pub http: SocketAddr,
    /// The listen address for peer connections.
    pub peer: SocketAddr,
    /// False if the setting `http` is `none`. Nothing listens at that address then.
    #[serde(skip)]
    pub serves_http: bool,
    /// False if the setting `peer` is `none`. The node then stays a cluster of one.
    #[serde(skip)]
    pub accepts_peers: bool,
    /// The listen address of the standalone Redis port, or `None` if disabled. On this port any node serves
    /// any key.
    pub resp: Option<SocketAddr>,
    /// The further addresses of the setting `resp`, each with whether the node also starts without it.
    #[serde(skip)]
    pub resp_others: Vec<(SocketAddr, bool)>,
    /// The listen address of the Redis Cluster port, or `None` if disabled.
    pub resp_cluster: Option<SocketAddr>,
    /// The Unix socket for standalone Redis clients, if any.
    pub unixsocket: Option<PathBuf>,
    /// The file mode of `unixsocket`, or `None` to leave it to the umask.
    pub unixsocketperm: Option<u32>,
    /// HTTP address that other nodes and clients use, if it differs from `http`.
    pub advertise_http: Option<String>,
    /// Peer address that other nodes use, if it differs from `peer`.
    pub advertise_peer: Option<String>,
    /// Address of the Redis protocol that clients use, if it differs from `resp`.
    pub advertise_resp: Option<String>,
    /// Address that clients of Redis Cluster use, if it differs from `resp_cluster`.
    pub advertise_resp_cluster: Option<String>,
    /// The default read consistency of Redis connections.
    pub resp_consistency: Consistency,
    /// Whether the pipelined writes of a Redis connection take effect in order even if they go to different
    /// groups.
    pub ordered_pipelines: bool,
    /// The maximum number of concurrent connections on each of the two Redis ports.
    pub resp_connections: usize,
    /// Seconds after which an idle Redis client is disconnected. 0: never.
    pub timeout: u64,
    /// Seconds after which an idle Redis connection gets TCP keepalive probes. 0 disables them.
    pub tcp_keepalive: u64,
    /// The maximum number of HTTP connections. It is no setting, but a low limit of open files lowers it.
    #[serde(skip)]
    pub http_connections: usize,
    /// The highest `resp_connections` that the limit of open files allows.
    #[serde(skip)]
    pub resp_connections_ceiling: usize,
    /// The memory and the volume that the node may use.
    #[serde(skip)]
    pub host: HostLimits,
    /// The text and the source of each setting when the node started. Secrets are hidden.
    #[serde(skip)]
    pub sources: Vec<load::RawSetting>,
    /// Whether the Redis protocol's `DEBUG` is allowed: for tests only.
    pub resp_debug: bool,
    /// The name under which Sentinel clients look up the master.
    pub sentinel_master_name: String,
    /// The certificate for clients, and for peers unless they have a separate one. `None` disables TLS.
    pub tls_cert: Option<PathBuf>,
    /// Private key of `tls_cert`.
    pub tls_key: Option<PathBuf>,
    /// The CAs that sign peer certificates, and client certificates if these are required.
    pub tls_ca: Option<PathBuf>,
    /// Whether clients must present a certificate (mutual TLS).
    pub tls_client_auth: bool,
    /// Certificate for peers, if it differs from `tls_cert`.
    pub peer_tls_cert: Option<PathBuf>,
    /// Private key of `peer_tls_cert`.
    pub peer_tls_key: Option<PathBuf>,
    /// The CAs that sign peer certificates, if they differ from `tls_ca`.
    pub peer_tls_ca: Option<PathBuf>,
    /// Whether other machines may reach this node without encryption.
    pub allow_insecure: bool,
    /// Like `allow_insecure`, but only for the listener at `resp`.
    pub allow_insecure_resp: bool,
    /// Whether clients need a token for everything except `/livez` and `/readyz`.
    pub auth: bool,
    /// File of the root token, which allows everything. It is the same on every node.
    pub root_token_file: Option<PathBuf>,
    /// The password of the user `default`.
    #[serde(skip)]
    pub requirepass: Option<Secret>,
    /// A Redis ACL file with users.
    pub acl_file: Option<PathBuf>,
    /// Users, as the text of an ACL file.
    #[serde(skip)]
    pub acl_users: Option<Secret>,
    /// Whether a new user may use all channels, rather than none.
    pub acl_pubsub_default: bool,
    /// The commands that no user may run on this node, in lower case.
    pub disabled_commands: Vec<String>,
    /// Whether an address that tries many different passwords is locked out for a while.
    pub auth_lockout: bool,
    /// The number of entries that `ACL LOG` keeps.
    pub acllog_max_len: usize,
    /// The clients that are accepted while the `default` user needs no password.
    pub protected_mode: ProtectedMode,
    /// Whether `/metrics` needs no authentication.
    pub metrics_open: bool,
    /// Host names that HTTP clients may use for this node besides its own, in lower case. `*.example` stands
    /// for all names below `example`, and `*` for any name.
    pub allowed_hosts: Vec<String>,
    /// The slow log threshold, in ms. 0 disables the slow log.
    pub slow_log: u64,
    /// Whether the key of a slow operation may be logged.
    pub log_keys: bool,
    /// The failure zone, used for replica placement and shown to operators.
    pub zone: String,
    /// The name that other nodes must have too when this node bootstraps a cluster with them, joins through
    /// them or admits them. `None` matches only `None`.
    pub cluster_name: Option<String>,
    /// Peer addresses used to bootstrap the cluster, to join it, or to rediscover it after an address change.
    pub seeds: Vec<String>,
    /// Bootstrap a new cluster once this many empty nodes, and more than half of the seeds, have found each
    /// other. 0: only join the cluster of other nodes.
    pub bootstrap_expect: usize,
    /// The number of data groups of a new cluster. 0: automatic, following the number of nodes.
    pub groups: u32,
    /// The replication factor of a new cluster: the number of voters per group.
    pub replication_factor: usize,
    /// Whether a new cluster rebalances replicas and leaders automatically.
    pub rebalance: bool,
    /// The eviction policy that this node gives the cluster.
    pub maxmemory_policy: EvictionPolicy,
    /// The keyspace events that this node gives the cluster.
    pub notify_keyspace_events: KeyspaceEventFlags,
    /// The data files of Redis, relative to `data_dir`. A new single node imports the first that exists.
    pub import_files: Vec<PathBuf>,
    /// The dump that a save writes, relative to `data_dir`, if any.
    pub dbfilename: Option<PathBuf>,
    /// When a single node writes its dump automatically.
    pub save: SavePoints,
    /// Whether a single node writes its dump after SIGINT.
    pub shutdown_on_sigint: ShutdownSave,
    /// Whether a single node writes its dump after SIGTERM.
    pub shutdown_on_sigterm: ShutdownSave,
    /// How long a node may be down before its replicas are replaced on other nodes, in ms.
    pub replace_after: u64,
    /// The version above which this node keeps its cluster from rising.
    pub cluster_version_max: ClusterVersion,
    /// The memory limit for this node's maps and log, in bytes. Above it, writes fail with `quota-exceeded`.
    pub memory_max: u64,
    /// Limit for the buffers of all clients, in bytes. 0 derives it from `memory_max`.
    pub client_memory_max: u64,
    /// Limit for all idempotency records on this node, in bytes. `None` derives it from the memory limit.
    pub idempotency_memory: Option<u64>,
    /// Longest value accepted, in bytes.
    pub value_max: usize,
    /// Size of a segment of the log, in bytes.
    pub log_segment: u64,
    /// A group takes a snapshot after this many bytes of new log entries.
    pub snapshot_log: u64,
    /// Seconds after which a group with new entries takes a snapshot.
    pub snapshot_interval: u64,
    /// The most snapshot bytes sent per second, to all followers combined. Below it, the rate adapts to
    /// client latency.
    pub snapshot_rate: u64,
    /// The time between two comparisons of all replicas, in ms. 0 disables them.
    pub verify_interval: u64,
    /// How long a client's request may take, in ms, unless it states its own timeout.
    pub request_timeout: u64,
    /// The time after a write within which a client that uses `CLIENT TRACKING` receives the invalidation
    /// or is disconnected, in ms. The user documentation promises the default, so there is no flag. Tests
    /// on a busy machine need more.
    #[serde(skip)]
    pub tracking_timeout: u64,
    /// Replaces the time limit of scripts and transactions, in ms. It is for tests too, and has no flag.
    #[serde(skip)]
    pub script_timeout: Option<u64>,
    /// Whether a cluster that this node bootstraps starts its versions at 0, instead of at the Unix time in
    /// microseconds. It is for tests too, and has no flag.
    #[serde(skip)]
    pub starts_versions_at_zero: bool,
    /// The abbreviated hash of the commit from which the binary was built, if it is known. It has no flag.
    #[serde(skip)]
    pub commit: Option<String>,
    /// Heartbeat interval, ms.
    pub heartbeat: u64,
    /// The minimum election timeout, in ms. The lease lasts as long as the maximum election timeout.
    pub election_min: u64,
    /// Longest election timeout, ms.
    pub election_max: u64,
    /// The longest time in ms from a `semi-sync` write, which may be acknowledged before it is synced to
    /// disk, to the start of its sync.
    pub sync_within: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: 0,
            auto_id: false,
            data_dir: PathBuf::from("quorate-data"),
            http: SocketAddr::from(([127, 0, 0, 1], 7070)),
            peer: SocketAddr::from(([127, 0, 0, 1], 7170)),
            resp: Some(SocketAddr::from(([127, 0, 0, 1], 7270))),
            resp_cluster: Some(SocketAddr::from(([127, 0, 0, 1], 7370))),
            unixsocket: None,
            unixsocketperm: None,
            advertise_http: None,
            advertise_peer: None,
            advertise_resp: None,
            advertise_resp_cluster: None,
            serves_http: true,
            accepts_peers: true,
            resp_others: Vec::new(),
            resp_consistency: Consistency::Linearizable,
            ordered_pipelines: true,
            resp_connections: crate::limits::RESP_CONNECTIONS_DEFAULT,
            timeout: 0,
            tcp_keepalive: 300,
            http_connections: crate::limits::HTTP_CONNECTIONS_MAX,
            resp_connections_ceiling: usize::MAX,
            host: HostLimits::default(),
            sources: Vec::new(),
            resp_debug: false,
            sentinel_master_name: "quorate".to_owned(),
            tls_cert: None,
            tls_key: None,
            tls_ca: None,
            tls_client_auth: false,
            peer_tls_cert: None,
            peer_tls_key: None,
            peer_tls_ca: None,
            allow_insecure: false,
            allow_insecure_resp: false,
            auth: false,
            root_token_file: None,
            requirepass: None,
            acl_file: None,
            acl_users: None,
            acl_pubsub_default: false,
            disabled_commands: Vec::new(),
            auth_lockout: true,
            acllog_max_len: 128,
            protected_mode: ProtectedMode::Private,
            metrics_open: false,
            allowed_hosts: Vec::new(),
            slow_log: 100,
            log_keys: false,
            zone: String::new(),
            cluster_name: None,
            seeds: Vec::new(),
            bootstrap_expect: 0,
            groups: 0,
            replication_factor: 3,
            rebalance: true,
            maxmemory_policy: EvictionPolicy::INITIAL,
            notify_keyspace_events: KeyspaceEventFlags::default(),
            import_files: ["appendonlydir/appendonly.aof.manifest", "appendonly.aof", "dump.rdb"]
                .map(PathBuf::from)
                .to_vec(),
            dbfilename: None,
            save: SavePoints::default(),
            shutdown_on_sigint: ShutdownSave::Default,
            shutdown_on_sigterm: ShutdownSave::Default,
            replace_after: 300_000,
            cluster_version_max: ClusterVersion::RELEASED,
            memory_max: 4 << 30,
            client_memory_max: 0,
            idempotency_memory: None,
            value_max: quorate_primitives::limits::VALUE_BYTES_MAX_DEFAULT,
            log_segment: 64 << 20,
            snapshot_log: 64 << 20,
            snapshot_interval: 600,
            snapshot_rate: 1 << 30,
            verify_interval: 86_400_000,
            request_timeout: REQUEST_TIMEOUT_DEFAULT.as_millis() as u64,
            tracking_timeout: 1000,
            script_timeout: None,
            starts_versions_at_zero: false,
            commit: None,
            heartbeat: 100,
            election_min: 300,
            election_max: 500,
            sync_within: 100,
        }
    }
}
