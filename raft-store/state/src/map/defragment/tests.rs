//! Defragmentation reaches every kind of block, and changes neither the state nor a frozen view.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_primitives::key::Key;

use super::*;
use crate::collection::{Collection, PagedList};
use crate::command::arbitrary::{cases, commands, packed};
use crate::command::{Command, Condition, Content, Expiry, Set};
use crate::map::Leaf;
use crate::snapshot::ChunkWriter;

/// Returns the blocks that no frozen view shares.
fn list(map: &mut TtlMap) -> Vec<ListedBlock> {
    let (mut places, mut blocks) = (Place::ROOTS.to_vec(), Vec::new());
    while let Some(place) = places.pop() {
        map.list_blocks(place, |block| blocks.push(block), |below| places.push(below)).ok();
    }
    blocks
}

/// Returns how many of the blocks have moved.
fn move_all(map: &mut TtlMap, blocks: &[ListedBlock]) -> usize {
    blocks.iter().filter(|block| matches!(map.move_block(**block), Ok(Some(_)))).count()
}

fn set(name: &str, value: Vec<u8>, content: Content) -> Command {
    let key = Key::new(1, name.as_bytes()).unwrap();
    // Tests have a weak hash, so equal times would give runs of the expiry index the same first item.
    let expiry = Expiry::AfterMs(name.bytes().fold(0, |ms, byte| 10 * ms + u64::from(byte)));
    Command::Set(Set { key, value: value.into(), content, expiry, condition: Condition::None })
}

/// Returns a map with a deep tree of small and large strings, and a list of several runs.
fn filled() -> TtlMap {
    let mut items = PagedList::default();
    for number in 0..100 {
        items.insert(number, format!("item {number}").as_bytes());
    }
    let strings =
        (0..300).map(|number| set(&format!("{{a}}{number}"), vec![7; number % 20], Content::Octets));
    let list = set("list", Vec::new(), Content::Collection(Collection::List(items)));

    let mut map = TtlMap::owning_all();
    map.apply(&packed(1, 1, &strings.chain([list]).collect::<Vec<_>>())).unwrap();
    map
}

/// Returns the addresses of the leaves' pages and of the large strings, and an item of each list.
fn data_addresses(map: &TtlMap) -> Vec<usize> {
    let tables = || map.keyspace.slots().tables().map(|(_, table)| table);
    let mut addresses: Vec<usize> =
        tables().flat_map(|table| table.leaves().map(Leaf::page_address)).collect();
    for found in tables().flat_map(|table| table.iter()).filter(|found| found.record.is_large()) {
        match found.collection().as_deref() {
            Some(Collection::List(items)) => addresses.extend(items.iter().map(|item| item.as_ptr().addr())),
            _ => addresses.push(found.value().as_ptr().addr()),
        }
    }
    addresses
}

#[test]
fn every_page_and_value_is_listed_once_and_moves() {
    let mut map = filled();
    let (digest, before) = (map.digest(), data_addresses(&map));

    let blocks = list(&mut map);
    let addresses: BTreeSet<usize> = blocks.iter().map(|block| block.address).collect();
    assert_eq!(addresses.len(), blocks.len());
    assert!(blocks.iter().any(|block| matches!(block.place.path, Path::ExpiryRun(_))));
    assert!(blocks.iter().any(|block| matches!(block.place.path, Path::List { run: Some(1..), .. })));

    assert_eq!(move_all(&mut map, &blocks), blocks.len());
    let unmoved = before.iter().zip(data_addresses(&map)).filter(|(before, after)| *before == after);
    assert_eq!((unmoved.count(), map.validate(), map.digest()), (0, Ok(()), digest));
}

#[test]
fn blocks_of_a_frozen_view_stay_shared() {
    let mut map = filled();
    let blocks = list(&mut map);
    let view = map.frozen_view();

    let is_in_tables = |block: &&ListedBlock| !matches!(block.place.path, Path::ExpiryRun(_));
    for block in blocks.iter().filter(is_in_tables) {
        assert_eq!(map.move_block(*block), Err(SharedWithView));
    }

    // A write copies the path to its leaf, beside which everything is still shared.
    map.apply(&packed(2, 2, &[set("{a}1", Vec::new(), Content::Octets)])).unwrap();
    let retained = view.retained_bytes(Some(&map));
    let blocks = list(&mut map);
    assert!(move_all(&mut map, &blocks) > 0);
    assert_eq!(view.retained_bytes(Some(&map)), retained);
}

proptest! {
    #![proptest_config(cases(64))]

    /// The blocks are listed before an entry and moved after it, so some of their places have changed.
    #[test]
    fn replica_that_defragments_stays_identical(entries in prop::collection::vec(commands(), 1..30)) {
        let (mut steady, mut moving) = (TtlMap::owning_all(), TtlMap::owning_all());
        for (time_ms, commands) in (1..).step_by(7).zip(entries) {
            let blocks = list(&mut moving);
            let entry = packed(time_ms, time_ms, &commands);
            prop_assert_eq!(moving.apply(&entry).unwrap(), steady.apply(&entry).unwrap());

            move_all(&mut moving, &blocks);
            prop_assert_eq!(moving.validate(), Ok(()));
        }
        prop_assert!(ChunkWriter::new(steady.freeze()).eq(ChunkWriter::new(moving.freeze())));
    }
}
