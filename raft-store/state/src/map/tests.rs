//! Differential tests of the map against the reference model, and tests of rules that need more keys than the
//! model uses.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_primitives::limits::{
    EXPIRED_PENDING_REMOVED_MAX, EXPIRED_PENDING_SHARE, EXPIRED_REMOVED_PER_COMMAND,
    EXPIRED_REMOVED_PER_ENTRY,
};
use quorate_primitives::time::{GroupTime, UnixTime};

use super::active_expiry::expiry_budget;
use super::model::Model;
use super::*;
use crate::command::arbitrary::{cases, commands, keys, lock_keys, on_lock, packed};
use crate::command::*;
use crate::key_hash::hash_of;
use crate::snapshot::{ChunkWriter, read_all};

#[derive(Debug, Clone)]
enum Step {
    /// Apply an entry whose time differs from the last one's by this much.
    Apply(i64, Vec<Command>),
    /// Continue with a map restored from a snapshot.
    Restore,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let apply = (-20..60i64, commands()).prop_map(|(by, commands)| Step::Apply(by, commands));
    prop::collection::vec(prop_oneof![9 => apply, 1 => Just(Step::Restore)], 1..50)
}

fn restored(map: &TtlMap) -> TtlMap {
    let chunks: Vec<_> = ChunkWriter::new(map.freeze()).collect();
    read_all(2, &chunks).unwrap()
}

fn check_against(model: &Model, map: &TtlMap) -> Result<(), TestCaseError> {
    prop_assert_eq!(map.validate(), Ok(()));
    prop_assert_eq!(
        (map.time_ms(), map.wall_ms(), map.version()),
        (model.time_ms, model.wall_ms, model.version)
    );
    prop_assert_eq!(map.stats(), model.stats());
    prop_assert_eq!(map.next_expiry_time(), model.next_expiry_time());
    for key in keys().into_iter().chain(lock_keys()) {
        let removed = model.removed.get(&key.slot()).copied();
        prop_assert_eq!(map.keyspace.slots().tombstone_version(key.slot()), removed.unwrap_or(0));
        prop_assert_eq!(map.get(&key), model.get(&key));
    }
    Ok(())
}

proptest! {
    #![proptest_config(cases(192))]

    /// One map applies the entire log, and another is periodically restored from snapshots. Both must match
    /// the model in every reply and read, and each other byte for byte.
    #[test]
    fn map_matches_reference_model(steps in steps()) {
        let mut model = Model::owning_all();
        let mut steady = TtlMap::owning_all();
        let mut restoring = TtlMap::owning_all();
        let mut time_ms = 1_000u64;
        for (step, wall_ms) in steps.into_iter().zip(1..) {
            match step {
                Step::Apply(by, commands) => {
                    time_ms = time_ms.saturating_add_signed(by);
                    let entry = packed(time_ms, wall_ms, &commands);
                    let expected = model.apply(GroupTime::from_ms(time_ms), UnixTime::from_ms(wall_ms), &commands);
                    prop_assert_eq!(&steady.apply(&entry).unwrap(), &expected);
                    prop_assert_eq!(&restoring.apply(&entry).unwrap(), &expected);
                }
                Step::Restore => restoring = restored(&restoring),
            }
            check_against(&model, &steady)?;
            check_against(&model, &restoring)?;
        }
        prop_assert_eq!(steady.digest(), restoring.digest());
        prop_assert!(ChunkWriter::new(steady.freeze()).eq(ChunkWriter::new(restoring.freeze())));
    }

    #[test]
    fn locks_match_reference_model(steps in prop::collection::vec((0..15u64, on_lock(), prop::bool::weighted(0.1)), 1..60)) {
        let mut model = Model::owning_all();
        let mut map = TtlMap::owning_all();
        let mut time_ms = 1_000;

        for (by, command, restores) in steps {
            if restores {
                map = restored(&map);
            }
            time_ms += by;
            let commands = [command];
            let expected = model.apply(GroupTime::from_ms(time_ms), UnixTime::from_ms(time_ms), &commands);
            prop_assert_eq!(map.apply(&packed(time_ms, time_ms, &commands)).unwrap(), expected);
            check_against(&model, &map)?;
        }
    }

    /// A frozen copy is unaffected by later entries, and a snapshot at any point plus the log tail equals the
    /// full log.
    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn snapshot_plus_log_tail_equals_full_log(before in entries(), after in entries()) {
        let mut map = TtlMap::owning_all();
        for entry in before.iter() { map.apply(entry).unwrap(); }
        let frozen = map.freeze();
        let digest = map.digest();
        let early: Vec<Vec<u8>> = ChunkWriter::new(map.freeze()).collect();
        for entry in after.iter() { map.apply(entry).unwrap(); }
        prop_assert_eq!(frozen.clone().digest(), digest);
        prop_assert!(ChunkWriter::new(frozen.clone()).eq(early), "a snapshot shows the moment of the freeze");
        for mut other in [TtlMap::from_frozen(frozen.clone()), restored(&TtlMap::from_frozen(frozen))] {
            prop_assert_eq!(other.validate(), Ok(()));
            for entry in &after {
                other.apply(entry).unwrap();
                prop_assert_eq!(other.validate(), Ok(()));
            }
            prop_assert!(ChunkWriter::new(other.freeze()).eq(ChunkWriter::new(map.freeze())));
            prop_assert_eq!((other.stats(), other.digest()), (map.stats(), map.digest()));
        }
    }
}

