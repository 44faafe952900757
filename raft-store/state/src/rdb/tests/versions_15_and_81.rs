//! What Redis 8.10 and Valkey 9.2 have added to the format. Redis 8.10.2 and Valkey 9.2.2 wrote the files and
//! the payloads.

use super::current_servers::{items, value_of};
use super::*;

const REDIS: &[u8] = include_bytes!("../../../../../cluster-tests/data/rdb/redis_8_10.rdb");
const VALKEY: &[u8] = include_bytes!("../../../../../cluster-tests/data/rdb/valkey_9_2.rdb");

/// A path hash of Valkey, without the footer.
const PATH_HASH: &str = "1702022f61020166c0010167c002022f62010166c003";

fn payload(hex: &str, version: u16) -> Bytes {
    let mut dump = [&bytes(hex)[..], &version.to_le_bytes()].concat();
    let sum = checksum(&dump);
    put_u64(&mut dump, sum);
    dump.into()
}

#[test]
fn files_are_read_and_their_new_types_are_named() {
    for (file, expected) in [
        (REDIS, &["templated:large: templated hash", "templated:small: templated hash"][..]),
        (VALKEY, &["paths: pathhash"]),
    ] {
        let items = items(file).unwrap();
        for (key, expected) in [("string", "v"), ("hash", "a=1 b=2"), ("zset", "m=1.5")] {
            assert_eq!(format_value(value_of(&items, key)), expected);
        }

        let unsupported = items.iter().filter_map(|item| match item {
            RdbItem::Unsupported { key, type_name, .. } => {
                Some(format!("{}: {type_name}", key.escape_ascii()))
            }
            _ => None,
        });
        assert_eq!(sorted(unsupported), expected);
    }
}

/// With its header, the long element has 16,383 bytes. Redis writes that length in two bytes, and Valkey in
/// three.
#[test]
fn both_widths_of_the_length_of_a_listpack_element_are_read() {
    for file in [REDIS, VALKEY] {
        let stream = format_value(value_of(&items(file).unwrap(), "stream"));
        assert_eq!(stream, format!("1-1:f,{} 2-1:f,v", "x".repeat(16_378)));
    }
}

#[test]
fn payloads_are_read_and_their_new_types_are_named() {
    let unsupported = |name: &str| Err(DumpError::Unsupported(name.to_owned()));
    for (dump, expected) in [
        (bytes("0001760f008a8cabbeb7947736"), Ok("v".to_owned())),
        (bytes("000176510037fdba507af504b3"), Ok("v".to_owned())),
        (
            bytes("16020161c00100d8c32cbb0300000162c002ffffffffffffffff5100368096b35a7c515a"),
            Ok("a=1 b=2".to_owned()),
        ),
        (
            bytes("1d000d0d0000000200816102816202ff0d0d0000000300000101010201ff0f00fc70df7e1a29f00e"),
            unsupported("templated hash"),
        ),
        (
            bytes("1f000d0d0000000200816102816202ffc001c3094064017777e057000177770f0082d7ba3dfd3a91c1"),
            unsupported("templated hash"),
        ),
        (payload(PATH_HASH, 81), unsupported("pathhash")),
        (payload("2101", 15), unsupported("gcra")),
    ] {
        assert_eq!(RdbValue::load(&dump).map(format_value), expected);
    }
}

#[test]
fn a_type_code_has_a_meaning_only_in_its_own_dialect() {
    for (value, version) in [(PATH_HASH, 15), (PATH_HASH, 80), ("1c0000", 81), ("1e00", 81), ("1e00", 14)] {
        let unknown = value_type::unknown(bytes(value)[0]);
        assert_eq!(RdbValue::load(&payload(value, version)), Err(unknown.into()), "{value} in {version}");
    }
}

#[test]
fn later_versions_are_refused() {
    for version in [16, 79, 82] {
        assert_eq!(RdbValue::load(&payload("000176", version)), Err(DumpError::VersionOrChecksum));
    }
    for magic in [b"REDIS0016", b"REDIS0081", b"VALKEY015", b"VALKEY082"] {
        assert_eq!(items(magic), Err(RdbFileError::Magic));
    }
}

#[test]
fn files_of_valkey_that_must_be_saved_again_say_why() {
    assert_eq!(items(b"VCS\x01\x01\x00\x01\x04\x22\x4d\x18"), Err(RdbFileError::Compressed));
    assert_eq!(items(b"VALKEY081\xf2*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n"), Err(RdbFileError::InlineCommand));
}
