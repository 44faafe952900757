//! Tests of staged values, and of large values in prepared transactions and snapshots. A value that is too
//! large for one log entry is *staged*: it is sent in chunks, and a later command refers to it by its ID.

use quorate_primitives::limits::{STAGED_VALUE_TTL_MS, TXN_PREPARED_BYTES_MAX};

use super::*;
use crate::chunk::tests::collection_of;
use crate::chunk::{Value, ValueWriter};
use crate::collection::{Collection, CollectionCall, CollectionCommand, CollectionKind};
use crate::map::{CopiedKey, OverdueTxn};
use crate::snapshot::{ChunkWriter, SnapshotValidator, read_all};

const ID: TxnId = TxnId(1);
const CHUNK_BYTES: usize = 100;
const WHOLE: StageStart = StageStart::Value { bytes: 0 };

fn hash() -> Value {
    collection_of(CollectionKind::Hash, 40).into()
}

fn stage_commands(id: TxnId, start: &StageStart, writer: ValueWriter) -> Vec<Command> {
    let command = |(sequence, chunk): (u64, Bytes)| {
        Command::Stage(Stage { id, sequence, start: (sequence == 0).then(|| start.clone()), chunk })
    };
    (0..).zip(writer).map(command).collect()
}

fn set_staged(id: TxnId) -> Command {
    set_full("", Content::Staged(id), Expiry::Never, Condition::None)
}

fn prepare(id: u128, commands: Vec<Command>) -> Command {
    let txn = Txn::new(Vec::new(), commands);
    Command::Prepare(Prepare::lock(TxnId(id), txn))
}

fn finish(id: TxnId, commits: bool) -> Command {
    Command::Finish(Finish { id, commits })
}

impl Fixture {
    fn stage(&mut self, id: TxnId, start: &StageStart, writer: ValueWriter) {
        for (count, command) in (1..).zip(stage_commands(id, start, writer)) {
            assert_eq!(self.run(command), Reply::Length(count));
        }
    }

    fn staged_bytes(&self) -> u64 {
        self.0.bytes() - self.0.stats().bytes
    }

    /// Replaces the map with one that is loaded from a snapshot with tiny chunks.
    fn reload_in_chunks(&mut self) {
        let chunks: Vec<_> = ChunkWriter::with_value_chunks(self.0.freeze(), 40).collect();
        let mut validator = SnapshotValidator::new(&[]);
        for chunk in &chunks {
            validator.push(chunk).unwrap();
        }
        validator.finish().unwrap();
        let loaded = read_all(2, &chunks).unwrap();
        assert_eq!((loaded.digest(), loaded.bytes()), (self.0.digest(), self.0.bytes()));
        self.0 = loaded;
    }
}

#[test]
fn staged_value_is_invisible_until_it_is_complete_and_written() {
    for value in [hash(), Value { content: Content::Text, bytes: vec![b'x'; 300].into() }] {
        let mut fixture = Fixture::new();
        let commands = stage_commands(ID, &WHOLE, ValueWriter::new(value.clone(), CHUNK_BYTES));

        // The reply is the number of chunks that have arrived. Chunks that are early or repeated are
        // ignored.
        assert_eq!(fixture.run(commands[1].clone()), Reply::Length(0));
        for (count, command) in (1..).zip(&commands) {
            assert_eq!(fixture.rejected(set_staged(ID)), Rejection::Aborted);
            for repeated in [command, command, &commands[0]] {
                assert_eq!(fixture.run(repeated.clone()), Reply::Length(count));
            }
            fixture.reload_in_chunks();
        }
        assert_eq!(
            (fixture.0.get(&k()), fixture.staged_bytes()),
            (Lookup::Miss, value.stored_bytes() as u64)
        );
        fixture.written(set_staged(ID));
        fixture.reload_in_chunks();
        assert_eq!((Value::of(&fixture.entry()), fixture.staged_bytes()), (value, 0));
    }
}

#[test]
fn transaction_without_its_staged_value_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.run(set("old"));
    let commands = vec![delete(Condition::None), set_staged(ID)];
    assert_eq!(fixture.rejected(prepare(7, commands.clone())), Rejection::Aborted);
    assert_eq!(fixture.rejected(Command::Txn(Txn::new(Vec::new(), commands))), Rejection::Aborted);
}

