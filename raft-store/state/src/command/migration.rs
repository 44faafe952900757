//! The commands of slot migration, which moves slots from a source group to a destination group.
//!
//! First, `copy-slots` *stages* the keys in the destination, which stores them without serving them. Then
//! `release-slots` makes the source stop serving the slots, and `acquire-slots` makes the destination their
//! owner. Those two commands work like the prepare and the commit of a cross-group transaction, so a
//! migration has a transaction ID.
//!
//! Two more commands need no source group: `assign` sets the owned slots, and `import` stores keys from a
//! backup or another store.
//!
//! Unlike a staged key, a *staged value* is a large value that has arrived in chunks, in earlier log
//! entries. An entry in `keys` may name one by its ID. `with_staged` then substitutes the value, and
//! applies the resulting command.

use quorate_primitives::codec::{DecodeError, Decoder, put_value};
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::{ClusterTime, GroupTime};
use quorate_primitives::{GroupId, mutant};
use serde::{Deserialize, Serialize};

use super::{CommandCodec, Growth, Rejection, ReplicatedCommand, Reply, TxnId};
use crate::map::{CopiedKey, SlotSet, TtlMap, copied_keys, put_copied_keys, release_slots};

/// Stage keys of slots that the source group still owns. They are invisible until [`AcquireSlots`]. The
/// command is rejected with [`Rejection::Aborted`] if another copy has started since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySlots {
    /// The ID of the transaction that will transfer the slots.
    pub id: TxnId,
    /// The migrating slots, if this is the first chunk of the copy.
    pub start: Option<SlotSet>,
    /// The keys to stage, with their entries. A key that was staged before is replaced.
    pub keys: Vec<CopiedKey>,
}

impl ReplicatedCommand for CopySlots {
    const TAG: u8 = 30;
    const NAME: &str = "copy-slots";
    const KEYED: bool = false;

    fn growth(&self) -> Growth {
        if self.keys.is_empty() { Growth::None } else { Growth::Data }
    }

    fn bytes(&self) -> usize {
        self.keys.iter().map(CopiedKey::bytes).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if TtlMap::names_staged(&self.keys) {
            return map.with_staged(&self.keys, |map, keys| Self { keys, ..self.clone() }.apply(map));
        }
        map.incoming.copy_slots(self, &mut map.keyspace, &map.txns).map(|()| Reply::Done)
    }
}

impl CommandCodec for CopySlots {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.id, &self.start));
        put_copied_keys(out, &self.keys);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, start) = input.value()?;
        Ok(Self { id, start, keys: copied_keys(input)? })
    }
}

/// Stop serving slots until the migration is decided. The reply is [`Reply::Reassigned`]. Slots with a locked
/// key are excluded; if none remain, the command is rejected with [`Rejection::Locked`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseSlots {
    /// The transaction ID.
    pub id: TxnId,
    /// The destination group, which decides the transaction.
    pub coordinator: GroupId,
    /// The hash slots to stop serving. The group must own them all.
    pub slots: SlotSet,
}

impl ReplicatedCommand for ReleaseSlots {
    const TAG: u8 = 31;
    const NAME: &str = "release-slots";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        mutant!(MigrationDropsResults => map.sessions = Default::default());
        release_slots(self.id, self.coordinator, &self.slots, &mut map.keyspace, &mut map.txns)
            .map(Reply::Reassigned)
    }
}

/// Take ownership of the staged slots, which commits the migration. The reply is [`Reply::Reassigned`]. A
/// rejection leaves the migration undecided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquireSlots {
    /// The transaction ID.
    pub id: TxnId,
    /// This group's time, read before the source stopped serving the slots; see
    /// [`Prepare::start_ms`](super::Prepare::start_ms).
    pub start_ms: GroupTime,
    /// The source group, from which the slots migrate.
    pub from: GroupId,
    /// The slots that the source released. Other staged slots are dropped.
    pub slots: SlotSet,
    /// The source group's version. All later changes in the destination group get higher versions.
    pub version: u64,
    /// The source group's namespace epoch, which numbers the changes to namespaces. The command is rejected
    /// with [`Rejection::Aborted`] if this group's epoch differs, because the slots would return to older
    /// namespace settings, or miss the deletion of a namespace.
    pub namespace_epoch: u64,
    /// The source group's [`TtlMap::expired_requests_until_ms`]. Without it, this group would execute a late
    /// copy of a request whose idempotency record has expired in the source.
    pub expired_requests_until_ms: ClusterTime,
    /// The tombstone versions: for each slot with removed keys, the highest version among them.
    pub removed: Vec<(Slot, u64)>,
    /// The keys that have changed since they were copied.
    pub keys: Vec<CopiedKey>,
}

