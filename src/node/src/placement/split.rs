//! Decides which group is split by size, and which of its slots move where. Pure.
//!
//! A split moves about half of a group's data to a new group, or to an existing one that is much smaller. The latter
//! also resumes an interrupted split, so no progress is stored. Each split leaves both groups smaller than the source
//! was, so the process terminates.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_base::limits::GROUPS_MAX;
use quorate_base::slot::Slot;
use quorate_base::{GroupId, NodeId};
use quorate_state::map::{SlotSet, SlotSpan};
use serde::{Deserialize, Serialize};

use super::Placement;
use crate::cluster::quotas::group_quota;
use crate::limits::{
    SPLIT_LARGE_SLOT_DIVISOR, SPLIT_QUOTA_EXCESS_DIVISOR, SPLIT_SMALL_GROUP_DIVISOR,
    migration_idle_step_bytes,
};
use crate::metadata::ClusterMetadata;

/// The size of one side of a [`Division`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Part {
    slots: u64,
    bytes: u64,
}

/// How a group would be split. Its leader computes this, since only replicas know the size of each slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Division {
    moved_slots: Vec<SlotSpan>,
    moved: Part,
    total: Part,
    /// The size of the largest moved slot, which a migration step cannot divide.
    largest_moved_bytes: u64,
}

/// A node's memory usage and limit, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct NodeMemory {
    pub(super) used: u64,
    pub(super) max: u64,
}

/// A planned split.
#[derive(Debug, Clone)]
pub(crate) struct Split {
    pub(crate) from: GroupId,
    /// The destination, or `None` for a new group.
    pub(crate) to: Option<GroupId>,
    pub(crate) slots: SlotSet,
    pub(crate) reason: String,
}

/// The cluster state from which splits are planned.
pub(super) struct SplitPlanner<'a> {
    pub(super) metadata: &'a ClusterMetadata,
    pub(super) placement: &'a Placement,
    /// The value of `--split-size`.
    pub(super) split_size: u64,
}

impl Division {
    /// Divides slots with these sizes, in ascending slot order. Returns `None` if one slot has most of the data.
    ///
    /// Memory quotas follow the number of slots, so the upper half of the slots moves, unless fewer already contain
    /// half of the data. Large slots move only if the small ones do not add up to a quarter, and the largest never does.
    pub(crate) fn of(sizes: &[(Slot, u64)]) -> Option<Self> {
        let total = Part { slots: sizes.len() as u64, bytes: sizes.iter().map(|&(_, bytes)| bytes).sum() };
        let largest = sizes.iter().map(|&(_, bytes)| bytes).max()?;
        if largest == 0 || largest > total.bytes / 2 {
            return None;
        }
        let (mut large, small): (Vec<_>, Vec<_>) = sizes
            .iter()
            .rev()
            .copied()
            .partition(|&(_, bytes)| bytes > total.bytes / SPLIT_LARGE_SLOT_DIVISOR);
        large.sort_by_key(|&(_, bytes)| bytes);
        large.pop();
        let (upper, lower) = small.split_at(small.len() / 2);
        let (mut slots, mut moved, mut largest_moved_bytes) = (SlotSet::none(), Part::default(), 0);
        for (candidates, divisor) in [(upper, 2), (large.as_slice(), 4), (lower, 4)] {
            for &(slot, bytes) in candidates {
                if moved.bytes * divisor >= total.bytes {
                    break;
                }
                slots.insert(slot);
                moved = Part { slots: moved.slots + 1, bytes: moved.bytes + bytes };
                largest_moved_bytes = bytes.max(largest_moved_bytes);
            }
        }
        Some(Self { moved_slots: slots.spans(), moved, total, largest_moved_bytes })
    }

    /// Returns whether both parts fit their shares of the group's quota. Otherwise the split would cause evictions.
    fn fits_quota(&self, quota: u64) -> bool {
        let allowed = u128::from(quota + quota / SPLIT_QUOTA_EXCESS_DIVISOR);
        let kept =
            Part { slots: self.total.slots - self.moved.slots, bytes: self.total.bytes - self.moved.bytes };
        [self.moved, kept].iter().all(|part| {
            u128::from(part.bytes) * u128::from(self.total.slots) <= allowed * u128::from(part.slots)
        })
    }
}

