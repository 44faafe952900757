//! Limits of rebalancing: replica moves, leadership transfers and slot migrations.

use std::time::Duration;

/// How often the leader of the meta group looks for replicas and leaderships that should move.
pub const REBALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// The rebalancing interval while nothing needs to move, and neither the cluster metadata nor any node's
/// health has changed.
pub const REBALANCE_IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long leader balancing pauses after a failed leadership transfer. On a busy machine a transfer may time
/// out, and its group is unavailable meanwhile.
pub const LEADERS_PAUSE: Duration = Duration::from_secs(5);
/// How long the replicas of a group stay after the move of one has failed.
pub const REBALANCE_PAUSE: Duration = Duration::from_secs(30);
/// Groups with fewer operations than this in a [`HISTORY_PERIOD`](super::HISTORY_PERIOD), on average, count as equally busy.
pub const BUSY_OPERATIONS: u64 = 10_000;
/// Groups with fewer bytes than this, on average, count as equally large.
pub const LARGE_BYTES: u64 = 256 << 20;
/// Maximum number of moves of replicas that a plan shows.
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
/// Bytes migrated in one step, or one slot if that is larger. The destination must store them before it may
/// evict them.
pub const MIGRATION_STEP_BYTES: u64 = 8 << 20;
/// Returns the bytes migrated in one step while there are no client writes, for a node with this
/// `memory-max`. Each step costs about ten sequential entries.
pub fn migration_idle_step_bytes(memory_max: u64) -> u64 {
    (memory_max / 16)
        .clamp(MIGRATION_STEP_BYTES, quorate_base::limits::FREED_FOR_REUSE_BYTES - MIGRATION_STEP_BYTES)
}
/// Approximate bytes of keys that one log entry copies to the destination group.
pub const MIGRATION_CHUNK_BYTES: usize = 512 << 10;
/// The migration chunk size while there are no client writes. Such a chunk fills an entry, so it is not
/// copied again to share one.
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
/// Maximum number of dirty keys at which the source group stops writes for the cut-over.
pub const MIGRATION_DIRTY_KEYS_MAX: usize = 64;
/// Maximum rounds of copying dirty keys before the cut-over, however many remain.
pub const MIGRATION_ROUNDS_MAX: usize = 8;
/// Timeout of one migration step, and how long a slot migration retries before it fails.
pub const MIGRATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before a failed migration step is retried.
pub const MIGRATION_RETRY_PAUSE: Duration = Duration::from_millis(200);
