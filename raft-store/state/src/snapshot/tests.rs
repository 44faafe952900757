//! Snapshot codec tests: round trips, chunk size limits, and rejection of invalid data.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::Key;
use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES;
use quorate_primitives::slot::slot_of;
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_primitives::version::ClusterVersion;

use super::*;
use crate::chunk::tests::collection_of;
use crate::collection::CollectionKind;
use crate::command::arbitrary::packed_at;
use crate::command::arbitrary::{cases, packed};
use crate::command::*;
use crate::map::{Lookup, TtlMap};

fn set(name: &str, value: Vec<u8>) -> Command {
    Command::Set(Set {
        key: Key::new(0, name.as_bytes()).unwrap(),
        value: value.into(),
        content: Content::Media(Bytes::from_static(b"image/png")),
        expiry: Expiry::AfterMs(500),
        condition: Condition::None,
    })
}

fn map_of(commands: &[Command]) -> TtlMap {
    let mut map = TtlMap::owning_all();
    map.apply(&packed(100, 7_000, commands)).unwrap();
    map
}

fn chunks(map: &TtlMap) -> Vec<Vec<u8>> {
    ChunkWriter::new(map.freeze()).collect()
}

/// Loads the chunks with one reader, and checks that the validator and multiple readers agree with the
/// result.
fn read(chunks: &[Vec<u8>]) -> Result<TtlMap, DecodeError> {
    let read = read_all(1, chunks);
    let mut validator = SnapshotValidator::new(&[]);
    let validated =
        chunks.iter().try_for_each(|chunk| validator.push(chunk)).and_then(|()| validator.finish());
    assert_eq!(validated.is_ok(), read.is_ok(), "the validator disagrees with the reader: {validated:?}");
    for readers in 2..6 {
        match (&read, read_all(readers, chunks)) {
            (Ok(one), Ok(map)) => {
                assert_eq!(map.validate(), Ok(()), "{readers} readers");
                assert_eq!((map.digest(), map.stats()), (one.digest(), one.stats()), "{readers} readers");
            }
            (Err(_), Err(_)) => {}
            (one, other) => panic!("{readers} readers: {other:?}, one: {one:?}"),
        }
    }
    read
}

#[test]
fn an_empty_map_is_one_header() {
    let map = TtlMap::new();
    assert_eq!(chunks(&map).len(), 1);
    assert_eq!(read(&chunks(&map)).unwrap().digest(), map.digest());
}

/// Snapshots outlive the binary that wrote them, so any change to these bytes needs a new format version.
#[test]
fn the_bytes_of_a_snapshot_are_fixed() {
    assert_bytes_at(ClusterVersion::V3, 1);
    assert_bytes_at(ClusterVersion(4), 4);
}

fn assert_bytes_at(version: ClusterVersion, format: u8) {
    let other = || Key::new(7, b"k").unwrap();
    let copied = Command::Copy(Copy { from: Key::new(0, b"k").unwrap(), to: other(), replace: false });
    let deleted = Command::Delete(Delete { key: other(), condition: Condition::None });
    let mut map = TtlMap::owning_all();
    map.apply(&packed_at(version, 100, 7_000, &[set("k", vec![b'v'])])).unwrap();

    // The header's remaining fields are empty or zero in this map, which takes 12 zero bytes.
    assert_eq!(chunks(&map), [[header(format, 1), vec![0; 12]].concat(), entry()]);
    map.apply(&packed_at(version, 100, 7_000, &[copied, deleted])).unwrap();
    // One slot (7629) has a removed key with version 2.
    assert_eq!(
        chunks(&map),
        [[header(format, 3), b"\x01\xcd\x3b\x02\0\0\0\0\0\0\0\0\0\0\0".to_vec()].concat(), entry()]
    );
}

