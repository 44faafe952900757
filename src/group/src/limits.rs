//! Limits, timeouts and intervals of a Raft group.
//! A *fill lease* is a client's right to fetch a missing key from its origin. An *invalidation* logically
//! deletes all keys with a tag or prefix. A *read round* is one exchange in which a quorum confirms the
//! leader. *Group time* is the leader's clock, by which keys expire.

use std::time::Duration;

use quorate_transport::limits::{FRAME_BYTES_MAX, REQUEST_TIMEOUT_MAX};

/// Maximum number of commands that wait for a group's batcher. Further ones get `queue-full`.
pub const PROPOSALS_QUEUED_MAX: usize = 16_384;
/// Maximum number of entries that one group has in flight in Raft. Entries that contain only the clean-up
/// of cross-group transactions do not count.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 16;
/// Replaces [`PROPOSALS_IN_FLIGHT_MAX`] once the entries in flight add up to the size of one full entry.
pub const FULL_PROPOSALS_IN_FLIGHT_MAX: usize = 2;
/// How long the clean-up of a cross-group transaction waits for another write, to share its log entry.
pub const CLEANUP_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of keys that one log entry evicts. Removing them takes a few milliseconds.
pub const EVICTED_PER_ENTRY_MAX: usize = 2048;
/// Minimum number of keys sampled to select eviction victims.
pub const EVICTION_SAMPLE: usize = 64;
/// Additional keys sampled for each key to evict, as in Redis. Most of the cost of selecting a victim is
/// proportional to this number. With 4, the hit ratio of S3-FIFO drops by over half a percentage point when
/// many keys are evicted at once.
pub const EVICTION_SAMPLE_PER_KEY: usize = 5;
/// Maximum number of samples taken to find one whose keys have at least half of the mean size.
pub const EVICTION_SAMPLE_ATTEMPTS: usize = 4;
/// At most the sample divided by this number is evicted. If the victims are smaller than expected, the rest
/// of the excess gets another sample, instead of taking the hot keys of this one.
pub const EVICTED_SAMPLE_DIVISOR: usize = 5;
/// A group's eviction floor (`GroupQuotas::floor_bytes`) is its share of memory divided by this number.
/// The floors of a node's groups then fit into the part of its limit that their shares leave free.
pub const EVICTION_FLOOR_DIVISOR: u64 = 32;
/// A quota counts as full, for reports, from this percentage on.
pub const FULL_QUOTA_PERCENT: u64 = 95;
/// A full quota is reported if less than this percentage of its usage can be evicted.
pub const EVICTABLE_PERCENT_MIN: u64 = 10;
/// Minimum number of lookups through the expiry index before a search for evictable keys ends with too few.
pub const EVICTION_PROBES_MIN: usize = 1024;
/// Number of adjacent keys sampled from each random position.
pub const EVICTION_RUN: usize = 16;
/// Maximum number of entries in flight that evict keys. Each evicts half of the excess.
pub const EVICTIONS_IN_FLIGHT_MAX: usize = 2;
/// Number of changes after which a selected victim that still exists counts as a lost eviction. Evictions in
/// flight span at most [`FULL_PROPOSALS_IN_FLIGHT_MAX`] full entries.
pub const EVICTION_LOST_AFTER: u64 =
    (FULL_PROPOSALS_IN_FLIGHT_MAX * quorate_primitives::limits::BATCH_COMMANDS_MAX) as u64;
