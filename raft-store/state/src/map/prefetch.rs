//! Brings the memory that some commands will read into the processor's cache, before they are applied one by
//! one. The removal of expired entries does the same.
//!
//! In a map of gigabytes a look-up waits for memory several times, because each address is read from where
//! the last one led. The steps of one look-up have to wait for each other, but not for those of other
//! look-ups. So all commands take their first step, then all take their second one, and the processor waits
//! for many of them at once (group prefetching: Chen, Ailamaki, Gibbons and Mowry, "Improving hash join
//! performance through prefetching", 2004).
//!
//! No step makes a decision based on what it reads, above all not on keys. After a wrong guess the processor
//! would drop the work that it has begun for the next commands. Nothing is changed, and no result depends on
//! this.

use super::{At, Slots};

/// The number of commands whose steps are taken together. This is more than the processor can wait for at
/// once. But it is small enough that everything is still in the cache when the last command is applied.
pub(super) const WARMED_AT_ONCE: usize = 32;
/// Fewer commands than this are applied without these steps.
pub(super) const WARMED_MIN: usize = 4;

impl Slots {
    /// Takes each step of the look-ups at these places, at most [`WARMED_AT_ONCE`] of them.
    pub(super) fn warm(&self, places: &[Option<At<'_>>]) {
        if places.len() < WARMED_MIN {
            return;
        }
        let places = places.iter().flatten();
        let tables: Vec<_> = places.filter_map(|at| Some((at, self.table(at.slot)?))).collect();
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
