//! `copy-slots`, `give-slots` and `take-slots`: slots go from one group to another. `map/handover.rs` says how the
//! groups work together.

use super::txn_prepare::{put_txn_id, txn_id};
use super::{CommandKind, Growth, Rejection, Reply, TxnId};
use quorate_base::GroupId;
use quorate_base::codec::{DecodeError, Decoder, put_option, put_u32, put_u64, put_varint};
use crate::map::{CopiedKey, SlotSet, TtlMap, copied_keys, put_copied_keys, put_slot_set, slot_set};
use quorate_base::slot::{SLOTS, Slot};

/// Keep keys of slots that another group owns. Nobody sees them before [`TakeSlots`]. The command is rejected with
/// [`Rejection::Aborted`] if another copy has begun since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySlots {
    /// The number of the transaction in which the slots will change hands.
    pub id: TxnId,
    /// The slots, if this begins the copy.
    pub begins: Option<SlotSet>,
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
        put_option(out, self.begins.as_ref(), put_slot_set);
        put_copied_keys(out, &self.keys);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { id: txn_id(input)?, begins: input.option(slot_set)?, keys: copied_keys(input)? })
    }
}

/// Stop to serve slots, until it is decided whether another group takes them. The reply is [`Reply::Reassigned`]. Slots in
/// which a transaction holds a key stay; the command is rejected with [`Rejection::Held`] if these are all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GiveSlots {
    /// The number of the transaction.
    pub id: TxnId,
    /// The group that takes the slots, which decides.
    pub decider: GroupId,
    /// The slots. The group must own them all.
    pub slots: SlotSet,
}

impl CommandKind for GiveSlots {
    const TAG: u8 = 31;
    const NAME: &str = "give-slots";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.give_slots(self.id, self.decider, &self.slots).map(Reply::Reassigned)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        put_u32(out, self.decider);
        put_slot_set(out, &self.slots);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { id: txn_id(input)?, decider: input.u32()?, slots: slot_set(input)? })
    }
}

/// Take over the slots that were copied here, and decide the transaction. The reply is [`Reply::Reassigned`]. After a
/// rejection nothing is decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakeSlots {
    /// The number of the transaction.
    pub id: TxnId,
    /// A group time of this group from before the old owner stopped, ms; see [`Decide`](super::Decide).
    pub begun_ms: u64,
    /// The old owner.
    pub from: GroupId,
    /// The slots that the old owner gives. Others that were copied are dropped.
    pub slots: SlotSet,
    /// The version of the old owner. All later changes here get larger ones.
    pub version: u64,
    /// The slots from which keys were removed, each with the largest version among these.
    pub removed: Vec<(Slot, u64)>,
    /// The keys that have changed since they were copied.
    pub keys: Vec<CopiedKey>,
}

impl CommandKind for TakeSlots {
    const TAG: u8 = 32;
    const NAME: &str = "take-slots";
    const KEYED: bool = false;

    fn growth(&self) -> Growth {
        if self.keys.is_empty() { Growth::None } else { Growth::Data }
    }

    fn bytes(&self) -> usize {
        self.keys.iter().map(CopiedKey::bytes).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.take_slots(self).map(Reply::Reassigned)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_txn_id(out, self.id);
        put_u64(out, self.begun_ms);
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
        let (id, begun_ms, from) = (txn_id(input)?, input.u64()?, input.u32()?);
        let (slots, version) = (slot_set(input)?, input.u64()?);
        let removed = |input: &mut Decoder| {
            let slot = Slot::try_from(input.varint()?).ok().filter(|slot| *slot < SLOTS);
            Ok((slot.ok_or(DecodeError::Invalid("slot"))?, input.varint()?))
        };
        let removed = (0..input.count()?).map(|_| removed(input)).collect::<Result<_, _>>()?;
        Ok(Self { id, begun_ms, from, slots, version, removed, keys: copied_keys(input)? })
    }
}
