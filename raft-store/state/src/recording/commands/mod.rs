//! The cases of each kind of command. This file has the populated map and the helpers that they share.

mod cache;
mod transactions;
mod transfers;
mod values;

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_primitives::time::{ClusterTime, GroupTime, UnixTime};

use super::{Cases, START_MS, START_UNIX_MS, STEP_MS, batch, call, key, on};
use crate::chunk::{Value, ValueWriter};
use crate::collection::{Aggregate, Collection, CollectionKind, Combination, Hash, SetOperation};
use crate::command::*;
use crate::map::{
    CopiedKey, Entry, EventClass, IndexRange, Lookup, NamespaceTable, Position, Revision, SlotSet, TtlMap,
    TtlPolicy, ValuePart, lookup, part,
};

/// The wall clock of a case's first entry.
const NOW_UNIX_MS: u64 = START_UNIX_MS + STEP_MS;
/// A namespace with a default TTL, a maximum TTL and jitter.
const LIMITED: u16 = 7;
/// The keys on which most commands are tried: one for each kind of value, and one for each reason why a key
/// has none.
const TARGETS: [&str; 8] = ["text", "number", "json", "packed", "list", "missing", "expired", "foreign"];
const ID: TxnId = TxnId(1 << 64 | 2);
const NO_LIMIT: u64 = 1 << 40;

impl Cases {
    /// Records one log entry. The subject is the kind of its last command.
    fn entry(&mut self, name: &str, commands: &[Command]) {
        self.log(kind_of(&commands[commands.len() - 1]), name, vec![(STEP_MS, batch(commands))]);
    }

    /// Records a command that is applied `delay_ms` after an entry with the `earlier` commands.
    fn after(&mut self, name: &str, earlier: &[Command], delay_ms: u64, command: Command) {
        let subject = kind_of(&command);
        self.log(subject, name, vec![(STEP_MS, batch(earlier)), (delay_ms, batch(&[command]))]);
    }

    /// Records one log entry with a command for each of the [`TARGETS`].
    fn on_targets(&mut self, name: &str, command: impl Fn(Key) -> Command) {
        self.entry(name, &TARGETS.map(|target| command(key(target))));
    }

    fn version_of(&self, key: &Key) -> u64 {
        let Lookup::Hit(entry) = TtlMap::from_frozen(self.populated.clone()).get(key) else {
            panic!("{key:?} is not populated");
        };
        entry.version
    }
}

fn kind_of(command: &Command) -> &'static str {
    Command::NAMES[command.kind_index()]
}

fn plain_set(key: Key, value: &'static str) -> Set {
    Set {
        key,
        value: value.into(),
        content: Content::Octets,
        expiry: Expiry::Never,
        condition: Condition::None,
    }
}

fn set(name: &str, value: &'static str) -> Command {
    Command::Set(plain_set(key(name), value))
}

fn get(name: &str) -> Command {
    Command::Get(Get::full(key(name)))
}

fn delete(name: &str) -> Command {
    Command::Delete(Delete { key: key(name), condition: Condition::None })
}

fn incr(name: &str) -> Command {
    Command::Incr(Incr { key: key(name), by: 1, init: Some(0), ttl_ms: None, condition: Condition::None })
}

fn acquire(key: Key, owner: &str, ttl_ms: u64) -> Command {
    Command::AcquireLock(AcquireLock::new(key, owner.to_owned(), ttl_ms))
}

fn keys(names: &[&str]) -> Vec<Key> {
    names.iter().map(|name| key(name)).collect()
}

fn slots(names: &[&str]) -> SlotSet {
    names.iter().map(|name| key(name).slot()).collect()
}

fn limited(name: &str) -> Key {
    Key::new(LIMITED, name.as_bytes()).unwrap()
}

fn lock() -> Key {
    Key::lock(0, b"job").unwrap()
}

fn red() -> Tags {
    Tags::of(["red"]).unwrap()
}

fn namespaces() -> NamespaceTable {
    let mut table = NamespaceTable { catalog: "catalog".to_owned(), ..NamespaceTable::default() };
    let policy = TtlPolicy { default_ms: Some(20_000), max_ms: Some(60_000), jitter_percent: 25 };
    table.ttl_policies.insert(LIMITED, policy);
    table.epochs.record_change(LIMITED);
    table
}

