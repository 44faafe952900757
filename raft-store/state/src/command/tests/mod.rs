//! Example-based tests of each command's effect on a map.

mod apply_staged;
mod budget;
mod cross_group_txn;
mod encoding;
mod idempotency;
mod idempotency_budget;
mod if_then_else;
mod namespaces;
mod prepare_equivalence;
mod redis;
mod staging;
mod store;
mod strings;
mod ttl_policy;
mod txn;

use bytes::Bytes;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_primitives::time::GroupTime;

use super::*;
use crate::map::{Entry, Lookup, TtlMap};

/// A map that applies each command in its own log entry, advancing time by 10 ms.
struct Fixture(TtlMap);

impl Fixture {
    fn new() -> Self {
        let mut map = TtlMap::owning_all();
        map.apply(&arbitrary::packed(1_000, 0, &[])).unwrap();
        Self(map)
    }

    fn run(&mut self, command: Command) -> Reply {
        let entry = arbitrary::packed(self.0.time_ms().plus_ms(10).as_ms(), 0, &[command]);
        let replies = self.0.apply(&entry).unwrap().replies;
        assert_eq!(self.0.validate(), Ok(()));
        replies.into_iter().next().unwrap()
    }

    /// Runs a command that must be rejected without changing the map.
    fn rejected(&mut self, command: Command) -> Rejection {
        self.0.apply(&arbitrary::packed(self.0.time_ms().plus_ms(10).as_ms(), 0, &[])).unwrap();
        let digest = self.0.digest();
        let entry = arbitrary::packed(self.0.time_ms().as_ms(), 0, &[command]);
        let reply = self.0.apply(&entry).unwrap().replies.remove(0);
        assert_eq!(self.0.digest(), digest, "a rejected command changed the map");
        let Reply::Rejected(rejection) = reply else { panic!("not rejected: {reply:?}") };
        rejection
    }

    fn written(&mut self, command: Command) -> Written {
        let reply = self.run(command);
        let Reply::Written(written) = reply else { panic!("not written: {reply:?}") };
        written
    }

    fn entry(&self) -> Entry {
        let Lookup::Hit(entry) = self.0.get(&k()) else { panic!("no entry") };
        entry
    }
}

fn k() -> Key {
    Key::new(0, b"k").unwrap()
}

fn set_full(value: &str, content: Content, expiry: Expiry, condition: Condition) -> Command {
    Command::Set(Set { key: k(), value: value.to_owned().into(), content, expiry, condition })
}

fn set(value: &str) -> Command {
    set_full(value, Content::Octets, Expiry::Never, Condition::None)
}

fn delete(condition: Condition) -> Command {
    Command::Delete(Delete { key: k(), condition })
}

fn touch(ttl_ms: u64, condition: Condition) -> Command {
    Command::Touch(Touch { key: k(), ttl_ms, condition })
}

fn persist(condition: Condition) -> Command {
    Command::Persist(Persist { key: k(), condition })
}

fn incr(by: i64, init: Option<i64>) -> Command {
    Command::Incr(Incr { key: k(), by, init, ttl_ms: None, condition: Condition::None })
}

fn append(suffix: &[u8], content: Content) -> Command {
    let suffix = Bytes::copy_from_slice(suffix);
    Command::Append(Append { key: k(), suffix, content, len_max: 1 << 40, condition: Condition::None })
}

fn mismatch(current: Option<u64>) -> Rejection {
    Rejection::VersionMismatch { current }
}

#[test]
fn set_preserves_creation_time() {
    let mut fixture = Fixture::new();
    let first = fixture.written(set_full("one", Content::Text, Expiry::AfterMs(500), Condition::Absent));
    assert_eq!(
        first,
        Written {
            version: 1,
            created: true,
            expiry_time: Some(GroupTime::from_ms(1_510)),
            value: None,
            len: 3
        }
    );
    let second = fixture.written(set_full("2", Content::Json, Expiry::Keep, Condition::Version(1)));
    assert_eq!(
        second,
        Written {
            version: 2,
            created: false,
            expiry_time: Some(GroupTime::from_ms(1_510)),
            value: None,
            len: 1
        }
    );
    let entry = fixture.entry();
    assert_eq!(
        (entry.created_ms, entry.modified_ms, entry.content),
        (GroupTime::from_ms(1_010), GroupTime::from_ms(1_020), Content::Json)
    );
    assert_eq!(fixture.written(set("3")).expiry_time, None);
}

#[test]
fn failed_set_condition_reports_version() {
    let mut fixture = Fixture::new();
    let on = |condition| set_full("x", Content::Octets, Expiry::Never, condition);
    assert_eq!(fixture.rejected(on(Condition::Present)), mismatch(None));
    assert_eq!(fixture.rejected(on(Condition::Version(1))), mismatch(None));
    fixture.run(set("v"));
    assert_eq!(fixture.rejected(on(Condition::Absent)), mismatch(Some(1)));
    assert_eq!(fixture.rejected(on(Condition::Version(2))), mismatch(Some(1)));
}

#[test]
fn expired_key_is_absent_for_every_command() {
    let mut fixture = Fixture::new();
    let short_lived = || set_full("5", Content::Json, Expiry::AfterMs(10), Condition::None);
    fixture.run(short_lived());
    assert_eq!(fixture.rejected(touch(50, Condition::None)), Rejection::Missing);
    fixture.run(short_lived());
    assert!(fixture.written(set_full("6", Content::Json, Expiry::AfterMs(10), Condition::Absent)).created);
    let recreated = fixture.written(incr(1, Some(100)));
    assert_eq!(
        (recreated.created, recreated.value.as_deref(), recreated.expiry_time),
        (true, Some(&b"101"[..]), None)
    );
    fixture.run(short_lived());
    assert_eq!(fixture.run(delete(Condition::None)), Reply::Deleted { deleted: false, version: 5 });
}

