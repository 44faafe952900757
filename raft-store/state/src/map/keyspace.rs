//! The keyspace: the entries of a group, with the counters and indexes that depend on them.
//!
//! Every write goes through [`Keyspace`], which stores the entry in its slot's table and keeps these up to
//! date:
//! - The *expiry index* and the *field index*, which order the keys and the hashes by their next expiry
//!   time.
//! - The *dirty keys*, which have changed during a slot migration and must be copied again.
//! - The *change feed*, from which watchers are notified.
//!
//! The idempotency records are stored apart, in `Records`. The methods that take a key's location pass those
//! of records on to it, and all others see only the keys.
//!
//! The keyspace stores entries but does not decide whether they are visible: that also depends on
//! transactions and invalidations (see [`KeyView`](super::KeyView)). It does not free large data either,
//! because that would delay the log. It keeps such data until the caller takes it with `take_dropped`.
//!
//! A *scratch* keyspace is a temporary copy of a few keys, on which commands are executed to learn their
//! effects.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use quorate_primitives::key::{FILL_LEASES, IDEMPOTENCY_RECORDS, Key, LOCK_PREFIX, NamespaceId};
use quorate_primitives::limits::{BACKGROUND_FREE_BYTES, BACKGROUND_FREES_MAX, EXPIRY_TIME_MS_MAX};
use quorate_primitives::mutant;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::{ClusterTime, GroupTime, UnixTime};
use quorate_primitives::version::{ClusterVersion, Gate};

use super::field_expiry::FieldIndex;
use super::fill_lease::revoke_fill_lease;
use super::idempotency::{Records, stated_time_if_expired};
use super::leaf::{EntrySummary, NewEntry};
use super::record::{INLINE_VALUE_BYTES_MAX, LargeValue, put_head};
use super::{
    ChangeFeed, ChangeKind, ChangeRecord, DirtyKeys, Entry, ExpiryIndex, ExpiryItem, FoundRecord,
    KeyLocation, KeyRef, NamespaceTable, Record, RecordValue, RemovalCause, Revision, SlotSet, SlotTable,
    Slots, SlotsBuilder, Stamp, TtlPolicies, Usage, usage,
};
use crate::collection::Collection;
use crate::command::{Content, HistoryMark};

/// If at most 1/N of the expiry index is removed, items are removed individually instead of rebuilding the
/// index.
const EXPIRY_REBUILD_DIVISOR: usize = 16;

/// The entries of a group, its clock and version counter, and the slots that it owns.
#[derive(Debug, Default)]
pub struct Keyspace {
    header: MapHeader,
    slots: Slots,
    /// The expiry time of every entry that has one, unless a transaction has locked its key.
    expiry_index: ExpiryIndex,
    field_index: FieldIndex,
    records: Records,
    /// The tables of slots that were migrated or flushed, until they are freed.
    dropped: Vec<Arc<SlotTable>>,
    /// The large values that were removed or replaced, until they are freed.
    dropped_values: Vec<DroppedValue>,
    /// A reusable buffer for encoding records.
    scratch: Vec<u8>,
    dirty_keys: DirtyKeys,
    change_feed: ChangeFeed,
    /// In a scratch keyspace, the keys that commands have deleted. Comparing the entries would not reveal
    /// the deletion of an absent key, or of a key that was created in between.
    deletions: Option<BTreeMap<Key, Deletion>>,
}

/// What a client's write does to one key; see [`Keyspace::install`].
pub(super) enum KeyWrite<'a> {
    /// Stores an entry, as [`Keyspace::put`] does.
    Put { stamp: &'a Stamp, content: &'a Content, value: RecordValue<'a>, created: bool },
    /// Removes the key. Its next entry will have a higher version than this.
    Delete { version: u64 },
    /// Deletes a key that is absent. The key does not change, but its fill lease (a client's right to store
    /// the value that it is fetching) is revoked, because the deletion shows that its value at the cache's
    /// origin has changed.
    DeleteAbsent,
}

/// How a key of a scratch map was deleted.
#[derive(Debug, Clone, Copy)]
pub(super) enum Deletion {
    /// Its last entry was removed at this version.
    Removed(u64),
    /// The key was absent each time that it was deleted.
    Absent,
}

