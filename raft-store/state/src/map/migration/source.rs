//! The source's side of a slot migration: reading the keys, tracking those that change meanwhile, and
//! releasing the slots.

use std::collections::BTreeSet;

use bytes::BytesMut;
use quorate_primitives::key::Key;
use quorate_primitives::limits::{BATCH_BYTES_TARGET, DIRTY_KEYS_BYTES_MAX, DIRTY_KEYS_MAX};
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::version::Gate;
use quorate_primitives::{GroupId, mutant};

use crate::command::{Rejection, TxnId};
use crate::map::{CopiedKey, FoundRecord, KeyLocation, Keyspace, Position, SlotSet, SlotTable, Transactions};

/// A read-only view of the stored entries and idempotency records, including expired ones, for copying them
/// to another group.
#[derive(Debug, Clone, Copy)]
pub struct StoredEntries<'a>(&'a Keyspace);

impl<'a> StoredEntries<'a> {
    pub(crate) fn new(keyspace: &'a Keyspace) -> Self {
        Self(keyspace)
    }

    /// Iterates over the keys and the records of these slots, in the order of their positions.
    fn entries(&self, slots: &SlotSet, from: Position) -> impl Iterator<Item = (Position, FoundRecord<'a>)> {
        let slots = || (from.slot..SLOTS).filter(|slot| slots.contains(*slot));
        let mut keys = self.0.slots().entries(slots(), from).peekable();
        let mut records = self.0.records().tables().entries(slots(), from).peekable();

        std::iter::from_fn(move || match (keys.peek(), records.peek()) {
            (Some((key, _)), Some((record, _))) if record < key => records.next(),
            _ => keys.next().or_else(|| records.next()),
        })
    }

    /// Copies the next keys of these slots, about `bytes` in total but at least one. Also returns the
    /// position to resume from, if there are more.
    pub fn copy_chunk(
        &self,
        slots: &SlotSet,
        from: Position,
        bytes: usize,
    ) -> (Vec<CopiedKey>, Option<Position>) {
        let mut chunk = Vec::new();
        let mut size = 0;
        let mut last = None;
        let mut buffer = BytesMut::with_capacity(bytes.min(2 * BATCH_BYTES_TARGET));
        for (position, found) in self.entries(slots, from) {
            // Keys with the same hash have the same position, so a chunk cannot end between them.
            if size >= bytes && last != Some(position) {
                return (chunk, Some(position));
            }
            let copied = CopiedKey::of(&found, &mut buffer);
            size += copied.bytes();
            last = Some(position);
            chunk.push(copied);
        }
        (chunk, None)
    }

    /// Copies the current state of these keys.
    pub fn copy_keys(&self, keys: impl IntoIterator<Item = Key>) -> Vec<CopiedKey> {
        let copy = |key: Key| {
            let found = self.0.find(KeyLocation::of(&key));
            let is_probable_lock = found.is_some_and(|found| found.record.stamp.is_probable_lock);
            let entry = found.map(|found| found.to_entry());
            CopiedKey { key, entry, is_probable_lock }
        };
        keys.into_iter().map(copy).collect()
    }

    /// Returns the tombstone version of each of these slots that has one: the highest version of a removed
    /// key.
    pub fn tombstone_versions(&self, slots: &SlotSet) -> Vec<(Slot, u64)> {
        self.0.slots().tombstone_versions().filter(|(slot, _)| slots.contains(*slot)).collect()
    }

    /// Returns a prefix of these slots whose entries total about `bytes`, and at least one slot.
    pub fn first_slots(&self, slots: &SlotSet, bytes: u64) -> SlotSet {
        let mut size = 0;
        let fits = |slot: &Slot| {
            let is_first = size == 0;

            // Each slot adds at least 1, so that `size` is 0 only for the first, even if that is empty.
            let tables = [self.0.slots(), self.0.records().tables()].map(|tables| tables.table(*slot));
            size += 1 + tables.into_iter().flatten().map(SlotTable::bytes).sum::<u64>();
            is_first || size <= bytes
        };
        slots.iter().take_while(fits).collect()
    }
}

/// The keys of the migrating slots that have changed since the last call of `take`. The source must send
/// them again.
///
/// This is not replicated state. If the map is replaced, for example by a snapshot, the new map tracks
/// nothing.
#[derive(Debug, Default)]
pub struct DirtyKeys {
    /// The tracked slots, or `None` if tracking is off.
    slots: Option<SlotSet>,
    keys: BTreeSet<Key>,
    /// The total length of `keys`.
    key_bytes: usize,
    /// Whether an entire slot was emptied, or more keys changed than can be tracked.
    is_incomplete: bool,
}

impl DirtyKeys {
    /// Starts tracking these slots, or stops tracking if `slots` is `None`.
    pub fn track(&mut self, slots: Option<SlotSet>) {
        *self = Self { slots, ..Self::default() };
    }

    pub(crate) fn is_tracking(&self) -> bool {
        self.slots.is_some()
    }

    /// Returns the keys changed since the last call, or `None` if tracking is off or incomplete.
    pub fn take(&mut self) -> Option<BTreeSet<Key>> {
        self.key_bytes = 0;
        (self.slots.is_some() && !self.is_incomplete).then(|| std::mem::take(&mut self.keys))
    }

    pub(crate) fn mark(&mut self, at: KeyLocation<'_>) {
        if self.slots.as_ref().is_some_and(|tracked| tracked.contains(at.slot))
            && !self.is_incomplete
            && self.keys.insert(at.key.to_key())
        {
            self.key_bytes += at.key.user_key.len();
            self.is_incomplete = self.keys.len() > DIRTY_KEYS_MAX || self.key_bytes > DIRTY_KEYS_BYTES_MAX;
        }
    }

    pub(crate) fn mark_emptied(&mut self, slots: &SlotSet) {
        if let Some(tracked) = &self.slots {
            self.is_incomplete |= slots.iter().any(|slot| tracked.contains(slot));
        }
    }
}

/// Stops serving the given slots, except those with a locked key, until the migration is decided.
/// `coordinator` is the destination group, which decides it. Returns the new epoch, which increases
/// whenever the group's slots change.
pub(crate) fn release_slots(
    id: TxnId,
    coordinator: GroupId,
    slots: &SlotSet,
    keyspace: &mut Keyspace,
    txns: &mut Transactions,
) -> Result<u64, Rejection> {
    if !slots.iter().all(|slot| keyspace.owns(slot)) {
        return Err(Rejection::NotOwner);
    }
    // A prepared transaction must be able to finish in this group, so its slots cannot leave yet.
    let slots = &slots.without(&txns.locked_slots().collect());
    if slots.is_empty() {
        return Err(Rejection::Locked);
    }
    txns.prepare_release(id, coordinator, slots.clone(), keyspace.time_ms())?;

    // An expiry takes no version. With this one, a watch that has read the source up to the release has seen
    // every expiry in these slots, before it continues at the destination.
    if keyspace.header().cluster_version.has(Gate::OWNER_EXPIRES_KEYS) {
        keyspace.next_version();
    }

    // A seeded bug, which is active only in tests that must detect it.
    mutant!(ServeMigratedSlots => return Ok(keyspace.epoch()));
    let remaining = keyspace.owned().without(slots);
    Ok(keyspace.set_owned(remaining))
}

/// Drops the released slots if the migration committed, or serves them again if it aborted.
pub(crate) fn finish_release(slots: &SlotSet, is_committed: bool, keyspace: &mut Keyspace) {
    if is_committed {
        keyspace.discard(slots);
    } else {
        let again = keyspace.owned().union(slots);
        keyspace.set_owned(again);
    }
}
