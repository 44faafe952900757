//! Prefetches the memory that a batch of commands will read into the CPU cache. Active expiry does the same.
//!
//! In a map of several gigabytes, a lookup is a chain of dependent cache misses. Different lookups are
//! independent, so all take their first step, then all take their second, and the CPU overlaps the misses
//! (group prefetching: Chen, Ailamaki, Gibbons and Mowry, "Improving hash join performance through
//! prefetching", 2004).
//!
//! No step branches on what it reads, least of all on keys, because a misprediction would discard the loads
//! already started for later commands. Prefetching changes nothing and affects no result.

use super::{KeyLocation, Slots};

/// The number of commands prefetched as a group. It exceeds the cache misses that a CPU can overlap, but is
/// small enough that everything is still cached when the last command is applied.
pub(super) const PREFETCH_BATCH: usize = 32;
/// Fewer commands than this are applied without prefetching.
pub(super) const PREFETCH_MIN: usize = 4;

impl Slots {
    /// Prefetches the lookups at up to [`PREFETCH_BATCH`] locations.
    pub(super) fn prefetch(&self, locations: &[Option<KeyLocation<'_>>]) {
        if locations.len() < PREFETCH_MIN {
            return;
        }
        let locations = locations.iter().flatten();
        let tables: Vec<_> = locations.filter_map(|at| Some((at, self.table(at.slot)?))).collect();
        let roots = tables.iter().fold(0, |all, (_, table)| all ^ table.root_hashes());
        let leaves = tables.iter().filter_map(|(at, table)| Some((at.hash, table.near(at.hash)?)));
        let leaves: Vec<_> = leaves.collect();
        let counts: usize = leaves.iter().map(|(_, leaf)| leaf.count()).sum();
        let records: Vec<_> = leaves.iter().map(|(hash, leaf)| (leaf, leaf.guess(*hash))).collect();
        let starts: usize = records.iter().map(|(leaf, at)| leaf.start(*at)).sum();
        let edges = records.iter().filter_map(|(leaf, at)| leaf.edges(*at));
        let edges = edges.fold(0, |all, (first, last)| all ^ first ^ last);
        // Without this, the compiler would see that nothing uses the results, and remove the reads.
        std::hint::black_box((roots, counts, starts, edges));
    }
}