/// Writes wait for eviction when a group exceeds its quota by more than the quota divided by this number.
pub const EVICTION_BACKPRESSURE_DIVISOR: u64 = 64;
/// In a full namespace, fill leases and mirror stamps (which order the changes from another cluster) may
/// still grow to its quota divided by this number, so that mirrored deletions and the refreshes of
/// existing keys keep working.
pub const COMPANION_RESERVE_DIVISOR: u64 = 8;
/// Maximum number of keys examined in one step of the scan for invalidated keys. Other work waits for at most
/// one step.
pub const INVALIDATION_SCAN_BATCH: usize = 512;
/// How long the scan for invalidated keys works before it sleeps for as long. A shorter sleep would be
/// rounded up to the timer's millisecond.
pub const INVALIDATION_SCAN_SLICE: Duration = Duration::from_millis(2);
/// The pause between two scans for invalidated keys, for each key of the group, while nothing is urgent.
/// Scans then take a few percent of a core, whatever the group's size.
pub const INVALIDATION_PAUSE_PER_KEY: Duration = Duration::from_micros(30);
/// The shortest pause between two scans for invalidated keys.
pub const INVALIDATION_PAUSE_MIN: Duration = Duration::from_millis(250);
/// Without new invalidations, and while nothing is urgent, a scan whose purge was held back is repeated
/// after this pause at the earliest.
pub const INVALIDATION_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The pause shrinks as the table of invalidations fills, and is gone when this part of it is used.
pub const INVALIDATION_URGENT_RATIO: f64 = 0.25;
/// Below this part of the table, a slot migration neither hastens a scan nor waits for one.
pub const INVALIDATION_NEGLIGIBLE_RATIO: f64 = 0.01;
/// The pause is divided by this number while the group is close to a quota.
pub const INVALIDATION_LOW_MEMORY_DIVISOR: u32 = 8;
/// The age from which a renewed fill lease is revoked if the group's table of invalidations is half full, in
/// ms.
pub const OLD_FILL_LEASE_MS: u64 = REQUEST_TIMEOUT_MAX.as_millis() as u64;
/// Minimum number of keys examined in one step of the scan for idle keys.
pub const IDLE_SCAN_BATCH_MIN: usize = 2048;
/// Every `RECONCILE_INTERVAL`, the scan for idle keys examines a group's key count divided by this number.
pub const IDLE_SCAN_DIVISOR: usize = 256;
/// Maximum number of keys in a follower's read report to its leader. With more, all keys count as read.
pub const READ_REPORT_KEYS_MAX: usize = 65_536;
/// How long a woken blocked client has to pop an element before the next waiter is woken.
pub const WAKEUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Up to this many clients that are blocked on a key are woken one at a time, so they receive its elements in
/// order.
pub const WAKEUPS_IN_ORDER_MAX: usize = 8;
/// The most places in the lock queues of one group. Further waiters wait without an order.
pub const LOCK_PLACES_MAX: usize = 4096;
/// How long a place in a lock's queue lasts while none of its requests is waiting.
pub const LOCK_PLACE_KEPT: Duration = Duration::from_secs(2);
/// How long a free lock is reserved for its waiters in total. After that, any request may acquire it.
pub const LOCK_RESERVATION_MAX: Duration = Duration::from_secs(2);
/// How many of its ended calls a place in a lock's queue remembers, in order to recognise their late copies.
pub const LOCK_ENDED_CALLS_MAX: usize = 8;
/// How long a leader refuses the attempts of an owner that has cancelled its wait for a lock.
pub const LOCK_CANCELLATION_KEPT: Duration = Duration::from_secs(10);
/// The most cancelled waits that the leader of one group remembers. A further one replaces the oldest.
pub const LOCK_CANCELLATIONS_MAX: usize = 4 * LOCK_PLACES_MAX;
/// How often a replica with waiting clients checks all of their queues, and that it still leads.
pub const WAIT_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// An access frequency table sized for at most this many keys is never shrunk.
pub const FREQUENCY_KEYS_MIN: usize = 4096;
/// A group tracks access frequencies while its free capacity is less than its quota divided by this number.
pub const FREQUENCY_TRACKING_DIVISOR: u64 = 4;
/// S3-FIFO evicts from the small queue first while it has more than the bytes divided by this number.
pub const SMALL_QUEUE_DIVISOR: u64 = 10;
/// Probable locks (strings that were set with `NX` and a TTL) are exempt from eviction while they use at most
/// the total bytes divided by this number. Distributed locks are always exempt, and do not count.
pub const LOCK_EXEMPTION_DIVISOR: u64 = 10;
/// Longest single attempt of a read, in addition to the round trips. The read is tried again until its own
/// deadline.
pub const READ_ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// A read round first queries only as many voters as it needs. It also queries the remaining ones after the
/// heartbeat interval divided by this number.
pub const HEDGE_DELAY_DIVISOR: u32 = 20;
/// How long one group may delay a request for read indexes, which other groups share, in addition to the
/// round trips.
pub const READ_INDEX_WAIT_MAX: Duration = Duration::from_millis(250);
/// How long a read waits for a follower to apply its read index. After that it is forwarded to the leader.
pub const FOLLOWER_APPLY_WAIT_MAX: Duration = Duration::from_millis(50);
/// Maximum number of reads that a follower reports with one request for a read index. Further ones reach the
/// leader with the access frequency table.
pub const UNREPORTED_READS_MAX: usize = 4096;
/// Maximum number of one group's append requests in flight to one peer.
pub const APPENDS_IN_FLIGHT_MAX: usize = 32;
/// How long after an append request a new commit index may wait for further entries to travel with, if the
/// follower needs to learn of commits promptly (see `commit_demand`).
pub const COMMIT_DELAY_MAX: Duration = Duration::from_millis(5);
/// For how long after a local read a follower needs to learn of commits promptly. Watches read at least
/// once a second.
pub const COMMIT_DEMAND_DURATION: Duration = Duration::from_secs(10);
/// Maximum bytes of entries that a follower may receive while a new commit index is withheld from it. A
/// follower applies this much in about a tenth of a millisecond.
pub const COMMIT_DELAY_BYTES_MAX: usize = 16 << 10;
/// How long a replica may take to respond to an append or a vote request, including its fsync.
pub const RAFT_RPC_TIMEOUT: Duration = Duration::from_secs(2);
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
/// How long a replica may take to write or install a small snapshot.
pub const SNAPSHOT_INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Returns how long a replica may take to write, install or hash a state of this many bytes. It allows for a
/// machine that manages only 4 MiB per second.
pub const fn whole_state_timeout(bytes: u64) -> Duration {
    SNAPSHOT_INSTALL_TIMEOUT.saturating_add(Duration::from_secs(bytes / (4 << 20)))
}
/// The rate at which a snapshot transfer begins, in bytes per second.
pub const SNAPSHOT_RATE_INITIAL: u64 = 32 << 20;
/// The rate below which a transfer never backs off, in bytes per second.
pub const SNAPSHOT_RATE_FLOOR: u64 = 1 << 20;
/// A snapshot transfer never backs off below this multiple of the rate of writes, because the writes add to
/// what the replica lacks.
pub const SNAPSHOT_RATE_WRITES_FACTOR: u64 = 2;
/// A snapshot transfer counts as harming clients if their mean latency exceeds twice the usual latency by
/// this much.
pub const LATENCY_TOLERANCE: Duration = Duration::from_millis(2);
/// How often a node measures its transfers, and adapts their rate and that of the writers.
pub const PACE_INTERVAL: Duration = Duration::from_millis(500);
/// The number of `PACE_INTERVAL`s over which the rates of a transfer are averaged.
pub const PACE_WINDOW: usize = 10;
/// A replica is caught up if it has the entries that were applied this many `PACE_INTERVAL`s ago.
pub const CAUGHT_UP_INTERVALS: usize = 4;
/// The time that is added to a transfer's estimated remaining time when writes are limited, so that the log
/// which accumulates meanwhile still fits on the disk.
pub const LOG_HEADROOM_TIME_MIN: Duration = Duration::from_secs(10);
/// The lowest limit on the writes of a group whose replica cannot catch up otherwise, in bytes per second.
pub const WRITE_LIMIT_MIN: u64 = 64 << 10;
/// While writes are limited, they may run ahead of the limit by as many bytes as it allows in this time.
pub const WRITE_BURST: Duration = Duration::from_millis(500);
/// The longest pause before one log entry. It is far below the request timeout, so that slowed writes still
/// succeed.
pub const WRITE_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The number of consistency checks whose results a replica keeps.
pub const DIGESTS_KEPT_MAX: usize = 2;
/// Maximum number of append requests that wait to enter the Raft instance of one group.
pub const APPENDS_QUEUED_MAX: usize = 1024;
/// How often a new leader checks whether it still leads, while it waits for its first entry to be applied.
pub const LEADERSHIP_POLL: Duration = Duration::from_millis(50);
/// Longest pause between two ticks of a group whose keys have TTLs. A tick is a log entry without commands,
/// which advances group time so that keys expire.
pub const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two ticks while keys expire steadily. A key stays in memory at most this long after its
/// expiry time.
pub const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
/// Shortest pause between two ticks of a group. It applies while expired keys are left to remove.
pub const TICK_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Pause after a tick that could not be proposed.
pub const TICK_RETRY: Duration = Duration::from_millis(50);
/// Maximum number of snapshot messages of one group that wait to be written.
pub const SNAPSHOT_MESSAGES_QUEUED_MAX: usize = 2 * SNAPSHOT_CHUNKS_IN_FLIGHT_MAX;
/// A leader counts as alive if a message from it arrived within this time. If this node is the leader, a
/// quorum must have responded within this time. Three heartbeats apply instead if they take longer.
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(2);
/// A voter counts as healthy if it acknowledged a heartbeat within this time, plus two round trips.
pub const VOTER_ACKED_WITHIN: Duration = Duration::from_millis(500);
/// How long the voters may take to store the entry that precedes a membership change, plus two round trips. A
/// slower voter would not count as caught up either.
pub const STORED_WITHIN: Duration = PACE_INTERVAL.saturating_mul(CAUGHT_UP_INTERVALS as u32);
/// How often a leader checks whether a leadership transfer has completed.
pub const TRANSFER_POLL: Duration = Duration::from_millis(5);
/// How often a snapshot is requested again while a caller waits for it.
pub const SNAPSHOT_REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of committed entries that a replica may still have to apply and count as ready.
pub const CAUGHT_UP_LAG: u64 = 100;
/// System suspends measured as shorter than this, in ms, are ignored: they may be just the time between two
/// clock readings. The value is far below the lease's safety margin.
pub const SUSPEND_TOLERANCE_MS: u64 = 20;
/// How long after the last lease read a leader keeps requesting leases. During that time, failover must wait
/// for the lease to expire.
pub const LEASE_DEMAND_DURATION: Duration = Duration::from_secs(2);
/// The precision with which a leader records the time of the last lease read. Most reads then change nothing.
pub const LEASE_DEMAND_PRECISION: Duration = Duration::from_millis(10);
/// The delay between the pre-votes of successive voters in a fast failover.
pub const FAILOVER_STAGGER: Duration = Duration::from_millis(2);
/// Initial delay before a voter repeats its failover pre-vote. It doubles up to [`FAILOVER_RETRY_MAX`].
pub const FAILOVER_RETRY_MIN: Duration = Duration::from_millis(3);
/// Maximum delay before a voter repeats its failover pre-vote.
pub const FAILOVER_RETRY_MAX: Duration = Duration::from_millis(100);
/// Returns the timeout of the first campaign after a leader failure, after which voters poll again. It
/// depends on the minimum election timeout, given in ms, and doubles with each further term.
pub(crate) const fn first_campaign_timeout(election_min_ms: u64) -> Duration {
    Duration::from_millis(election_min_ms.div_ceil(5))
}
/// Maximum number of leaderless terms in which fast failover runs. After that only openraft's timers start
/// elections; otherwise a cluster that is too slow for an election would start more and more of them.
pub const FAILOVER_TERMS_MAX: u64 = 3;
/// How often a node checks that the groups that it leads write, commit and apply their entries.
pub const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of consecutive checks without progress after which a leader steps down.
pub const CHECKS_WITHOUT_PROGRESS_MAX: u32 = 10;
/// The number of consecutive checks without a valid lease after which a leader reports that it cannot commit.
pub const CHECKS_WITHOUT_QUORUM_MAX: u32 = 3;
/// The number of further checks for which a leader stays although another voter reaches a quorum far faster.
pub const CHECKS_WITH_SLOW_LINKS_MAX: u32 = 2;
/// How long a leadership transfer may take, in addition to [`TRANSFER_ROUND_TRIPS`].
pub const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of round trips that a leadership transfer may take. It needs two to check the transferee, and
/// four until the old leader has applied the new leader's first entry.
pub const TRANSFER_ROUND_TRIPS: u32 = 8;
/// A replica moves its estimate of the leader's clock back by at most the elapsed time divided by this
/// number. That corrects any real drift, but a message that was delayed cannot take back the time that has
/// passed.
pub const CLOCK_SLEW_DIVISOR: u64 = 20;
/// The most elapsed time that counts for one backward correction of the estimate of the leader's clock, in
/// ms.
pub const CLOCK_SLEW_PERIOD_MS_MAX: u64 = 1000;
/// For between one and two such periods, a leader's message counts towards a follower's recent estimate of
/// the leader's clock, in ms.
pub const CLOCK_RECENT_PERIOD_MS: u64 = 1000;
/// Maximum bytes of values in one response between nodes, because a response is encoded and decoded without
/// yielding. The rest is requested again.
pub const READ_RESPONSE_BYTES_MAX: usize = 2 << 20;