/// The replicated state of a keyspace besides its entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct MapHeader {
    /// See [`TtlMap::cluster_version`](super::TtlMap::cluster_version).
    pub(crate) cluster_version: ClusterVersion,
    /// The largest leader time of all applied entries.
    pub(crate) time_ms: GroupTime,
    /// The leader's wall clock from the log entry that last moved group time, ms since 1970. Leaders keep
    /// its distance from group time constant unless their wall clock jumps, so Unix times convert to group
    /// time and back exactly.
    pub(crate) wall_ms: UnixTime,
    /// The group's version counter, which mutations increment.
    pub(crate) version: u64,
    /// The number of expired keys removed or overwritten since the group was created.
    pub(crate) expired_total: u64,
    /// The number of keys evicted since the group was created.
    pub(crate) evicted_total: u64,
    /// See [`TtlMap::expired_requests_until_ms`](super::TtlMap::expired_requests_until_ms).
    pub(crate) expired_requests_until_ms: ClusterTime,
    /// The epoch of `owned`, which increases whenever the group's slots change; 0 before the first
    /// assignment.
    pub(crate) epoch: u64,
    pub(crate) owned: SlotSet,
    pub(crate) namespaces: Arc<NamespaceTable>,
    /// See [`TtlMap::history_marks`](super::TtlMap::history_marks).
    pub(crate) history_marks: Arc<[HistoryMark]>,
}

impl MapHeader {
    pub(crate) fn owning(owned: SlotSet) -> Self {
        Self { owned, ..Self::default() }
    }

    /// Returns whether a key is stored in `Records`. Version 1 stored idempotency records among the keys.
    #[inline]
    pub(crate) fn stores_apart(&self, key: KeyRef<'_>) -> bool {
        key.is_record() && self.cluster_version != ClusterVersion::V1
    }

    /// Returns whether version 1 rules, and takes a key for an idempotency record. It also took the internal
    /// keys of the meta group for such records.
    #[inline]
    fn is_record_among_keys(&self, key: KeyRef<'_>) -> bool {
        key.namespace & IDEMPOTENCY_RECORDS != 0 && self.cluster_version == ClusterVersion::V1
    }
}

/// Entries that were detached from the map. Dropping this frees them.
#[derive(Debug)]
pub struct Dropped {
    tables: Vec<Arc<SlotTable>>,
    _values: Vec<DroppedValue>,
}

type DroppedValue = Box<dyn Debug + Send + Sync>;

impl Dropped {
    /// Returns whether whole slots were detached, and not only single values.
    pub fn has_slots(&self) -> bool {
        !self.tables.is_empty()
    }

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

    #[cfg(test)]
    pub(super) fn tables(&self) -> usize {
        self.tables.len()
    }
}

/// Totals that the map maintains for metrics, quotas and eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MapStats {
    /// The number of entries, including expired ones that are not removed yet.
    pub keys: u64,
    /// The bytes of all entries and idempotency records by the map's own accounting: the key, the value and
    /// the overhead of each, and the overhead of each table in use.
    pub bytes: u64,
    /// The number of entries in `keys` whose expiry time has passed.
    pub expired_pending: u64,
    /// The estimated part of `bytes` that expired entries use, assuming the average entry size.
    pub expired_pending_bytes: u64,
    /// The number of expired keys removed or overwritten since the group was created.
    pub expired_total: u64,
    /// The number of keys evicted since the group was created.
    pub evicted_total: u64,
}

impl Keyspace {
    pub(super) fn new(header: MapHeader, slots: Slots, records: Slots, expiry_index: ExpiryIndex) -> Self {
        Self { header, slots, expiry_index, records: Records::unindexed(records), ..Self::default() }
    }

    pub(super) fn header(&self) -> &MapHeader {
        &self.header
    }

    pub(super) fn slots(&self) -> &Slots {
        &self.slots
    }

    /// Returns the tables of the keys or of the idempotency records, and the keys' expiry index, for
    /// defragmentation.
    pub(super) fn block_owners(&mut self, has_records: bool) -> (&mut Slots, &mut ExpiryIndex) {
        (if has_records { self.records.tables_mut() } else { &mut self.slots }, &mut self.expiry_index)
    }

    pub(super) fn records(&self) -> &Records {
        &self.records
    }

    /// Returns the bytes of all entries and records.
    pub(super) fn bytes(&self) -> u64 {
        self.slots.bytes() + self.records.tables().bytes()
    }

    pub(super) fn expiry_index(&self) -> &ExpiryIndex {
        &self.expiry_index
    }

    pub(super) fn field_index(&self) -> &FieldIndex {
        &self.field_index
    }

    /// Builds the field index and the indexes of the records, in a keyspace that was just restored.
    pub(super) fn build_indexes(&mut self) {
        self.field_index = FieldIndex::of(&self.slots, &self.header.owned);
        self.records.index();
    }

