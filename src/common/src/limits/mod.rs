//! The server's limits, timeouts and intervals. A request that exceeds a limit is rejected with a clear
//! error.

mod backup;
mod clients;
mod placement;
mod replication;
mod scripts;
mod watching;

use std::time::Duration;

pub use backup::*;
pub use clients::*;
pub use placement::*;
pub use replication::*;
pub use scripts::*;
pub use watching::*;

/// How long a request may take unless the client says otherwise.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Maximum timeout that a client may request.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Returns the largest HTTP body, in bytes. It holds a value of the largest size as a JSON string in which
/// every byte is escaped (`\\u0001`), and the JSON around it.
pub const fn body_bytes_max(value_bytes_max: usize) -> usize {
    value_bytes_max * 6 + (64 << 10)
}
/// Maximum number of operations in one `POST /v1/batch`.
pub const BATCH_OPERATIONS_MAX: usize = 1000;
/// Largest table that `LCS` makes, in cells of 4 bytes. Filling it takes about 10 ms.
pub const LCS_CELLS_MAX: usize = 4 << 20;
/// Maximum number of commands that wait for a group's batcher. Further ones get `queue-full`.
pub const PROPOSALS_QUEUED_MAX: usize = 16_384;
/// Maximum bytes of commands that wait for a group's batcher. Further ones get `queue-full`.
pub const PROPOSAL_BYTES_QUEUED_MAX: usize = 256 << 20;
/// Maximum number of entries that one group has in flight in Raft.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 2;
/// How long a settings change waits to take effect on the node that made it.
pub const METADATA_APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of named namespaces created over the lifetime of a cluster.
pub const NAMESPACES_MAX: usize = 10_000;
/// Longest name of a namespace, in bytes.
pub const NAMESPACE_NAME_BYTES_MAX: usize = 64;
/// Maximum number of keys that one entry evicts. Removing them takes some milliseconds.
pub const EVICTED_PER_ENTRY_MAX: usize = 2048;
/// Minimum number of keys sampled to select eviction victims.
pub const EVICTION_SAMPLE: usize = 64;
/// Additional keys sampled for each key to evict.
pub const EVICTION_SAMPLE_PER_KEY: usize = 8;
/// Number of adjacent keys sampled from each random position.
pub const EVICTION_RUN: usize = 16;
/// Number of changes after which a selected victim that still exists counts as a lost eviction. Evictions in
/// flight span at most [`PROPOSALS_IN_FLIGHT_MAX`] entries.
pub const EVICTION_LOST_AFTER: u64 =
    (PROPOSALS_IN_FLIGHT_MAX * quorate_base::limits::BATCH_COMMANDS_MAX) as u64;
