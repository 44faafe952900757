//! Look-ups that copy nothing, for callers that pass the value on at once.

use quorate_base::mutant;
use super::prefetch::WARMED_AT_ONCE;
use super::{At, FoundRecord, KeyRef, Position, TtlMap};

/// The result of a look-up that copies nothing: the entry stays in the map.
#[derive(Debug, Clone, Copy)]
pub enum FoundInPlace<'a> {
    /// The key is present.
    Hit(FoundRecord<'a>),
    /// The key is absent or expired.
    Miss,
    /// The group does not own the slot.
    NotOwner,
    /// A transaction over several groups will change the key.
    Held,
}

impl TtlMap {
    /// Looks up keys as of group time, and passes each position and result to `visit` in the order of the keys,
    /// until `visit` returns `false`. Looking up many keys together costs less than one by one.
    pub fn read_in_place<'k>(
        &self,
        keys: impl IntoIterator<Item = KeyRef<'k>>,
        mut visit: impl FnMut(Position, FoundInPlace<'_>) -> bool,
    ) {
        let (mut keys, mut places) = (keys.into_iter().fuse(), [None; WARMED_AT_ONCE]);
        loop {
            let mut count = 0;
            for (place, key) in places.iter_mut().zip(keys.by_ref()) {
                *place = Some(key.into());
                count += 1;
            }
            let some = &places[..count];
            self.state.slots.warm(some);
            let found = |at| if self.hides(at) { FoundInPlace::Held } else { self.look_up(at) };
            let position = |at: &At<'_>| Position { slot: at.slot, hash: at.hash };
            if !some.iter().flatten().all(|at| visit(position(at), found(*at))) || count < places.len() {
                return;
            }
        }
    }

    pub(super) fn look_up(&self, at: At<'_>) -> FoundInPlace<'_> {
        if !self.state.head.owned.contains(at.slot) && !mutant!(ServeUnownedSlot) {
            return FoundInPlace::NotOwner;
        }
        self.visible(at).map_or(FoundInPlace::Miss, FoundInPlace::Hit)
    }
}
