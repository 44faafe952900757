//! Tracks dirty keys during a slot migration, so that the source can send them again.
//!
//! This is not replicated state. A map that replaces this one tracks nothing.

use std::collections::BTreeSet;

use quorate_base::key::Key;
use quorate_base::limits::DIRTY_KEYS_MAX;

use crate::map::{KeyLocation, SlotSet, TtlMap};

/// The keys of the migrating slots that changed since they were last taken.
#[derive(Debug)]
pub(crate) struct DirtyKeys {
    slots: SlotSet,
    keys: BTreeSet<Key>,
    /// Whether an entire slot was emptied, or more keys changed than can be tracked.
    is_incomplete: bool,
}

impl TtlMap {
    /// Starts tracking dirty keys in these slots, or stops tracking if `slots` is `None`.
    pub fn track_dirty_keys(&mut self, slots: Option<SlotSet>) {
        self.dirty_keys = slots.map(|slots| DirtyKeys { slots, keys: BTreeSet::new(), is_incomplete: false });
    }

    /// Returns the keys changed since the last call, or `None` if tracking is off or incomplete.
    pub fn take_dirty_keys(&mut self) -> Option<BTreeSet<Key>> {
        let dirty = self.dirty_keys.as_mut().filter(|dirty| !dirty.is_incomplete)?;
        Some(std::mem::take(&mut dirty.keys))
    }

    /// Marks a key as dirty, if its slot is tracked.
    pub(crate) fn mark_dirty(&mut self, at: KeyLocation<'_>) {
        if let Some(dirty) = self.dirty_keys.as_mut().filter(|dirty| dirty.slots.contains(at.slot)) {
            dirty.keys.insert(at.key.to_key());
            dirty.is_incomplete |= dirty.keys.len() > DIRTY_KEYS_MAX;
        }
    }

    /// Records that these slots were emptied in bulk.
    pub(crate) fn mark_slots_emptied(&mut self, slots: &SlotSet) {
        if let Some(dirty) = &mut self.dirty_keys {
            dirty.is_incomplete |= slots.iter().any(|slot| dirty.slots.contains(slot));
        }
    }
}
