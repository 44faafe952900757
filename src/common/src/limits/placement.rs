//! Bounds of what moves between nodes and groups: replicas, leaderships and slots.

use std::time::Duration;

/// How often the leader of the meta group looks for replicas and leaderships that should move.
pub const REBALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often it looks while nothing had to move, and neither the cluster's document nor any node's health has changed.
pub const REBALANCE_CALM_INTERVAL: Duration = Duration::from_secs(5);
/// How long no leadership moves after one stayed where it was. On a busy machine a voter may not take over in time, and while
/// it tries, its group waits.
pub const LEADERS_PAUSE: Duration = Duration::from_secs(5);
/// How long the replicas of a group stay after the move of one has failed.
pub const REBALANCE_PAUSE: Duration = Duration::from_secs(30);
/// Groups with fewer operations than this in a [`HISTORY_PERIOD`](super::HISTORY_PERIOD), on average, count as equally busy.
pub const BUSY_OPERATIONS: u64 = 10_000;
/// Groups with fewer bytes than this, on average, count as equally large.
pub const LARGE_BYTES: u64 = 256 << 20;
/// Most moves of replicas that a plan shows.
pub const PLANNED_MOVES_MAX: usize = 64;
/// Most leaderships that move at once.
pub const LEADERS_MOVED_MAX: usize = 32;
/// How long a node must have been up before it gets replicas and leaderships. Each further time that it went down
/// within [`FALLS_REMEMBERED`] makes this four times as long.
pub const SETTLED_AFTER: Duration = Duration::from_secs(4);
/// The most that this grows to.
pub const SETTLED_AFTER_MAX: Duration = Duration::from_secs(300);
/// How long it is remembered that a node went down.
pub const FALLS_REMEMBERED: Duration = Duration::from_secs(600);
/// The most groups that one request adds.
pub const GROUPS_ADDED_MAX: u32 = 64;
/// The bytes of entries that change hands together, or one slot if that has more. The new owner holds them before it may
/// evict them.
pub const SLOTS_AT_ONCE_BYTES: u64 = 8 << 20;
/// Returns the same for a node with this `memory-max` while nobody else writes. Each step costs some ten entries, one after the other.
pub fn slots_at_once_idle_bytes(memory_max: u64) -> u64 {
    (memory_max / 16)
        .clamp(SLOTS_AT_ONCE_BYTES, quorate_base::limits::FREED_FOR_REUSE_BYTES - SLOTS_AT_ONCE_BYTES)
}
/// About how many bytes of keys one log entry copies to their new owner.
pub const SLOTS_PART_BYTES: usize = 512 << 10;
/// The same while nobody else writes. Such a part fills an entry, so it is not copied once more to share one.
pub const SLOTS_PART_IDLE_BYTES: usize = quorate_base::limits::PACKED_BYTES_TARGET / 4 * 5;
/// How many of these parts are under way at once.
pub const SLOTS_PARTS_AT_ONCE: usize = 5;
/// How often the clocks of two groups are compared at most before slots go from one to the other.
pub const CLOCKS_COMPARED_MAX: usize = 5;
/// A comparison that took no longer is good enough.
pub const CLOCKS_COMPARED_WITHIN: Duration = Duration::from_millis(10);
/// How long it counts that a copy saw nobody else write. A later one begins slowly.
pub const SLOTS_IDLE_TRUSTED: Duration = Duration::from_secs(1);
/// While others write, the copy pauses for so many times as long as a part took.
pub const SLOTS_YIELDED_SHARE: u32 = 6;
/// The most keys that may still have changed since they were copied when the old owner of slots stops.
pub const SLOTS_CHANGED_FEW: usize = 64;
/// How often changed keys are copied again before the old owner stops, however many there are.
pub const SLOTS_ROUNDS_MAX: usize = 8;
/// How long it may take to hand slots over, and how long a move of slots tries before it fails.
pub const SLOTS_MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before slots that could not be handed over are tried again.
pub const SLOTS_MOVE_PAUSE: Duration = Duration::from_millis(200);
