//! The limits, timeouts and intervals of the control plane.

use std::time::Duration;

pub use quorate_node::limits::REPORT_INTERVAL;

/// Initial interval at which a node queries its peers for the addresses of missing nodes.
pub const ADDRESS_DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// If the namespace `default` does not evict, a node counts as evicting once the evictable keys of other
/// namespaces exceed its data divided by this number.
pub const EVICTING_NODE_DIVISOR: u64 = 4;

/// Maximum interval at which a node queries its peers for the addresses of missing nodes.
pub const ADDRESS_DISCOVERY_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// How long a node that starts at a new address searches for a running process with its id, in case its
/// data directory is a copy. It outlasts the longest stall that peers tolerate.
pub const COPY_CHECK_TIMEOUT: Duration = quorate_transport::limits::STALL_MAX.saturating_add(PROBE_TIMEOUT);

/// How often a new node probes its seeds for a cluster to join or bootstrap.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a seed may take to admit a node to the cluster.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a seed may take to respond.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an operator's accepted membership change waits for its group to have a leader with a quorum
/// again.
pub const CHANGE_LEADER_WAIT: Duration = Duration::from_secs(15);

/// How long a step of a membership change is repeated while its group has no leader, or is busy with a change
/// that moves no data.
pub const CHANGE_RETRY_MAX: Duration = Duration::from_secs(600);

/// How long a membership change waits for an earlier change of the same group, before it is refused.
pub const CHANGE_LOCK_WAIT: Duration = Duration::from_millis(500);

/// How often the progress of a new replica is recorded in its operation.
pub const TRANSFER_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a consistency check, which compares the replicas of a group, waits for a replica to apply the
/// check's log entry.
pub const VERIFY_APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a consistency check queries a replica for its digests (hashes of its state).
pub const VERIFY_POLL: Duration = Duration::from_millis(100);

/// How often the leader of the meta group checks whether a consistency check is due.
pub const VERIFY_DUE_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause after a periodic consistency check that could not reach every group.
pub const VERIFY_RETRY_MAX: Duration = Duration::from_secs(600);

/// The most slots that the report of an inconsistent group names.
pub const MISMATCH_SLOTS_MAX: usize = 32;

/// The number of events that a node keeps.
pub const EVENTS_KEPT_MAX: usize = 500;

/// How often a node looks for events while a replica lags or is being repaired.
pub const EVENTS_INTERVAL: Duration = Duration::from_millis(500);

/// How often a node looks for events and for changes of the cluster's health, although no change has been
/// announced.
pub const EVENTS_IDLE_INTERVAL: Duration = Duration::from_secs(10);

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

/// The evictions and expirations of a replica are charted while it has at most this many committed entries to
/// apply.
pub const HISTORY_LAG_MAX: u64 = 10_000;

/// How long after the end of a period a node copies it from its peers, whose clocks may be behind.
pub const HISTORY_COPY_DELAY: Duration = Duration::from_secs(1);

/// Maximum number of replica key counts in one response with metrics history. It exceeds the number of
/// groups, so at least one period fits.
pub const HISTORY_COPY_REPLICAS_MAX: usize = 16_384;

/// How often a node compares the actual state of the cluster with the intended one.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);

/// How long reconciliation must keep failing before a warning, and the time between such warnings. Shorter
/// failures are normal during an election.
pub const RECONCILE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How long a leaderless replica waits before it checks whether it is still a member of its group.
pub const ORPHAN_CHECK_AFTER: Duration = Duration::from_secs(10);

/// Number of voters that the meta group gets if it has fewer and there are enough nodes.
pub const META_VOTERS_TARGET: usize = 3;

/// Maximum number of keys in a report of hot or big keys.
pub const REPORTED_KEYS_MAX: usize = 100;

/// Maximum number of bytes of a key that a report shows.
pub const REPORTED_KEY_BYTES_MAX: usize = 1024;

/// Number of its most accessed keys that each node contributes to a report of hot keys.
pub const HOT_KEYS_PER_NODE: usize = 256;

/// How long a report of hot keys waits for each node.
pub const HOT_KEYS_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of entries that one step of the search for big keys examines. Writes to the group wait for one
/// step.
pub const BIG_KEYS_STEP_ENTRIES: usize = 8192;

/// The search for big keys reserves the request's timeout, divided by this number, for sending its
/// response.
pub const BIG_KEYS_RESPONSE_DIVISOR: u32 = 10;

/// How often a node warns that heap fragmentation lowers its memory limit.
pub const GAP_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How often a starting node checks whether it can serve the requests that it holds.
pub const START_HOLD_POLL: Duration = Duration::from_millis(5);
/// How long a node that cannot start waits for the replicas that it has already opened to close.
pub const FAILED_START_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a starting node logs its progress.
pub const START_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node waits for the slow logs of its peers.
pub const SLOW_LOG_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of entries that one node contributes to the slow log of the cluster.
pub const SLOW_LOG_SHARED_MAX: usize = 128;

