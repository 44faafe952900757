//! Tests of the chunk format: round trips at tiny chunk sizes, changes, and hostile chunks.

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::collection::{CollectionCall, CollectionCommand, CollectionKind};
use crate::command::arbitrary::cases;
use crate::reply_budget::ReplyBudget;

const KINDS: &[CollectionKind] = &[
    CollectionKind::Hash,
    CollectionKind::List,
    CollectionKind::Set,
    CollectionKind::SortedSet,
    CollectionKind::Stream,
];

/// Executes a command, and ignores whether it succeeds.
fn run(collection: &mut Collection, line: &str) {
    let (name, arguments) = line.split_once(' ').unwrap();
    let command = CollectionCommand::find(name.as_bytes()).unwrap();
    let mut arguments: Vec<Bytes> = arguments.split(' ').map(|word| word.to_owned().into()).collect();
    if command.implicit_argument.is_some() {
        // This stands for the time or random seed that a node appends. Stream IDs therefore begin with
        // `7-`.
        arguments.push(Bytes::copy_from_slice(&7_u64.to_le_bytes()));
    }
    let _ = CollectionCall { command, arguments }.execute(collection, &mut ReplyBudget::default());
}

/// Adds or removes the element with this number. Some elements are larger than the chunks of the tests.
fn edit(collection: &mut Collection, number: u16, adds: bool) {
    let name = format!("{number:0width$}", width = if number.is_multiple_of(29) { 150 } else { 1 });
    let line = match (collection.kind(), adds) {
        (CollectionKind::Hash, true) => format!("hset {name} {}", collection.len()),
        (CollectionKind::Hash, false) => format!("hdel {name}"),
        (CollectionKind::List, true) => format!("rpush {name}"),
        (CollectionKind::List, false) => format!("lrem 1 {name}"),
        (CollectionKind::Set, true) => format!("sadd {name}"),
        (CollectionKind::Set, false) => format!("srem {name}"),
        (CollectionKind::SortedSet, true) => format!("zadd {} {name}", collection.len() % 7),
        (CollectionKind::SortedSet, false) => format!("zrem {name}"),
        (CollectionKind::Stream, true) => format!("xadd * field {name}"),
        (CollectionKind::Stream, false) if number.is_multiple_of(3) => {
            format!("xgroup create g{} 0", number % 2)
        }
        (CollectionKind::Stream, false) => {
            format!("xclaim g{} c{} 0 7-{} force", number % 2, number % 5, number % 9)
        }
    };
    run(collection, &line);
}

/// Returns a collection with `count` elements.
pub(crate) fn collection_of(kind: CollectionKind, count: u16) -> Collection {
    let mut collection = kind.empty();
    for number in 0..count {
        edit(&mut collection, number, true);
    }
    collection
}

fn edits() -> impl Strategy<Value = Vec<(u16, bool)>> {
    prop::collection::vec((0..200_u16, prop::bool::weighted(0.7)), 0..120)
}

/// Returns a collection that is not empty.
fn edited(mut collection: Collection, edits: &[(u16, bool)]) -> Collection {
    for &(number, adds) in edits.iter().chain(&[(1, true)]) {
        edit(&mut collection, number, adds);
    }
    collection
}

fn assemble(mut assembler: ValueAssembler, chunks: &[Bytes]) -> Result<Value, DecodeError> {
    for chunk in chunks {
        assembler.push(chunk)?;
    }
    assembler.finish()
}

fn chunks_of(value: &Value, chunk_bytes: usize) -> Vec<Bytes> {
    ValueWriter::new(value.clone(), chunk_bytes).collect()
}

