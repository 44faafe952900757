//! Chooses the number of data groups: the fewest with which all nodes have the same number of replicas.
//! Fewer groups are faster, because more requests share a log entry or a message.
//!
//! Groups are added only when the cluster has more nodes than it was sized for, and are never removed
//! automatically. So losing, removing or replacing a node changes nothing, and the number cannot flap.

use super::Placement;
use crate::limits::JOIN_WINDOW_MS;

/// Returns the number of data groups for a cluster: `nodes / gcd(nodes, replication_factor)`. While every
/// node stores every key it is 1, since a second group would add no capacity, and multi-key writes would need
/// a cross-group commit.
pub fn groups_for(nodes: usize, replication_factor: usize) -> usize {
    if nodes <= replication_factor {
        return 1;
    }
    (1..nodes).find(|groups| (groups * replication_factor).is_multiple_of(nodes)).unwrap_or(nodes)
}

impl Placement {
    /// Returns the number of stable nodes (those that have been up for a while and have free capacity), if
    /// it exceeds both the replication factor and `sized_for_nodes`, and is likely to last.
    /// `sized_for_nodes` is the number of nodes for which the groups were last chosen. `steady_ms` is the
    /// time since a node last came up or went down, and `replace_after_ms` is how long a node may be down
    /// before its replicas move.
    pub(crate) fn grown_nodes(
        &self,
        sized_for_nodes: usize,
        steady_ms: u64,
        replace_after_ms: u64,
    ) -> Option<usize> {
        let nodes = self.nodes.keys().filter(|&&node| self.is_stable(node)).count();
        let before = sized_for_nodes.max(self.replication_factor);
        let wait_ms = if nodes == before + 1 {
            // A single additional node may be replacing one that is about to leave.
            replace_after_ms
        } else if nodes.is_multiple_of(self.replication_factor) {
            // This size needs fewer groups than any larger one, so there is no reason to wait for further
            // nodes.
            0
        } else {
            JOIN_WINDOW_MS
        };
        (nodes > before && steady_ms >= wait_ms).then_some(nodes)
    }

    /// Returns whether every group has a leader and needs no repair. Only then are groups added.
    pub(crate) fn is_healed(&self) -> bool {
        self.groups.values().all(|group| !group.is_stuck) && self.repair().is_none()
    }
}