/// Writes wait for eviction when a group exceeds its quota by more than the quota divided by this number.
pub const EVICTION_BACKPRESSURE_DIVISOR: u64 = 64;
/// Maximum number of keys examined in one step of the scan for invalidated keys. Other work waits for at most
/// one step.
pub const INVALIDATION_SCAN_BATCH: usize = 512;
/// How long an invalidation is retained after all keys that it covers are removed. It exceeds the longest
/// fill lease by more than the possible clock skew.
pub const INVALIDATION_RETENTION: Duration = Duration::from_secs(2 * REQUEST_TIMEOUT_MAX.as_secs());
/// How long readers fetch a key concurrently after its origin has forbidden caching it, in ms.
pub const UNCACHEABLE_MS: u64 = 1000;
/// Maximum length of a read-through loader's URL, in bytes.
pub const LOADER_URL_BYTES_MAX: usize = 1024;
/// How long a loader may take for a key unless its settings say otherwise.
pub const LOAD_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The longest time that a loader may have for a key.
pub const LOAD_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// How long a fetched value may take to be written.
pub const LOAD_WRITE_WITHIN: Duration = Duration::from_secs(5);
/// Default TTL of a negative cache entry (a key that the origin does not have), in ms.
pub const ABSENT_MS_DEFAULT: u64 = 1000;
/// Maximum number of concurrent read-through fetches per namespace on one node. Further ones wait.
pub const CONCURRENT_LOADS_MAX: usize = 64;
/// Number of consecutive failures after which an origin's circuit breaker opens.
pub const ORIGIN_FAILURES_MAX: u32 = 5;
/// Initial time for which an origin's circuit breaker stays open. It doubles with each further failure.
pub const ORIGIN_BACKOFF_MIN: Duration = Duration::from_millis(500);
/// Maximum time for which an origin's circuit breaker stays open.
pub const ORIGIN_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Maximum length of an idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// Minimum number of keys examined in one step of the scan for idle keys.
pub const IDLE_SCAN_BATCH_MIN: usize = 2048;
/// Every [`RECONCILE_INTERVAL`], the scan for idle keys examines a group's key count divided by this number.
pub const IDLE_SCAN_DIVISOR: usize = 256;
/// Maximum number of keys in a follower's read report to its leader. With more, all keys count as read.
pub const READ_REPORT_KEYS_MAX: usize = 65_536;
/// Maximum number of keyspace events queued on a node for subscribers. Further ones are dropped.
pub const KEY_EVENTS_WAITING_MAX: usize = 100_000;
/// How long a node waits for its peers to accept a published message.
pub const BROADCAST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a woken blocked client has to pop an element before the next waiter is woken.
pub const WAKEUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a remote leader keeps a blocked client before the client's node repeats the request.
pub const REMOTE_BLOCK_MAX: Duration = Duration::from_secs(5);
/// An access frequency table sized for at most this many keys is never shrunk.
pub const FREQUENCY_KEYS_MIN: usize = 4096;
/// A group tracks access frequencies while its free capacity is less than its quota divided by this number.
pub const FREQUENCY_TRACKING_DIVISOR: u64 = 4;
/// S3-FIFO evicts from the small queue first while it has more than the key count divided by this number.
pub const SMALL_QUEUE_DIVISOR: usize = 10;
/// Keys that are probably locks are exempt from eviction while they use at most the total bytes divided by
/// this number.
pub const LOCK_EXEMPTION_DIVISOR: u64 = 10;
/// Maximum number of scheduler yields for which an entry waits while commands keep arriving.
pub const GROUP_COMMIT_YIELDS_MAX: usize = 4;
/// With at least this many proposals in flight on a node, new ones wait for the next group commit.
pub const GROUP_COMMIT_PROPOSALS_MIN: usize = 8;
/// Maximum time for which one group commit round delays the next.
pub const GROUP_COMMIT_WAIT_MAX: Duration = Duration::from_millis(5);
/// The percentage of a group commit round's clients that the next round waits for.
pub const GROUP_COMMIT_RETURNING_PERCENT: usize = 80;
/// How long a group commit round waits for returning clients. Timer granularity adds up to a millisecond.
pub const GROUP_COMMIT_LINGER_MAX: Duration = Duration::from_micros(500);
/// A group with this many queued bytes skips the group commit wait, since they justify an entry of their own.
pub const GROUP_COMMIT_BYTES_MAX: usize = 256 << 10;
/// Maximum number of reads that wait for the next read-index round of a group. Further ones get `queue-full`.
pub const READS_QUEUED_MAX: usize = 65_536;
/// Largest frame between peers, in bytes.
pub const FRAME_BYTES_MAX: usize = 80 << 20;
/// Maximum bytes queued for one peer on one lane. Further messages are refused and not sent.
pub const PEER_QUEUE_BYTES_MAX: usize = 128 << 20;
/// Maximum number of messages queued for one peer on one lane.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 65_536;
/// Maximum number of HTTP connections that one node serves at once.
pub const HTTP_CONNECTIONS_MAX: usize = 16_384;
/// How long an HTTP client may take to send the head of a request, or stay idle between two requests.
pub const HTTP_HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest head of an HTTP request, in bytes.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 << 10;
/// How long requests in flight may take to finish when the HTTP listener stops.
pub const HTTP_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum bytes of a refused body that are read and discarded, so that the client receives the reason for
/// the refusal.
pub const HTTP_LINGER_BYTES_MAX: usize = 64 << 20;
/// How long it may take to read and discard a refused body.
pub const HTTP_LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest request id that is accepted from a client, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Number of slow operations that a node keeps for inspection, unless `CONFIG SET slowlog-max-len` changes
/// it.
pub const SLOW_KEPT_DEFAULT: usize = 128;
/// Largest number that `CONFIG SET slowlog-max-len` may set.
pub const SLOW_KEPT_MAX: usize = 10_000;
/// Maximum number of slow operations that are logged in one second. The others are counted.
pub const SLOW_LINES_PER_SECOND_MAX: usize = 10;
/// Maximum bytes of a slow operation's key that are logged, if keys may be logged.
pub const SLOW_KEY_BYTES_MAX: usize = 128;
/// How long an OTLP collector may take to respond, and how long shutdown waits for the last spans to be sent.
pub const OTLP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of an OTLP collector's response that is read, in bytes.
pub const OTLP_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Longest filter of the log, in bytes.
pub const LOG_FILTER_BYTES_MAX: usize = 4 << 10;
/// Longest body of `PUT /v1/log`, in bytes: the longest filter as a JSON string in which every byte is
/// escaped.
pub const LOG_FILTER_BODY_BYTES_MAX: usize = LOG_FILTER_BYTES_MAX * 6 + 1024;
/// The part of the shutdown timeout that is reserved for the node itself, after clients are drained: it
/// transfers its leaderships, stops its groups and closes its log. At most half of the timeout.
pub const NODE_STOP_RESERVE: Duration = Duration::from_secs(4);
/// How long a process that ends still waits for blocked work, for example on a disk that hangs.
pub const BLOCKED_WORK_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum configurable shutdown timeout.
pub const DRAIN_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Maximum configurable shutdown timeout.
pub const DRAIN_TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of connections of the Redis protocol that are served at once on one address, unless
/// configured otherwise.
pub const RESP_CONNECTIONS_DEFAULT: usize = 10_000;
/// Maximum number of arguments of one command of the Redis protocol.
pub const RESP_ARGUMENTS_MAX: usize = 1 << 20;
/// Longest line of the Redis protocol: an inline command, or a length, in bytes.
pub const RESP_LINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of arguments in a command from an unauthenticated client.
pub const RESP_UNAUTHENTICATED_ARGUMENTS_MAX: usize = 10;
/// Maximum length of an argument from an unauthenticated client, in bytes.
pub const RESP_UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 << 10;
/// Maximum number of arguments that a client of the Redis protocol may announce, as in Redis. If there are
/// more than `RESP_ARGUMENTS_MAX`, they are discarded as they arrive, and the command is refused.
pub const RESP_ANNOUNCED_ARGUMENTS_MAX: usize = i32::MAX as usize;
/// Longest argument that a client of the Redis protocol may announce, in bytes, as in Redis
/// (`proto-max-bulk-len`). An argument longer than a value may be is discarded as it arrives, and the command
/// is refused.
pub const RESP_ANNOUNCED_BULK_BYTES_MAX: usize = 512 << 20;
/// Returns the most bytes of one command of the Redis protocol, if values have up to `value_bytes_max`.
pub const fn resp_command_bytes_max(value_bytes_max: usize) -> usize {
    2 * value_bytes_max + (64 << 20)
}
/// Shortest time between two warnings that a client spoke another protocol on a port of the Redis protocol.
pub const RESP_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of one connection's commands that are executed as a batch: as many as fit into one entry.
pub const RESP_BATCH_COMMANDS_MAX: usize = quorate_base::limits::BATCH_COMMANDS_MAX;
/// Maximum number of one connection's multi-key writes in a batch. They may wait for each other, and share a
/// deadline.
pub const RESP_BATCH_TXNS_MAX: usize = 16;
/// A batch of pipelined writes ends at this many bytes of values. `RESTORE` can make them far larger than the requests.
pub const RESP_RUN_WRITE_BYTES_MAX: usize = 8 << 20;
/// Maximum size of one connection's command batch, in bytes. A larger command is executed alone.
pub const RESP_BATCH_BYTES_MAX: usize = 4 << 20;
/// Bytes read from a connection at once.
pub const RESP_READ_BYTES: usize = 16 << 10;
/// Maximum read-ahead on a connection before its commands are executed, in bytes. Slightly less than one
/// entry.
pub const RESP_READ_AHEAD_BYTES_MAX: usize = quorate_base::limits::BATCH_BYTES_TARGET - RESP_READ_BYTES;
/// The time slice of a long-running task before it yields. A thread runs 61 tasks between two polls of its
/// sockets and timers, so if each uses its full slice, a heartbeat is 30 ms late.
pub const TIME_SLICE_MAX: Duration = Duration::from_micros(500);
/// Bytes of values after which a batch of `GET`s releases the map's lock, so that writes can proceed.
pub const RESP_IN_PLACE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of unused buffers that a thread keeps, for its connections to share.
pub const RESP_POOLED_BUFFERS_MAX: usize = 128;
/// Largest unused buffer that a thread keeps, in bytes.
pub const RESP_POOLED_BUFFER_BYTES_MAX: usize = 32 << 10;
/// Maximum number of unused argument lists that a thread keeps, for its connections to share.
pub const RESP_POOLED_FRAMES_MAX: usize = 1024;
/// Largest capacity, in arguments, of an unused argument list that a thread keeps.
pub const RESP_POOLED_ARGUMENTS_MAX: usize = 16;
/// Maximum number of bytes that a client may still send after the last reply on its connection. They are
/// discarded.
pub const RESP_LINGER_BYTES_MAX: usize = 16 << 20;
/// How long a client may still send after the last reply on its connection.
pub const RESP_LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long commands in flight may take to finish when a RESP listener stops.
pub const RESP_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum bytes of intermediate results of a composite command such as `SORT` or `ZRANGESTORE`, which may
/// read a collection twice.
pub const RESP_STEP_REPLIES_BYTES_MAX: usize = 2 * quorate_base::limits::REPLY_BYTES_MAX;
/// Maximum bytes of matching keys that `KEYS` returns. With more, it is refused.
pub const RESP_KEYS_BYTES_MAX: usize = 64 << 20;
/// Longest `DEBUG SLEEP`.
pub const RESP_DEBUG_SLEEP_MAX: Duration = Duration::from_secs(60);
/// Time without data on a connection after which the system checks whether the client is still there.
pub const RESP_KEEPALIVE: Duration = Duration::from_secs(300);
/// Maximum number of commands of one transaction that wait for `EXEC`.
pub const RESP_QUEUED_COMMANDS_MAX: usize = 10_000;
/// Maximum bytes of the commands of one transaction that wait for `EXEC`.
pub const RESP_QUEUED_BYTES_MAX: usize = 64 << 20;
/// Maximum number of arguments of a server command whose cost for each argument is high, such as `COMMAND
/// DOCS` or `CONFIG GET`.
pub const RESP_SERVER_ARGUMENTS_MAX: usize = 1024;
/// Longest name of a connection or of its library, in bytes.
pub const RESP_NAME_BYTES_MAX: usize = 256;
/// Maximum number of keys that one connection may watch.
pub const RESP_WATCHED_MAX: usize = 10_000;
/// Maximum number of wildcards (`*`, `?` and `[…]`) in a glob pattern. No pattern that can match a key has
/// more.
pub const GLOB_WILDCARDS_MAX: usize = 4 * quorate_base::limits::KEY_BYTES_MAX;
/// Maximum bytes that the piece of a glob pattern between two `*` may match if it has `?` or `[…]`. Searching
/// for such a piece takes up to this many steps for each byte of the string.
pub const GLOB_SEARCHED_BYTES_MAX: usize = quorate_base::limits::KEY_BYTES_MAX;
/// Longest time for which a listener reuses what it knows about slots and leaders.
pub const RESP_TOPOLOGY_TTL: Duration = Duration::from_millis(20);
/// How long a client may take to complete a TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest file of certificates or keys, in bytes.
pub const TLS_FILE_BYTES_MAX: u64 = 1 << 20;
/// How often the files of certificates and keys are checked for changes.
pub const TLS_FILES_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum bytes that a client which speaks plain text to a TLS port may still send after the refusal. They
/// are discarded.
pub const TLS_LINGER_BYTES_MAX: usize = 1 << 20;
/// How long a client which speaks plain text to a TLS port may still send after the refusal.
pub const TLS_LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of admin operations in the cluster's history.
pub const OPERATIONS_KEPT_MAX: usize = 64;
/// Maximum number of nodes of one cluster.
pub const NODES_MAX: usize = 64;
/// Maximum number of one group's append requests in flight to one peer.
pub const APPENDS_IN_FLIGHT_MAX: usize = 32;
/// Maximum bytes of entries in flight to one follower, over all groups. A larger request is sent alone.
pub const APPEND_BYTES_IN_FLIGHT_MAX: usize = 8 << 20;
/// Maximum time after an append request for which a new commit index is delayed, to be piggybacked on further
/// entries.
pub const COMMIT_DELAY_MAX: Duration = Duration::from_millis(5);
/// Maximum bytes of entries in one append request for which the commit index may wait. A follower applies
/// this much in about a tenth of a millisecond.
pub const COMMIT_DELAY_BYTES_MAX: usize = 16 << 10;
/// Maximum number of forwarded writes queued for one peer. Each waits for one scheduler yield, so that
/// several can be batched.
pub const FORWARDED_QUEUED_MAX: usize = 4096;
/// Largest difference between the deadlines of forwarded writes that share one message. The message ends at
/// the earliest of these deadlines.
pub const FORWARDED_DEADLINES_WITHIN: Duration = Duration::from_millis(20);
/// Returns the interval of node-to-node heartbeats: half of the Raft heartbeat interval, which is given in
/// ms.
pub const fn peer_heartbeat_interval(heartbeat_ms: u64) -> Duration {
    let interval_ms = heartbeat_ms / 2;
    Duration::from_millis(if interval_ms == 0 { 1 } else { interval_ms })
}
/// Returns the interval at which a node checks which groups may quiesce, and sends keepalives for the
/// quiesced groups that it leads. It is less than half of the lease, which is given in ms.
pub const fn keepalive_interval(lease_ms: u64) -> Duration {
    Duration::from_millis((lease_ms * 2).div_ceil(5))
}
/// Maximum number of consecutive checks without a keepalive before a quiesced follower wakes. Checks are
/// counted instead of time, so that a process pause counts as one. The number can be large because the
/// failure detector notices dead nodes, and waking groups on a busy machine would only add load.
pub const KEEPALIVES_MISSED_MAX: u32 = 10;
/// How long an append may take, including the follower's fsync. After that the connection is no longer
/// trusted.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a group tries to reach an unreachable peer again. While the peer is down, the pause doubles
/// up to [`RECONNECT_BACKOFF_MAX`].
pub const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);
/// Longest pause before a group tries to reach an unreachable peer again. The pause ends early if the peer is
/// back.
pub const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum number of snapshot chunks in flight to one follower.
pub const SNAPSHOT_CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// Maximum bytes of snapshot chunks that a node has in flight, over all followers and groups. A larger chunk
/// is sent alone.
pub const SNAPSHOT_BYTES_IN_FLIGHT_MAX: usize = 4 << 20;
/// How long one chunk of a snapshot may take.
pub const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a receiver keeps an unfinished snapshot after its last chunk, and the sender keeps the snapshot
/// itself.
pub const SNAPSHOT_RESUME_WITHIN: Duration = Duration::from_secs(60);
/// Pause before a snapshot is offered again after an attempt in which no chunk arrived.
pub const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a follower may take to install a snapshot it has received.
pub const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of append requests that wait to enter the Raft instance of one group.
pub const APPENDS_QUEUED_MAX: usize = 1024;
/// How often a new leader checks whether it still leads, while it waits for its first entry to be applied.
pub const LEADERSHIP_POLL: Duration = Duration::from_millis(50);
/// Longest pause between two ticks of a group that holds deadlines. An expiry is noticed at most this late.
pub const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest pause between two ticks of a group. It applies while expired keys are left to remove.
pub const TICK_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Pause after a tick that could not be proposed.
pub const TICK_RETRY: Duration = Duration::from_millis(50);
/// Maximum number of snapshot messages of one group that wait to be written.
pub const SNAPSHOT_MESSAGES_QUEUED_MAX: usize = 2 * SNAPSHOT_CHUNKS_IN_FLIGHT_MAX;
/// A leader counts as alive if a message from it arrived within this time. If this node is the leader, a
/// quorum must have responded within this time.
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(2);
/// A voter counts as healthy if it acknowledged a heartbeat within this time.
pub const VOTER_ACKED_WITHIN: Duration = Duration::from_millis(500);
/// How often a leader checks whether a leadership transfer has completed.
pub const TRANSFER_POLL: Duration = Duration::from_millis(5);
/// Maximum number of voters of the meta group. Further nodes are its learners.
pub const META_VOTERS_MAX: usize = 5;
/// How often a node queries its peers for the groups that they lead, while clients use that for routing.
pub const LEADERS_INTERVAL: Duration = Duration::from_millis(500);
/// Pause before a request looks for its group's leader again.
pub const ROUTE_PAUSE: Duration = Duration::from_millis(10);
/// Time after which a group's leader resolves an unfinished cross-group transaction. If a coordinator dies,
/// keys stay locked only slightly longer than this.
pub const TXN_OVERDUE: Duration = Duration::from_millis(750);
/// How often a group's leader checks for overdue cross-group transactions.
pub const TXN_OVERDUE_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of commit or abort decisions queued for participants. Further transactions are left for the
/// groups' leaders to resolve.
pub const TXN_DECISIONS_QUEUED_MAX: usize = 4096;
/// Maximum number of one request's cross-group transactions that run concurrently. Their keys are disjoint.
pub const CONCURRENT_TXNS_MAX: usize = 64;
/// Maximum attempts of a consistent multi-key read that conflicts with cross-group transactions. After that,
/// the keys are read in a transaction.
pub const CONSISTENT_READ_ATTEMPTS_MAX: usize = 3;
/// Longest single attempt of a read. The read is tried again until its own deadline.
pub const READ_ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// Keys in one page of `GET /v1/kv/{ns}` unless the client says otherwise.
pub const SCAN_LIMIT_DEFAULT: usize = 100;
/// Maximum number of keys that a client may request in one page.
pub const SCAN_LIMIT_MAX: usize = 1000;
/// Maximum rounds of group queries for one scan page. The keys may be anywhere, and few may match the prefix.
pub const SCAN_ROUNDS_MAX: usize = 32;
/// Factor by which the number of slots searched for a page of a scan grows, if the previous ones did not fill
/// it.
pub const SCAN_WIDENING: usize = 4;
/// Maximum number of groups queried in parallel for one scan page. With more, the page covers only some of
/// the slots.
pub const SCAN_GROUPS_MAX: usize = 64;
/// Number of keys after a random position from which a random key is sampled.
pub const RANDOM_SAMPLE: usize = 16;
/// Staleness above which a stale read triggers a background refresh of the replica's staleness.
pub const STALE_REFRESH: Duration = Duration::from_millis(100);
/// Time after which a client should try again after `no-leader` or `queue-full`, in ms.
pub const NO_LEADER_RETRY_AFTER_MS: u64 = 150;
/// Timeout for reading or writing the cluster metadata.
pub const META_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of retries of a cluster metadata update after conflicts.
pub const META_CONFLICTS_MAX: usize = 20;
/// Initial interval at which a node queries its peers for the addresses of unreachable members.
pub const ADDRESS_DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum interval at which a node queries its peers for the addresses of unreachable members.
pub const ADDRESS_DISCOVERY_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// How often a new node probes its seeds for a cluster to join or bootstrap.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long a seed may take to admit a node to the cluster.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a seed may take to respond.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new node that agreed to bootstrap a cluster with one node refuses to do so with others.
pub const BOOTSTRAP_PROMISE: Duration = Duration::from_secs(5);
/// Timeout of administrative RPCs between nodes.
pub const ADMIN_RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new replica may take to catch up.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout of a leadership transfer.
pub const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the record of a running operation is refreshed.
pub const OPERATION_HEARTBEAT: Duration = Duration::from_secs(10);
/// Time without a refresh after which a running operation counts as abandoned.
pub const OPERATION_ABANDONED: Duration = Duration::from_secs(60);
/// How long a node may be silent before the operations that it coordinates count as abandoned.
pub const OPERATOR_SILENT_MAX: Duration = Duration::from_secs(5);
/// The length of a period in the history that nodes keep for charts.
pub const HISTORY_PERIOD: Duration = Duration::from_secs(10);
/// The number of these periods that a node remembers: an hour.
pub const HISTORY_PERIODS: usize = 360;
/// How often a node compares the actual state of the cluster with the intended one.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a leaderless replica waits before it checks whether it is still a member of its group.
pub const ORPHAN_CHECK_AFTER: Duration = Duration::from_secs(10);
/// Number of voters that the meta group gets if it has fewer and there are enough nodes.
pub const META_VOTERS_TARGET: usize = 3;
/// Maximum memory for the newest entries of all groups' logs, in bytes. [`LOG_MEMORY_DIVISOR`] may lower it.
pub const LOG_MEMORY_BYTES_MAX: u64 = 64 << 20;
/// The newest entries of all groups' logs take at most `memory-max` divided by this number.
pub const LOG_MEMORY_DIVISOR: u64 = 16;
/// Returns the most bytes that the newest entries of all groups' logs take on a node with this `memory-max`.
pub fn log_memory_max(memory_max: u64) -> u64 {
    LOG_MEMORY_BYTES_MAX.min(memory_max / LOG_MEMORY_DIVISOR)
}
/// Minimum amount of freed memory that a node releases to the OS, in bytes. It is measured as the growth of
/// the process's memory beyond its maps and log.
pub const MEMORY_RELEASE_BYTES_MIN: u64 = 8 << 20;
/// A node releases freed memory to the OS once it reaches the memory in use divided by this number, clamped
/// to `MEMORY_RELEASE_BYTES_MIN` and `MEMORY_RELEASE_BYTES_MAX`.
pub const MEMORY_RELEASE_DIVISOR: u64 = 8;
/// Freed memory, in bytes, that a node returns to the system in any case. Allocations wait meanwhile, for
/// some milliseconds with this amount.
pub const MEMORY_RELEASE_BYTES_MAX: u64 = 64 << 20;
/// Maximum log that a group with a large snapshot collects before the next one, as a multiple of
/// `snapshot-log`.
pub const SNAPSHOT_LOG_TIMES_MAX: u64 = 4;
/// Maximum number of groups of a node that may each have a whole `snapshot-log`. If there are more, they
/// share what this many would have.
pub const SNAPSHOT_GROUPS_FULL: usize = 32;
/// Number of changes after which a group takes a snapshot, however little log they take.
/// [`SNAPSHOT_CHANGES_DIVISOR`] raises it for large groups.
pub const SNAPSHOT_CHANGES: u64 = 500_000;
/// A group may have as many changes before a snapshot as it holds entries, divided by this number, if that is
/// more than [`SNAPSHOT_CHANGES`].
pub const SNAPSHOT_CHANGES_DIVISOR: u64 = 4;
/// Maximum log that is kept for a follower while it receives a snapshot, as a multiple of the log that makes
/// the next snapshot due.
pub const SNAPSHOT_PINNED_LOG_FACTOR_MAX: u64 = 4;
/// A node is being filled while its maps grow by this many bytes in a [`SNAPSHOT_CHECK_INTERVAL`].
pub const FILLING_BYTES_MIN: u64 = 8 << 20;
/// A snapshot is not replaced for its age alone while the new log is smaller than the snapshot divided by
/// this number.
pub const SNAPSHOT_WORTH_DIVISOR: u64 = 64;
/// How often a snapshot is requested again while a caller waits for it.
pub const SNAPSHOT_REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Longest pause before a failed snapshot is tried again.
pub const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(60);
/// The groups of a starting node are staggered over this many fractions of `snapshot-interval`, so that their
/// snapshots are not all due at once.
pub const SNAPSHOT_STAGGER_STEPS: u32 = 16;
/// Delay before a node repeats its request for a peer's snapshot.
pub const REPAIR_RETRY: Duration = Duration::from_millis(500);
/// Longest time a peer may take to send a snapshot for a repair. It gives up much earlier if no chunk arrives.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often a starting node logs its progress.
pub const START_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node checks its disk: whether the log still works, and how much space is free.
pub const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a leader queries the other voters for full disks, which is also the timeout of that query.
pub const PEER_DISKS_INTERVAL: Duration = Duration::from_millis(500);
/// Free space, in segments of the log, below which writes of clients are refused. Raft's own entries,
/// snapshots and purges still need this space.
pub const DISK_RESERVE_SEGMENTS: u64 = 2;
/// Free space, in segments of the log, from which a full disk no longer counts as full.
pub const DISK_RESUME_SEGMENTS: u64 = 3;
/// Maximum consecutive attempts to transfer one group's leadership away from a node with a full disk.
pub const DISK_FULL_TRANSFERS_MAX: u32 = 5;
/// How often a node checks for which groups a snapshot is due.
pub const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of committed entries that a replica may still have to apply, or a learner to receive, and
/// count as caught up.
pub const CAUGHT_UP_LAG: u64 = 100;
/// How long a node waits for its peers' responses when it builds a view of the cluster.
pub const VIEW_TIMEOUT: Duration = Duration::from_millis(500);
/// How often an operation is checked while a client waits for it.
pub const OPERATION_POLL: Duration = Duration::from_millis(50);
/// Measured suspends shorter than this, in ms, are ignored: they may be the time between two clock readings.
/// The value is far below the margin of the lease.
pub const SUSPEND_TOLERANCE_MS: u64 = 20;
/// How long after the last lease read a leader keeps requesting leases. During that time, failover must wait
/// for the lease to expire.
pub const LEASE_DEMAND_DURATION: Duration = Duration::from_secs(2);
/// Delay between the fast failover polls of successive voters.
pub const FAILOVER_STAGGER: Duration = Duration::from_millis(2);
/// Initial delay before a voter repeats its failover poll. It doubles up to [`FAILOVER_RETRY_MAX`].
pub const FAILOVER_RETRY_MIN: Duration = Duration::from_millis(3);
/// Maximum delay before a voter repeats its failover poll.
pub const FAILOVER_RETRY_MAX: Duration = Duration::from_millis(100);
/// Returns the timeout of the first campaign after a leader failure, after which voters poll again. It
/// depends on the minimum election timeout, given in ms, and doubles with each further term.
pub const fn first_campaign_timeout(election_min_ms: u64) -> Duration {
    Duration::from_millis(election_min_ms.div_ceil(4))
}
/// Maximum number of leaderless terms in which fast failover runs. After that only openraft's timers start
/// elections; otherwise a cluster that is too slow for an election would start more and more of them.
pub const FAILOVER_TERMS_MAX: u64 = 3;
/// Maximum bytes of values in one response between nodes, because a response is encoded and decoded without
/// yielding. The rest is requested again.
pub const READ_RESPONSE_BYTES_MAX: usize = 2 << 20;
/// Maximum bytes of values that one batch of reads returns. Its further reads get `too-large`.
pub const READ_BATCH_BYTES_MAX: usize = 64 << 20;
/// When the replies to a batch of writes contain this many bytes, its remaining writes are not proposed. They get
/// `too-large`; a Redis connection sends the replies so far and then resumes.
pub const WRITE_BATCH_REPLY_BYTES_MAX: usize = 32 << 20;
/// A full node accepts commands that only add metadata, such as `XREADGROUP`, until it exceeds its memory limit by one
/// part in this many.
pub const MEMORY_RESERVE_DIVISOR: u64 = 16;
/// A leader measures the node's memory again as soon as one of its groups has grown by this many bytes.
pub const MEMORY_REMEASURE_BYTES: u64 = 1 << 20;
/// Maximum bytes of commands in one proposal: a value of the largest size, and the data around it.
pub const PROPOSAL_BYTES_MAX: usize = quorate_base::limits::VALUE_BYTES_CEILING + (1 << 20);
/// Longest time for which a local read waits for the first confirmation of its replica.
pub const FIRST_REFRESH_MAX: Duration = Duration::from_millis(200);

