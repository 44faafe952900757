//! RDB tests: payloads from real Redis servers, and round trips.

mod content_types;
mod current_servers;
mod decompression_bombs;
mod oversized_strings;
mod versions_15_and_81;

use super::*;
use crate::collection::{CollectionCall, CollectionCommand, PagedList};

fn bytes(hex: &str) -> Bytes {
    let digit = |byte: &u8| (*byte as char).to_digit(16).unwrap() as u8;
    hex.as_bytes().as_chunks::<2>().0.iter().map(|[high, low]| digit(high) << 4 | digit(low)).collect()
}

/// Formats the contents of a value in a deterministic order.
fn format_value(value: RdbValue) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let elements: Vec<String> = match value {
        RdbValue::String(value) => vec![text(&value)],
        RdbValue::Collection(Collection::List(items)) => items.iter().map(text).collect(),
        RdbValue::Collection(Collection::Set(set)) => sorted(set.iter().map(|(member, _)| text(member))),
        RdbValue::Collection(Collection::Hash(hash)) => {
            sorted(hash.iter().map(|(name, value)| format!("{}={}", text(name), text(value))))
        }
        RdbValue::Collection(Collection::SortedSet(set)) => {
            set.iter().map(|(score, member)| format!("{}={score}", text(member))).collect()
        }
        RdbValue::Collection(Collection::Stream(stream)) => {
            let entry = |(id, fields): (_, PagedList)| {
                format!("{id}:{}", fields.iter().map(text).collect::<Vec<_>>().join(","))
            };
            stream.iter().map(entry).collect()
        }
    };
    elements.join(" ")
}

fn sorted(elements: impl Iterator<Item = String>) -> Vec<String> {
    let mut elements: Vec<_> = elements.collect();
    elements.sort();
    elements
}

#[test]
fn loads_redis_7_dumps() {
    let long = "x".repeat(70);
    let list = format!("a 1 -5000 70000 {long}");
    for (dump, expected) in [
        (
            "120102c31e405e165e00000005008161020101f178ec03f270110104e04678e03c000148ff0a00c8ad04ab60fe90e6",
            &list[..],
        ),
        ("0b0e0200000003000000010002002c010a00e510b28e7b9529aa", "1 2 300"),
        ("0202016201610a0075d99d835ef85f65", "a b"),
        ("1012120000000400816602817602816e020c01ff0a0001369481d35b8974", "f=v n=12"),
        ("0402016ec00c016601760a0051a96948d7aef981", "f=v n=12"),
        (
            "111d1d0000000600816202842d696e660581610283312e35048163020301ff0a002970c58fcde6fc31",
            "b=-inf a=1.5 c=3",
        ),
        (
            "0503016300000000000008400161000000000000f83f0162000000000000f0ff0a009aa25325610ceafb",
            "b=-inf a=1.5 c=3",
        ),
        ("00c139300a009d94ea2793fc08b9", "12345"),
        ("00c30a405002616261e042010161620a00949d5f0eb1dea445", &"ab".repeat(40)),
    ] {
        assert_eq!(format_value(RdbValue::load(&bytes(dump)).unwrap()), expected);
    }
}

/// The stream has a deleted entry, and a consumer group with a pending entry.
#[test]
fn loads_redis_7_stream_with_groups() {
    let dump = bytes(concat!(
        "13011000000000000000050000000000000001c33d40421242000000190002010101020181610281620200200900002001401102050103600902030104",
        "200b401301dfff202b0c856f74686572068176020601ff0206000501050203010167050181ffffffffffffffff0100000000000000050000000000000001",
        "b67de39ba20100000101026d65b67de39ba201000001000000000000000500000000000000010a006d335b9e1af1e5b0"
    ));
    let value = RdbValue::load(&dump).unwrap();
    let RdbValue::Collection(Collection::Stream(stream)) = &value else { panic!() };
    assert_eq!(
        (stream.entries_added, stream.last_id.to_string(), stream.max_deleted_id.to_string()),
        (3, "6-0".into(), "5-2".into())
    );
    let group = stream.groups.sorted()[0];
    assert_eq!(
        (group.name, group.last_delivered.to_string(), group.pending_count(b"me")),
        (&b"g"[..], "5-1".into(), 1)
    );
    assert_eq!(RdbValue::load(&value.dump().into()).unwrap(), value);
    assert_eq!(format_value(value), "5-1:a,1,b,2 6-0:other,v");
}