/// Returns the first fields of a header, for a map with the one entry of `entry()`.
fn header(format: u8, version: u64) -> Vec<u8> {
    let header = [
        &b"QMAP"[..],
        &[format],
        &100u64.to_le_bytes(),   // group time
        &7_000u64.to_le_bytes(), // wall clock
        &version.to_le_bytes(),
        &0u64.to_le_bytes(), // expired in total
        &0u64.to_le_bytes(), // epoch
        &1u64.to_le_bytes(), // entries
        &[0xff; 2048],       // owned slots
    ];
    header.concat()
}

fn entry() -> Vec<u8> {
    let entry = [
        &[0b0111, 1][..], // a media type and an expiry time; key length
        b"k",
        &[1, 100],     // version, created
        &[0xf4, 0x03], // expiry time: 500 ms after it was modified
        b"\x09image/png",
        b"\x01v",
    ];
    entry.concat()
}

#[test]
fn unknown_format_is_refused_by_name() {
    for format in [0, 3] {
        let refused = read(&[[header(format, 1), vec![0; 7]].concat(), entry()]).unwrap_err();
        assert_eq!(refused, DecodeError::Unknown { what: "snapshot format", value: format.into() });
    }
}

#[test]
fn invalid_removed_key_versions_are_rejected() {
    // The bytes are a count, and then pairs of a slot and a version. The cases: a version above the map's,
    // version 0, slot 16,384, and the same slot twice.
    for removed in [&b"\x01\x05\x02"[..], b"\x01\x05\0", b"\x01\x80\x80\x01\x01", b"\x02\x05\x01\x05\x01"] {
        let refused = read(&[[header(1, 1), removed.to_vec()].concat(), entry()]).unwrap_err();
        assert_eq!(refused, DecodeError::Invalid("versions of removed keys"), "{removed:?}");
    }
}

#[test]
fn chunks_are_size_limited_and_round_trip() {
    let value_len = SNAPSHOT_CHUNK_BYTES / 10;
    let commands: Vec<Command> = (0..100).map(|n| set(&format!("k{n}"), vec![n as u8; value_len])).collect();
    let map = map_of(&commands);
    let chunks = chunks(&map);
    assert!((10..=12).contains(&chunks.len()), "{} chunks", chunks.len());
    assert!(chunks.iter().all(|chunk| chunk.len() < SNAPSHOT_CHUNK_BYTES + value_len + 100));
    let restored = read(&chunks).unwrap();
    assert_eq!(restored.validate(), Ok(()));
    assert_eq!(restored.digest(), map.digest());
    assert_eq!(
        (restored.wall_ms(), restored.next_expiry_time()),
        (UnixTime::from_ms(7_000), Some(GroupTime::from_ms(600)))
    );
}

#[test]
fn value_larger_than_a_chunk_round_trips() {
    let map = map_of(&[set("a", vec![1; 3 * SNAPSHOT_CHUNK_BYTES]), set("b", vec![2])]);
    assert!(chunks(&map).iter().all(|chunk| chunk.len() < SNAPSHOT_CHUNK_BYTES + 100));
    assert_eq!(read(&chunks(&map)).unwrap().digest(), map.digest());
}

#[test]
fn readers_may_start_within_a_large_value() {
    let kinds = [CollectionKind::Hash, CollectionKind::SortedSet, CollectionKind::Stream];
    let mut commands = vec![set("{a}small", vec![1]), set("{a}large", vec![2; 300]), set("z", vec![3])];
    for kind in kinds {
        let key = Key::new(0, kind.name().as_bytes()).unwrap();
        let content = Content::Collection(collection_of(kind, 12));
        let expiry = Expiry::Never;
        let condition = Condition::None;
        commands.push(Command::Set(Set { key, value: Bytes::new(), content, expiry, condition }));
    }
    let map = map_of(&commands);
    let complete: Vec<_> = ChunkWriter::with_value_chunks(map.freeze(), 100).collect();
    assert!(complete.iter().filter(|chunk| chunk[0] == VALUE_CHUNK).count() > 10);
    assert_eq!(read(&complete).unwrap().digest(), map.digest());
    for at in 1..complete.len() {
        let mut missing = complete.clone();
        missing.remove(at);
        assert!(read(&missing).is_err(), "without chunk {at}");
        let mut repeated = complete.clone();
        repeated.insert(at, complete[at].clone());
        assert!(read(&repeated).is_err(), "chunk {at} twice");
    }
}

