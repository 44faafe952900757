//! Slot migration, as applied by the source and destination groups.
//!
//! Keys are copied while clients continue to write, and keys modified meanwhile are copied again. Ownership
//! then changes through a two-phase commit between the two groups, which locks slots instead of keys:
//!
//! | Step | Group | Command |
//! |---|---|---|
//! | 1 | destination | `copy-slots`, repeated: stages entries, which are still invisible |
//! | 2 | source | `release-slots`: stops serving the slots |
//! | 3 | destination | `acquire-slots`: applies the last changes, commits, and starts serving the slots |
//! | 4 | source | `finish`: drops the entries |
//!
//! A slot therefore never has two owners. If step 3 does not happen, the source queries the outcome
//! (`resolve`), which aborts the transaction, and serves the slots again.
//!
//! Keys keep their versions, and the destination's counter continues above the source's, so versions that
//! clients remember stay valid. Deadlines are converted to the destination's group time before they are sent.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BytesMut;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use quorate_base::key::Key;
use quorate_base::limits::{
    BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX, STAGED_SLOTS_TTL_MS, VALUE_BYTES_CEILING,
};
use quorate_base::slot::{SLOTS, Slot};
use quorate_base::{GroupId, mutant};

use super::builder::BulkLoad;
use super::frozen::FrozenMap;
use super::txn::PreparedTxn;
use super::{
    ChangeKind, Entry, ExpiryItem, FoundRecord, KeyLocation, Position, SlotSet, SlotTable, Stamp, TtlMap,
    entry, hash_of, put_entry, put_slot_set, slot_set,
};
use crate::command::{
    AcquireSlots, AssignSlots, CopySlots, DEADLINE_MS_MAX, Rejection, TxnId, put_txn_id, txn_id,
};

/// The estimated overhead of an entry in a command, excluding its key and value.
const ENTRY_EXTRA_BYTES: usize = 48;

/// A key that is copied to another group, or to and from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedKey {
    /// The key.
    pub key: Key,
    /// Its entry, or `None` if it was removed since it was copied. Times are in the destination's group time,
    /// or in Unix milliseconds in a backup.
    pub entry: Option<Entry>,
    /// Whether the entry is probably a client's distributed lock.
    pub is_lock: bool,
}

/// Slots that are being staged here while the source group still owns them.
#[derive(Debug, Clone)]
pub(super) struct IncomingSlots {
    id: TxnId,
    /// The group time at which the last keys arrived, ms.
    since_ms: u64,
    slots: SlotSet,
}

impl CopiedKey {
    /// Copies a record. The key and a small value are allocated from `buffer`.
    pub(crate) fn of(found: &FoundRecord<'_>, buffer: &mut BytesMut) -> Self {
        let (key, is_lock) = (found.record.key.to_key_in(buffer), found.record.stamp.is_lock);
        Self { key, entry: Some(found.to_entry_in(buffer)), is_lock }
    }

    /// Converts the key's times to a clock that is ahead by `by_ms`.
    pub fn shifted(mut self, by_ms: i64) -> Self {
        if let Some(entry) = &mut self.entry {
            let times =
                [&mut entry.created_ms, &mut entry.modified_ms].into_iter().chain(&mut entry.deadline);
            times.for_each(|time_ms| *time_ms = time_ms.saturating_add_signed(by_ms));
        }
        self
    }

    /// Returns about how many bytes the key takes in a command.
    pub fn bytes(&self) -> usize {
        let value = self.entry.as_ref().map_or(0, Entry::uncompressed_bytes);
        ENTRY_EXTRA_BYTES + self.key.as_bytes().len() + value
    }

    /// Returns whether the entry's content type and size are valid.
    pub(super) fn is_valid(&self) -> bool {
        self.entry.as_ref().is_none_or(|entry| {
            let len = entry.content.uncompressed_len(&entry.value);
            entry.content.check().is_ok()
                && len.is_ok_and(|len| len.max(entry.value.len()) <= VALUE_BYTES_CEILING)
        })
    }
}

/// Appends copied keys.
pub fn put_copied_keys(out: &mut Vec<u8>, keys: &[CopiedKey]) {
    put_varint(out, keys.len() as u64);
    keys.iter().for_each(|key| put_copied(out, key));
}

/// Reads what [`put_copied_keys`] wrote. The keys and their values share the input's buffer.
pub fn copied_keys(input: &mut Decoder) -> Result<Vec<CopiedKey>, DecodeError> {
    let count = input.count()?;
    let mut keys = Vec::with_capacity(count.min(BATCH_COMMANDS_MAX));
    for _ in 0..count {
        keys.push(copied(input)?);
    }
    Ok(keys)
}

