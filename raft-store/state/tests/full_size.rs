//! Tests of the map with production page sizes. The unit tests use small pages, so that a few keys cause many
//! splits and merges.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_state::command::{
    Append, BatchBuilder, Command, CommandBatch, Condition, Content, Copy, Delete, Expiry, Flush, Persist,
    Rename, Set, SetRange, Touch, Txn,
};
use quorate_state::map::{Lookup, TtlMap};
use quorate_state::snapshot::{ChunkWriter, read_all};

const KEYS: u64 = 6_000;

/// A deterministic pseudo-random generator (Steele, Lea and Flood, "SplitMix", 2014).
struct SplitMix(u64);

impl SplitMix {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }
}

/// Two thirds of the keys share a slot, and one in a hundred is very long.
fn key(number: u64) -> Key {
    let tag = if number.is_multiple_of(3) { "" } else { "{tag}" };
    let width = if number.is_multiple_of(100) { 1_000 } else { 1 };
    Key::new((number % 2) as u16, format!("{tag}{number:0width$}").as_bytes())
        .expect("the key is within the length limit")
}

fn value(rng: &mut SplitMix) -> Bytes {
    let len = match rng.below(20) {
        0 => 1_000 + rng.below(50),
        1 => 1_000 * rng.below(9),
        _ => rng.below(200),
    };
    vec![rng.below(256) as u8; len as usize].into()
}

/// Returns a random command. Out of 20 commands, `sets` are sets and `16 - sets` are deletes, so `sets`
/// decides whether the map grows or shrinks.
fn command(rng: &mut SplitMix, sets: u64) -> Command {
    let key = key(rng.below(KEYS));
    let condition = Condition::None;
    match rng.below(20) {
        what if what < sets => {
            let expiry = if rng.below(2) == 0 { Expiry::Never } else { Expiry::AfterMs(rng.below(9_000)) };
            Command::Set(Set { key, value: value(rng), content: Content::Octets, expiry, condition })
        }
        what if what < 16 => Command::Delete(Delete { key, condition }),
        16 => Command::Touch(Touch { key, ttl_ms: rng.below(9_000), condition }),
        17 => Command::Persist(Persist { key, condition }),
        18 => redis(rng, key),
        _ => {
            let suffix = value(rng);
            let len_max = 20_000;
            Command::Append(Append { key, suffix, content: Content::Octets, len_max, condition })
        }
    }
}

fn redis(rng: &mut SplitMix, first: Key) -> Command {
    let from = first.clone();
    let to = key(rng.below(KEYS));
    let rename = Command::Rename(Rename { from: to.clone(), to: first.clone(), if_absent: false });
    match rng.below(400) {
        0 => Command::Flush(Flush::all_slots(Some(rng.below(2) as u16))),
        at if at < 100 => rename,
        at if at < 200 => Command::Copy(Copy { from, to, replace: true }),
        _ => {
            let offset = rng.below(3_000);
            let value = value(rng);
            let edit = Command::SetRange(SetRange { key: to, offset, value, len_max: 20_000 });
            Command::Txn(Txn::new(vec![(first, Condition::Absent)], vec![edit, rename]))
        }
    }
}

fn entry(rng: &mut SplitMix, time_ms: u64, sets: u64) -> CommandBatch {
    let mut packer = BatchBuilder::new();
    for _ in 0..40 {
        packer.push(&command(rng, sets));
    }
    packer.finish(GroupTime::from_ms(time_ms), UnixTime::ZERO)
}

fn restored(map: &TtlMap) -> TtlMap {
    let chunks: Vec<_> = ChunkWriter::new(map.freeze()).collect();
    read_all(2, &chunks).expect("the snapshot is complete")
}

/// Grows and shrinks a map, applying the same entries to copies restored from its snapshots.
#[test]
#[ignore = "slow: over a second of CPU time"]
fn a_map_and_its_restored_copies_stay_the_same() {
    let mut map = TtlMap::owning_all();
    let mut rng = SplitMix(7);
    let mut copies: Vec<TtlMap> = Vec::new();
    for round in 0..600 {
        if round % 120 == 60 {
            copies.push(restored(&map));
        }
        let entry = entry(&mut rng, 10 * round, if round % 300 < 200 { 14 } else { 2 });
        let replies = map.apply(&entry).unwrap();
        for copy in &mut copies {
            assert_eq!(copy.apply(&entry).unwrap(), replies, "round {round}");
        }
        if round % 50 == 49 {
            assert_eq!(map.validate(), Ok(()), "round {round}");
        }
    }
    assert!(map.stats().keys > 100, "{:?}", map.stats());
    for copy in copies {
        assert_eq!(copy.validate(), Ok(()));
        assert_eq!((copy.stats(), copy.digest()), (map.stats(), map.digest()));
    }
}

/// Every value reads back unchanged, regardless of how it is stored.
#[test]
fn reads_return_what_was_written() {
    let mut map = TtlMap::owning_all();
    let mut rng = SplitMix(8);
    let mut written = BTreeMap::new();
    for _ in 0..3 * KEYS {
        let key = key(rng.below(KEYS));
        let value = value(&mut rng);
        written.insert(key.clone(), value.clone());
        let content = Content::Json;
        let expiry = Expiry::Never;
        let mut packer = BatchBuilder::new();
        packer.push(&Command::Set(Set { key, value, content, expiry, condition: Condition::None }));
        map.apply(&packer.finish(GroupTime::from_ms(1), UnixTime::from_ms(1))).unwrap();
    }
    for map in [&restored(&map), &map] {
        for (key, value) in &written {
            let Lookup::Hit(entry) = map.get(key) else { panic!("{key:?} is gone") };
            assert!(entry.value == value, "{key:?}");
        }
    }
}
