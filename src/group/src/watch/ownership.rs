//! Proves that a reader of the groups' change feeds, such as a watch, has missed no group.
//!
//! The reader's list of groups may be old, so a slot may have migrated to a group that it does not know.
//! Each page of changes therefore states which slots its group owns, and the reader checks that these cover
//! all the slots that it watches (`SlotOwnership::covers`).

use quorate_primitives::time::GroupTime;
use quorate_state::command::TxnId;
use quorate_state::map::{SlotSet, TtlMap};
use serde::{Deserialize, Serialize};

/// The slots of one group, according to its own state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotOwnership {
    /// A number that grows whenever `owned` changes.
    pub epoch: u64,
    /// The slots that the group serves.
    pub owned: SlotSet,
    /// The outgoing migrations whose outcome the group does not know yet, with their slots.
    pub released: Vec<(TxnId, SlotSet)>,
    /// The incoming migration whose slots the group has not acquired yet.
    pub incoming: Option<TxnId>,
}

impl SlotOwnership {
    pub(super) fn of(map: &TtlMap) -> Self {
        let (epoch, owned) = map.owned();
        let prepared = map.txns().prepared_by(GroupTime::MAX);
        let released = prepared.filter_map(|(id, _)| Some((id, map.txns().released_slots(id)?))).collect();
        Self { epoch, owned: owned.clone(), released, incoming: map.incoming_slots().map(|(id, _)| id) }
    }

    /// Returns whether each of `slots` belongs to one of these groups, or is in transit between two of them.
    /// If the groups were read linearizably, their feeds then lead to every earlier change of these slots.
    pub fn covers(groups: &[Self], slots: &SlotSet) -> bool {
        let mut missing = slots.clone();
        for group in groups {
            missing = missing.without(&group.owned);
            for (id, released) in &group.released {
                if groups.iter().any(|destination| destination.incoming == Some(*id)) {
                    missing = missing.without(released);
                }
            }
        }
        missing.is_empty()
    }
}
