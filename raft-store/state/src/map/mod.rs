//! The TTL map: the state machine of one Raft group.
//!
//! Entries are stored in copy-on-write tables, one per slot, so [`TtlMap::freeze`] is a cheap clone and later
//! writes copy only the slots they touch. Expiry depends only on group time, which advances only through
//! applied log entries. A key whose expiry time is at or before group time is invisible, even if it has not
//! been removed yet.
//!
//! ```text
//! TtlMap ─┬─ Keyspace ─┬─ header         time, version, owned slots, namespaces
//!         │            ├─ slots          slot ── table ── leaf ── page of packed records, large values
//!         │            ├─ expiry index   (expiry time, slot, hash) of every entry that expires
//!         │            ├─ field index    (earliest field expiry time, key) of every hash that has one
//!         │            ├─ Records        idempotency records, in tables and expiry indexes of their own
//!         │            └─ ChangeFeed, DirtyKeys   local observers of every write
//!         ├─ Transactions        locks, write intents and decisions; outgoing migrations
//!         ├─ IncomingMigration   slots whose keys are being copied here, but that are not owned yet
//!         ├─ StagedValues        large values that arrive in chunks and are not written yet
//!         ├─ InvalidationTable   invalidated prefixes and tags
//!         ├─ Sessions            replies that their senders have not acknowledged
//!         └─ KeyEvents           keyspace events (local)
//! ```
//!
//! Each part keeps its fields private, and takes the other parts that an operation needs as arguments.
//! Reads go through the read-only [`KeyView`] and [`StoredEntries`].

mod active_expiry;
mod apply;
mod bit_read;
mod bulk_load;
mod byte_range;
mod checkpoint;
mod cluster_version;
mod deferred_read;
mod defragment;
mod entry_commands;
mod eviction;
mod expiry_index;
mod field_expiry;
mod fill_lease;
mod flush;
mod idempotency;
mod import;
mod invalidation;
mod key_summary;
mod keyspace;
mod leaf;
mod locks;
mod lookup;
mod migration;
#[cfg(test)]
mod model;
#[cfg(feature = "mutants")]
mod mutants;
mod namespaces;
mod page;
mod projected_entry;
mod read_result;
mod record;
mod retained;
mod revision;
mod scan;
mod sessions;
mod slot_set;
mod slot_tree;
mod slots;
mod staged;
#[cfg(test)]
mod tests;
mod tombstone_versions;
mod ttl_policy;
mod txn;
mod usage;
mod validate;
mod watch;

pub(crate) use apply::Change;
pub use bit_read::{BitRange, BitRead, RangeUnit};
pub(crate) use bulk_load::SlotsBuilder;
pub use byte_range::IndexRange;
pub use deferred_read::{DeferredRead, KeyRead, ViewHandle};
pub use defragment::{ListedBlock, Place, SharedWithView};
pub use eviction::EvictionCandidate;
pub(crate) use expiry_index::{ExpiryIndex, ExpiryItem};
pub(crate) use flush::flush;
pub use idempotency::IdempotencyUsage;
pub(crate) use idempotency::{RecordPool, RequestKind};
pub use invalidation::{InvalidatedKeys, InvalidationTable};
pub(crate) use invalidation::{invalidated, put_invalidated};
pub use key_summary::KeySummary;
pub(crate) use keyspace::MapHeader;
pub use keyspace::{Dropped, Keyspace, MapStats};
pub use leaf::FoundRecord;
pub(crate) use leaf::Leaf;
pub(crate) use locks::LockHandling;
pub use lookup::KeyView;
pub(crate) use migration::source::release_slots;
pub use migration::source::{DirtyKeys, StoredEntries};
pub use migration::{CopiedKey, copied_keys, put_copied, put_copied_keys};
pub(crate) use migration::{IncomingMigration, copied};
pub use namespaces::{NamespaceEpochs, NamespaceTable, client_namespace};
pub use projected_entry::ProjectedEntry;
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
pub use read_result::{Entry, Lookup, ValuePart, entry, lookup, part, put_entry, put_lookup, put_part};
pub(crate) use record::{Record, RecordValue, Stamp};
pub use revision::Revision;
pub use scan::{KeyPage, Position, ScanRequest, SlotSpan, slot_spans};
pub(crate) use sessions::Sessions;
pub(crate) use slot_set::slot_set;
pub use slot_set::{SlotSet, put_slot_set};
pub(crate) use slot_tree::SlotTable;
pub(crate) use slots::Slots;
pub(crate) use staged::StagedValues;
pub use ttl_policy::{JITTER_PERCENT_MAX, TtlPolicies, TtlPolicy};
pub use txn::scratch::{DryRun, KeyPresence};
pub(crate) use txn::{Intents, put_txns, txns};
pub use txn::{OverdueTxn, Transactions};
pub use usage::Usage;
pub(crate) use usage::UsageByNamespace;
pub use watch::keyspace_events::{EventClass, KeyEvent, KeyEvents};
pub use watch::{ChangeFeed, ChangeKind, ChangeRecord, RemovalCause};

