//! Tests that the record encoding is stable, reversible and canonical.

use proptest::prelude::*;
use quorate_primitives::key::Key;
use quorate_primitives::time::GroupTime;

use super::*;
use crate::collection::CollectionKind;
use crate::command::arbitrary::{self, cases};

fn key() -> Key {
    Key::new(3, b"k{tag}").unwrap()
}

fn written(stamp: &Stamp, content: &Content, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_head(&mut out, stamp, (&key()).into(), content, value.len());
    out.extend_from_slice(value);
    out
}

fn stamp() -> impl Strategy<Value = Stamp> {
    let time = || prop_oneof![0..1000u64, any::<u64>()];
    let expiry_time = prop::option::of(
        prop_oneof![0..2000u64, 0..=EXPIRY_TIME_MS_MAX.as_ms()].prop_map(GroupTime::from_ms),
    );
    (any::<u64>(), time(), time(), expiry_time).prop_map(|(version, a, b, expiry_time)| Stamp {
        version,
        expiry_time,
        created_ms: GroupTime::from_ms(a.min(b)),
        modified_ms: GroupTime::from_ms(a.max(b)),
        is_probable_lock: expiry_time.is_some() && a < b,
    })
}

fn content() -> impl Strategy<Value = Content> {
    arbitrary::content().prop_filter("checked before it is stored", |content| content.check().is_ok())
}

/// Snapshots outlive the binary that wrote them, so changing these bytes requires a new format version.
#[test]
fn record_encoding_is_stable() {
    let bare = Stamp {
        version: 5,
        expiry_time: None,
        created_ms: GroupTime::from_ms(300),
        modified_ms: GroupTime::from_ms(300),
        is_probable_lock: false,
    };
    assert_eq!(written(&bare, &Content::Text, b"v"), b"\x12\x03\0\x06k{tag}\x05\xac\x02\x01v");
    let full = Stamp {
        version: 1 << 20,
        expiry_time: Some(GroupTime::from_ms(1_000)),
        created_ms: GroupTime::from_ms(300),
        modified_ms: GroupTime::from_ms(301),
        is_probable_lock: true,
    };
    let media = Content::Media(Bytes::from_static(b"a/b"));
    let bytes = b"\x3f\x03\0\x06k{tag}\x80\x80\x40\xac\x02\x01\xbb\x05\x03a/b\x02vw";
    assert_eq!(written(&full, &media, b"vw"), bytes);
}

#[test]
fn non_canonical_and_invalid_records_are_rejected() {
    // The header of `record.rs` describes the layout. A minimal record has the flags, the key's length, the
    // key, the version, the creation time and the value's length.
    let cases: [(&[u8], &str); 11] = [
        (b"\x10\0\0\x01k\x01\x01\0", "a namespace that needs no bytes"),
        (b"\x20\x01k\x01\x01\0", "an unknown flag"),
        (b"\0\x81\x80\x04", "a key above the size limit"),
        (b"\0\x81\0k\x01\x01\0", "a longer varint than needed"),
        (b"\0\x01k\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02\x01\0", "a varint of 65 bits"),
        (b"\x08\x01k\x01\x01\0\0", "a modified flag with a zero offset"),
        (b"\x08\x01k\x01\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\0", "an overflowing modification time"),
        (b"\x04\x01k\x01\x01\xff\xff\xff\xff\xff\xff\x7f\0", "an expiry time above the maximum"),
        (b"\x03\x01k\x01\x01\0\0", "an empty media type"),
        (b"\x03\x01k\x01\x01\x01\xe9\0", "a non-ASCII media type"),
        (b"\0\x01k\x01\x01\xff\xff\xff\xff\x0f", "a value above the size limit"),
    ];
    for (bytes, case) in cases {
        assert!(Record::read(bytes).is_err(), "{case}");
    }
    let good = b"\x0b\x01k\x01\x01\x01\x03a/b\0";
    assert!(Record::read(good).is_ok());
    for len in 0..good.len() {
        assert!(Record::read(&good[..len]).is_err(), "{len} bytes of it");
    }
}

/// Numbers of every length, and bytes that may be one.
fn varint_bytes() -> impl Strategy<Value = Vec<u8>> {
    let number = (any::<u64>(), 0..64u32).prop_map(|(number, zeros)| {
        let mut out = Vec::new();
        put_varint(&mut out, number >> zeros);
        out
    });
    let byte = prop_oneof![Just(0), Just(0x80), any::<u8>()];
    (prop_oneof![number, Just(Vec::new())], prop::collection::vec(byte, 0..12))
        .prop_map(|(number, trailing)| [number, trailing].concat())
}

proptest! {
    #![proptest_config(cases(256))]

    /// The one-byte, word-sized and byte-by-byte paths accept and reject the same inputs.
    #[test]
    fn varint_fast_paths_match_slow_path(bytes in varint_bytes()) {
        let mut input = Input(&bytes);
        let read = input.varint().map(|value| (value, bytes.len() - input.0.len()));
        prop_assert_eq!(read, Input::any_varint(&bytes));
    }

    #[test]
    fn record_round_trips(stamp in stamp(), content in content(), value in prop::collection::vec(any::<u8>(), 0..20)) {
        let bytes = written(&stamp, &content, &value);
        let record = Record::read(&bytes).unwrap();
        prop_assert!(record.key == KeyRef::from(&key()));
        prop_assert_eq!((record.stamp, record.content()), (stamp, content));
        prop_assert_eq!((record.value_len, record.after), (value.len(), &value[..]));
        prop_assert_eq!([record.head, record.after].concat(), bytes);
    }

    /// Any record that decodes is re-encoded to the same bytes.
    #[test]
    fn record_encoding_is_canonical(stamp in stamp(), content in content(), at in any::<prop::sample::Index>(), to in any::<u8>()) {
        let mut bytes = written(&stamp, &content, b"");
        let at = at.index(bytes.len());
        bytes[at] = to;
        if let Ok(record) = Record::read(&bytes) && record.field_expiry_time.is_none() {
            let mut again = Vec::new();
            let content = match record.is_collection {
                true => Content::Collection(CollectionKind::List.empty()),
                false => record.content(),
            };
            put_head(&mut again, &record.stamp, record.key, &content, record.value_len);
            prop_assert_eq!(again, record.head);
        }
    }
}
