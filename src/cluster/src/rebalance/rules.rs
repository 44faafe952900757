//! Decides which steps are due and allowed, without I/O.

use std::collections::BTreeSet;

use quorate_api::error::Error;
use quorate_api::types::{MoveKind, MoveView, Operation, OperationKind};
use quorate_node::metadata::{ClusterMetadata, SLOT_MIGRATION_KINDS};
use quorate_primitives::GroupId;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::time::UnixTime;

use crate::limits::REBALANCE_PAUSE;
use crate::membership::is_transient;
use crate::placement::{Move, Placement};

// The reasons that operations and plans show. A running operation is also recognized by its reason.
pub(super) const UNEVEN_SLOTS: &str = "some groups have far more slots than others";
pub(super) const MORE_NODES: &str =
    "the cluster has grown, and needs more groups to give its nodes equal shares";
const CANCELLED_SLOTS: &str = "they stay until rebalancing is resumed, because a move was cancelled";

/// Returns whether an immediate retry would fail with the same error. That is not so after a change of
/// leader, which refuses the operation only for a moment or leaves its outcome unknown.
pub(super) fn would_recur(error: &Error) -> bool {
    !is_transient(error) && error.outcome != Some(Outcome::Unknown)
}

/// Returns the rebalancer's operations (those with a `reason`) that failed within [`REBALANCE_PAUSE`] and
/// would fail again. An operation that failed because its node stopped has no `error`, and is left out.
fn recent_failures(metadata: &ClusterMetadata, now_ms: UnixTime) -> impl Iterator<Item = &Operation> {
    metadata.operations.iter().filter(move |operation| {
        let is_recent = u128::from(now_ms.ms_apart(operation.updated_ms)) < REBALANCE_PAUSE.as_millis();
        operation.error.as_ref().is_some_and(would_recur) && operation.reason.is_some() && is_recent
    })
}

/// Returns whether the cluster should get more groups, and is healthy enough for that.
pub(super) fn lacks_groups(metadata: &ClusterMetadata, placement: &Placement, total: usize) -> bool {
    metadata.adds_groups && metadata.groups.len() < total && placement.is_healed()
}

pub(super) fn may_add_groups(metadata: &ClusterMetadata, now_ms: UnixTime) -> bool {
    metadata.running().next().is_none()
        && !metadata.slot_migration_paused
        && !recent_failures(metadata, now_ms).any(|failed| failed.kind == OperationKind::AddGroups)
}

/// Returns a new group that lost a node, and with it its quorum, before it had all its replicas. It owns no
/// slots and can never elect a leader, so the rebalancer removes it and adds another if the cluster needs
/// one.
pub(super) fn abandoned_group(metadata: &ClusterMetadata, placement: &Placement) -> Option<GroupId> {
    if !metadata.adds_groups || metadata.running().next().is_some() {
        return None;
    }
    placement.groups.iter().find_map(|(&id, group)| {
        let is_abandoned = group.leader.is_none()
            && group.voters.iter().any(|&node| placement.trust(node).is_lost())
            && !metadata.groups_with_slots().contains(&id);
        is_abandoned.then_some(id)
    })
}

/// Returns the next replica move. During a slot migration, which can take hours, only repairs are made.
pub(super) fn next_replica(
    metadata: &ClusterMetadata,
    placement: &mut Placement,
    now_ms: UnixTime,
) -> Option<Move> {
    if metadata.running().any(|operation| !SLOT_MIGRATION_KINDS.contains(&operation.kind)) {
        return None;
    }
    let mut stuck: BTreeSet<GroupId> =
        recent_failures(metadata, now_ms).filter_map(|failed| failed.group).collect();
    let moves_slots = metadata.running().next().is_some();
    if moves_slots {
        // Groups without slots are being added or removed.
        let table = metadata.table();
        stuck.extend(metadata.groups.keys().filter(|&&group| table.slots_of(group).is_empty()));
    }
    for (id, group) in &mut placement.groups {
        group.is_stuck |= stuck.contains(id);
    }
    if moves_slots { placement.repair() } else { placement.replica_move() }
}

/// Returns the groups that should receive slots, if the distribution is very uneven or is already being
/// evened out.
pub(super) fn slot_moves(metadata: &ClusterMetadata) -> Vec<MoveView> {
    let table = metadata.table();
    let groups = metadata.groups_with_slots();
    let has_started = metadata.running().any(|operation| operation.reason.as_deref() == Some(UNEVEN_SLOTS));
    if !has_started && !table.is_uneven(&groups) {
        return Vec::new();
    }
    let why = if metadata.slot_migration_paused { CANCELLED_SLOTS } else { UNEVEN_SLOTS };
    let target = table.balanced_among(&groups);
    let gets = |group| {
        let count = target.slots_of(group).without(&table.slots_of(group)).len();
        let reason = format!("{count} slots: {why}");
        (count > 0).then_some(MoveView { kind: MoveKind::MoveSlots, group, node: None, reason })
    };
    groups.into_iter().filter_map(gets).collect()
}

#[cfg(test)]
mod tests {
    use quorate_api::error::ErrorKind;
    use quorate_api::types::OperationState;
    use quorate_node::errors::conflict;
    use quorate_node::metadata::new_operation;
    use quorate_node::metadata::testing::bootstrap;
    use quorate_primitives::NodeId;

    use super::*;
    use crate::placement::{NodeTrust, PlacedGroup, PlacedNode};

