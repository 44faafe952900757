//! The consistent hash ring, which maps keys to Raft groups. This module only computes, and does no I/O.
//!
//! A key's slot is its hash, which never changes. The slots form a ring that is divided into arcs, each owned
//! by one group. The slot table in the cluster metadata records the current owners.
//!
//! The ring is a consistent hash (Karger et al., "Consistent Hashing and Random Trees", 1997). When a group
//! is added to `n` others, it takes an equal number of slots from each of them. Only the keys in those slots
//! move, which are about `1 / (n + 1)` of all keys, and none moves from one old group to another. When a
//! group is removed, only its own keys move.
//!
//! Arcs are computed directly instead of by hashing virtual nodes, which would give some groups up to 1.7
//! times their share, in hundreds of pieces. Guarantees, all tested:
//! - The slot counts of any two groups differ by at most one.
//! - In a new cluster each group has one arc.
//! - When groups are added or removed, a slot moves only if its group is removed or exceeds its share, so the
//!   number of moved slots is minimal.
//! - The moved slots form few ranges.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use quorate_api::types::SlotRange;
use quorate_primitives::GroupId;
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_state::map::SlotSet;
use serde::{Deserialize, Serialize};

/// Slots are rebalanced automatically once the slot counts of two groups differ by more than the fair share
/// (all slots divided by the number of groups) divided by this number.
const UNEVEN_SHARE: usize = 4;

/// The owner of each slot. Either all slots have an owner or, by default, none has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<SlotRange>", into = "Vec<SlotRange>")]
pub struct SlotTable {
    /// The ranges in order and without gaps. Neighbours belong to different groups.
    ranges: Vec<SlotRange>,
}

/// The reason why a list of slot ranges is not a valid slot table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SlotTableError {
    /// A range does not begin where the one before it ended, or ends before it begins.
    #[error("invalid slot range {first}-{last}: expected an ascending range that starts at slot {expected}")]
    Broken {
        /// First slot of the range.
        first: Slot,
        /// Last slot of the range.
        last: Slot,
        /// The slot at which the range should begin.
        expected: Slot,
    },
    /// The ranges end before the last slot or go beyond it.
    #[error("the slot ranges contain {0} slots, expected {SLOTS}")]
    Incomplete(u32),
}

/// The owner of each slot while arcs (contiguous slot ranges) are redistributed. `None` means that the slot
/// has no owner at the moment.
struct Arcs(Vec<Option<GroupId>>);

impl Arcs {
    /// Returns the arcs (contiguous slot ranges) of one owner, or those without an owner.
    fn of(&self, owner: Option<GroupId>) -> Vec<Range<usize>> {
        let mut end = 0;
        let arcs = self.0.chunk_by(|one, next| one == next).map(|arc| {
            end += arc.len();
            end - arc.len()..end
        });
        arcs.filter(|arc| self.0[arc.start] == owner).collect()
    }

    /// Returns whether an arc of `owner` ends where `arc` begins, and whether one begins where `arc` ends.
    fn neighbours(&self, arc: &Range<usize>, owner: Option<GroupId>) -> [bool; 2] {
        let before = arc.start.checked_sub(1).and_then(|before| self.0.get(before));
        [before, self.0.get(arc.end)].map(|neighbour| neighbour == Some(&owner))
    }

    /// Moves `count` slots between owners with little fragmentation: first the arcs adjacent to the new
    /// owner's, then the smallest. The last arc may be split.
    fn transfer(&mut self, from: Option<GroupId>, to: Option<GroupId>, mut count: usize) {
        while count > 0 {
            let joins = |arc: &Range<usize>| self.neighbours(arc, to).contains(&true);
            let Some(arc) = self.of(from).into_iter().min_by_key(|arc| (!joins(arc), arc.len())) else {
                break;
            };
            let part = count.min(arc.len());
            // Taking the end of one arc and the start of the next yields one contiguous range.
            let from_start = match self.neighbours(&arc, to) {
                [true, _] => true,
                [false, true] => false,
                [false, false] => to.is_some(),
            };
            let start = if from_start { arc.start } else { arc.end - part };
            self.0[start..start + part].fill(to);
            count -= part;
        }
    }
}

/// A migration of slots between two groups.
#[derive(Debug)]
pub struct SlotMove {
    /// The group that owns the slots.
    pub from: GroupId,
    /// The group that is to own them.
    pub to: GroupId,
    /// The slots to migrate.
    pub slots: SlotSet,
}

/// The number of slots that a group has, and the number that it should have.
#[derive(Clone, Copy)]
struct SlotShare {
    group: GroupId,
    own: usize,
    share: usize,
}