/// Appends a copied key.
pub fn put_copied(out: &mut Vec<u8>, copied: &CopiedKey) {
    put_bytes(out, copied.key.as_bytes());
    out.push(u8::from(copied.is_lock));
    put_option(out, copied.entry.as_ref(), put_entry);
}

/// Reads a copied key.
pub(crate) fn copied(input: &mut Decoder) -> Result<CopiedKey, DecodeError> {
    let key = Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))?;
    Ok(CopiedKey { key, is_lock: input.bool()?, entry: input.option(entry)? })
}

/// Encodes the state of an incoming migration.
pub(super) fn put_incoming(out: &mut Vec<u8>, incoming: &IncomingSlots) {
    put_txn_id(out, incoming.id);
    put_u64(out, incoming.since_ms);
    put_slot_set(out, &incoming.slots);
}

/// Reads what [`put_incoming`] wrote.
pub(super) fn incoming(input: &mut Decoder) -> Result<IncomingSlots, DecodeError> {
    Ok(IncomingSlots { id: txn_id(input)?, since_ms: input.u64()?, slots: slot_set(input)? })
}

/// The source's side of a slot migration.
impl TtlMap {
    /// Copies the next keys of these slots, about `bytes` in total but at least one. Also returns the
    /// position to resume from, if there are more.
    pub fn copy_chunk(
        &self,
        slots: &SlotSet,
        from: Position,
        bytes: usize,
    ) -> (Vec<CopiedKey>, Option<Position>) {
        let (mut chunk, mut size, mut last) = (Vec::new(), 0, None);
        let mut buffer = BytesMut::with_capacity(bytes.min(2 * BATCH_BYTES_TARGET));
        let tables = (from.slot..SLOTS).filter(|slot| slots.contains(*slot));
        for (slot, table) in tables.filter_map(|slot| Some((slot, self.state.slots.table(slot)?))) {
            let hash = if slot == from.slot { from.hash } else { 0 };
            for found in table.iter_from(hash) {
                let position = Position { slot, hash: hash_of(found.record.key) };
                if size >= bytes && last != Some(position) {
                    return (chunk, Some(position));
                }
                let copied = CopiedKey::of(&found, &mut buffer);
                size += copied.bytes();
                last = Some(position);
                chunk.push(copied);
            }
        }
        (chunk, None)
    }

    /// Copies the current state of these keys.
    pub fn copy_keys(&self, keys: impl IntoIterator<Item = Key>) -> Vec<CopiedKey> {
        let copy = |key: Key| {
            let at = KeyLocation::of(&key);
            let found = self.state.slots.get(at.slot, at.hash, at.key);
            let is_lock = found.is_some_and(|found| found.record.stamp.is_lock);
            let entry = found.map(|found| found.to_entry());
            CopiedKey { key, entry, is_lock }
        };
        keys.into_iter().map(copy).collect()
    }

    /// Returns the tombstone version of each of these slots that has one: the highest version of a removed
    /// key.
    pub fn tombstone_versions(&self, slots: &SlotSet) -> Vec<(Slot, u64)> {
        self.state.slots.tombstone_versions().filter(|(slot, _)| slots.contains(*slot)).collect()
    }

    /// Returns a prefix of these slots whose entries total about `bytes`, and at least one slot.
    pub fn first_slots(&self, slots: &SlotSet, bytes: u64) -> SlotSet {
        let mut size = 0;
        let fits = |slot: &Slot| {
            let is_first = size == 0;
            size += 1 + self.state.slots.table(*slot).map_or(0, SlotTable::bytes);
            is_first || size <= bytes
        };
        slots.iter().take_while(fits).collect()
    }

    /// Returns the slots that this transaction has released, while it is undecided.
    pub fn released_slots(&self, id: TxnId) -> Option<SlotSet> {
        self.state.txns.as_ref()?.prepared.get(&id)?.slots.clone()
    }