    /// Returns the group of the next move, given these operations and an empty node 4. `first_node` is the
    /// state of node 1. The time is 100,000 ms.
    fn next_group(operations: &[Operation], first_node: NodeTrust) -> Option<GroupId> {
        let metadata =
            ClusterMetadata { operations: operations.to_vec(), ..bootstrap(3, 3).initial_metadata() };
        let node = |id| PlacedNode {
            zone: String::new(),
            trust: if id == 1 { first_node } else { NodeTrust::Stable },
        };
        let group =
            |voters: &BTreeSet<NodeId>| PlacedGroup { voters: voters.clone(), ..PlacedGroup::default() };
        let mut placement = Placement {
            replication_factor: 3,
            nodes: (1..=4).map(|id| (id, node(id))).collect(),
            groups: metadata.groups.iter().map(|(&id, voters)| (id, group(voters))).collect(),
            sentinel_master: None,
        };
        next_replica(&metadata, &mut placement, UnixTime::from_ms(100_000)).map(|next| next.group)
    }

    #[test]
    fn only_a_membership_change_blocks_a_repair() {
        assert_eq!(next_group(&[], NodeTrust::Stable), Some(1));
        for long in SLOT_MIGRATION_KINDS {
            let running = [new_operation(1, long, None, None)];
            assert_eq!(next_group(&running, NodeTrust::Stable), None, "{long}");
            assert_eq!(next_group(&running, NodeTrust::Lost), Some(1), "{long}");
        }
        assert_eq!(
            next_group(&[new_operation(1, OperationKind::AddVoter, Some(2), Some(4))], NodeTrust::Lost),
            None
        );
    }

    #[test]
    fn groups_are_not_added_during_an_operation_or_after_a_failure_or_cancellation() {
        let mut metadata = bootstrap(3, 1).initial_metadata();
        assert!(may_add_groups(&metadata, UnixTime::from_ms(100_000)));
        let growth = Operation {
            reason: Some(MORE_NODES.to_owned()),
            ..new_operation(1, OperationKind::AddGroups, None, None)
        };
        metadata.record(growth.clone());
        assert!(!may_add_groups(&metadata, UnixTime::from_ms(100_000)));
        metadata.record(Operation {
            state: OperationState::Failed,
            error: Some(conflict("failed")),
            updated_ms: UnixTime::from_ms(99_000),
            ..growth
        });

        // A failure delays the next attempt by `REBALANCE_PAUSE`, which is 30 s.
        assert!(
            !may_add_groups(&metadata, UnixTime::from_ms(100_000))
                && may_add_groups(&metadata, UnixTime::from_ms(200_000))
        );
        metadata.slot_migration_paused = true;
        assert!(!may_add_groups(&metadata, UnixTime::from_ms(200_000)));
    }

    #[test]
    fn groups_are_healed_before_more_are_added() {
        let metadata = ClusterMetadata { adds_groups: true, ..bootstrap(3, 1).initial_metadata() };
        let node = PlacedNode { zone: String::new(), trust: NodeTrust::Stable };
        let adds_a_group = |voters| {
            let placement = Placement {
                replication_factor: 3,
                nodes: (1..=3).map(|id| (id, node.clone())).collect(),
                groups: [(1, PlacedGroup { voters, leader: Some(1), ..PlacedGroup::default() })].into(),
                sentinel_master: None,
            };
            lacks_groups(&metadata, &placement, 2)
        };

        assert!(!adds_a_group(BTreeSet::from([1, 2])));
        assert!(adds_a_group(BTreeSet::from([1, 2, 3])));
    }

    #[test]
    fn only_a_new_group_whose_node_is_lost_is_abandoned() {
        let mut metadata = bootstrap(3, 1).initial_metadata();
        let new = metadata.add_group(3);
        let abandoned = |trust: NodeTrust| {
            // Neither group has a leader, but group 1 owns slots.
            let group =
                |voters: &BTreeSet<NodeId>| PlacedGroup { voters: voters.clone(), ..PlacedGroup::default() };
            let placement = Placement {
                replication_factor: 3,
                nodes: (1..=3).map(|id| (id, PlacedNode { zone: String::new(), trust })).collect(),
                groups: metadata.groups.iter().map(|(&id, voters)| (id, group(voters))).collect(),
                sentinel_master: None,
            };
            abandoned_group(&metadata, &placement)
        };
        assert_eq!([NodeTrust::Suspect, NodeTrust::Lost].map(abandoned), [None, new]);
    }

    #[test]
    fn failed_move_delays_only_its_own_group() {
        let failed = |updated_ms| Operation {
            state: OperationState::Failed,
            reason: Some(String::new()),
            error: Some(conflict("failed")),
            updated_ms,
            ..new_operation(1, OperationKind::AddVoter, Some(1), Some(4))
        };

        // The first failure is 1 s old. The second is 40 s old, which is more than `REBALANCE_PAUSE`.
        assert_eq!(next_group(&[failed(UnixTime::from_ms(99_000))], NodeTrust::Lost), Some(2));
        assert_eq!(next_group(&[failed(UnixTime::from_ms(60_000))], NodeTrust::Lost), Some(1));
    }

    #[test]
    fn move_that_met_a_change_of_leader_is_repeated_at_once() {
        let failed = |kind| Operation {
            state: OperationState::Failed,
            reason: Some(String::new()),
            error: Some(Error::not_applied(kind, "failed")),
            updated_ms: UnixTime::from_ms(99_000),
            ..new_operation(1, OperationKind::AddVoter, Some(1), Some(4))
        };
        assert_eq!(next_group(&[failed(ErrorKind::NoLeader)], NodeTrust::Lost), Some(1));
        // The leader was killed, or it was deposed after it had proposed the change.
        for error in [None, Some(Error::unknown(ErrorKind::Internal, "failed"))] {
            assert_eq!(
                next_group(&[Operation { error, ..failed(ErrorKind::NoLeader) }], NodeTrust::Lost),
                Some(1)
            );
        }
        assert_eq!(next_group(&[failed(ErrorKind::Timeout)], NodeTrust::Lost), Some(2));
    }
}
