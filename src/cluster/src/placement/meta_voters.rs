//! Placement of the voters of the meta group. Every node has a replica of the meta group, so only the voter
//! role moves. The choice depends on each node's `NodeTrust`: a *stable* node has been up for a while and has
//! free capacity, a *lost* one has been down for long or is being drained, and a *replaced* one has lost its
//! data and joined again under a new id.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_node::limits::META_VOTERS_MAX;
use quorate_primitives::NodeId;

use super::{NodeTrust, PlacedNode, REJOINED};
use crate::limits::META_VOTERS_TARGET;

/// The minimum number of zones over which voters are spread. With fewer zones, one of them always has at
/// least half the votes.
const ZONES_MIN: usize = 3;

const TOO_FEW_VOTERS: &str = "too few voters are on nodes that are not lost or draining";

/// The meta group, as its leader sees it.
#[derive(Debug, Clone)]
pub(crate) struct MetaGroup {
    pub(crate) nodes: BTreeMap<NodeId, PlacedNode>,
    pub(crate) replication_factor: usize,
    /// The number of voters that an operator has chosen, if the group is placed manually.
    pub(crate) manual_voters: Option<usize>,
    pub(crate) leader: NodeId,
    pub(crate) voters: BTreeSet<NodeId>,
    /// The learners that are caught up.
    pub(crate) caught_up: BTreeSet<NodeId>,
}

/// A promotion to voter, or a demotion to learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoteChange {
    Promote(NodeId),
    Demote(NodeId),
}

impl MetaGroup {
    /// Returns the next change with its reason, or `None` if there is none to make. In this order: demote a
    /// replaced voter, add a missing voter, demote a lost voter, spread the voters over the zones.
    pub(crate) fn next_change(&self) -> Option<(VoteChange, &'static str)> {
        if let Some(&node) = self.voters.iter().find(|&&node| self.trust(node) == NodeTrust::Replaced) {
            return Some((VoteChange::Demote(node), REJOINED));
        }
        let (lost, staying): (Vec<NodeId>, _) =
            self.voters.iter().partition(|&&node| self.trust(node).is_lost());
        if staying.len() < self.nodes.len().min(self.voters_target()) {
            if let Some(node) = self.best_candidate(&staying) {
                return Some((VoteChange::Promote(node), TOO_FEW_VOTERS));
            }
            // No learner can be promoted. A lost voter only raises the quorum, so it is demoted below,
            // unless the group would then have fewer than the minimum number of voters.
            if staying.len() < self.nodes.len().min(META_VOTERS_TARGET) {
                return None;
            }
        }
        if let Some(&node) = lost.first() {
            return Some((VoteChange::Demote(node), "the node is lost or being drained"));
        }
        if self.manual_voters.is_some() {
            return None;
        }
        Some((self.spread(&staying)?, "one zone has half of the votes or more"))
    }

    /// Returns the promotions that give the group its missing voters, with their reasons.
    pub(crate) fn promotions(mut self) -> impl Iterator<Item = (NodeId, &'static str)> {
        std::iter::from_fn(move || match self.next_change()? {
            (change @ VoteChange::Promote(node), TOO_FEW_VOTERS) => {
                self.apply_vote_change(change);
                Some((node, TOO_FEW_VOTERS))
            }
            _ => None,
        })
    }

    fn apply_vote_change(&mut self, change: VoteChange) {
        let (node, from, to) = match change {
            VoteChange::Promote(node) => (node, &mut self.caught_up, &mut self.voters),
            VoteChange::Demote(node) => (node, &mut self.voters, &mut self.caught_up),
        };
        from.remove(&node);
        to.insert(node);
    }

