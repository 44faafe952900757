//! Every state that accepted commands produce survives a snapshot, a backup and a restore. The commands
//! include `RESTORE` and imports of mutated payloads, and the edge values of stream IDs and counters.

use proptest::sample::{Index, select};
use quorate_primitives::codec::Decoder;
use quorate_primitives::limits::{RAISED_VERSION_MAX, SNAPSHOT_CHUNK_BYTES_MAX, TXN_PREPARED_BYTES_MAX};

use super::*;
use crate::collection::{CollectionCall, CollectionCommand};
use crate::command::{
    Condition, Content, Expiry, Invalidate, Invalidation, OnCollection, Prepare, Rejection, Reply, Set, Txn,
};
use crate::map::{Entry, SlotSet, copied, put_copied};
use crate::rdb::RdbValue;
use crate::snapshot::{ChunkWriter, read_all};

const WALL_MS: u64 = 1_000_000;

/// Commands by key. `I` is replaced by a stream ID, `N` by a number, `S` by a score and `W` by a name. `T` is
/// the time or seed that the node appends.
const TEMPLATES: &[(&str, &str)] = &[
    ("stream", "xadd I W W T"),
    ("stream", "xadd * W W T"),
    ("stream", "xadd maxlen N I W W T"),
    ("stream", "xdel I"),
    ("stream", "xtrim minid I"),
    ("stream", "xsetid I"),
    ("stream", "xsetid I entriesadded N maxdeletedid I"),
    ("stream", "xgroup create W I mkstream T"),
    ("stream", "xgroup setid W I entriesread N T"),
    ("stream", "xgroup destroy W T"),
    ("stream", "xgroup createconsumer W W T"),
    ("stream", "xgroup delconsumer W W T"),
    ("stream", "xreadgroup W W > N 0 T"),
    ("stream", "xreadgroup W W I N 0 T"),
    ("stream", "xack W I"),
    ("stream", "xclaim W W 0 I I force T"),
    ("stream", "xclaim W W 0 I retrycount N lastid I T"),
    ("stream", "xautoclaim W W 0 I T"),
    ("stream", "xpending W - + N T"),
    ("stream", "xinfo stream full T"),
    ("hash", "hset W W"),
    ("hash", "hincrby W N"),
    ("hash", "hdel W"),
    ("set", "sadd W N"),
    ("set", "srem W"),
    ("set", "spop T"),
    ("zset", "zadd S W"),
    ("zset", "zincrby S W"),
    ("zset", "zrem W"),
    ("zset", "zpopmin"),
    ("list", "rpush W N"),
    ("list", "lpop"),
];

const INITIAL: &[(&str, &str)] = &[
    ("stream", "xadd 1-1 a b T"),
    ("stream", "xadd 5-1 a b T"),
    ("stream", "xgroup create a 0 T"),
    ("stream", "xreadgroup a b > 0 0 T"),
    ("hash", "hset a 1 b 2"),
    ("set", "sadd a b"),
    ("zset", "zadd 0 a 1 b"),
    ("list", "rpush a b"),
];

const KEYS: [&str; 5] = ["stream", "hash", "set", "zset", "list"];
const MAX_ID: &str = "18446744073709551615-18446744073709551615";
const LONG_NAME: &str = "a-name-of-more-than-64-bytes-that-makes-a-small-collection-a-large-one";

