//! Decides who votes in the meta group. Every node has a replica of it, so only votes move.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_base::NodeId;

use super::{NodeTrust, PlacedNode};
use quorate_common::limits::{META_VOTERS_MAX, META_VOTERS_WANTED};

/// With fewer zones, one of them has half of the votes whatever is done.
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

/// Who gets a vote or gives it up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoteChange {
    Promote(NodeId),
    Demote(NodeId),
}

impl MetaGroup {
    /// Returns the next change and its reason, or `None` if all is well or nothing can be done.
    pub(crate) fn next_change(&self) -> Option<(VoteChange, &'static str)> {
        let (lost, staying): (Vec<NodeId>, _) =
            self.voters.iter().partition(|&&node| self.trust(node) == NodeTrust::Lost);
        if staying.len() < self.nodes.len().min(META_VOTERS_WANTED) {
            return Some((
                VoteChange::Promote(self.best_heir(&staying)?),
                "too few voters are on nodes that stay",
            ));
        }
        if let Some(&node) = lost.first() {
            return Some((VoteChange::Demote(node), "the node is lost or being emptied"));
        }
        Some((self.spread(&staying)?, "one zone has half of the votes or more"))
    }

    fn trust(&self, node: NodeId) -> NodeTrust {
        self.nodes.get(&node).map_or(NodeTrust::Lost, |node| node.trust)
    }

    fn is_steady(&self, node: NodeId) -> bool {
        self.trust(node) == NodeTrust::Steady
    }

    fn zone(&self, node: NodeId) -> Option<&str> {
        Some(&self.nodes.get(&node)?.zone)
    }

    /// Returns how many of these voters are in the zone of `node`.
    fn votes_beside(&self, node: NodeId, voters: &[NodeId]) -> usize {
        voters.iter().filter(|&&voter| self.zone(voter) == self.zone(node)).count()
    }

    /// Returns the learner that should vote: a steady one if there is any, in the zone with the fewest votes.
    fn best_heir(&self, voters: &[NodeId]) -> Option<NodeId> {
        let heirs = self.caught_up.iter().copied().filter(|&node| self.trust(node) != NodeTrust::Lost);
        heirs.min_by_key(|&node| (Reverse(self.is_steady(node)), self.votes_beside(node, voters)))
    }

    /// Returns whether a majority of these voters is left when any one zone is lost.
    fn survives_a_zone(&self, voters: &[NodeId]) -> bool {
        voters.iter().all(|&node| 2 * self.votes_beside(node, voters) < voters.len())
    }

    /// Returns a change after which the zone with most votes has a smaller share of them, if its loss would cost the quorum.
    fn spread(&self, voters: &[NodeId]) -> Option<VoteChange> {
        let steady = voters.iter().chain(&self.caught_up).filter(|&&node| self.is_steady(node));
        let zones: BTreeSet<_> = steady.map(|&node| self.zone(node)).collect();
        let are_steady = voters.iter().all(|&node| self.is_steady(node));
        if zones.len() < ZONES_MIN || !are_steady || self.survives_a_zone(voters) {
            return None;
        }
        let is_enough = |heir: NodeId| {
            voters.len() < META_VOTERS_MAX
                && self.is_steady(heir)
                && self.survives_a_zone(&[voters, &[heir]].concat())
        };
        let heir =
            self.best_heir(voters).filter(|&heir| voters.len() <= META_VOTERS_WANTED || is_enough(heir));
        let crowded =
            voters.iter().max_by_key(|&&node| (self.votes_beside(node, voters), node != self.leader));
        heir.map(VoteChange::Promote).or(crowded.copied().map(VoteChange::Demote))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a group whose nodes are in these zones. The first ones vote.
    fn group(zones: &str, voters: u64) -> MetaGroup {
        let node = |zone: char| PlacedNode { zone: zone.into(), trust: NodeTrust::Steady };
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
    fn votes_move_only_where_that_lets_the_group_survive_a_zone() {
        assert_eq!(settle(group("aabc", 3)), [1, 3, 4]);
        assert_eq!(settle(group("abcab", 4)), [1, 2, 3, 4, 5], "somebody wants five");
        assert_eq!(settle(group("aabbc", 5)), [1, 2, 3, 4, 5]);
        assert_eq!(settle(group("aaab", 3)), [1, 2, 3]);
        assert_eq!(settle(group("aaaaa", 4)), [1, 2, 3, 4]);
    }

    #[test]
    fn a_lost_voter_is_replaced_from_a_zone_without_a_vote_and_one_that_may_come_back_is_not() {
        let mut meta = group("abcac", 3);
        meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Unsure;
        assert_eq!(meta.next_change(), None);
        meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Lost;
        assert_eq!(settle(meta), [1, 2, 5]);
    }

    proptest! {
        #[test]
        fn with_three_zones_a_majority_survives_each(zones in "[a-d]{3,8}", voters in 1..=5_u64) {
            let meta = group(&zones, voters);
            let voters = settle(meta.clone());
            let survives = voters.iter().all(|&node| 2 * meta.votes_beside(node, &voters) < voters.len());
            prop_assert!(voters.len() >= META_VOTERS_WANTED && voters.contains(&meta.leader));
            prop_assert_eq!(survives, zones.chars().collect::<BTreeSet<_>>().len() >= ZONES_MIN);
        }
    }
}
