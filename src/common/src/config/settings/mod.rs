//! The only list of the settings of `serve`: the name of each, its meaning, and how its text is read.
//!
//! The flag (`--data-dir`), the key in the file (`data-dir`) and the environment variable
//! (`QUORATE_DATA_DIR`) are all made from the same name, so they always match.

mod process;
mod read;
mod security;

use super::consistency::NoConsistency;
use super::units::{duration_or, size};
pub use process::{LogFormat, Settings};
use read::{address, address_or_none, fits, host_port, list, number, put, text, whole_seconds, yes_no};

/// One setting.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// Its name in kebab case.
    pub name: &'static str,
    /// What its value looks like.
    pub value: &'static str,
    /// Its default as a user would write it, if it has one.
    pub default: Option<&'static str>,
    /// One sentence for `--help`.
    pub help: &'static str,
    apply: fn(&mut Settings, &str) -> Result<(), String>,
}

impl Setting {
    /// The environment variable of the same name.
    pub fn env(&self) -> String {
        format!("QUORATE_{}", self.name.replace('-', "_").to_ascii_uppercase())
    }

    /// Reads `text` into `settings`.
    ///
    /// # Errors
    /// A sentence for the user when the text does not fit.
    pub fn apply(&self, settings: &mut Settings, text: &str) -> Result<(), String> {
        (self.apply)(settings, text.trim())
    }
}

