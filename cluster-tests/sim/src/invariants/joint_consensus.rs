//! The invariant of joint consensus: every quorum of one configuration intersects every quorum of the next
//! (Ongaro and Ousterhout 2014, section 6).
//!
//! This is checked at leaders. The simulator observes every change of a leader's configuration, because
//! each change must reach the disk before the next one starts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;

use super::{Invariant, InvariantResult, Leadership, Members, Replica};

/// Maximum number of voters in a simulation, counting old and new ones.
const VOTERS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct JointMembers {
    /// The last configuration observed at each leader, by group and leadership (term and node).
    last: BTreeMap<(u32, Leadership), Members>,
}

impl Invariant for JointMembers {
    fn name(&self) -> &'static str {
        "joint-members"
    }

    fn observe(&mut self, replica: &Replica) -> InvariantResult {
        if !replica.leads {
            return Ok(());
        }
        let now = &replica.members;
        let Some(before) = self.last.insert((replica.group, replica.vote.0), now.clone()) else {
            return Ok(());
        };
        if before == *now || quorums_intersect(&before.voters, &now.voters) {
            return Ok(());
        }
        Err(anyhow!("quorums of {:?} and {:?} can be disjoint", before.voters, now.voters))
    }
}

/// Whether every quorum of `old` has a node in common with every quorum of `new`.
fn quorums_intersect(old: &[BTreeSet<u64>], new: &[BTreeSet<u64>]) -> bool {
    let all: Vec<u64> =
        old.iter().chain(new).flatten().copied().collect::<BTreeSet<_>>().into_iter().collect();
    assert!(all.len() <= VOTERS_MAX, "simulated clusters are small");
    // Two disjoint quorums exist if and only if some old quorum's complement is a new quorum.
    // The bits of `chosen` select a subset of `all`.
    !(0..1_u32 << all.len()).any(|chosen| {
        let subset = |inside: bool| {
            let nodes = all.iter().enumerate().filter(move |(index, _)| (chosen >> index & 1 == 1) == inside);
            nodes.map(|(_, node)| *node).collect::<BTreeSet<u64>>()
        };
        is_quorum(old, &subset(true)) && is_quorum(new, &subset(false))
    })
}

fn is_quorum(config: &[BTreeSet<u64>], nodes: &BTreeSet<u64>) -> bool {
    config.iter().all(|voters| voters.intersection(nodes).count() * 2 > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_intersect_for_single_and_joint_changes_only() {
        let set = |nodes: &[u64]| nodes.iter().copied().collect::<BTreeSet<u64>>();
        let old = set(&[1, 2, 3]);
        let one_more = set(&[1, 2, 3, 4]);
        let other = set(&[3, 4, 5]);
        let meet = |old: &[&BTreeSet<u64>], new: &[&BTreeSet<u64>]| {
            let owned = |config: &[&BTreeSet<u64>]| config.iter().map(|&set| set.clone()).collect::<Vec<_>>();
            quorums_intersect(&owned(old), &owned(new))
        };
        assert!(meet(&[&old], &[&old]) && meet(&[&old], &[&one_more]));
        assert!(!meet(&[&old], &[&other]));
        assert!(meet(&[&old], &[&old, &other]) && meet(&[&old, &other], &[&other]));
    }
}
