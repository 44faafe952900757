//! Proptest strategies for commands and replies. Keys come from a small pool, so that commands collide on
//! them.

use bytes::Bytes;
use proptest::option;
use proptest::prelude::*;
use quorate_primitives::time::{ClusterTime, GroupTime, UnixTime};
use quorate_primitives::version::ClusterVersion;

use super::*;
use crate::collection::{Aggregate, CollectionCall, CollectionCommand, Combination, SetOperation};
use crate::map::{
    CopiedKey, Entry, JITTER_PERCENT_MAX, Lookup, NamespaceTable, Position, Revision, SlotSet, TtlPolicy,
    ValuePart,
};

/// Returns a proptest configuration with a quarter of `full` cases, or with all of them if `FULL_TESTS` is
/// set. `PROPTEST_CASES` overrides both.
pub(crate) fn cases(full: u32) -> ProptestConfig {
    if std::env::var_os("PROPTEST_CASES").is_some() {
        return ProptestConfig::default();
    }
    ProptestConfig::with_cases(if std::env::var_os("FULL_TESTS").is_some() { full } else { full / 4 })
}

/// Returns every key that the commands use. Many share a slot, and one name exists in two namespaces.
pub(crate) fn keys() -> Vec<Key> {
    let names: [(u16, &[u8]); 7] =
        [(0, b"{t}a"), (0, b"{t}b"), (0, b"{t}c"), (7, b"{t}a"), (0, b"x"), (0, b"\xff\0"), (0, b"y")];
    let few = names.iter().map(|(namespace, name)| Key::new(*namespace, name).unwrap());
    few.chain((0..30).map(|n| Key::new(0, format!("{{t}}{n}").as_bytes()).unwrap())).collect()
}

/// Returns one of a few keys half of the time, so that several commands use the same key.
pub(crate) fn key() -> impl Strategy<Value = Key> {
    prop_oneof![prop::sample::select(keys()[..7].to_vec()), prop::sample::select(keys())]
}

fn value() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        any::<i64>().prop_map(|number| Bytes::from(number.to_string())),
        (-3..3i64).prop_map(|number| Bytes::from(number.to_string())),
        prop::collection::vec(any::<u8>(), 0..12).prop_map(Bytes::from),
    ]
}

/// Generates content types, including invalid media types, which encode but are rejected at apply.
pub(crate) fn content() -> impl Strategy<Value = Content> {
    prop_oneof![
        Just(Content::Octets),
        Just(Content::Json),
        Just(Content::Text),
        "[a-z]{0,3}/[a-z]{1,3}".prop_map(|media| Content::Media(media.into())),
        Just(Content::Media(Bytes::from_static(b"\xe9"))),
        Just(Content::Media(vec![b'a'; 300].into())),
    ]
}

/// Returns one of a few tags.
fn tag() -> impl Strategy<Value = Bytes> {
    prop::sample::select(vec![Bytes::from_static(b"red"), Bytes::from_static(b"blue")])
}

fn tagged_content() -> impl Strategy<Value = Content> {
    (content(), prop::collection::vec(tag(), 0..2))
        .prop_map(|(content, tags)| content.tagged(Tags::of(tags).unwrap()))
}

/// Returns a value in stored form, sometimes compressed, with its content type. As in the protocol adapters,
/// only UTF-8 is labelled as text.
fn stored() -> impl Strategy<Value = (Bytes, Content)> {
    (value(), tagged_content(), prop::bool::weighted(0.2)).prop_map(|(value, content, is_compressed)| {
        let content = content.map_base(|base| match base {
            Content::Text if std::str::from_utf8(&value).is_err() => Content::Octets,
            other => other,
        });
        match is_compressed {
            true => (value_compression::compress(&value), Content::Compressed(Box::new(content))),
            false => (value, content),
        }
    })
}

fn condition() -> impl Strategy<Value = Condition> {
    prop_oneof![
        4 => Just(Condition::None),
        1 => Just(Condition::Absent),
        1 => Just(Condition::Present),
        2 => (0..40u64).prop_map(Condition::Version),
        2 => (0..40u64).prop_map(Revision).prop_map(Condition::AbsentSince),
        1 => Just(Condition::StringOrAbsent),
        1 => (0..40u64).prop_map(Condition::TagsSince),
    ]
}