    /// Stops serving those of the slots that have no locked key, until the migration is decided. Returns the
    /// new epoch.
    pub(crate) fn release_slots(
        &mut self,
        id: TxnId,
        coordinator: GroupId,
        slots: &SlotSet,
    ) -> Result<u64, Rejection> {
        if !slots.iter().all(|slot| self.state.header.owned.contains(slot)) {
            return Err(Rejection::NotOwner);
        }
        // A prepared transaction must be able to finish in this group, so its slots cannot leave yet.
        let slots = &slots.without(&self.locked_slots().collect());
        if slots.is_empty() {
            return Err(Rejection::Locked);
        }
        let since_ms = self.time_ms();
        if self.state.txns.as_ref().is_some_and(|txns| txns.prepared.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        let (keys, flushed, released) = (Vec::new(), BTreeSet::new(), Some(slots.clone()));
        self.txns_mut().lock(id, PreparedTxn { coordinator, since_ms, keys, flushed, slots: released });
        mutant!(ServeMigratedSlots => return Ok(self.state.header.epoch));
        let remaining = self.state.header.owned.without(slots);
        Ok(self.set_owned(remaining))
    }

    /// Drops the released slots if the migration committed, or serves them again if it aborted.
    pub(super) fn finish_release(&mut self, slots: &SlotSet, is_committed: bool) {
        if is_committed {
            self.discard(slots);
        } else {
            let again = self.state.header.owned.union(slots);
            self.set_owned(again);
        }
    }
}

/// The destination's side of a slot migration.
impl TtlMap {
    /// Stages keys of another group's slots. Starting a new copy drops whatever an earlier one left behind.
    pub(crate) fn copy_slots(&mut self, CopySlots { id, start, keys }: &CopySlots) -> Result<(), Rejection> {
        let slots = match start {
            Some(slots) => slots.clone(),
            None => self.staged_slots(*id)?,
        };
        let locations = locate_keys(&slots, keys)?;
        if start.is_some() {
            let released = self.state.txns.iter().flat_map(|txns| txns.released_slots());
            let own = released.fold(self.state.header.owned.clone(), |own, slots| own.union(slots));
            // The initial slot assignment has epoch 1. Taking slots first would advance the epoch and make
            // that assignment stale.
            let may_take = (1..AssignSlots::LAST).contains(&self.state.header.epoch);
            if !may_take || slots.without(&own) != slots {
                return Err(Rejection::Aborted);
            }
            self.drop_staged(None);
        }
        let since_ms = self.time_ms();
        self.txns_mut().incoming = Some(IncomingSlots { id: *id, since_ms, slots });
        self.stage_keys(keys, locations);
        Ok(())
    }

    /// Returns the slots staged for this transaction.
    fn staged_slots(&self, id: TxnId) -> Result<SlotSet, Rejection> {
        let incoming = self.state.txns.as_ref().and_then(|txns| txns.incoming.as_ref());
        let incoming = incoming.filter(|incoming| incoming.id == id).ok_or(Rejection::Aborted)?;
        Ok(incoming.slots.clone())
    }

    fn stage_keys(&mut self, keys: &[CopiedKey], locations: Vec<KeyLocation<'_>>) {
        let mut load = BulkLoad::new(&locations);
        keys.iter().zip(locations).for_each(|(copied, at)| self.stage_key(&mut load, at, copied));
        load.finish(self);
    }

    fn stage_key(&mut self, load: &mut BulkLoad, at: KeyLocation<'_>, copied: &CopiedKey) {
        let Some(entry) = &copied.entry else {
            self.remove(at);
            return;
        };
        let now_ms = self.time_ms();
        let modified_ms = entry.modified_ms.min(now_ms);
        let deadline = entry.deadline.map(|deadline| deadline.min(DEADLINE_MS_MAX));
        let restart =
            |deadline| if mutant!(MigrationResetsTtl) { now_ms + deadline - modified_ms } else { deadline };
        let (created_ms, is_lock) = (entry.created_ms.min(modified_ms), copied.is_lock && deadline.is_some());
        let version = if mutant!(VersionsGoBack) { self.next_version() } else { entry.version };
        self.state.header.version = self.state.header.version.max(version);
        let stamp = Stamp { version, deadline: deadline.map(restart), created_ms, modified_ms, is_lock };
        load.put(self, at, &stamp, entry, false);
    }

    /// Applies the final changes and takes ownership of the staged slots. Returns the new epoch.
    pub(crate) fn acquire_slots(&mut self, command: &AcquireSlots) -> Result<u64, Rejection> {
        let AcquireSlots { id, start_ms, from, slots, version, removed, keys } = command;
        // Fails if the source has already resolved the migration as aborted and may be serving the slots
        // again.
        self.check_can_commit(*id, *start_ms)?;
        let copied = self.staged_slots(*id)?;
        let locations = locate_keys(slots, keys)?;
        if !slots.without(&copied).is_empty() {
            return Err(Rejection::Aborted);
        }
        self.stage_keys(keys, locations);
        // Continue above the source's counter, so that the version of a migrated key never decreases.
        if !mutant!(VersionsGoBack) {
            self.state.header.version = self.state.header.version.max(*version);
        }
        let newest = self.next_version();
        for (slot, version) in removed.iter().filter(|(slot, _)| slots.contains(*slot)) {
            self.state.slots.record_tombstone(*slot, (*version).min(newest));
        }
        self.txns_mut().incoming = None;
        self.discard(&copied.without(slots));
        self.record_commit(*id, &[*from]);
        let all = self.state.header.owned.union(slots);
        self.record_bulk_change(ChangeKind::AcquiredSlots(*from), *version);
        Ok(self.set_owned(all))
    }