impl SplitPlanner<'_> {
    /// Returns the groups that may need a split and their leaders, largest first. There are none until the cluster has
    /// healed.
    pub(super) fn candidates(&self) -> Vec<(GroupId, NodeId)> {
        if !self.metadata.adds_groups || self.split_size == 0 {
            return Vec::new();
        }
        let mut candidates = Vec::new();
        for (&id, group) in &self.placement.groups {
            if let Some(leader) = group.leader
                && (group.load.bytes > self.split_size || self.small_group(id, group.load.bytes).is_some())
            {
                candidates.push((id, leader));
            }
        }
        candidates.sort_by_key(|(id, _)| Reverse(self.placement.groups[id].load.bytes));
        if candidates.is_empty() || self.is_healthy() { candidates } else { Vec::new() }
    }

    fn is_healthy(&self) -> bool {
        let placement = self.placement;
        let mut groups = placement.groups.values();
        groups.all(|group| !group.is_stuck && group.voters.iter().all(|&node| placement.is_stable(node)))
            && placement.repair().is_none()
            && self.metadata.groups_with_slots().len() == self.metadata.groups.len()
    }

    /// Returns an existing group that should receive half of the group `from`, which stores `bytes`. A source that
    /// is no longer above the threshold qualifies too, because its split may have been interrupted.
    fn small_group(&self, from: GroupId, bytes: u64) -> Option<GroupId> {
        let bytes_min = if self.metadata.has_split_groups { self.split_size / 2 } else { self.split_size };
        if bytes <= bytes_min {
            return None;
        }
        let others = self.placement.groups.iter().filter(|(id, _)| **id != from);
        let sizes = others.map(|(&id, group)| {
            // The reported size of a group without slots is only overhead.
            let has_slots = self.metadata.slots.iter().any(|range| range.group == id);
            (if has_slots { group.load.bytes } else { 0 }, id)
        });
        let (smallest_bytes, smallest) = sizes.min()?;
        (smallest_bytes < bytes / SPLIT_SMALL_GROUP_DIVISOR).then_some(smallest)
    }

    /// Returns the split of a candidate, or `None` if it is not needed after all or does not fit into memory.
    pub(super) fn plan(
        &self,
        from: GroupId,
        division: &Division,
        memory: &BTreeMap<NodeId, NodeMemory>,
    ) -> Option<Split> {
        // The reported size may include slots that have just moved away, so decide again.
        let bytes = division.total.bytes;
        let to = self.small_group(from, bytes);
        if to.is_none() && (bytes <= self.split_size || self.metadata.next_group_id() >= GROUPS_MAX) {
            return None;
        }
        let memory_max: BTreeMap<NodeId, u64> = memory.iter().map(|(&id, node)| (id, node.max)).collect();
        if !division.fits_quota(group_quota(self.metadata, &memory_max, from)?)
            || !self.fits_memory(from, to, division, memory)
        {
            tracing::debug!(group = from, bytes, "not splitting the group, because memory is insufficient");
            return None;
        }
        let cause = match to {
            Some(to) => format!("far more than group {to}"),
            None => "more than --split-size".to_owned(),
        };
        let reason = format!("group {from} stores {} MiB, {cause}", bytes.div_ceil(1 << 20));
        let slots = division.moved_slots.iter().flat_map(|&(first, last)| first..=last).collect();
        Some(Split { from, to, slots, reason })
    }

    /// Returns whether each node that may receive the slots can store them. A node that also has the source frees each
    /// step's keys before the next step.
    fn fits_memory(
        &self,
        from: GroupId,
        to: Option<GroupId>,
        division: &Division,
        memory: &BTreeMap<NodeId, NodeMemory>,
    ) -> bool {
        let placement = self.placement;
        let is_voter = |group: GroupId, node: NodeId| placement.groups[&group].voters.contains(&node);
        let may_receive = |node: &NodeId| to.map_or(placement.is_stable(*node), |to| is_voter(to, *node));
        placement.nodes.keys().copied().filter(may_receive).all(|node| {
            let Some(&NodeMemory { used, max }) = memory.get(&node) else { return false };
            let step = migration_idle_step_bytes(max).max(division.largest_moved_bytes);
            let moved = division.moved.bytes;
            let needed = if is_voter(from, node) { step.min(moved) } else { moved };
            used + needed <= max
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::slot::SLOTS;

    use super::*;
    use crate::metadata::tests::bootstrap;
    use crate::placement::{GroupLoad, NodeTrust, PlacedGroup, PlacedNode};

    const MIB: u64 = 1 << 20;
    const SPLIT_SIZE: u64 = 1000 * MIB;

    /// A cluster whose first group is on nodes 1 to 3.
    struct Model {
        metadata: ClusterMetadata,
        /// The size of each slot.
        sizes: Vec<u64>,
        memory: NodeMemory,
        first_node: NodeTrust,
    }

    impl Model {
        /// Spreads `mib` evenly over all slots, and adds the `large` slots.
        fn new(mib: u64, large: &[(Slot, u64)]) -> Self {
            let mut sizes = vec![mib * MIB / u64::from(SLOTS); usize::from(SLOTS)];
            for &(slot, mib) in large {
                sizes[usize::from(slot)] += mib * MIB;
            }
            let memory = NodeMemory { used: sizes.iter().sum(), max: 64 << 30 };
            Self {
                metadata: bootstrap(3, 1).initial_metadata(),
                sizes,
                memory,
                first_node: NodeTrust::Stable,
            }
        }

        fn sizes_of(&self, group: GroupId) -> Vec<(Slot, u64)> {
            let slots = self.metadata.table().slots_of(group);
            slots.iter().map(|slot| (slot, self.sizes[usize::from(slot)])).collect()
        }

        fn bytes_of(&self, group: GroupId) -> u64 {
            self.sizes_of(group).iter().map(|&(_, bytes)| bytes).sum()
        }

        fn next(&self) -> Option<Split> {
            let nodes = self.metadata.nodes.keys().map(|&id| {
                let trust = if id == 1 { self.first_node } else { NodeTrust::Stable };
                (id, PlacedNode { zone: String::new(), trust })
            });
            let groups = self.metadata.groups.iter().map(|(&id, voters)| {
                let load = GroupLoad { operations: 0, bytes: self.bytes_of(id) };
                (id, PlacedGroup { voters: voters.clone(), leader: Some(2), load, is_stuck: false })
            });
            let placement = Placement {
                replication_factor: 3,
                nodes: nodes.collect(),
                groups: groups.collect(),
                sentinel_master: None,
            };
            let memory: BTreeMap<_, _> = placement.nodes.keys().map(|&id| (id, self.memory)).collect();
            let planner =
                SplitPlanner { metadata: &self.metadata, placement: &placement, split_size: SPLIT_SIZE };
            let mut candidates = planner.candidates().into_iter();
            candidates.find_map(|(id, _)| planner.plan(id, &Division::of(&self.sizes_of(id))?, &memory))
        }

        fn apply(&mut self, split: &Split) {
            let to = split.to.unwrap_or(self.metadata.next_group_id());
            self.metadata.groups.insert(to, [1, 2, 3].into());
            self.metadata.slots = self.metadata.table().with(&split.slots, to).ranges().to_vec();
            self.metadata.has_split_groups = true;
        }

        /// Applies all splits, and returns the size of each group in MiB.
        fn settle(&mut self) -> Vec<u64> {
            for _ in 0..20 {
                let Some(split) = self.next() else {
                    return self.metadata.groups.keys().map(|&id| self.bytes_of(id) / MIB).collect();
                };
                self.apply(&split);
            }
            panic!("the splits do not end");
        }
    }

    #[test]
    fn groups_are_halved_until_they_are_below_the_threshold() {
        assert_eq!(Model::new(1000, &[]).settle(), [1000]);
        let mut model = Model::new(2400, &[]);
        assert_eq!(model.settle(), [600; 4]);
        assert_eq!(model.metadata.slots.len(), 4);
    }

    #[test]
    fn group_that_one_slot_dominates_is_not_split() {
        assert_eq!(Model::new(800, &[(7, 900)]).settle(), [1700]);
    }

    #[test]
    fn large_slot_stays_while_the_others_move() {
        let mut model = Model::new(1200, &[(SLOTS - 1, 500)]);
        assert_eq!(model.settle(), [800, 599, 300]);
        assert_eq!(model.metadata.group_of(SLOTS - 1), Some(1));
    }

    #[test]
    fn large_slots_move_if_there_is_no_other_data() {
        let mut model = Model::new(0, &[(1, 500), (2, 400), (3, 300)]);
        assert_eq!(model.settle(), [900, 300]);
        assert!(model.sizes_of(1).len() >= usize::from(SLOTS / 2) - 2, "the quota follows the slots");
    }

    #[test]
    fn interrupted_split_resumes_without_another_group() {
        // In the last case, the source is already below the threshold.
        for moved_slots in [0, 100, 2000] {
            let mut model = Model::new(1100, &[]);
            let split = model.next().unwrap();
            model.apply(&Split { slots: split.slots.iter().take(moved_slots).collect(), ..split });
            let sizes = model.settle();
            assert!(sizes.len() == 2 && sizes.iter().all(|&mib| mib > 400), "{sizes:?}");
        }
    }

    #[test]
    fn split_needs_memory_for_a_migration_step() {
        let mut model = Model::new(1200, &[]);
        model.memory.used = model.memory.max - MIB;
        assert!(model.next().is_none());
        model.memory.used = model.memory.max - 100 * MIB;
        assert!(model.next().is_some());
        model.metadata.nodes = bootstrap(4, 1).initial_nodes;
        assert!(model.next().is_none(), "node 4 could get the whole half");
    }

    #[test]
    fn split_that_would_cause_evictions_is_skipped() {
        let mut model = Model::new(1000, &[(7, 900)]);
        assert!(model.next().is_some());
        model.memory.max = 2200 * MIB;
        assert!(model.next().is_none(), "half of the slots would store 1,400 MiB");
    }

    #[test]
    fn nothing_is_split_while_a_node_is_down_or_the_number_of_groups_is_fixed() {
        let mut model = Model { first_node: NodeTrust::Suspect, ..Model::new(1200, &[]) };
        assert!(model.next().is_none());
        model.first_node = NodeTrust::Stable;
        model.metadata.adds_groups = false;
        assert!(model.next().is_none());
    }
}
