//! What Redis 8.8 and Valkey 9.1 have added to the format. `cluster-tests/python/compat/migration/dataset.py`
//! wrote the files.

use quorate_primitives::time::{GroupTime, UnixTime};

use super::*;
use crate::collection::stream::StreamId;

const REDIS: &[u8] = include_bytes!("../../../../../cluster-tests/data/rdb/redis_8_8.rdb");
const VALKEY: &[u8] = include_bytes!("../../../../../cluster-tests/data/rdb/valkey_9_1.rdb");
const EXPIRY_TIME_MS: u64 = 4_102_444_800_000;

/// Reads a file in small chunks, so that items end in the middle.
pub(super) fn items(file: &[u8]) -> Result<Vec<RdbItem>, RdbFileError> {
    let mut reader = RdbReader::default();
    let mut items = Vec::new();
    for chunk in file.chunks(7) {
        reader.push(Bytes::copy_from_slice(chunk));
        reader.flush();
        while let Some(item) = reader.next_item()? {
            items.push(item);
        }
    }
    assert_eq!(items.pop(), Some(RdbItem::End));
    Ok(items)
}

pub(super) fn value_of(items: &[RdbItem], name: &str) -> RdbValue {
    let found = items.iter().find_map(|item| match item {
        RdbItem::Key(key) if key.key == name.as_bytes() => Some(key.value.clone()),
        _ => None,
    });
    found.unwrap()
}

fn field_expiry_times(value: &RdbValue) -> [Option<u64>; 3] {
    let RdbValue::Collection(Collection::Hash(hash)) = value else { panic!("it is a hash") };
    ["a", "b", "c"].map(|field| hash.expiry_time(field.as_bytes()).map(GroupTime::as_ms))
}

#[test]
fn field_expiry_times_and_libraries_of_both_servers_are_read() {
    for file in [REDIS, VALKEY] {
        let items = items(file).unwrap();
        assert!(!items.iter().any(|item| matches!(item, RdbItem::Invalid { .. })));
        assert!(matches!(&items[0], RdbItem::Library(code) if code.starts_with(b"#!lua name=answer\n")));
        assert_eq!(field_expiry_times(&value_of(&items, "hash:persisted")), [None; 3]);
        for name in ["hash:small-with-deadlines", "hash:table-with-deadlines"] {
            let value = value_of(&items, name);
            let expected = [Some(EXPIRY_TIME_MS), Some(EXPIRY_TIME_MS + 5000), None];
            assert_eq!(field_expiry_times(&value), expected);
            assert_eq!(field_expiry_times(&RdbValue::load(&value.dump().into()).unwrap()), expected);
            assert_eq!(
                format_value(value.without_expired_fields(UnixTime::from_ms(EXPIRY_TIME_MS + 5000)).unwrap()),
                "c=3"
            );
        }
    }
}

/// Redis 8.8 restores this payload.
#[test]
fn field_expiry_times_are_dumped_in_the_format_of_redis() {
    let dump = bytes("1800d8c32cbb0300000101016101760c0014c69ffe0f4ffce3");
    let value = RdbValue::load(&dump).unwrap();
    assert_eq!(field_expiry_times(&value), [Some(EXPIRY_TIME_MS), None, None]);
    assert_eq!(dump, value.dump());
    assert_eq!(value.without_expired_fields(UnixTime::from_ms(EXPIRY_TIME_MS)), None);
}

#[test]
fn entries_released_by_xnack_stay_pending() {
    let items = items(REDIS).unwrap();
    let RdbValue::Collection(Collection::Stream(stream)) = value_of(&items, "stream:groups") else {
        panic!("it is a stream")
    };
    let group = stream.groups.get(b"workers").unwrap();
    let pending: Vec<_> = group
        .pending_from(StreamId::ZERO)
        .map(|entry| (entry.consumer, entry.delivered_ms == UnixTime::ZERO))
        .collect();
    assert_eq!(pending, [(&b"ann"[..], false), (&b""[..], true), (&b"ann"[..], false)]);
    assert_eq!(stream.groups.get(b"unread").unwrap().consumer_count(), 0);
}

#[test]
fn unsupported_types_are_named() {
    let types = items(REDIS).unwrap().into_iter().filter_map(|item| match item {
        RdbItem::Unsupported { type_name, .. } => Some(type_name),
        _ => None,
    });
    assert_eq!(sorted(types), ["array", "array", "vectorset"]);
    let array = bytes("1c02010100030161010301620e002e954c8698e9d842");
    assert_eq!(RdbValue::load(&array), Err(DumpError::Unsupported("array".to_owned())));
}

#[test]
fn one_opcode_is_key_metadata_in_redis_and_a_slot_import_in_valkey() {
    // The opcode 0xf3 with its data, the string key `k` with the value `v`, the end marker and an empty
    // checksum.
    let body = bytes("f301ffffffff02070501780000016b0176ff0000000000000000");
    let file = |magic: &[u8]| items(&[magic, &body[..]].concat());
    assert_eq!(value_of(&file(b"REDIS0014").unwrap(), "k"), RdbValue::String("v".into()));
    assert_eq!(file(b"VALKEY080"), Err(RdbFileError::SlotImport));
    assert_eq!(value_of(&file(b"REDIS0015").unwrap(), "k"), RdbValue::String("v".into()));
    assert_eq!(file(b"VALKEY081"), Err(RdbFileError::SlotImport));
}
