//! Tests of invalidation by tag or prefix. An invalidation hides the matching entries at once. A scan
//! removes them later, and then the invalidation itself is purged.

use quorate_primitives::time::GroupTime;

use super::*;
use crate::command::arbitrary::packed;
use crate::command::{Command, Delete, Evict, Expiry, PurgeInvalidations, Reply, Set, Txn};
use crate::map::{Lookup, TtlMap};

fn key(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

fn set(name: &str, tags: &[&str], condition: Condition) -> Command {
    let value = Bytes::from_static(b"v");
    let content = Content::Text.tagged(Tags::of(tags).unwrap());
    Command::Set(Set { key: key(name), value, content, expiry: Expiry::Never, condition })
}

fn apply(map: &mut TtlMap, command: Command) -> Reply {
    let reply = map.apply(&packed(1, 0, &[command])).unwrap().replies.remove(0);
    assert_eq!(map.validate(), Ok(()));
    reply
}

fn invalidate(map: &mut TtlMap, one: Invalidation) {
    assert_eq!(
        apply(map, Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations: vec![one] })),
        Reply::Done
    );
}

fn tag(name: &'static str) -> Invalidation {
    Invalidation::Tag(0, Bytes::from_static(name.as_bytes()))
}

fn prefix(name: &'static str) -> Invalidation {
    Invalidation::Prefix(0, Bytes::from_static(name.as_bytes()))
}

fn present<'n>(map: &TtlMap, names: &[&'n str]) -> Vec<&'n str> {
    names.iter().copied().filter(|name| matches!(map.get(&key(name)), Lookup::Hit(_))).collect()
}

#[test]
fn invalidation_hides_only_earlier_entries() {
    let mut map = TtlMap::owning_all();
    let names = ["user:1", "user:2", "team:1"];
    apply(&mut map, set("user:1", &["red"], Condition::None));
    apply(&mut map, set("user:2", &["blue"], Condition::None));
    apply(&mut map, set("team:1", &["blue", "red"], Condition::None));
    invalidate(&mut map, tag("red"));
    assert_eq!(present(&map, &names), ["user:2"]);
    apply(&mut map, set("team:1", &["red"], Condition::Absent));
    invalidate(&mut map, prefix("user:"));
    assert_eq!(present(&map, &names), ["team:1"]);
    invalidate(&mut map, prefix(""));
    assert_eq!(present(&map, &names), [""; 0]);
}

#[test]
#[ignore = "slow: over a second of CPU time"]
fn invalidated_entries_are_collected_then_purged() {
    let mut map = TtlMap::owning_all();
    let names: Vec<String> = (0..500).map(|number| format!("k{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        let tags: &[&str] = if number % 5 == 0 { &["fifth"] } else { &[] };
        apply(&mut map, set(name, tags, Condition::None));
    }
    invalidate(&mut map, tag("fifth"));
    let mut from = Some(Position::default());
    let mut found = 0;
    while let Some(position) = from {
        let InvalidatedKeys { victims, next, .. } =
            map.view().invalidated_keys(position, 40, GroupTime::ZERO);
        found += victims.len();
        from = next;
        apply(&mut map, Command::Evict(Evict { victims }));
    }
    assert_eq!((found, map.key_count(), map.stats().evicted_total), (100, 400, 0));
    assert!(!map.invalidations().is_empty());
    let version = map.version();
    apply(&mut map, Command::PurgeInvalidations(PurgeInvalidations { version, epoch: 0 }));
    assert!(map.invalidations().is_empty());
}

/// A fill stores a value that was loaded under a fill lease. It is stale if one of its tags was invalidated
/// since the lease was granted.
#[test]
fn invalidation_rejects_stale_fill() {
    let mut map = TtlMap::owning_all();
    let lease = || {
        let value = Bytes::from_static(b"me");
        let content = Content::Octets;
        let expiry = Expiry::AfterMs(50);
        Command::Set(Set { key: key("a").fill_lease(), value, content, expiry, condition: Condition::Absent })
    };
    let is_free = |map: &TtlMap| map.get(&key("a").fill_lease()) == Lookup::Miss;
    apply(&mut map, lease());
    let since = map.version();
    invalidate(&mut map, tag("red"));
    assert!(!is_free(&map), "the value's tags are not known yet, so the lease stays");
    let late = apply(&mut map, set("a", &["red"], Condition::TagsSince(since)));
    assert!(matches!(late, Reply::Rejected(Rejection::VersionMismatch { .. })), "{late:?}");
    let since = map.version() + 1;
    assert!(matches!(apply(&mut map, set("a", &["red"], Condition::TagsSince(since))), Reply::Written(_)));
    apply(&mut map, Command::Delete(Delete { key: key("a"), condition: Condition::None }));
    apply(&mut map, lease());
    invalidate(&mut map, prefix("a"));
    assert!(is_free(&map));
}

#[test]
fn invalidation_migrates_with_its_slots() {
    let mut old = TtlMap::owning_all();
    let mut new = TtlMap::owning_all();
    apply(&mut old, set("a", &["red"], Condition::None));
    invalidate(&mut new, tag("red"));
    invalidate(&mut old, tag("red"));
    let slots: SlotSet = [key("a").slot()].into_iter().collect();
    // Each slot has only the history of its own group.
    let all = old.invalidations().in_slots(&slots);
    assert_eq!(
        all,
        [ImportInvalidations { slots: slots.clone(), invalidations: vec![(tag("red"), old.version())] }]
    );
    for one in all {
        apply(&mut new, Command::ImportInvalidations(one));
    }
    assert!(!new.invalidations().is_empty());
}

#[test]
fn invalidation_waits_for_locked_keys() {
    use crate::command::{Finish, Prepare, TxnId};
    let mut map = TtlMap::owning_all();
    let txn = Txn::new(Vec::new(), vec![set("a", &["red"], Condition::None)]);
    apply(&mut map, Command::Prepare(Prepare::lock(TxnId(1), txn)));
    let all = |one| Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations: vec![one] });
    for one in [tag("red"), prefix("a")] {
        assert_eq!(apply(&mut map, all(one)), Reply::Rejected(Rejection::Locked));
    }
    assert_eq!(apply(&mut map, all(prefix("b"))), Reply::Done);
    apply(&mut map, Command::Finish(Finish { id: TxnId(1), commits: true }));
    assert_eq!(apply(&mut map, all(tag("red"))), Reply::Done);
    assert_eq!(map.get(&key("a")), Lookup::Miss);
}
