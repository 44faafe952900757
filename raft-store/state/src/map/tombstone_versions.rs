//! Versions for absent keys: for each slot, the largest version among the keys that were removed from it.
//!
//! A client that finds a key absent remembers the group's version at that time, `v`. Any later write gives
//! the key a larger version, which stays here when the key is removed. So a key was absent all the time if it
//! is absent now and nothing newer than `v` was removed from its slot. Another key of the slot that was
//! written and removed can make this check fail. But the check never succeeds wrongly.

use super::slots::PAGE_SLOTS;

/// The versions of a page of slots, by the place of the slot in the page. Only places with a version take
/// room: 8 bytes each.
#[derive(Debug, Clone, Default)]
pub(super) struct Removed {
    /// One bit for each place, set if the place has a version.
    held: u64,
    /// The versions of these places, in order.
    versions: Vec<u64>,
}

const _: () = assert!(PAGE_SLOTS == u64::BITS as usize);

impl Removed {
    /// Returns the version of a place, or 0 if it has none.
    pub(super) fn of(&self, place: usize) -> u64 {
        if self.holds(place) { self.versions[self.rank(place)] } else { 0 }
    }

    /// Raises the version of a place to at least `version`.
    pub(super) fn raise(&mut self, place: usize, version: u64) {
        let rank = self.rank(place);
        if self.holds(place) {
            self.versions[rank] = self.versions[rank].max(version);
        } else {
            self.held |= 1 << place;
            self.versions.reserve_exact(1);
            self.versions.insert(rank, version);
        }
    }

    /// Returns the places that have a version, in order, each with its version.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, u64)> {
        (0..PAGE_SLOTS).filter(|place| self.holds(*place)).zip(self.versions.iter().copied())
    }

    fn holds(&self, place: usize) -> bool {
        self.held & (1 << place) != 0
    }

    /// Returns how many places before this one have a version.
    fn rank(&self, place: usize) -> usize {
        (self.held & ((1 << place) - 1)).count_ones() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_place_keeps_its_largest_version() {
        let mut removed = Removed::default();
        for (place, version) in [(63, 5), (0, 7), (9, 1), (0, 6), (9, 3)] {
            removed.raise(place, version);
        }
        assert_eq!([0, 1, 9, 62, 63].map(|place| removed.of(place)), [7, 0, 3, 0, 5]);
        assert_eq!(removed.iter().collect::<Vec<_>>(), [(0, 7), (9, 3), (63, 5)]);
    }
}
