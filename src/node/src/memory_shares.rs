//! Computes the memory quota of each group, above which its leader evicts keys.
//!
//! Each node's memory is divided among its groups in proportion to their slots, which gives each group a
//! *share* on that node. A group's quota is its smallest share on any of its nodes, so it fits on every
//! replica. A group that cannot evict down to its share reduces the quotas of the others
//! (`adjust_to_usage`). While its nodes have free memory, a group may also exceed its share
//! (`MemoryShares::borrowed_quota`).

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_config::resource_plan::log_cache_bytes;
use quorate_group::{Group, MemoryShare};
use quorate_primitives::{GroupId, NodeId};

use crate::limits::SHARE_TOLERANCE_DIVISOR;
use crate::metadata::ClusterMetadata;

/// One part in this many of a node's memory limit is reserved for everything other than the groups' keys
/// and the log.
const MEMORY_RESERVE_DIVISOR: u64 = 32;

/// One part in this many of a node's memory for keys is never lent to a group, so that the others can grow
/// until the quotas are next computed.
const UNLENT_DIVISOR: u64 = 8;

/// The data for computing each group's share of the cluster's memory.
pub struct MemoryShares<'a> {
    metadata: &'a ClusterMetadata,
    /// The number of slots of each group.
    slots: BTreeMap<GroupId, u64>,
    /// For each node, the memory available for keys and the number of slots it stores.
    nodes: BTreeMap<NodeId, (u64, u64)>,
}

impl<'a> MemoryShares<'a> {
    /// Computes the memory shares. `memory_max` has each node's memory limit, where known.
    pub fn of(metadata: &'a ClusterMetadata, memory_max: &BTreeMap<NodeId, u64>) -> Self {
        let mut slots: BTreeMap<GroupId, u64> = BTreeMap::new();
        for range in &metadata.slots {
            *slots.entry(range.group).or_default() += u64::from(range.last - range.first) + 1;
        }
        let node_slots = |node: &NodeId| -> u64 {
            let here = metadata.groups.iter().filter(|(_, nodes)| nodes.contains(node));
            here.filter_map(|(group, _)| slots.get(group)).sum()
        };
        let nodes =
            memory_max.iter().map(|(node, max)| (*node, (keys_bytes_max(*max), node_slots(node)))).collect();
        Self { metadata, slots, nodes }
    }

    /// Returns the quotas of this node's groups, adjusted to the memory that they use. `used` has the bytes
    /// of the groups on other nodes, as last reported.
    pub fn local_quotas(
        &self,
        groups: &[Arc<Group>],
        mut used: BTreeMap<GroupId, u64>,
    ) -> Vec<(Arc<Group>, MemoryShare)> {
        used.extend(groups.iter().map(|group| (group.id(), group.quotas().memory_bytes())));
        let mut all: Vec<_> =
            groups.iter().filter_map(|group| Some((group.clone(), self.quotas_of(group.id())?))).collect();
        let usage: Vec<_> = all.iter().map(|(group, quotas)| (quotas.bytes_max, used[&group.id()])).collect();
        for ((group, quotas), bytes_max) in all.iter_mut().zip(adjust_to_usage(&usage)) {
            quotas.bytes_max = bytes_max.max(self.borrowed_quota(group.id(), &used));
        }
        all
    }

    /// Returns the memory that a group may use because the other groups do not need it: what they leave
    /// free on the fullest of its nodes. This shrinks as they grow.
    fn borrowed_quota(&self, group: GroupId, used: &BTreeMap<GroupId, u64>) -> u64 {
        let left_on = |node: &NodeId| {
            let (max, _) = self.nodes.get(node)?;
            let others =
                self.metadata.groups.iter().filter(|(id, nodes)| **id != group && nodes.contains(node));
            let taken: u64 = others.filter_map(|(id, _)| used.get(id)).sum();
            Some((max - max / UNLENT_DIVISOR).saturating_sub(taken))
        };
        self.metadata.groups.get(&group).into_iter().flatten().filter_map(left_on).min().unwrap_or(0)
    }

    /// Returns a group's quotas, or `None` if it has no slots or the limits of its nodes are unknown.
    fn quotas_of(&self, group: GroupId) -> Option<MemoryShare> {
        let slots = *self.slots.get(&group)?;
        let nodes = self.metadata.groups.get(&group)?.iter().filter_map(|node| self.nodes.get(node));
        let bytes_max = nodes.map(|&(max, node_slots)| share(max, slots, node_slots.max(slots))).min()?;
        Some(MemoryShare { slots, bytes_max, share_bytes: bytes_max })
    }
}

