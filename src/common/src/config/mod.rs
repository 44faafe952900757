//! The configuration of a node and its sources: flags, environment, file and defaults.
//!
//! [`settings`] lists every setting once. [`load`] combines the sources. [`validation`] refuses configurations
//! that cannot work.

pub mod validation;
pub mod consistency;
pub mod load;
mod tls;
pub mod settings;
pub mod units;

use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_base::NodeId;
use serde::{Deserialize, Serialize};

pub use consistency::{Consistency, NoConsistency};
pub use tls::TlsFiles;

/// The complete configuration of a node. Every field is also a flag of `serve`, a key of its file and an
/// environment variable ([`settings`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Node id: unique for ever, from 1.
    pub id: NodeId,
    /// Folder of the log, the snapshots and the identity; locked while the node runs.
    pub data_dir: PathBuf,
    /// Where the HTTP API listens.
    pub http: SocketAddr,
    /// Where peers connect.
    pub peer: SocketAddr,
    /// Where the Redis protocol listens for ordinary clients, or `None` if it does not. Any node answers for
    /// any key.
    pub resp: Option<SocketAddr>,
    /// Where the Redis protocol listens for clients of Redis Cluster, or `None` if it does not.
    pub resp_cluster: Option<SocketAddr>,
    /// HTTP address that other nodes and clients use, if it differs from `http`.
    pub advertise_http: Option<String>,
    /// Peer address that other nodes use, if it differs from `peer`.
    pub advertise_peer: Option<String>,
    /// Address of the Redis protocol that clients use, if it differs from `resp`.
    pub advertise_resp: Option<String>,
    /// Address that clients of Redis Cluster use, if it differs from `resp_cluster`.
    pub advertise_resp_cluster: Option<String>,
    /// How fresh reads of the Redis protocol are unless a connection asks for less.
    pub resp_consistency: Consistency,
    /// Connections of the Redis protocol served at once, on each of its two addresses.
    pub resp_connections: usize,
    /// Whether the Redis protocol's `DEBUG` is allowed: for tests only.
    pub resp_debug: bool,
    /// Certificate for clients, and for peers unless there is a separate one. `None`: plain text.
    pub tls_cert: Option<PathBuf>,
    /// Private key of `tls_cert`.
    pub tls_key: Option<PathBuf>,
    /// Authorities that sign the certificates of peers, and those of clients if these must show one.
    pub tls_ca: Option<PathBuf>,
    /// Whether clients must show a certificate.
    pub tls_client_auth: bool,
    /// Certificate for peers, if it differs from `tls_cert`.
    pub peer_tls_cert: Option<PathBuf>,
    /// Private key of `peer_tls_cert`.
    pub peer_tls_key: Option<PathBuf>,
    /// Authorities that sign the certificates of peers, if they differ from `tls_ca`.
    pub peer_tls_ca: Option<PathBuf>,
    /// Whether other machines may reach this node without encryption.
    pub allow_insecure: bool,
    /// Whether clients need a token for everything except `/livez` and `/readyz`.
    pub auth: bool,
    /// File of the root token, which allows everything. It is the same on every node.
    pub root_token_file: Option<PathBuf>,
    /// Whether `/metrics` needs no token although `auth` is on.
    pub metrics_open: bool,
    /// Host names that HTTP clients may use for this node besides its own, in lower case. `*.example` stands
    /// for all names below `example`, and `*` for any name.
    pub allowed_hosts: Vec<String>,
    /// Time in ms from which an operation is logged and kept as slow. 0: none is.
    pub slow_log: u64,
    /// Whether the key of a slow operation may be logged.
    pub log_keys: bool,
    /// Failure zone, for people and placement.
    pub zone: String,
    /// Peer addresses of nodes to form the cluster with, to join, or to find again after a move.
    pub seeds: Vec<String>,
    /// Form a new cluster once this many fresh nodes found each other; 0: only join.
    pub bootstrap_expect: usize,
    /// Data groups of a new cluster; 0: one for each node of the first cluster.
    pub groups: u32,
    /// Voters of each group of a new cluster.
    pub replication: usize,
    /// Whether replicas and leaderships of a new cluster move by themselves.
    pub rebalance: bool,
    /// Milliseconds after which others replace a node that is down.
    pub replace_after: u64,
    /// Bytes that the maps and the log of this node may hold in memory; past it writes answer `quota-exceeded`.
    pub memory_max: u64,
    /// Limit for the buffers of all clients, in bytes. 0 derives it from `memory_max`.
    pub client_memory_max: u64,
    /// Longest value accepted, in bytes.
    pub value_max: usize,
    /// Size of a segment of the log, in bytes.
    pub log_segment: u64,
    /// Bytes of log after which a group takes a snapshot.
    pub snapshot_log: u64,
    /// Seconds after which a group with new entries takes a snapshot.
    pub snapshot_interval: u64,
    /// Bytes of snapshots this node sends each second, over all followers.
    pub snapshot_rate: u64,
    /// Heartbeat interval, ms.
    pub heartbeat: u64,
    /// Shortest election timeout, ms; the lease is as long as the longest.
    pub election_min: u64,
    /// Longest election timeout, ms.
    pub election_max: u64,
    /// Time in ms without requests after which a group rests, that is, stops its heartbeats. 0: never.
    pub rest_after: u64,
    /// The longest time in ms from a `semi-sync` write to the start of its sync.
    pub sync_within: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: 0,
            data_dir: PathBuf::from("quorate-data"),
            http: SocketAddr::from(([127, 0, 0, 1], 7070)),
            peer: SocketAddr::from(([127, 0, 0, 1], 7170)),
            resp: Some(SocketAddr::from(([127, 0, 0, 1], 7270))),
            resp_cluster: Some(SocketAddr::from(([127, 0, 0, 1], 7370))),
            advertise_http: None,
            advertise_peer: None,
            advertise_resp: None,
            advertise_resp_cluster: None,
            resp_consistency: Consistency::Linearizable,
            resp_connections: crate::limits::RESP_CONNECTIONS_DEFAULT,
            resp_debug: false,
            tls_cert: None,
            tls_key: None,
            tls_ca: None,
            tls_client_auth: false,
            peer_tls_cert: None,
            peer_tls_key: None,
            peer_tls_ca: None,
            allow_insecure: false,
            auth: false,
            root_token_file: None,
            metrics_open: false,
            allowed_hosts: Vec::new(),
            slow_log: 100,
            log_keys: false,
            zone: String::new(),
            seeds: Vec::new(),
            bootstrap_expect: 0,
            groups: 0,
            replication: 3,
            rebalance: true,
            replace_after: 300_000,
            memory_max: 4 << 30,
            client_memory_max: 0,
            value_max: quorate_base::limits::VALUE_BYTES_MAX_DEFAULT,
            log_segment: 64 << 20,
            snapshot_log: 64 << 20,
            snapshot_interval: 600,
            snapshot_rate: 16 << 20,
            heartbeat: 50,
            election_min: 250,
            election_max: 500,
            rest_after: 1000,
            sync_within: 100,
        }
    }
}
