//! Notes which keys of some slots change. Who copies the slots to another group sends these keys again.
//!
//! This is not part of the replicated state. A map that takes the place of this one notes nothing.

use std::collections::BTreeSet;

use crate::map::{At, SlotSet, TtlMap};
use quorate_base::key::Key;
use quorate_base::limits::CHANGED_KEYS_MAX;

/// The keys of some slots that have changed since somebody last asked.
#[derive(Debug)]
pub(crate) struct ChangedKeys {
    slots: SlotSet,
    keys: BTreeSet<Key>,
    /// Whether a whole slot was emptied at once, or more keys have changed than are kept.
    is_incomplete: bool,
}

impl TtlMap {
    /// Notes from now on which keys of these slots change. Without any slots, notes nothing any more.
    pub fn note_changes(&mut self, slots: Option<SlotSet>) {
        self.changed = slots.map(|slots| ChangedKeys { slots, keys: BTreeSet::new(), is_incomplete: false });
    }

    /// Returns the keys that have changed since the last call, or `None` if they are not all known.
    pub fn take_changes(&mut self) -> Option<BTreeSet<Key>> {
        let changed = self.changed.as_mut().filter(|changed| !changed.is_incomplete)?;
        Some(std::mem::take(&mut changed.keys))
    }

    /// Notes that a key changes, if somebody wants to know.
    pub(crate) fn note_change(&mut self, at: At<'_>) {
        if let Some(changed) = self.changed.as_mut().filter(|changed| changed.slots.contains(at.slot)) {
            changed.keys.insert(at.key.to_key());
            changed.is_incomplete |= changed.keys.len() > CHANGED_KEYS_MAX;
        }
    }

    /// Notes that all keys of these slots go at once.
    pub(crate) fn note_emptied(&mut self, slots: &SlotSet) {
        if let Some(changed) = &mut self.changed {
            changed.is_incomplete |= slots.iter().any(|slot| changed.slots.contains(slot));
        }
    }
}
