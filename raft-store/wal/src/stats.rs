//! WAL statistics, for metrics and for snapshot and purge policies.

use crate::histogram::{Durations, Numbers, Sizes};

/// One group's usage of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupStats {
    /// The number of entries since the last purge.
    pub entries: u64,
    /// The bytes that these entries take in segments.
    pub bytes: u64,
    /// The index of the first entry; `None` if there is none.
    pub first_index: Option<u64>,
    /// The index of the last entry; `None` if there is none.
    pub last_index: Option<u64>,
}

/// The statistics of the whole log since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WalStats {
    /// The number of segment files in use.
    pub segments: u64,
    /// The bytes of these files at their configured size. A segment that was made larger for a large batch
    /// takes more.
    pub disk_bytes: u64,
    /// The bytes of entries that no group has purged, in all segments.
    pub live_bytes: u64,
    /// The memory that recent entries take, in bytes.
    pub cached_bytes: u64,
    /// The memory that the positions of all entries take, in bytes.
    pub index_bytes: u64,
    /// The number of segments made ready, both new and reused ones.
    pub segments_prepared: u64,
    /// The number of batches written.
    pub batches: u64,
    /// The number of operations written.
    pub operations: u64,
    /// The bytes written, including frames and moved entries.
    pub written_bytes: u64,
    /// The bytes of entries that compaction copied to free old segments.
    pub relocated_bytes: u64,
    /// The total time of all syncs, in ns.
    pub sync_ns: u64,
    /// The time of the longest sync, in ns.
    pub sync_ns_max: u64,
    /// The distribution of sync times, in ns.
    pub sync: Durations,
    /// The distribution of the time that operations waited in the queue before their batch was started, in
    /// ns.
    pub wait: Durations,
    /// The distribution of the number of operations in a batch.
    pub batch_operations: Numbers,
    /// The distribution of the size of batches, in bytes.
    pub batch_bytes: Sizes,
}

/// The measurements of one batch, for [`WalStats::count_batch`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchStats {
    pub(crate) operations: usize,
    pub(crate) bytes: usize,
    pub(crate) relocated: usize,
    /// The time of its sync, unless that was deferred.
    pub(crate) sync_ns: Option<u64>,
}

impl WalStats {
    /// Returns the memory that the log takes, in bytes, without buffers.
    pub fn memory_bytes(&self) -> u64 {
        self.cached_bytes + self.index_bytes
    }

    /// Counts a batch.
    pub(crate) fn count_batch(&mut self, batch: BatchStats) {
        let BatchStats { operations, bytes, relocated, sync_ns } = batch;
        self.batches += 1;
        self.operations += operations as u64;
        self.written_bytes += bytes as u64;
        self.relocated_bytes += relocated as u64;
        sync_ns.into_iter().for_each(|sync_ns| self.count_sync(sync_ns));
        self.batch_operations.record(operations as u64);
        self.batch_bytes.record(bytes as u64);
    }

    /// Records a sync and its duration.
    pub(crate) fn count_sync(&mut self, sync_ns: u64) {
        self.sync_ns += sync_ns;
        self.sync_ns_max = self.sync_ns_max.max(sync_ns);
        self.sync.record(sync_ns);
    }
}
