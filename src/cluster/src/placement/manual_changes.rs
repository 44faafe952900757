//! Predicts whether the rebalancer would undo a manual slot migration, from the slot table as it would be
//! afterwards.

use quorate_node::metadata::ClusterMetadata;
use quorate_primitives::GroupId;
use quorate_state::map::SlotSet;

/// Returns why some of `slots` would move again after migrating to the group `to`, or `None` if they would
/// stay. The rebalancer moves slots only if some groups have far more than others, and then gives every
/// group an equal share.
pub(crate) fn undoes_slot_move(metadata: &ClusterMetadata, slots: &SlotSet, to: GroupId) -> Option<String> {
    let moved = slots.without(&metadata.table().slots_of(to));
    let slots = metadata.table().with(slots, to).ranges().to_vec();
    let after = ClusterMetadata { slots, ..metadata.clone() };
    if !after.table().is_uneven(&after.groups_with_slots()) {
        return None;
    }
    let kept = after.balanced_table().slots_of(to);
    let lost = moved.without(&kept).len();
    let owned = after.table().slots_of(to).len();
    let share = kept.len();
    (lost > 0).then(|| {
        format!(
            "group {to} would own {owned} slots and its share is {share}, so {lost} of these would move again"
        )
    })
}