#[derive(Debug, Clone)]
enum Step {
    /// A template, and the choices for its placeholders.
    Call((&'static str, &'static str), [Index; 6]),
    /// Dumps a key, mutates the payload and restores it.
    Restore(&'static str, Vec<(Index, Mutation)>),
    /// Like `Restore`, but with the encoding of backups, imports and mirrors.
    Import(&'static str, Vec<(Index, Mutation)>),
}

#[derive(Debug, Clone, Copy)]
enum Mutation {
    Set(u8),
    Add(u8),
    /// Replaces a one-byte RDB number by the largest one.
    LargestNumber,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let mutation = prop_oneof![
        select(&[0, 1, 2, b'a', b'b', 0x7f, 0x80, 0xff][..]).prop_map(Mutation::Set),
        select(&[1, 0xff][..]).prop_map(Mutation::Add),
        Just(Mutation::LargestNumber),
    ];
    let mutations = prop::collection::vec((any::<Index>(), mutation), 1..3);
    let key = prop_oneof![Just("stream"), select(&KEYS[..])];
    let step = prop_oneof![
        (select(TEMPLATES), any::<[Index; 6]>())
            .prop_map(|(template, choices)| Step::Call(template, choices)),
        (key.clone(), mutations.clone()).prop_map(|(key, mutations)| Step::Restore(key, mutations)),
        (key, mutations).prop_map(|(key, mutations)| Step::Import(key, mutations)),
    ];
    prop::collection::vec(step, 1..80)
}

fn key(name: &str) -> Key {
    Key::new(0, name.as_bytes()).unwrap()
}

fn call((name, template): (&str, &'static str), choices: &[Index]) -> Command {
    let mut tokens = template.split(' ');
    let command = CollectionCommand::find(tokens.next().unwrap().as_bytes()).unwrap();
    let mut choices = choices.iter();
    let mut choose = |among: &[&'static str]| *choices.next().unwrap().get(among);
    let arguments = tokens.map(|token| match token {
        "I" => choose(&["0-0", "1-1", "2-0", "5-1", "6-0", "6-18446744073709551615", MAX_ID]),
        "N" => choose(&["0", "1", "3", "9223372036854775807"]),
        "S" => choose(&["0", "-0", "1", "inf", "-inf"]),
        "W" => choose(&["a", "a", "b", "", LONG_NAME]),
        "T" => "\x07\0\0\0\0\0\0\0",
        token => token,
    });
    let arguments = arguments.map(Bytes::from).collect();
    Command::OnCollection(OnCollection { key: key(name), call: CollectionCall { command, arguments } })
}

fn mutate(bytes: &mut Vec<u8>, mutations: &[(Index, Mutation)]) {
    for (at, mutation) in mutations {
        let at = at.index(bytes.len());
        match *mutation {
            Mutation::Set(byte) => bytes[at] = byte,
            Mutation::Add(byte) => bytes[at] = bytes[at].wrapping_add(byte),
            Mutation::LargestNumber => drop(bytes.splice(at..=at, [&[0x81][..], &[0xff; 8]].concat())),
        }
    }
}

fn entry_of(map: &TtlMap, key: &Key) -> Option<Entry> {
    if let Lookup::Hit(entry) = map.get(key) { Some(entry) } else { None }
}

fn set(name: &str, content: Content) -> Command {
    let expiry = Expiry::Never;
    let condition = Condition::None;
    Command::Set(Set { key: key(name), value: Bytes::new(), content, expiry, condition })
}

/// Returns the command that a node would propose for a step, or `None` if it would reject the input.
fn accepted(map: &TtlMap, step: &Step) -> Option<Command> {
    match step {
        Step::Call(template, choices) => Some(call(*template, choices)),
        Step::Restore(name, mutations) => {
            let Content::Collection(collection) = entry_of(map, &key(name))?.content else { return None };
            let mut dump = RdbValue::Collection(collection).dump();

            // A dump ends with a 2-byte version and an 8-byte checksum. Recompute the checksum, so that the
            // mutated payload reaches the decoder.
            let version = dump.split_off(dump.len() - 10);
            mutate(&mut dump, mutations);
            dump.extend(&version[..2]);
            dump.extend(crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&dump).to_le_bytes());
            let RdbValue::Collection(collection) = RdbValue::load(&dump.into()).ok()? else {
                return None;
            };
            Some(set(name, Content::Collection(collection)))
        }
        Step::Import(name, mutations) => {
            let entry = Some(entry_of(map, &key(name))?);
            let mut bytes = Vec::new();
            put_copied(&mut bytes, &CopiedKey { key: key(name), entry, is_probable_lock: false });
            mutate(&mut bytes, mutations);
            let imported = copied(&mut Decoder::new(bytes.into())).ok()?;
            imported.entry.as_ref()?.validate().ok()?;
            Some(Command::Import(Import {
                replaces: true,
                keys: vec![CopiedKey { key: key(name), ..imported }],
            }))
        }
    }
}

fn apply(map: &mut TtlMap, command: Command) -> Reply {
    map.apply(&packed(WALL_MS, WALL_MS, &[command])).unwrap().replies.remove(0)
}

fn assert_survives(map: &TtlMap) {
    let chunks: Vec<_> = ChunkWriter::new(map.freeze()).collect();
    assert!(chunks.iter().all(|chunk| chunk.len() <= SNAPSHOT_CHUNK_BYTES_MAX));
    assert_eq!(read_all(1, &chunks).unwrap().digest(), map.digest());
    let keys = keys_of(all(map, |_| 0));
    let copy = restored(keys.clone(), WALL_MS);
    for CopiedKey { key, entry, .. } in keys {
        let entry = entry.unwrap();
        assert_eq!(entry.validate(), Ok(()), "{key:?}");
        assert_eq!(entry_of(&copy, &key).map(|entry| entry.content).as_ref(), Some(&entry.content));
        if let Content::Collection(collection) = entry.content {
            let len = collection.len();
            let dump = RdbValue::Collection(collection).dump();
            let loaded = RdbValue::load(&dump.into());
            assert!(matches!(&loaded, Ok(RdbValue::Collection(same)) if same.len() == len), "{loaded:?}");
        }
    }
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn accepted_commands_survive_snapshot_backup_and_restore(steps in steps()) {
        let mut map = TtlMap::owning_all();
        for template in INITIAL {
            let reply = apply(&mut map, call(*template, &[]));
            prop_assert!(matches!(reply, Reply::Collection(_)), "{template:?}: {reply:?}");
        }
        for step in &steps {
            let Some(command) = accepted(&map, step) else { continue };
            let changed = command.key().cloned();
            apply(&mut map, command);
            // A later step may overwrite an invalid value.
            if let Some(entry) = changed.and_then(|key| entry_of(&map, &key)) {
                prop_assert_eq!(entry.validate(), Ok(()), "after {:?}", step);
            }
        }
        assert_survives(&map);
    }
}

#[test]
fn a_backup_is_restored_after_an_import_of_the_largest_version() {
    let mut map = TtlMap::owning_all();
    apply(&mut map, set("k", Content::Octets));
    let entry = entry_of(&map, &key("k")).map(|entry| Entry { version: RAISED_VERSION_MAX, ..entry });
    let keys = vec![CopiedKey { key: key("k"), entry, is_probable_lock: false }];
    apply(&mut map, Command::Import(Import { replaces: true, keys }));
    assert!(map.version() > RAISED_VERSION_MAX);
    assert_survives(&map);
}

/// The header of a snapshot stores invalidations, and must fit into one chunk.
#[test]
fn invalidations_are_limited_in_bytes() {
    let mut map = TtlMap::owning_all();

    // Each batch has about 3 MB of prefixes, so the third exceeds `INVALIDATIONS_BYTES_MAX` (8 MiB).
    let mut invalidate = |batch: u32| {
        let prefix = |number: u32| Invalidation::Prefix(0, format!("{batch}{number:01000}").into());
        let all = (0..3000).map(prefix).collect();
        apply(&mut map, Command::Invalidate(Invalidate { slots: SlotSet::all(), invalidations: all }))
    };
    assert_eq!(
        [0, 1, 2].map(&mut invalidate),
        [Reply::Done, Reply::Done, Reply::Rejected(Rejection::TooMany)]
    );
}

#[test]
fn prepared_transactions_are_limited_in_bytes() {
    let mut map = TtlMap::owning_all();

    // With their keys, four such values are just above the limit.
    let value = Bytes::from(vec![0; TXN_PREPARED_BYTES_MAX / 4]);
    let mut prepare = |id: u128| {
        let content = Content::Octets;
        let expiry = Expiry::Never;
        let condition = Condition::None;
        let write = Set { key: key(&id.to_string()), value: value.clone(), content, expiry, condition };
        let txn = Txn::new(Vec::new(), vec![Command::Set(write)]);
        apply(&mut map, Command::Prepare(Prepare::lock(TxnId(id), txn)))
    };
    assert!((0..3).all(|id| matches!(prepare(id), Reply::Many(_))));
    assert_eq!(prepare(3), Reply::Rejected(Rejection::Locked));
}
