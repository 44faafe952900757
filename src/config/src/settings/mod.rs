//! The definitions of all `serve` settings: name, help text and parser.
//!
//! The flag (`--data-dir`), the key in the file (`data-dir`) and the environment variable
//! (`QUORATE_DATA_DIR`) are all derived from the same name, so they always match.

mod parsers;
mod process;
mod redis;
mod security;

use quorate_primitives::version::ClusterVersion;

use parsers::{address_or_none, assign, host_port, list, narrow_size, number, text, whole_seconds};
pub use parsers::{listen_address, yes_no};
pub use process::{LogFormat, Settings};

use super::read_consistency::ParseConsistencyError;
use super::units::{duration_ms, size};
use crate::ConfigError;

/// The definition of one `serve` setting.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The name, in kebab case.
    pub name: &'static str,
    /// The value placeholder for `--help`.
    pub value: &'static str,
    /// The default as a user would write it, if there is one.
    pub default: Option<&'static str>,
    /// One sentence for `--help`.
    pub help: &'static str,
    /// Parses a text (`t` in the definitions) and stores the value in the settings (`s`).
    apply: fn(&mut Settings, &str) -> Result<(), ConfigError>,
}

impl Setting {
    /// Returns the name of the setting's environment variable.
    pub fn env(&self) -> String {
        format!("QUORATE_{}", self.name.replace('-', "_").to_ascii_uppercase())
    }

    /// Returns the name that Redis uses for this setting, which is accepted as a flag and as a key in the
    /// file.
    pub fn redis_name(&self) -> Option<&'static str> {
        (self.name == "memory-max").then_some("maxmemory")
    }

    /// Returns whether the value contains passwords, so that it must not be shown.
    pub fn is_secret(&self) -> bool {
        [security::REQUIREPASS.name, security::ACL_USERS.name].contains(&self.name)
    }

    /// Parses `text` and stores the value in `settings`.
    ///
    /// # Errors
    /// The text is not a valid value of this setting. The message does not name the setting.
    pub fn apply(&self, settings: &mut Settings, text: &str) -> Result<(), ConfigError> {
        // A password may begin or end with a space.
        (self.apply)(settings, if self.is_secret() { text } else { text.trim() })
    }
}

