//! Slots that go from one group to another, as these two groups see it.
//!
//! The keys are copied while clients go on to write them. What changes meanwhile is copied again. Then the slots
//! change hands in the logs of both groups. That is a transaction of the two (`held.rs`), whose keys are the
//! slots:
//!
//! | Step | Where | What is applied |
//! |---|---|---|
//! | 1 | the new owner | `copy-slots`, many times: entries that nobody sees yet |
//! | 2 | the old owner | `give-slots`: from now on nobody reads or writes these slots here |
//! | 3 | the new owner | `take-slots`: the last changes and the decision; it serves the slots from now on |
//! | 4 | the old owner | `finish`: the entries are dropped |
//!
//! So no slot ever has two owners. If step 3 does not come, the old owner asks for the decision (`resolve`), which
//! gives the transaction up, and serves the slots again.
//!
//! Keys keep their versions, and the new owner's counter goes on above that of the old one. So a version that a client
//! remembers stays valid. Deadlines are sent by the clock of the new owner.

use quorate_base::mutant;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BytesMut;

use super::builder::BulkLoad;
use super::frozen::Frozen;
use super::txn::PreparedTxn;
use super::{
    At, Due, Entry, FoundRecord, Position, SlotKeys, SlotSet, Stamp, TtlMap, WhatChanged, entry, hash_of,
    put_entry,
};
use super::{put_slot_set, slot_set};
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use crate::command::{
    AssignSlots, CopySlots, DEADLINE_MS_MAX, Rejection, TakeSlots, TxnId, put_txn_id, txn_id,
};
use quorate_base::key::Key;
use quorate_base::limits::{PACKED_BYTES_TARGET, PACKED_COMMANDS_MAX, SLOTS_COPY_KEPT_MS, VALUE_BYTES_CEILING};
use quorate_base::slot::{SLOTS, Slot};

/// About how many bytes an entry takes in a command beside its key and value.
const ENTRY_EXTRA_BYTES: usize = 48;

/// A key that is copied to another group, or to and from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedKey {
    /// The key.
    pub key: Key,
    /// Its entry, or `None` if it was removed since it was copied. All times are by the clock
    /// of the group that gets it, or in ms since 1970 in a backup.
    pub entry: Option<Entry>,
    /// Whether the entry is probably somebody's lock.
    pub is_lock: bool,
}

/// The slots whose keys come from another group, which still owns them.
#[derive(Debug, Clone)]
pub(super) struct ComingSlots {
    id: TxnId,
    /// The group time at which the last keys came, ms.
    since_ms: u64,
    slots: SlotSet,
}

impl CopiedKey {
    /// Returns a copy of what was found. The key and a small value go into `room`.
    pub(crate) fn of(found: &FoundRecord<'_>, room: &mut BytesMut) -> Self {
        let (key, is_lock) = (found.record.key.to_key_in(room), found.record.stamp.is_lock);
        Self { key, entry: Some(found.to_entry_in(room)), is_lock }
    }

