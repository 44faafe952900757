//! Tests of a slot's table against a sorted map, and of copy-on-write sharing.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_primitives::key::Key;
use quorate_primitives::limits::KEY_BYTES_MAX;
use quorate_primitives::time::GroupTime;

use super::super::record::{RecordValue, Stamp, put_head};
use super::super::{Record, usage};
use super::*;
use crate::command::Content;
use crate::command::arbitrary::cases;
use crate::key_hash::hash_of;

fn key(number: u16) -> Key {
    let Some(rank) = number.checked_sub(UNUSUAL_KEYS_FROM) else {
        return Key::new(number % 2, &number.to_be_bytes()).unwrap();
    };
    // The lengths around 65,500 make records on both sides of the largest 16-bit offset.
    let len = match usize::from(rank) {
        0 => 0,
        rank if rank % 2 == 0 => 100 * rank,
        rank => KEY_BYTES_MAX + 1 - rank,
    };
    let mut name = vec![0; len];
    if let Some(first) = name.first_mut() {
        *first = rank as u8 % 4;
    }
    Key::new(0, &name).unwrap()
}

/// The keys from this number on are empty or long.
const UNUSUAL_KEYS_FROM: u16 = 60_000;

#[test]
fn empty_and_long_keys_mix_with_short_ones() {
    let mut table = filled(0..600);
    let unusual = UNUSUAL_KEYS_FROM..UNUSUAL_KEYS_FROM + 32;
    for number in unusual.clone() {
        assert_eq!(put(&mut table, number, 2, 3), None);
        assert_eq!(put(&mut table, number - UNUSUAL_KEYS_FROM + 600, 1, 3), None);
    }
    assert_eq!(table.validate(), Ok(()));
    for (new_version, value_len) in [(3, 8), (4, 0), (5, 100)] {
        for number in unusual.clone() {
            assert!(put(&mut table, number, new_version, value_len).is_some());
            assert_eq!(version(&table, number), Some(new_version));
        }
    }
    assert_eq!(table.validate(), Ok(()));
    for number in unusual {
        assert!(remove(&mut table, number).is_some());
    }
    assert_eq!((table.validate(), table.key_count()), (Ok(()), 632));
    assert!((0..632).all(|number| version(&table, number) == Some(1)));
}

/// Puts an entry whose value is `value_len` times the version's last byte.
fn put(table: &mut SlotTable, number: u16, version: u64, value_len: usize) -> Option<EntrySummary> {
    let stamp = Stamp {
        version,
        expiry_time: Some(GroupTime::from_ms(version % 3)),
        created_ms: GroupTime::ZERO,
        modified_ms: GroupTime::ZERO,
        is_probable_lock: false,
    };
    let key = key(number);
    let value = vec![version as u8; value_len];
    let key = KeyRef::from(&key);
    let mut record = Vec::new();
    put_head(&mut record, &stamp, key, &Content::Octets, value_len);
    let bytes = usage::entry_cost(&Record::from_validated(&record));
    let large = RecordValue::Owned(Bytes::from(value.clone())).into_large();
    if large.is_none() {
        record.extend_from_slice(&value);
    }
    let expiry_time = stamp.expiry_time;
    table.put(
        NewEntry {
            hash: hash_of(key),
            key,
            expiry_time,
            is_probable_lock: false,
            is_lock: false,
            record: &record,
            large,
        },
        bytes,
    )
}

fn remove(table: &mut SlotTable, number: u16) -> Option<EntrySummary> {
    let key = key(number);
    table.remove(hash_of((&key).into()), (&key).into()).map(|(summary, _)| summary)
}

fn version(table: &SlotTable, number: u16) -> Option<u64> {
    let key = key(number);
    let found = table.get(hash_of((&key).into()), (&key).into())?;
    let version = found.record.stamp.version;
    assert!(found.value().iter().all(|byte| *byte == version as u8), "another entry's value");
    Some(version)
}

