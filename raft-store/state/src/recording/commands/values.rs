//! The cases of the commands that read or write the values of keys.

use super::*;
use crate::map::{BitRange, BitRead, RangeUnit};

pub(super) fn record(cases: &mut Cases) {
    sets_and_deletes(cases);
    expiry_times(cases);
    numbers_and_strings(cases);
    bits_and_hyperloglogs(cases);
    moves_between_keys(cases);
    stores(cases);
}

fn sets_and_deletes(cases: &mut Cases) {
    let version = cases.version_of(&key("number"));
    for (name, condition) in [
        ("always", Condition::None),
        ("if absent", Condition::Absent),
        ("if present", Condition::Present),
        ("if version", Condition::Version(version)),
        ("if always absent", Condition::AbsentSince(Revision(0))),
        ("if recently absent", Condition::AbsentSince(Revision(99))),
        ("if string", Condition::StringOrAbsent),
        ("if list", Condition::CollectionOrAbsent(CollectionKind::List)),
    ] {
        let expiry = Expiry::AfterMs(300);
        cases.on_targets(name, |key| Command::Set(Set { condition, expiry, ..plain_set(key, "v") }));
        cases.on_targets(name, |key| Command::Delete(Delete { key, condition }));
    }

    for (name, expiry) in [
        ("default TTL", Expiry::Default),
        ("no TTL", Expiry::Never),
        ("TTL of 0", Expiry::AfterMs(0)),
        ("longest TTL", Expiry::AfterMs(u64::MAX)),
        ("jitter", Expiry::JitteredMs(40_000)),
        ("kept TTL", Expiry::Keep),
        ("future Unix time", Expiry::AtMs(UnixTime::from_ms(NOW_UNIX_MS + 1))),
        ("present Unix time", Expiry::AtMs(UnixTime::from_ms(NOW_UNIX_MS))),
    ] {
        let write = |key, condition| Command::Set(Set { expiry, condition, ..plain_set(key, "v") });
        let mut commands = Vec::new();
        for key in [key("number"), key("missing"), limited("old"), limited("new")] {
            commands.push(write(key, Condition::None));
        }
        commands.push(write(limited("lock"), Condition::Absent));
        cases.entry(name, &commands);
    }

    let mut hash = Hash::default();
    hash.insert(b"field", b"v");
    hash.set_expiry_time(b"field", GroupTime::from_ms(700));
    for (name, content) in [
        ("media type", Content::Media("a/b".into()).tagged(red())),
        ("invalid media type", Content::Media("".into())),
        ("hash with a TTL", Content::Collection(Collection::Hash(hash))),
    ] {
        cases.entry(name, &[Command::Set(Set { content, ..plain_set(key("text"), "") })]);
    }
    cases.entry("revokes a fill lease", &[set("missed", "v")]);
    cases.entry("revokes a fill lease", &[delete("missed")]);

    for (name, operand, must_equal) in [("equal", "12345", true), ("different", "41", false)] {
        let only = || ValueCondition { operand: operand.into(), must_equal };
        let write = |key| Box::new(plain_set(key, "v"));
        cases.on_targets(name, |key| Command::CompareAndSet(CompareAndSet { only: only(), set: write(key) }));
        cases.on_targets(name, |key| Command::CompareAndDelete(CompareAndDelete { only: only(), key }));
    }

    let taken =
        Set { expiry: Expiry::AfterMs(100), condition: Condition::Absent, ..plain_set(key("new"), "me") };
    let renewed = Box::new(Set { condition: Condition::None, ..taken.clone() });
    let only = ValueCondition { operand: "me".into(), must_equal: true };
    cases.entry(
        "renews a lock",
        &[Command::Set(taken), Command::CompareAndSet(CompareAndSet { only, set: renewed })],
    );
}

fn expiry_times(cases: &mut Cases) {
    let condition = Condition::None;
    cases.on_targets("each value", |key| Command::Touch(Touch { key, ttl_ms: 300, condition }));
    cases.on_targets("each value", |key| Command::Persist(Persist { key, condition }));
    cases.entry("maximum TTL", &[Command::Touch(Touch { key: limited("old"), ttl_ms: 99_000, condition })]);
    cases.entry("maximum TTL", &[Command::Persist(Persist { key: limited("old"), condition })]);

    // The TTL of 4990 ms is the one that `number` already has.
    for (name, only) in [
        ("always", ExpireCondition::Always),
        ("NX", ExpireCondition::WithoutExpiryTime),
        ("XX", ExpireCondition::WithExpiryTime),
        ("GT", ExpireCondition::Later),
        ("LT", ExpireCondition::Sooner),
        ("XX LT", ExpireCondition::SoonerThanExisting),
    ] {
        for ttl_ms in [4990, 7000] {
            cases
                .on_targets(&format!("{ttl_ms} {name}"), |key| Command::Expire(Expire { key, ttl_ms, only }));
        }
    }

    let only = ExpireCondition::Always;
    cases.on_targets("TTL of 0", |key| Command::Expire(Expire { key, ttl_ms: 0, only }));
    for (name, at_ms) in [("future", NOW_UNIX_MS + 1), ("present", NOW_UNIX_MS), ("past", 5)] {
        cases.on_targets(name, |key| {
            Command::ExpireAt(ExpireAt { key, at_ms: UnixTime::from_ms(at_ms), only })
        });
    }
}