    /// Returns the key by a clock that is ahead by `by_ms`.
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
        let value = self.entry.as_ref().map_or(0, Entry::plain_bytes);
        ENTRY_EXTRA_BYTES + self.key.as_bytes().len() + value
    }

    /// Returns whether a map can hold the entry.
    pub(super) fn fits(&self) -> bool {
        self.entry.as_ref().is_none_or(|entry| {
            let len = entry.content.plain_len(&entry.value);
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
    let mut keys = Vec::with_capacity(count.min(PACKED_COMMANDS_MAX));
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

/// Appends the slots whose keys are coming.
pub(super) fn put_coming(out: &mut Vec<u8>, coming: &ComingSlots) {
    put_txn_id(out, coming.id);
    put_u64(out, coming.since_ms);
    put_slot_set(out, &coming.slots);
}

/// Reads what [`put_coming`] wrote.
pub(super) fn coming(input: &mut Decoder) -> Result<ComingSlots, DecodeError> {
    Ok(ComingSlots { id: txn_id(input)?, since_ms: input.u64()?, slots: slot_set(input)? })
}

/// What the old owner does.
impl TtlMap {
    /// Returns the next keys of these slots that take `bytes` together, or one if it is larger. Also returns the
    /// position from which to continue, if there are more.
    pub fn copy_part(
        &self,
        slots: &SlotSet,
        from: Position,
        bytes: usize,
    ) -> (Vec<CopiedKey>, Option<Position>) {
        let (mut part, mut size, mut last) = (Vec::new(), 0, None);
        let mut room = BytesMut::with_capacity(bytes.min(2 * PACKED_BYTES_TARGET));
        let tables = (from.slot..SLOTS).filter(|slot| slots.contains(*slot));
        for (slot, table) in tables.filter_map(|slot| Some((slot, self.state.slots.table(slot)?))) {
            let hash = if slot == from.slot { from.hash } else { 0 };
            for found in table.iter_from(hash) {
                let position = Position { slot, hash: hash_of(found.record.key) };
                if size >= bytes && last != Some(position) {
                    return (part, Some(position));
                }
                let copied = CopiedKey::of(&found, &mut room);
                size += copied.bytes();
                last = Some(position);
                part.push(copied);
            }
        }
        (part, None)
    }

    /// Returns keys as they are now.
    pub fn copy_keys(&self, keys: impl IntoIterator<Item = Key>) -> Vec<CopiedKey> {
        let copy = |key: Key| {
            let at = At::of(&key);
            let found = self.state.slots.get(at.slot, at.hash, at.key);
            let is_lock = found.is_some_and(|found| found.record.stamp.is_lock);
            let entry = found.map(|found| found.to_entry());
            CopiedKey { key, entry, is_lock }
        };
        keys.into_iter().map(copy).collect()
    }

    /// Returns the slots among these from which keys were removed, each with the largest version among them.
    pub fn removed_from(&self, slots: &SlotSet) -> Vec<(Slot, u64)> {
        self.state.slots.all_removed().filter(|(slot, _)| slots.contains(*slot)).collect()
    }

    /// Returns the first of these slots whose entries take about `bytes` together, or one slot that takes more.
    pub fn first_slots(&self, slots: &SlotSet, bytes: u64) -> SlotSet {
        let mut size = 0;
        let fits = |slot: &Slot| {
            let is_first = size == 0;
            size += 1 + self.state.slots.table(*slot).map_or(0, SlotKeys::bytes);
            is_first || size <= bytes
        };
        slots.iter().take_while(fits).collect()
    }

    /// Returns the slots that this transaction gives to another group, while that is undecided.
    pub fn given_by(&self, id: TxnId) -> Option<SlotSet> {
        self.state.txns.as_ref()?.prepared.get(&id)?.slots.clone()
    }

    /// Stops to serve those of the slots in which no transaction holds a key, until it is decided whether another group
    /// takes them. Returns the new epoch.
    pub(crate) fn give_slots(
        &mut self,
        id: TxnId,
        decider: GroupId,
        slots: &SlotSet,
    ) -> Result<u64, Rejection> {
        if !slots.iter().all(|slot| self.state.head.owned.contains(slot)) {
            return Err(Rejection::NotOwner);
        }
        let slots = &slots.without(&self.held_slots().collect());
        if slots.is_empty() {
            return Err(Rejection::Held);
        }
        let since_ms = self.time_ms();
        if self.state.txns.as_ref().is_some_and(|txns| txns.prepared.contains_key(&id)) {
            return Err(Rejection::Aborted);
        }
        let (keys, flushed, slots_given) = (Vec::new(), BTreeSet::new(), Some(slots.clone()));
        self.txns_mut().hold(id, PreparedTxn { decider, since_ms, keys, flushed, slots: slots_given });
        mutant!(ServeGivenSlots => return Ok(self.state.head.epoch));
        let left = self.state.head.owned.without(slots);
        Ok(self.own(left))
    }

    /// Drops the slots that another group took, or serves them again.
    pub(super) fn end_giving(&mut self, slots: &SlotSet, are_taken: bool) {
        if are_taken {
            self.discard(slots);
        } else {
            let again = self.state.head.owned.with(slots);
            self.own(again);
        }
    }
}

/// What the new owner does.
impl TtlMap {
    /// Adds keys to a copy of another group's slots. If this begins the copy, what an earlier one left is dropped.
    pub(crate) fn copy_slots(&mut self, CopySlots { id, begins, keys }: &CopySlots) -> Result<(), Rejection> {
        let slots = match begins {
            Some(slots) => slots.clone(),
            None => self.coming_with(*id)?,
        };
        let places = places_in(&slots, keys)?;
        if begins.is_some() {
            let given = self.state.txns.iter().flat_map(|txns| txns.given_slots());
            let own = given.fold(self.state.head.owned.clone(), |own, slots| own.with(slots));
            // A group that has not got its first slots yet would never get them after this.
            let may_take = (1..AssignSlots::LAST).contains(&self.state.head.epoch);
            if !may_take || slots.without(&own) != slots {
                return Err(Rejection::Aborted);
            }
            self.drop_copy(None);
        }
        let since_ms = self.time_ms();
        self.txns_mut().coming = Some(ComingSlots { id: *id, since_ms, slots });
        self.keep_all(keys, places);
        Ok(())
    }

    /// Returns the slots of the copy with this number.
    fn coming_with(&self, id: TxnId) -> Result<SlotSet, Rejection> {
        let coming = self.state.txns.as_ref().and_then(|txns| txns.coming.as_ref());
        let coming = coming.filter(|coming| coming.id == id).ok_or(Rejection::Aborted)?;
        Ok(coming.slots.clone())
    }

    fn keep_all(&mut self, keys: &[CopiedKey], places: Vec<At<'_>>) {
        let mut load = BulkLoad::of(&places);
        keys.iter().zip(places).for_each(|(copied, at)| self.keep_copied(&mut load, at, copied));
        load.finish(self);
    }

    fn keep_copied(&mut self, load: &mut BulkLoad, at: At<'_>, copied: &CopiedKey) {
        let Some(entry) = &copied.entry else {
            self.remove(at);
            return;
        };
        let now_ms = self.time_ms();
        let modified_ms = entry.modified_ms.min(now_ms);
        let deadline = entry.deadline.map(|deadline| deadline.min(DEADLINE_MS_MAX));
        let anew =
            |deadline| if mutant!(BeginDeadlinesAnew) { now_ms + deadline - modified_ms } else { deadline };
        let (created_ms, is_lock) = (entry.created_ms.min(modified_ms), copied.is_lock && deadline.is_some());
        let version = if mutant!(VersionsGoBack) { self.next_version() } else { entry.version };
        self.state.head.version = self.state.head.version.max(version);
        let stamp = Stamp { version, deadline: deadline.map(anew), created_ms, modified_ms, is_lock };
        load.put(self, at, &stamp, entry, false);
    }

    /// Takes over the slots that were copied, with what has changed since. Returns the new epoch.
    pub(crate) fn take_slots(&mut self, taken: &TakeSlots) -> Result<u64, Rejection> {
        let TakeSlots { id, begun_ms, from, slots, version, removed, keys } = taken;
        self.may_decide(*id, *begun_ms)?;
        let copied = self.coming_with(*id)?;
        let places = places_in(slots, keys)?;
        if !slots.without(&copied).is_empty() {
            return Err(Rejection::Aborted);
        }
        self.keep_all(keys, places);
        if !mutant!(VersionsGoBack) {
            self.state.head.version = self.state.head.version.max(*version);
        }
        let newest = self.next_version();
        for (slot, version) in removed.iter().filter(|(slot, _)| slots.contains(*slot)) {
            self.state.slots.note_removed(*slot, (*version).min(newest));
        }
        self.txns_mut().coming = None;
        self.discard(&copied.without(slots));
        self.note_decision(*id, &[*from]);
        let all = self.state.head.owned.with(slots);
        self.note_many(WhatChanged::TookSlots(*from), *version);
        Ok(self.own(all))
    }

    /// Drops the copy with this number, or any copy.
    pub(super) fn drop_copy(&mut self, id: Option<TxnId>) {
        let has = |coming: &mut ComingSlots| id.is_none_or(|id| coming.id == id);
        let Some(txns) = &mut self.state.txns else { return };
        if let Some(coming) = Arc::make_mut(txns).coming.take_if(has) {
            self.discard(&coming.slots);
        }
    }

    /// Returns the copy that nobody has continued for a while, if there is one.
    pub(super) fn abandoned_copy(&self) -> Option<TxnId> {
        let coming = self.state.txns.as_ref()?.coming.as_ref()?;
        (coming.since_ms + SLOTS_COPY_KEPT_MS <= self.time_ms()).then_some(coming.id)
    }
}

impl TtlMap {
    /// Returns whether slots are on their way to this group or from it.
    pub fn moves_slots(&self) -> bool {
        self.state.txns.as_ref().is_some_and(|txns| txns.moving_slots().next().is_some())
    }

    /// Makes these slots those of the group. Returns the new epoch.
    fn own(&mut self, slots: SlotSet) -> u64 {
        let head = &mut self.state.head;
        head.owned = slots;
        head.epoch += 1;
        head.epoch
    }

    /// Drops the entries of these slots, as if they had never been here. Their memory is kept for
    /// [`TtlMap::take_dropped`].
    pub(super) fn discard(&mut self, slots: &SlotSet) {
        self.note_emptied(slots);
        let tables: Vec<(Slot, Arc<SlotKeys>)> =
            slots.iter().filter_map(|slot| Some((slot, self.state.slots.take(slot)?))).collect();
        let expiring: u64 = tables.iter().map(|(_, table)| table.tally().all().expiring).sum();
        if self.state.slots.items() == 0 {
            self.due = Default::default();
        } else if expiring > 0 && expiring as usize > self.due.len() / DUE_REMOVED_ONE_BY_ONE {
            self.due.retain(|due| !slots.contains(due.slot()));
        } else if expiring > 0 {
            let gone =
                tables.iter().flat_map(|(slot, table)| table.iter().filter_map(|found| found.due(*slot)));
            gone.for_each(|due: Due| self.due.remove(due));
        }
        self.dropped.extend(tables.into_iter().map(|(_, table)| table));
    }
}

/// If fewer than one in this many of all deadlines go, they are looked up one by one.
const DUE_REMOVED_ONE_BY_ONE: usize = 16;

impl Frozen {
    /// Returns the slots that may have entries: those of the group, and those on their way to it or from it.
    pub(crate) fn used_slots(&self) -> SlotSet {
        let moving = self.txns.iter().flat_map(|txns| txns.moving_slots());
        moving.fold(self.head.owned.clone(), |all, slots| all.with(slots))
    }
}

impl super::GroupTxns {
    /// Returns the sets of slots that are on their way to another group, or come from one.
    pub(crate) fn moving_slots(&self) -> impl Iterator<Item = &SlotSet> {
        self.given_slots().chain(self.coming.as_ref().map(|coming| &coming.slots))
    }

    fn given_slots(&self) -> impl Iterator<Item = &SlotSet> {
        self.prepared.values().filter_map(|txn| txn.slots.as_ref())
    }
}

/// Returns the places of keys, if a map can hold them all in these slots.
fn places_in<'a>(slots: &SlotSet, keys: &'a [CopiedKey]) -> Result<Vec<At<'a>>, Rejection> {
    let places: Vec<At<'_>> = keys.iter().map(|copied| At::of(&copied.key)).collect();
    let fits = places.iter().all(|at| slots.contains(at.slot)) && keys.iter().all(CopiedKey::fits);
    if fits { Ok(places) } else { Err(Rejection::WrongContent) }
}

pub(super) mod dirty_keys;
#[cfg(test)]
mod tests;