fn entries() -> impl Strategy<Value = Vec<CommandBatch>> {
    prop::collection::vec((0..2_000u64, commands()), 0..40)
        .prop_map(|entries| entries.iter().map(|(time_ms, commands)| packed(*time_ms, 0, commands)).collect())
}

fn numbered(number: usize) -> Key {
    Key::new(0, format!("key {number}").as_bytes()).unwrap()
}

fn set(key: Key, ttl_ms: u64) -> Command {
    let value = Bytes::from_static(b"v");
    let content = Content::Octets;
    Command::Set(Set { key, value, content, expiry: Expiry::AfterMs(ttl_ms), condition: Condition::None })
}

fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<Reply> {
    let replies = map.apply(&packed(time_ms, time_ms, commands)).unwrap().replies;
    assert_eq!(map.validate(), Ok(()));
    replies
}

/// Only a forged backup can label other bytes as text. An edit checks just the characters that it touches, so
/// the label stays. The HTTP API sends such a value as base64.
#[test]
fn edit_of_mislabelled_text_changes_only_its_range() {
    let mut map = TtlMap::owning_all();
    let key = numbered(0);
    let value = Bytes::from_static(b"\0\xc0");
    let set = Set {
        key: key.clone(),
        value,
        content: Content::Text,
        expiry: Expiry::Never,
        condition: Condition::None,
    };
    let edit = SetRange { key: key.clone(), offset: 0, value: Bytes::from_static(b"0"), len_max: u64::MAX };
    apply(&mut map, 100, &[Command::Set(set), Command::SetRange(edit)]);

    let Lookup::Hit(entry) = map.get(&key) else { panic!("the key exists") };
    assert_eq!((&entry.value[..], entry.content), (&b"0\xc0"[..], Content::Text));
}

#[test]
fn expiry_removes_limited_number_per_entry() {
    let mut map = TtlMap::owning_all();
    let many: Vec<Command> = (0..300).map(|n| set(numbered(n), 10 + n as u64 % 2)).collect();
    apply(&mut map, 100, &many);

    apply(&mut map, 200, &[]);
    let stats = map.stats();

    // A log entry removes 64 expired keys, plus 1/32 of all that have expired.
    assert_eq!((stats.keys, stats.expired_pending, stats.expired_total), (227, 227, 64 + 300 / 32));
    assert_eq!(stats.expired_pending_bytes, stats.bytes, "all of them are pending");
    assert!(
        (0..300).all(|n| map.get(&numbered(n)) == Lookup::Miss),
        "expired keys are invisible, whether or not they are removed"
    );

    // The earliest expiry times go first, and each command adds two removals to the budget.
    apply(&mut map, 200, &[set(numbered(1000), 50), set(numbered(1001), 50)]);
    assert_eq!(map.stats().keys, 227 - (64 + 2 * 2 + 227 / 32) + 2);
    assert_eq!(map.next_expiry_time(), Some(GroupTime::from_ms(110)));
    apply(&mut map, 200, &[]);
    assert_eq!(map.next_expiry_time(), Some(GroupTime::from_ms(111)));
}