    fn reindex_fields(&mut self, at: KeyLocation<'_>, before: Option<GroupTime>, after: Option<GroupTime>) {
        if before != after {
            self.field_index.change(at.key, self.header.owned.contains(at.slot), before, after);
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.header.epoch
    }

    pub(super) fn owned(&self) -> &SlotSet {
        &self.header.owned
    }

    pub(super) fn owns(&self, slot: Slot) -> bool {
        self.header.owned.contains(slot)
    }

    pub(super) fn time_ms(&self) -> GroupTime {
        self.header.time_ms
    }

    pub(super) fn wall_ms(&self) -> UnixTime {
        self.header.wall_ms
    }

    pub(super) fn version(&self) -> u64 {
        self.header.version
    }

    /// Returns the version counter as a position in the group's history. A change becomes visible at a
    /// revision, which is later than its version if a cross-group transaction has reserved that version in
    /// advance.
    pub(super) fn revision(&self) -> Revision {
        Revision(self.header.version)
    }

    pub(super) fn stats(&self) -> MapStats {
        let keys = self.slots.key_count();
        let expired_pending =
            (self.expiry_index.count_expired(self.time_ms()) + self.expiry_index.parked()) as u64;
        let share = u128::from(self.slots.bytes()) * u128::from(expired_pending) / u128::from(keys.max(1));
        MapStats {
            keys,
            bytes: self.bytes(),
            expired_pending,
            expired_pending_bytes: share as u64,
            expired_total: self.header.expired_total,
            evicted_total: self.header.evicted_total,
        }
    }

    /// Returns the current TTL policies.
    pub fn ttl_policies(&self) -> &TtlPolicies {
        &self.header.namespaces.ttl_policies
    }

    /// Returns the usage of all namespaces combined.
    pub fn total_usage(&self) -> Usage {
        self.slots.usage().all()
    }

    /// Returns the usage of all namespaces, except for the internal ones of the meta group.
    pub fn client_usage(&self) -> Usage {
        let usage = self.slots.usage();
        let internal = usage.iter_from(IDEMPOTENCY_RECORDS | FILL_LEASES);
        usage.all() - internal.map(|(_, usage)| usage).sum()
    }

    /// Iterates over the namespaces that have entries, including the internal ones.
    pub fn usage_by_namespace(&self) -> impl Iterator<Item = (NamespaceId, Usage)> {
        self.slots.usage().iter()
    }

    /// Returns the usage of a namespace.
    pub fn namespace_usage(&self, namespace: NamespaceId) -> Usage {
        self.slots.usage().of(namespace)
    }

    /// Raises `MapHeader::expired_requests_until_ms` to at least `until_ms`.
    pub(super) fn raise_expired_requests(&mut self, until_ms: ClusterTime) {
        self.header.expired_requests_until_ms = self.header.expired_requests_until_ms.max(until_ms);
    }

    /// Returns the group's remembered time. It includes the stated time of the idempotency record `at` as
    /// soon as that has expired, although the record is removed only later.
    pub(crate) fn expired_requests_until_ms(&self, at: KeyLocation<'_>) -> ClusterTime {
        let own = self.find(at).map(|found| stated_time_if_expired(&found, self.time_ms()));
        self.header.expired_requests_until_ms.max(own.unwrap_or_default())
    }

    /// Stores a new idempotency record, which is kept for `ttl_ms`.
    pub(crate) fn put_record(&mut self, at: KeyLocation<'_>, record: &Bytes, ttl_ms: u64) {
        let now_ms = self.time_ms();
        let stamp = Stamp {
            version: self.next_version(),
            expiry_time: Some(now_ms.plus_ms(ttl_ms).min(EXPIRY_TIME_MS_MAX)),
            created_ms: now_ms,
            modified_ms: now_ms,
            is_probable_lock: false,
        };
        self.put(at, &stamp, &Content::Octets, RecordValue::Borrowed(record), true);
    }

    /// Removes an idempotency record, and returns whether it was present. If it has expired, the group
    /// remembers its stated time. Nothing else raises the remembered time, except for arriving slots.
    fn remove_record(&mut self, at: KeyLocation<'_>) -> bool {
        let Some(stated_time) = self.records.remove(at, self.header.time_ms) else { return false };
        self.raise_expired_requests(stated_time);
        true
    }

    /// Removes up to `max` idempotency records that have expired.
    pub(super) fn remove_expired_records(&mut self, max: usize) {
        let mut user_key = Vec::new();
        for item in self.records.expired_items(self.time_ms(), max) {
            let found = self.records.record_of(item).expect("every item in an expiry index has a record");

            // The key is copied, because it borrows from the record that is about to be removed.
            user_key.clear();
            user_key.extend_from_slice(found.record.key.user_key);
            let key = KeyRef { namespace: found.record.key.namespace, user_key: &user_key };
            self.remove(KeyLocation { slot: item.slot(), hash: item.hash(), key });
        }
    }

    /// Returns the record of a key, even if it has expired.
    pub(super) fn find(&self, at: KeyLocation<'_>) -> Option<FoundRecord<'_>> {
        let tables = if self.header.stores_apart(at.key) { self.records.tables() } else { &self.slots };
        tables.get(at.slot, at.hash, at.key)
    }

    /// Returns the entry of a key, even if it has expired.
    pub(super) fn stored(&self, at: KeyLocation<'_>) -> Option<Entry> {
        self.find(at).map(|found| found.to_entry())
    }

    /// Returns whether a key is stored as a probable lock, even if it has expired.
    pub(super) fn is_probable_lock(&self, at: KeyLocation<'_>) -> bool {
        self.find(at).is_some_and(|found| found.record.stamp.is_probable_lock)
    }

    /// Returns the highest version that the absent key `at` may have had. The key may be expired but not yet
    /// removed.
    pub(super) fn tombstone_version(&self, at: KeyLocation<'_>) -> u64 {
        let expired = self.find(at).map(|found| found.record.stamp.version);
        self.slots.tombstone_version(at.slot).max(expired.unwrap_or(0))
    }

    /// Advances group time, which never goes back. A late entry from a deposed leader changes neither group
    /// time nor the wall clock.
    pub(super) fn advance(&mut self, time_ms: GroupTime, wall_ms: UnixTime) {
        let head = &mut self.header;
        if time_ms >= head.time_ms {
            head.time_ms = time_ms;
            head.wall_ms = wall_ms;
        }
    }

    pub(super) fn set_cluster_version(&mut self, version: ClusterVersion) {
        self.header.cluster_version = version;
    }

    fn count_expired(&mut self, at: KeyLocation<'_>) {
        self.header.expired_total += u64::from(!self.header.is_record_among_keys(at.key));
    }

    pub(super) fn next_version(&mut self) -> u64 {
        self.header.version += 1;
        self.header.version
    }

    pub(crate) fn raise_version(&mut self, version: u64) {
        self.header.version = self.header.version.max(version);
    }

    pub(crate) fn skip_to_version(&mut self, version: u64) {
        assert!(version >= self.header.version, "invariant 7: a version is never used twice");
        self.header.version = version;
    }

    pub(crate) fn set_history_marks(&mut self, marks: Arc<[HistoryMark]>) {
        self.header.history_marks = marks;
    }

    /// Replaces the namespace table, which includes the TTL policies. Existing keys keep their expiry times
    /// until they are next written.
    pub(crate) fn set_namespaces(&mut self, table: NamespaceTable) {
        self.header.namespaces = Arc::new(table);
    }

    /// Makes the group own exactly `slots`, and drops the entries of the `lost` slots (see
    /// [`Self::take_dropped`]).
    ///
    /// Keys may be written and removed in another group before a lost slot returns. The slot therefore gets
    /// a new tombstone version (see `record_tombstone`), which fails every condition that one of its keys
    /// has been absent since before the loss.
    pub(crate) fn assign(&mut self, epoch: u64, slots: &SlotSet, lost: &SlotSet) {
        if !lost.is_empty() {
            let version = self.next_version();
            for slot in lost.iter() {
                self.slots.record_tombstone(slot, version);
            }
            self.discard(lost);
        }
        self.header.epoch = epoch;
        self.header.owned = slots.clone();
        self.field_index.set_owned(slots);
    }

    /// Sets the slots that the group owns. Returns the new epoch.
    pub(super) fn set_owned(&mut self, slots: SlotSet) -> u64 {
        self.expiry_index.unpark();
        self.field_index.set_owned(&slots);
        let head = &mut self.header;
        head.owned = slots;
        head.epoch += 1;
        head.epoch
    }

    /// Makes a client's write visible, with all its side effects, such as revoking the key's fill lease.
    /// Both ordinary commands and the commits of cross-group transactions take effect here.
    #[inline(always)]
    pub(super) fn install(&mut self, at: KeyLocation<'_>, write: KeyWrite<'_>) {
        revoke_fill_lease(self, at);
        match write {
            KeyWrite::Put { stamp, content, value, created } => self.put(at, stamp, content, value, created),
            KeyWrite::Delete { version } => {
                self.remove(at);
                self.record_removal_as(at, version, RemovalCause::Delete);
            }
            KeyWrite::DeleteAbsent => {
                if let Some(deletions) = &mut self.deletions {
                    deletions.entry(at.key.to_key()).or_insert(Deletion::Absent);
                }
            }
        }
    }

    /// Makes a scratch keyspace remember its deletions for [`Self::deletion`].
    pub(super) fn track_deletions(&mut self) {
        self.deletions = Some(BTreeMap::new());
    }

    pub(super) fn deletion(&self, key: &Key) -> Option<Deletion> {
        self.deletions.as_ref()?.get(key).copied()
    }

    /// Stores an entry. `created` says that the key was absent for clients. If an old entry is replaced
    /// nevertheless, it had expired without being removed, so its expiry is recorded first.
    pub(super) fn put(
        &mut self,
        at: KeyLocation<'_>,
        stamp: &Stamp,
        content: &Content,
        value: RecordValue<'_>,
        created: bool,
    ) {
        self.dirty_keys.mark(at);
        if self.header.stores_apart(at.key) {
            self.remove_record(at);
            return self.records.insert(at, stamp, value, &mut self.scratch);
        }

        self.retire(at, Some(content));
        let old = store(&mut self.slots, &mut self.scratch, at, stamp, content, value);
        if old.is_some() && created {
            self.count_expired(at);
            self.record_removal_as(at, stamp.version.saturating_sub(1), RemovalCause::Expire);
        }
        self.record_key_change(at, stamp.version, ChangeKind::Put);
        self.expiry_index.change(at, old.and_then(|old| old.expiry_time), stamp.expiry_time);
        self.reindex_fields(at, old.and_then(|old| old.field_expiry_time), content.field_expiry_time());
    }

    /// Copies an entry to a scratch keyspace, with its version and times.
    pub(super) fn put_entry(&mut self, at: KeyLocation<'_>, entry: Entry, is_probable_lock: bool) {
        let Entry { value, content, version, expiry_time, created_ms, modified_ms, .. } = entry;
        let stamp = Stamp { version, expiry_time, created_ms, modified_ms, is_probable_lock };
        self.put(at, &stamp, &content, RecordValue::Owned(value), false);
    }

    /// Returns a key's collection if it is stored out of line. After modifying it, the caller must write or
    /// delete the key, because the record stores its length.
    pub(crate) fn large_collection(&mut self, at: KeyLocation<'_>) -> Option<&mut Collection> {
        match self.large_mut(at)? {
            LargeValue::Collection(collection) => Some(collection),
            LargeValue::Bytes(_) => None,
        }
    }

    /// Moves a key's string out of the map if it is stored out of line. The caller must then write the key.
    pub(crate) fn take_large_string(&mut self, at: KeyLocation<'_>) -> Option<Bytes> {
        // A lock keeps its value, by which the write recognises it and subtracts it from the usage.
        let is_lock = at.key.user_key.starts_with(LOCK_PREFIX) && self.find(at)?.is_lock();
        match self.large_mut(at)? {
            LargeValue::Bytes(bytes) if is_lock => Some(bytes.clone()),
            LargeValue::Bytes(bytes) => Some(std::mem::take(bytes)),
            LargeValue::Collection(_) => None,
        }
    }

    fn large_mut(&mut self, at: KeyLocation<'_>) -> Option<&mut LargeValue> {
        self.slots.table_mut(at.slot)?.leaf_mut(at.hash, at.key)?.large_mut(at.hash, at.key)
    }

    /// Removes an existing key and increments the version, so the key gets a higher version if it is
    /// recreated.
    pub(crate) fn delete(&mut self, at: KeyLocation<'_>) {
        let version = self.next_version();
        self.install(at, KeyWrite::Delete { version });
    }

    /// Deletes a key that is absent, expired or invalidated.
    pub(crate) fn delete_absent(&mut self, at: KeyLocation<'_>) {
        self.install(at, KeyWrite::DeleteAbsent);
    }

    /// Removes an unlocked key if it exists, and records the deletion.
    pub(super) fn remove_unlocked(&mut self, at: KeyLocation<'_>) {
        if self.remove(at) {
            self.record_removal(at, RemovalCause::Delete);
        }
    }

    /// Removes a key without recording it in the change feed. Returns whether it was present.
    pub(super) fn remove(&mut self, at: KeyLocation<'_>) -> bool {
        let KeyLocation { slot, hash, key } = at;
        self.dirty_keys.mark(at);
        if self.header.stores_apart(key) {
            return self.remove_record(at);
        }

        self.retire(at, None);
        let old = self.slots.remove(slot, hash, key);
        if let Some(expiry_time) = old.as_ref().and_then(|old| old.expiry_time) {
            self.expiry_index.remove(ExpiryItem::new(expiry_time, slot, hash));
        }
        self.reindex_fields(at, old.and_then(|old| old.field_expiry_time), None);
        old.is_some()
    }

    /// Removes a key as expired, without waiting for active expiry to take it from the expiry index.
    pub(super) fn expire(&mut self, at: KeyLocation<'_>) {
        self.remove(at);
        self.count_expired(at);
        self.record_removal(at, RemovalCause::Expire);
    }

    pub(super) fn evict(&mut self, at: KeyLocation<'_>) {
        self.remove(at);
        self.header.evicted_total += 1;
        self.record_removal(at, RemovalCause::Evict);
    }

    /// Records that keys were removed from `slot`, none of them newer than `version`. This *tombstone
    /// version* of a slot lets a condition check that an absent key has not been written and removed since
    /// it was read.
    pub(super) fn record_tombstone(&mut self, slot: Slot, version: u64) {
        self.slots.record_tombstone(slot, version);
    }

    /// Drops the keys of these slots, none of which is newer than `version`, but not their idempotency
    /// records. Their memory is kept for [`Self::take_dropped`].
    pub(super) fn flush_slots(&mut self, slots: &SlotSet, version: u64) {
        for slot in slots.iter() {
            self.slots.record_tombstone(slot, version);
        }
        self.discard_keys(slots);
    }

    /// Stores a string again that [`Self::flush_slots`] has just dropped. The key has not changed, so the
    /// change feed records nothing.
    pub(super) fn put_back(&mut self, at: KeyLocation<'_>, stamp: &Stamp, entry: Entry) {
        store(&mut self.slots, &mut self.scratch, at, stamp, &entry.content, RecordValue::Owned(entry.value));
        self.expiry_index.change(at, None, stamp.expiry_time);
    }

    /// Drops everything in slots that the group no longer stores, without recording tombstone versions. The
    /// memory is kept for [`Self::take_dropped`].
    pub(super) fn discard(&mut self, slots: &SlotSet) {
        self.discard_keys(slots);
        self.dropped.extend(self.records.take_slots(slots));
    }

    fn discard_keys(&mut self, slots: &SlotSet) {
        self.dirty_keys.mark_emptied(slots);
        let tables: Vec<(Slot, Arc<SlotTable>)> =
            slots.iter().filter_map(|slot| Some((slot, self.slots.take(slot)?))).collect();
        let expiring: u64 = tables.iter().map(|(_, table)| table.usage().all().expiring).sum();
        if self.slots.key_count() == 0 {
            self.expiry_index = Default::default();
        } else if expiring > 0 && expiring as usize > self.expiry_index.len() / EXPIRY_REBUILD_DIVISOR {
            self.expiry_index.retain(|item| !slots.contains(item.slot()));
        } else if expiring > 0 {
            let items = tables
                .iter()
                .flat_map(|(slot, table)| table.iter().filter_map(|found| found.expiry_item(*slot)));
            for item in items {
                self.expiry_index.remove(item);
            }
        }
        if tables.iter().any(|(_, table)| table.usage().has_field_expiry_times()) {
            self.field_index.discard(slots);
        }
        self.dropped.extend(tables.into_iter().map(|(_, table)| table));
    }

    /// Must be called before a key is removed, or overwritten with `replacement`.
    ///
    /// If the old value is slow to free, this keeps it for [`Self::take_dropped`].
    fn retire(&mut self, at: KeyLocation<'_>, replacement: Option<&Content>) {
        if self.header.is_record_among_keys(at.key) {
            self.raise_expired_requests(self.expired_requests_until_ms(at));
        }

        // Skip the lookup if the whole slot is too small to contain a large value, as it is for most writes.
        let table = self.slots.table(at.slot).filter(|table| table.bytes() > BACKGROUND_FREE_BYTES as u64);
        let found = table.and_then(|table| table.get(at.hash, at.key));
        let Some(found) = found.filter(|found| found.record.value_len > BACKGROUND_FREE_BYTES) else {
            return;
        };
        let is_freed = match (found.collection(), replacement) {
            (Some(old), Some(Content::Collection(new))) => !new.is_derived_from(&old),
            (Some(_), _) | (None, None) => true,
            // An overwritten string is not kept. It is a single allocation and quick to free, and a second
            // reference to it would prevent edits in place.
            (None, Some(_)) => false,
        };
        if is_freed {
            let entry = found.to_entry();
            self.free_later(entry);
        }
    }

    /// Keeps a value that is slow to free for [`Self::take_dropped`]. If too many are waiting, it is freed
    /// at once, which slows down their producer.
    pub(super) fn free_later(&mut self, value: impl Debug + Send + Sync + 'static) {
        if self.dropped_values.len() < BACKGROUND_FREES_MAX {
            self.dropped_values.push(Box::new(value));
        }
    }

    pub(super) fn take_dropped(&mut self) -> Option<Dropped> {
        let tables = std::mem::take(&mut self.dropped);
        let values = std::mem::take(&mut self.dropped_values);
        (!tables.is_empty() || !values.is_empty()).then_some(Dropped { tables, _values: values })
    }

    pub(super) fn into_dropped(self) -> Dropped {
        let tables = self.slots.into_tables().chain(self.records.into_tables());
        Dropped { tables: tables.collect(), _values: self.dropped_values }
    }

    /// Takes up to `max` expired items out of the expiry index. The caller must pass the key of each to
    /// [`Self::remove_expired`].
    pub(super) fn take_expired(&mut self, max: usize) -> Vec<ExpiryItem> {
        self.expiry_index.take_expired(self.header.time_ms, max)
    }

    /// Like [`Self::take_expired`], but only for the slots that the group owns. The items of the others are
    /// parked until the group's slots change.
    pub(super) fn take_owned_expired(&mut self, max: usize) -> Vec<ExpiryItem> {
        let MapHeader { time_ms, owned, .. } = &self.header;
        self.expiry_index.take_expired_or_park(*time_ms, max, |item| owned.contains(item.slot()))
    }

    /// Returns the earliest expiry time of a key that is not waiting for its slot's owner.
    pub(super) fn next_key_expiry_time(&self) -> Option<GroupTime> {
        let waits = |item: &ExpiryItem| {
            item.expiry_time_ms() <= self.time_ms() && !self.owns(item.slot()) && self.keeps_unowned_keys()
        };
        self.expiry_index.iter().find(|item| !waits(item)).map(ExpiryItem::expiry_time_ms)
    }

    /// Returns whether an expired key stays while the group does not own its slot.
    pub(super) fn keeps_unowned_keys(&self) -> bool {
        self.header.cluster_version.has(Gate::OWNER_EXPIRES_KEYS) && !mutant!(ExpireUnownedKeys)
    }

    pub(super) fn remove_expired(&mut self, at: KeyLocation<'_>) {
        self.dirty_keys.mark(at);
        self.retire(at, None);
        let old = self.slots.remove(at.slot, at.hash, at.key);
        self.reindex_fields(at, old.and_then(|old| old.field_expiry_time), None);
        self.count_expired(at);
        self.record_removal(at, RemovalCause::Expire);
    }

    /// Removes a locked key from the indexes, so that neither it nor its fields can expire.
    pub(super) fn suspend_expiry(&mut self, key: &Key) {
        if let Some(item) = self.expiry_item(key) {
            self.expiry_index.remove(item);
        }
        self.reindex_fields(KeyLocation::of(key), self.field_expiry_time(key), None);
    }

    /// Undoes [`Self::suspend_expiry`].
    pub(super) fn resume_expiry(&mut self, key: &Key) {
        if let Some(item) = self.expiry_item(key) {
            self.expiry_index.insert(item);
        }
        self.reindex_fields(KeyLocation::of(key), None, self.field_expiry_time(key));
    }

    fn field_expiry_time(&self, key: &Key) -> Option<GroupTime> {
        if !self.slots.usage().has_field_expiry_times() {
            return None;
        }
        self.find(KeyLocation::of(key))?.record.field_expiry_time
    }

    /// Returns a key's item in the expiry index. An idempotency record has none, and needs no protection
    /// either: it is locked only while it is absent or expired.
    fn expiry_item(&self, key: &Key) -> Option<ExpiryItem> {
        let at = KeyLocation::of(key);
        let expiry_time = self.slots.get(at.slot, at.hash, at.key)?.record.stamp.expiry_time?;
        Some(ExpiryItem::new(expiry_time, at.slot, at.hash))
    }

    pub(super) fn dirty_keys(&mut self) -> &mut DirtyKeys {
        &mut self.dirty_keys
    }

    pub(super) fn tracks_dirty_keys(&self) -> bool {
        self.dirty_keys.is_tracking()
    }

    pub(super) fn change_feed(&mut self) -> &mut ChangeFeed {
        &mut self.change_feed
    }

    pub(super) fn record_bulk_change(&mut self, kind: ChangeKind, version: u64) {
        self.record_change(kind, version);
    }

    fn record_change(&mut self, kind: ChangeKind, version: u64) {
        let revision = if mutant!(ReservedPosition) { Revision(version) } else { self.revision() };
        self.change_feed.record(ChangeRecord { kind, version, revision, time_ms: self.header.time_ms });
    }

    fn record_removal(&mut self, at: KeyLocation<'_>, cause: RemovalCause) {
        self.record_removal_as(at, self.version(), cause);
    }

    fn record_removal_as(&mut self, at: KeyLocation<'_>, version: u64, cause: RemovalCause) {
        if let Some(deletions) = &mut self.deletions {
            deletions.insert(at.key.to_key(), Deletion::Removed(version));
        }
        self.record_key_change(at, version, |key| ChangeKind::Removed(key, cause));
    }

    fn record_key_change(
        &mut self,
        at: KeyLocation<'_>,
        version: u64,
        make_kind: impl FnOnce(Key) -> ChangeKind,
    ) {
        if self.change_feed.is_enabled() && self.owns(at.slot) && !at.key.is_record() {
            let kind = make_kind(self.change_feed.copy_key(at));
            self.record_change(kind, version);
        }
    }
}

/// Stores many keys. If they arrive in the map's order, the tables of empty slots are built in bulk.
#[derive(Debug)]
pub(super) struct BulkLoad(Option<SlotsBuilder>);

impl BulkLoad {
    pub(super) fn new(locations: &[KeyLocation<'_>]) -> Self {
        let in_order = locations
            .is_sorted_by(|one, next| (one.slot, one.hash, one.key) < (next.slot, next.hash, next.key));
        Self(in_order.then(SlotsBuilder::default))
    }

    /// Does the same as [`Keyspace::put`] for the next key. Lookups may not find the entry until
    /// [`Self::finish`] is called.
    pub(super) fn put(
        &mut self,
        keyspace: &mut Keyspace,
        at: KeyLocation<'_>,
        stamp: &Stamp,
        entry: &Entry,
        created: bool,
    ) {
        let content = &entry.content;
        let value = RecordValue::Borrowed(&entry.value);
        let is_new_table = keyspace.slots.table(at.slot).is_none() && !keyspace.header.stores_apart(at.key);
        let Some(builder) = self.0.as_mut().filter(|_| is_new_table) else {
            return keyspace.put(at, stamp, content, value, created);
        };
        let value = value.of_content(content);
        keyspace.scratch.clear();
        put_head(&mut keyspace.scratch, stamp, at.key, content, value.len());
        builder.push(at.slot, at.hash, &Record::from_validated(&keyspace.scratch), value);
        keyspace.dirty_keys.mark(at);
        keyspace.record_key_change(at, stamp.version, ChangeKind::Put);
        keyspace.reindex_fields(at, None, content.field_expiry_time());
        if let Some(expiry_time) = stamp.expiry_time {
            keyspace.expiry_index.insert(ExpiryItem::new(expiry_time, at.slot, at.hash));
        }
    }

    pub(super) fn finish(self, keyspace: &mut Keyspace) {
        if let Some(builder) = self.0 {
            keyspace.slots.extend(builder.finish());
        }
    }
}

/// Stores an entry in its table. Returns a summary of the entry that it replaced, if any. `record` is a
/// scratch buffer.
pub(super) fn store(
    slots: &mut Slots,
    record: &mut Vec<u8>,
    at: KeyLocation<'_>,
    stamp: &Stamp,
    content: &Content,
    value: RecordValue<'_>,
) -> Option<EntrySummary> {
    let KeyLocation { slot, hash, key } = at;
    let value = value.of_content(content);
    record.clear();
    put_head(record, stamp, key, content, value.len());
    let bytes = usage::cost_of_parts(record.len(), value.len(), stamp.expiry_time.is_some())
        + usage::field_index_cost(key, content.field_expiry_time());
    if value.len() <= INLINE_VALUE_BYTES_MAX {
        value.put(record);
    }
    debug_assert_eq!(
        bytes,
        usage::entry_cost(&Record::from_validated(record)),
        "the computed cost must match the stored record"
    );
    let is_lock = stamp.is_probable_lock && Record::from_validated(record).is_lock(|| value.as_bytes());
    let draft = NewEntry {
        hash,
        key,
        expiry_time: stamp.expiry_time,
        is_probable_lock: stamp.is_probable_lock,
        is_lock,
        record,
        large: value.into_large(),
    };
    slots.put(slot, draft, bytes)
}
