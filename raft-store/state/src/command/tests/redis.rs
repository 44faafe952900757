//! Tests of the Redis commands, except transactions.

use quorate_primitives::time::GroupTime;

use super::*;

impl Fixture {
    /// Returns the expiry time that the next command, 10 ms later, sets for a TTL of `ms`.
    fn expiry_time_in(&self, ms: u64) -> Option<u64> {
        Some(self.0.time_ms().plus_ms(10).plus_ms(ms).as_ms())
    }

    fn at(&self, key: &Key) -> Option<Entry> {
        let Lookup::Hit(entry) = self.0.get(key) else { return None };
        Some(entry)
    }
}

fn other() -> Key {
    Key::new(7, b"other").unwrap()
}

fn expire(ttl_ms: u64, only: ExpireCondition) -> Command {
    Command::Expire(Expire { key: k(), ttl_ms, only })
}

fn set_range(offset: u64, value: &'static [u8]) -> Command {
    let value = Bytes::from_static(value);
    Command::SetRange(SetRange { key: k(), offset, value, len_max: 1 << 40 })
}

fn set_bit(offset: u64, bit: bool) -> Command {
    Command::SetBit(SetBit { key: k(), offset, bit, len_max: 1 << 40 })
}

fn incr_float(by: &'static str) -> Command {
    Command::IncrFloat(IncrFloat { key: k(), by: by.into() })
}

fn rename(from: Key, to: Key, if_absent: bool) -> Command {
    Command::Rename(Rename { from, to, if_absent })
}

fn copy(from: Key, to: Key, replace: bool) -> Command {
    Command::Copy(Copy { from, to, replace })
}

#[test]
fn get_returns_only_visible_entries() {
    let mut fixture = Fixture::new();
    let get = || Command::Get(Get::full(k()));
    assert_eq!(fixture.run(get()), Reply::Found(None));
    fixture.run(set_full("v", Content::Text, Expiry::AfterMs(25), Condition::None));
    let entry = fixture.entry();
    assert_eq!(fixture.run(get()), Reply::Found(Some(Box::new(entry))));
    fixture.run(get());
    assert_eq!((fixture.run(get()), fixture.0.version()), (Reply::Found(None), 1));
}

#[test]
fn expire_conditions_treat_no_expiry_time_as_latest() {
    use ExpireCondition::*;
    let mut fixture = Fixture::new();
    assert_eq!(fixture.rejected(expire(5, Always)), Rejection::Missing);
    fixture.run(set("v"));
    let before = fixture.entry();
    assert_eq!(fixture.rejected(expire(500, WithExpiryTime)), Rejection::ConditionNotMet);
    assert_eq!(
        fixture.rejected(expire(500, Later)),
        Rejection::ConditionNotMet,
        "nothing is later than never"
    );
    assert_eq!(fixture.rejected(expire(u64::MAX, Later)), Rejection::ConditionNotMet);
    let expiry_time = fixture.expiry_time_in(500);
    assert_eq!(fixture.written(expire(500, Sooner)).expiry_time, expiry_time.map(GroupTime::from_ms));
    assert_eq!(
        fixture.entry(),
        Entry { version: 2, expiry_time: expiry_time.map(GroupTime::from_ms), ..before }
    );
    assert_eq!(fixture.rejected(expire(600, WithoutExpiryTime)), Rejection::ConditionNotMet);
    assert_eq!(fixture.rejected(expire(400, Later)), Rejection::ConditionNotMet);
    assert_eq!(fixture.rejected(expire(600, Sooner)), Rejection::ConditionNotMet);
    for (ttl_ms, only) in [(600, Later), (300, Sooner), (200, WithExpiryTime), (900, Always)] {
        let expiry_time = fixture.expiry_time_in(ttl_ms);
        assert_eq!(
            fixture.written(expire(ttl_ms, only)).expiry_time,
            expiry_time.map(GroupTime::from_ms),
            "{only:?}"
        );
    }
    fixture.run(persist(Condition::None));
    let expiry_time = fixture.expiry_time_in(100);
    assert_eq!(
        fixture.written(expire(100, WithoutExpiryTime)).expiry_time,
        expiry_time.map(GroupTime::from_ms)
    );

    // Each command runs 10 ms after the previous one, so 90 and then 80 ms give the same expiry time again.
    assert_eq!(
        fixture.rejected(expire(90, Later)),
        Rejection::ConditionNotMet,
        "an equal expiry time is not later"
    );
    assert_eq!(fixture.rejected(expire(80, Sooner)), Rejection::ConditionNotMet, "nor sooner");
    assert_eq!(fixture.entry().expiry_time, expiry_time.map(GroupTime::from_ms));
}

