//! Tests of the expiry index against a sorted multiset, and of its memory use.

use proptest::prelude::*;
use quorate_primitives::time::GroupTime;

use super::*;
use crate::command::arbitrary::cases;

#[derive(Debug, Clone)]
enum Step {
    Insert(ExpiryItem),
    Remove(ExpiryItem),
    TakeExpired(u64, usize),
    Retain(Slot),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let any_item = || {
        let expiry_time = prop_oneof![9 => 0..40u64, 1 => Just(EXPIRY_TIME_MS_MAX.as_ms())];
        (expiry_time, prop_oneof![0..3u16, Just(SLOTS - 1)], 0..3u32)
            .prop_map(|(d, s, h)| ExpiryItem::new(GroupTime::from_ms(d), s, h))
    };
    let step = prop_oneof![
        12 => any_item().prop_map(Step::Insert),
        8 => any_item().prop_map(Step::Remove),
        1 => (0..40u64, 0..30usize).prop_map(|(now, max)| Step::TakeExpired(now, max)),
        1 => (0..12u16).prop_map(Step::Retain),
    ];
    prop::collection::vec(step, 0..400)
}

proptest! {
    #![proptest_config(cases(128))]

    #[test]
    fn index_matches_sorted_multiset(steps in steps()) {
        let mut index = ExpiryIndex::default();
        let mut model = Vec::<ExpiryItem>::new();
        for step in steps {
            match step {
                Step::Insert(item) => {
                    index.insert(item);
                    model.push(item);
                }
                Step::Remove(item) => {
                    index.remove(item);
                    if let Some(at) = model.iter().position(|other| *other == item) {
                        model.remove(at);
                    }
                }
                Step::TakeExpired(now_ms, max) => {
                    let expired = model.iter().take_while(|expired| expired.expiry_time_ms() <= GroupTime::from_ms(now_ms)).count();
                    prop_assert_eq!(index.count_expired(GroupTime::from_ms(now_ms)), expired);
                    let expected: Vec<ExpiryItem> = model.drain(..expired.min(max)).collect();
                    prop_assert_eq!(index.take_expired(GroupTime::from_ms(now_ms), max), expected);
                }
                Step::Retain(slot) => {
                    index.retain(|item| item.slot() != slot);
                    model.retain(|item| item.slot() != slot);
                }
            }
            model.sort();
            prop_assert_eq!(index.validate(), Ok(()));
            prop_assert!(index.iter().eq(model.iter().copied()));
            prop_assert_eq!(index.next_expiry_time(), model.first().map(|item| item.expiry_time_ms()));
        }
        model.sort_by_key(|item| (item.slot(), item.hash()));
        let rebuilt = ExpiryIndex::from_items(model);
        prop_assert_eq!(rebuilt.validate(), Ok(()));
        prop_assert!(rebuilt.iter().eq(index.iter()));
    }
}

#[test]
fn item_fields_round_trip() {
    let item = ExpiryItem::new(EXPIRY_TIME_MS_MAX, SLOTS - 1, u32::MAX - 1);
    assert_eq!(
        (item.expiry_time_ms(), item.slot(), item.hash()),
        (EXPIRY_TIME_MS_MAX, SLOTS - 1, u32::MAX - 1)
    );
    assert!(
        ExpiryItem::new(GroupTime::from_ms(1), 0, 0) > ExpiryItem::new(GroupTime::ZERO, SLOTS - 1, u32::MAX)
    );
    assert_eq!(size_of::<ExpiryItem>(), 12);
}

/// The index stores its items in sorted vectors, called runs. They must be full after ascending inserts,
/// and must merge and shrink when only 100 items are left.
#[test]
fn ascending_expiry_times_fill_runs() {
    let mut index = ExpiryIndex::default();
    for n in 0..10_000 {
        index.insert(ExpiryItem::new(GroupTime::from_ms(n), 0, 0));
    }
    assert_eq!(index.runs.len(), 10_000 / RUN_ITEMS_MAX);
    for n in (0..10_000).filter(|n| n % 100 != 0) {
        index.remove(ExpiryItem::new(GroupTime::from_ms(n), 0, 0));
    }
    assert!(index.runs.len() <= 2 * 100 / (RUN_ITEMS_MAX / 2), "{} runs for 100 items", index.runs.len());
    let capacity: usize = index.runs.iter().map(|run| run.items.capacity()).sum();
    assert!(capacity <= 100 + index.runs.len() * 2 * RUN_ITEMS_STEP, "capacity for {capacity} items");
}
