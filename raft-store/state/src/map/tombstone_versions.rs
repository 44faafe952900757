//! Tombstone versions: for each slot, the highest version of any key removed from it. They let a
//! transaction check that an absent key was not created and deleted again since it was read, as `WATCH`
//! requires, without keeping a tombstone for each key.
//!
//! A client that finds a key absent remembers the group's revision `v`, the current value of its version
//! counter. Any later write gives the key a higher version, which is recorded here when the key is removed.
//! The key was therefore absent throughout if it is absent now and its slot's tombstone version is at most
//! `v`. Another key in the slot can make this check fail spuriously, but it never succeeds wrongly.
//!
//! A cross-group transaction is an exception: it reserves its versions when it prepares, so a write that
//! commits after the read may have a version below `v`. Such a commit therefore records its own revision
//! here.

use super::slots::PAGE_SLOTS;

/// The tombstone versions of a page of slots, by the slot's index in the page. Only slots that have one use
/// memory, 8 bytes each.
#[derive(Debug, Clone, Default)]
pub(super) struct TombstoneVersions {
    /// A bitmap of the slots in the page that have a tombstone version.
    bitmap: u64,
    /// The tombstone versions of the slots that are set in `bitmap`, in slot order.
    versions: Vec<u64>,
}

const _: () = assert!(PAGE_SLOTS == u64::BITS as usize);

impl TombstoneVersions {
    pub(super) fn get(&self, index: usize) -> u64 {
        if self.contains(index) { self.versions[self.rank(index)] } else { 0 }
    }

    pub(super) fn raise(&mut self, index: usize, version: u64) {
        let rank = self.rank(index);
        if self.contains(index) {
            self.versions[rank] = self.versions[rank].max(version);
        } else {
            self.bitmap |= 1 << index;
            self.versions.reserve_exact(1);
            self.versions.insert(rank, version);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, u64)> {
        (0..PAGE_SLOTS).filter(|index| self.contains(*index)).zip(self.versions.iter().copied())
    }

    fn contains(&self, index: usize) -> bool {
        self.bitmap & (1 << index) != 0
    }

    /// Returns the number of slots before `index` in the page that have a tombstone version.
    fn rank(&self, index: usize) -> usize {
        (self.bitmap & ((1 << index) - 1)).count_ones() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_keeps_highest_version() {
        let mut removed = TombstoneVersions::default();
        for (index, version) in [(63, 5), (0, 7), (9, 1), (0, 6), (9, 3)] {
            removed.raise(index, version);
        }
        assert_eq!([0, 1, 9, 62, 63].map(|index| removed.get(index)), [7, 0, 3, 0, 5]);
        assert_eq!(removed.iter().collect::<Vec<_>>(), [(0, 7), (9, 3), (63, 5)]);
    }
}