use crate::command::TxnId;
pub use crate::key_hash::KeyRef;
pub(crate) use crate::key_hash::{KeyHash, KeyLocation};
use crate::reply_budget::ReplyBudget;

/// The replicated state of one group: the composition of the parts that a log entry is applied to.
///
/// Commands use the parts directly. Other crates get read-only access, so only the log changes the state.
#[derive(Debug, Default)]
pub struct TtlMap {
    pub(crate) keyspace: Keyspace,
    pub(crate) txns: Transactions,
    pub(crate) incoming: IncomingMigration,
    pub(crate) invalidations: InvalidationTable,
    pub(crate) sessions: Sessions,
    pub(crate) staged: StagedValues,
    /// The budget of the command that is being applied, which limits the bytes of its reply and counts the
    /// stored bytes that it processes. Nested commands share it.
    pub(crate) budget: ReplyBudget,
    /// See [`Self::last_entry_bytes`]. Snapshots do not store it.
    last_entry_bytes: usize,
    /// See [`Self::unused_versions`]. Snapshots do not store it.
    pub(crate) unused_versions: u64,
    /// Set while a transaction runs that has just [unlocked](crate::command::Txn::unlocks) its keys.
    /// Expired hash fields are then not removed before its commands, so the commands find the hashes as its
    /// script read them.
    keeps_due_fields: bool,
    events: KeyEvents,
}

/// A copy-on-write copy of a map's replicated state, without derived indexes, as used for snapshots.
#[derive(Debug, Clone)]
pub struct FrozenMap {
    pub(crate) header: MapHeader,
    pub(crate) slots: Slots,
    /// The tables of the idempotency records.
    pub(crate) records: Slots,
    pub(crate) txns: Transactions,
    pub(crate) incoming: IncomingMigration,
    pub(crate) invalidations: InvalidationTable,
    pub(crate) sessions: Sessions,
    pub(crate) staged: StagedValues,
}

/// Returns the slots that may have entries: the owned ones, and those migrating in or out.
pub(crate) fn used_slots(owned: &SlotSet, txns: &Transactions, incoming: &IncomingMigration) -> SlotSet {
    let migrating = txns.outgoing_slots().chain(incoming.slots());
    migrating.fold(owned.clone(), |all, slots| all.union(slots))
}

impl TtlMap {
    /// Creates an empty map that owns no slot.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty map that owns every slot, as does the map of the meta group.
    pub fn owning_all() -> Self {
        let header = MapHeader::owning(SlotSet::all());
        let keyspace = Keyspace::new(header, Slots::default(), Slots::default(), ExpiryIndex::default());
        Self { keyspace, ..Self::default() }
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
        let mut map = Self::unindexed(state, expiry_index);
        map.keyspace.build_indexes();
        map.txns.attach(&mut map.keyspace);
        map
    }

