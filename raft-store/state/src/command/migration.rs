//! The commands of slot migration: `copy-slots` stages keys in the destination group, `release-slots` makes the
//! source stop serving the slots, and `acquire-slots` commits the change of ownership.

use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_option, put_u32, put_u64, put_varint};
use quorate_base::slot::{SLOTS, Slot};

use super::txn_prepare::{put_txn_id, txn_id};
use super::{CommandKind, Growth, Rejection, Reply, TxnId};
use crate::map::{CopiedKey, SlotSet, TtlMap, copied_keys, put_copied_keys, put_slot_set, slot_set};

/// Stage keys of slots that the source group still owns. They are invisible until [`AcquireSlots`]. The command
/// is rejected with [`Rejection::Aborted`] if another copy has started since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySlots {
    /// The ID of the transaction that will transfer the slots.
    pub id: TxnId,
    /// The migrating slots, if this is the first chunk of the copy.
    pub start: Option<SlotSet>,
    /// The keys. A key that was sent before is replaced.
    pub keys: Vec<CopiedKey>,
}

impl CommandKind for CopySlots {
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
        map.copy_slots(self).map(|()| Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        put_option(out, self.start.as_ref(), put_slot_set);
        put_copied_keys(out, &self.keys);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { id: txn_id(input)?, start: input.option(slot_set)?, keys: copied_keys(input)? })
    }
}

/// Stop serving slots until the migration is decided. The reply is [`Reply::Reassigned`]. Slots with a locked
/// key are excluded; if none remain, the command is rejected with [`Rejection::Locked`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseSlots {
    /// The transaction ID.
    pub id: TxnId,
    /// The destination group, which decides the transaction.
    pub coordinator: GroupId,
    /// The slots. The group must own them all.
    pub slots: SlotSet,
}

impl CommandKind for ReleaseSlots {
    const TAG: u8 = 31;
    const NAME: &str = "release-slots";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.release_slots(self.id, self.coordinator, &self.slots).map(Reply::Reassigned)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        put_u32(out, self.coordinator);
        put_slot_set(out, &self.slots);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { id: txn_id(input)?, coordinator: input.u32()?, slots: slot_set(input)? })
    }
}

/// Take ownership of the staged slots, which commits the migration. The reply is [`Reply::Reassigned`]. A
/// rejection leaves the migration undecided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquireSlots {
    /// The transaction ID.
    pub id: TxnId,
    /// This group's time in ms from before the source stopped serving; see [`Decide`](super::Decide).
    pub start_ms: u64,
    /// The source group.
    pub from: GroupId,
    /// The slots that the source released. Other staged slots are dropped.
    pub slots: SlotSet,
    /// The source group's version. All later changes here get higher versions.
    pub version: u64,
    /// The tombstone versions: for each slot with removed keys, the highest version among them.
    pub removed: Vec<(Slot, u64)>,
    /// The keys that have changed since they were copied.
    pub keys: Vec<CopiedKey>,
}

impl CommandKind for AcquireSlots {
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
        map.acquire_slots(self).map(Reply::Reassigned)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        put_u64(out, self.start_ms);
        put_u32(out, self.from);
        put_slot_set(out, &self.slots);
        put_u64(out, self.version);
        put_varint(out, self.removed.len() as u64);
        for (slot, version) in &self.removed {
            put_varint(out, (*slot).into());
            put_varint(out, *version);
        }
        put_copied_keys(out, &self.keys);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        let (id, start_ms, from) = (txn_id(input)?, input.u64()?, input.u32()?);
        let (slots, version) = (slot_set(input)?, input.u64()?);
        let removed = |input: &mut Decoder| {
            let slot = Slot::try_from(input.varint()?).ok().filter(|slot| *slot < SLOTS);
            Ok((slot.ok_or(DecodeError::Invalid("slot"))?, input.varint()?))
        };
        let removed = (0..input.count()?).map(|_| removed(input)).collect::<Result<_, _>>()?;
        Ok(Self { id, start_ms, from, slots, version, removed, keys: copied_keys(input)? })
    }
}
