//! Placement of the meta group's voters. Every node has a replica of the meta group, so only the voter role
//! moves.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_base::NodeId;

use super::{NodeTrust, PlacedNode};
use crate::limits::{META_VOTERS_MAX, META_VOTERS_TARGET};

/// Minimum number of zones for spreading voters. With fewer, one always has at least half the votes.
const ZONES_MIN: usize = 3;

/// The meta group, as its leader sees it.
#[derive(Debug, Clone)]
pub(crate) struct MetaGroup {
    pub(crate) nodes: BTreeMap<NodeId, PlacedNode>,
    pub(crate) leader: NodeId,
    pub(crate) voters: BTreeSet<NodeId>,
    /// The learners that have nearly all of the log.
    pub(crate) caught_up: BTreeSet<NodeId>,
}

/// A promotion to voter, or a demotion to learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoteChange {
    Promote(NodeId),
    Demote(NodeId),
}

impl MetaGroup {
    pub(crate) fn next_change(&self) -> Option<(VoteChange, &'static str)> {
        let (lost, staying): (Vec<NodeId>, _) =
            self.voters.iter().partition(|&&node| self.trust(node) == NodeTrust::Lost);
        if staying.len() < self.nodes.len().min(META_VOTERS_TARGET) {
            return Some((
                VoteChange::Promote(self.best_candidate(&staying)?),
                "too few voters are on nodes that are not lost or draining",
            ));
        }
        if let Some(&node) = lost.first() {
            return Some((VoteChange::Demote(node), "the node is lost or being drained"));
        }
        Some((self.spread(&staying)?, "one zone has half of the votes or more"))
    }

    fn trust(&self, node: NodeId) -> NodeTrust {
        self.nodes.get(&node).map_or(NodeTrust::Lost, |node| node.trust)
    }

    fn is_stable(&self, node: NodeId) -> bool {
        self.trust(node) == NodeTrust::Stable
    }

    fn zone(&self, node: NodeId) -> Option<&str> {
        Some(&self.nodes.get(&node)?.zone)
    }

    fn voters_in_zone(&self, node: NodeId, voters: &[NodeId]) -> usize {
        voters.iter().filter(|&&voter| self.zone(voter) == self.zone(node)).count()
    }

    /// Returns the learner to promote: preferably a stable one, in the zone with the fewest voters.
    fn best_candidate(&self, voters: &[NodeId]) -> Option<NodeId> {
        let candidates = self.caught_up.iter().copied().filter(|&node| self.trust(node) != NodeTrust::Lost);
        candidates.min_by_key(|&node| (Reverse(self.is_stable(node)), self.voters_in_zone(node, voters)))
    }

    fn survives_a_zone(&self, voters: &[NodeId]) -> bool {
        voters.iter().all(|&node| 2 * self.voters_in_zone(node, voters) < voters.len())
    }

    /// If losing the zone with the most voters would lose the quorum, returns a voter change that reduces
    /// that zone's share.
    fn spread(&self, voters: &[NodeId]) -> Option<VoteChange> {
        let stable = voters.iter().chain(&self.caught_up).filter(|&&node| self.is_stable(node));
        let zones: BTreeSet<_> = stable.map(|&node| self.zone(node)).collect();
        let are_stable = voters.iter().all(|&node| self.is_stable(node));
        if zones.len() < ZONES_MIN || !are_stable || self.survives_a_zone(voters) {
            return None;
        }
        let is_enough = |candidate: NodeId| {
            voters.len() < META_VOTERS_MAX
                && self.is_stable(candidate)
                && self.survives_a_zone(&[voters, &[candidate]].concat())
        };
        let candidate = self
            .best_candidate(voters)
            .filter(|&candidate| voters.len() <= META_VOTERS_TARGET || is_enough(candidate));
        let crowded =
            voters.iter().max_by_key(|&&node| (self.voters_in_zone(node, voters), node != self.leader));
        candidate.map(VoteChange::Promote).or(crowded.copied().map(VoteChange::Demote))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a group whose nodes are in these zones. The first ones vote.
    fn group(zones: &str, voters: u64) -> MetaGroup {
        let node = |zone: char| PlacedNode { zone: zone.into(), trust: NodeTrust::Stable };
        let nodes: BTreeMap<_, _> = (1..).zip(zones.chars().map(node)).collect();
        let (voters, caught_up) = nodes.keys().partition(|&&node| node <= voters);
        MetaGroup { nodes, leader: 1, voters, caught_up }
    }

    /// Makes all changes and returns the voters.
    fn settle(mut group: MetaGroup) -> Vec<NodeId> {
        for _ in 0..10 {
            match group.next_change() {
                Some((VoteChange::Promote(node), _)) => group.voters.extend(group.caught_up.take(&node)),
                Some((VoteChange::Demote(node), _)) => group.caught_up.extend(group.voters.take(&node)),
                None => return group.voters.into_iter().collect(),
            }
        }
        panic!("the changes come to no end: {group:?}")
    }

    #[test]
    fn voters_move_only_to_survive_a_zone_failure() {
        assert_eq!(settle(group("aabc", 3)), [1, 3, 4]);
        assert_eq!(settle(group("abcab", 4)), [1, 2, 3, 4, 5], "a fifth voter is added");
        assert_eq!(settle(group("aabbc", 5)), [1, 2, 3, 4, 5]);
        assert_eq!(settle(group("aaab", 3)), [1, 2, 3]);
        assert_eq!(settle(group("aaaaa", 4)), [1, 2, 3, 4]);
    }

    #[test]
    fn lost_voter_is_replaced_but_suspect_voter_is_not() {
        let mut meta = group("abcac", 3);
        meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Suspect;
        assert_eq!(meta.next_change(), None);
        meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Lost;
        assert_eq!(settle(meta), [1, 2, 5]);
    }

    proptest! {
        #[test]
        fn with_three_zones_a_majority_survives_each(zones in "[a-d]{3,8}", voters in 1..=5_u64) {
            let meta = group(&zones, voters);
            let voters = settle(meta.clone());
            let survives = voters.iter().all(|&node| 2 * meta.voters_in_zone(node, &voters) < voters.len());
            prop_assert!(voters.len() >= META_VOTERS_TARGET && voters.contains(&meta.leader));
            prop_assert_eq!(survives, zones.chars().collect::<BTreeSet<_>>().len() >= ZONES_MIN);
        }
    }
}