    /// Builds a map without the indexes of its hash fields and idempotency records. The caller must then call
    /// `Transactions::attach`, which keeps the locked keys from expiring.
    fn unindexed(state: FrozenMap, expiry_index: ExpiryIndex) -> Self {
        let FrozenMap { header, slots, records, txns, incoming, invalidations, sessions, staged } = state;
        let keyspace = Keyspace::new(header, slots, records, expiry_index);
        Self {
            keyspace,
            txns,
            incoming,
            invalidations,
            sessions,
            staged,
            budget: ReplyBudget::default(),
            last_entry_bytes: 0,
            unused_versions: 0,
            keeps_due_fields: false,
            events: KeyEvents::default(),
        }
    }

    /// Returns a cheap copy for a snapshot. It copies at most 512 pointers and the map's header.
    pub fn freeze(&self) -> FrozenMap {
        FrozenMap {
            header: self.keyspace.header().clone(),
            slots: self.keyspace.slots().clone(),
            records: self.keyspace.records().tables().clone(),
            txns: self.txns.clone(),
            incoming: self.incoming.clone(),
            invalidations: self.invalidations.clone(),
            sessions: self.sessions.clone(),
            staged: self.staged.clone(),
        }
    }

    /// Returns a cheap point-in-time view of the map. It is read-only, because it has no expiry index.
    pub fn frozen_view(&self) -> Self {
        let mut view = Self::unindexed(self.freeze(), ExpiryIndex::default());
        view.txns.attach(&mut view.keyspace);
        view
    }

    /// Returns by how much [`RaiseVersions`](crate::command::RaiseVersions) has advanced the version counter
    /// since this map was created or restored. Those versions stand for no change.
    pub fn unused_versions(&self) -> u64 {
        self.unused_versions
    }

    /// Returns the keyspace, for its usage and TTL policies.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns the cross-group transactions.
    pub fn txns(&self) -> &Transactions {
        &self.txns
    }

    /// Returns the invalidations that have not been purged yet.
    pub fn invalidations(&self) -> &InvalidationTable {
        &self.invalidations
    }

