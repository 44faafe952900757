//! Tests of which entries are locks, and of what spares them.

use bytes::Bytes;
use quorate_primitives::key::Key;

use crate::command::arbitrary::packed;
use crate::command::*;
use crate::map::{Position, TtlMap};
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