#[test]
fn missing_repeated_and_swapped_chunks_are_found() {
    let commands: Vec<Command> =
        (0..4).map(|n| set(&format!("k{n}"), vec![0; SNAPSHOT_CHUNK_BYTES])).collect();
    let good = chunks(&map_of(&commands));
    assert_eq!(good.len(), 5);
    assert!(read(&good).is_ok());
    assert!(read(&[]).is_err());
    for at in 0..good.len() {
        let mut missing = good.clone();
        missing.remove(at);
        assert!(read(&missing).is_err(), "without chunk {at}");
        let mut repeated = good.clone();
        repeated.insert(at, good[at].clone());
        assert!(read(&repeated).is_err(), "chunk {at} twice");
    }
    let mut swapped = good.clone();
    swapped.swap(1, 2);
    assert_eq!(read(&swapped).unwrap_err(), DecodeError::Invalid("order of entries"));
}

#[test]
fn entries_inconsistent_with_the_header_are_rejected() {
    let two = chunks(&map_of(&[set("a", vec![1]), set("b", vec![2])]));

    // Returns only the header of a map's snapshot, to be combined with the entries of another map.
    let empty = |map: &TtlMap| chunks(map).remove(0);
    let mut old = TtlMap::owning_all();
    assert_eq!(read(&[empty(&old), two[1].clone()]).unwrap_err(), DecodeError::Invalid("number of entries"));
    old.apply(&packed(99, 0, &[set("c", vec![]), set("d", vec![])])).unwrap();
    assert_eq!(read(&[empty(&old), two[1].clone()]).unwrap_err(), DecodeError::Invalid("time of an entry"));
    let one_write = chunks(&map_of(&[set("c", vec![])])).remove(0);
    assert!(read(&[one_write, two[1].clone()]).is_err());
}

#[test]
fn another_format_is_refused() {
    let mut header = chunks(&TtlMap::new());
    for format in [3, 12] {
        // The format version follows the four bytes of `QMAP`.
        header[0][4] = format;
        let refused = read(&header).unwrap_err();
        assert_eq!(refused, DecodeError::Unknown { what: "snapshot format", value: format.into() });
        assert_eq!(
            refused.to_string(),
            format!(
                "cannot decode the data: unknown snapshot format code {format} (corrupt, or an unsupported \
                 format)"
            )
        );
    }
}

/// 300 entries share one slot, which spans several chunks and has other slots on both sides.
#[test]
fn a_slot_may_begin_and_end_in_any_chunk() {
    let value = vec![7; SNAPSHOT_CHUNK_BYTES / 30];
    let name = |n| if n % 3 == 0 { format!("k{n}") } else { format!("{{tag}}{n}") };
    let map = map_of(&(0..450).map(|n| set(&name(n), value.clone())).collect::<Vec<_>>());
    let complete = chunks(&map);
    assert!(complete.len() > 14, "{} chunks", complete.len());
    assert_eq!(read(&complete).unwrap().digest(), map.digest());
    for at in 1..complete.len() - 1 {
        let mut swapped = complete.clone();
        swapped.swap(at, at + 1);
        assert_eq!(read(&swapped).unwrap_err(), DecodeError::Invalid("order of entries"));
    }
}