    /// Returns a view for lookups, scans and eviction sampling.
    #[inline]
    pub fn view(&self) -> KeyView<'_> {
        KeyView::new(&self.keyspace, &self.txns, &self.invalidations)
    }

    /// Returns a view for copying slots to another group.
    pub fn migration_source(&self) -> StoredEntries<'_> {
        StoredEntries::new(&self.keyspace)
    }

    /// Returns the tracker of keys that change during a slot migration.
    pub fn dirty_keys(&mut self) -> &mut DirtyKeys {
        self.keyspace.dirty_keys()
    }

    /// Returns whether this replica is copying slots to another group.
    pub fn is_copying_slots(&self) -> bool {
        self.keyspace.tracks_dirty_keys()
    }

    /// Returns the change feed.
    pub fn change_feed(&mut self) -> &mut ChangeFeed {
        self.keyspace.change_feed()
    }

    /// Returns the keyspace events.
    pub fn events(&mut self) -> &mut KeyEvents {
        &mut self.events
    }

    /// Returns the entry of `key` as of group time. The value is a copy, or shared if it is large.
    pub fn get(&self, key: &Key) -> Lookup {
        self.get_part(key, &ValuePart::Full)
    }

    /// Does the same as [`Self::get`], but returns only a part of the value.
    pub fn get_part(&self, key: &Key, part: &ValuePart) -> Lookup {
        let read = |found: &FoundRecord<'_>| {
            let entry = found.to_part(&part.at_unix_time(self.wall_ms()), &mut ReplyBudget::default());
            self.complete_part(entry, part)
        };
        self.view().look_up(KeyLocation::of(key), read)
    }

    /// Completes the result of a read with data that the key's record does not have. Only
    /// `ValuePart::UnixTime` needs any: the offset between group time and Unix time.
    #[inline]
    pub(crate) fn complete_part(&self, entry: Entry, part: &ValuePart) -> Entry {
        match part {
            ValuePart::UnixTime => entry.with_unix_offset(self.wall_ms().offset_from(self.time_ms())),
            _ => entry,
        }
    }

    /// Returns the group time, ms: the largest leader time of all applied log entries.
    pub fn time_ms(&self) -> GroupTime {
        self.keyspace.time_ms()
    }

    /// Returns the leader's wall clock, as recorded with the log entry that last moved group time.
    pub fn wall_ms(&self) -> UnixTime {
        self.keyspace.wall_ms()
    }

    /// Returns the position of this state in the group's history, which is the value of its version
    /// counter.
    pub fn revision(&self) -> Revision {
        self.keyspace.revision()
    }

    /// Returns the highest version that the group has assigned to a write. That includes write intents, the
    /// pending writes of prepared transactions.
    pub fn version(&self) -> u64 {
        self.keyspace.version()
    }

    /// Returns the earliest expiry time of all entries and hash fields, expired or not. It leaves out the
    /// expired keys that wait for their slot's owner.
    pub fn next_expiry_time(&self) -> Option<GroupTime> {
        let of_fields = self.keyspace.field_index().next_expiry_time();
        self.keyspace.next_key_expiry_time().into_iter().chain(of_fields).min()
    }

    /// Returns the earliest time at which a log entry has something to remove: the next expiry time of an
    /// entry, a hash field or an idempotency record.
    pub fn next_removal_time(&self) -> Option<GroupTime> {
        self.next_expiry_time().into_iter().chain(self.keyspace.records().next_expiry_time()).min()
    }

    /// Returns the number of entries, including expired ones that are not removed yet.
    pub fn key_count(&self) -> u64 {
        self.keyspace.slots().key_count()
    }

    /// Returns [`MapStats::bytes`], plus the bytes of the staged values.
    pub fn bytes(&self) -> u64 {
        self.keyspace.bytes() + self.staged.bytes()
    }

    /// Returns the bytes of the replies that are stored until their senders acknowledge them.
    pub fn session_bytes(&self) -> u64 {
        self.sessions.bytes()
    }

    /// Returns totals for metrics and quotas. This is cheap, because expired entries are counted 256 at a
    /// time.
    pub fn stats(&self) -> MapStats {
        self.keyspace.stats()
    }

    /// Returns the slots that the group owns, after their epoch, which increases whenever they change.
    pub fn owned(&self) -> (u64, &SlotSet) {
        (self.keyspace.epoch(), self.keyspace.owned())
    }

    /// Returns the number of slots whose keys are stored here: the owned ones, and those that are migrating.
    pub fn stored_slot_count(&self) -> usize {
        used_slots(self.keyspace.owned(), &self.txns, &self.incoming).len()
    }

    /// Returns whether slots are migrating to or from this group.
    pub fn is_migrating(&self) -> bool {
        self.has_released_slots() || self.incoming.slots().is_some()
    }

    /// Returns whether the group has released slots whose migration it has not finished.
    pub fn has_released_slots(&self) -> bool {
        self.txns.outgoing_slots().next().is_some()
    }

    /// Returns the migration whose keys are staged here, and its slots.
    pub fn incoming_slots(&self) -> Option<(TxnId, &SlotSet)> {
        self.incoming.id().zip(self.incoming.slots())
    }

    /// Returns whether the group has any transaction state: prepared transactions, decision records or staged
    /// slots.
    pub fn has_txns(&self) -> bool {
        !self.txns.is_empty() || self.incoming.slots().is_some()
    }

    /// Returns the unfinished transactions that were prepared or committed at or before `time_ms`, and the
    /// incoming migration and staged values that have stalled.
    pub fn overdue(&self, time_ms: GroupTime) -> Vec<OverdueTxn> {
        let mut overdue = self.txns.overdue(time_ms);
        overdue.extend(self.incoming.abandoned(self.time_ms()).map(OverdueTxn::AbandonedCopy));
        overdue.extend(self.staged.abandoned(time_ms).map(OverdueTxn::AbandonedCopy));
        overdue
    }

    /// Takes the entries of migrated or flushed slots and the removed large values, if there are any.
    /// Freeing millions of entries is slow, so the caller calls this after applying log entries, and drops
    /// the result off the critical path.
    pub fn take_dropped(&mut self) -> Option<Dropped> {
        self.keyspace.take_dropped()
    }

    /// Takes all entries out of the map, to free them.
    pub fn into_dropped(self) -> Dropped {
        self.keyspace.into_dropped()
    }
}
