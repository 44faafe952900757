//! `assign`: set which slots the group owns, as the meta group's table says.

use super::{CommandKind, Rejection, Reply};
use quorate_base::codec::{DecodeError, Decoder, put_u64};
use crate::map::{SlotSet, TtlMap, put_slot_set, slot_set};

/// Make the group own exactly these slots, if `epoch` is newer than that of the last assignment. This is for the first slots of
/// a group, for its end, and after a majority of the nodes was lost. Otherwise slots change hands by
/// [`GiveSlots`](super::GiveSlots). The entries
/// of lost slots are dropped. An assignment that is not newer changes nothing and is no error, so it may be
/// proposed again. The command is rejected with [`Rejection::Held`] while a transaction holds a key of a lost
/// slot, or slots are on their way to another group or from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignSlots {
    /// The epoch of the assignment: 1 for the first one, or [`AssignSlots::LAST`]. A new map has epoch 0.
    pub epoch: u64,
    /// The slots that the group owns from now on.
    pub slots: SlotSet,
}

impl AssignSlots {
    /// The epoch of a group that is removed. It gets no slots any more.
    pub const LAST: u64 = u64::MAX;
}

impl CommandKind for AssignSlots {
    const TAG: u8 = 7;
    const NAME: &str = "assign";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let (epoch, owned) = map.owned();
        if self.epoch > epoch {
            let lost: SlotSet = owned.iter().filter(|&slot| !self.slots.contains(slot)).collect();
            let is_needed = self.epoch == Self::LAST && (map.is_needed_by_others() || !lost.is_empty());
            if map.holds_any(&lost) || map.moves_slots() || is_needed {
                return Err(Rejection::Held);
            }
            map.assign(self.epoch, &self.slots, &lost);
        }
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_u64(out, self.epoch);
        put_slot_set(out, &self.slots);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { epoch: input.u64()?, slots: slot_set(input)? })
    }
}
