//! Limits, timeouts and intervals of a node.

use std::time::Duration;

use quorate_common::limits::CLIENT_MEMORY_BYTES_MIN;
pub use quorate_group::limits::LEADERSHIP_TRANSFER_TIMEOUT;

/// How long a request may take unless the client says otherwise.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// How long a settings change waits to take effect on the node that made it.
pub const METADATA_APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of named namespaces created over the lifetime of a cluster.
pub const NAMESPACES_MAX: usize = 10_000;
/// Longest name of a namespace, in bytes.
pub const NAMESPACE_NAME_BYTES_MAX: usize = 64;
/// How long readers fetch a key concurrently after its origin has forbidden caching it, in ms.
pub const UNCACHEABLE_MS: u64 = 1000;
/// Timeout for storing a value that read-through has fetched from the origin.
pub const LOAD_WRITE_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of concurrent read-through fetches per namespace on one node. Further ones wait.
pub const CONCURRENT_LOADS_MAX: usize = 64;
/// Longest key that read-through fetches, in bytes. Servers reject longer URLs, which would open the circuit breaker.
pub const LOADED_KEY_BYTES_MAX: usize = 2048;
/// Number of consecutive failures after which an origin's circuit breaker opens.
pub const ORIGIN_FAILURES_MAX: u32 = 5;
/// Initial time for which an origin's circuit breaker stays open. It doubles with each further failure.
pub const ORIGIN_BACKOFF_MIN: Duration = Duration::from_millis(500);
/// Maximum time for which an origin's circuit breaker stays open.
pub const ORIGIN_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Maximum length of an idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// The bytes of Pub/Sub messages that a node keeps for a peer that is down or slow. If it drops more, the peer disconnects
/// its subscribers.
pub const BROADCAST_BACKLOG_BYTES_MAX: usize = 32 << 20;
/// The size of a batch of Pub/Sub messages for a peer, in bytes. A larger message is sent alone.
pub const BROADCAST_BATCH_BYTES: usize = 128 << 10;
/// How long a node delivers the messages of one batch. The sender repeats the rest.
pub const BROADCAST_TIME_SLICE: Duration = Duration::from_millis(5);
/// The pause before a batch of messages is sent again.
pub const BROADCAST_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The bytes of a group's latest keyspace events that a follower keeps, to publish them if it becomes the leader.
pub const KEY_EVENTS_RETAINED_BYTES_MAX: usize = 1 << 20;
/// How long a follower keeps those events.
pub const KEY_EVENTS_RETAINED_MAX: Duration = Duration::from_secs(5);
/// How often a node that has such events checks whether it has become the leader.
pub const KEY_EVENTS_LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of keyspace events in one broadcast.
pub const KEY_EVENTS_BATCH_MAX: usize = 1024;
/// A broadcast of keyspace events ends at this many bytes of events.
pub const KEY_EVENTS_BATCH_BYTES_MAX: usize = 256 << 10;
/// How long keyspace events pause before checking again whether the subscribers have caught up.
pub const KEY_EVENTS_PAUSE: Duration = Duration::from_millis(5);
/// How long subscribers that are reading may delay one burst of keyspace events. One that needs longer falls behind.
pub const KEY_EVENTS_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a remote leader waits for a blocked client before the client's node repeats the request.
pub const REMOTE_BLOCK_MAX: Duration = Duration::from_secs(5);
/// How long a leader remembers the cancellation of a blocked client's wait, in case it has overtaken the wait.
pub const WAIT_CANCELLATION_KEPT: Duration = Duration::from_secs(1);
/// Maximum number of admin operations in the cluster's history.
pub const OPERATIONS_KEPT_MAX: usize = 64;
/// Maximum number of forwarded writes queued for one peer. Each waits for one scheduler yield, so that
/// several can be batched.
pub const FORWARDED_QUEUED_MAX: usize = 4096;
/// Largest difference between the deadlines of forwarded writes that share one message. The message ends at
/// the earliest of these deadlines.
pub const FORWARDED_DEADLINES_WITHIN: Duration = Duration::from_millis(20);
/// Maximum number of voters of the meta group. Further nodes are its learners.
pub const META_VOTERS_MAX: usize = 5;
/// How often a node queries its peers for the groups that they lead, while clients use that for routing.
pub const LEADERS_INTERVAL: Duration = Duration::from_millis(500);
/// How often a write that waits for its reply checks whether the group has another leader.
pub const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Pause before a request looks for its group's leader again.
pub const ROUTE_PAUSE: Duration = Duration::from_millis(10);
/// Interval at which a leader checks whether a latch has lost its holder or its leadership.
pub const LATCH_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long before its deadline a request stops waiting for a latched or locked key, at most.
pub const KEY_WAIT_MARGIN_MAX: Duration = Duration::from_millis(200);
/// A command of up to this many chunks is written as one log entry. A larger one is staged first.
pub const UNSTAGED_CHUNKS_MAX: usize = 8;
/// The most chunks of one large value that are proposed at a time.
pub const STAGED_CHUNKS_IN_FLIGHT: usize = 4;
/// The time that a request has left, at least, after some chunks of its large value were committed.
pub const STAGING_PROGRESS_TIMEOUT: Duration = REQUEST_TIMEOUT_DEFAULT;
/// A round of changes to large values counts as short if it has at most this many chunks.
pub const CATCH_UP_CHUNKS_MAX: u64 = 8;
/// The most rounds in which a cross-group write catches up with a large value before it latches its keys.
pub const CATCH_UP_ROUNDS_MAX: usize = 8;
/// The most attempts of a cross-group write that extend its deadline.
pub const EXTENDED_ATTEMPTS_MAX: usize = 2 * CATCH_UP_ROUNDS_MAX;
/// How long a request waits for this node's replica to catch up before it fetches a collection from the leader.
pub const FETCH_REPLICA_WAIT_MAX: Duration = Duration::from_millis(100);
/// How often it checks the replica meanwhile.
pub const FETCH_REPLICA_POLL: Duration = Duration::from_millis(2);
/// Time after which a group's leader resolves an unfinished cross-group transaction.
pub const TXN_OVERDUE: Duration = Duration::from_millis(750);
/// Replaces [`TXN_OVERDUE`] for a transaction that was prepared when a node failed, which may be its coordinator.
pub const TXN_OVERDUE_AFTER_FAILURE: Duration = Duration::from_millis(40);
/// A cross-group transaction sends heartbeats if its estimated size in one group is at least this many bytes.
pub const TXN_LARGE_BYTES: usize = 256 << 10;
/// The pause between two heartbeats of a large cross-group transaction.
pub const TXN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// How long a heartbeat keeps a transaction from being overdue. It exceeds the longest stall that a node survives.
pub const TXN_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a group's leader checks for overdue cross-group transactions.
pub const TXN_OVERDUE_INTERVAL: Duration = Duration::from_millis(250);
/// Replaces [`TXN_OVERDUE_INTERVAL`] just after a node has failed.
pub const TXN_OVERDUE_INTERVAL_AFTER_FAILURE: Duration = Duration::from_millis(10);
/// Maximum number of commit or abort decisions queued for participants. Further transactions are left for the
/// groups' leaders to resolve.
pub const TXN_DECISIONS_QUEUED_MAX: usize = 4096;
/// Maximum number of one request's cross-group transactions that run concurrently. Their keys are disjoint.
pub const CONCURRENT_TXNS_MAX: usize = 64;
/// How long pipelines wait for the preceding transaction on the same groups, and how long a transaction that combines
/// several pipelines may take to lock its keys before each of them commits separately.
pub const PIPELINE_ROUND_MAX: Duration = Duration::from_millis(250);
/// A pipeline with less time than this until its deadline is not combined with others.
pub const PIPELINE_COMBINED_TIME_MIN: Duration = Duration::from_secs(1);
/// Maximum number of commands in a transaction that combines pipelines. Further pipelines commit separately.
pub const PIPELINE_COMBINED_COMMANDS_MAX: usize = 16_384;
/// Maximum estimated size of a transaction that combines pipelines, in bytes.
pub const PIPELINE_COMBINED_BYTES_MAX: usize = 4 << 20;
/// Maximum number of cross-group writes in a pipeline that is not ordered. Each commits separately, and they may wait
/// for each other within one deadline. A pipeline with more stays ordered, so that they share a transaction.
pub const PIPELINE_UNORDERED_TXNS_MAX: usize = 16;
/// After this time, a pipeline starts no further round of reads or writes. The caller resubmits the rest with a new
/// deadline.
pub const PIPELINE_TIME_SLICE: Duration = Duration::from_millis(500);
/// Maximum attempts of a consistent multi-key read that conflicts with cross-group transactions. After that,
/// the keys are read in a transaction.
pub const CONSISTENT_READ_ATTEMPTS_MAX: usize = 3;
/// Maximum number of pipelined reads in several groups that are attempted at once. Those that follow a concurrently
/// written key are repeated.
pub const ORDERED_READS_MAX: usize = 256;
/// Maximum number of attempts for one pipeline of reads, once its required reads are done. The caller resubmits the
/// rest, with a new deadline.
pub const ORDERED_READ_ROUNDS_MAX: usize = 64;
/// Longest single attempt of a read. The read is tried again until its own deadline. After one timeout, it waits for a
/// responsive leader to build and send the response, which may be large.
pub const READ_ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// The round trips by which the timeout of a read or a proposal is extended: one to the leader, one to a quorum, and
/// one for each of them that must wait for the previous batch.
pub const REQUEST_ROUND_TRIPS: u32 = 4;
/// Maximum rounds of group queries for one scan page. The keys may be anywhere, and few may match the prefix.
pub const SCAN_ROUNDS_MAX: usize = 32;
/// Factor by which a scan widens its slot range when the slots so far did not fill the page.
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
/// Initial interval at which a node queries its peers for the addresses of unreachable nodes.
pub const ADDRESS_DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum interval at which a node queries its peers for the addresses of unreachable nodes.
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
/// How often the record of a running operation is refreshed.
pub const OPERATION_HEARTBEAT: Duration = Duration::from_secs(10);
/// Time without a refresh after which a running operation counts as abandoned.
pub const OPERATION_ABANDONED: Duration = Duration::from_secs(60);
/// How long a node may be silent before the operations that it coordinates count as abandoned.
pub const OPERATOR_SILENT_MAX: Duration = Duration::from_secs(5);
/// The length of a period in the history that nodes keep for charts.
pub const HISTORY_PERIOD: Duration = Duration::from_secs(10);
/// The number of metrics history periods that a node keeps, which add up to one hour.
pub const HISTORY_PERIODS: usize = 360;
/// How long after the end of a period a node copies it from its peers, whose clocks may be behind.
pub const HISTORY_COPY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of replica key counts in one response with metrics history. It exceeds the number of groups,
/// so at least one period fits.
pub const HISTORY_COPY_REPLICAS_MAX: usize = 16_384;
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
/// Maximum number of keys in a report of hot or big keys.
pub const REPORTED_KEYS_MAX: usize = 100;
/// Maximum number of bytes of a key that a report shows.
pub const REPORTED_KEY_BYTES_MAX: usize = 1024;
/// Number of its most accessed keys that each node contributes to a report of hot keys.
pub const HOT_KEYS_PER_NODE: usize = 256;
/// How long a report of hot keys waits for each node.
pub const HOT_KEYS_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of entries that one step of the search for big keys examines. Writes to the group wait for one step.
pub const BIG_KEYS_STEP_ENTRIES: usize = 8192;
/// The search for big keys leaves the request's timeout divided by this number for its response.
pub const BIG_KEYS_RESPONSE_DIVISOR: u32 = 10;
/// A group that exceeds its share of memory by more than the share divided by this number reduces the quotas of the
/// node's other groups.
pub const SHARE_TOLERANCE_DIVISOR: u64 = 32;
/// Minimum amount of freed memory that a node releases to the OS, in bytes. It is measured as the growth of
/// the process's memory beyond its maps and log.
pub const MEMORY_RELEASE_BYTES_MIN: u64 = 8 << 20;
/// A node releases freed memory to the OS once it reaches the memory in use divided by this number, clamped
/// to `MEMORY_RELEASE_BYTES_MIN` and `MEMORY_RELEASE_BYTES_MAX`.
pub const MEMORY_RELEASE_DIVISOR: u64 = 8;
/// Freed memory, in bytes, at which a node always releases it to the OS. Releasing this much blocks
/// allocations for a few milliseconds.
pub const MEMORY_RELEASE_BYTES_MAX: u64 = 64 << 20;
/// Maximum log size between snapshots of a large group, as a multiple of `snapshot-log`.
pub const SNAPSHOT_LOG_TIMES_MAX: u64 = 4;
/// Number of changes after which a group takes a snapshot, however little log they take.
/// [`SNAPSHOT_CHANGES_DIVISOR`] raises it for large groups.
pub const SNAPSHOT_CHANGES: u64 = 500_000;
/// A group takes a snapshot once its changes reach its key count divided by this number, if that is more than
/// [`SNAPSHOT_CHANGES`].
pub const SNAPSHOT_CHANGES_DIVISOR: u64 = 4;
/// Maximum log that is kept for a follower while it receives a snapshot, as a multiple of the log that makes
/// the next snapshot due.
pub const SNAPSHOT_PINNED_LOG_FACTOR_MAX: u64 = 4;
/// Map growth in bytes per [`SNAPSHOT_CHECK_INTERVAL`] at which a node counts as bulk-loading.
pub const FILLING_BYTES_MIN: u64 = 8 << 20;
/// A snapshot is not replaced for its age alone while the new log is smaller than the snapshot divided by
/// this number.
pub const SNAPSHOT_WORTH_DIVISOR: u64 = 64;
/// Longest pause before a failed snapshot is tried again.
pub const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(60);
/// The groups of a starting node are staggered over this many fractions of `snapshot-interval`, so that their
/// snapshots are not all due at once.
pub const SNAPSHOT_STAGGER_STEPS: u32 = 16;
/// Delay before a node repeats its request for a peer's snapshot.
pub const REPAIR_RETRY: Duration = Duration::from_millis(500);
/// Timeout for receiving a peer's snapshot for a repair. The transfer fails much earlier if no chunk arrives.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often a starting node checks whether it can serve the requests that it holds.
pub const START_HOLD_POLL: Duration = Duration::from_millis(5);
/// How often a starting node logs its progress.
pub const START_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node checks its disk: whether the log still works, and how much space is free.
pub const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a leader queries the other voters for full disks, which is also the timeout of that query.
pub const PEER_DISKS_INTERVAL: Duration = Duration::from_millis(500);
/// Free space, in segments of the log, below which writes of clients are refused. Raft's own entries,
/// snapshots and purges still need this space.
pub const DISK_RESERVE_SEGMENTS: u64 = 2;
/// Free space, in log segments, at which a full disk accepts client writes again.
pub const DISK_RESUME_SEGMENTS: u64 = 3;
/// Maximum consecutive attempts to transfer one group's leadership away from a node with a full disk.
pub const DISK_FULL_TRANSFERS_MAX: u32 = 5;
/// How often a node checks for which groups a snapshot is due.
pub const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for the slow logs of its peers.
pub const SLOW_LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of entries that one node contributes to the slow log of the cluster.
pub const SLOW_LOG_SHARED_MAX: usize = 128;
/// How long a node waits for its peers' responses when it builds a view of the cluster.
pub const VIEW_TIMEOUT: Duration = Duration::from_millis(500);
/// How often an operation is checked while a client waits for it.
pub const OPERATION_POLL: Duration = Duration::from_millis(50);
/// Maximum number of frozen views of a node, beyond which clients get no further ones.
pub const FROZEN_VIEWS_MAX: usize = 16_384;
/// The frozen views of clients may retain `memory-max` divided by this number in data that has since been deleted or
/// replaced. Beyond that, the largest ones are dropped.
pub const FROZEN_VIEWS_MEMORY_DIVISOR: u64 = 4;
/// How long a reader waits for a piece of a frozen view at another node.
pub const FROZEN_VIEW_PIECE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a frozen view is kept if no piece of it is read.
pub const FROZEN_VIEW_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum bytes of values that one batch of reads returns. Its further reads get `too-large`.
pub const READ_BATCH_BYTES_MAX: usize = 64 << 20;
/// When the replies to a batch of writes contain this many bytes, its remaining writes are not proposed. They get
/// `too-large`; a Redis connection sends the replies so far and then resumes.
pub const WRITE_BATCH_REPLY_BYTES_MAX: usize = 32 << 20;
/// A full node accepts commands that only add metadata, such as `XREADGROUP`, until it exceeds its memory limit by one
/// part in this many.
pub const MEMORY_RESERVE_DIVISOR: u64 = 16;
/// A full node accepts the scripts that Redis runs when its memory is full, until it exceeds its memory limit by one part
/// in this many.
pub const MEMORY_SCRIPT_RESERVE_DIVISOR: u64 = 8;
/// A leader measures the node's memory again as soon as one of its groups has grown by this many bytes.
pub const MEMORY_REMEASURE_BYTES: u64 = 1 << 20;
/// How long a local read waits for a refresh when its replica's staleness is still unknown.
pub const FIRST_REFRESH_MAX: Duration = Duration::from_millis(200);
/// How often a node checks whether the Sentinel master must be replaced, if no event prompts it earlier.
pub const SENTINEL_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the Sentinel master may be unready before it hands the role to a ready node.
pub const SENTINEL_UNREADY_MAX: Duration = Duration::from_secs(5);
/// How long the Sentinel master may have far worse links than another node before it is replaced.
pub const SENTINEL_IMPAIRED_MAX: Duration = Duration::from_secs(2);
/// How long a query, or a master that has resigned, waits for a change of the Sentinel master to arrive.
pub const SENTINEL_SWITCH_WAIT: Duration = Duration::from_millis(500);
/// The polling interval during [`SENTINEL_SWITCH_WAIT`].
pub const SENTINEL_POLL: Duration = Duration::from_millis(20);
/// How often a node without a replica of the meta group checks whether one has been opened.
pub const META_POLL: Duration = Duration::from_millis(20);
/// How long the removal of a node waits until the leader of the meta group has removed it from that group.
pub const META_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum total size of all stored tokens, in bytes.
pub const TOKENS_BYTES_MAX: usize = 1 << 20;
/// Maximum number of rules of one token.
pub const TOKEN_RULES_MAX: usize = 32;
/// Longest name of a token or of its user, in bytes.
pub const TOKEN_NAME_BYTES_MAX: usize = 64;
/// How often a node confirms with the meta group that its token registry is current. While the meta group is
/// available, a deleted token is accepted for at most this long.
pub const TOKENS_CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a node without a token registry requests it again.
pub const TOKENS_RETRY: Duration = Duration::from_millis(100);
/// The longest name of a lock's owner, in bytes.
pub const LOCK_OWNER_BYTES_MAX: usize = 256;
/// How long the tombstone of a key deleted by a mirrored cluster is retained.
pub const MIRROR_TOMBSTONE_TTL: Duration = Duration::from_secs(24 * 3600);
/// Maximum attempts to read or merge mirrored keys that are modified concurrently.
pub const MIRROR_TRIES_MAX: usize = 20;
/// A list of mirrored key states ends at this many bytes of keys and values.
pub const MIRROR_STATES_BYTES_MAX: usize = 2 << 20;
/// The default of `client-memory-max` is `memory-max` divided by this number.
const CLIENT_MEMORY_DIVISOR: u64 = 8;
/// The default of `client-memory-max` is large enough for this many values of the maximum size, unless they take
/// more than `memory-max` divided by this number.
const CLIENT_MEMORY_VALUES_MIN: u64 = 4;
/// Returns the default limit for all client buffers of a node, in bytes.
pub fn client_memory_default(memory_max: u64, value_bytes_max: usize) -> u64 {
    let for_values =
        (CLIENT_MEMORY_VALUES_MIN * value_bytes_max as u64).min(memory_max / CLIENT_MEMORY_VALUES_MIN);
    (memory_max / CLIENT_MEMORY_DIVISOR).max(CLIENT_MEMORY_BYTES_MIN).max(for_values)
}
/// Maximum number of changes queued for a watcher. After an overflow, the watcher re-reads them from the
/// change buffer.
pub const WATCHER_QUEUE_MAX: usize = 4096;
/// A change counts once more towards [`WATCHER_QUEUE_MAX`] for this many bytes of its key.
pub const WATCHER_QUEUE_KEY_BYTES: usize = 1024;
/// Maximum number of values read in one batch for a watcher that requested values.
pub const WATCHER_ENTRIES_AT_ONCE: usize = 16;
/// How often a node checks whether it can serve any data group.
pub const AVAILABILITY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long no route to a peer must have worked before the link counts as broken, and not as yet to be probed.
pub const LINK_BROKEN_AFTER: Duration = Duration::from_secs(1);
/// How often a node confirms that its watchers have received every change.
pub const WATCH_CONFIRMED_EVERY: Duration = Duration::from_secs(1);
/// Timeout for confirming that watchers have every change. They receive no new changes meanwhile.
pub const WATCH_CONFIRMED_WITHIN: Duration = Duration::from_millis(250);
/// Default interval of progress notifications to an idle watcher.
pub const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(10);
/// How often the leader of the meta group looks for replicas and leaderships that should move.
pub const REBALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// The rebalancing interval while nothing needs to move, and neither the cluster metadata nor any node's
/// health has changed.
pub const REBALANCE_IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long leader balancing pauses after a failed leadership transfer. On a busy machine a transfer may time
/// out, and its group is unavailable meanwhile.
pub const LEADERS_PAUSE: Duration = Duration::from_secs(5);
/// How long the rebalancer leaves a group's replicas in place after a failed replica move.
pub const REBALANCE_PAUSE: Duration = Duration::from_secs(30);
/// Groups with fewer operations than this in a [`HISTORY_PERIOD`], on average, count as equally busy.
pub const BUSY_OPERATIONS: u64 = 10_000;
/// Groups with fewer bytes than this, on average, count as equally large.
pub const LARGE_BYTES: u64 = 256 << 20;
/// Maximum number of replica moves shown in a rebalancing plan.
pub const PLANNED_MOVES_MAX: usize = 64;
/// Maximum number of leaderships that move at once.
pub const LEADERS_MOVED_MAX: usize = 32;
/// How long a node must have been up before it gets replicas and leaderships. Each further failure within
/// [`FLAP_WINDOW`] quadruples this.
pub const SETTLED_AFTER: Duration = Duration::from_secs(4);
/// Maximum time that a flapping node must be up before it gets replicas and leaderships.
pub const SETTLED_AFTER_MAX: Duration = Duration::from_secs(300);
/// How long a node failure counts towards flap detection.
pub const FLAP_WINDOW: Duration = Duration::from_secs(600);
/// Maximum number of groups that one request adds.
pub const GROUPS_ADDED_MAX: u32 = 64;
/// Bytes migrated in one step, or one slot if that is larger. The destination group must store all of a
/// step's keys before it may evict any.
pub const MIGRATION_STEP_BYTES: u64 = 8 << 20;
/// Returns the bytes migrated in one step while there are no client writes, for a node with this
/// `memory-max`. Each step costs about ten sequential entries.
pub fn migration_idle_step_bytes(memory_max: u64) -> u64 {
    (memory_max / 16)
        .clamp(MIGRATION_STEP_BYTES, quorate_base::limits::FREED_FOR_REUSE_BYTES - MIGRATION_STEP_BYTES)
}
/// Approximate bytes of keys that one log entry copies to the destination group.
pub const MIGRATION_CHUNK_BYTES: usize = 512 << 10;
/// The migration chunk size while there are no client writes. Such a chunk fills a log entry, so it is not
/// copied again to be batched with other commands.
pub const MIGRATION_IDLE_CHUNK_BYTES: usize = quorate_base::limits::BATCH_BYTES_TARGET / 4 * 5;
/// Number of migration chunks in flight.
pub const MIGRATION_CHUNKS_IN_FLIGHT: usize = 5;
/// Maximum attempts to measure the clock offset between two groups before a slot migration.
pub const CLOCKS_COMPARED_MAX: usize = 5;
/// A clock offset measurement that takes at most this long is accurate enough.
pub const CLOCKS_COMPARED_WITHIN: Duration = Duration::from_millis(10);
/// How long an observation of no client writes stays valid. A migration that starts later starts throttled.
pub const MIGRATION_IDLE_VALID_FOR: Duration = Duration::from_secs(1);
/// Under write load, a migration pauses for this multiple of the time that a chunk took.
pub const MIGRATION_THROTTLE_FACTOR: u32 = 6;
/// The longest such pause. A chunk that took very long was waiting for a leader or a paused node, not using the disk.
pub const MIGRATION_THROTTLE_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Maximum number of dirty keys at which the source group stops writes for the cut-over.
pub const MIGRATION_DIRTY_KEYS_MAX: usize = 64;
/// Maximum rounds of copying dirty keys before the cut-over, however many remain.
pub const MIGRATION_ROUNDS_MAX: usize = 8;
/// Timeout of one migration step, and how long a slot migration retries before it fails.
pub const MIGRATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The most steps in a row that outlast [`MIGRATION_TIMEOUT`], as the copy of a large value may, and move no slot.
pub const MIGRATION_LONG_STEPS_MAX: usize = 5;
/// A migration stages a value if it is larger than this many chunks.
pub const MIGRATION_STAGED_CHUNKS_MIN: usize = 4;
/// How often a migration shows the destination that it is alive while it stages a value.
pub const MIGRATION_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A large collection with less time to live than this gets its deadline only at the cut-over, in ms.
pub const MIGRATION_SHORT_TTL_MS: u64 = 600_000;
/// Delay before a failed migration step is retried.
pub const MIGRATION_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of backups that a node serves concurrently.
pub const CONCURRENT_BACKUPS_MAX: usize = 4;
/// How often a backup renews the checkpoints of the groups that it is not reading.
pub const CHECKPOINT_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Number of backup pages that are read ahead of the client.
pub const BACKUP_PAGES_AHEAD: usize = 4;
/// Shortest time between two scheduled backups.
pub const BACKUP_EVERY_MIN: Duration = Duration::from_secs(10);
/// Maximum interval between scheduled backups, and maximum retention period.
pub const BACKUP_TIME_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
/// How often a node checks whether a scheduled backup is due.
pub const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a scheduled backup that failed.
pub const BACKUP_RETRY_PAUSE: Duration = Duration::from_secs(60);
/// A scheduled backup is overdue if none has succeeded for this many intervals.
pub const BACKUP_OVERDUE_INTERVALS: u64 = 2;
/// Timeout of each of the three steps that test a backup location.
pub const BACKUP_TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of the error of a scheduled backup that the cluster metadata stores, in characters.
pub const BACKUP_ERROR_CHARS_MAX: usize = 500;
/// How long an object store may take to respond, or to send more of an object.
pub const S3_READ_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum duration of one request to an object store. A restore reads a whole backup with one request.
pub const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);
/// Under write load, a backup pauses for this multiple of the time that it worked.
pub const BACKUP_THROTTLE_FACTOR: u32 = 3;
/// How long new cross-group transactions are paused so that a backup can take a consistent checkpoint. It
/// doubles with each failed attempt.
pub const TXNS_PAUSE_MIN: Duration = Duration::from_millis(25);
/// Maximum pause of cross-group transactions for a backup checkpoint.
pub const TXNS_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Approximate bytes of imported data per log entry.
pub const IMPORT_CHUNK_BYTES: usize = 512 << 10;
/// Maximum number of function libraries in a cluster.
pub const LIBRARIES_MAX: usize = 1024;
/// Maximum bytes of the function libraries of a cluster. Each change writes all of them.
pub const LIBRARIES_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of the scripts that a cluster keeps for its clients.
pub const SCRIPTS_LOADED_BYTES_MAX: u64 = 32 << 20;
/// The bytes of those that one token may have loaded.
pub const SCRIPTS_BYTES_PER_TOKEN_MAX: u64 = SCRIPTS_LOADED_BYTES_MAX / 4;
/// The number of scripts that one token may have loaded.
pub const SCRIPTS_PER_TOKEN_MAX: usize = 4096;
/// How often `SCRIPT LOAD` is tried if other nodes load scripts with the same token meanwhile.
pub const SCRIPT_LOAD_ATTEMPTS_MAX: usize = 64;
/// How long a cluster keeps a script after it was last loaded.
pub const SCRIPTS_LOADED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
