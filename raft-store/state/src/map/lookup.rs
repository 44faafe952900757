//! Lookups of keys, and prefetching for batches of lookups.
//!
//! `KeyView` decides which stored entries a client can see. It hides those that are expired or invalidated,
//! and borrows the others from the map without copying them.
//!
//! In a map of several gigabytes, a lookup is a chain of dependent cache misses. Different lookups are
//! independent, so `Slots::prefetch` first reads the top level of the structure for all keys, then the next
//! level, and so on, and the CPU overlaps the misses (group prefetching: Chen, Ailamaki, Gibbons and Mowry,
//! "Improving hash join performance through prefetching", 2004).
//!
//! Prefetching avoids branches on the data that it reads, and never compares keys, because a misprediction
//! would discard the loads already started for later keys. It changes nothing and affects no result.

use quorate_primitives::key::Key;
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;

use super::{
    Entry, FoundRecord, InvalidationTable, KeyLocation, KeyRef, Keyspace, Lookup, Slots, Transactions,
};
use crate::command::Condition;

/// A read-only view of the keys as clients see them, as of group time. An entry's visibility depends on the
/// keyspace, on transaction locks and on invalidations by prefix or tag.
#[derive(Debug, Clone, Copy)]
pub struct KeyView<'a> {
    pub(super) keyspace: &'a Keyspace,
    pub(super) txns: &'a Transactions,
    pub(super) invalidations: &'a InvalidationTable,
}

impl<'a> KeyView<'a> {
    pub(super) fn new(
        keyspace: &'a Keyspace,
        txns: &'a Transactions,
        invalidations: &'a InvalidationTable,
    ) -> Self {
        Self { keyspace, txns, invalidations }
    }

    /// Returns a condition that is met as long as the key stays as it is now. Returns `None` if the group
    /// does not own the slot, or if a prepared transaction is about to change the key.
    pub fn unchanged_condition(&self, key: &Key) -> Option<Condition> {
        let at = KeyLocation::of(key);
        if !self.serves(at) || self.txns.has_write_intent(at) {
            return None;
        }
        let absent = Condition::AbsentSince(self.keyspace.revision());
        Some(self.visible(at).map_or(absent, |found| Condition::Version(found.record.stamp.version)))
    }

    /// Returns the earliest expiry time of a key or its hash fields that has passed at `now_ms`, but has
    /// not taken effect yet. Expiry takes effect only when a log entry advances group time or removes the
    /// fields, so until then a read of the key would be out of date.
    pub fn due_since(&self, key: KeyRef<'_>, now_ms: GroupTime) -> Option<GroupTime> {
        let expiry_time = self.visible(key.into())?.expiry_time();
        let pending =
            expiry_time.filter(|&expiry_time| self.keyspace.time_ms() < expiry_time && expiry_time <= now_ms);
        pending.into_iter().chain(self.fields_due_since(key, now_ms)).min()
    }

    /// Looks a key up, and converts its record with `to_entry`. The record is passed by reference and never
    /// moved, because the decoded struct is large.
    #[inline(always)]
    pub(super) fn look_up(
        &self,
        at: KeyLocation<'_>,
        to_entry: impl FnOnce(&FoundRecord<'a>) -> Entry,
    ) -> Lookup {
        if !self.serves(at) {
            return Lookup::NotOwner;
        }
        match &self.keyspace.find(at) {
            Some(found) if self.is_alive(found) => Lookup::Hit(to_entry(found)),
            _ => Lookup::Miss,
        }
    }

    #[inline]
    fn serves(&self, at: KeyLocation<'_>) -> bool {
        self.keyspace.owns(at.slot) || mutant!(ServeUnownedSlot)
    }

    #[inline]
    pub(super) fn visible(&self, at: KeyLocation<'_>) -> Option<FoundRecord<'a>> {
        self.keyspace.find(at).filter(|found| self.is_alive(found))
    }

    /// Returns whether an entry is neither expired nor invalidated. A key that was present when a
    /// transaction locked it is *pinned*: it does not expire until it is unlocked.
    pub(super) fn is_alive(&self, found: &FoundRecord<'_>) -> bool {
        let is_pinned = || self.txns.key_lock(found.record.key.into()).is_some_and(|lock| lock.is_present);
        (!found.record.stamp.is_expired(self.keyspace.time_ms()) || is_pinned())
            && !self.invalidations.is_invalidated(found)
    }
}

/// The number of commands prefetched as a group. It exceeds the cache misses that a CPU can overlap, but is
/// small enough that everything is still cached when the last command is applied.
pub(super) const PREFETCH_BATCH: usize = 32;
/// The fewest lookups for which prefetching pays off.
pub(super) const PREFETCH_MIN: usize = 4;
/// The map size from which lookups are prefetched. A smaller map stays in the CPU's caches.
pub(super) const PREFETCH_MAP_BYTES_MIN: u64 = if cfg!(test) { 64 } else { 4 << 20 };

impl Slots {
    /// Prefetches the lookups at up to [`PREFETCH_BATCH`] locations.
    pub(super) fn prefetch(&self, locations: &[Option<KeyLocation<'_>>]) {
        if locations.len() < PREFETCH_MIN {
            return;
        }

        // Each pass reads one level of the structure for all keys, so that their cache misses overlap: the
        // slot's table, the root of its B⁺-tree, the leaf, and the record in that leaf.
        let locations = &locations[..locations.len().min(PREFETCH_BATCH)];
        let mut tables = [None; PREFETCH_BATCH];
        for (table, at) in tables.iter_mut().zip(locations.iter().flatten()) {
            *table = self.table(at.slot).map(|table| (at.hash, table));
        }
        let tables = &tables[..locations.len()];
        let roots = tables.iter().flatten().fold(0, |all, (_, table)| all ^ table.root_hashes());

        let mut leaves = [None; PREFETCH_BATCH];
        for (leaf, (hash, table)) in leaves.iter_mut().zip(tables.iter().flatten()) {
            *leaf = table.near(*hash).map(|leaf| (*hash, leaf));
        }
        let leaves = &leaves[..locations.len()];
        let counts: usize = leaves.iter().flatten().map(|(_, leaf)| leaf.count()).sum();

        let mut records = [None; PREFETCH_BATCH];
        for (record, (hash, leaf)) in records.iter_mut().zip(leaves.iter().flatten()) {
            *record = Some((*leaf, leaf.guess(*hash)));
        }
        let records = records[..locations.len()].iter().flatten();
        let starts: usize = records.clone().map(|(leaf, at)| leaf.start(*at)).sum();
        let edges = records.filter_map(|(leaf, at)| leaf.edges(*at));
        let edges = edges.fold(0, |all, (first, last)| all ^ first ^ last);

        // Without `black_box`, the compiler would remove the prefetching reads as unused.
        std::hint::black_box((roots, counts, starts, edges));
    }
}
