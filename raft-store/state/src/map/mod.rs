//! The TTL map: the state of one group's state machine.
//!
//! Its entries are in copy-on-write tables, one for each slot. So [`TtlMap::freeze`] is a cheap clone, and
//! later writes copy only the slots they touch. Group time alone decides which entries are expired, and only
//! applied log entries move it. A key whose deadline is at or before group time is invisible, even if it is
//! not removed yet.
//!
//! ```text
//! TtlMap ── state: Frozen ── head     time, wall, version, epoch, owned slots, lifetimes
//!    │                    ├─ slots    slot ── table ── leaf ── page: records, packed
//!    │                    │                               └─── large values, each in its own allocation
//!    │                    └─ txns     transactions over several groups
//!    ├───── due           (deadline, slot, hash) of every entry with a deadline
//!    └───── dropped       tables of slots that were given away or flushed, until they are freed
//! ```

mod apply;
mod builder;
mod cost;
mod expiry_index;
mod entry;
mod eviction;
mod expire;
mod fill_lease;
mod flush;
mod frozen;
mod migration;
mod hash;
mod txn;
mod import;
mod borrowed_read;
mod invalidation;
mod leaf;
mod ttl_policy;
#[cfg(test)]
mod model;
#[cfg(feature = "mutants")]
mod mutants;
mod page;
mod range;
mod record;
mod tombstone_versions;
mod replay;
mod scan;
mod slot_set;
mod slots;
mod table;
mod usage;
#[cfg(test)]
mod tests;
mod validate;
mod prefetch;
mod watch;

use std::sync::Arc;

pub use entry::{Entry, Lookup, ValuePart, entry, lookup, part, put_entry, put_lookup, put_part};
pub use watch::keyspace_events::{EventClass, KeyEvent};
pub use eviction::Resident;
pub use frozen::Frozen;
pub use migration::{CopiedKey, copied_keys, put_copied, put_copied_keys};
pub use hash::KeyRef;
pub use txn::Overdue;
pub use borrowed_read::FoundInPlace;
pub use leaf::FoundRecord;
pub use ttl_policy::{JITTER_PERCENT_MAX, LifetimeTable, Lifetimes};
pub use range::Ends;
pub use replay::Decoded;
pub use scan::{Page, Position, SlotSpan, Walk};
pub use slot_set::{SlotSet, put_slot_set, slot_set};
pub use usage::Count;
pub use txn::scratch::Trial;
pub use watch::{RemovalCause, WatchedChange, WhatChanged, put_watched, watched};

pub(crate) use apply::Change;
pub(crate) use builder::SlotsBuilder;
pub(crate) use expiry_index::{Due, DueIndex};
pub(crate) use frozen::MapHead;
pub(crate) use migration::copied;
pub(crate) use hash::{At, KeyHash, hash_of};
pub(crate) use txn::{GroupTxns, put_txns, txns};
pub(crate) use invalidation::{Invalidated, invalidated, put_invalidated};
pub(crate) use leaf::Leaf;
pub(crate) use ttl_policy::{lifetimes, put_lifetimes};
pub(crate) use record::{Record, RecordValue, Stamp};
pub(crate) use slots::Slots;
pub(crate) use table::SlotKeys;
pub(crate) use usage::Tally;

use migration::dirty_keys::ChangedKeys;

use crate::budget::ReplyBudget;
use quorate_base::key::{ANSWERS, Key, NamespaceId};

/// The whole replicated state of one group.
#[derive(Debug)]
pub struct TtlMap {
    state: Frozen,
    due: DueIndex,
    dropped: Vec<Arc<SlotKeys>>,
    /// See [`Self::parted`].
    parted: u64,
    /// The memory in which records are put together.
    scratch: Vec<u8>,
    /// The budget of the command that is being applied. Nested commands share it.
    budget: ReplyBudget,
    /// What has happened to keys, if somebody wants to know.
    events: Option<Vec<KeyEvent>>,
    /// The keys that changed in slots that are being copied.
    changed: Option<ChangedKeys>,
    /// Every change, if somebody may watch the keys.
    watched: Option<watch::NotedChanges>,
}

/// Entries that the map no longer holds. Dropping this frees them.
#[derive(Debug)]
pub struct Dropped {
    tables: Vec<Arc<SlotKeys>>,
}

impl Dropped {
    /// Frees entries until they add up to `bytes`, by the map's accounting. Returns `false` if there are not
    /// enough left.
    pub fn free(&mut self, bytes: u64) -> bool {
        let mut freed = 0;
        while freed < bytes {
            let Some(table) = self.tables.pop() else { return false };
            freed += table.bytes();
        }
        true
    }
}

/// Sums that the map keeps up to date, for metrics, quotas and policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MapStats {
    /// The number of entries, including expired ones that are not removed yet.
    pub items: u64,
    /// The bytes of these entries by the map's own accounting: the key, the value and the overhead of each
    /// entry, and the overhead of each slot in use.
    pub bytes: u64,
    /// The number of entries in `items` whose deadline has passed.
    pub expired_pending: u64,
    /// The part of `bytes` that these expired entries take, as if they were of the average size.
    pub expired_pending_bytes: u64,
    /// The number of expired keys that were removed or overwritten since the group began.
    pub expired_total: u64,
    /// The number of keys that were removed to make room since the group began.
    pub evicted_total: u64,
}

impl TtlMap {
    /// Creates an empty map that owns no slot.
    pub fn new() -> Self {
        Self::from_frozen(Frozen::owning(SlotSet::none()))
    }

