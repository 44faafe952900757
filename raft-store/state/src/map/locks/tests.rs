//! Tests of which entries are locks, and of what spares them.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;

use crate::command::arbitrary::packed;
use crate::command::*;
use crate::map::{ChangeKind, Lookup, NamespaceTable, Position, SlotSet, TtlMap};
use crate::snapshot::{ChunkWriter, read_all};

const VALUE: &str = r#"{"owner":"ann","fence":1}"#;
/// The locks of [`populated`].
const LOCKS: [&str; 3] = ["lock:{t}acquired", "lock:alone", "lock:{t}compressed"];
/// The other keys of [`populated`], each of which lacks one property of a lock.
const OTHERS: [&str; 4] = ["{t}name", "lock:{t}value", "lock:{t}copy", "lock:endless"];

fn key(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

fn acquire(key: Key) -> Command {
    Command::AcquireLock(AcquireLock::new(key, "ann".to_owned(), 1_000))
}

fn set_nx(name: &str, value: impl Into<Bytes>) -> Set {
    let (content, expiry, condition) = (Content::Octets, Expiry::AfterMs(1_000), Condition::Absent);
    Set { key: key(name), value: value.into(), content, expiry, condition }
}

fn apply(map: &mut TtlMap, commands: &[Command]) {
    let replies = map.apply(&packed(1, 0, commands)).unwrap().replies;
    assert!(!replies.iter().any(|reply| matches!(reply, Reply::Rejected(_))), "{replies:?}");
    assert_eq!(map.validate(), Ok(()));
}

/// Returns a map with the [`LOCKS`], the [`OTHERS`], and a fill lease for a key with the prefix of locks.
fn populated() -> TtlMap {
    let content = Content::Compressed(Box::new(Content::Json.tagged(Tags::of(["red"]).unwrap())));
    let mut map = TtlMap::owning_all();
    apply(
        &mut map,
        &[
            acquire(key(LOCKS[0])),
            acquire(key(LOCKS[1])),
            Command::Set(Set { content, ..set_nx(LOCKS[2], compress(VALUE.as_bytes())) }),
            Command::Set(set_nx(OTHERS[0], VALUE)),
            Command::Set(set_nx(OTHERS[1], "a random token")),
            Command::Set(Set { condition: Condition::None, ..set_nx(OTHERS[2], VALUE) }),
            Command::Set(Set { expiry: Expiry::Never, ..set_nx(OTHERS[3], VALUE) }),
            acquire(key("lock:{t}missing").fill_lease()),
        ],
    );
    map
}

fn restored(map: &TtlMap) -> TtlMap {
    read_all(2, &ChunkWriter::new(map.freeze()).collect::<Vec<_>>()).unwrap()
}

#[test]
fn every_entry_except_the_locks_is_a_candidate_for_eviction() {
    for mut map in [populated(), restored(&populated())] {
        assert_eq!(map.keyspace.total_usage().locks, 3);

        // The locks have the first three versions.
        let expiring = map.view().expiring_candidates(100, || 0);
        assert!(expiring.map(|one| one.victim.version).min() > Some(3));

        let victims = map.view().eviction_candidates(Position::default(), None).map(|one| one.victim);
        let evict = Command::Evict(Evict { victims: victims.collect() });
        apply(&mut map, &[evict]);

        let usage = map.keyspace.total_usage();
        assert_eq!((usage.keys, usage.locks, usage.probable_lock_bytes), (3, 3, 0));
        assert_eq!(usage.lock_bytes, usage.bytes);
    }
}

#[test]
fn victim_that_has_become_a_lock_is_not_evicted() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, &[Command::Set(set_nx("lock:job", "a random token"))]);
    let victims = map.view().eviction_candidates(Position::default(), None).map(|one| one.victim);
    let evict = Command::Evict(Evict { victims: victims.collect() });

    let delete = Command::Delete(Delete { key: key("lock:job"), condition: Condition::None });
    apply(&mut map, &[delete, acquire(key("lock:job")), evict]);
    assert_eq!(map.lock_owner(&key("lock:job")), Ok(Some("ann".to_owned())));
}

/// In tests, a lock's value is stored out of line, where an edit takes it from the map.
#[test]
fn lock_that_is_edited_in_place_is_no_longer_counted() {
    let mut map = TtlMap::owning_all();
    let edit = SetBit { key: key("lock:job"), offset: 0, bit: true, len_max: u64::MAX };
    apply(&mut map, &[Command::Set(set_nx("lock:job", VALUE)), Command::SetBit(edit)]);
    assert_eq!(map.keyspace.total_usage().locks, 0);
}

fn present(map: &TtlMap) -> Vec<&'static str> {
    LOCKS.into_iter().chain(OTHERS).filter(|name| matches!(map.get(&key(name)), Lookup::Hit(_))).collect()
}