#[test]
fn equal_expiry_times_expire_in_slot_hash_key_order() {
    let mut map = TtlMap::owning_all();
    let mut keys: Vec<Key> = (0..300).map(numbered).collect();

    // The hash tag puts these keys into the slot of `key 7`. Test builds have only 16 hashes, so some of
    // them tie on the hash too.
    keys.extend((0..20).map(|n| Key::new(9, format!("{{key 7}}{n}").as_bytes()).unwrap()));
    let many: Vec<Command> = keys.iter().map(|key| set(key.clone(), 10)).collect();
    apply(&mut map, 100, &many);
    keys.sort_by_key(|key| (key.slot(), hash_of(key.into()), key.clone()));
    while !keys.is_empty() {
        apply(&mut map, 200, &[]);
        keys.drain(..keys.len().min(expiry_budget(keys.len(), 0)));
        let left = map.keyspace.slots().tables().flat_map(|(_, table)| table.iter());
        assert!(left.map(|found| found.record.key).eq(keys.iter().map(KeyRef::from)));
    }
}

#[test]
fn expiry_order_is_unchanged_by_restore() {
    let mut map = TtlMap::owning_all();
    let many: Vec<Command> = (0..300).map(|n| set(numbered(n), 10)).collect();
    apply(&mut map, 100, &many);
    let mut other = restored(&map);
    let mut left = 300;
    for _ in 0..3 {
        apply(&mut map, 200, &[]);
        apply(&mut other, 200, &[]);
        assert_eq!(map.digest(), other.digest());
        left -= expiry_budget(left, 0);
    }
    assert_eq!(map.stats().expired_pending, left as u64);
}

/// Checks the documented limits on the work per entry and on how fast the backlog clears.
#[test]
fn large_expiry_backlog_clears_within_320_entries() {
    let mut pending = 500_000;
    let mut entries = 0;
    while pending > 0 {
        let removed = expiry_budget(pending, 0);
        assert!(removed <= EXPIRED_REMOVED_PER_ENTRY + EXPIRED_PENDING_REMOVED_MAX);
        pending = pending.saturating_sub(removed);
        entries += 1;
    }
    assert!(entries <= 320, "{entries} entries");
}

#[test]
fn expiry_budget_counts_only_expired_keys() {
    let mut map = TtlMap::owning_all();
    let many: Vec<Command> = (0..1200).map(|n| set(numbered(n), if n < 200 { 10 } else { 9_000 })).collect();
    apply(&mut map, 100, &many);
    apply(&mut map, 200, &[]);

    // A log entry removes 64 keys plus 1/32 of the 200 that have expired, not of all 1,200.
    assert_eq!(map.stats().expired_total, 64 + 200 / 32);
}

#[test]
fn expiry_keeps_up_with_key_creation() {
    let mut map = TtlMap::owning_all();
    for round in 0..20u64 {
        let many: Vec<Command> = (0..200).map(|n| set(numbered(round as usize * 200 + n), 1)).collect();
        map.apply(&packed(100 + 2 * round, 0, &many)).unwrap();
        let limit = 200 + EXPIRED_PENDING_SHARE as u64;
        assert!(map.stats().expired_pending <= limit, "{:?}", map.stats());
    }
    const { assert!(EXPIRED_REMOVED_PER_COMMAND > 1) }
}