#[test]
fn zero_ttl_expires_immediately() {
    let mut fixture = Fixture::new();
    let written = fixture.written(set_full("v", Content::Octets, Expiry::AfterMs(0), Condition::None));
    assert_eq!(written.expiry_time, Some(GroupTime::from_ms(1_010)));
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
    assert_eq!(fixture.0.stats().keys, 0);
}

#[test]
fn versions_increase_across_delete() {
    let mut fixture = Fixture::new();
    fixture.run(set("v"));
    assert_eq!(fixture.rejected(delete(Condition::Version(7))), mismatch(Some(1)));
    assert_eq!(fixture.run(delete(Condition::Version(1))), Reply::Deleted { deleted: true, version: 2 });
    assert_eq!(fixture.run(delete(Condition::None)), Reply::Deleted { deleted: false, version: 2 });
    assert_eq!(fixture.rejected(delete(Condition::Version(1))), mismatch(None));
    assert_eq!(fixture.rejected(delete(Condition::Present)), mismatch(None));
    assert_eq!(fixture.written(set("v")).version, 3);
}

#[test]
fn touch_and_persist_change_expiry_time_and_version_only() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.rejected(touch(5, Condition::None)), Rejection::Missing);
    assert_eq!(fixture.rejected(touch(5, Condition::Version(1))), mismatch(None));
    assert_eq!(fixture.rejected(persist(Condition::None)), Rejection::Missing);
    assert_eq!(fixture.rejected(persist(Condition::Version(1))), mismatch(None));
    fixture.run(set_full("value", Content::Text, Expiry::Never, Condition::None));
    let before = fixture.entry();
    let now = fixture.0.time_ms().plus_ms(10);
    assert_eq!(fixture.written(touch(70, Condition::Version(1))).expiry_time, Some(now.plus_ms(70)));
    assert_eq!(fixture.entry(), Entry { version: 2, expiry_time: Some(now.plus_ms(70)), ..before.clone() });
    assert_eq!(fixture.written(persist(Condition::None)).version, 3);
    assert_eq!(fixture.entry(), Entry { version: 3, ..before });
}

#[test]
fn incr_adds_and_keeps_content_and_expiry_time() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.rejected(incr(1, None)), Rejection::Missing);
    assert_eq!(fixture.written(incr(5, Some(-7))).value.as_deref(), Some(&b"-2"[..]));
    assert_eq!(fixture.entry().content, Content::Json);
    fixture.run(set_full("9", Content::Text, Expiry::AfterMs(500), Condition::None));
    let written = fixture.written(incr(1, Some(0)));
    assert_eq!((written.value.as_deref(), written.len, written.created), (Some(&b"10"[..]), 2, false));
    let entry = fixture.entry();
    assert_eq!((entry.content, entry.expiry_time), (Content::Text, written.expiry_time));
    assert!(entry.expiry_time.is_some() && entry.modified_ms == fixture.0.time_ms());
}

#[test]
fn incr_rejects_non_integers_and_overflow() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.rejected(incr(1, Some(i64::MAX))), Rejection::Overflow);
    fixture.run(set("01"));
    assert_eq!(fixture.rejected(incr(1, Some(0))), Rejection::NotANumber);
    fixture.run(set(&i64::MIN.to_string()));
    assert_eq!(fixture.rejected(incr(-1, None)), Rejection::Overflow);
    assert_eq!(fixture.written(incr(i64::MAX, None)).value.as_deref(), Some(&b"-1"[..]));
}

#[test]
fn append_joins_and_keeps_content_and_expiry_time() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.written(append(b"ab", Content::Text)).len, 2);
    fixture.run(touch(500, Condition::None));
    let written = fixture.written(append(b"cd", Content::Octets));
    assert_eq!((written.len, written.created), (4, false));
    let entry = fixture.entry();
    assert_eq!((&entry.value[..], &entry.content), (&b"abcd"[..], &Content::Text));
    assert!(entry.expiry_time.is_some());
    fixture.run(append(b"\xff", Content::Text));
    assert_eq!(fixture.entry().content, Content::Octets, "invalid UTF-8 must not keep the text content type");
}

#[test]
fn append_rejects_json_and_oversized_values() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.rejected(append(b"1", Content::Json)), Rejection::WrongContent);
    fixture.run(set_full("1", Content::Json, Expiry::Never, Condition::None));
    assert_eq!(fixture.rejected(append(b"1", Content::Octets)), Rejection::WrongContent);
    fixture.run(set(&"x".repeat(VALUE_BYTES_CEILING)));
    assert_eq!(fixture.rejected(append(b"1", Content::Octets)), Rejection::TooLarge);
    let short = |len_max| {
        let suffix = Bytes::from_static(b"abc");
        let content = Content::Octets;
        let key = Key::new(0, b"other").unwrap();
        Command::Append(Append { key, suffix, content, len_max, condition: Condition::None })
    };
    assert_eq!(fixture.rejected(short(2)), Rejection::TooLarge);
    assert_eq!(fixture.written(short(3)).len, 3);
    assert_eq!(fixture.rejected(short(5)), Rejection::TooLarge);
    assert_eq!(fixture.rejected(set(&"x".repeat(VALUE_BYTES_CEILING + 1))), Rejection::TooLarge);
}