/// Returns the first step of a cross-group transaction, which locks `number` and `text`.
fn prepare() -> Prepare {
    let txn = Txn::new(vec![(key("text"), Condition::Present)], vec![incr("number"), set("new", "v")]);
    Prepare {
        id: ID,
        participants: vec![1, 5],
        start_ms: GroupTime::from_ms(START_MS),
        is_pipeline: false,
        txn,
    }
}

fn finish(commits: bool) -> Command {
    Command::Finish(Finish { id: ID, commits })
}

fn populate(cases: &mut Cases) {
    let owned = SlotSet::all().without(&slots(&["foreign"]));
    let value =
        |name, value, content, expiry| Command::Set(Set { content, expiry, ..plain_set(key(name), value) });
    let hll = |name, hashes| Command::PfAdd(PfAdd { key: key(name), hashes, len_max: NO_LIMIT });

    // The LZ4 block of "12345" is written out, because another version of the encoder may choose other bytes.
    let packed = "\x05\0\0\0\x5012345";
    for (name, command) in [
        ("slots", Command::AssignSlots(AssignSlots { epoch: 1, slots: owned })),
        ("namespaces", Command::SetNamespaces(SetNamespaces(Box::new(namespaces())))),
        ("text", value("text", "hello world", Content::Text, Expiry::Never)),
        ("number", value("number", "41", Content::Octets, Expiry::AfterMs(5000))),
        ("json", value("json", "1.5", Content::Json, Expiry::AfterMs(9000))),
        ("packed", value("packed", packed, Content::Compressed(Box::new(Content::Text)), Expiry::Never)),
        ("tagged", value("tagged", "v", Content::Text.tagged(red()), Expiry::Never)),
        ("expired", value("expired", "7", Content::Octets, Expiry::AfterMs(STEP_MS))),
        ("limited", Command::Set(plain_set(limited("old"), "1"))),
        ("list", on("list", "rpush a b c")),
        ("set", on("set", "sadd a b c")),
        ("other set", on("other set", "sadd b c d")),
        ("sorted set", on("sorted set", "zadd 2 a 3 b inf e")),
        ("hash", on("hash", "hsetex 3000 always a 1")),
        ("stream", on("stream", "xadd 1-1 a 1")),
        ("consumer group", on("stream", "xgroup create g 0")),
        ("hll", hll("hll", vec![1 << 20, 2 << 30 | 5])),
        ("other hll", hll("other hll", vec![1 << 40, 9 << 16 | 77])),
        ("lock", acquire(lock(), "ann", 3000)),
        ("fill lease", acquire(key("missed").fill_lease(), "ann", 3000)),
    ] {
        cases.populate(kind_of(&command), name, command);
    }
}

#[test]
fn each_command_matches_its_recording() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/commands.txt");
    let mut recording = Cases::at_each_version(path, |cases| {
        populate(cases);
        values::record(cases);
        transactions::record(cases);
        cache::record(cases);
        transfers::record(cases);
    });

    // An older replica cannot decode a new variant of an enum inside a command or a reply either.
    recording.variants::<Aggregate>("Aggregate");
    recording.variants::<BitOperator>("BitOperator");
    recording.variants::<CollectionKind>("CollectionKind");
    recording.variants::<Condition>("Condition");
    recording.variants::<DelegatedResult>("DelegatedResult");
    recording.variants::<EventClass>("EventClass");
    recording.variants::<ExpireCondition>("ExpireCondition");
    recording.variants::<Expiry>("Expiry");
    recording.variants::<FailureCause>("FailureCause");
    recording.variants::<FieldOp>("FieldOp");
    recording.variants::<Invalidation>("Invalidation");
    recording.variants::<Overflow>("Overflow");
    recording.variants::<Rejection>("Rejection");
    recording.variants::<ReplyShape>("ReplyShape");
    recording.variants::<SetOperation>("SetOperation");
    recording.variants::<StageStart>("StageStart");
    recording.variants::<StoreQuery>("StoreQuery");
    recording.tags("Content", content);
    recording.tags("Lookup", lookup);
    recording.tags("Reply", reply);
    recording.tags("ValuePart", part);

    for name in Command::NAMES {
        recording.require(name);
    }
    recording.check();
}
