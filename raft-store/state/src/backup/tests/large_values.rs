//! Values that span several pages or import requests.

use quorate_primitives::limits::{BACKUP_PAGE_BYTES, CHUNK_BYTES};
use quorate_primitives::time::GroupTime;

use super::*;
use crate::chunk::{Value, ValueAssembler};
use crate::collection::Collection;
use crate::command::Content;
use crate::map::Entry;

fn copied(name: &str, value: Value) -> CopiedKey {
    let empty = Entry {
        value: Bytes::new(),
        len: 0,
        content: Content::Octets,
        version: 1,
        expiry_time: None,
        created_ms: GroupTime::ZERO,
        modified_ms: GroupTime::ZERO,
    };
    let key = Key::new(0, name.as_bytes()).unwrap();
    CopiedKey { key, entry: Some(value.into_entry(&empty)), is_probable_lock: false }
}

fn large_keys() -> Vec<CopiedKey> {
    let list = Collection::List((0..3000).map(|number: u32| number.to_be_bytes().repeat(250)).collect());
    vec![copied("list", list.into()), copied("string", Bytes::from(vec![7; 3 << 20]).into())]
}

fn value_of(copied: &CopiedKey) -> Value {
    Value::of(copied.entry.as_ref().unwrap())
}

#[test]
fn large_values_span_pages_of_limited_size() {
    let keys = large_keys();
    let map = restored(keys.clone(), 1000);
    let mut writer = PageWriter::new(CHUNK_BYTES);
    let mut pages = Vec::new();
    let mut from = Some(Position::default());
    while let Some(start) = from {
        let page = writer.page(&map, start, SLOTS - 1, |_| 0, |_| false);

        // A page is compressed, and begins with its uncompressed length.
        let bytes = u32::from_le_bytes(*page.records.first_chunk().unwrap()) as usize;
        assert!(bytes < BACKUP_PAGE_BYTES + 2 * CHUNK_BYTES, "{bytes}");
        from = page.next;
        pages.push(page.records);
    }
    assert_eq!(pages.iter().map(|page| count_keys(page).unwrap()).sum::<u64>(), 2);

    let mut reader = PageReader::default();
    let mut found = keys_of(pages.iter().flat_map(|page| reader.read(page).unwrap()).collect());
    found.sort_by(|one, other| one.key.cmp(&other.key));
    assert!(found.iter().map(value_of).eq(keys.iter().map(value_of)));

    let mut reader = PageReader::default();
    assert_eq!(reader.read(&pages[0]), Ok(Vec::new()));
    assert!(reader.finish().is_err(), "the value is incomplete");
    assert!(PageReader::default().read(&pages[1]).is_err(), "the chunks have no key");
}

#[test]
fn import_chunks_round_trip() {
    for key in large_keys() {
        let mut assembler = ValueAssembler::new();
        for (sequence, sent) in (0..).zip(ImportChunk::split(TxnId(1), key.clone(), CHUNK_BYTES)) {
            let received = ImportChunk::decode(sent.encode().into()).unwrap();
            assert!(received == sent && received.sequence == sequence);
            assembler.push(&received.chunk).unwrap();
        }
        assert!(assembler.finish().unwrap() == value_of(&key));
    }
}
