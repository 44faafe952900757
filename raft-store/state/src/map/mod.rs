//! The TTL map: the state machine of one Raft group.
//!
//! Entries are stored in copy-on-write tables, one per slot, so [`TtlMap::freeze`] is a cheap clone and later
//! writes copy only the slots they touch. Expiry depends only on group time, which advances only through
//! applied log entries. A key whose deadline is at or before group time is invisible, even if it has not been
//! removed yet.
//!
//! ```text
//! TtlMap ── FrozenMap ────── header   time, wall, version, epoch, owned slots, TTL policies
//!    │                    ├─ slots    slot ── table ── leaf ── page: records, packed
//!    │                    │                               └─── large values, each in its own allocation
//!    │                    └─ txns     cross-group transactions
//!    ├───── expiry_index  (deadline, slot, hash) of every entry with a deadline
//!    └───── dropped       tables of slots that were migrated or flushed, until they are freed
//! ```

mod apply;
mod borrowed_read;
mod builder;
mod cost;
mod entry;
mod eviction;
mod expire;
mod expiry_index;
mod fill_lease;
mod flush;
mod frozen;
mod hash;
mod import;
mod invalidation;
mod leaf;
mod migration;
#[cfg(test)]
mod model;
#[cfg(feature = "mutants")]
mod mutants;
mod page;
mod prefetch;
mod range;
mod record;
mod replay;
mod scan;
mod slot_set;
mod slots;
mod table;
#[cfg(test)]
mod tests;
mod tombstone_versions;
mod ttl_policy;
mod txn;
mod usage;
mod validate;
mod watch;

use std::sync::Arc;

pub(crate) use apply::Change;
pub use borrowed_read::FoundInPlace;
pub(crate) use builder::SlotsBuilder;
pub use entry::{Entry, Lookup, ValuePart, entry, lookup, part, put_entry, put_lookup, put_part};
pub use eviction::EvictionCandidate;
pub(crate) use expiry_index::{ExpiryIndex, ExpiryItem};
pub use frozen::FrozenMap;
pub(crate) use frozen::MapHeader;
pub use hash::KeyRef;
pub(crate) use hash::{KeyHash, KeyLocation, hash_of};
pub(crate) use invalidation::{InvalidationTable, invalidated, put_invalidated};
pub use leaf::FoundRecord;
pub(crate) use leaf::Leaf;
pub(crate) use migration::copied;
use migration::dirty_keys::DirtyKeys;
pub use migration::{CopiedKey, copied_keys, put_copied, put_copied_keys};
use quorate_base::key::{IDEMPOTENCY_RECORDS, Key, NamespaceId};
pub use range::IndexRange;
pub(crate) use record::{Record, RecordValue, Stamp};
pub use replay::ReplayEntry;
pub use scan::{KeyPage, Position, ScanRequest, SlotSpan};
pub use slot_set::{SlotSet, put_slot_set, slot_set};
pub(crate) use slots::Slots;
pub(crate) use table::SlotTable;
pub use ttl_policy::{JITTER_PERCENT_MAX, TtlPolicies, TtlPolicy};
pub(crate) use ttl_policy::{put_ttl_policies, ttl_policies};
pub use txn::OverdueTxn;
pub use txn::scratch::DryRun;
pub(crate) use txn::{GroupTxns, put_txns, txns};
pub use usage::Usage;
pub(crate) use usage::UsageByNamespace;
pub use watch::keyspace_events::{EventClass, KeyEvent};
pub use watch::{ChangeKind, ChangeRecord, RemovalCause, change_record, put_change_record};

use crate::budget::ReplyBudget;

/// The replicated state of one group.
#[derive(Debug)]
pub struct TtlMap {
    state: FrozenMap,
    expiry_index: ExpiryIndex,
    dropped: Vec<Arc<SlotTable>>,
    /// See [`Self::last_cross_group_commit`].
    last_cross_group_commit: u64,
    /// A reusable buffer for encoding records.
    scratch: Vec<u8>,
    /// The budget of the command that is being applied. Nested commands share it.
    budget: ReplyBudget,
    /// Recorded keyspace events, if they are enabled.
    events: Option<Vec<KeyEvent>>,
    /// The keys modified in slots that are being migrated.
    dirty_keys: Option<DirtyKeys>,
    /// Recorded changes for watchers, if the change feed is enabled.
    change_feed: Option<watch::ChangeFeed>,
}

/// Entries that were detached from the map. Dropping this frees them.
#[derive(Debug)]
pub struct Dropped {
    tables: Vec<Arc<SlotTable>>,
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

/// Totals that the map maintains for metrics, quotas and eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MapStats {
    /// The number of entries, including expired ones that are not removed yet.
    pub items: u64,
    /// The bytes of these entries by the map's own accounting: the key, the value and the overhead of each
    /// entry, and the overhead of each slot in use.
    pub bytes: u64,
    /// The number of entries in `items` whose deadline has passed.
    pub expired_pending: u64,
    /// The estimated share of `bytes` used by these expired entries, assuming the average entry size.
    pub expired_pending_bytes: u64,
    /// The number of expired keys removed or overwritten since the group was created.
    pub expired_total: u64,
    /// The number of keys evicted since the group was created.
    pub evicted_total: u64,
}

impl TtlMap {
    /// Creates an empty map that owns no slot.
    pub fn new() -> Self {
        Self::from_frozen(FrozenMap::owning(SlotSet::none()))
    }

