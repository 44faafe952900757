//! What the old owner of slots does while these go to another group: it copies their keys, and notes which change.

use std::sync::Arc;

use quorate_state::command::{KeepInvalidated, TxnId};
use quorate_state::map::{CopiedKey, SlotSet, TtlMap};
use quorate_base::mutant;
use quorate_base::slot::Slot;

use crate::Group;

/// Slots that are being copied. While this exists, the replica notes which of their keys change.
pub struct FollowedSlots {
    replica: Arc<Group>,
    slots: SlotSet,
}

/// What an old owner has given away.
#[derive(Debug)]
pub struct GivenSlots {
    /// The slots. Some that were copied may have stayed, because transactions held keys of theirs.
    pub slots: SlotSet,
    /// The epoch of the old owner since then.
    pub epoch: u64,
    /// The version of the old owner.
    pub version: u64,
    /// The slots from which keys were removed, each with the largest version among these.
    pub removed: Vec<(Slot, u64)>,
    /// What was invalidated in these slots, and may still be there.
    pub invalidated: Vec<KeepInvalidated>,
}

impl FollowedSlots {
    /// Begins to follow the first of these slots that take `bytes` together.
    pub fn begin(replica: &Arc<Group>, slots: &SlotSet, bytes: u64) -> Self {
        let mut map = replica.map.write();
        let slots = map.first_slots(slots, bytes);
        map.note_changes(Some(slots.clone()));
        drop(map);
        Self { replica: replica.clone(), slots }
    }

    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    pub fn replica(&self) -> &Arc<Group> {
        &self.replica
    }

    /// Returns the map as it is now. Any thread can read the copy without holding up the replica.
    pub fn still(&self) -> TtlMap {
        self.replica.map.read().still()
    }

    /// Returns the keys that have changed since the last call, as they are now. Returns `None` if it is not known which
    /// have: the copy has to begin anew.
    pub fn changed(&self) -> Option<Vec<CopiedKey>> {
        let changed = self.replica.map.write().take_changes()?;
        mutant!(ForgetChanged => return Some(Vec::new()));
        Some(self.replica.map.read().copy_keys(changed))
    }

    /// Returns what this transaction gives away. The replica must have applied that.
    pub fn given(&self, id: TxnId) -> Option<GivenSlots> {
        let map = self.replica.map.read();
        let slots = map.given_by(id)?;
        let (removed, invalidated) = (map.removed_from(&slots), map.invalidated_in(&slots));
        Some(GivenSlots { slots, epoch: map.owned().0, version: map.version(), removed, invalidated })
    }
}

impl Drop for FollowedSlots {
    fn drop(&mut self) {
        self.replica.map.write().note_changes(None);
    }
}