    /// Drops the keys staged for this transaction, or for any if `id` is `None`.
    pub(super) fn drop_staged(&mut self, id: Option<TxnId>) {
        let has = |incoming: &mut IncomingSlots| id.is_none_or(|id| incoming.id == id);
        let Some(txns) = &mut self.state.txns else { return };
        if let Some(incoming) = Arc::make_mut(txns).incoming.take_if(has) {
            self.discard(&incoming.slots);
        }
    }

    /// Returns the ID of an incoming migration that has stalled, if any.
    pub(super) fn abandoned_copy(&self) -> Option<TxnId> {
        let incoming = self.state.txns.as_ref()?.incoming.as_ref()?;
        (incoming.since_ms + STAGED_SLOTS_TTL_MS <= self.time_ms()).then_some(incoming.id)
    }
}

impl TtlMap {
    /// Returns whether slots are migrating to or from this group.
    pub fn is_migrating(&self) -> bool {
        self.state.txns.as_ref().is_some_and(|txns| txns.migrating_slots().next().is_some())
    }

    /// Sets the slots that the group owns. Returns the new epoch.
    fn set_owned(&mut self, slots: SlotSet) -> u64 {
        let head = &mut self.state.header;
        head.owned = slots;
        head.epoch += 1;
        head.epoch
    }

    /// Drops the entries of these slots without recording tombstone versions. [`TtlMap::take_dropped`] frees
    /// the memory later.
    pub(super) fn discard(&mut self, slots: &SlotSet) {
        self.mark_slots_emptied(slots);
        let tables: Vec<(Slot, Arc<SlotTable>)> =
            slots.iter().filter_map(|slot| Some((slot, self.state.slots.take(slot)?))).collect();
        let expiring: u64 = tables.iter().map(|(_, table)| table.usage().all().expiring).sum();
        if self.state.slots.items() == 0 {
            self.expiry_index = Default::default();
        } else if expiring > 0 && expiring as usize > self.expiry_index.len() / EXPIRY_REBUILD_DIVISOR {
            self.expiry_index.retain(|item| !slots.contains(item.slot()));
        } else if expiring > 0 {
            let items = tables
                .iter()
                .flat_map(|(slot, table)| table.iter().filter_map(|found| found.expiry_item(*slot)));
            items.for_each(|item: ExpiryItem| self.expiry_index.remove(item));
        }
        self.dropped.extend(tables.into_iter().map(|(_, table)| table));
    }
}

/// If at most 1/N of the expiry index is removed, items are removed individually instead of rebuilding the
/// index.
const EXPIRY_REBUILD_DIVISOR: usize = 16;

impl FrozenMap {
    /// Returns the slots that may have entries: the owned ones, and those migrating in or out.
    pub(crate) fn used_slots(&self) -> SlotSet {
        let migrating = self.txns.iter().flat_map(|txns| txns.migrating_slots());
        migrating.fold(self.header.owned.clone(), |all, slots| all.union(slots))
    }
}

impl super::GroupTxns {
    /// Returns the slot sets that are migrating in or out.
    pub(crate) fn migrating_slots(&self) -> impl Iterator<Item = &SlotSet> {
        self.released_slots().chain(self.incoming.as_ref().map(|incoming| &incoming.slots))
    }

    fn released_slots(&self) -> impl Iterator<Item = &SlotSet> {
        self.prepared.values().filter_map(|txn| txn.slots.as_ref())
    }
}

/// Returns the locations of the keys, or fails if one is invalid or outside these slots.
fn locate_keys<'a>(slots: &SlotSet, keys: &'a [CopiedKey]) -> Result<Vec<KeyLocation<'a>>, Rejection> {
    let locations: Vec<KeyLocation<'_>> = keys.iter().map(|copied| KeyLocation::of(&copied.key)).collect();
    let fits = locations.iter().all(|at| slots.contains(at.slot)) && keys.iter().all(CopiedKey::is_valid);
    if fits { Ok(locations) } else { Err(Rejection::WrongContent) }
}

pub(super) mod dirty_keys;
#[cfg(test)]
mod tests;