// A proposal may share its entry with other proposals, and its message with other entries. All that must
// still fit into one frame.
const _: () = assert!(PROPOSAL_BYTES_MAX + 4 * quorate_base::limits::BATCH_BYTES_TARGET <= FRAME_BYTES_MAX);
// The replies to one entry must fit into one frame too.
const _: () =
    assert!(quorate_base::limits::ENTRY_BUDGET_BYTES + quorate_base::limits::REPLY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(SCRIPT_BATCH_REPLY_BYTES_MAX + quorate_base::limits::REPLY_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(quorate_base::limits::SNAPSHOT_CHUNK_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX);
const _: () = assert!(READ_RESPONSE_BYTES_MAX <= FRAME_BYTES_MAX);
/// How often the progress of a new learner is checked.
pub const LEARNER_POLL: Duration = Duration::from_millis(20);
/// How long a new learner may be unresponsive before adding it fails.
pub const LEARNER_SILENT_MAX: Duration = Duration::from_secs(15);
/// How often a node that holds no replica of the meta group yet checks for one.
pub const META_POLL: Duration = Duration::from_millis(20);
/// How long the removal of a node waits until the leader of the meta group has removed it from that group.
pub const META_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of tokens of one cluster.
pub const TOKENS_MAX: usize = 1024;
/// Maximum total size of all stored tokens, in bytes.
pub const TOKENS_BYTES_MAX: usize = 1 << 20;
/// Maximum number of rules of one token.
pub const TOKEN_RULES_MAX: usize = 32;
/// Longest name of a token or of its user, in bytes.
pub const TOKEN_NAME_BYTES_MAX: usize = 64;
/// Longest text of a rule, in bytes. Its prefix is no longer than a key.
pub const TOKEN_RULE_BYTES_MAX: usize = quorate_base::limits::KEY_BYTES_MAX + 256;
/// Number of random bytes in the secret of a token.
pub const TOKEN_SECRET_BYTES: usize = 32;
/// Shortest root token, in bytes. In hexadecimal digits it has 128 bits.
pub const ROOT_TOKEN_BYTES_MIN: usize = 32;
/// Longest token that is checked, in bytes.
pub const TOKEN_BYTES_MAX: usize = 512;
/// How often a node confirms with the meta group that its token registry is current. While the meta group is
/// available, a deleted token is accepted for at most this long.
pub const TOKENS_CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a node without a token registry requests it again.
pub const TOKENS_RETRY: Duration = Duration::from_millis(100);
/// How long a node that cannot reach the meta group keeps accepting the tokens it knows. Under any failure, a
/// deleted token is accepted for at most this long.
pub const TOKENS_UNCONFIRMED_MAX: Duration = Duration::from_secs(60);
/// Maximum burst of failed authentication attempts from one address.
pub const AUTH_FAILURES_MAX: u64 = 20;
/// Time after which one failed authentication attempt stops counting.
pub const AUTH_FAILURE_WINDOW: Duration = Duration::from_secs(1);
/// Maximum number of addresses whose failed authentication attempts are tracked.
pub const AUTH_ADDRESSES_MAX: usize = 4096;
/// The longest name of a lock's owner, in bytes.
pub const LOCK_OWNER_BYTES_MAX: usize = 256;
/// How long the tombstone of a key deleted by a mirrored cluster is retained.
pub const MIRROR_TOMBSTONE_TTL: Duration = Duration::from_secs(24 * 3600);
/// Maximum attempts to read or merge mirrored keys that are modified concurrently.
pub const MIRROR_TRIES_MAX: usize = 20;
