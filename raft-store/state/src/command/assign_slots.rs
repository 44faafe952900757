//! `assign`: sets the slots that the group owns, according to the meta group's slot table.

use quorate_base::codec::{DecodeError, Decoder, put_u64};

use super::{CommandKind, Rejection, Reply};
use crate::map::{SlotSet, TtlMap, put_slot_set, slot_set};

/// Make the group own exactly these slots, if `epoch` is newer than that of the last assignment.
///
/// Used for a group's initial slots, for its removal, and for recovery after a majority of the nodes was
/// lost. Otherwise slots move by slot migration ([`ReleaseSlots`](super::ReleaseSlots)). The entries of
/// unassigned slots are dropped. A stale assignment is a no-op, so the command is safe to retry. It is
/// rejected with [`Rejection::Locked`] while a transaction has locked a key in a slot to be dropped, or while a
/// slot migration involves the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignSlots {
    /// The epoch of the assignment: 1 for the first one, or [`AssignSlots::LAST`]. A new map has epoch 0.
    pub epoch: u64,
    /// The slots that the group owns from now on.
    pub slots: SlotSet,
}

impl AssignSlots {
    /// The final epoch, of a group that is being removed. Such a group never gets slots again.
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
            if map.has_locks_in_any(&lost) || map.is_migrating() || is_needed {
                return Err(Rejection::Locked);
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
