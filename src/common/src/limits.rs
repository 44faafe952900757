//! Limits, timeouts and intervals that several layers share.

use std::time::Duration;

/// The default of `--request-timeout`, and the timeout of the requests that a node makes for itself.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The longest request timeout that a client or an operator may choose.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Maximum length of a read-through loader's URL, in bytes.
pub const LOADER_URL_BYTES_MAX: usize = 1024;
/// How long a loader may take for a key unless its settings say otherwise.
pub const LOAD_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The maximum configurable timeout of a read-through loader for fetching one key.
pub const LOAD_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Default TTL of a negative cache entry (a key that the origin does not have), in ms.
pub const ABSENT_MS_DEFAULT: u64 = 1000;
/// Longest request id that is accepted from a client, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Number of slow operations that a node keeps for inspection, unless `CONFIG SET slowlog-max-len` changes
/// it.
pub const SLOW_KEPT_DEFAULT: usize = 128;
/// Largest number that `CONFIG SET slowlog-max-len` may set.
pub const SLOW_KEPT_MAX: usize = 10_000;
/// Maximum number of slow operations that are logged in one second. The others are counted.
pub const SLOW_LINES_PER_SECOND_MAX: usize = 10;
/// Maximum bytes of a slow operation's key, function name or client name that are kept.
pub const SLOW_KEY_BYTES_MAX: usize = 128;
/// Maximum length of the log filter, in bytes.
pub const LOG_FILTER_BYTES_MAX: usize = 4 << 10;
/// Minimum configurable shutdown timeout.
pub const DRAIN_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Maximum configurable shutdown timeout.
pub const DRAIN_TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of connections of the Redis protocol that are served at once on one address, unless
/// configured otherwise.
pub const RESP_CONNECTIONS_DEFAULT: usize = 10_000;
/// The time slice of a long-running task before it yields. A thread runs 61 tasks between two polls of its
/// sockets and timers, so if each uses its full slice, a heartbeat is 30 ms late.
pub const TIME_SLICE_MAX: Duration = Duration::from_micros(500);
/// Maximum number of nodes of one cluster.
pub const NODES_MAX: usize = 64;
/// Buffers are charged in multiples of this many bytes, rounded down, so small requests update no shared
/// counter.
pub const CLIENT_MEMORY_UNIT_BYTES: usize = 4 << 10;
/// Client eviction frees the excess plus the limit divided by this number, so that it does not run for every
/// request.
pub const CLIENT_EVICTION_SLACK_DIVISOR: usize = 32;
/// How often a read checks whether evicted clients have freed their buffers.
pub const CLIENT_EVICTION_POLL: Duration = Duration::from_millis(1);
/// The maximum value of the `sync-within` setting, in ms.
pub const SYNC_WITHIN_MS_MAX: u64 = 1000;
/// The maximum value of the `threads` setting.
pub const THREADS_MAX: usize = 1024;
/// Maximum number of HTTP connections to a node.
pub const HTTP_CONNECTIONS_MAX: usize = 16_384;
/// Requests share a batch only if their deadlines differ from that of the first by at most its timeout
/// divided by this.
pub const BATCH_DEADLINE_SPREAD_DIVISOR: u32 = 64;
/// With at least this many requests in flight, a new batch of reads or a new log entry stays open until
/// earlier ones are complete.
pub const BATCH_BUSY_REQUESTS_MIN: usize = 8;
/// The longest time for which a batch stays open for that reason. Timer granularity adds up to a millisecond.
pub const BATCH_BUSY_WAIT_MAX: Duration = Duration::from_millis(1);
