//! Small payloads that describe huge values.

use quorate_primitives::limits::VALUE_BYTES_CEILING;

use super::*;

/// Decodes a small payload with the limit of `RESTORE`. Returns the length of the string or collection.
fn read(value_type: u8, payload: Vec<u8>) -> Result<usize, DecodeError> {
    assert!(payload.len() < 2 << 20, "{} bytes", payload.len());
    match RdbValue::read(value_type, false, &mut Decoder::new(payload.into()), RESTORE_EXPANSION_MAX)? {
        RdbValue::String(value) => Ok(value.len()),
        RdbValue::Collection(collection) => Ok(collection.len()),
    }
}

const TOO_LARGE: Result<usize, DecodeError> = Err(DecodeError::TooLarge(VALUE_BYTES_CEILING));

/// Appends an LZF string: a run of 32 bytes, then copies of 264 bytes each.
fn put_compressed(out: &mut Vec<u8>, byte: u8, copies: usize) {
    let packed = [vec![31], vec![byte; 32], [0xe0, 255, 31].repeat(copies)].concat();
    out.push(0xc3);
    put_length(out, packed.len() as u64);
    put_length(out, 32 + 264 * copies as u64);
    out.extend(packed);
}

/// Returns a stream without groups whose entries share one field name. The count of groups is left out.
fn shared_field_name(entries: i16, name_bytes: u32) -> Vec<u8> {
    // `node` is a listpack. In it, 0xf1 begins a 16-bit integer, 0xf0 begins a string, and 0xff is the end.
    // After the 6-byte header come the counts of live entries, deleted entries and shared field names.
    let integer = |number: i16| [&[0xf1][..], &number.to_le_bytes(), &[3]].concat();
    let mut node = vec![0; 6];
    node.extend([entries, 0, 1].into_iter().flat_map(integer));
    node.extend([&[0xf0][..], &name_bytes.to_le_bytes(), &vec![b'n'; name_bytes as usize], &[0; 3]].concat());
    node.extend(integer(0));
    for ms in 1..=entries {
        // Flag 2 (uses the shared name), the two parts of the ID, the value, and the entry's element count.
        node.extend([2, ms, 0, 7, 4].into_iter().flat_map(integer));
    }
    node.push(0xff);

    // One listpack with its base ID, followed by the stream's length and its last ID.
    let mut out = vec![1];
    put_string(&mut out, &[0; 16]);
    put_string(&mut out, &node);
    for number in [entries, entries, 0] {
        put_length(&mut out, number as u64);
    }
    out
}

#[test]
fn shared_field_name_is_charged_per_entry() {
    let stream = |entries| [shared_field_name(entries, 400_000), vec![0]].concat();
    assert_eq!(read(value_type::STREAM, stream(10)), Ok(10));
    assert_eq!(read(value_type::STREAM, stream(10_000)), TOO_LARGE);
}

#[test]
fn consumer_name_is_charged_per_pending_entry() {
    let stream = |pending: u64| {
        let mut out = shared_field_name(1, 20_000);

        // One consumer group, named `g`, with the last delivered ID 0-0. Its pending entries follow.
        out.extend([1, 1, b'g', 0, 0]);
        put_length(&mut out, pending);
        for id in 0..pending {
            out.extend([&u128::from(id).to_be_bytes()[..], &[0; 9]].concat());
        }

        // One consumer with a long name, its seen time, and the IDs of all pending entries.
        out.push(1);
        put_string(&mut out, &vec![b'c'; 400_000]);
        put_u64(&mut out, 0);
        put_length(&mut out, pending);
        out.extend((0..pending).flat_map(|id| u128::from(id).to_be_bytes()));
        out
    };
    assert_eq!(read(value_type::STREAM, stream(10)), Ok(1));
    assert_eq!(read(value_type::STREAM, stream(10_000)), TOO_LARGE);
}

#[test]
fn compressed_strings_are_charged_in_every_type() {
    let mut string = Vec::new();
    put_compressed(&mut string, b'x', VALUE_BYTES_CEILING / 264 + 1);
    for value_type in
        [value_type::STRING, value_type::HASH_LISTPACK, value_type::SET_INTSET, value_type::LIST_ZIPLIST]
    {
        assert_eq!(read(value_type, string.clone()), TOO_LARGE, "value_type {value_type}");
    }
    for (value_type, suffix) in [
        (value_type::LIST, &[][..]),
        (value_type::SET, &[]),
        (value_type::HASH, &[0]),
        (value_type::SORTED_SET, &[0; 8]),
    ] {
        // Each element expands to 1/60 of the limit, so 63 exceed it. 63 is the largest count that fits
        // into one byte.
        let of = |count: u8| {
            let mut out = vec![count];
            for byte in 0..count {
                put_compressed(&mut out, byte, VALUE_BYTES_CEILING / 264 / 60);
                out.extend(suffix);
            }
            out
        };
        assert_eq!(read(value_type, of(2)), Ok(2), "value_type {value_type}");
        assert_eq!(read(value_type, of(63)), TOO_LARGE, "value_type {value_type}");
    }
}

#[test]
fn reader_continues_after_oversized_value() {
    let mut file = [&b"REDIS0004"[..], &[value_type::STRING, 1, b'a']].concat();
    put_compressed(&mut file, b'x', VALUE_BYTES_CEILING / 264 + 1);
    file.extend([value_type::STRING, 1, b'b', 1, b'v', 0xff]);
    let mut reader = RdbReader::default();
    reader.push(file.into());
    let bytes = 32 + 264 * (VALUE_BYTES_CEILING as u64 / 264 + 1);
    let string = OversizedString { bytes, bytes_max: VALUE_BYTES_CEILING };
    assert_eq!(reader.next_item(), Ok(Some(RdbItem::Oversized { database: 0, key: "a".into(), string })));
    assert!(matches!(reader.next_item(), Ok(Some(RdbItem::Key(dumped))) if dumped.key == "b"));
    assert_eq!(reader.next_item(), Ok(Some(RdbItem::End)));
}

#[test]
fn an_imported_collection_may_exceed_the_largest_string() {
    let mut file = [&b"REDIS0004"[..], &[value_type::LIST, 1, b'l', 63]].concat();
    for byte in 0..63 {
        put_compressed(&mut file, byte, VALUE_BYTES_CEILING / 264 / 60);
    }
    file.push(0xff);
    let mut reader = RdbReader::default();
    for piece in file.chunks(1000) {
        assert_eq!(reader.next_item(), Ok(None));
        reader.push(Bytes::copy_from_slice(piece));
    }
    reader.flush();
    let Ok(Some(RdbItem::Key(key))) = reader.next_item() else { panic!("the list is not imported") };
    assert!(matches!(key.value, RdbValue::Collection(list) if list.len() == 63));
    assert_eq!(reader.next_item(), Ok(Some(RdbItem::End)));
}

#[test]
fn an_imported_value_expands_in_proportion_to_its_size() {
    // About 140 kB would expand to 200 MB, far more than `IMPORT_EXPANSION_MAX` allows.
    let stream = [shared_field_name(2000, 100_000), vec![0]].concat();
    let read =
        RdbValue::read(value_type::STREAM, false, &mut Decoder::new(stream.into()), IMPORT_EXPANSION_MAX);
    assert_eq!(read.map(|_| 0), TOO_LARGE);
}
