//! Every slot has at most one owning group (`docs/design/invariants.md`, invariant 8). Otherwise the wrong
//! group could serve a request routed by an outdated slot table.

use std::collections::BTreeMap;

use anyhow::bail;
use quorate_state::map::SlotSet;

use super::{Invariant, InvariantResult, Replica};

/// The group that stores the cluster metadata.
const META_GROUP: u32 = 0;

#[derive(Default)]
pub(super) struct SlotOwner {
    /// For each group, the newest applied index observed, and the group's slots at that index.
    owned: BTreeMap<u32, (u64, SlotSet)>,
    /// Whether `owned` has changed since the owners were last compared.
    has_changed: bool,
}

impl Invariant for SlotOwner {
    fn name(&self) -> &'static str {
        "slot-owner"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        let Some(applied) = replica.applied.map(|id| id.index) else { return Ok(()) };
        // The meta group stores only the cluster metadata, no client keys.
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

    /// A slot's old owner may be observed after its new one, so compare only after all groups were observed.
    fn compare(&mut self) -> InvariantResult {
        if !std::mem::take(&mut self.has_changed) {
            return Ok(());
        }
        let mut all = SlotSet::none();
        for (group, (_, slots)) in &self.owned {
            if let Some(slot) = all.intersection(slots).iter().next() {
                bail!("group {group} owns slot {slot}, and another group does too");
            }
            all = all.union(slots);
        }
        Ok(())
    }
}
