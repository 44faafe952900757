//! The AUX field with the content type and the tags of a string.

use super::*;
use crate::command::{Content, Tags};

fn string_key(database: u32, content: Content) -> RdbKey {
    let expiry_time_ms = (database == 1).then_some(UnixTime::from_ms(5));
    RdbKey { database, key: "k".into(), value: RdbValue::String("v".into()), content, expiry_time_ms }
}

fn write(keys: &[RdbKey]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut writer = RdbWriter::start(&mut file, RdbFormat::Redis70);
    for key in keys {
        writer.put_key(&mut file, key).unwrap();
    }
    writer.finish(&mut file);
    file
}

/// Returns the items before the end of the file, which must be complete.
fn read(mut reader: RdbReader, file: &[u8], chunk_bytes: usize) -> Vec<RdbItem> {
    let mut items = Vec::new();
    for chunk in file.chunks(chunk_bytes) {
        reader.push(Bytes::copy_from_slice(chunk));
        reader.flush();
        while let Some(item) = reader.next_item().unwrap() {
            items.push(item);
        }
    }
    assert_eq!(items.pop(), Some(RdbItem::End));
    items
}

fn red(content: Content) -> Content {
    content.tagged(Tags::of(["red"]).unwrap())
}

fn item(key: RdbKey) -> RdbItem {
    RdbItem::Key(Box::new(key))
}

#[test]
fn each_key_keeps_its_own_content_wherever_the_chunks_end() {
    let mut keys = Vec::new();
    for content in [Content::Json, Content::Octets, Content::Text, Content::Media("application/json".into())]
    {
        keys.extend([string_key(0, content.clone()), string_key(1, red(content))]);
    }

    let file = write(&keys);
    let expected: Vec<_> = keys.into_iter().map(item).collect();
    for chunk_bytes in 1..=file.len() {
        assert_eq!(read(RdbReader::default(), &file, chunk_bytes), expected, "{chunk_bytes}");
    }
}

/// Users keep their dumps, so these bytes must stay readable.
#[test]
fn field_stands_between_the_database_and_the_expiry_time() {
    let file = write(&[string_key(1, red(Content::Media("a/b".into()))), string_key(0, Content::Octets)]);
    let expected = [
        &b"REDIS0010\xfe\x01"[..],
        b"\xfa\x0fquorate-content\x0b\x06\x04\x03red\x03\x03a/b",
        b"\xfc\x05\0\0\0\0\0\0\0\0\x01k\x01v",
        b"\xfe\0\0\x01k\x01v\xff",
    ];
    assert_eq!(file[..file.len() - size_of::<u64>()], expected.concat());
}

#[test]
fn content_of_a_skipped_key_does_not_reach_the_next_one() {
    let plain = string_key(0, Content::Octets);
    let oversized = RdbKey { value: RdbValue::String("long".into()), ..string_key(0, red(Content::Json)) };
    let file = write(&[oversized, plain.clone()]);

    for chunk_bytes in 1..=file.len() {
        let items = read(RdbReader::with_value_max(1), &file, chunk_bytes);
        assert!(matches!(items[0], RdbItem::Oversized { .. }), "{items:?}");
        assert_eq!(items[1..], [item(plain.clone())]);
    }
}

#[test]
fn invalid_field_makes_only_its_key_invalid() {
    let string = b"\0\x01k\x01v";
    let list = b"\x01\x01k\x01\x01v";
    for (case, field, key) in [
        ("empty", &b""[..], &string[..]),
        ("unknown type", b"\x63", string),
        ("trailing byte", b"\x01\0", string),
        ("empty media type", b"\x03\0", string),
        ("unsorted tags", b"\x06\x04\x01b\x01a\0", string),
        ("compressed", b"\x04\x01", string),
        ("staged", b"\x070123456789abcdef", string),
        ("before a collection", b"\x01", list),
    ] {
        let mut file = b"REDIS0010\xfa\x0fquorate-content".to_vec();
        put_string(&mut file, field);
        file.extend([key, string, b"\xff\0\0\0\0\0\0\0\0"].concat());

        let items = read(RdbReader::default(), &file, file.len());
        assert!(matches!(items[0], RdbItem::Invalid { .. }), "{case}: {items:?}");
        assert_eq!(items[1..], [item(string_key(0, Content::Octets))], "{case}");
    }
}
