//! Slot migration, as applied by the source and destination groups. This file has the destination's side,
//! and `source.rs` has the source's.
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
//! A slot therefore never has two owners. If step 3 does not happen, the source queries the destination for
//! the outcome (`resolve`). That query aborts the migration, and the source serves the slots again.
//!
//! Keys keep their versions, and the destination's counter continues above the source's, so versions that
//! clients remember stay valid. Each group has its own time, so expiry times are converted to the
//! destination's before they are sent. A group's *epoch* increases whenever its slots change.

use std::sync::Arc;

use bytes::BytesMut;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_option, put_u64, put_varint};
use quorate_primitives::key::Key;
use quorate_primitives::limits::{
    BATCH_COMMANDS_MAX, EXPIRY_TIME_MS_MAX, STAGED_SLOTS_TTL_MS, VALUE_BYTES_CEILING,
};
use quorate_primitives::mutant;
use quorate_primitives::time::GroupTime;

use super::keyspace::BulkLoad;
use super::{
    ChangeKind, Entry, FoundRecord, KeyLocation, Keyspace, Revision, SlotSet, Stamp, Transactions, entry,
    put_entry, put_slot_set, slot_set,
};
use crate::command::{AcquireSlots, AssignSlots, Content, CopySlots, Rejection, TxnId, put_txn_id, txn_id};

/// The estimated overhead of an entry in a command, excluding its key and value.
const ENTRY_EXTRA_BYTES: usize = 48;

/// A key that is copied to another group, or to and from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedKey {
    /// The key that is copied.
    pub key: Key,
    /// The key's entry, or `None` if the key was removed since it was copied. Times are in the destination's
    /// group time, or in Unix milliseconds in a backup.
    pub entry: Option<Entry>,
    /// Whether the entry is probably a client's distributed lock.
    pub is_probable_lock: bool,
}

/// Slots that are being staged here while the source group still owns them.
#[derive(Debug)]
struct IncomingSlots {
    id: TxnId,
    /// The group time at which the last keys arrived, ms.
    since_ms: GroupTime,
    slots: SlotSet,
}

impl CopiedKey {
    /// Copies a record. The key and a small value are allocated from `buffer`.
    pub(crate) fn of(found: &FoundRecord<'_>, buffer: &mut BytesMut) -> Self {
        let key = found.record.key.to_key_in(found.record.key.slot(), buffer);
        let is_probable_lock = found.record.stamp.is_probable_lock;
        Self { key, entry: Some(found.to_entry_in(buffer)), is_probable_lock }
    }

    /// Converts the key's times to a clock that is ahead by `by_ms`.
    pub fn shifted(mut self, by_ms: i64) -> Self {
        if let Some(entry) = &mut self.entry {
            let times =
                [&mut entry.created_ms, &mut entry.modified_ms].into_iter().chain(&mut entry.expiry_time);
            for time_ms in times {
                *time_ms = time_ms.shifted(by_ms);
            }
            entry.content.shift_field_expiry_times(by_ms);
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
                && (matches!(entry.content, Content::Collection(_))
                    || len.is_ok_and(|len| len.max(entry.value.len()) <= VALUE_BYTES_CEILING))
        })
    }
}

/// Appends copied keys.
pub fn put_copied_keys(out: &mut Vec<u8>, keys: &[CopiedKey]) {
    put_varint(out, keys.len() as u64);
    for key in keys {
        put_copied(out, key);
    }
}

/// Reads what [`put_copied_keys`] wrote. The keys and their values share the input's buffer.
///
/// # Errors
///
/// If the input is truncated, or contains an invalid key or entry.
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
    out.push(u8::from(copied.is_probable_lock));
    put_option(out, copied.entry.as_ref(), put_entry);
}

pub(crate) fn copied(input: &mut Decoder) -> Result<CopiedKey, DecodeError> {
    let key = Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))?;
    Ok(CopiedKey { key, is_probable_lock: input.bool()?, entry: input.option(entry)? })
}

/// The destination's side of a slot migration.
#[derive(Debug, Clone, Default)]
pub(crate) struct IncomingMigration(Option<Arc<IncomingSlots>>);

impl IncomingMigration {
    /// Stages keys of another group's slots. Starting a new copy drops whatever an earlier one left behind.
    pub(crate) fn copy_slots(
        &mut self,
        CopySlots { id, start, keys }: &CopySlots,
        keyspace: &mut Keyspace,
        txns: &Transactions,
    ) -> Result<(), Rejection> {
        let slots = match start {
            Some(slots) => slots.clone(),
            None => self.staged_slots(*id)?,
        };
        let locations = locate_keys(&slots, keys)?;
        if start.is_some() {
            let own = txns.outgoing_slots().fold(keyspace.owned().clone(), |own, slots| own.union(slots));
            // A group must not take slots before its initial slot assignment, which has epoch 1. Taking them
            // would advance the epoch, and the assignment would then be ignored as stale. The epoch `LAST`
            // marks a group that is being removed, which must not take slots either.
            let may_take = (1..AssignSlots::LAST).contains(&keyspace.epoch());
            if !may_take || slots.without(&own) != slots {
                return Err(Rejection::Aborted);
            }
            self.drop_staged(None, keyspace);
        }
        let since_ms = keyspace.time_ms();
        self.0 = Some(Arc::new(IncomingSlots { id: *id, since_ms, slots }));
        stage_keys(keyspace, keys, locations);
        Ok(())
    }

