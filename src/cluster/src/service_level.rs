//! Compares what two nodes can do for clients (`docs/design/recovery.md`).
//!
//! A node reports that it is unready while a peer is better, so that load balancers send the clients there.
//! A peer is better if it serves more groups (`groups_beyond`), or if it serves at least the same groups
//! and is healthy while this node lags (`replaces_lagging`). The two comparisons form one strict partial
//! order, so they cannot make all nodes unready: some node has no better peer.

use std::collections::BTreeSet;

use quorate_primitives::GroupId;
use serde::{Deserialize, Serialize};

/// What a node can do for clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceLevel {
    /// The data groups whose keys the node can serve.
    pub(crate) groups: BTreeSet<GroupId>,
    pub(crate) condition: Condition,
}

/// The result of a node's own readiness checks, before any comparison with its peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// The node is unready whatever its peers do, for example because it is starting or stopping.
    #[default]
    Unready,
    /// The only problem is that a replica lags, which bad links can cause on all nodes at once.
    Lagging,
    /// All checks pass.
    Healthy,
}

impl ServiceLevel {
    /// Returns the groups that this node serves in addition to `groups`, which another node serves. The
    /// result is empty unless this node is able to serve and covers all of `groups`.
    pub(crate) fn groups_beyond(&self, groups: &BTreeSet<GroupId>) -> Vec<GroupId> {
        if self.condition == Condition::Unready || !self.groups.is_superset(groups) {
            return Vec::new();
        }
        self.groups.difference(groups).copied().collect()
    }

    /// Returns whether this node does better than one that serves `groups` and has a lagging replica.
    pub(crate) fn replaces_lagging(&self, groups: &BTreeSet<GroupId>) -> bool {
        self.condition == Condition::Healthy && self.groups.is_superset(groups)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns every level that a node can have in a cluster with three groups.
    fn all_levels() -> Vec<ServiceLevel> {
        let mut levels = Vec::new();
        for bits in 0..8 {
            for condition in [Condition::Unready, Condition::Lagging, Condition::Healthy] {
                let groups = (0..3).filter(|group| bits & (1 << group) != 0).collect();
                levels.push(ServiceLevel { groups, condition });
            }
        }
        levels
    }

    fn is_better(peer: &ServiceLevel, own: &ServiceLevel) -> bool {
        !peer.groups_beyond(&own.groups).is_empty()
            || (own.condition == Condition::Lagging && peer.replaces_lagging(&own.groups))
    }

    /// `is_better` is irreflexive and transitive, so it has no cycles.
    #[test]
    fn no_cycle_of_nodes_makes_each_other_unready() {
        let levels = all_levels();
        for first in &levels {
            assert!(!is_better(first, first), "{first:?}");

            for second in levels.iter().filter(|second| is_better(first, second)) {
                assert_ne!(first.condition, Condition::Unready);
                for third in levels.iter().filter(|third| is_better(second, third)) {
                    assert!(is_better(first, third), "{first:?}, {second:?}, {third:?}");
                }
            }
        }
    }

    #[test]
    fn peer_must_serve_every_group_and_another_one() {
        let peer = ServiceLevel { groups: BTreeSet::from([1, 2]), condition: Condition::Lagging };
        assert_eq!(peer.groups_beyond(&BTreeSet::from([1])), [2]);
        assert!(peer.groups_beyond(&BTreeSet::from([1, 2])).is_empty());
        assert!(peer.groups_beyond(&BTreeSet::from([3])).is_empty());
    }
}
