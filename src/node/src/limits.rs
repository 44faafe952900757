//! Limits, timeouts and intervals of a node.
//!
//! A group's *map* is its keys and values in memory. Large values travel in *chunks* of `CHUNK_BYTES`. A
//! transaction on keys in several groups first sends each of them a *prepare*, which locks its keys; the node
//! that does so is the *coordinator*, and the groups are the *participants*. *Read-through* fetches missing
//! keys from their *origin*, the service behind the cache.

use std::time::Duration;

pub use quorate_config::limits::REQUEST_TIMEOUT_DEFAULT;
pub use quorate_group::limits::READ_ATTEMPT_MAX;

pub use quorate_group::limits::LEADERSHIP_TRANSFER_TIMEOUT;

/// How long a settings change waits to take effect on the node that made it.
pub const METADATA_APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a peer may take to send its copy of the cluster metadata, before another one is queried.
pub(crate) const METADATA_FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request that was refused as `forbidden` waits for newer metadata. In that metadata, the name
/// of its namespace may resolve to a new number, which the caller is allowed to use.
pub(crate) const FORBIDDEN_RECHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of named namespaces created over the lifetime of a cluster.
pub const NAMESPACES_MAX: usize = 10_000;
/// Longest name of a namespace, in bytes.
pub const NAMESPACE_NAME_BYTES_MAX: usize = 64;
/// How long readers fetch a key concurrently after its origin has forbidden caching it, in ms.
pub const UNCACHEABLE_MS: u64 = 1000;
/// Timeout for storing a value that read-through has fetched from the origin.
pub const LOAD_WRITE_WITHIN: Duration = Duration::from_secs(5);
/// How long a reader waits for the cache before it fetches the key from the origin, in a namespace that
/// *fails open*, that is, bypasses an unavailable cache.
pub const FAIL_OPEN_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of concurrent read-through fetches per namespace on one node. Further ones wait.
pub const CONCURRENT_LOADS_MAX: usize = 64;
/// Longest key that read-through fetches, in bytes. Servers reject longer URLs.
pub const LOADED_KEY_BYTES_MAX: usize = 2048;
/// Number of different keys whose fetches must fail in a row to open an origin's circuit breaker. A single
/// key backs off after as many failures.
pub const ORIGIN_FAILURES_MAX: u32 = 5;
/// Maximum number of failing keys that a node remembers for one origin.
pub const ORIGIN_FAILING_KEYS_MAX: usize = 1024;
/// The TTL of a loaded key that would otherwise have none, and so could never be evicted, in ms.
pub const LOADED_TTL_MS: u64 = 3_600_000;
/// Initial time for which an origin's circuit breaker stays open. It doubles with each further failure.
pub const ORIGIN_BACKOFF_MIN: Duration = Duration::from_millis(500);
/// Maximum time for which an origin's circuit breaker stays open.
pub const ORIGIN_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The size of a batch of Pub/Sub messages for a peer, in bytes. A larger message is sent alone.
pub const BROADCAST_BATCH_BYTES: usize = 128 << 10;
/// How long a node delivers the messages of one batch. The sender repeats the rest.
pub const BROADCAST_TIME_SLICE: Duration = Duration::from_millis(5);
/// The pause before a batch of messages is sent again.
pub const BROADCAST_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The bytes of a group's latest keyspace events that a follower keeps, to publish them if it becomes the
/// leader.
pub const KEY_EVENTS_RETAINED_BYTES_MAX: usize = 1 << 20;
/// How long a follower keeps those events.
pub const KEY_EVENTS_RETAINED_MAX: Duration = Duration::from_secs(5);
/// How often a follower drops its old keyspace events, if no new ones arrive.
pub const KEY_EVENTS_TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of keyspace events in one broadcast.
pub const KEY_EVENTS_BATCH_MAX: usize = 1024;
/// A broadcast of keyspace events ends at this many bytes of events.
pub const KEY_EVENTS_BATCH_BYTES_MAX: usize = 256 << 10;
/// How long keyspace events pause before checking again whether the subscribers have caught up.
pub const KEY_EVENTS_PAUSE: Duration = Duration::from_millis(5);
/// How long subscribers that are reading may delay one burst of keyspace events. One that needs longer falls
/// behind.
pub const KEY_EVENTS_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a leader waits for an element or a lock on behalf of a blocked client. The client's node then
/// repeats its request.
pub const REMOTE_BLOCK_MAX: Duration = Duration::from_secs(5);
/// The pause between the attempts of a request that has no place in a lock's queue, while the lock is
/// reserved for those that have one.
pub const RESERVED_LOCK_PAUSE: Duration = Duration::from_millis(100);
/// How long the release of a cancelled wait for a lock tries to tell the leader of the cancellation.
pub const LOCK_CANCELLATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader remembers the cancellation of a blocked client's wait, in case it has overtaken the
/// wait.
pub const WAIT_CANCELLATION_KEPT: Duration = Duration::from_secs(1);
/// Maximum number of admin operations in the cluster's history.
pub const OPERATIONS_KEPT_MAX: usize = 64;
/// Maximum bytes of the queries that share one request to a leader. A larger query has a request of its own.
pub const SHARED_QUERY_BYTES_MAX: usize = 64 << 10;
/// Maximum number of forwarded scripts that share one RPC, which is called a frame.
pub const FRAME_SCRIPTS_MAX: usize = 64;
/// Maximum bytes of a forwarded script, or of its response, in a frame with others. A larger one has its own.
pub const FRAME_SCRIPT_BYTES_MAX: usize = 16 << 10;
/// How long the first response to a frame of scripts waits for the others.
pub const FRAME_RESPONSE_DELAY_MAX: Duration = Duration::from_millis(5);
/// How long the sender of that frame has to request the responses that were left out.
pub const DEFERRED_RESPONSE_KEPT: Duration = Duration::from_secs(5);
/// Maximum number of times that a batch of writes or of forwarded scripts yields to collect more requests.
pub const GROUP_COMMIT_YIELDS_MAX: usize = 4;
/// Maximum number of voters of the meta group. Further nodes are its learners.
pub const META_VOTERS_MAX: usize = 5;
/// How long a request waits for its reply before it checks whether the group has another leader, and how
/// often it repeats that without an event.
pub const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The number of attempts to reach the leader of a group that is down: at two replicas, and at a node that
/// they name as the leader.
pub const OUTAGE_ATTEMPTS: usize = 3;
/// The time after which a client should repeat a request that needs a group that is down, in ms.
pub const OUTAGE_RETRY_AFTER_MS: u64 = 1000;
/// The reported duration from which an outage counts as an interruption. A group has then been unavailable
/// for about a second, because the detection takes half of that.
pub const LONG_OUTAGE_MIN: Duration = Duration::from_millis(500);
/// How long a write waits for a connection to check whether its client has closed it.
pub const PRESENCE_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the first write on an older connection waits for its close, after the node was away. The
/// client's kernel may send the close only after the write's ACK, which Linux delays by 40 ms.
pub const LATE_CLOSE_WAIT: Duration = Duration::from_millis(100);
/// Pause before a request looks for its group's leader again.
pub const ROUTE_PAUSE: Duration = Duration::from_millis(10);
/// Interval at which a leader checks whether a latch must end, because the holder's node is down or the
/// leadership is lost. A latch is a transaction's claim on keys in the leader's memory, which makes other
/// writes to them wait.
pub const LATCH_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The longest margin before its deadline at which a request stops waiting for a latched or locked key. The
/// margin lets the refusal reach the sender in time.
pub const KEY_WAIT_MARGIN_MAX: Duration = Duration::from_millis(200);
/// A command of up to this many chunks is written as one log entry. A larger command is *staged*: it is
/// first stored in the group chunk by chunk, and then executed by one small entry.
pub const UNSTAGED_CHUNKS_MAX: usize = 8;
/// The most chunks of one large value that are proposed at a time.
pub const STAGED_CHUNKS_IN_FLIGHT: usize = 4;
/// A cross-group write of a large value copies it in passes, each with the changes since the previous pass.
/// It tries to commit once a pass has at most this many chunks.
pub const CATCH_UP_CHUNKS_MAX: u64 = 8;
/// The most passes in which a cross-group write catches up with a large value before it latches its keys.
pub const CATCH_UP_PASSES_MAX: usize = 8;
/// The maximum extension of the deadline of a request that occupies a worker thread, such as a command on
/// large collections or the transfer of a script's result.
pub const WORKER_EXTENSION_MAX: Duration = Duration::from_secs(45);
/// The lowest bandwidth that the timeout of a large message allows for.
pub const SLOW_LINK_BYTES_PER_SECOND: usize = 1 << 20;
/// The maximum number of failed attempts of an optimistic transaction that have each extended its deadline.
pub const EXTENDED_ATTEMPTS_MAX: usize = 2 * CATCH_UP_PASSES_MAX;
/// How long a request waits for this node's replica to catch up before it fetches a collection from the
/// leader.
pub const FETCH_REPLICA_WAIT_MAX: Duration = Duration::from_millis(100);
/// How often a request checks this node's replica during `FETCH_REPLICA_WAIT_MAX`.
pub const FETCH_REPLICA_POLL: Duration = Duration::from_millis(2);
/// How often the coordinator of a cancelled transaction withdraws a prepare that has had no response yet.
pub const TXN_WITHDRAWAL_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which a group's leader resolves an unfinished cross-group transaction.
pub const TXN_OVERDUE: Duration = Duration::from_millis(750);
/// Replaces [`TXN_OVERDUE`] for a transaction that was prepared when a node failed, which may be its
/// coordinator.
pub const TXN_OVERDUE_AFTER_FAILURE: Duration = Duration::from_millis(40);
/// How long the parallel prepares of a transaction's first attempt wait for locked keys, in addition to the
/// round trips between nodes. Parallel prepares may deadlock, so the attempt aborts after this time.
pub const TXN_UNORDERED_WAIT: Duration = Duration::from_millis(5);
/// If a parallel prepare is refused later than its wait should have ended, the cluster is busy. The prepare
/// then extends its wait by this multiple of the delay.
pub const TXN_WAIT_PER_DELAY: u32 = 3;
/// The upper limit of a parallel prepare's first wait for locked keys, and of the extension of that wait.
pub const TXN_UNORDERED_WAIT_MAX: Duration = Duration::from_millis(200);
/// How long a prepare looks for its group's leader before its transaction unlocks the keys of the other
/// groups.
pub const TXN_LEADER_SEARCH_MAX: Duration = Duration::from_millis(50);
/// How long the last known time of a group without a local replica serves as the start time of transactions.
pub const TXN_START_TIME_AGE_MAX: Duration =
    Duration::from_millis(quorate_primitives::limits::TXN_DECIDED_WITHIN_MS / 2);
