//! Tests of the rules of field expiry that the reference model does not reach.

use bytes::Bytes;
use quorate_primitives::limits::EXPIRED_FIELDS_BEFORE_COMMANDS_MAX;
use quorate_primitives::time::GroupTime;

use super::*;
use crate::chunk::{Value, ValueAssembler, ValueWriter};
use crate::collection::{CollectionCall, CollectionCommand, CollectionReply, Hash, SortedSet};
use crate::command::arbitrary::packed;
use crate::command::{Condition, Expiry, Import, OnCollection, Rejection, Rename, Reply, Set, Txn};
use crate::map::{CopiedKey, DryRun, Entry, Lookup, TtlPolicies};
use crate::snapshot::{ChunkWriter, read_all};

fn key(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

/// Returns an internal collection command. In `hexpire 50 always f`, the arguments are a TTL in ms, a
/// condition and a field.
fn on(name: &str, line: &str) -> Command {
    let mut words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
    let command = CollectionCommand::find(&words.next().unwrap()).unwrap();
    let call = CollectionCall { command, arguments: words.collect() };
    Command::OnCollection(OnCollection { key: key(name), call })
}

fn apply(map: &mut TtlMap, time_ms: u64, commands: &[Command]) -> Vec<Reply> {
    let replies = map.apply(&packed(time_ms, time_ms, commands)).unwrap().replies;
    assert_eq!(map.validate(), Ok(()));
    replies
}

fn entry(map: &TtlMap, name: &str) -> Entry {
    let Lookup::Hit(entry) = map.get(&key(name)) else { panic!("no {name}") };
    entry
}

/// Returns a hash with one field that never expires, and `count` that do.
fn expiring(count: usize, expiry_time_ms: u64) -> Collection {
    let mut hash = Hash::default();
    hash.insert(b"kept", b"v");
    for number in 0..count {
        hash.insert(number.to_string().as_bytes(), b"v");
        hash.set_expiry_time(number.to_string().as_bytes(), GroupTime::from_ms(expiry_time_ms));
    }
    Collection::Hash(hash)
}

fn set(name: &str, collection: Collection) -> Command {
    let value = Bytes::new();
    let content = Content::Collection(collection);
    Command::Set(Set { key: key(name), value, content, expiry: Expiry::Never, condition: Condition::None })
}

#[test]
fn hash_without_field_expiry_times_has_no_overhead() {
    // The largest variant determines the size of a collection.
    assert!(size_of::<Hash>() < size_of::<SortedSet>());
    let mut map = TtlMap::owning_all();
    apply(&mut map, 100, &[on("h", "hset f v")]);
    let plain = map.bytes();
    // The slot, the entry's overhead, its head, and the tag, counts and item of the hash.
    assert!(plain <= 200 + 16 + 6 + 7, "{plain}");
    apply(&mut map, 100, &[on("h", "hexpire 50 always f")]);
    assert!(map.bytes() > plain);
    apply(&mut map, 100, &[on("h", "hpersist f")]);
    assert_eq!((map.bytes(), map.keyspace.field_index()), (plain, &FieldIndex::default()));
}

#[test]
fn expiry_of_fields_emits_events_and_removes_an_empty_hash() {
    let mut map = TtlMap::owning_all();
    map.events().enable(true);
    apply(&mut map, 100, &[on("h", "hsetex 10 always a 1 b 2"), on("h", "hgetex 20 b")]);
    apply(&mut map, 110, &[]);
    apply(&mut map, 120, &[]);
    let names: Vec<_> = map.events().take().into_iter().map(|event| event.name).collect();
    assert_eq!(names, ["new", "hset", "hexpire", "hexpire", "hexpired", "hexpired", "del"]);
    assert_eq!((map.get(&key("h")), map.next_expiry_time()), (Lookup::Miss, None));
}

#[test]
fn backlog_of_fields_is_limited_per_entry_and_never_seen_by_a_command() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, 100, &[set("h", expiring(EXPIRED_FIELDS_REMOVED_PER_ENTRY + 200, 10))]);
    apply(&mut map, 110, &[]);
    let left = entry(&map, "h");

    // The log entry has removed as many fields as it may, which leaves 200 expired ones and `kept`.
    assert!(matches!(&left.content, Content::Collection(hash) if hash.len() == 201));
    assert_eq!(
        map.view().fields_due_since((&key("h")).into(), GroupTime::ZERO),
        Some(GroupTime::from_ms(110))
    );
    assert!(!map.meets(&key("h"), Condition::Version(left.version)));

    let chunks: Vec<_> = ChunkWriter::new(map.freeze()).collect();
    let mut restored = read_all(2, &chunks).unwrap();
    let txn = Txn::new(vec![(key("h"), Condition::Version(left.version))], Vec::new());
    let commands = [Command::Txn(txn), on("h", "hlen")];
    let replies = apply(&mut map, 110, &commands);
    assert!(matches!(replies[0], Reply::Rejected(Rejection::VersionMismatch { .. })));
    assert_eq!(replies[1], Reply::Collection(CollectionReply::Int(1).encode()));
    assert_eq!(apply(&mut restored, 110, &commands), replies);
    assert_eq!(restored.digest(), map.digest());
}

