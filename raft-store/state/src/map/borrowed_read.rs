//! Zero-copy lookups, for callers that use the value immediately.

use quorate_base::mutant;

use super::prefetch::PREFETCH_BATCH;
use super::{FoundRecord, KeyLocation, KeyRef, Position, TtlMap};

/// The result of a zero-copy lookup, which borrows from the map.
#[derive(Debug, Clone, Copy)]
pub enum FoundInPlace<'a> {
    /// The key is present.
    Hit(FoundRecord<'a>),
    /// The key is absent or expired.
    Miss,
    /// The group does not own the slot.
    NotOwner,
    /// A cross-group transaction has a write intent on the key.
    Locked,
}

impl TtlMap {
    /// Looks up keys as of group time, and passes each position and result to `visit` in order, until it
    /// returns `false`. A batch is faster than single lookups because of prefetching.
    pub fn read_in_place<'k>(
        &self,
        keys: impl IntoIterator<Item = KeyRef<'k>>,
        mut visit: impl FnMut(Position, FoundInPlace<'_>) -> bool,
    ) {
        let (mut keys, mut locations) = (keys.into_iter().fuse(), [None; PREFETCH_BATCH]);
        loop {
            let mut count = 0;
            for (location, key) in locations.iter_mut().zip(keys.by_ref()) {
                *location = Some(key.into());
                count += 1;
            }
            let chunk = &locations[..count];
            self.state.slots.prefetch(chunk);
            let found = |at| if self.has_write_intent(at) { FoundInPlace::Locked } else { self.look_up(at) };
            let position = |at: &KeyLocation<'_>| Position { slot: at.slot, hash: at.hash };
            if !chunk.iter().flatten().all(|at| visit(position(at), found(*at))) || count < locations.len() {
                return;
            }
        }
    }

    pub(super) fn look_up(&self, at: KeyLocation<'_>) -> FoundInPlace<'_> {
        if !self.state.header.owned.contains(at.slot) && !mutant!(ServeUnownedSlot) {
            return FoundInPlace::NotOwner;
        }
        self.visible(at).map_or(FoundInPlace::Miss, FoundInPlace::Hit)
    }
}