#[test]
fn undecodable_entry_changes_nothing() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, 100, &[set(numbered(1), 1000)]);
    let digest = map.digest();
    let good = packed(200, 200, &[set(numbered(2), 1000), set(numbered(3), 1000)]);
    let truncated = good.as_bytes().slice(..good.as_bytes().len() - 1);
    assert!(map.apply(&CommandBatch::from_bytes(truncated).unwrap()).is_err());
    let long = [&good.as_bytes()[..], b"!"].concat();
    assert!(map.apply(&CommandBatch::from_bytes(long.into()).unwrap()).is_err());
    assert_eq!(map.digest(), digest);
}

#[test]
fn late_entry_does_not_rewind_clocks() {
    let mut map = TtlMap::owning_all();
    map.apply(&packed(100, 9_000, &[])).unwrap();
    map.apply(&packed(99, 9_500, &[])).unwrap();
    assert_eq!((map.time_ms(), map.wall_ms()), (GroupTime::from_ms(100), UnixTime::from_ms(9_000)));
    map.apply(&packed(100, 9_600, &[])).unwrap();
    assert_eq!((map.time_ms(), map.wall_ms()), (GroupTime::from_ms(100), UnixTime::from_ms(9_600)));
}

#[test]
fn unassigned_slots_drop_their_entries() {
    let mut map = TtlMap::owning_all();
    let all: Vec<Command> = (0..100).map(|n| set(numbered(n), 1000)).collect();
    apply(&mut map, 100, &all);
    let kept = numbered(5);
    let slots: SlotSet = [kept.slot()].into_iter().collect();
    let assign = |epoch, slots: &SlotSet| Command::AssignSlots(AssignSlots { epoch, slots: slots.clone() });

    assert_eq!(apply(&mut map, 100, &[assign(1, &slots)]), [Reply::Done]);
    assert!(matches!(map.get(&kept), Lookup::Hit(_)));
    assert_eq!(map.get(&numbered(6)), Lookup::NotOwner);
    assert_eq!(apply(&mut map, 100, &[set(numbered(6), 1)]), [Reply::Rejected(Rejection::NotOwner)]);

    assert!(map.take_dropped().is_some(), "dropped entries await freeing");
    assert!(map.take_dropped().is_none());

    apply(&mut map, 100, &[assign(1, &SlotSet::all())]);
    assert_eq!(map.owned(), (1, &slots), "a repeated epoch is ignored");
    apply(&mut map, 100, &[assign(2, &SlotSet::all())]);
    assert_eq!(map.get(&numbered(6)), Lookup::Miss, "regained empty");
    assert_eq!(map.version(), 101, "losing slots increments the version once");
}

#[test]
fn stored_value_does_not_retain_log_buffer() {
    let entry = packed(1, 1, &[set(numbered(1), 1000)]);
    let mut map = TtlMap::owning_all();
    map.apply(&entry).unwrap();
    let buffer = entry.as_bytes().as_ptr_range();
    let Lookup::Hit(hit) = map.get(&numbered(1)) else { panic!("just written") };
    assert!(!buffer.contains(&hit.value.as_ptr()));
}

#[test]
fn large_value_is_shared_by_reads_and_ttl_updates() {
    let large = Bytes::from(vec![7; record::INLINE_VALUE_BYTES_MAX + 1]);
    let Command::Set(command) = set(numbered(1), 1000) else { unreachable!() };
    let entry = packed(1, 1, &[Command::Set(Set { value: large, ..command })]);
    let mut map = TtlMap::owning_all();
    map.apply(&entry).unwrap();
    let read = |map: &TtlMap| match map.get(&numbered(1)) {
        Lookup::Hit(hit) => hit.value.as_ptr(),
        other => panic!("{other:?}"),
    };
    assert!(!entry.as_bytes().as_ptr_range().contains(&read(&map)), "the entry's buffer is kept alive");
    let before = read(&map);
    apply(&mut map, 2, &[Command::Persist(Persist { key: numbered(1), condition: Condition::None })]);
    assert_eq!(read(&map), before, "a new expiry time copies no large value");
}

#[test]
fn new_map_is_empty_and_owns_no_slots() {
    let map = TtlMap::new();
    assert_eq!(map.get(&numbered(1)), Lookup::NotOwner);
    assert_eq!((map.stats(), map.next_expiry_time()), (MapStats::default(), None));
}