    /// Applies the final changes and takes ownership of the staged slots. Returns the new epoch.
    pub(crate) fn acquire_slots(
        &mut self,
        command: &AcquireSlots,
        keyspace: &mut Keyspace,
        txns: &mut Transactions,
    ) -> Result<u64, Rejection> {
        let AcquireSlots { id, start_ms, from, slots, version, namespace_epoch, removed, keys, .. } = command;
        // Fails if the source has already resolved the migration as aborted and may be serving the slots
        // again.
        txns.check_can_commit(*id, *start_ms, keyspace.time_ms())?;
        let copied = self.staged_slots(*id)?;
        let locations = locate_keys(slots, keys)?;
        // All slots must have been copied. Both groups must also have applied the same changes to namespaces
        // (the same namespace epoch), or the slots could return to older namespace settings, or miss the
        // deletion of a namespace.
        if !slots.without(&copied).is_empty()
            || *namespace_epoch != keyspace.header().namespaces.epochs.latest()
        {
            return Err(Rejection::Aborted);
        }

        stage_keys(keyspace, keys, locations);
        keyspace.raise_expired_requests(command.expired_requests_until_ms);

        // Continue above the source's counter, so that the version of a migrated key never decreases.
        let version_floor = *version;
        mutant!(VersionsGoBack => let version_floor = 0);
        keyspace.raise_version(version_floor);
        let newest = keyspace.next_version();

        // Each slot keeps the highest version of its removed keys, with which conditions check that a key
        // has stayed absent.
        for (slot, version) in removed.iter().filter(|(slot, _)| slots.contains(*slot)) {
            keyspace.record_tombstone(*slot, (*version).min(newest));
        }

        self.0 = None;
        keyspace.discard(&copied.without(slots));
        txns.record_acquisition(*id, *from, keyspace);
        let all = keyspace.owned().union(slots);
        keyspace
            .record_bulk_change(ChangeKind::AcquiredSlots(*from, Revision(*version), slots.clone()), newest);
        Ok(keyspace.set_owned(all))
    }

    /// Drops the keys staged for migration `id`, or for any migration if `id` is `None`.
    pub(super) fn drop_staged(&mut self, id: Option<TxnId>, keyspace: &mut Keyspace) {
        if let Some(incoming) = self.0.take_if(|incoming| id.is_none_or(|id| incoming.id == id)) {
            keyspace.discard(&incoming.slots);
        }
    }

    pub(super) fn slots(&self) -> Option<&SlotSet> {
        self.0.as_ref().map(|incoming| &incoming.slots)
    }

    pub(super) fn id(&self) -> Option<TxnId> {
        self.0.as_ref().map(|incoming| incoming.id)
    }

    fn staged_slots(&self, id: TxnId) -> Result<SlotSet, Rejection> {
        let incoming = self.0.as_ref().filter(|incoming| incoming.id == id).ok_or(Rejection::Aborted)?;
        Ok(incoming.slots.clone())
    }

    /// Returns the ID of the migration if it has stalled.
    pub(super) fn abandoned(&self, now_ms: GroupTime) -> Option<TxnId> {
        let incoming = self.0.as_ref()?;
        (incoming.since_ms.plus_ms(STAGED_SLOTS_TTL_MS) <= now_ms).then_some(incoming.id)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_option(out, self.0.as_deref(), |out, incoming| {
            put_txn_id(out, incoming.id);
            put_u64(out, incoming.since_ms.as_ms());
            put_slot_set(out, &incoming.slots);
        });
    }

    pub(crate) fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let incoming = input.option(|input| {
            Ok(IncomingSlots {
                id: txn_id(input)?,
                since_ms: GroupTime::from_ms(input.u64()?),
                slots: slot_set(input)?,
            })
        })?;
        Ok(Self(incoming.map(Arc::new)))
    }
}

fn stage_keys(keyspace: &mut Keyspace, keys: &[CopiedKey], locations: Vec<KeyLocation<'_>>) {
    let mut load = BulkLoad::new(&locations);
    for (copied, at) in keys.iter().zip(locations) {
        stage_key(keyspace, &mut load, at, copied);
    }
    load.finish(keyspace);
}

fn stage_key(keyspace: &mut Keyspace, load: &mut BulkLoad, at: KeyLocation<'_>, copied: &CopiedKey) {
    let Some(entry) = &copied.entry else {
        keyspace.remove(at);
        return;
    };
    let now_ms = keyspace.time_ms();
    let modified_ms = entry.modified_ms.min(now_ms);
    let expiry_time = entry.expiry_time.map(|expiry_time| expiry_time.min(EXPIRY_TIME_MS_MAX));
    // `restart` returns the expiry time unchanged. It restarts the TTL only as a seeded bug (a mutant), which
    // the tests must detect.
    let restart = |expiry_time: GroupTime| {
        if mutant!(MigrationResetsTtl) {
            now_ms.shifted(expiry_time.ms_ahead_of(modified_ms))
        } else {
            expiry_time
        }
    };
    let created_ms = entry.created_ms.min(modified_ms);
    let is_probable_lock = copied.is_probable_lock && expiry_time.is_some();
    let version = if mutant!(VersionsGoBack) { keyspace.next_version() } else { entry.version };
    keyspace.raise_version(version);
    let stamp =
        Stamp { version, expiry_time: expiry_time.map(restart), created_ms, modified_ms, is_probable_lock };
    load.put(keyspace, at, &stamp, entry, false);
}

/// Returns the locations of the keys, or fails if one is invalid or outside these slots.
fn locate_keys<'a>(slots: &SlotSet, keys: &'a [CopiedKey]) -> Result<Vec<KeyLocation<'a>>, Rejection> {
    let locations: Vec<KeyLocation<'_>> = keys.iter().map(|copied| KeyLocation::of(&copied.key)).collect();
    let fits = locations.iter().all(|at| slots.contains(at.slot)) && keys.iter().all(CopiedKey::is_valid);
    if fits { Ok(locations) } else { Err(Rejection::WrongContent) }
}

pub(super) mod source;
#[cfg(test)]
mod tests;
