//! WAL statistics, for metrics and for snapshot and purge policies.

use prometheus::{Histogram, HistogramOpts};

/// One group's usage of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupLogStats {
    /// The number of entries since the last purge.
    pub entries: u64,
    /// The bytes that the group's unpurged entries take in segments.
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
    /// The total size of the segment files in use, in bytes.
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
    /// The number of syncs.
    pub syncs: u64,
    /// The total time of all syncs, in ns.
    pub sync_ns: u64,
    /// The time of the longest sync, in ns.
    pub sync_ns_max: u64,
}

/// Handles to the histograms of the log. They are separate from [`WalStats`], which every write copies.
#[derive(Debug, Clone)]
pub struct WalHistograms {
    /// The duration of syncs, in seconds.
    pub sync: Histogram,
    /// The time that operations waited in the queue before their batch was started, in seconds.
    pub wait: Histogram,
    /// The number of operations in a batch.
    pub batch_operations: Histogram,
    /// The size of batches, in bytes.
    pub batch_bytes: Histogram,
}

impl Default for WalHistograms {
    fn default() -> Self {
        // The largest bucket bound of the duration histograms is 8.6 s.
        let first_seconds = 16_384.0 * 1e-9;
        Self {
            sync: doubling_histogram(first_seconds),
            wait: doubling_histogram(first_seconds),
            batch_operations: doubling_histogram(1.0),
            batch_bytes: doubling_histogram(256.0),
        }
    }
}

/// Returns a histogram with 20 bucket bounds, doubling from `first`. It has a placeholder name, and gets
/// its real name when the metrics are scraped.
fn doubling_histogram(first: f64) -> Histogram {
    let bounds = (0..20).map(|power| first * f64::from(1 << power)).collect();
    let options = HistogramOpts::new("unnamed", "unnamed").buckets(bounds);
    Histogram::with_opts(options).expect("bucket bounds are ascending")
}

/// The measurements of one batch, for `WalState::count_batch`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchStats {
    pub(crate) operations: usize,
    /// The bytes written for the batch.
    pub(crate) bytes: usize,
    /// The part of `bytes` that consists of entries which compaction copied from an old segment.
    pub(crate) relocated: usize,
    /// The duration of the batch's sync in ns, or `None` if the sync was deferred.
    pub(crate) sync_ns: Option<u64>,
}

impl WalStats {
    /// Returns the memory that the log takes, in bytes, without buffers.
    pub fn memory_bytes(&self) -> u64 {
        self.cached_bytes + self.index_bytes
    }
}

#[cfg(test)]
mod tests {
    use prometheus::core::Metric;

    use super::*;
    use crate::state::WalState;

    #[test]
    fn batch_size_is_counted_in_the_smallest_matching_bucket() {
        let mut state = WalState::default();

        // The bounds of the buckets double from 256 bytes to 128 MiB. The last size is beyond all of them.
        for bytes in [0, 1, 256, 257, 512, 513, 128 << 20, (128 << 20) + 1] {
            state.count_batch(BatchStats { operations: 1, bytes, relocated: 0, sync_ns: None });
        }
        let metric = state.histograms.batch_bytes.metric();
        let sizes = metric.get_histogram();
        let buckets = sizes.get_bucket().iter();
        let all: Vec<_> =
            buckets.map(|bucket| (bucket.upper_bound() as u64, bucket.cumulative_count())).collect();
        assert_eq!(all[..4], [(256, 3), (512, 5), (1024, 6), (2048, 6)]);
        assert_eq!(all.last(), Some(&(128 << 20, 7)));
        assert_eq!(sizes.get_sample_count(), 8);
        assert_eq!(sizes.get_sample_sum() as u64, state.stats.written_bytes);
    }
}