/// Each prepare of at least this many bytes extends the deadline of its transaction.
pub const TXN_LARGE_BYTES: usize = 256 << 10;
/// How long a coordinator waits for a participant before it checks with a read that the group is available.
pub const TXN_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The group counts as unavailable if that read takes the request timeout divided by this number. That is
/// longer than an election, and leaves time to repeat the requests that do not need the group.
pub const TXN_PROBE_TIMEOUT_DIVISOR: u32 = 5;
/// How often a group's leader checks for overdue cross-group transactions.
pub const TXN_OVERDUE_INTERVAL: Duration = Duration::from_millis(250);
/// Replaces [`TXN_OVERDUE_INTERVAL`] just after a node has failed.
pub const TXN_OVERDUE_INTERVAL_AFTER_FAILURE: Duration = Duration::from_millis(10);
/// Maximum number of commit or abort decisions queued for participants. Further transactions are left for the
/// groups' leaders to resolve.
pub const TXN_DECISIONS_QUEUED_MAX: usize = 4096;
/// Maximum number of commands in a *commit round*, the transaction in which one node commits the
/// unconditional cross-group writes of many clients. Further requests wait for the next commit round.
pub const ROUND_COMMANDS_MAX: usize = 16_384;
/// Maximum estimated size of a commit round, in bytes. A larger prepare would be staged.
pub const ROUND_BYTES_MAX: usize = 2 << 20;
/// Replaces [`TXN_UNORDERED_WAIT`] for a commit round. It is longer, because the requests that have waited
/// for the locks of the previous commit round must commit first.
pub const ROUND_UNORDERED_WAIT: Duration = Duration::from_millis(20);
/// The initial time for which a commit round waits for locked keys when it prepares its groups in order.
pub const ROUND_LOCK_TIMEOUT: Duration = Duration::from_millis(100);
/// The factor by which [`ROUND_LOCK_TIMEOUT`] grows each time it was not enough, so that a series of latches
/// cannot starve a request. A commit round that times out loses its place in the queues of its keys, so the
/// second attempt should be the last.
pub const ROUND_LOCK_TIMEOUT_FACTOR: u32 = 16;
/// The requests for a key wait outside the commit rounds once one transaction has locked or latched it for
/// this long.
pub const ROUND_BLOCKED_AFTER: Duration = Duration::from_millis(50);
/// The pause before a request for such a blocked key joins the queue for commit rounds again. It is short
/// enough to notice each new holder of the key.
pub const ROUND_BLOCKED_PAUSE: Duration = Duration::from_millis(20);
/// After a request has made a commit round fail, or has failed a precheck, commit rounds are prechecked for
/// this long. In a precheck, the leaders report which requests they would refuse or delay.
pub const ROUND_PRECHECKED_FOR: Duration = Duration::from_secs(1);
/// How often the node that runs the commit rounds checks that it knows a recent time of each group.
pub const ROUND_TIMES_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After this many failures at another node, a request joins the commit rounds of its own node.
pub const ROUND_FORWARDS_MAX: u32 = 2;
/// After this time, a pipeline starts no further batch of its reads or writes. The caller resubmits the
/// rest with a new deadline.
pub const PIPELINE_TIME_SLICE: Duration = Duration::from_millis(500);
/// Maximum attempts of a consistent multi-key read that conflicts with cross-group transactions. After that,
/// the keys are read in a transaction.
pub const CONSISTENT_READ_ATTEMPTS_MAX: usize = 3;
/// Maximum number of pipelined reads in several groups that are attempted at once. Those that follow a
/// concurrently written key are repeated.
pub const ORDERED_READS_MAX: usize = 256;
/// Maximum number of attempts for one pipeline of reads, once its required reads are done. The caller
/// resubmits the rest, with a new deadline.
pub const ORDERED_READ_BATCHES_MAX: usize = 64;
/// Maximum passes of group queries for one scan page. The keys may be anywhere, and few may match the prefix.
pub const SCAN_PASSES_MAX: usize = 32;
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
/// Maximum number of attempts of a compare-and-set in the meta group that conflicts with other updates.
pub const META_CONFLICTS_MAX: usize = 20;
/// Timeout of administrative RPCs between nodes.
pub const ADMIN_RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Once a group exceeds its share of memory by more than the share divided by this number, the quotas of
/// the node's other groups are reduced.
pub const SHARE_TOLERANCE_DIVISOR: u64 = 32;
/// Number of changes after which a group takes a snapshot, however little log they take. A group with more
/// keys waits for one change for each key.
pub const SNAPSHOT_CHANGES: u64 = 500_000;
/// During a bulk load, snapshots wait for this multiple of `snapshot-log` and of [`SNAPSHOT_CHANGES`].
pub const SNAPSHOT_FILLING_FACTOR: u64 = 4;
/// Map growth in bytes per [`SNAPSHOT_CHECK_INTERVAL`] at which a node counts as bulk-loading.
pub const FILLING_BYTES_MIN: u64 = 8 << 20;
/// A snapshot is not replaced for its age alone while the new log is smaller than the snapshot divided by
/// this number.
pub const SNAPSHOT_WORTH_DIVISOR: u64 = 64;
/// A group's snapshot and log are mostly obsolete once they exceed twice its map by this many bytes. Less is
/// not worth a snapshot.
pub const OBSOLETE_BYTES_MIN: u64 = 1 << 20;
/// Longest pause before a failed snapshot is tried again.
pub const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(60);
/// The groups of a starting node are staggered over this many fractions of `snapshot-interval`, so that their
/// snapshots are not all due at once.
pub const SNAPSHOT_STAGGER_STEPS: u32 = 16;
/// Delay before a node repeats its request for a peer's snapshot.
pub const REPAIR_RETRY: Duration = Duration::from_millis(500);
/// How long the repair of a corrupt snapshot waits without a message from the peer, which may first have to
/// take a snapshot.
pub const REPAIR_STALLED_MAX: Duration = Duration::from_secs(3600);
/// The timeout of the request for that snapshot. Only [`REPAIR_STALLED_MAX`] is meant to end it.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(30 * 86_400);
/// How often a node checks its disk: whether the log still works, and how much space is free.
pub const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Replaces [`DISK_CHECK_INTERVAL`] while the disk has space and the log does not grow.
pub const DISK_IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of measurements of the disk space that are kept. The largest counts, because a measurement that
/// overlaps a purge misses files.
pub const VOLUME_SAMPLES: usize = 3;
/// How often a write checks the disk again while it waits for the writes in flight to show how much space
/// they need.
pub const DISK_ADMISSION_POLL: Duration = Duration::from_millis(1);
/// While fewer than this many bytes of data still fit on the disk, the leader checks that the values which
/// `COPY` commands duplicate fit too.
pub const DISK_COPIES_COUNTED_BELOW_BYTES: usize = 1 << 30;
/// How long a connection waits for free memory before it reads more of a large request anyway.
pub const HEAP_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often a connection checks the memory during `HEAP_WAIT_MAX`.
pub const HEAP_WAIT_POLL: Duration = Duration::from_millis(2);
/// How often a node checks whether its status report to the peers has changed in a way that no event
/// announces, such as a full disk.
pub const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time for which an idle node suspends a background task.
pub const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest id of a cluster in a mirrored state, in bytes. Real ones have 32.
pub const MIRROR_CLUSTER_ID_BYTES_MAX: usize = 64;
/// Maximum consecutive attempts to transfer one group's leadership away from a node with a full disk.
pub const DISK_FULL_TRANSFERS_MAX: u32 = 5;
/// How often a node checks for which groups a snapshot is due.
pub const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of frozen views of a node, beyond which clients get no further ones. A frozen view is a
/// copy-on-write clone from which a large value or a backup is read piece by piece.
pub const FROZEN_VIEWS_MAX: usize = 16_384;
/// The frozen views of clients may retain `memory-max` divided by this number in data that has since been
/// deleted or replaced. Beyond that, the largest ones are dropped.
pub const FROZEN_VIEWS_MEMORY_DIVISOR: u64 = 4;
/// How long a reader waits for a piece of a frozen view at another node.
pub const FROZEN_VIEW_PIECE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a frozen view is kept if no piece of it is read.
pub const FROZEN_VIEW_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum bytes of values that one batch of reads returns. Its further reads get `too-large`.
pub const READ_BATCH_BYTES_MAX: usize = 64 << 20;
/// When the replies to a batch of writes contain this many bytes, its remaining writes are not proposed. They
/// get `too-large`; a Redis connection sends the replies so far and then resumes.
pub const WRITE_BATCH_REPLY_BYTES_MAX: usize = 32 << 20;
/// A full node accepts commands that only add metadata, such as `XREADGROUP`, until it exceeds its memory
/// limit by one part in this many.
pub const MEMORY_RESERVE_DIVISOR: u64 = 16;
/// A full node accepts the scripts that Redis runs when its memory is full, until it exceeds its memory limit
/// by one part in this many.
pub const MEMORY_SCRIPT_RESERVE_DIVISOR: u64 = 8;
/// The bytes lost to heap fragmentation are rounded up to a multiple of this, because each change is
/// reported to the peers.
pub const GAP_STEP_BYTES: u64 = 1 << 20;
/// How often an active node checks whether it can return memory to the operating system.
pub const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_millis(500);
/// A busy node returns unused memory once that has grown by the memory in use divided by this number.
pub const MEMORY_RELEASE_DIVISOR: u64 = 8;
/// The least growth of the unused memory that a busy node returns, in bytes.
pub const MEMORY_RELEASE_BYTES_MIN: u64 = 8 << 20;
/// The growth of the unused memory at which a node always returns its free pages, in bytes. Returning this
/// much blocks allocations for a few milliseconds.
pub const MEMORY_RELEASE_BYTES_MAX: u64 = 64 << 20;
/// An idle node, and one whose gaps lower its memory limit, tolerate this many times less growth.
pub const MEMORY_RELEASE_PROMPT_DIVISOR: u64 = 4;
/// The pause after each step of defragmentation.
pub const DEFRAGMENT_STEP_PAUSE: Duration = Duration::from_millis(1);
/// The least time between two passes of defragmentation, unless the gaps lower the memory limit.
pub const DEFRAGMENT_PASS_PAUSE: Duration = Duration::from_secs(5);
/// A pass of defragmentation returns the free pages whenever it has moved this many bytes.
pub const DEFRAGMENT_TRIM_BYTES: u64 = 16 << 20;
/// A leader measures the node's memory again as soon as one of its groups has grown by this many bytes.
pub const MEMORY_REMEASURE_BYTES: u64 = 1 << 20;
/// While its replica's staleness is unknown, a local read waits for the request timeout divided by this
/// number.
pub const FIRST_REFRESH_DIVISOR: u64 = 25;
/// How often a node without a replica of the meta group checks whether one has been opened.
pub const META_POLL: Duration = Duration::from_millis(20);
/// Maximum total size of all stored users, in bytes.
pub const USERS_BYTES_MAX: usize = 1 << 20;
/// How often a node confirms with the meta group that its user registry is current. While the meta group is
/// available, a deleted user is accepted for at most this long.
pub const USERS_CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces [`USERS_CONFIRM_INTERVAL`] until the cluster has its first user. That user normally arrives
/// through the local replica. The confirmations are still needed: the replica may be stuck, and the user is
/// accepted at once only if the last confirmation is recent.
pub const NO_USERS_CONFIRM_INTERVAL: Duration = Duration::from_secs(20);
/// Delay before a node without a user registry requests it again.
pub const USERS_RETRY: Duration = Duration::from_millis(100);
/// How long the tombstone of a key deleted by a mirrored cluster is retained.
pub const MIRROR_TOMBSTONE_TTL: Duration = Duration::from_secs(24 * 3600);
/// Maximum attempts to read or merge mirrored keys that are modified concurrently.
pub const MIRROR_TRIES_MAX: usize = 20;
/// The most states that are decoded from one list. A request for states names far fewer keys.
pub const MIRROR_STATES_MAX: usize = 4096;
/// A list of mirrored key states ends at this many bytes of keys and values.
pub const MIRROR_STATES_BYTES_MAX: usize = 2 << 20;
/// Maximum number of changes queued for a watcher. After an overflow, the watcher re-reads them from the
/// change buffer.
pub const WATCHER_QUEUE_MAX: usize = 4096;
/// A change counts once more towards [`WATCHER_QUEUE_MAX`] for this many bytes of its key.
pub const WATCHER_QUEUE_KEY_BYTES: usize = 1024;
/// Maximum number of values read in one batch for a watcher that requested values.
pub const WATCHER_ENTRIES_AT_ONCE: usize = 16;
/// How often a node confirms with the leaders that its watchers have received every change, unless a
/// watcher needs progress notifications more often.
pub const WATCH_CONFIRMED_EVERY: Duration = Duration::from_secs(1);
/// Timeout for confirming that watchers have every change. They receive no new changes meanwhile. It is
/// also the shortest interval between confirmations.
pub const WATCH_CONFIRMED_WITHIN: Duration = Duration::from_millis(250);
/// Default interval of progress notifications to an idle watcher.
pub const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(10);
/// Maximum number of backups that a node serves concurrently.
pub const CONCURRENT_BACKUPS_MAX: usize = 4;
/// Shortest time between two scheduled backups.
pub const BACKUP_EVERY_MIN: Duration = Duration::from_secs(10);
/// Maximum interval between scheduled backups, and maximum retention period.
pub const BACKUP_TIME_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
/// Pause after a scheduled backup that failed.
pub const BACKUP_RETRY_PAUSE: Duration = Duration::from_secs(60);
/// A scheduled backup is overdue if none has succeeded for this many intervals.
pub const BACKUP_OVERDUE_INTERVALS: u64 = 2;
/// How far the time of a backup may be ahead of the reader's clock before it counts as wrong, in ms.
pub const BACKUP_AHEAD_MS_MAX: u64 = 60_000;