/// Every setting, in the order of `--help`.
pub const SETTINGS: &[Setting] = &[
    Setting {
        name: "id",
        value: "N",
        default: None,
        help: "Node id, from 1; must be unique and never reused. Default: the id stored in --data-dir, or 1 for a \
             node without --seeds",
        apply: |s, t| assign(&mut s.node.id, number(t)),
    },
    Setting {
        name: "auto-id",
        value: "yes|no",
        default: Some("no"),
        help: "With an empty --data-dir, choose a random id and replace the member that has this node's peer \
             address. A removed node sets its data aside and joins again. A cluster is bootstrapped only if all \
             --seeds respond and are empty",
        apply: |s, t| assign(&mut s.node.auto_id, yes_no(t)),
    },
    Setting {
        name: "data-dir",
        value: "DIR",
        default: Some("quorate-data"),
        help: "Directory for the log, the snapshots and the node identity",
        apply: |s, t| assign(&mut s.node.data_dir, text(t).map(Into::into)),
    },
    Setting {
        name: "http",
        value: "[IP:]PORT|none",
        default: Some("127.0.0.1:7070"),
        help: "Listen address of the HTTP API",
        apply: |s, t| {
            s.node.serves_http = !parsers::is_none(t);
            assign(&mut s.node.http, parsers::address_or_unused(t))
        },
    },
    Setting {
        name: "peer",
        value: "[IP:]PORT|none",
        default: Some("127.0.0.1:7170"),
        help: "Listen address for connections from other nodes; none is only for a single node",
        apply: |s, t| {
            s.node.accepts_peers = !parsers::is_none(t);
            assign(&mut s.node.peer, parsers::address_or_unused(t))
        },
    },
    Setting {
        name: "resp",
        value: "[IP:]PORT|none",
        default: Some("127.0.0.1:7270"),
        help: "Listen address for standalone Redis clients; any node serves any key. Further addresses follow \
             after commas, with - before an optional one",
        apply: |s, t| {
            let (first, others) = t.split_once(',').unwrap_or((t, ""));
            s.node.resp_others = parsers::further_addresses(others)?;
            assign(&mut s.node.resp, address_or_none(first.trim()))
        },
    },
    Setting {
        name: "resp-cluster",
        value: "[IP:]PORT|none",
        default: Some("127.0.0.1:7370"),
        help: "Listen address for Redis Cluster clients",
        apply: |s, t| assign(&mut s.node.resp_cluster, address_or_none(t)),
    },
    redis::UNIXSOCKET,
    redis::UNIXSOCKETPERM,
    Setting {
        name: "advertise-http",
        value: "HOST:PORT",
        default: None,
        help: "Advertised HTTP address, if it differs from --http",
        apply: |s, t| assign(&mut s.node.advertise_http, host_port(t).map(Some)),
    },
    Setting {
        name: "advertise-peer",
        value: "HOST:PORT",
        default: None,
        help: "Advertised peer address, if it differs from --peer",
        apply: |s, t| assign(&mut s.node.advertise_peer, host_port(t).map(Some)),
    },
    Setting {
        name: "advertise-resp",
        value: "HOST:PORT",
        default: None,
        help: "Advertised address for standalone Redis clients, if it differs from --resp",
        apply: |s, t| assign(&mut s.node.advertise_resp, host_port(t).map(Some)),
    },
    Setting {
        name: "advertise-resp-cluster",
        value: "HOST:PORT",
        default: None,
        help: "Advertised address for Redis Cluster clients, if it differs from --resp-cluster",
        apply: |s, t| assign(&mut s.node.advertise_resp_cluster, host_port(t).map(Some)),
    },
    Setting {
        name: "resp-consistency",
        value: "linearizable|lease|local",
        default: Some("linearizable"),
        help: "Default read consistency of Redis connections",
        apply: |s, t| {
            let invalid = |error: ParseConsistencyError| ConfigError::new(error.to_string());
            assign(&mut s.node.resp_consistency, t.parse().map_err(invalid))
        },
    },
    Setting {
        name: "ordered-pipelines",
        value: "yes|no",
        default: Some("yes"),
        help: "Whether pipelined commands for different groups take effect in order, as in Redis; no is faster \
             with several groups",
        apply: |s, t| assign(&mut s.node.ordered_pipelines, yes_no(t)),
    },
    Setting {
        name: "resp-connections",
        value: "N",
        default: Some("10000"),
        help: "Maximum number of concurrent connections on each of the two Redis ports",
        apply: |s, t| assign(&mut s.node.resp_connections, number(t)),
    },
    redis::TIMEOUT,
    redis::TCP_KEEPALIVE,
    Setting {
        name: "resp-debug",
        value: "yes|no",
        default: Some("no"),
        help: "Allow the Redis DEBUG command (for tests only)",
        apply: |s, t| assign(&mut s.node.resp_debug, yes_no(t)),
    },
    Setting {
        name: "sentinel-master-name",
        value: "NAME",
        default: Some("quorate"),
        help: "Master name for Redis Sentinel clients; use the same on every node",
        apply: |s, t| assign(&mut s.node.sentinel_master_name, parsers::master_name(t)),
    },
    security::TLS_CERT,
    security::TLS_KEY,
    security::TLS_CA,
    security::TLS_CLIENT_AUTH,
    security::PEER_TLS_CERT,
    security::PEER_TLS_KEY,
    security::PEER_TLS_CA,
    security::ALLOW_INSECURE,
    redis::ALLOW_INSECURE_RESP,
    security::AUTH,
    security::ROOT_TOKEN_FILE,
    security::REQUIREPASS,
    security::ACL_FILE,
    security::ACL_USERS,
    security::ACL_PUBSUB_DEFAULT,
    security::DISABLED_COMMANDS,
    security::AUTH_LOCKOUT,
    security::ACLLOG_MAX_LEN,
    security::PROTECTED_MODE,
    security::METRICS_OPEN,
    security::ALLOWED_HOSTS,
    Setting {
        name: "zone",
        value: "NAME",
        default: None,
        help: "Failure zone of this node, used for replica placement and reported by INFO and HELLO",
        apply: |s, t| {
            s.node.zone = t.to_owned();
            Ok(())
        },
    },
    Setting {
        name: "cluster-name",
        value: "NAME",
        default: None,
        help: "Name of the cluster; an empty node bootstraps with, and joins through, only nodes with the same \
             name, or with none if it has none",
        apply: |s, t| assign(&mut s.node.cluster_name, parsers::cluster_name(t)),
    },
    Setting {
        name: "seeds",
        value: "HOST:PORT,…",
        default: None,
        help: "Peer addresses used to bootstrap the cluster, join it, or rediscover it after an address \
             change. A name stands for all its addresses",
        apply: |s, t| assign(&mut s.node.seeds, list(t)),
    },
    Setting {
        name: "bootstrap-expect",
        value: "N",
        default: None,
        help: "Bootstrap a new cluster once this many empty nodes, and more than half of --seeds, have found each \
             other; 0: only join. If a name in --seeds has several addresses, set it above half of all nodes. \
             Default: 0 with --seeds, otherwise 1",
        apply: |s, t| assign(&mut s.node.bootstrap_expect, number(t)),
    },
    Setting {
        name: "groups",
        value: "N",
        default: Some("0"),
        help: "Fixed number of data groups of a new cluster; 0: the fewest that give all nodes \
             equal shares. Redis Cluster clients are faster with one for each node",
        apply: |s, t| assign(&mut s.node.groups, number(t)),
    },
    Setting {
        name: "replication-factor",
        value: "N",
        default: Some("3"),
        help: "Replication factor of a new cluster (voters per group); change it later with \
               `quorate rebalance --replication-factor`",
        apply: |s, t| assign(&mut s.node.replication_factor, number(t)),
    },
    Setting {
        name: "rebalance",
        value: "yes|no",
        default: Some("yes"),
        help: "Whether a new cluster rebalances replicas and leaders automatically; change it later with \
             `quorate rebalance`",
        apply: |s, t| assign(&mut s.node.rebalance, yes_no(t)),
    },
    redis::MAXMEMORY_POLICY,
    redis::NOTIFY_KEYSPACE_EVENTS,
    redis::IMPORT_FILES,
    redis::DBFILENAME,
    redis::SAVE,
    redis::SHUTDOWN_ON_SIGINT,
    redis::SHUTDOWN_ON_SIGTERM,
    Setting {
        name: "replace-after",
        value: "TIME",
        default: Some("5m"),
        help: "How long a node may be down before its replicas are replaced on other nodes, and how long a single \
             additional node must be up before groups are added for it",
        apply: |s, t| assign(&mut s.node.replace_after, duration_ms(t)),
    },
    Setting {
        name: "cluster-version-max",
        value: "N",
        default: Some("4"),
        help: "Keeps the cluster version from rising above N, so that upgraded nodes can be rolled back. The default is \
             the latest released version. A higher one opts in to formats that may still change, and then no later \
             build need open the data",
        apply: |s, t| assign(&mut s.node.cluster_version_max, number(t).map(ClusterVersion)),
    },
    Setting {
        name: "memory-max",
        value: "SIZE",
        default: Some("4GiB"),
        help: "Memory limit for this node's data and log; the eviction policy applies near the limit. The default \
             is up to 63 % of a container's (cgroup's) memory limit, and at most half of the machine's memory",
        apply: |s, t| assign(&mut s.node.memory_max, size(t)),
    },
    Setting {
        name: "client-memory-max",
        value: "SIZE",
        default: Some("0"),
        help: "Limit for all client buffers; above it the largest clients are disconnected. 0: a quarter of --memory-max from 96MiB to 256MiB, or an eighth if that is more, as far as that fits",
        apply: |s, t| assign(&mut s.node.client_memory_max, size(t)),
    },
    Setting {
        name: "idempotency-memory",
        value: "SIZE",
        default: Some("auto"),
        help: "The part of --memory-max that idempotency records may use; at the limit, new requests with an \
             idempotency key are refused. auto: a sixteenth, and for short-lived records half of the free memory",
        apply: |s, t| {
            let bytes = (!t.eq_ignore_ascii_case("auto")).then(|| size(t));
            assign(&mut s.node.idempotency_memory, bytes.transpose())
        },
    },
    Setting {
        name: "value-max",
        value: "SIZE",
        default: Some("64MiB"),
        help: "Maximum size of a value; lowered if the memory is too small for it",
        apply: |s, t| assign(&mut s.node.value_max, narrow_size(size(t)?)),
    },
    Setting {
        name: "log-segment",
        value: "SIZE",
        default: Some("64MiB"),
        help: "Size of a write-ahead log segment; lowered on a small volume",
        apply: |s, t| assign(&mut s.node.log_segment, size(t)),
    },
    Setting {
        name: "snapshot-log",
        value: "SIZE",
        default: Some("64MiB"),
        help: "Log growth after which a group takes a snapshot; a larger group waits until its log is as large as its \
             snapshot",
        apply: |s, t| assign(&mut s.node.snapshot_log, size(t)),
    },
    Setting {
        name: "snapshot-interval",
        value: "TIME",
        default: Some("10m"),
        help: "Time after which a group with new entries takes a snapshot",
        apply: |s, t| assign(&mut s.node.snapshot_interval, whole_seconds(t)),
    },
    Setting {
        name: "snapshot-rate",
        value: "SIZE",
        default: Some("1GiB"),
        help: "Maximum snapshot bytes sent to other nodes per second; below it, a transfer slows down when client \
             latency suffers",
        apply: |s, t| assign(&mut s.node.snapshot_rate, size(t)),
    },
    Setting {
        name: "verify-interval",
        value: "TIME",
        default: Some("1d"),
        help: "Time between two consistency checks, which compare the replicas of every group; 0: disabled",
        apply: |s, t| assign(&mut s.node.verify_interval, duration_ms(t)),
    },
    Setting {
        name: "request-timeout",
        value: "TIME",
        default: Some("5s"),
        help: "How long a request may wait for a leader, a quorum or a locked key; from 1s to 1m",
        apply: |s, t| assign(&mut s.node.request_timeout, duration_ms(t)),
    },
    Setting {
        name: "heartbeat",
        value: "TIME",
        default: Some("100ms"),
        help: "Heartbeat interval; a node is suspected after four missed ones",
        apply: |s, t| assign(&mut s.node.heartbeat, duration_ms(t)),
    },
    Setting {
        name: "election-min",
        value: "TIME",
        default: Some("300ms"),
        help: "Shortest election timeout",
        apply: |s, t| assign(&mut s.node.election_min, duration_ms(t)),
    },
    Setting {
        name: "election-max",
        value: "TIME",
        default: Some("500ms"),
        help: "Longest election timeout, and the length of the lease",
        apply: |s, t| assign(&mut s.node.election_max, duration_ms(t)),
    },
    Setting {
        name: "sync-within",
        value: "TIME",
        default: Some("100ms"),
        help: "Maximum delay before a semi-sync or async write is synced to disk; at most 1s",
        apply: |s, t| assign(&mut s.node.sync_within, duration_ms(t)),
    },
    process::LOG,
    process::LOG_FORMAT,
    process::SLOW_LOG,
    process::LOG_KEYS,
    process::THREADS,
    process::SHUTDOWN_DELAY,
    process::DRAIN_TIMEOUT,
    process::OTLP_ENDPOINT,
];

#[cfg(test)]
mod tests;