/// How long a node waits for its peers' responses when it builds a view of the cluster.
pub const VIEW_TIMEOUT: Duration = Duration::from_millis(500);

/// The round trips that an admin call may take in addition to its own, because the request and the response
/// may each wait for TCP's congestion window.
pub const CONGESTION_ROUND_TRIPS: u32 = 2;

/// How often an operation is checked while a client waits for it.
pub const OPERATION_POLL: Duration = Duration::from_millis(50);

/// How long a leader waits for another follower to get an entry, before it reports the count for `WAIT`
/// again.
pub const FOLLOWERS_WAIT: Duration = Duration::from_secs(1);

/// The pause before a leader that did not report its followers is queried again.
pub const FOLLOWERS_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How often a node checks whether the Sentinel master (the node to which Redis Sentinel clients are
/// directed) must be replaced, if no event prompts it earlier.
pub const SENTINEL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long the Sentinel master may be unready before it hands the role to a ready node.
pub const SENTINEL_UNREADY_MAX: Duration = Duration::from_secs(5);

/// How long the Sentinel master may have far worse links than another node before it is replaced.
pub const SENTINEL_IMPAIRED_MAX: Duration = Duration::from_secs(2);

/// How long a query, or a master that has resigned, waits for a change of the Sentinel master to arrive.
pub const SENTINEL_SWITCH_WAIT: Duration = Duration::from_millis(500);

/// How long clients may cache a node's IP address: 30 s in Kubernetes's DNS, plus 30 s in a JVM.
pub const DNS_CACHE_TTL_MAX: Duration = Duration::from_secs(60);

/// How long a node stays away at least after a pause or a partition. Meanwhile its connections read what has
/// waited in the kernel, which they would otherwise take for new commands.
pub const RETURN_DELAY: Duration = Duration::from_millis(50);

/// The polling interval during [`SENTINEL_SWITCH_WAIT`].
pub const SENTINEL_POLL: Duration = Duration::from_millis(20);

/// How long the removal of a node waits until the leader of the meta group has removed it from that group.
pub const META_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a replica must be reported as lagging before idle groups write an entry to test that replica's
/// node. The delay ignores the short lags that every election causes.
pub const LAG_PROBED_AFTER: Duration = REPORT_INTERVAL.saturating_mul(2);

/// How long a node's replica of the meta group must be reported as lagging before placement treats the node
/// as down. A node that has just started catches up sooner.
pub const LAG_FAILED_AFTER: Duration = REPORT_INTERVAL.saturating_mul(4);

/// Maximum attempts to promote a learner that catches up and then falls behind again.
pub const PROMOTION_ATTEMPTS_MAX: usize = 5;

/// How often a node checks the availability of the groups while one is unavailable. Otherwise it uses
/// [`REPORT_INTERVAL`].
pub const AVAILABILITY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The shortest time between two availability checks, however often the metadata and the peers change.
pub const AVAILABILITY_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The time without requests, entries or changes after which a node suspends its background tasks. It is
/// longer than the delay with which any of those tasks reacts to a change, for example to resolve an
/// overdue transaction.
pub const IDLE_AFTER: Duration = Duration::from_secs(10);

/// After a majority has lost power, a group skips a range of key versions, so that it never reuses one. The
/// survivors of a recovery may not have seen the latest skips. The recovery therefore raises the versions by
/// this many further skips.
pub const UNKNOWN_SKIPS_MAX: usize = 16;

/// The longest part of a key that the plan of a recovery shows, in characters.
pub const REPORTED_KEY_CHARS_MAX: usize = 256;

/// How often one node judges the health of the cluster, to report its changes as events.
pub const VERDICT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a peer must have been unreachable on every route before the link counts as broken. Until then,
/// it may merely not have been probed yet.
pub const LINK_BROKEN_AFTER: Duration = Duration::from_secs(1);

/// How often the leader of the meta group looks for replicas and leaderships that should move.
pub const REBALANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The rebalancing interval while nothing needs to move, and neither the cluster metadata nor any node's
/// health has changed.
pub const REBALANCE_IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// How long leader balancing pauses after a failed leadership transfer. On a busy machine a transfer may time
/// out, and its group is unavailable meanwhile.
pub const LEADERS_PAUSE: Duration = Duration::from_secs(5);

/// How long the rebalancer leaves a group's replicas in place after a replica move was refused.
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

/// How long no node must have come up or gone down before groups are added, in ms, so that nodes which join
/// in a row count as one growth. It must stay well below the 30 seconds after which `quorate rebalance`
/// gives up for lack of progress.
pub const JOIN_WINDOW_MS: u64 = 20_000;

/// How long a node failure counts towards flap detection.
pub const FLAP_WINDOW: Duration = Duration::from_secs(600);

/// Maximum number of groups that one request adds.
pub const GROUPS_ADDED_MAX: u32 = 64;

/// Bytes migrated in one step, or one slot if that is larger. The destination group must store all of a
/// step's keys before it may evict any.
pub const MIGRATION_STEP_BYTES: u64 = 8 << 20;

/// Returns the bytes migrated in one step while there are no client writes, for a node with this
/// `memory-max`. Larger steps are faster, because each step costs about ten sequential log entries.
pub(crate) fn migration_idle_step_bytes(memory_max: u64) -> u64 {
    // The upper bound keeps a step below the amount of memory that migrated slots leave for reuse, instead
    // of releasing it to the OS.
    (memory_max / 16)
        .clamp(MIGRATION_STEP_BYTES, quorate_primitives::limits::FREED_FOR_REUSE_BYTES - MIGRATION_STEP_BYTES)
}

/// Approximate bytes of keys that one log entry copies to the destination group.
pub const MIGRATION_CHUNK_BYTES: usize = 512 << 10;

/// The migration chunk size while there are no client writes. Such a chunk fills a log entry, so it is not
/// copied again to be batched with other commands.
pub const MIGRATION_IDLE_CHUNK_BYTES: usize = quorate_primitives::limits::BATCH_BYTES_TARGET / 4 * 5;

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

/// The longest such pause. A chunk that took very long was waiting for a leader or a paused node, not using
/// the disk.
pub const MIGRATION_THROTTLE_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Maximum number of dirty keys (keys written since they were copied) at which a migration proceeds to the
/// cut-over, in which the source group stops serving the slots and hands them over.
pub const MIGRATION_DIRTY_KEYS_MAX: usize = 64;

/// Maximum passes of copying dirty keys before the cut-over, however many remain.
pub const MIGRATION_PASSES_MAX: usize = 8;

/// Timeout of one migration step, and how long a slot migration retries before it fails.
pub const MIGRATION_TIMEOUT: Duration = Duration::from_secs(60);

/// How many consecutive steps of a migration may outlast [`MIGRATION_TIMEOUT`] without moving a slot, as
/// the copy of a large value may. The migration fails if there are more.
pub const MIGRATION_LONG_STEPS_MAX: usize = 5;

/// A migration stages a value (uploads it to the destination in pieces, before the command that stores it)
/// if it is larger than this many chunks.
pub const MIGRATION_STAGED_CHUNKS_MIN: usize = 4;

/// How often a migration shows the destination that it is alive while it stages a value.
pub const MIGRATION_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// A large collection whose TTL is shorter than this many ms gets its expiry time only at the cut-over.
pub const MIGRATION_SHORT_TTL_MS: u64 = 600_000;

/// A migration waits for the scans of its two groups once their tables of invalidations are this full
/// together.
pub const MIGRATION_PURGE_PERCENT: u64 = 25;

/// No step begins while those tables are this full together. The rest is for what arrives during the step.
pub const MIGRATION_INVALIDATIONS_MAX_PERCENT: u64 = 75;

/// How long a migration waits for those tables before it checks whether it was cancelled.
pub const MIGRATION_PURGE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Delay before a failed migration step is retried.
pub const MIGRATION_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How often a backup renews the checkpoints (the copy-on-write views from which it reads) of the groups
/// that it is not reading at the moment.
pub const CHECKPOINT_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Number of backup pages that are read ahead of the client.
pub const BACKUP_PAGES_AHEAD: usize = 4;

/// The random bits in the id of a backup's history marks. With more, a JSON parser could round the id.
pub(crate) const BACKUP_MARK_ID_BITS: u32 = 53;

/// How often a node checks whether a scheduled backup is due.
pub const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of each of the three steps that test a backup location.
pub const BACKUP_TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum length of the error of a scheduled backup that the cluster metadata stores, in characters.
pub const BACKUP_ERROR_CHARS_MAX: usize = 500;

/// How long an object store may take to respond, or to send more of an object.
pub const S3_READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum duration of one request to an object store. A restore may read a whole backup with one request.
pub const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);

/// Under write load, a backup pauses for this multiple of the time that it worked.
pub const BACKUP_THROTTLE_FACTOR: u32 = 3;

/// The time after which a group resumes its writes if a backup has paused them and does not take its
/// checkpoint. It doubles with each failed attempt, because the links may be slow.
pub const BACKUP_PAUSE_MIN: Duration = Duration::from_millis(250);

/// The limit up to which the pause of a backup doubles. It is well below the request timeout, so that the
/// paused writes still succeed.
pub const BACKUP_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The pause before a starting node tries again to apply the changes of its configuration.
pub const CONFIGURED_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The longest time for which a converted node waits until earlier requests have expired. It covers the usual
/// timeouts of clients. For a later time, the cluster time is advanced instead.
pub(crate) const CONVERSION_WAIT_MAX: Duration = Duration::from_secs(60);