proptest! {
    #![proptest_config(cases(128))]

    #[test]
    fn collection_round_trips(kind in select(KINDS), edits in edits(), chunk_bytes in 2..200_usize) {
        let value = Value::from(edited(kind.empty(), &edits));
        let chunks = chunks_of(&value, chunk_bytes);
        prop_assert!(chunks.iter().all(|chunk| chunk.len() <= chunk_bytes));
        prop_assert!(assemble(ValueAssembler::new(), &chunks[..chunks.len() - 1]).is_err());
        let copy = assemble(ValueAssembler::new(), &chunks).unwrap();
        prop_assert_eq!(&copy, &value);
        prop_assert_eq!(&chunks_of(&copy, chunk_bytes), &chunks, "the chunks depend on the page layout");
        let mut discarding = ValueAssembler::new().discarding();
        for chunk in &chunks {
            discarding.push(chunk).unwrap();
        }
        prop_assert_eq!(discarding.bytes(), value.stored_bytes());
    }

    #[test]
    fn changes_apply_to_any_page_layout(
        kind in select(KINDS),
        rounds in prop::collection::vec(edits(), 2..4),
        chunk_bytes in 2..200_usize,
    ) {
        let mut collection = collection_of(CollectionKind::List, 3);
        let mut copy = Value::from(collection.clone());
        for edits in rounds {
            let old = Value::from(collection.clone());
            collection = edited(if collection.kind() == kind { collection } else { kind.empty() }, &edits);
            let new = Value::from(collection.clone());
            let chunks: Vec<Bytes> = ValueWriter::changes(&old, new.clone(), chunk_bytes).collect();
            copy = assemble(ValueAssembler::changing(copy), &chunks).unwrap();
            prop_assert_eq!(&copy, &new);
        }
    }

    #[test]
    fn corrupt_chunks_never_yield_an_invalid_value(
        kind in select(KINDS),
        edits in edits(),
        damage in prop::collection::vec((any::<Index>(), any::<Index>(), 0..11_u8), 12),
    ) {
        let chunks = chunks_of(&Value::from(edited(kind.empty(), &edits)), 60);
        for (chunk, byte, action) in damage {
            let mut chunks = chunks.clone();
            let at = chunk.index(chunks.len());

            // Actions 0 to 7 flip that bit of a byte. The others remove, repeat or reorder a chunk.
            match action {
                8 => drop(chunks.remove(at)),
                9 => chunks.insert(at, chunks[at].clone()),
                10 => chunks.swap(at, at.saturating_sub(1)),
                bit => {
                    let mut bytes = chunks[at].to_vec();
                    bytes[byte.index(chunks[at].len())] ^= 1_u8 << bit;
                    chunks[at] = bytes.into();
                }
            }
            let checked = assemble(ValueAssembler::new(), &chunks);
            prop_assert_eq!(assemble(ValueAssembler::new().discarding(), &chunks).is_ok(), checked.is_ok());
            if let Ok(value) = checked {
                prop_assert_eq!(value.validate(), Ok(()));
            }
        }
    }
}

#[test]
fn string_round_trips_with_its_content_type() {
    for len in [0, 1, 8, 9, 1000] {
        let value = Value { content: Content::Media("image/png".into()), bytes: vec![7; len].into() };
        let chunks = chunks_of(&value, 10);
        assert_eq!(assemble(ValueAssembler::new(), &chunks), Ok(value));
        assert!(assemble(ValueAssembler::new(), &[&chunks[..], &chunks[..]].concat()).is_err());
    }
}

#[test]
fn small_change_of_a_large_collection_is_small() {
    for &kind in KINDS {
        let mut collection = collection_of(kind, 1000);
        let old = Value::from(collection.clone());
        edit(&mut collection, 500, true);
        let changes = ValueWriter::changes(&old, collection.into(), 100);
        let bytes: usize = changes.map(|chunk| chunk.len()).sum();
        assert!(bytes < 500 && old.stored_bytes() > 5_000, "{kind:?}: {bytes} bytes");
    }
}

#[test]
fn untrusted_chunks_cannot_carry_changes() {
    let mut list = collection_of(CollectionKind::List, 100);
    let old = Value::from(list.clone());
    edit(&mut list, 50, false);
    let chunks: Vec<Bytes> = ValueWriter::changes(&old, list.into(), 100).collect();
    assert!(assemble(ValueAssembler::new(), &chunks).is_err());
}