#[test]
fn expire_with_zero_ttl_deletes() {
    let mut fixture = Fixture::new();
    fixture.run(set("v"));
    assert_eq!(fixture.rejected(expire(0, ExpireCondition::Later)), Rejection::ConditionNotMet);
    let reply = fixture.run(expire(0, ExpireCondition::Always));
    assert_eq!(reply, Reply::Deleted { deleted: true, version: 2 });
    assert_eq!((fixture.0.get(&k()), fixture.0.stats().keys), (Lookup::Miss, 0));
    assert_eq!(fixture.0.stats().expired_total, 0, "it was deleted, not expired");
}

#[test]
fn set_range_pads_with_zeros_and_keeps_the_expiry_time() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.run(set_range(9, b"")), Reply::Length(0));
    assert_eq!(fixture.0.get(&k()), Lookup::Miss);
    assert_eq!(fixture.written(set_range(3, b"ab")).len, 5);
    assert_eq!((&fixture.entry().value[..], fixture.entry().content), (&b"\0\0\0ab"[..], Content::Octets));
    fixture.run(touch(500, Condition::None));
    let before = fixture.entry();
    assert_eq!(fixture.written(set_range(1, b"xyz")).len, 5, "later bytes are preserved");
    let entry = fixture.entry();
    assert_eq!(
        (&entry.value[..], entry.expiry_time, entry.created_ms),
        (&b"\0xyzb"[..], before.expiry_time, before.created_ms)
    );
    assert!(entry.modified_ms > before.modified_ms && entry.version > before.version);
    assert_eq!(fixture.run(set_range(1 << 50, b"")), Reply::Length(5));
    assert_eq!(fixture.entry(), entry, "an empty write changes nothing");
}

#[test]
fn edit_downgrades_content_type_when_needed() {
    let mut fixture = Fixture::new();
    let mut after = |content, command| {
        fixture.run(set_full("text", content, Expiry::Never, Condition::None));
        fixture.run(command);
        fixture.entry().content
    };
    let media = Content::Media(Bytes::from_static(b"a/b"));
    assert_eq!(after(Content::Text, set_range(0, b"T")), Content::Text);
    assert_eq!(after(Content::Text, set_range(0, b"\xff")), Content::Octets);
    assert_eq!(after(Content::Text, set_bit(0, true)), Content::Octets);
    assert_eq!(after(Content::Json, set_range(0, b"1")), Content::Octets);
    assert_eq!(after(Content::Json, set_bit(0, false)), Content::Json, "nothing was edited");
    assert_eq!(after(media.clone(), set_range(0, b"1")), media);
}

#[test]
fn edits_respect_length_limit() {
    let mut fixture = Fixture::new();
    let ceiling = VALUE_BYTES_CEILING as u64;
    for offset in [ceiling, 512 << 20, SetRange::AT_END - 1] {
        assert_eq!(fixture.rejected(set_range(offset, b"v")), Rejection::TooLarge);
        assert_eq!(fixture.rejected(set_bit(offset.max(8 * ceiling), true)), Rejection::TooLarge);
    }
    assert_eq!(fixture.written(set_range(ceiling - 1, b"v")).len, ceiling);
    assert_eq!(fixture.rejected(set_range(SetRange::AT_END, b"v")), Rejection::TooLarge);
    fixture.run(delete(Condition::None));
    assert_eq!(fixture.written(set_range(SetRange::AT_END, b"v")).len, 1);
    fixture.run(delete(Condition::None));
    let short = |len_max| Command::SetBit(SetBit { key: k(), offset: 16, bit: true, len_max });
    assert_eq!(fixture.rejected(short(2)), Rejection::TooLarge);
    assert_eq!(fixture.run(short(3)), Reply::Bit(false));
    let value = Bytes::from_static(b"ab");
    let short = |len_max| Command::SetRange(SetRange { key: k(), offset: 2, value: value.clone(), len_max });
    assert_eq!(fixture.rejected(short(3)), Rejection::TooLarge);
    assert_eq!(fixture.written(short(4)).len, 4);
}

#[test]
fn set_bit_counts_from_most_significant_bit() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.run(set_bit(7, true)), Reply::Bit(false));
    assert_eq!(fixture.run(set_bit(8, true)), Reply::Bit(false));
    assert_eq!(&fixture.entry().value[..], b"\x01\x80");
    assert_eq!(fixture.run(set_bit(7, false)), Reply::Bit(true));
    let entry = fixture.entry();
    assert_eq!(&entry.value[..], b"\0\x80");
    assert_eq!(fixture.run(set_bit(8, true)), Reply::Bit(true));
    assert_eq!(fixture.entry(), entry, "a bit that stays as it is changes nothing");
    fixture.run(set_bit(23, false));
    assert_eq!(&fixture.entry().value[..], b"\0\x80\0", "a bit past the end is written even if it is 0");
}