const _: () = assert!(READ_RESPONSE_BYTES_MAX <= FRAME_BYTES_MAX);
/// How often the progress of a new learner is checked.
pub const LEARNER_POLL: Duration = Duration::from_millis(20);
/// How long a new learner may be unresponsive before adding it fails.
pub const LEARNER_SILENT_MAX: Duration = Duration::from_secs(15);
/// How long a new learner may receive nothing before adding it fails.
pub const LEARNER_STALLED_MAX: Duration = Duration::from_secs(120);
/// A leader acknowledges writes asynchronously only while everything that it accepted this long ago is
/// committed.
pub const ASYNC_LAG_MAX: Duration = Duration::from_millis(100);
/// Maximum bytes of a group's writes that are acknowledged but not committed.
pub const ASYNC_BYTES_MAX: u64 = 128 << 10;
/// How long a majority that lost power waits for the other voters, which may have the lost entries.
pub const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval at which a replica that lost power polls the voters.
pub const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a recovering replica waits for a voter's response.
pub const RECOVERY_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of changes in one page of the change feed.
pub const CHANGES_PAGE_MAX: usize = 1024;
/// The size in bytes at which a chunk of the change history is full.
pub const CHANGE_CHUNK_BYTES_MAX: usize = 32 << 10;
/// A small change history has smaller chunks, so that it has at least this many. It drops one at a time.
pub const CHANGE_CHUNKS_MIN: usize = 16;
/// Maximum number of latches (the leader's reservations of keys for a transaction), and of writes that wait
/// for them, in one group.
pub const LATCH_TICKETS_MAX: usize = 65_536;
/// Number of keys whose recent accesses a node counts. Each takes 24 bytes.
pub const KEY_STATS_KEYS: usize = 1 << 16;
/// The access counts of keys halve after this many seconds.
pub const KEY_STATS_HALF_LIFE_S: u32 = 60;

/// How far a leader's wall clock may be from the one that its group's log implies, in ms. A larger difference
/// counts as a step of the clock. It must exceed the shift of group time at a failover, and the skew between
/// synchronized machines.
pub const WALL_CLOCK_TOLERANCE_MS: u64 = 100;
