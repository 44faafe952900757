//! WAL settings and limits.

use std::time::Duration;

use crate::read_view::CacheLimits;

/// The maximum size of one append in bytes. With `QUEUE_BYTES_CEILING`, it keeps a batch's length within 32
/// bits.
pub const APPEND_BYTES_MAX: usize = 1 << 30;
/// The largest write queue that may be configured, in bytes.
pub(crate) const QUEUE_BYTES_CEILING: usize = 1 << 30;
/// The smallest segment that may be configured, in bytes. A batch of a few records fits into it.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 4 << 10;
/// The maximum configurable segment size in bytes. With the append and queue limits, it keeps offsets within
/// 32 bits.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The size of a log's first segment, unless all are smaller. Each further one doubles, so that an empty log
/// is small.
const FIRST_SEGMENT_BYTES: u64 = 2 << 20;
/// The highest number of a segment. It fits into 32 bits, and lasts for 16 TiB of the smallest segments.
pub(crate) const SEGMENT_NUMBER_MAX: u64 = u32::MAX as u64;
/// The fixed queue charge per operation in bytes, so that the byte limit also limits the number of
/// operations.
pub(crate) const OPERATION_COST: usize = 256;
/// The maximum bytes that compaction copies per batch, to limit write latency.
pub(crate) const RELOCATED_BYTES_PER_BATCH: u64 = 256 << 10;
/// The maximum number of entries that compaction scans per batch.
pub(crate) const SCANNED_ENTRIES_PER_BATCH: usize = 64 << 10;
/// The bytes of zeros written at a time when a segment is prepared. Each chunk is synced before the next.
pub(crate) const ZERO_FILL_CHUNK: usize = 256 << 10;
/// Writes are padded to a multiple of this. A partial write to an uncached page would make the kernel read
/// the page first.
pub(crate) const PAGE_BYTES: u64 = if cfg!(test) { 32 } else { 4 << 10 };
/// The average batch size from which a segment counts as written in bulk. Syncs this large do not benefit
/// from zero-filling.
pub(crate) const BULK_BATCH_BYTES: u64 = if cfg!(test) { 256 } else { 64 << 10 };
/// The read size during recovery, unless a batch is larger. Small enough to stay in the CPU cache until
/// checksummed.
pub(crate) const READ_BYTES: usize = if cfg!(test) { 256 } else { 1 << 20 };
/// Appends leave 1/N of a segment free, up to [`RESERVE_BYTES_MAX`], so that votes, truncations and purges
/// still fit when the next segment cannot be created.
pub(crate) const RESERVE_DIVISOR: u64 = 8;
pub(crate) const RESERVE_BYTES_MAX: u64 = 1 << 20;
/// The delay before segment preallocation is retried, unless a segment is removed first.
pub(crate) const PREPARE_RETRY: Duration = Duration::from_secs(1);
/// How long the log must be idle before it is sealed with an empty batch. Recovery then distinguishes
/// corruption of the previous batch from a torn write.
pub(crate) const IDLE_BEFORE_SEAL: Duration = Duration::from_secs(1);
/// The capacity that the writer's buffer keeps between batches, in bytes.
pub(crate) const BUFFER_RETAINED_BYTES: usize = 4 << 20;
/// How long entries stay cached if the size limit allows. Apply and replication rarely lag by more.
pub(crate) const CACHED_FOR: Duration = IDLE_BEFORE_SEAL;

/// Returns the size of the segment after one of `previous_bytes`, in a log whose segments grow to
/// `segment_bytes`. `previous_bytes` is 0 for the first segment, and when the log shrinks.
pub(crate) fn next_segment_bytes(previous_bytes: u64, segment_bytes: u64) -> u64 {
    segment_bytes.min(FIRST_SEGMENT_BYTES.max(2 * previous_bytes))
}

/// The disk space that a log may use. It changes while the log is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SpaceLimits {
    /// The free disk space that the log must leave, in bytes. A snapshot needs this space, and the log can
    /// be purged only after a snapshot. Appends wait rather than use it. 0 lets the log fill the disk.
    pub kept_free_bytes: u64,
    /// The bytes of obsolete segments to keep for reuse. A log that grows again then need not fill new ones
    /// with zeros.
    pub spare_bytes: u64,
    /// Whether fewer than `kept_free_bytes` are free now.
    pub is_short: bool,
}

/// The settings of a log.
#[derive(Debug, Clone, Copy)]
pub struct WalOptions {
    /// The size of a segment file in bytes, from 4 KiB to 1 GiB. A batch that needs more gets a larger
    /// segment, and the first segments of a log are smaller.
    pub segment_bytes: u64,
    /// The number of segments above which compaction relocates the entries of lagging groups, so that old
    /// segments can be removed.
    pub segments_max: usize,
    /// The size of the cache of recent entries of all groups, in bytes. Queued entries are additional; see
    /// `queue_bytes`.
    pub cache_bytes: u64,
    /// The capacity of the write queue in bytes, at most 1 GiB. Callers wait while the queue is full.
    pub queue_bytes: usize,
    /// A secret random salt for a new log, which prevents client values from imitating a batch header. An
    /// existing log keeps its own salt. It is passed in because this crate generates no randomness.
    pub salt: u64,
    /// A monotonic clock in nanoseconds, used for [`super::WalStats`], to time deferred syncs and to expire
    /// cached entries. With a constant clock, cached entries never expire. It is passed in because this
    /// crate reads no clock.
    pub clock: fn() -> u64,
    /// The longest time from a deferred append (one that completes before it is synced) to the start of its
    /// sync. Later appends wait for that sync.
    pub sync_within: Duration,
    /// A number that is different after each boot of the machine. The log uses it to detect that unsynced
    /// appends may have been lost.
    pub boot_id: u64,
}

impl WalOptions {
    pub(crate) fn clamped(self) -> Self {
        let queue_bytes = self.queue_bytes.clamp(1, QUEUE_BYTES_CEILING);
        let segment_bytes = self.segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        Self { queue_bytes, segment_bytes, ..self }
    }

    pub(crate) fn cache_limits(&self) -> CacheLimits {
        let since_ns = (self.clock)().saturating_sub(CACHED_FOR.as_nanos() as u64);
        CacheLimits { bytes_max: self.cache_bytes, since_ns }
    }
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            segments_max: 8,
            cache_bytes: 64 << 20,
            queue_bytes: 32 << 20,
            salt: 0,
            clock: || 0,
            sync_within: Duration::ZERO,
            boot_id: 0,
        }
    }
}