/// Returns mostly short TTLs, so that keys expire during a test.
fn ttl_ms() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..120u64, 1 => Just(u64::MAX)]
}

/// Returns Unix times before and after the wall clocks of the tests.
fn unix_ms() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..4000u64, 1 => Just(u64::MAX)]
}

fn expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![
        Just(Expiry::Default),
        Just(Expiry::Never),
        ttl_ms().prop_map(Expiry::AfterMs),
        ttl_ms().prop_map(Expiry::JitteredMs),
        unix_ms().prop_map(UnixTime::from_ms).prop_map(Expiry::AtMs),
        Just(Expiry::Keep)
    ]
}

/// Returns a command that sets TTL policies, often to none, and may delete a namespace.
pub(crate) fn set_namespaces() -> impl Strategy<Value = Command> {
    let policy = (option::of(ttl_ms()), option::of(ttl_ms()), 0..=JITTER_PERCENT_MAX);
    let policy = policy.prop_map(|(default_ms, max_ms, jitter_percent)| TtlPolicy {
        default_ms,
        max_ms,
        jitter_percent,
    });
    let policies = prop::collection::btree_map(prop::sample::select(vec![0, 7]), policy, 0..3);
    (policies, prop::collection::vec(any::<bool>(), 0..6)).prop_map(|(ttl_policies, deletions)| {
        let mut table = NamespaceTable { ttl_policies, ..NamespaceTable::default() };
        for is_deletion in deletions {
            if is_deletion { table.epochs.record_deletion(7) } else { table.epochs.record_change(7) }
        }
        Command::SetNamespaces(SetNamespaces(Box::new(table)))
    })
}

/// Returns the keys of [`on_lock`], which share a slot. The first two can be locks.
pub(crate) fn lock_keys() -> Vec<Key> {
    let names: [(u16, &[u8]); 4] = [(0, b"lock:{t}"), (7, b"lock:{t}"), (0, b"local{t}"), (0, b"{t}a")];
    names.iter().map(|(namespace, name)| Key::new(*namespace, name).unwrap()).collect()
}

/// Returns a command on a lock or a key that resembles one, or a command that may remove or shorten locks.
pub(crate) fn on_lock() -> impl Strategy<Value = Command> {
    let id = || (0..2u128).prop_map(TxnId);
    prop_oneof![
        10 => on_lock_key(),
        2 => set_namespaces(),
        3 => flush(),
        3 => invalidations(),
        2 => (id(), on_lock_key()).prop_map(|(id, command)| Command::Prepare(Prepare::lock(id, Txn::new(Vec::new(), vec![command])))),
        3 => (id(), any::<bool>()).prop_map(|(id, commits)| Command::Finish(Finish { id, commits })),
    ]
}