/// Returns the quota of each of a node's groups, given its share and the bytes that it uses.
///
/// Keys that cannot be evicted may take a group beyond its share. The other groups must then use less than
/// theirs, or the node would exceed its limit: each gets what it uses, plus its part of the free or missing
/// memory. A quota never exceeds the share, because the other groups may fill theirs before the quotas are
/// next computed.
fn adjust_to_usage(groups: &[(u64, u64)]) -> Vec<u64> {
    let total = groups.iter().fold(0, |total: u64, (own, _)| total.saturating_add(*own));
    let total_used: u64 = groups.iter().map(|(_, used)| used).sum();
    let is_uneven =
        groups.iter().any(|&(own, used)| used.saturating_sub(own) > own / SHARE_TOLERANCE_DIVISOR);
    let quota = |&(own, used): &(u64, u64)| {
        let part = share(total.abs_diff(total_used), own, total);
        let adjusted = if total_used < total { used.saturating_add(part) } else { used.saturating_sub(part) };
        if is_uneven { adjusted.min(own) } else { own }
    };
    groups.iter().map(quota).collect()
}

/// Returns a group's share of memory, given the memory limits of the nodes.
pub(crate) fn group_quota(
    metadata: &ClusterMetadata,
    memory_max: &BTreeMap<NodeId, u64>,
    group: GroupId,
) -> Option<MemoryShare> {
    MemoryShares::of(metadata, memory_max).quotas_of(group)
}

/// Returns the memory available for keys under a node's memory limit, after subtracting the log and the
/// reserve.
pub fn keys_bytes_max(memory_max: u64) -> u64 {
    memory_max - log_cache_bytes(memory_max) - memory_max / MEMORY_RESERVE_DIVISOR
}

/// Returns `max * part / of`, but at least 1.
fn share(max: u64, part: u64, of: u64) -> u64 {
    (u128::from(max) * u128::from(part) / u128::from(of.max(1))).max(1) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::testing::bootstrap;

    #[test]
    fn group_quota_is_its_share_of_the_smallest_node() {
        let metadata = bootstrap(4, 4).initial_metadata();
        let memory_max = BTreeMap::from([(1, 4 << 30), (2, 8 << 30), (3, 8 << 30), (4, 8 << 30)]);
        let shares = MemoryShares::of(&metadata, &memory_max);
        // Each node holds three of the four groups. Group 2 is on the nodes 2, 3 and 4.
        let bytes_max = |group| shares.quotas_of(group).unwrap().bytes_max;
        let third = |memory_max: u64| keys_bytes_max(memory_max) / 3;
        assert_eq!((bytes_max(1), bytes_max(2)), (third(4 << 30), third(8 << 30)));
        assert_eq!(shares.quotas_of(1).unwrap().slots, 4096);
        assert_eq!(shares.quotas_of(9), None);
    }

    #[test]
    fn keys_get_most_of_a_container_by_default() {
        use quorate_config::resource_plan::MemoryPlan;

        for (limit_mib, percent, value_mib) in [(128, 46, 2), (256, 59, 4), (1024, 60, 24), (16_384, 60, 64)]
        {
            let limit = limit_mib << 20;
            let memory_max = MemoryPlan::container_default(limit);
            let value_bytes_max = MemoryPlan::new(Some(limit), memory_max).value_bytes_max;
            assert_eq!(
                (keys_bytes_max(memory_max) * 100 / limit, value_bytes_max >> 20),
                (percent, value_mib)
            );
        }
    }

    #[test]
    fn groups_cover_the_excess_of_others_and_never_exceed_their_shares() {
        // Two groups have a share of 1,000 bytes each. If one clearly exceeds its share, the other gets
        // what it uses, plus half of the node's free memory or minus half of what is missing.
        let quotas = |used: [u64; 2]| adjust_to_usage(&used.map(|used| (1000, used)));
        assert_eq!(quotas([500, 500]), [1000, 1000]);
        assert_eq!(quotas([1010, 1000]), [1000, 1000]);
        assert_eq!(quotas([1000, 200]), [1000, 1000]);
        assert_eq!(quotas([1600, 200]), [1000, 300]);
        assert_eq!(quotas([1900, 500]), [1000, 300]);
    }

    #[test]
    fn group_borrows_what_is_free_on_its_fullest_node() {
        let metadata = bootstrap(4, 4).initial_metadata();
        let shares = MemoryShares::of(&metadata, &(1..=4).map(|node| (node, 1 << 30)).collect());
        let lent = keys_bytes_max(1 << 30) - keys_bytes_max(1 << 30) / UNLENT_DIVISOR;
        let quota = |used: [u64; 4]| shares.borrowed_quota(1, &(1..).zip(used).collect());
        // Each node of group 1 has two of the other three groups, so the fullest has 20 + 30 bytes of
        // theirs. The group's own 9 bytes do not count.
        assert_eq!(
            [quota([9, 0, 0, 0]), quota([9, 10, 20, 30]), quota([9, 0, 1 << 30, 0])],
            [lent, lent - 50, 0]
        );
    }
}
