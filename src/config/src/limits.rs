//! The defaults and the bounds of settings.

use std::time::Duration;

/// The default of `--request-timeout`, and the timeout of the requests that a node makes for itself.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The longest request timeout that a client or an operator may choose.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Maximum length of the URL of a read-through loader, in bytes. A loader fetches the keys that the cache
/// lacks from an origin server.
pub const LOADER_URL_BYTES_MAX: usize = 1024;
/// How long a loader may take for a key unless its settings say otherwise.
pub const LOAD_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The maximum configurable timeout of a read-through loader for fetching one key.
pub const LOAD_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Default TTL of a negative cache entry (a key that the origin does not have), in ms.
pub const ABSENT_MS_DEFAULT: u64 = 1000;
/// Maximum length of the log filter, in bytes.
pub const LOG_FILTER_BYTES_MAX: usize = 4 << 10;
/// Minimum configurable shutdown timeout.
pub const DRAIN_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Maximum configurable shutdown timeout.
pub const DRAIN_TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of connections of the Redis protocol that are served at once on one address, unless
/// configured otherwise.
pub const RESP_CONNECTIONS_DEFAULT: usize = 10_000;
/// Maximum number of nodes of one cluster.
pub const NODES_MAX: usize = 64;
/// The maximum value of the `sync-within` setting, in ms.
pub const SYNC_WITHIN_MS_MAX: u64 = 1000;
/// The maximum value of the `threads` setting.
pub const THREADS_MAX: usize = 1024;
/// Maximum number of HTTP connections to a node.
pub const HTTP_CONNECTIONS_MAX: usize = 16_384;

/// The longest cluster name, in bytes. It is the limit of a DNS name, from which cluster names often derive.
pub const CLUSTER_NAME_BYTES_MAX: usize = 253;