fn numbers_and_strings(cases: &mut Cases) {
    let condition = Condition::None;
    for (name, by, init, ttl_ms) in [
        ("existing", -50, None, None),
        ("with a TTL", 2, Some(5), Some(300)),
        ("overflow", i64::MAX, Some(0), None),
    ] {
        cases.on_targets(name, |key| Command::Incr(Incr { key, by, init, ttl_ms, condition }));
    }
    for by in ["0.1", "-41", "1e-20", "1.0e30", "inf", "x"] {
        cases.on_targets(by, |key| Command::IncrFloat(IncrFloat { key, by: by.into() }));
    }

    for (name, suffix, len_max) in
        [("text", &b"ab"[..], NO_LIMIT), ("bytes", b"\xff", NO_LIMIT), ("limit", b"ab", 4)]
    {
        let append = |key| Append { key, suffix: suffix.into(), content: Content::Text, len_max, condition };
        cases.on_targets(name, |key| Command::Append(append(key)));
    }
    for (name, offset, value, len_max) in [
        ("middle", 4, "ab", NO_LIMIT),
        ("end", SetRange::AT_END, "ab", NO_LIMIT),
        ("empty", 99, "", NO_LIMIT),
        ("limit", 4, "ab", 5),
    ] {
        cases.on_targets(name, |key| {
            Command::SetRange(SetRange { key, offset, value: value.into(), len_max })
        });
    }

    for (name, part) in [
        ("full", ValuePart::Full),
        ("metadata", ValuePart::Metadata),
        ("range", ValuePart::Range(IndexRange { start: 1, end: -2 })),
        ("call", ValuePart::Call(call("lrange 1 -1"))),
        ("unless large", ValuePart::UnlessLarge),
        ("speculative", ValuePart::Speculative),
        ("dry run", ValuePart::DryRun(vec![call("rpush d"), call("llen")])),
        ("up to", ValuePart::UpTo(4)),
        ("preview", ValuePart::Preview),
        ("Unix time", ValuePart::UnixTime),
    ] {
        cases.on_targets(name, |key| Command::Get(Get { key, part: part.clone() }));
    }
    if cases.is_since(4) {
        bit_reads(cases);
    }
}

fn bit_reads(cases: &mut Cases) {
    let bytes = BitRange { start: 1, end: -1, unit: RangeUnit::Byte };
    let bits = BitRange { start: 3, end: 20, unit: RangeUnit::Bit };
    for (name, read) in [
        ("bit count", BitRead::Count(bytes)),
        ("bit position", BitRead::Position { bit: false, range: bits, is_padded: true }),
        ("bit fields", BitRead::Fields(vec![BitField { offset: 5, bits: 12, is_signed: true }])),
    ] {
        cases
            .on_targets(name, |key| Command::Get(Get { key, part: ValuePart::Bits(Box::new(read.clone())) }));
    }
}