#[test]
fn staged_value_outlives_an_aborted_transaction() {
    let mut fixture = Fixture::new();
    fixture.stage(ID, &WHOLE, ValueWriter::new(hash(), CHUNK_BYTES));
    for (id, commits) in [(7, false), (8, true)] {
        assert!(matches!(fixture.run(prepare(id, vec![set_staged(ID)])), Reply::Many(_)));
        fixture.reload_in_chunks();
        fixture.run(finish(TxnId(id), commits));
    }
    assert_eq!((Value::of(&fixture.entry()), fixture.staged_bytes()), (hash(), 0));
}

#[test]
fn invalid_and_abandoned_values_are_dropped() {
    let mut fixture = Fixture::new();
    let empty = ValueWriter::new(CollectionKind::Set.empty().into(), CHUNK_BYTES);
    let rejection = fixture.rejected(stage_commands(ID, &WHOLE, empty).remove(0));
    assert!(matches!(rejection, Rejection::InvalidArgument(_)), "{rejection:?}");
    fixture.stage(ID, &WHOLE, ValueWriter::new(hash(), CHUNK_BYTES));
    let stalled_ms = fixture.0.time_ms().plus_ms(STAGED_VALUE_TTL_MS);
    assert!(fixture.0.overdue(stalled_ms.minus_ms(1)).is_empty());
    assert_eq!(fixture.0.overdue(stalled_ms), [OverdueTxn::AbandonedCopy(ID)]);
    fixture.run(finish(ID, false));
    assert_eq!(fixture.staged_bytes(), 0);
}

#[test]
fn changes_to_a_key_and_to_a_staged_value_are_imported() {
    let mut fixture = Fixture::new();
    let [first, second, third] =
        [30, 35, 40].map(|count| Value::from(collection_of(CollectionKind::Hash, count)));
    let version =
        fixture.written(set_full("", first.content.clone(), Expiry::Never, Condition::None)).version;
    let changes = |old: &Value, new: &Value| ValueWriter::changes(old, new.clone(), CHUNK_BYTES);
    let stale = StageStart::ChangesToKey { key: k(), version: version + 1 };
    assert_eq!(
        fixture.rejected(stage_commands(ID, &stale, changes(&first, &second)).remove(0)),
        Rejection::Aborted
    );
    fixture.stage(ID, &StageStart::ChangesToKey { key: k(), version }, changes(&first, &second));
    fixture.stage(TxnId(2), &StageStart::ChangesToStaged(ID), changes(&second, &third));
    assert_eq!(Value::of(&fixture.entry()), first);
    let entry = Some(Entry { content: Content::Staged(TxnId(2)), ..fixture.entry() });
    let keys = vec![CopiedKey { key: k(), entry, is_probable_lock: false }];
    fixture.run(Command::Import(Import { replaces: true, keys }));
    assert_eq!((Value::of(&fixture.entry()), fixture.staged_bytes()), (third, 0));
}

#[test]
fn collection_above_the_string_limit_is_changed_by_concurrent_transactions() {
    let mut fixture = Fixture::new();
    let element = Bytes::from(vec![0; 1 << 20]);
    let count = (VALUE_BYTES_CEILING.max(TXN_PREPARED_BYTES_MAX) >> 20) + 1;
    let list = Collection::List(std::iter::repeat_n(element, count).collect());
    let other = Key::new(0, b"other").unwrap();
    // A log entry would encode the whole list, so it is stored directly.
    let stored =
        set_full("", Content::Collection(list), Expiry::Never, Condition::None).apply(None, &mut fixture.0);
    assert!(matches!(stored, Reply::Written(_)), "{stored:?}");
    fixture.written(Command::Copy(Copy { from: k(), to: other.clone(), replace: false }));
    for (id, key) in [(7, k()), (8, other)] {
        let call = CollectionCall {
            command: CollectionCommand::find(b"rpush").unwrap(),
            arguments: vec!["x".into()],
        };
        let reply = fixture.run(prepare(id, vec![Command::OnCollection(OnCollection { key, call })]));
        assert!(matches!(reply, Reply::Many(_)), "{reply:?}");
    }
    fixture.run(finish(TxnId(7), true));
    assert!(matches!(fixture.entry().content, Content::Collection(list) if list.len() == count + 1));
}