impl SlotTable {
    /// Returns the balanced table for exactly these groups that moves the fewest slots.
    pub fn balanced_among(&self, groups: &BTreeSet<GroupId>) -> Self {
        let mut arcs = Arcs((0..SLOTS).map(|slot| self.group_of(slot)).collect());
        for owner in &mut arcs.0 {
            *owner = owner.filter(|owner| groups.contains(owner));
        }
        let shares = self.shares(groups);
        for &SlotShare { group, own, share } in &shares {
            arcs.transfer(Some(group), None, own.saturating_sub(share));
        }
        for &SlotShare { group, own, share } in &shares {
            arcs.transfer(None, Some(group), share.saturating_sub(own));
        }
        Self::from_owners(&arcs.0.into_iter().flatten().collect::<Vec<_>>())
    }

    /// Returns each group with the number of slots it has and the number it should have. If the slots do not
    /// divide evenly, the groups that have most get one more.
    fn shares(&self, groups: &BTreeSet<GroupId>) -> Vec<SlotShare> {
        let mut own: Vec<_> = groups.iter().map(|&group| (group, self.slots_of(group).len())).collect();
        own.sort_by_key(|&(group, own)| (Reverse(own), group));
        let all = usize::from(SLOTS);
        let count = own.len();
        let share = |rank| all / count + usize::from(rank < all % count);
        own.into_iter()
            .enumerate()
            .map(|(rank, (group, own))| SlotShare { group, own, share: share(rank) })
            .collect()
    }

    /// Returns a copy of the table in which `group` owns these slots.
    pub fn with(&self, slots: &SlotSet, group: GroupId) -> Self {
        let owner = |slot| if slots.contains(slot) { Some(group) } else { self.group_of(slot) };
        Self::from_owners(&(0..SLOTS).filter_map(owner).collect::<Vec<_>>())
    }

    /// Returns the next migration towards `target`, or `None` if the tables are equal.
    pub fn next_move(&self, target: &Self) -> Option<SlotMove> {
        let owners = |slot| self.group_of(slot).zip(target.group_of(slot));
        let (from, to) = (0..SLOTS).filter_map(owners).find(|(from, to)| from != to)?;
        let slots = (0..SLOTS).filter(|&slot| owners(slot) == Some((from, to))).collect();
        Some(SlotMove { from, to, slots })
    }

    /// Returns the number of slots whose owner differs in `target`.
    pub fn distance(&self, target: &Self) -> usize {
        (0..SLOTS).filter(|&slot| self.group_of(slot) != target.group_of(slot)).count()
    }

    /// Returns whether some groups have far more slots than others.
    pub fn is_uneven(&self, groups: &BTreeSet<GroupId>) -> bool {
        let counts = || groups.iter().map(|&group| self.slots_of(group).len());
        let most = counts().max().unwrap_or(0);
        let fewest = counts().min().unwrap_or(0);
        most - fewest > usize::from(SLOTS) / groups.len().max(1) / UNEVEN_SHARE
    }

    /// Builds a table from the owner of each slot, in slot order.
    fn from_owners(owners: &[GroupId]) -> Self {
        let mut table = Self::default();
        for (slot, &group) in (0..).zip(owners) {
            table.push(SlotRange { first: slot, last: slot, group });
        }
        table
    }

    fn push(&mut self, next: SlotRange) {
        match self.ranges.last_mut() {
            Some(range) if range.group == next.group => range.last = next.last,
            _ => self.ranges.push(next),
        }
    }

    /// Builds a table from ranges in order. Without any range, the table has no owners.
    pub(crate) fn from_ranges(ranges: impl IntoIterator<Item = SlotRange>) -> Result<Self, SlotTableError> {
        let mut table = Self::default();
        let mut expected = 0;
        for SlotRange { first, last, group } in ranges {
            if first != expected || last < first {
                return Err(SlotTableError::Broken { first, last, expected });
            }
            if last >= SLOTS {
                return Err(SlotTableError::Incomplete(u32::from(last) + 1));
            }
            table.push(SlotRange { first, last, group });
            expected = last + 1;
        }
        if [0, SLOTS].contains(&expected) {
            Ok(table)
        } else {
            Err(SlotTableError::Incomplete(expected.into()))
        }
    }

    /// Returns the table as the smallest possible number of ranges, in order.
    pub fn ranges(&self) -> &[SlotRange] {
        &self.ranges
    }

    /// Returns the owner of a slot. Returns `None` if the table has no owners, or if the number is not a
    /// slot.
    pub fn group_of(&self, slot: Slot) -> Option<GroupId> {
        let after = self.ranges.partition_point(|range| range.last < slot);
        self.ranges.get(after).map(|range| range.group)
    }

    /// Returns the slots of a group.
    pub fn slots_of(&self, group: GroupId) -> SlotSet {
        let own = self.ranges.iter().filter(|range| range.group == group);
        own.map(|range| (range.first, range.last)).collect()
    }
}

impl TryFrom<Vec<SlotRange>> for SlotTable {
    type Error = SlotTableError;

    fn try_from(ranges: Vec<SlotRange>) -> Result<Self, SlotTableError> {
        Self::from_ranges(ranges)
    }
}

impl From<SlotTable> for Vec<SlotRange> {
    fn from(table: SlotTable) -> Self {
        table.ranges
    }
}

#[cfg(test)]
mod tests;