/// Every setting, in the order of `--help`.
pub const SETTINGS: &[Setting] = &[
    Setting {
        name: "id",
        value: "N",
        default: None,
        help: "Id of this node: unique for ever, from 1",
        apply: |s, t| put(&mut s.node.id, number(t)),
    },
    Setting {
        name: "data-dir",
        value: "DIR",
        default: Some("quorate-data"),
        help: "Folder of the log, the snapshots and the identity",
        apply: |s, t| put(&mut s.node.data_dir, text(t).map(Into::into)),
    },
    Setting {
        name: "http",
        value: "IP:PORT",
        default: Some("127.0.0.1:7070"),
        help: "Where the HTTP API listens",
        apply: |s, t| put(&mut s.node.http, address(t)),
    },
    Setting {
        name: "peer",
        value: "IP:PORT",
        default: Some("127.0.0.1:7170"),
        help: "Where peers connect",
        apply: |s, t| put(&mut s.node.peer, address(t)),
    },
    Setting {
        name: "resp",
        value: "IP:PORT|none",
        default: Some("127.0.0.1:7270"),
        help: "Where the Redis protocol listens; any node answers for any key",
        apply: |s, t| put(&mut s.node.resp, address_or_none(t)),
    },
    Setting {
        name: "resp-cluster",
        value: "IP:PORT|none",
        default: Some("127.0.0.1:7370"),
        help: "Where the Redis protocol listens for clients of Redis Cluster",
        apply: |s, t| put(&mut s.node.resp_cluster, address_or_none(t)),
    },
    Setting {
        name: "advertise-http",
        value: "HOST:PORT",
        default: None,
        help: "HTTP address told to others, if it differs from --http",
        apply: |s, t| put(&mut s.node.advertise_http, host_port(t).map(Some)),
    },
    Setting {
        name: "advertise-peer",
        value: "HOST:PORT",
        default: None,
        help: "Peer address told to others, if it differs from --peer",
        apply: |s, t| put(&mut s.node.advertise_peer, host_port(t).map(Some)),
    },
    Setting {
        name: "advertise-resp",
        value: "HOST:PORT",
        default: None,
        help: "Address of the Redis protocol told to others, if it differs from --resp",
        apply: |s, t| put(&mut s.node.advertise_resp, host_port(t).map(Some)),
    },
    Setting {
        name: "advertise-resp-cluster",
        value: "HOST:PORT",
        default: None,
        help: "Address told to clients of Redis Cluster, if it differs from --resp-cluster",
        apply: |s, t| put(&mut s.node.advertise_resp_cluster, host_port(t).map(Some)),
    },
    Setting {
        name: "resp-consistency",
        value: "linearizable|lease|local",
        default: Some("linearizable"),
        help: "How fresh reads of the Redis protocol are unless a connection asks for less",
        apply: |s, t| put(&mut s.node.resp_consistency, t.parse().map_err(|e: NoConsistency| e.to_string())),
    },
    Setting {
        name: "resp-connections",
        value: "N",
        default: Some("10000"),
        help: "Connections of the Redis protocol served at once, on each of its two addresses",
        apply: |s, t| put(&mut s.node.resp_connections, number(t)),
    },
    Setting {
        name: "resp-debug",
        value: "yes|no",
        default: Some("no"),
        help: "Whether clients of the Redis protocol may use DEBUG, which is for tests",
        apply: |s, t| put(&mut s.node.resp_debug, yes_no(t)),
    },
    security::TLS_CERT,
    security::TLS_KEY,
    security::TLS_CA,
    security::TLS_CLIENT_AUTH,
    security::PEER_TLS_CERT,
    security::PEER_TLS_KEY,
    security::PEER_TLS_CA,
    security::ALLOW_INSECURE,
    security::AUTH,
    security::ROOT_TOKEN_FILE,
    security::METRICS_OPEN,
    security::ALLOWED_HOSTS,
    Setting {
        name: "zone",
        value: "NAME",
        default: None,
        help: "Failure zone, for people and placement",
        apply: |s, t| put(&mut s.node.zone, Ok(t.to_owned())),
    },
    Setting {
        name: "seeds",
        value: "HOST:PORT,…",
        default: None,
        help: "Peer addresses of nodes to form the cluster with, to join, or to find again after a move",
        apply: |s, t| put(&mut s.node.seeds, list(t)),
    },
    Setting {
        name: "bootstrap-expect",
        value: "N",
        default: Some("0"),
        help: "Form a new cluster once this many fresh nodes found each other; 0: only join",
        apply: |s, t| put(&mut s.node.bootstrap_expect, number(t)),
    },
    Setting {
        name: "groups",
        value: "N",
        default: Some("0"),
        help: "Data groups of a new cluster; 0: one for each of its first nodes",
        apply: |s, t| put(&mut s.node.groups, number(t)),
    },
    Setting {
        name: "replication",
        value: "N",
        default: Some("3"),
        help: "Voters of each group of a new cluster",
        apply: |s, t| put(&mut s.node.replication, number(t)),
    },
    Setting {
        name: "rebalance",
        value: "yes|no",
        default: Some("yes"),
        help: "Whether replicas and leaderships of a new cluster move by themselves; `quorate rebalance` changes it",
        apply: |s, t| put(&mut s.node.rebalance, yes_no(t)),
    },
    Setting {
        name: "replace-after",
        value: "TIME",
        default: Some("5m"),
        help: "Time after which others take over the replicas of a node that is down; a bare number is milliseconds",
        apply: |s, t| put(&mut s.node.replace_after, duration_or(t, Some(1))),
    },
    Setting {
        name: "memory-max",
        value: "SIZE",
        default: Some("4GiB"),
        help: "Bytes that maps and log of this node may hold in memory; near it, keys make room for others",
        apply: |s, t| put(&mut s.node.memory_max, size(t)),
    },
    Setting {
        name: "client-memory-max",
        value: "SIZE",
        default: Some("0"),
        help: "Limit for all client buffers; above it the largest clients are disconnected. 0: an eighth of --memory-max, at least 96MiB",
        apply: |s, t| put(&mut s.node.client_memory_max, size(t)),
    },
    Setting {
        name: "value-max",
        value: "SIZE",
        default: Some("1MiB"),
        help: "Longest value accepted",
        apply: |s, t| put(&mut s.node.value_max, size(t).and_then(fits)),
    },
    Setting {
        name: "log-segment",
        value: "SIZE",
        default: Some("64MiB"),
        help: "Size of a segment of the log",
        apply: |s, t| put(&mut s.node.log_segment, size(t)),
    },
    Setting {
        name: "snapshot-log",
        value: "SIZE",
        default: Some("64MiB"),
        help: "Log after which a group takes a snapshot",
        apply: |s, t| put(&mut s.node.snapshot_log, size(t)),
    },
    Setting {
        name: "snapshot-interval",
        value: "TIME",
        default: Some("10m"),
        help: "Time after which a group with new entries takes a snapshot; a bare number is seconds",
        apply: |s, t| put(&mut s.node.snapshot_interval, whole_seconds(t)),
    },
    Setting {
        name: "snapshot-rate",
        value: "SIZE",
        default: Some("16MiB"),
        help: "Most bytes of snapshots sent to other nodes in one second",
        apply: |s, t| put(&mut s.node.snapshot_rate, size(t)),
    },
    Setting {
        name: "heartbeat",
        value: "TIME",
        default: Some("50ms"),
        help: "Heartbeat interval; a bare number is milliseconds",
        apply: |s, t| put(&mut s.node.heartbeat, duration_or(t, Some(1))),
    },
    Setting {
        name: "election-min",
        value: "TIME",
        default: Some("250ms"),
        help: "Shortest election timeout; a bare number is milliseconds",
        apply: |s, t| put(&mut s.node.election_min, duration_or(t, Some(1))),
    },
    Setting {
        name: "election-max",
        value: "TIME",
        default: Some("500ms"),
        help: "Longest election timeout, and the length of the lease; a bare number is milliseconds",
        apply: |s, t| put(&mut s.node.election_max, duration_or(t, Some(1))),
    },
    Setting {
        name: "rest-after",
        value: "TIME",
        default: Some("1s"),
        help: "Time without requests after which a group does without heartbeats of its own; 0: never",
        apply: |s, t| put(&mut s.node.rest_after, duration_or(t, Some(1))),
    },
    Setting {
        name: "sync-within",
        value: "TIME",
        default: Some("100ms"),
        help: "Longest time from a semi-sync or async write to the sync of the log; at most 1s",
        apply: |s, t| put(&mut s.node.sync_within, duration_or(t, Some(1))),
    },
    process::LOG,
    process::LOG_FORMAT,
    process::SLOW_LOG,
    process::LOG_KEYS,
    process::THREADS,
    process::DRAIN_TIMEOUT,
    process::OTLP_ENDPOINT,
];

#[cfg(test)]
mod tests;