fn sparing_flush(namespace: Option<u16>) -> Command {
    Command::FlushExceptLocks(FlushExceptLocks(Flush::all_slots(namespace)))
}

fn invalidate(one: Invalidation) -> Command {
    Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations: vec![one] })
}

#[test]
fn flush_leaves_exactly_the_locks_unchanged_and_they_still_expire() {
    for namespace in [Some(0), None] {
        let mut map = populated();
        let before = LOCKS.map(|name| map.get(&key(name)));
        map.change_feed().enable(true);

        apply(&mut map, &[sparing_flush(namespace)]);
        assert_eq!((LOCKS.map(|name| map.get(&key(name))), map.key_count()), (before, 3));
        assert!(map.change_feed().take().iter().all(|change| matches!(change.kind, ChangeKind::Flushed(..))));

        let digest = map.digest();
        apply(&mut map, &[sparing_flush(namespace)]);
        assert_eq!(map.digest(), digest, "only locks were left");

        map.apply(&packed(1_001, 0, &[])).unwrap();
        assert_eq!(map.key_count(), 0);
    }
}

#[test]
fn flush_detaches_the_table_of_a_slot_with_a_lock() {
    let mut map = TtlMap::owning_all();
    apply(
        &mut map,
        &[acquire(key("lock:{t}")), Command::Set(set_nx("{t}page", "v")), sparing_flush(Some(0))],
    );
    assert_eq!((map.take_dropped().unwrap().tables(), map.key_count()), (1, 1));
}

#[test]
fn commands_of_older_builds_and_the_deletion_of_the_namespace_remove_locks() {
    for command in [Command::Flush(Flush::all_slots(Some(0))), invalidate(Invalidation::Prefix(0, "".into()))]
    {
        let mut map = populated();
        apply(&mut map, &[command, invalidate(Invalidation::PrefixExceptLocks(0, "".into()))]);
        assert_eq!(present(&restored(&map)), [""; 0]);
    }

    let mut map = TtlMap::owning_all();
    let mut table = NamespaceTable::default();
    table.epochs.record_deletion(7);
    apply(
        &mut map,
        &[acquire(Key::lock(7, b"job").unwrap()), Command::SetNamespaces(SetNamespaces(Box::new(table)))],
    );
    assert_eq!(map.key_count(), 0);
}

#[test]
fn invalidation_spares_locks_unless_its_prefix_names_them() {
    let spared = [LOCKS[0], LOCKS[1], LOCKS[2], OTHERS[0]];
    for (prefix, left) in [
        ("", &spared[..3]),
        ("l", &spared[..]),
        ("loc", &spared[..]),
        ("lock", &spared[..]),
        ("lock:", &spared[3..]),
        ("lock:{t}", &[LOCKS[1], OTHERS[0], OTHERS[3]][..]),
    ] {
        let mut map = populated();
        apply(&mut map, &[invalidate(Invalidation::Prefix(0, prefix.into()).sparing_locks())]);
        assert_eq!(present(&map), left, "{prefix}");
        assert_eq!(present(&restored(&map)), left, "{prefix}");

        let victims = map.view().invalidated_keys(Position::default(), 100, GroupTime::ZERO).victims;
        apply(&mut map, &[Command::Evict(Evict { victims })]);
        assert_eq!(map.key_count(), left.len() as u64, "{prefix}");
    }

    let mut map = populated();
    apply(&mut map, &[invalidate(Invalidation::Tag(0, "red".into()).sparing_locks())]);
    assert!(present(&map).contains(&LOCKS[2]));
}

#[test]
fn invalidation_still_spares_locks_after_its_migration() {
    let mut source = populated();
    apply(&mut source, &[invalidate(Invalidation::Prefix(0, "".into()).sparing_locks())]);

    let mut destination = populated();
    for import in source.invalidations().in_slots(&SlotSet::all()) {
        apply(&mut destination, &[Command::ImportInvalidations(import)]);
    }
    assert_eq!(present(&destination), LOCKS);
}

/// A fenced write to another group locks the key of its lock in this way.
#[test]
fn flush_spares_a_lock_that_a_transaction_is_using() {
    let old_flush = || Command::Flush(Flush::all_slots(Some(0)));
    for (flushes, left) in [
        (vec![sparing_flush(Some(0))], &LOCKS[..]),
        (vec![sparing_flush(Some(0)), old_flush()], &[][..]),
        (vec![old_flush(), sparing_flush(Some(0))], &[][..]),
    ] {
        let mut map = populated();
        let watched = [LOCKS[0], OTHERS[1]].map(|name| (key(name), Condition::Present));
        apply(&mut map, &[Command::Prepare(Prepare::lock(TxnId(1), Txn::new(watched.to_vec(), Vec::new())))]);
        apply(&mut map, &flushes);

        let mut map = restored(&map);
        apply(&mut map, &[Command::Finish(Finish { id: TxnId(1), commits: true })]);
        assert_eq!(present(&map), left);
    }
}