    /// Creates an empty map that owns every slot, as the meta group's map does.
    pub fn owning_all() -> Self {
        Self::from_frozen(Frozen::owning(SlotSet::all()))
    }

    /// Creates a map from a frozen copy. It is as the original map was when it was frozen.
    pub fn from_frozen(state: Frozen) -> Self {
        let due =
            state.slots.tables().flat_map(|(slot, table)| table.iter().filter_map(move |e| e.due(slot)));
        let due = DueIndex::of(due.collect());
        Self::from_parts(state, due)
    }

    pub(crate) fn from_parts(state: Frozen, due: DueIndex) -> Self {
        let parted = state.head.version;
        let (dropped, scratch, budget, events, changed, watched) = Default::default();
        let mut map = Self { state, due, dropped, parted, scratch, budget, events, changed, watched };
        map.hide_deadlines();
        map
    }

    /// Returns the entry of `key` as of group time. The value is a copy, or shared if it is large.
    pub fn get(&self, key: &Key) -> Lookup {
        self.get_part(key, &ValuePart::Whole)
    }

    /// Does the same as [`Self::get`], but returns only a part of the value.
    pub fn get_part(&self, key: &Key, part: &ValuePart) -> Lookup {
        match self.look_up(At::of(key)) {
            FoundInPlace::Hit(found) => Lookup::Hit(found.to_part(part, &mut ReplyBudget::default())),
            FoundInPlace::Miss | FoundInPlace::Held => Lookup::Miss,
            FoundInPlace::NotOwner => Lookup::NotOwner,
        }
    }

    /// Returns the group time, ms: the largest leader time of all applied log entries.
    pub fn time_ms(&self) -> u64 {
        self.state.head.time_ms
    }

    /// Returns the leader's wall clock, as recorded with the log entry that last moved group time.
    pub fn wall_ms(&self) -> u64 {
        self.state.head.wall_ms
    }

    /// Returns the group's mutation counter.
    pub fn version(&self) -> u64 {
        self.state.head.version
    }

    /// Returns the earliest deadline of all entries, expired or not.
    pub fn next_deadline(&self) -> Option<u64> {
        self.due.next_deadline()
    }

    /// Returns the epoch of the last slot assignment, and the slots that the group owns.
    pub fn owned(&self) -> (u64, &SlotSet) {
        (self.state.head.epoch, &self.state.head.owned)
    }

    /// Returns sums for metrics and quotas. This is cheap: expired entries that are not removed yet are
    /// counted 256 at a time.
    pub fn stats(&self) -> MapStats {
        let (items, bytes) = (self.state.slots.items(), self.state.slots.bytes());
        let expired_pending = self.due.count_due(self.time_ms()) as u64;
        let share = u128::from(bytes) * u128::from(expired_pending) / u128::from(items.max(1));
        MapStats {
            items,
            bytes,
            expired_pending,
            expired_pending_bytes: share as u64,
            expired_total: self.state.head.expired_total,
            evicted_total: self.state.head.evicted_total,
        }
    }

    /// Returns a cheap copy for a snapshot. It copies at most 256 pointers and the map's head.
    pub fn freeze(&self) -> Frozen {
        self.state.clone()
    }

    /// Returns a cheap copy that stays as the map is now. It is only for reading: it does not know which deadline comes next.
    pub fn still(&self) -> Self {
        Self::from_parts(self.state.clone(), DueIndex::default())
    }

    /// Takes the entries of slots that the group gave away or flushed, if there are any. Freeing millions of
    /// entries takes a while. So the code that applies log entries calls this afterwards, and drops the
    /// result where nothing has to wait for it.
    pub fn take_dropped(&mut self) -> Option<Dropped> {
        let tables = std::mem::take(&mut self.dropped);
        (!tables.is_empty()).then_some(Dropped { tables })
    }

    /// Returns the number of entries, including expired ones that are not removed yet.
    pub fn items(&self) -> u64 {
        self.state.slots.items()
    }

    /// Returns the bytes of these entries, as [`MapStats::bytes`].
    pub fn bytes(&self) -> u64 {
        self.state.slots.bytes()
    }

    /// Returns the sums of all namespaces together.
    pub fn count_all(&self) -> Count {
        self.state.slots.tally().all()
    }

    /// Returns the sums of a namespace.
    pub fn count_of(&self, namespace: NamespaceId) -> Count {
        self.state.slots.tally().of(namespace)
    }

    /// Returns the bytes of the answers to requests that may be sent again.
    pub(crate) fn answers_bytes(&self) -> u64 {
        let all = self.state.slots.tally().iter().filter(|(namespace, _)| namespace & ANSWERS != 0);
        all.map(|(_, count)| count.bytes).sum()
    }

    /// Takes all entries out of the map, to free them.
    pub fn into_dropped(mut self) -> Dropped {
        Dropped { tables: SlotSet::all().iter().filter_map(|slot| self.state.slots.take(slot)).collect() }
    }

    fn visible(&self, at: At<'_>) -> Option<FoundRecord<'_>> {
        self.state.slots.get(at.slot, at.hash, at.key).filter(|found| self.is_alive(found))
    }

    /// Returns whether an entry is neither expired nor invalidated. A transaction keeps the keys that it holds from expiring.
    fn is_alive(&self, found: &FoundRecord<'_>) -> bool {
        let is_kept = || self.held(found.record.key.into()).is_some_and(|hold| hold.is_present);
        (!found.record.stamp.is_due(self.time_ms()) || is_kept()) && !self.is_invalidated(found)
    }
}

impl Default for TtlMap {
    fn default() -> Self {
        Self::new()
    }
}