fn on_lock_key() -> impl Strategy<Value = Command> {
    let key = || prop_oneof![Just(lock_keys().swap_remove(0)), prop::sample::select(lock_keys())];
    let owner = || prop::sample::select(vec!["a".to_owned(), "b".to_owned()]);
    let condition = Condition::None;

    let value = prop::sample::select(vec![r#"{"owner":"a","fence":1}"#, "token"]);
    let set = (key(), value, ttl_ms(), any::<[bool; 2]>()).prop_map(
        |(key, value, ttl_ms, [is_nx, is_compressed])| {
            let (mut value, mut content) =
                (Bytes::from(value), Content::Json.tagged(Tags::of(["red"]).unwrap()));
            if is_compressed {
                (value, content) = (compress(&value), Content::Compressed(Box::new(content)));
            }
            let condition = if is_nx { Condition::Absent } else { Condition::None };
            Command::Set(Set { key, value, content, expiry: Expiry::AfterMs(ttl_ms), condition })
        },
    );

    prop_oneof![
        4 => (key(), owner(), ttl_ms(), prop::bool::weighted(0.2)).prop_map(|(key, owner, ttl_ms, is_reserved)| {
            Command::AcquireLock(AcquireLock { is_reserved, ..AcquireLock::new(key, owner, ttl_ms) })
        }),
        1 => (key(), owner()).prop_map(|(key, owner)| Command::ReleaseLock(ReleaseLock { key, owner })),
        1 => (key(), ttl_ms()).prop_map(move |(key, ttl_ms)| Command::Touch(Touch { key, ttl_ms, condition })),
        1 => key().prop_map(move |key| Command::Persist(Persist { key, condition })),
        3 => set,
    ]
}

fn slots() -> impl Strategy<Value = SlotSet> {
    let few = prop::collection::vec(prop::sample::select(keys()), 0..5);
    prop_oneof![Just(SlotSet::all()), few.prop_map(|keys| keys.iter().map(Key::slot).collect())]
}

fn len_max() -> impl Strategy<Value = u64> {
    prop_oneof![4 => Just(u64::MAX), 1 => 0..8u64]
}

pub(crate) fn command() -> impl Strategy<Value = Command> {
    let watched = prop::collection::vec((key(), condition()), 0..2);
    let commands = prop::collection::vec(keyed(), 0..5);
    let compared = prop::collection::vec((key(), condition()), 0..2);

    prop_oneof![
        20 => keyed(),
        3 => (watched, commands).prop_map(|(watched, commands)| Command::Txn(Txn::new(watched, commands))),
        2 => (compared, prop::collection::vec(keyed(), 0..4), prop::collection::vec(keyed(), 0..4)).prop_map(
            |(compared, then, otherwise)| Command::Branch(Branch { compared, then, otherwise })
        ),
        1 => (0..6u64, slots()).prop_map(|(epoch, slots)| Command::AssignSlots(AssignSlots { epoch, slots })),
        1 => flush(),
        4 => commit_step(),
        3 => slot_migration_step(),
        2 => prop::collection::vec(victim(), 0..12).prop_map(|victims| Command::Evict(Evict { victims })),
        1 => set_namespaces(),
        1 => prop::sample::select(vec![
            Command::SkipVersions(SkipVersions),
            Command::RaiseVersions(super::RaiseVersions { version: 20 }),
            Command::RaiseVersions(super::RaiseVersions { version: 1 << 51 }),
            Command::MarkHistory(super::MarkHistory { id: 7 }),
            Command::Verify(super::Verify { id: 7 }),
        ]),
        2 => invalidations(),
        2 => (any::<bool>(), prop::collection::vec(copied_key(), 0..4))
            .prop_map(|(replaces, keys)| Command::Import(Import { replaces, keys })),
        2 => (key(), 0..3u8, 0..2u8, prop::collection::vec(keyed(), 0..3)).prop_map(|(key, id, request, then)| {
            let branch = Branch { compared: Vec::new(), then, otherwise: Vec::new() };
            let mut request = IdempotentRequest::new(key.idempotency_record(0, &[id]), [request; 16], None);
            request.terms = RecordTerms { ttl_ms: 500, budget_bytes: u64::MAX, free_bytes: 0, group: 1 };
            Command::Guarded(Guarded::new(Command::Branch(branch), None, Some(Box::new(request))))
        }),
    ]
}

/// Returns an invalidation command.
fn invalidations() -> impl Strategy<Value = Command> {
    let namespace = || prop::sample::select(vec![0, 7]);
    let prefix = prop::sample::select(vec!["", "{t}", "{t}1", "x", "loc", "lock:"]);
    let one = || {
        let plain = prop_oneof![
            (namespace(), prefix.clone())
                .prop_map(|(namespace, prefix)| Invalidation::Prefix(namespace, prefix.into())),
            (namespace(), tag()).prop_map(|(namespace, tag)| Invalidation::Tag(namespace, tag)),
        ];
        (plain, any::<bool>())
            .prop_map(|(one, spares_locks)| if spares_locks { one.sparing_locks() } else { one })
    };
    let known = prop::collection::vec((one(), 0..60u64), 0..3);
    prop_oneof![
        4 => (slots(), prop::collection::vec(one(), 1..3))
            .prop_map(|(slots, all)| Command::Invalidate(Invalidate { slots, invalidations: all })),
        1 => (slots(), known).prop_map(|(slots, all)| Command::ImportInvalidations(ImportInvalidations { slots, invalidations: all })),
        1 => (0..60u64, 0..2u64).prop_map(|(version, epoch)| Command::PurgeInvalidations(PurgeInvalidations { version, epoch })),
    ]
}

fn flush() -> impl Strategy<Value = Command> {
    let namespace = prop::sample::select(vec![Some(0), Some(0), Some(7), Some(9), None]);
    let slots = prop_oneof![4 => Just(SlotSet::none()), 1 => slots()];
    (namespace, slots, any::<bool>()).prop_map(|(namespace, slots, spares_locks)| {
        let flush = Flush { namespace, slots };
        if spares_locks { Command::FlushExceptLocks(FlushExceptLocks(flush)) } else { Command::Flush(flush) }
    })
}

/// Returns a slot migration step. There are few transaction IDs, so that steps often match.
fn slot_migration_step() -> impl Strategy<Value = Command> {
    let id = || (0..3u128).prop_map(TxnId);
    let keys = || prop::collection::vec(copied_key(), 0..4);
    let few = || prop::collection::vec(key(), 0..3).prop_map(|keys| keys.iter().map(Key::slot).collect());
    prop_oneof![
        3 => (id(), option::of(few()), keys())
            .prop_map(|(id, begins, keys)| Command::CopySlots(CopySlots { id, start: begins, keys })),
        2 => (id(), few()).prop_map(|(id, slots)| Command::ReleaseSlots(ReleaseSlots { id, coordinator: 2, slots })),
        2 => (id(), keys(), 0..90u64, few()).prop_map(|(id, keys, version, slots): (_, _, _, SlotSet)| {
            let removed = slots.iter().map(|slot| (slot, version / 2)).collect();
            Command::AcquireSlots(AcquireSlots { id, start_ms: GroupTime::from_ms(1_000), from: 3, slots, version, namespace_epoch: 0, expired_requests_until_ms: ClusterTime::ZERO, removed, keys })
        }),
    ]
}

fn copied_key() -> impl Strategy<Value = CopiedKey> {
    let entry = (stored(), option::of(0..2_200u64), 0..60u64);
    let entry = entry.prop_map(|((value, content), expiry_time, version)| {
        let len = value.len() as u64;
        let created_ms = version * 20;
        let modified_ms = version * 40;
        Entry {
            value,
            len,
            content,
            version,
            expiry_time: expiry_time.map(GroupTime::from_ms),
            created_ms: GroupTime::from_ms(created_ms),
            modified_ms: GroupTime::from_ms(modified_ms),
        }
    });
    (key(), option::of(entry), any::<bool>()).prop_map(|(key, entry, is_probable_lock)| CopiedKey {
        key,
        entry,
        is_probable_lock,
    })
}

/// Returns an eviction victim. There are few versions, so that it often exists.
fn victim() -> impl Strategy<Value = Victim> {
    (key(), 0..40u64).prop_map(|(key, version)| Victim { position: Position::of(&key), version })
}

/// Returns a cross-group commit step. There are few transaction IDs, so that steps often match.
fn commit_step() -> impl Strategy<Value = Command> {
    let id = || (0..3u128).prop_map(TxnId);
    let txn = || {
        let watched = prop::collection::vec((key(), condition()), 0..2);
        let commands = prop::collection::vec(keyed(), 0..3);
        (watched, commands).prop_map(|(watched, commands)| Txn::new(watched, commands))
    };
    prop_oneof![
        3 => (id(), txn(), any::<bool>()).prop_map(|(id, txn, is_lock)| {
            let lock = Prepare::lock(id, txn);
            Command::Prepare(if is_lock { lock } else { Prepare { participants: vec![1, 3], start_ms: GroupTime::from_ms(1_000), ..lock } })
        }),
        4 => (id(), any::<bool>()).prop_map(|(id, commits)| Command::Finish(Finish { id, commits })),
        1 => id().prop_map(|id| Command::Resolve(Resolve { id })),
        1 => id().prop_map(|id| Command::Abort(Abort { id })),
        3 => id().prop_map(|id| Command::Forget(Forget { ids: vec![id] })),
    ]
}

/// Returns a command that may be part of a transaction or a branch.
pub(crate) fn keyed() -> impl Strategy<Value = Command> {
    prop_oneof![20 => classic(), 13 => redis(), 12 => on_collection(), 10 => on_fields(), 4 => on_stream(), 3 => move_element(), 3 => store()]
}

/// Returns a collection command, possibly with invalid arguments.
fn on_collection() -> impl Strategy<Value = Command> {
    let few = [
        ("hset", 2),
        ("hdel", 1),
        ("hincrby", 2),
        ("hgetall", 0),
        ("sadd", 3),
        ("srem", 1),
        ("rpush", 3),
        ("lpop", 0),
        ("lrange", 2),
        ("zadd", 2),
        ("zrem", 1),
    ];
    (key(), prop::sample::select(few.to_vec()), prop::collection::vec(value(), 3)).prop_map(
        |(key, (name, count), mut arguments)| {
            arguments.truncate(count);
            let command = CollectionCommand::find(name.as_bytes()).expect("a known collection command");
            Command::OnCollection(OnCollection { key, call: CollectionCall { command, arguments } })
        },
    )
}

/// Returns a command on the expiry times of a few hash fields.
pub(crate) fn on_fields() -> impl Strategy<Value = Command> {
    let lines = prop::sample::select(vec![
        "hsetex TTL always a 1 b 2",
        "hsetex TTL fnx c 3",
        "hsetex keep always b 4 d 5",
        "hexpire TTL always a d",
        "hexpire TTL lt b c",
        "hgetex TTL b",
        "hpersist a",
        "hgetdel c",
        "hset b 6",
        "hdeadlines a b c",
    ]);
    (prop::sample::select(keys()[..7].to_vec()), lines, 0..150u64).prop_map(|(key, line, ttl_ms)| {
        let line = line.replace("TTL", &ttl_ms.to_string());
        let mut words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
        let command = words.next().and_then(|name| CollectionCommand::find(&name)).expect("a known command");
        Command::OnCollection(OnCollection {
            key,
            call: CollectionCall { command, arguments: words.collect() },
        })
    })
}

fn store() -> impl Strategy<Value = Command> {
    let operation = || {
        prop::sample::select(vec![SetOperation::Intersection, SetOperation::Union, SetOperation::Difference])
    };
    let aggregate = prop::sample::select(vec![Aggregate::Sum, Aggregate::Min, Aggregate::Max]);
    let weights = prop::sample::select(vec![0.0, -2.0, f64::INFINITY, f64::NAN]).prop_map(f64::to_bits);
    let query = prop_oneof![
        operation().prop_map(StoreQuery::Sets),
        (operation(), prop::collection::vec(weights, 0..3), aggregate).prop_map(
            |(operation, weight_bits, aggregate)| StoreQuery::SortedSets(Combination {
                operation,
                weight_bits,
                aggregate
            })
        ),
        Just(StoreQuery::Range(vec![b"0".to_vec(), b"1".to_vec()])),
    ];
    (key(), prop::collection::vec(key(), 0..3), query)
        .prop_map(|(to, sources, query)| Command::Store(Store { to, sources, query }))
}

/// The wall-clock argument of stream commands: 1 ms, as a little-endian `u64`.
const TIME: &str = "\u{1}\0\0\0\0\0\0\0";

fn move_element() -> impl Strategy<Value = Command> {
    let command = |name: &str| CollectionCommand::find(name.as_bytes()).expect("a known command");
    let ends = (prop::sample::select(vec!["lpop", "rpop"]), prop::sample::select(vec!["lpush", "rpush"]));
    let element = (key(), key(), ends).prop_map(move |(from, to, (pop, push))| {
        let take = CollectionCall { command: command(pop), arguments: Vec::new() };
        Command::MoveElement(MoveElement { from, pop: take, to, push: PushCommand(command(push)) })
    });
    let member = (key(), key(), prop::sample::select(vec!["a", "b"]))
        .prop_map(|(from, to, member)| Command::MoveMember(MoveMember { from, to, member: member.into() }));
    let entries = prop::collection::vec(key(), 1..3).prop_map(move |keys| {
        let arguments = ["group", "consumer", ">", "1", "0", TIME].map(Bytes::from).to_vec();
        let call = CollectionCall { command: command("xreadgroup"), arguments };
        let streams = keys.into_iter().map(|key| OnCollection { key, call: call.clone() }).collect();
        Command::ReadGroup(ReadGroup { streams })
    });
    prop_oneof![2 => element, 1 => member, 1 => entries]
}

/// Generates a stream command that can succeed. Most take a timestamp as their last argument.
fn on_stream() -> impl Strategy<Value = Command> {
    let few: [(&str, &[&str]); 9] = [
        ("xadd", &["*", "field", "value", TIME]),
        ("xgroup", &["create", "group", "0", "mkstream", TIME]),
        ("xgroup", &["setid", "group", "$", TIME]),
        ("xreadgroup", &["group", "consumer", ">", "1", "0", TIME]),
        ("xack", &["group", "1-0"]),
        ("xdel", &["1-0"]),
        ("xdelex", &["delref", "ids", "1", "1-0"]),
        ("xackdel", &["group", "acked", "ids", "1", "1-0"]),
        ("xtrim", &["maxlen", "1"]),
    ];
    (key(), prop::sample::select(few.to_vec())).prop_map(|(key, (name, arguments))| {
        let command = CollectionCommand::find(name.as_bytes()).expect("a known stream command");
        let arguments = arguments.iter().map(|argument| (*argument).into()).collect();
        Command::OnCollection(OnCollection { key, call: CollectionCall { command, arguments } })
    })
}

/// Returns `Get`, or one of the commands with Redis's semantics for strings and keys, such as `SetRange` or
/// `Rename`.
fn redis() -> impl Strategy<Value = Command> {
    prop_oneof![
        2 => (key(), prop::sample::select(vec![ValuePart::Full, ValuePart::Metadata]))
            .prop_map(|(key, part)| Command::Get(Get { key, part })),
        3 => (key(), ttl_ms(), expire_only())
            .prop_map(|(key, ttl_ms, only)| Command::Expire(Expire { key, ttl_ms, only })),
        1 => (key(), unix_ms(), expire_only())
            .prop_map(|(key, at_ms, only)| Command::ExpireAt(ExpireAt { key, at_ms: UnixTime::from_ms(at_ms), only })),
        2 => (key(), prop_oneof![4 => 0..12u64, 1 => Just(SetRange::AT_END)], value(), len_max()).prop_map(
            |(key, offset, value, len_max)| Command::SetRange(SetRange { key, offset, value, len_max })
        ),
        2 => (key(), 0..100u64, any::<bool>(), len_max())
            .prop_map(|(key, offset, bit, len_max)| Command::SetBit(SetBit { key, offset, bit, len_max })),
        2 => bits_or_hyperloglog(),
        2 => compare_value(),
        2 => (key(), decimal()).prop_map(|(key, by)| Command::IncrFloat(IncrFloat { key, by: by.into() })),
        2 => (key(), key(), any::<bool>())
            .prop_map(|(from, to, if_absent)| Command::Rename(Rename { from, to, if_absent })),
        2 => (key(), key(), any::<bool>())
            .prop_map(|(from, to, replace)| Command::Copy(Copy { from, to, replace })),
    ]
}

/// Returns a write with a condition on the value. It is boxed, because nested strategies use much stack.
fn compare_value() -> BoxedStrategy<Command> {
    let parts = (key(), value(), any::<bool>(), option::of((stored(), expiry())));
    let to_command = parts.prop_map(|(key, operand, must_equal, write)| {
        let only = ValueCondition { operand, must_equal };
        let Some(((value, content), expiry)) = write else {
            return Command::CompareAndDelete(CompareAndDelete { only, key });
        };
        let set = Set { key, value, content, expiry, condition: Condition::StringOrAbsent };
        Command::CompareAndSet(CompareAndSet { only, set: Box::new(set) })
    });
    to_command.boxed()
}

fn bits_or_hyperloglog() -> impl Strategy<Value = Command> {
    use BitOperator::{And, Not, Or, Xor};
    let sources = || prop::collection::vec(key(), 0..4);
    prop_oneof![
        (key(), prop::collection::vec(field_op(), 0..4), len_max())
            .prop_map(|(key, ops, len_max)| Command::EditBitFields(EditBitFields { key, ops, len_max })),
        (prop::sample::select(vec![And, Or, Xor, Not]), key(), sources(), len_max())
            .prop_map(|(operator, to, from, len_max)| Command::BitOp(BitOp { operator, to, from, len_max })),
        (key(), prop::collection::vec(prop_oneof![1..4u64, any::<u64>()], 0..3), len_max())
            .prop_map(|(key, hashes, len_max)| Command::PfAdd(PfAdd { key, hashes, len_max })),
        key().prop_map(|key| Command::PfCount(PfCount { key })),
        (key(), sources(), len_max()).prop_map(|(to, from, len_max)| Command::PfMerge(PfMerge {
            to,
            from,
            len_max
        })),
    ]
    .boxed()
}

fn field_op() -> impl Strategy<Value = FieldOp> {
    let overflow = prop::sample::select(vec![Overflow::Wrap, Overflow::Saturate, Overflow::Fail]);
    let number = prop_oneof![-3..300i64, any::<i64>()];
    (0..3u8, 0..40u32, 1..=64u8, any::<bool>(), number, overflow).prop_map(
        |(kind, offset, bits, is_signed, number, overflow)| {
            let field = BitField { offset, bits: bits.min(BitField::bits_max(is_signed)), is_signed };
            match kind {
                0 => FieldOp::Get(field),
                1 => FieldOp::Set(field, number, overflow),
                _ => FieldOp::Add(field, number, overflow),
            }
        },
    )
}

fn expire_only() -> impl Strategy<Value = ExpireCondition> {
    use ExpireCondition::*;
    prop::sample::select(vec![Always, WithoutExpiryTime, WithExpiryTime, Later, Sooner, SoonerThanExisting])
}

fn decimal() -> impl Strategy<Value = String> {
    prop_oneof![4 => "[-+]?[0-9]{1,3}(\\.[0-9]{0,17})?", 1 => "[-+]?[0-9. x]{0,3}"]
}

/// Returns one of the basic writes, all of which take a `Condition`.
fn classic() -> impl Strategy<Value = Command> {
    prop_oneof![
        6 => (key(), stored(), expiry(), condition()).prop_map(
            |(key, (value, content), expiry, condition)| Command::Set(Set { key, value, content, expiry, condition })
        ),
        3 => (key(), condition()).prop_map(|(key, condition)| Command::Delete(Delete { key, condition })),
        2 => (key(), ttl_ms(), condition())
            .prop_map(|(key, ttl_ms, condition)| Command::Touch(Touch { key, ttl_ms, condition })),
        1 => (key(), condition()).prop_map(|(key, condition)| Command::Persist(Persist { key, condition })),
        3 => (key(), any::<i64>(), option::of(-3..3i64), option::of(ttl_ms()), condition())
            .prop_map(|(key, by, init, ttl_ms, condition)| Command::Incr(Incr { key, by, init, ttl_ms, condition })),
        3 => (key(), value(), content(), len_max(), condition()).prop_map(
            |(key, suffix, content, len_max, condition)| Command::Append(Append { key, suffix, content, len_max, condition })
        ),
    ]
}

pub(crate) fn commands() -> impl Strategy<Value = Vec<Command>> {
    prop::collection::vec(command(), 0..10)
}

fn rejection() -> impl Strategy<Value = Rejection> {
    prop_oneof![
        Just(Rejection::Missing),
        any::<Option<u64>>().prop_map(|current| Rejection::VersionMismatch { current }),
        Just(Rejection::NotANumber),
        Just(Rejection::Overflow),
        Just(Rejection::WrongContent),
        Just(Rejection::TooLarge),
        Just(Rejection::NotOwner),
        Just(Rejection::ConditionNotMet),
        Just(Rejection::NotAFloat),
        Just(Rejection::Locked),
        Just(Rejection::Aborted),
        Just(Rejection::WrongType),
        Just(Rejection::InvalidArgument("why".into())),
        Just(Rejection::InvalidState("NOGROUP why".into())),
        Just(Rejection::TooMany),
        Just(Rejection::IdempotencyKeyReused),
        Just(Rejection::NotAdmitted),
        Just(Rejection::OverBudget),
        Just(Rejection::TooCostly),
    ]
}

fn written() -> impl Strategy<Value = Written> {
    (any::<u64>(), any::<bool>(), any::<Option<u64>>(), option::of(value()), any::<u64>()).prop_map(
        |(version, created, expiry_time, value, len)| Written {
            version,
            created,
            expiry_time: expiry_time.map(GroupTime::from_ms),
            value,
            len,
        },
    )
}

pub(crate) fn replies() -> impl Strategy<Value = Replies> {
    let reply = prop_oneof![
        6 => single_reply(),
        1 => prop::collection::vec(single_reply(), 0..4).prop_map(Reply::Many),
        1 => (any::<bool>(), prop::collection::vec(single_reply(), 0..4))
            .prop_map(|(succeeded, replies)| Reply::Branched { succeeded, replies }),
    ];
    (any::<u64>(), prop::collection::vec(reply, 0..8))
        .prop_map(|(time_ms, replies)| Replies { time_ms: GroupTime::from_ms(time_ms), replies })
}

fn single_reply() -> impl Strategy<Value = Reply> {
    prop_oneof![
        written().prop_map(Reply::Written),
        any::<(bool, u64)>().prop_map(|(deleted, version)| Reply::Deleted { deleted, version }),
        Just(Reply::Done),
        rejection().prop_map(Reply::Rejected),
        option::of(entry().prop_map(Box::new)).prop_map(Reply::Found),
        any::<bool>().prop_map(Reply::Bit),
        any::<u64>().prop_map(Reply::Length),
        any::<bool>().prop_map(Reply::Decided),
        value().prop_map(Reply::Collection),
        any::<u64>().prop_map(Reply::Reassigned),
        any::<[u8; 3]>().prop_map(|bytes| Reply::Recovered(bytes.to_vec().into())),
        any::<(u64, u64)>().prop_map(|(written, kept)| Reply::Imported { written, skipped: kept }),
    ]
}

fn entry() -> impl Strategy<Value = Entry> {
    (stored(), any::<[u64; 3]>(), any::<Option<u64>>()).prop_map(
        |((value, content), [version, created_ms, modified_ms], expiry_time)| Entry {
            len: value.len() as u64,
            value,
            content,
            version,
            expiry_time: expiry_time.map(GroupTime::from_ms),
            created_ms: GroupTime::from_ms(created_ms),
            modified_ms: GroupTime::from_ms(modified_ms),
        },
    )
}

pub(crate) fn lookup() -> impl Strategy<Value = Lookup> {
    prop_oneof![4 => entry().prop_map(Lookup::Hit), 1 => Just(Lookup::Miss), 1 => Just(Lookup::NotOwner)]
}

/// Returns a batch of these commands.
pub(crate) fn packed(time_ms: u64, wall_ms: u64, commands: &[Command]) -> CommandBatch {
    packed_at(ClusterVersion::NEWEST, time_ms, wall_ms, commands)
}

/// Like [`packed`], at any cluster version.
pub(crate) fn packed_at(
    version: ClusterVersion,
    time_ms: u64,
    wall_ms: u64,
    commands: &[Command],
) -> CommandBatch {
    let mut packer = BatchBuilder::new();
    packer.set_cluster_version(version);
    for command in commands {
        packer.push(command);
    }
    packer.finish(GroupTime::from_ms(time_ms), UnixTime::from_ms(wall_ms))
}
