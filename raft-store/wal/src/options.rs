//! The settings and bounds of the log.

use std::time::Duration;

use crate::view::KeptEntries;

/// The most bytes that one append may hold. Together with `QUEUE_BYTES_CEILING` it keeps the length of a
/// batch within 32 bits.
pub const APPEND_BYTES_MAX: usize = 1 << 30;
/// The largest queue that may be configured, in bytes.
pub(crate) const QUEUE_BYTES_CEILING: usize = 1 << 30;
/// The smallest segment that may be configured, in bytes. A batch of a few records fits into it.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 4 << 10;
/// The largest segment that may be configured, in bytes. Together with the two bounds above it keeps offsets
/// within 32 bits.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The highest number of a segment. It fits into 32 bits, and lasts for 16 TiB of the smallest segments.
pub(crate) const SEGMENT_NUMBER_MAX: u64 = u32::MAX as u64;
/// The bytes that every operation is charged in the queue on top of its own, so that the bound on bytes also
/// bounds the number of operations.
pub(crate) const OPERATION_COST: usize = 256;
/// The most bytes of old entries that are moved to the head of the log with one batch. The bound keeps a
/// batch from stalling.
pub(crate) const RELOCATED_BYTES_PER_BATCH: u64 = 256 << 10;
/// The most entries that are examined with one batch to find those to move.
pub(crate) const LOOKED_AT_PER_BATCH: usize = 64 << 10;
/// The bytes of zeros written at a time when a segment is prepared. Each chunk is synced before the next.
pub(crate) const ZERO_FILL_CHUNK: usize = 256 << 10;
/// A write ends at a multiple of this. The system would first read a page that is written in part, unless it has it in its cache.
pub(crate) const PAGE_BYTES: u64 = if cfg!(test) { 32 } else { 4 << 10 };
/// A segment whose batches had so many bytes on average was written in bulk. A sync of that much gains nothing from zeros.
pub(crate) const BULK_BATCH_BYTES: u64 = if cfg!(test) { 256 } else { 64 << 10 };
/// The bytes read at a time when a log is opened, unless a batch has more. They stay in the processor's cache
/// until they are checked.
pub(crate) const READ_BYTES: usize = if cfg!(test) { 256 } else { 1 << 20 };
/// The part of a segment that appends leave free at its end: one in this many, but at most
/// [`RESERVE_BYTES_MAX`]. Votes, truncations and purges still fit there when there is no next segment.
pub(crate) const RESERVE_PARTS: u64 = 8;
/// The upper bound of the reserve that [`RESERVE_PARTS`] describes, in bytes.
pub(crate) const RESERVE_BYTES_MAX: u64 = 1 << 20;
/// The delay before the log tries again to make a segment, unless another segment is removed meanwhile.
pub(crate) const PREPARE_RETRY: Duration = Duration::from_secs(1);
/// How long the log is idle before it marks its last batch as synced.
pub(crate) const IDLE_BEFORE_SEAL: Duration = Duration::from_secs(1);
/// The capacity that the writer's buffer keeps between batches, in bytes.
pub(crate) const BUFFER_KEPT_BYTES: usize = 4 << 20;
/// How long entries stay in memory if there is room. Replicas that apply entries and followers that receive
/// them are seldom further behind.
pub(crate) const CACHED_FOR: Duration = IDLE_BEFORE_SEAL;

/// The settings of a log.
#[derive(Debug, Clone, Copy)]
pub struct WalOptions {
    /// The size of a segment file in bytes, from 4 KiB to 1 GiB. A batch that needs more gets a larger
    /// segment.
    pub segment_bytes: u64,
    /// The number of segments above which entries of lagging groups are moved, so that old segments can be
    /// removed.
    pub segments_max: usize,
    /// The memory for recent entries of all groups, in bytes. Entries that wait for the writer come on top;
    /// see `queue_bytes`.
    pub cache_bytes: u64,
    /// The bytes that may wait for the writer, at most 1 GiB. Callers wait while the queue is full.
    pub queue_bytes: usize,
    /// Random bits for a new log, which clients never learn. They ensure that no value a client stores can
    /// look like a batch of the log. An existing log keeps its own salt. This crate generates no randomness
    /// itself.
    pub salt: u64,
    /// A monotonic clock in nanoseconds. It serves [`crate::WalStats`], and limits how long entries stay in
    /// memory. If it stands still, there is no such limit. This crate reads no clock itself.
    pub clock: fn() -> u64,
    /// The longest time from a deferred append to the start of its sync. Later appends wait for that sync.
    pub sync_within: Duration,
    /// A number that is different after each boot of the machine.
    pub boot_id: u64,
}

impl WalOptions {
    /// Returns these options, limited to the log's own bounds.
    pub(crate) fn bounded(self) -> Self {
        let queue_bytes = self.queue_bytes.clamp(1, QUEUE_BYTES_CEILING);
        let segment_bytes = self.segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        Self { queue_bytes, segment_bytes, ..self }
    }

    /// Returns which entries may stay in memory now.
    pub(crate) fn kept(&self) -> KeptEntries {
        let since_ns = (self.clock)().saturating_sub(CACHED_FOR.as_nanos() as u64);
        KeptEntries { bytes_max: self.cache_bytes, since_ns }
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