/// From files of Redis 2.4 to 3, and of Redis 7.2.
#[test]
fn loads_older_and_newer_encodings() {
    let integers =
        "0 1 2 3 4 5 6 7 8 9 10 11 12 -2 13 25 -61 63 16380 -16000 65535 -65523 4194304 9223372036854775807";
    for (value, expected) in [
        (
            "09c320270a030161020061610261610420060261610520030261610e600be000000161ff",
            "a=aa aa=aaaa aaaaa=aaaaaaaaaaaaaa",
        ),
        (
            "0dc32c3304330000002220030906000001610302616104400301046120000106052004036161070e2004e001000161ff",
            "a=aa aa=aaaa aaaaa=aaaaaaaaaaaaaa",
        ),
        (
            "0a4055550000004a000000180000f102f202f302f402f502f602f702f802f902fa02fb02fc02fd02fefe03fe0d03fe1903fec303fe3f03c0fc3f04c080c104f0ffff0005f00d00ff05f000004005e0ffffffffffffff7fff",
            integers,
        ),
        (
            "0b200800000003000000fcfffefffefffe7ffdfffefffefffe7ffefffefffefffe7f",
            "9223090557583032316 9223090557583032317 9223090557583032318",
        ),
        ("0302016103312e350162ff", "b=-inf a=1.5"),
        ("0e010b0b0000000a0000000000ff", ""),
        (
            "13011000000187687e003f000000000000000036360000001500020100010301816102816202816302000102010001000101010201030106010201f1922d0300010201030104010601ff028100000187687e2dd1008100000187687e003f0000000200",
            "1681085300799-0:a,1,b,2,c,3 1681085312465-0:a,2,b,3,c,4",
        ),
    ] {
        let mut input = Decoder::new(bytes(value));
        let value_type = input.u8().unwrap();
        match RdbValue::read(value_type, false, &mut input, RESTORE_EXPANSION_MAX) {
            Ok(value) => assert_eq!(format_value(value), expected),
            Err(error) => assert!(expected.is_empty(), "{expected}: {error}"),
        }
    }
}

#[test]
fn every_type_round_trips() {
    let mut values = vec![RdbValue::String(Bytes::new()), RdbValue::String(vec![7; 20_000].into())];
    for (command, arguments) in [
        ("hset", &["a", "1", "b", "2"][..]),
        ("rpush", &["a", "1", "a"]),
        ("sadd", &["a", "1"]),
        ("zadd", &["1.5", "a", "-inf", "b"]),
        ("xgroup", &["create", "g", "$", "mkstream"]),
    ] {
        let command = CollectionCommand::find(command.as_bytes()).unwrap();
        let mut arguments: Vec<Bytes> =
            arguments.iter().map(|argument| Bytes::from_static(argument.as_bytes())).collect();
        if command.name == "xgroup" {
            arguments.push(Bytes::from_static(&[0; 8]));
        }
        let mut collection = command.kind().empty();
        CollectionCall { command, arguments }.execute(&mut collection, &mut Default::default()).unwrap();
        values.push(RdbValue::Collection(collection));
    }
    let mut long = PagedList::default();
    for number in 0..500 {
        long.insert(number, "e".repeat(number * 11).as_bytes());
    }
    values.push(RdbValue::Collection(Collection::List(long)));
    for value in values {
        let dump = Bytes::from(value.dump());
        assert_eq!(RdbValue::load(&dump), Ok(value));
        for at in (0..dump.len()).step_by(dump.len().div_ceil(50)) {
            let mut damaged = dump.to_vec();
            damaged[at] ^= 1;
            assert_eq!(RdbValue::load(&damaged.into()), Err(DumpError::VersionOrChecksum));
        }
    }
}

#[test]
fn invalid_value_with_valid_checksum_is_rejected() {
    let load_with_footer = |value: &[u8]| {
        let mut dump = [value, &VERSION.to_le_bytes()].concat();
        let sum = checksum(&dump);
        put_u64(&mut dump, sum);
        RdbValue::load(&dump.into())
    };
    assert!(load_with_footer(&[value_type::LIST, 1, 1, b'a']).is_ok());

    // The cases: an empty list, a missing element, a trailing byte, a duplicate member, a huge count, a NaN
    // score, a truncated listpack, and an unknown type.
    for invalid in [
        &[value_type::LIST, 0][..],
        &[value_type::LIST, 2, 1, b'a'],
        &[value_type::LIST, 1, 1, b'a', 0],
        &[value_type::SET, 2, 1, b'a', 1, b'a'],
        &[value_type::LIST, 0x81, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &[value_type::SORTED_SET, 1, 1, b'a', 0, 0, 0, 0, 0, 0, 0xf8, 0x7f],
        &[value_type::HASH_LISTPACK, 8, 8, 0, 0, 0, 1, 0, 0xf4, 0xff],
        &[99, 0],
    ] {
        assert!(matches!(load_with_footer(invalid), Err(DumpError::Value(_))), "{invalid:?}");
    }

    // The standard check value of Redis's CRC-64.
    assert_eq!(checksum(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
}

#[test]
fn stream_with_last_id_below_top_entry_is_rejected() {
    let dump = bytes(concat!(
        "130110000000000000000500000000000000011f1f0000000b00010100010001000100010001000101018166028176020601ff",
        "0101010501000001000a00431c8e0fb71f04cb"
    ));
    let error = RdbValue::load(&dump).unwrap_err().to_string();
    assert_eq!(error, "Bad data format: invalid stream: its last ID is below its top entry");
}