fn bits_and_hyperloglogs(cases: &mut Cases) {
    let len_max = NO_LIMIT;
    for (name, offset, bit) in [("set", 0, true), ("clear", 1, false), ("beyond the end", 100, false)] {
        cases.on_targets(name, |key| Command::SetBit(SetBit { key, offset, bit, len_max }));
    }

    let signed = BitField { offset: 3, bits: 7, is_signed: true };
    let unsigned = BitField { offset: 20, bits: 9, is_signed: false };
    for (name, overflow) in
        [("wrap", Overflow::Wrap), ("saturate", Overflow::Saturate), ("fail", Overflow::Fail)]
    {
        let ops = [
            FieldOp::Add(signed, -100, overflow),
            FieldOp::Set(unsigned, -1, overflow),
            FieldOp::Get(signed),
        ];
        cases.on_targets(name, |key| {
            Command::EditBitFields(EditBitFields { key, ops: ops.to_vec(), len_max })
        });
    }

    for (name, operator, from) in [
        ("and", BitOperator::And, &["text", "packed"][..]),
        ("or", BitOperator::Or, &["text", "number", "missing"]),
        ("xor", BitOperator::Xor, &["text", "number"]),
        ("not", BitOperator::Not, &["number"]),
        ("empty result", BitOperator::Or, &["missing"]),
        ("wrong type", BitOperator::Or, &["list"]),
    ] {
        cases.entry(name, &[Command::BitOp(BitOp { operator, to: key("json"), from: keys(from), len_max })]);
    }

    let add = |key, elements: &[Bytes]| Command::PfAdd(PfAdd::new(key, elements, len_max));
    let many: Vec<Bytes> = (0..3000).map(|number| number.to_string().into()).collect();
    cases.on_targets("each value", |key| add(key, &many[..1]));
    cases.entry("repeated element", &[add(key("hll"), &many[..2]), add(key("hll"), &many[..1])]);
    cases.entry("dense", &[add(key("hll"), &many)]);
    for (name, to, from) in
        [("existing", "hll", "other hll"), ("new", "new", "hll"), ("invalid", "hll", "text")]
    {
        cases.entry(
            name,
            &[Command::PfMerge(PfMerge { to: key(to), from: keys(&[from, "missing"]), len_max })],
        );
    }

    if cases.is_since(4) {
        let count = |key| Command::PfCount(PfCount { key });
        cases.on_targets("each value", count);
        cases.entry("sparse", &[count(key("hll"))]);
        cases.entry("dense", &[add(key("hll"), &many), count(key("hll"))]);
    }
}

fn moves_between_keys(cases: &mut Cases) {
    for (from, to) in [
        ("number", "new"),
        ("hash", "text"),
        ("text", "number"),
        ("text", "text"),
        ("expired", "new"),
        ("text", "foreign"),
    ] {
        for (name, replace) in [("replacing", true), ("if absent", false)] {
            let name = format!("{from} to {to} {name}");
            cases.entry(
                &name,
                &[Command::Rename(Rename { from: key(from), to: key(to), if_absent: !replace })],
            );
            cases.entry(&name, &[Command::Copy(Copy { from: key(from), to: key(to), replace })]);
        }
    }

    for (from, to) in [("list", "new"), ("list", "list"), ("list", "text"), ("missing", "list")] {
        let push = PushCommand(call("lpush").command);
        let command = MoveElement { from: key(from), pop: call("rpop"), to: key(to), push };
        cases.entry(&format!("{from} to {to}"), &[Command::MoveElement(command)]);
    }
    for (from, to) in [("set", "other set"), ("other set", "set"), ("set", "set"), ("set", "text")] {
        let command = MoveMember { from: key(from), to: key(to), member: "a".into() };
        cases.entry(&format!("{from} to {to}"), &[Command::MoveMember(command)]);
    }

    let read = |name| OnCollection { key: key(name), call: call("xreadgroup g ann > 0 0") };
    let create = on("new", "xgroup create g 0 mkstream");
    let both = Command::ReadGroup(ReadGroup { streams: vec![read("stream"), read("new")] });
    cases.entry("two streams", &[create, both.clone()]);
    cases.entry("missing group", &[both]);
    cases.on_targets("each value", |key| Command::OnCollection(OnCollection { key, call: call("rpush x") }));
    cases.after("expired field", &[], 3000, on("hash", "hlen"));
}

fn stores(cases: &mut Cases) {
    let store = |sources, query| Command::Store(Store { to: key("number"), sources: keys(sources), query });
    for (name, operation, aggregate) in [
        ("intersection", SetOperation::Intersection, Aggregate::Sum),
        ("union", SetOperation::Union, Aggregate::Min),
        ("union by maximum", SetOperation::Union, Aggregate::Max),
        ("difference", SetOperation::Difference, Aggregate::Sum),
    ] {
        cases.entry(&format!("{name} of sets"), &[store(&["set", "other set"], StoreQuery::Sets(operation))]);

        let weight_bits = vec![0.0_f64.to_bits(), (-2.5_f64).to_bits()];
        let query = StoreQuery::SortedSets(Combination { operation, weight_bits, aggregate });
        cases.entry(&format!("{name} of sorted sets"), &[store(&["sorted set", "set"], query)]);
    }

    let intersection = || StoreQuery::Sets(SetOperation::Intersection);
    cases.entry("empty result", &[store(&["set", "missing"], intersection())]);
    cases.entry("wrong type", &[store(&["set", "sorted set"], intersection())]);
    cases.entry("range", &[store(&["sorted set"], StoreQuery::Range(vec![b"1".to_vec(), b"-1".to_vec()]))]);
}