/// An out-of-order entry just before the second reader's start must not stop the first reader early, even if
/// the entry count then matches the header.
#[test]
fn reader_reads_all_chunks_before_the_next_reader() {
    let value = vec![7; SNAPSHOT_CHUNK_BYTES / 30];
    let sets: Vec<_> = (0..450).map(|n| set(&format!("k{n}"), value.clone())).collect();
    let mut complete = chunks(&map_of(&sets));

    // The stray entry belongs to a very high slot, far beyond the range of the first reader.
    let last = (0..20_000).map(|n| format!("x{n}")).max_by_key(|name| slot_of(name.as_bytes())).unwrap();
    let stray = &chunks(&map_of(&[set(&last, vec![1])]))[1];
    let middle = (complete.len() - 1) / 2;
    complete[middle].extend_from_slice(stray);

    // Use the header of a map that has had as many writes, but has one key fewer.
    let one_fewer = [&sets[1..], &sets[1..2]].concat();
    complete[0] = chunks(&map_of(&one_fewer)).swap_remove(0);
    assert_eq!(read(&complete).unwrap_err(), DecodeError::Invalid("order of entries"));
}

/// Loading relies on the entry order, so any other order is invalid.
#[test]
fn entries_out_of_order_are_refused() {
    let a = set("{t}a", vec![1]);
    let b = set("{t}b", vec![2]);
    let complete = chunks(&map_of(&[a.clone(), b.clone()]));
    let len = chunks(&map_of(&[a]))[1].len();
    assert_eq!(len, chunks(&map_of(&[b]))[1].len());
    let swapped = [&complete[1][len..], &complete[1][..len]].concat();
    assert_eq!(read(&[complete[0].clone(), swapped]).unwrap_err(), DecodeError::Invalid("order of entries"));
}

/// Values are freed as they are written, before the snapshot is complete.
#[test]
fn writer_releases_written_values() {
    let value_len = SNAPSHOT_CHUNK_BYTES / 4;
    let commands: Vec<Command> = (0..40).map(|n| set(&format!("k{n}"), vec![n as u8; value_len])).collect();
    let mut map = map_of(&commands);
    let mut writer = ChunkWriter::new(map.freeze());
    let values: Vec<Bytes> = (0..40).map(|n| value(&map, &format!("k{n}"))).collect();

    // After the keys are overwritten, only the writer and `values` refer to the old values. A value is
    // therefore unique as soon as the writer has released it.
    map.apply(&packed(100, 0, &commands)).unwrap();
    let mut released = Vec::new();
    while writer.next().is_some() {
        released.push(values.iter().filter(|value| value.is_unique()).count());
    }
    assert!(released.is_sorted() && released[0] == 0 && released[5] > 8 && released[9] > 24, "{released:?}");
    drop(writer);
    assert!(values.iter().all(Bytes::is_unique));
}

fn value(map: &TtlMap, name: &str) -> Bytes {
    match map.get(&Key::new(0, name.as_bytes()).unwrap()) {
        Lookup::Hit(entry) => entry.value,
        other => panic!("{other:?}"),
    }
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn garbage_never_panics(chunk in prop::collection::vec(any::<u8>(), 0..300)) {
        let header = chunks(&TtlMap::owning_all()).remove(0);
        prop_assert!(read(std::slice::from_ref(&chunk)).is_err());
        let _ = read(&[header, chunk]);
    }

    /// If a snapshot with a flipped bit still loads, the map satisfies its invariants.
    #[test]
    fn a_flipped_bit_never_breaks_a_map(chunk in 0..2usize, at in any::<prop::sample::Index>(), bit in 0..8u32) {
        let mut chunks = chunks(&map_of(&[set("a", vec![1; 9]), set("{a}b", vec![2; 9]), set("c", vec![])]));
        let at = at.index(chunks[chunk].len());
        chunks[chunk][at] ^= 1u8 << bit;
        if let Ok(map) = read(&chunks) {
            prop_assert_eq!(map.validate(), Ok(()));
        }
    }
}

#[test]
fn empty_and_longest_keys_survive_a_snapshot() {
    let longest = format!("{{t}}{}", "k".repeat(quorate_primitives::limits::KEY_BYTES_MAX - 3));
    let names = ["", "{t}a", &longest, "{t}b"];
    let map = map_of(&names.map(|name| set(name, vec![1])));
    let loaded = read(&chunks(&map)).unwrap();
    assert_eq!((loaded.key_count(), loaded.digest()), (4, map.digest()));
}