impl ReplicatedCommand for AcquireSlots {
    const TAG: u8 = 32;
    const NAME: &str = "acquire-slots";
    const KEYED: bool = false;

    fn growth(&self) -> Growth {
        if self.keys.is_empty() { Growth::None } else { Growth::Data }
    }

    fn bytes(&self) -> usize {
        self.keys.iter().map(CopiedKey::bytes).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if TtlMap::names_staged(&self.keys) {
            return map.with_staged(&self.keys, |map, keys| Self { keys, ..self.clone() }.apply(map));
        }
        map.incoming.acquire_slots(self, &mut map.keyspace, &mut map.txns).map(Reply::Reassigned)
    }
}

impl CommandCodec for AcquireSlots {
    fn put(&self, out: &mut Vec<u8>) {
        put_value(out, &(self.id, self.start_ms, self.from, &self.slots, self.version, &self.removed));
        put_value(out, &(self.namespace_epoch, self.expired_requests_until_ms));
        put_copied_keys(out, &self.keys);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, start_ms, from, slots, version) = input.value()?;
        let removed: Vec<(Slot, u64)> = input.value()?;
        if removed.iter().any(|&(slot, _)| slot >= SLOTS) {
            return Err(DecodeError::Invalid("slot"));
        }
        let (namespace_epoch, expired_requests_until_ms) = input.value()?;
        let keys = copied_keys(input)?;
        Ok(Self {
            id,
            start_ms,
            from,
            slots,
            version,
            namespace_epoch,
            expired_requests_until_ms,
            removed,
            keys,
        })
    }
}

/// Make the group own exactly these slots, if `epoch` is newer than that of the last assignment.
///
/// Used for a group's initial slots, for its removal, and for recovery after a majority of the nodes was
/// lost. Otherwise slots move by slot migration ([`ReleaseSlots`]). The entries of unassigned slots are
/// dropped. A stale assignment is a no-op, so the command is safe to retry. It is rejected with
/// [`Rejection::Locked`] while a transaction has locked a key in a slot to be dropped, or while a slot
/// migration involves the group. An assignment with the final epoch is also rejected if it would drop any
/// slot, or while the group has a prepared transaction or a commit record that other groups may query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignSlots {
    /// The epoch of the assignment: 1 for the first one, or [`AssignSlots::LAST`]. A new map has epoch 0,
    /// and each change of its slots increases the epoch.
    pub epoch: u64,
    /// The slots that the group owns from now on.
    pub slots: SlotSet,
}

impl AssignSlots {
    /// The final epoch, of a group that is being removed. Such a group never gets slots again.
    pub const LAST: u64 = u64::MAX;
}

impl ReplicatedCommand for AssignSlots {
    const TAG: u8 = 7;
    const NAME: &str = "assign";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let (epoch, owned) = map.owned();
        if self.epoch > epoch {
            let lost: SlotSet = owned.iter().filter(|&slot| !self.slots.contains(slot)).collect();
            let is_needed = self.epoch == Self::LAST && (map.txns.is_needed_by_others() || !lost.is_empty());
            if map.txns.has_locks_in_any(&lost) || map.is_migrating() || is_needed {
                return Err(Rejection::Locked);
            }
            map.keyspace.assign(self.epoch, &self.slots, &lost);
        }
        Ok(Reply::Done)
    }
}

/// Import entries. The reply is [`Reply::Imported`]. All times are Unix milliseconds, converted to group time
/// using the wall clock in the log. Expired entries are not stored.
///
/// Each entry gets a new version, higher than its original one, so a client that remembers a version from
/// before the backup sees that the key has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// Whether existing keys are overwritten.
    pub replaces: bool,
    /// The keys to import. When overwriting, a key without an entry is deleted.
    pub keys: Vec<CopiedKey>,
}

impl ReplicatedCommand for Import {
    const TAG: u8 = 38;
    const NAME: &str = "import";
    const KEYED: bool = false;

    fn growth(&self) -> Growth {
        match &self.keys[..] {
            // A restore that also removes the keys which are not in the backup must be able to delete them
            // while memory is full.
            keys if keys.iter().all(|copied| copied.entry.is_none()) => Growth::None,
            // The value has already arrived in chunks, and its memory is already counted.
            [copied] if copied.staged_id().is_some() => Growth::Metadata,
            _ => Growth::Data,
        }
    }

    fn bytes(&self) -> usize {
        self.keys.iter().map(CopiedKey::bytes).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        if TtlMap::names_staged(&self.keys) {
            return map.with_staged(&self.keys, |map, keys| Self { keys, ..self.clone() }.apply(map));
        }
        map.import(self)
    }
}

impl CommandCodec for Import {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.replaces));
        put_copied_keys(out, &self.keys);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { replaces: input.bool()?, keys: copied_keys(input)? })
    }
}
