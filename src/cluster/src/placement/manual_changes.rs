//! Predicts whether the rebalancer would undo a manual change, by running the planner on the placement as it
//! would be after the change. Each function returns the planner's reason for undoing it, or `None`.
//!
//! Learners need no prediction, because the planner neither removes nor restores them. Leadership transfers
//! are always allowed: they copy no data, an operator may need one at once, and any election undoes them too.

use quorate_base::{GroupId, NodeId};
use quorate_node::metadata::ClusterMetadata;
use quorate_state::map::SlotSet;

use super::{MetaGroup, Move, MoveKind, Placement, VoteChange};
use crate::limits::PLANNED_MOVES_MAX;

impl Placement {
    /// Predicts the fate of making `node` a voter of `group`, or of removing it if `is_added` is false. A
    /// change that the planner completes on another node, such as by removing a different voter, is kept.
    pub(crate) fn undoes(mut self, group: GroupId, node: NodeId, is_added: bool) -> Option<String> {
        let voters = &self.groups.get(&group)?.voters;
        if voters.contains(&node) == is_added {
            return None;
        }
        let kind = if is_added { MoveKind::AddReplica } else { MoveKind::RemoveReplica };
        self.apply_move(&Move { kind, group, node, reason: String::new() });
        let of_replica =
            |next: &Move| next.kind != MoveKind::Lead && (next.group, next.node) == (group, node);
        let last = self.plan().into_iter().rfind(of_replica)?;
        (last.kind != kind).then_some(last.reason)
    }
}

impl MetaGroup {
    /// Like [`Placement::undoes`]. A removed voter returns as a learner, since every node has a replica.
    pub(crate) fn undoes(mut self, node: NodeId, is_added: bool) -> Option<String> {
        if self.voters.contains(&node) == is_added {
            return None;
        }
        let manual = if is_added { VoteChange::Promote(node) } else { VoteChange::Demote(node) };
        let opposite = if is_added { VoteChange::Demote(node) } else { VoteChange::Promote(node) };
        self.apply_vote_change(manual);
        let next = || self.next_change().inspect(|&(change, _)| self.apply_vote_change(change));
        let changes = std::iter::from_fn(next).take(PLANNED_MOVES_MAX);
        let (last, reason) = changes.filter(|(change, _)| [manual, opposite].contains(change)).last()?;
        (last == opposite).then(|| reason.to_owned())
    }

    pub(crate) fn apply_vote_change(&mut self, change: VoteChange) {
        let (node, from, to) = match change {
            VoteChange::Promote(node) => (node, &mut self.caught_up, &mut self.voters),
            VoteChange::Demote(node) => (node, &mut self.voters, &mut self.caught_up),
        };
        from.remove(&node);
        to.insert(node);
    }
}

/// Predicts the fate of migrating `slots` to the group `to`.
pub(crate) fn undoes_slot_move(metadata: &ClusterMetadata, slots: &SlotSet, to: GroupId) -> Option<String> {
    let moved = slots.without(&metadata.table().slots_of(to));
    let slots = metadata.table().with(slots, to).ranges().to_vec();
    let after = ClusterMetadata { slots, ..metadata.clone() };
    if !after.table().is_uneven(&after.groups_with_slots()) {
        return None;
    }
    let kept = after.balanced_table().slots_of(to);
    let lost = moved.without(&kept).len();
    let (owned, share) = (after.table().slots_of(to).len(), kept.len());
    (lost > 0).then(|| {
        format!(
            "group {to} would own {owned} slots and its share is {share}, so {lost} of these would move again"
        )
    })
}
