//! Balance, slot movement and fragmentation as groups are added and removed.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::*;

fn balanced_among(groups: impl IntoIterator<Item = GroupId>) -> SlotTable {
    SlotTable::default().balanced_among(&groups.into_iter().collect())
}

fn range(first: Slot, last: Slot, group: GroupId) -> SlotRange {
    SlotRange { first, last, group }
}

/// Returns the number of slots whose owner differs.
fn moved(before: &SlotTable, after: &SlotTable) -> usize {
    (0..SLOTS).filter(|&slot| before.group_of(slot) != after.group_of(slot)).count()
}

/// An arc is one contiguous range of slots.
#[test]
fn a_new_cluster_has_one_arc_for_each_group() {
    let thirds = [range(0, 5461, 1), range(5462, 10922, 2), range(10923, 16383, 3)];
    assert_eq!(balanced_among(1..=3).ranges(), thirds);
    for groups in [1, 2, 7, 64, 1024] {
        assert_eq!(balanced_among(1..=groups).ranges().len(), groups as usize);
    }
}

#[test]
fn adding_and_removing_a_group_causes_little_fragmentation() {
    for groups in [3, 16, 64] {
        let before = balanced_among(1..=groups);
        let after = before.balanced_among(&(1..=groups + 1).collect());
        assert_eq!(moved(&before, &after), after.slots_of(groups + 1).len());
        let pieces = after.ranges().len();

        // If the new group took a separate range from each old one, there would be `2 * groups` ranges.
        assert!(pieces <= groups as usize * 7 / 4, "{pieces} ranges for {groups} groups and one");
        let again = after.balanced_among(&(1..=groups).collect());
        assert_eq!(again.ranges().len(), groups as usize);
    }
}

/// The table in `docs/concepts/architecture.md`.
#[test]
fn a_new_group_moves_only_its_share() {
    for (groups, slots) in [(1, 8192), (3, 4096), (4, 3276), (9, 1638)] {
        let before = balanced_among(1..=groups);
        assert_eq!(moved(&before, &before.balanced_among(&(1..=groups + 1).collect())), slots);
    }
}

#[test]
fn a_cluster_that_grows_group_by_group_stays_in_few_pieces() {
    let grown = |table: SlotTable, groups| table.balanced_among(&(1..=groups).collect());
    for (groups, ranges_max) in [(8, 21), (16, 79), (64, 1222)] {
        assert!((1..=groups).fold(SlotTable::default(), grown).ranges().len() <= ranges_max, "{groups}");
    }
}

#[test]
fn table_without_groups_has_no_owners() {
    let table = balanced_among([7]).balanced_among(&BTreeSet::new());
    assert_eq!(table, SlotTable::default());
    assert_eq!((table.group_of(0), table.slots_of(1).len()), (None, 0));
    assert_eq!(balanced_among([7]).ranges(), [range(0, SLOTS - 1, 7)]);
    assert_eq!(balanced_among([7]).group_of(SLOTS), None);
}

#[test]
fn ranges_with_gaps_or_overlaps_are_rejected() {
    let range = |first, last| range(first, last, 1);
    let bad = [
        vec![range(1, 16383)],
        vec![range(0, 5), range(7, 16383)],
        vec![range(0, 5), range(5, 16383)],
        vec![range(0, 5), range(6, 5)],
        vec![range(0, 16382)],
        vec![range(0, 16384)],
        vec![range(0, 65535)],
    ];
    for ranges in bad {
        assert!(SlotTable::from_ranges(ranges.clone()).is_err(), "{ranges:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Applies to any starting table, including a heavily fragmented one.
    #[test]
    fn shares_are_equal_and_movement_is_minimal(
        // `cuts` has the slots at which a new range begins, and `owners` has the group of each range.
        cuts in btree_set(0..SLOTS, 0..200), owners in vec(1..40u32, 201), groups in btree_set(1..60u32, 1..50),
    ) {
        let mut owners = owners.into_iter();
        let mut owner = owners.next();
        let slots = (0..SLOTS).map(|slot| {
            if cuts.contains(&slot) {
                owner = owners.next();
            }
            owner.unwrap()
        });
        let before = SlotTable::from_owners(&slots.collect::<Vec<_>>());
        let after = before.balanced_among(&groups);
        let least = usize::from(SLOTS) / groups.len();
        let mut gained = 0;
        for &group in &groups {
            let own = after.slots_of(group).len();
            let had = before.slots_of(group).len();
            prop_assert!((least..=least + 1).contains(&own));
            gained += own.saturating_sub(had);
        }

        // No assignment could move fewer slots than the groups have gained.
        prop_assert_eq!(moved(&before, &after), gained);
        prop_assert_eq!(after.balanced_among(&groups), after.clone());
        prop_assert_eq!(SlotTable::from_ranges(after.ranges().iter().copied()), Ok(after.clone()));
        let json = serde_json::to_string(&after).unwrap();
        prop_assert_eq!(serde_json::from_str::<SlotTable>(&json).unwrap(), after);
    }
}