/// How far versions are raised beyond one of another cluster that is ahead of the clock. It allows for the
/// writes that this cluster has made since.
pub(crate) const RAISED_VERSION_MARGIN: u64 = 1 << 32;

/// How far two wall clocks may differ and still count as synchronized, in ms. It exceeds the delay of a
/// message between two nodes, which is the error of the measurement.
pub const CLOCK_SKEW_MS_MAX: u64 = 1000;
/// How long a request for the times of all groups waits for a group that has no replica on this node.
pub const GROUP_TIME_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Approximate bytes of imported data per log entry.
pub const IMPORT_CHUNK_BYTES: usize = 512 << 10;
/// Maximum number of function libraries in a cluster.
pub const LIBRARIES_MAX: usize = 1024;
/// Maximum bytes of the function libraries of a cluster. Each change writes all of them.
pub const LIBRARIES_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of the scripts that a cluster keeps for its clients.
pub const SCRIPTS_LOADED_BYTES_MAX: u64 = 32 << 20;
/// Maximum bytes of the scripts that one user may have loaded.
pub const SCRIPTS_BYTES_PER_USER_MAX: u64 = SCRIPTS_LOADED_BYTES_MAX / 4;
/// The number of scripts that one user may have loaded.
pub const SCRIPTS_PER_USER_MAX: usize = 4096;
/// The maximum number of attempts of `SCRIPT LOAD` while other nodes load scripts with the same user.
pub const SCRIPT_LOAD_ATTEMPTS_MAX: usize = 64;
/// How long a cluster keeps a script after it was last loaded.
pub const SCRIPTS_LOADED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);
/// How far the cluster time may be behind a time that a group remembers before it is advanced, in ms. The
/// clocks of the groups drift, and the nodes' estimates of them differ, by much less than this.
pub const CLUSTER_TIME_LAG_MS_MAX: u64 = 500;

/// How often the save of a stopping node checks whether an earlier save has ended.
pub const SAVE_POLL: Duration = Duration::from_millis(20);