#[test]
fn command_is_retried_if_its_hash_has_too_many_due_fields() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, 100, &[set("h", expiring(EXPIRED_FIELDS_BEFORE_COMMANDS_MAX + 1, 10))]);
    let commands = [on("h", "hset f v")];
    assert_eq!(apply(&mut map, 110, &commands), [Reply::Rejected(Rejection::Locked)]);
    assert_eq!(apply(&mut map, 110, &commands), [Reply::Collection(CollectionReply::Int(1).encode())]);
    assert_eq!(map.next_expiry_time(), None);
}

#[test]
fn field_expiry_times_survive_chunks() {
    for count in [3, 200] {
        let mut collection = expiring(count, 500);
        collection.shift_field_expiry_times(-20);
        let mut assembler = ValueAssembler::new();
        for chunk in ValueWriter::new(Value::from(collection.clone()), 100) {
            assembler.push(&chunk).unwrap();
        }
        let content = assembler.finish().unwrap().content;
        assert_eq!(content.field_expiry_time(), Some(GroupTime::from_ms(480)));
        assert_eq!(content, Content::Collection(collection));
    }
}

#[test]
fn field_expiry_times_are_converted_between_clocks() {
    let mut source = TtlMap::owning_all();
    apply(&mut source, 100, &[on("h", "hsetex 50 always f v")]);

    // The source's group time is 100 and the Unix time is 1,100, so the field expires at Unix time 1,150.
    // That is 50 ms after the import, which happens at the target's group time 7,000.
    let copied =
        CopiedKey { key: key("h"), entry: Some(entry(&source, "h")), is_probable_lock: false }.shifted(1_000);
    let import = Command::Import(Import { replaces: true, keys: vec![copied] });
    let mut target = TtlMap::owning_all();
    target.apply(&packed(7_000, 1_100, &[import])).unwrap();
    assert_eq!((target.validate(), target.next_expiry_time()), (Ok(()), Some(GroupTime::from_ms(7_050))));

    // The hash is read at the source's time 110, when the field has 40 ms left.
    let mut scratch = DryRun::new(GroupTime::from_ms(9_000), &TtlPolicies::new());
    scratch.add(&key("h"), Some(entry(&source, "h")), GroupTime::from_ms(110));
    scratch.add(&key("other"), None, GroupTime::from_ms(110));
    scratch.run(&on("h", "hset g v"));
    assert_eq!(scratch.commands(), [on("h", "hset g v")], "writing the result would move the expiry time");
    scratch.run(&Command::Rename(Rename { from: key("h"), to: key("other"), if_absent: false }));
    apply(&mut target, 7_001, &scratch.commands());
    assert_eq!(entry(&target, "other").content.field_expiry_time(), Some(GroupTime::from_ms(7_041)));
}

/// `RESTORE` with a TTL and without `REPLACE` is such a write.
#[test]
fn dry_run_commits_the_field_ttls_of_a_hash_that_is_written_like_a_lock() {
    let value = Bytes::new();
    let content = Content::Collection(expiring(1, 50));
    let expiry = Expiry::AfterMs(500);
    let condition = Condition::Absent;
    let mut scratch = DryRun::new(GroupTime::from_ms(9_000), &TtlPolicies::new());
    scratch.add(&key("h"), None, GroupTime::from_ms(100));
    scratch.run(&Command::Set(Set { key: key("h"), value, content, expiry, condition }));
    let mut map = TtlMap::owning_all();
    apply(&mut map, 100, &scratch.commands());
    assert_eq!(entry(&map, "h").content.field_expiry_time(), Some(GroupTime::from_ms(150)));
}