fn filled(numbers: impl Iterator<Item = u16>) -> SlotTable {
    let mut table = SlotTable::default();
    for number in numbers {
        put(&mut table, number, 1, 3);
    }
    table
}

type Model = BTreeMap<(KeyHash, Key), (u64, usize)>;

fn sort_key(key: Key) -> (KeyHash, Key) {
    (hash_of((&key).into()), key)
}

fn agree(table: &SlotTable, model: &Model) -> Result<(), TestCaseError> {
    prop_assert_eq!(table.validate(), Ok(()));
    prop_assert_eq!(table.key_count(), model.len() as u64);
    let entries = table.iter().map(|found| {
        let record = found.record;
        (
            sort_key(Key::new(record.key.namespace, record.key.user_key).unwrap()),
            (record.stamp.version, found.value().len()),
        )
    });
    prop_assert!(entries.eq(model.clone()));
    Ok(())
}

proptest! {
    #![proptest_config(cases(64))]

    /// Inline and large values, equal tags and equal hashes, enough of them for branches to split and join.
    #[test]
    fn table_matches_btree_map_model(steps in prop::collection::vec((0..5u8, 0..300u16, 0..30usize), 0..1500)) {
        let mut table = SlotTable::default();
        let mut model = Model::new();
        for (version, (operation, number, len)) in (1..).zip(steps) {
            let position = sort_key(key(number));
            // First more is put than removed, then the other way round.
            let insert = if version < 900 { operation > 0 } else { operation > 3 };
            let (old, expected) = if insert {
                (put(&mut table, number, version, len), model.insert(position, (version, len)))
            } else {
                (remove(&mut table, number), model.remove(&position))
            };
            prop_assert_eq!(old.map(|old| old.expiry_time), expected.map(|(version, _)| Some(GroupTime::from_ms(version % 3))));
            if version % 50 == 0 {
                agree(&table, &model)?;
            }
        }
        agree(&table, &model)?;
        for number in 0..300 {
            let expected = model.get(&sort_key(key(number))).map(|(version, _)| *version);
            prop_assert_eq!(version(&table, number), expected);
        }
        for (hash, expiry_time) in model.keys().map(|(hash, _)| *hash).zip([0, 1, 2].into_iter().cycle()) {
            let expected = model.iter().find(|((h, _), (version, _))| *h == hash && version % 3 == expiry_time);
            prop_assert_eq!(table.key_expiring_at(hash, GroupTime::from_ms(expiry_time)), expected.map(|((_, key), _)| key.into()));
        }
    }
}

#[test]
fn clone_does_not_see_later_writes() {
    let mut table = filled(0..200);
    let frozen = table.clone();
    for number in (0..200).step_by(2) {
        remove(&mut table, number);
    }
    // Same length, slightly longer and slightly shorter: none may be overwritten in place.
    for (number, len) in [(1, 3), (3, 4), (5, 2)] {
        put(&mut table, number, 2, len);
        assert_eq!(version(&table, number), Some(2));
    }
    assert_eq!(frozen.iter().filter(|found| found.record.stamp.version == 1).count(), 200);
    assert!(frozen.iter().all(|found| *found.value() == [1; 3]));
    assert_eq!(table.iter().count(), 100);
}

#[test]
fn deletes_merge_small_leaves() {
    let mut table = filled(0..2000);
    assert!(table.leaves().count() <= 2000 / 3, "{} leaves", table.leaves().count());
    for number in (0..2000).filter(|number| number % 64 != 0) {
        remove(&mut table, number);
    }
    assert_eq!(table.validate(), Ok(()));

    // 32 keys are left. Test builds have pages of only 160 bytes, so a leaf has just a few keys.
    assert!(table.leaves().count() <= 2 * 32 / 3, "{} leaves", table.leaves().count());
    for number in 0..2000 {
        remove(&mut table, number);
    }
    assert_eq!((table.leaves().count(), table.bytes()), (0, 0));
}