#[test]
fn incr_float_adds_and_keeps_content_and_expiry_time() {
    let mut fixture = Fixture::new();
    let first = fixture.written(incr_float("1.50"));
    assert_eq!((first.value.as_deref(), first.len, first.created), (Some(&b"1.5"[..]), 3, true));
    assert_eq!(fixture.entry().content, Content::Json);
    fixture.run(set_full("3.0e3", Content::Text, Expiry::AfterMs(500), Condition::None));
    let before = fixture.entry();
    assert_eq!(fixture.written(incr_float("200")).value.as_deref(), Some(&b"3200"[..]));
    let entry = fixture.entry();
    assert_eq!((entry.content, entry.expiry_time), (Content::Text, before.expiry_time));
    assert_eq!((&entry.value[..], entry.version), (&b"3200"[..], before.version + 1));
    assert_eq!(fixture.rejected(incr_float(" 1")), Rejection::NotAFloat);
    assert_eq!(fixture.rejected(incr_float("+inf")), Rejection::Overflow);
    fixture.run(set(" 11"));
    assert_eq!(fixture.rejected(incr_float("1")), Rejection::NotAFloat);
    fixture.run(set("1\0"));
    assert_eq!(fixture.rejected(incr_float("1")), Rejection::NotAFloat);
}

#[test]
fn rename_preserves_entry_but_bumps_version() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.rejected(rename(k(), other(), false)), Rejection::Missing);
    assert_eq!(fixture.rejected(rename(k(), k(), false)), Rejection::Missing);
    fixture.run(set_full("v", Content::Text, Expiry::AfterMs(500), Condition::None));
    let before = fixture.entry();
    let there = fixture.written(rename(k(), other(), true));
    let expected =
        Written { version: 2, created: true, expiry_time: before.expiry_time, value: None, len: 1 };
    assert_eq!((there, fixture.0.get(&k())), (expected, Lookup::Miss));
    let moved = Entry { version: 2, modified_ms: fixture.0.time_ms(), ..before.clone() };
    assert_eq!(fixture.at(&other()), Some(moved));
    let back = fixture.written(rename(other(), k(), true));
    assert!(back.version > before.version, "a key that is renamed back gets a new version");
    let stats = fixture.0.stats();
    assert_eq!((stats.keys, stats.expired_total, fixture.0.next_expiry_time()), (1, 0, before.expiry_time));
}

#[test]
fn rename_overwrites_unless_if_absent() {
    let mut fixture = Fixture::new();
    fixture.run(set("old"));
    fixture.run(copy(k(), other(), false));
    fixture.run(set_full("new", Content::Octets, Expiry::AfterMs(500), Condition::None));
    assert_eq!(fixture.rejected(rename(k(), other(), true)), Rejection::ConditionNotMet);
    let entry = fixture.entry();
    assert_eq!(fixture.rejected(rename(k(), k(), true)), Rejection::ConditionNotMet);
    assert_eq!(fixture.written(rename(k(), k(), false)).version, entry.version);
    assert_eq!(fixture.entry(), entry);
    assert!(!fixture.written(rename(k(), other(), false)).created);
    assert_eq!(fixture.at(&other()).map(|entry| entry.value), Some("new".into()));
    assert_eq!(fixture.0.stats().keys, 1);
}

#[test]
fn expired_destination_counts_as_absent() {
    let mut fixture = Fixture::new();
    let short_lived = || {
        Command::Set(Set {
            key: other(),
            value: "x".into(),
            content: Content::Octets,
            expiry: Expiry::AfterMs(5),
            condition: Condition::None,
        })
    };
    for (command, expired) in [(rename(k(), other(), true), 1), (copy(k(), other(), false), 2)] {
        fixture.run(set("v"));
        let entry = arbitrary::packed(fixture.0.time_ms().plus_ms(10).as_ms(), 0, &[short_lived()]);
        fixture.0.apply(&entry).unwrap();
        assert!(fixture.written(command).created);
        fixture.run(Command::Delete(Delete { key: other(), condition: Condition::None }));
        assert_eq!(fixture.0.stats().expired_total, expired);
    }
}

#[test]
fn copy_writes_value_content_and_expiry_time() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.rejected(copy(k(), other(), true)), Rejection::Missing);
    fixture.run(set_full("v", Content::Text, Expiry::AfterMs(500), Condition::None));
    let from = fixture.entry();
    assert!(fixture.written(copy(k(), other(), false)).created);
    let now = fixture.0.time_ms();
    let copied = Entry { version: 2, created_ms: now, modified_ms: now, ..from.clone() };
    assert_eq!((fixture.at(&other()), fixture.entry()), (Some(copied), from));
    assert_eq!(fixture.rejected(copy(k(), other(), false)), Rejection::ConditionNotMet);
    assert_eq!(fixture.rejected(copy(k(), k(), true)), Rejection::ConditionNotMet);
    fixture.run(set("w"));
    assert!(!fixture.written(copy(k(), other(), true)).created);
    let replaced = fixture.at(&other()).unwrap();
    assert_eq!((&replaced.value[..], replaced.expiry_time, replaced.created_ms), (&b"w"[..], None, now));
}
