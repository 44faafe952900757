//! One owner of a slot: no two groups take the same slot for theirs (`ARCHITECTURE.md`, invariant 8), or a request routed
//! by an outdated table would be answered by the wrong one.

use std::collections::BTreeMap;

use quorate_state::map::SlotSet;

use super::{Broken, Invariant, Replica};

/// Group 0.
const META_GROUP: u32 = 0;

#[derive(Default)]
pub(super) struct SlotOwner {
    /// What each group owned after the newest entry that was seen applied.
    owned: BTreeMap<u32, (u64, SlotSet)>,
    /// Whether that has changed since the owners were compared.
    has_changed: bool,
}

impl Invariant for SlotOwner {
    fn name(&self) -> &'static str {
        "slot-owner"
    }

    fn see(&mut self, replica: &Replica) -> Broken {
        let Some(applied) = replica.applied.map(|id| id.index) else { return Ok(()) };
        // The meta group holds the cluster's own document, and no client's key.
        if replica.group == META_GROUP {
            return Ok(());
        }
        if self.owned.get(&replica.group).is_some_and(|(newest, _)| applied < *newest) {
            return Ok(());
        }
        let before = self.owned.insert(replica.group, (applied, replica.slots.clone()));
        self.has_changed |= before.is_none_or(|(_, slots)| slots != replica.slots);
        Ok(())
    }

    /// The old owner of a slot may be looked at after the new one, so they are compared when all were.
    fn compare(&mut self) -> Broken {
        if !std::mem::take(&mut self.has_changed) {
            return Ok(());
        }
        let mut all = SlotSet::none();
        for (group, (_, slots)) in &self.owned {
            if let Some(slot) = all.within(slots).iter().next() {
                return Err(format!("group {group} owns slot {slot}, and another group does too"));
            }
            all = all.with(slots);
        }
        Ok(())
    }
}