    /// Creates an empty map that owns every slot, as the meta group's map does.
    pub fn owning_all() -> Self {
        Self::from_frozen(FrozenMap::owning(SlotSet::all()))
    }

    /// Restores a map from a frozen copy, rebuilding the expiry index.
    pub fn from_frozen(state: FrozenMap) -> Self {
        let expiry_index = state
            .slots
            .tables()
            .flat_map(|(slot, table)| table.iter().filter_map(move |e| e.expiry_item(slot)));
        let expiry_index = ExpiryIndex::from_items(expiry_index.collect());
        Self::from_parts(state, expiry_index)
    }

    pub(crate) fn from_parts(state: FrozenMap, expiry_index: ExpiryIndex) -> Self {
        let last_cross_group_commit = state.header.version;
        let (dropped, scratch, budget, events, dirty_keys, change_feed) = Default::default();
        let mut map = Self {
            state,
            expiry_index,
            dropped,
            last_cross_group_commit,
            scratch,
            budget,
            events,
            dirty_keys,
            change_feed,
        };
        map.suspend_expiry_of_locked_keys();
        map
    }

    /// Returns the entry of `key` as of group time. The value is a copy, or shared if it is large.
    pub fn get(&self, key: &Key) -> Lookup {
        self.get_part(key, &ValuePart::Full)
    }

    /// Does the same as [`Self::get`], but returns only a part of the value.
    pub fn get_part(&self, key: &Key, part: &ValuePart) -> Lookup {
        match self.look_up(KeyLocation::of(key)) {
            FoundInPlace::Hit(found) => Lookup::Hit(found.to_part(part, &mut ReplyBudget::default())),
            FoundInPlace::Miss | FoundInPlace::Locked => Lookup::Miss,
            FoundInPlace::NotOwner => Lookup::NotOwner,
        }
    }

    /// Returns the group time, ms: the largest leader time of all applied log entries.
    pub fn time_ms(&self) -> u64 {
        self.state.header.time_ms
    }

    /// Returns the leader's wall clock, as recorded with the log entry that last moved group time.
    pub fn wall_ms(&self) -> u64 {
        self.state.header.wall_ms
    }

    /// Returns the group's mutation counter.
    pub fn version(&self) -> u64 {
        self.state.header.version
    }

    /// Returns the earliest deadline of all entries, expired or not.
    pub fn next_deadline(&self) -> Option<u64> {
        self.expiry_index.next_deadline()
    }

    /// Returns the epoch of the last slot assignment, and the slots that the group owns.
    pub fn owned(&self) -> (u64, &SlotSet) {
        (self.state.header.epoch, &self.state.header.owned)
    }

    /// Returns totals for metrics and quotas. This is cheap, because expired entries are counted 256 at a
    /// time.
    pub fn stats(&self) -> MapStats {
        let (items, bytes) = (self.state.slots.items(), self.state.slots.bytes());
        let expired_pending = self.expiry_index.count_expired(self.time_ms()) as u64;
        let share = u128::from(bytes) * u128::from(expired_pending) / u128::from(items.max(1));
        MapStats {
            items,
            bytes,
            expired_pending,
            expired_pending_bytes: share as u64,
            expired_total: self.state.header.expired_total,
            evicted_total: self.state.header.evicted_total,
        }
    }

    /// Returns a cheap copy for a snapshot. It copies at most 256 pointers and the map's header.
    pub fn freeze(&self) -> FrozenMap {
        self.state.clone()
    }

    /// Returns a cheap point-in-time view of the map. It is read-only, because it has no expiry index.
    pub fn frozen_view(&self) -> Self {
        Self::from_parts(self.state.clone(), ExpiryIndex::default())
    }

    /// Takes the entries of migrated or flushed slots, if any. Freeing millions of entries is slow, so the
    /// caller does this after applying log entries and drops the result off the critical path.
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

    /// Returns the usage of all namespaces combined.
    pub fn total_usage(&self) -> Usage {
        self.state.slots.usage().all()
    }

    /// Returns the usage of a namespace.
    pub fn namespace_usage(&self, namespace: NamespaceId) -> Usage {
        self.state.slots.usage().of(namespace)
    }

    /// Returns the bytes used by idempotency records.
    pub(crate) fn idempotency_bytes(&self) -> u64 {
        let all =
            self.state.slots.usage().iter().filter(|(namespace, _)| namespace & IDEMPOTENCY_RECORDS != 0);
        all.map(|(_, count)| count.bytes).sum()
    }

    /// Takes all entries out of the map, to free them.
    pub fn into_dropped(mut self) -> Dropped {
        Dropped { tables: SlotSet::all().iter().filter_map(|slot| self.state.slots.take(slot)).collect() }
    }

    fn visible(&self, at: KeyLocation<'_>) -> Option<FoundRecord<'_>> {
        self.state.slots.get(at.slot, at.hash, at.key).filter(|found| self.is_alive(found))
    }

    /// Returns whether an entry is neither expired nor invalidated. A key that a transaction has locked does
    /// not expire.
    fn is_alive(&self, found: &FoundRecord<'_>) -> bool {
        let is_pinned = || self.key_lock(found.record.key.into()).is_some_and(|lock| lock.is_present);
        (!found.record.stamp.is_expired(self.time_ms()) || is_pinned()) && !self.is_invalidated(found)
    }
}

impl Default for TtlMap {
    fn default() -> Self {
        Self::new()
    }
}