    /// Returns the number of voters that the meta group should have. Every key depends on the metadata, so
    /// this group must survive at least the failures that the data groups survive. Like CockroachDB's
    /// system ranges, it has five voters once there are five nodes.
    fn voters_target(&self) -> usize {
        let hosts = self.nodes.values().filter(|node| !node.trust.is_lost()).count();
        let least = if hosts >= META_VOTERS_MAX { META_VOTERS_MAX } else { META_VOTERS_TARGET };
        self.manual_voters.unwrap_or(self.replication_factor.clamp(least, META_VOTERS_MAX))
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
        let candidates = self.caught_up.iter().copied().filter(|&node| !self.trust(node).is_lost());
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
        let crowded =
            *voters.iter().max_by_key(|&&node| (self.voters_in_zone(node, voters), node != self.leader))?;
        let has_surplus = voters.len() > self.voters_target();
        // The other zones may have too few nodes, and a swap that gains nothing would repeat forever.
        let is_worth_a_swap = |candidate: NodeId| {
            !has_surplus && self.voters_in_zone(candidate, voters) + 1 < self.voters_in_zone(crowded, voters)
        };
        let candidate = self.best_candidate(voters).filter(|&node| is_enough(node) || is_worth_a_swap(node));
        candidate.map(VoteChange::Promote).or(has_surplus.then_some(VoteChange::Demote(crowded)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a meta group with one node for each letter of `zones`, which is the node's zone. The ids
    /// begin at 1. The first `voters` nodes vote, and the others are learners that have caught up.
    fn group(zones: &str, voters: u64) -> MetaGroup {
        let node = |zone: char| PlacedNode { zone: zone.into(), trust: NodeTrust::Stable };
        let nodes: BTreeMap<_, _> = (1..).zip(zones.chars().map(node)).collect();
        let (voters, caught_up) = nodes.keys().partition(|&&node| node <= voters);
        MetaGroup { nodes, replication_factor: 3, manual_voters: None, leader: 1, voters, caught_up }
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
        assert_eq!(settle(group("aaaa", 4)), [1, 2, 3, 4]);
    }

    #[test]
    fn lost_voter_is_replaced_but_suspect_voter_is_not() {
        let mut meta = group("abcabac", 5);
        meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Suspect;
        assert_eq!(meta.next_change(), None);
        meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Lost;
        assert_eq!(settle(meta), [1, 2, 4, 5, 7]);
    }

    #[test]
    fn replaced_voter_is_demoted_before_its_successor_is_promoted() {
        let mut meta = group("aaaa", 3);
        meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Replaced;
        assert_eq!(meta.next_change(), Some((VoteChange::Demote(3), REJOINED)));
        assert_eq!(settle(meta), [1, 2, 4]);
    }

    #[test]
    fn five_nodes_have_five_voters_and_fewer_follow_the_replication_factor() {
        for (zones, replication_factor, voters) in [
            ("aaaa", 1, 3),
            ("aaaa", 4, 4),
            ("aaaaa", 1, 5),
            ("aaaaa", 3, 5),
            ("aaaaaaa", 3, 5),
            ("aaaaa", 5, 5),
            ("aaaa", 5, 4),
            ("aaaaaaa", 7, META_VOTERS_MAX),
        ] {
            let meta = MetaGroup { replication_factor, ..group(zones, 3) };
            assert_eq!(meta.clone().promotions().count(), voters - 3, "{zones} {replication_factor}");
            assert_eq!(settle(meta).len(), voters, "{zones} {replication_factor}");
        }
    }

    #[test]
    fn spreading_over_zones_keeps_the_replication_factor() {
        let settled = |zones| settle(MetaGroup { replication_factor: 5, ..group(zones, 5) });
        assert_eq!(settled("aaabcb"), [1, 2, 4, 5, 6]);
        assert_eq!(settled("aaabca"), [1, 2, 3, 4, 5], "no choice of five voters survives zone a");
    }

    #[test]
    fn lost_voter_without_a_replacement_is_demoted_down_to_three_voters() {
        for (zones, voters, expected) in [("aaaaa", 5, &[1, 2, 4, 5][..]), ("aaa", 3, &[1, 2, 3][..])] {
            let mut meta = MetaGroup { replication_factor: 5, ..group(zones, voters) };
            meta.nodes.get_mut(&3).unwrap().trust = NodeTrust::Lost;
            assert_eq!(settle(meta), expected);
        }
    }

    #[test]
    fn manually_chosen_voters_stay_until_one_is_lost() {
        let mut meta = MetaGroup { manual_voters: Some(2), ..group("aabcc", 2) };
        assert_eq!(meta.next_change(), None);
        meta.nodes.get_mut(&2).unwrap().trust = NodeTrust::Lost;
        assert_eq!(settle(meta), [1, 3]);
    }

    proptest! {
        #[test]
        fn majority_survives_each_zone_if_any_choice_of_voters_does(zones in "[a-d]{3,8}", voters in 1..=5_u64) {
            let meta = group(&zones, voters);
            let voters = settle(meta.clone());
            let survives = voters.iter().all(|&node| 2 * meta.voters_in_zone(node, &voters) < voters.len());
            prop_assert!(voters.len() >= META_VOTERS_TARGET && voters.contains(&meta.leader));
            let target = meta.voters_target();

            // A majority survives the loss of a zone only if the zone has at most `target / 2` of the
            // voters.
            let usable: usize = ('a'..='d').map(|zone| zones.matches(zone).count().min(target / 2)).sum();
            prop_assert_eq!(survives, usable >= target);
        }
    }
}
