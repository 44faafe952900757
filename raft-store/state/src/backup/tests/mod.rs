mod large_values;
mod round_trip;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_primitives::key::{IDEMPOTENCY_RECORDS, Key};
use quorate_primitives::slot::{SLOTS, Slot};
use quorate_primitives::time::GroupTime;

use super::*;
use crate::command::arbitrary::{cases, commands, packed};
use crate::command::{Command, Finish, Import, TxnId};
use crate::map::{CopiedKey, Lookup, Position, TtlMap};

/// Returns all records of a map, as an incremental backup on top of the versions up to `known`.
fn all(map: &TtlMap, known: impl Fn(Slot) -> u64 + Copy) -> Vec<BackupRecord> {
    let mut all = Vec::new();
    let mut from = Some(Position::default());
    // With small chunks, many of the values count as large.
    let mut writer = PageWriter::new(24);
    let mut reader = PageReader::default();
    while let Some(start) = from {
        let page = writer.page(map, start, SLOTS - 1, known, |_| false);
        all.extend(reader.read(&page.records).unwrap());
        from = page.next;
    }
    reader.finish().unwrap();
    all
}

fn keys_of(records: Vec<BackupRecord>) -> Vec<CopiedKey> {
    let key = |record| match record {
        BackupRecord::Key(key) => Some(key.copied),
        BackupRecord::Unchanged(..) => None,
    };
    records.into_iter().filter_map(key).collect()
}

/// Returns a new map, with a different group time, that has imported these keys.
fn restored(keys: Vec<CopiedKey>, wall_ms: u64) -> TtlMap {
    let mut map = TtlMap::owning_all();
    map.apply(&packed(77, wall_ms, &[Command::Import(Import { replaces: false, keys })])).unwrap();
    map
}

/// Returns commands that resolve all transactions. Backups wait for that, because a locked key outlives its
/// expiry time.
fn resolve_all() -> Vec<Command> {
    (0..3).map(|id| Command::Finish(Finish { id: TxnId(id), commits: id == 0 })).collect()
}

fn frames() -> Vec<BackupFrame> {
    let page =
        |len: usize| BackupFrame::Page(lz4_flex::block::compress_prepend_size(&vec![b'x'; len]).into());
    vec![
        BackupFrame::Head(b"{}".as_slice().into()),
        page(500),
        page(0),
        BackupFrame::End(b"{}".as_slice().into()),
    ]
}

fn written() -> Vec<u8> {
    let mut writer = BackupWriter::default();
    frames().iter().flat_map(|frame| writer.frame(frame)).collect()
}

/// Reads a whole backup in pieces of this size. Returns the number of its frames.
fn read(backup: &[u8], piece: usize) -> Result<usize, BackupError> {
    let mut reader = BackupReader::default();
    let mut count = 0;
    for piece in backup.chunks(piece) {
        reader.push(piece);
        while reader.next_frame()?.is_some() {
            count += 1;
        }
    }
    reader.finish().map(|()| count)
}

#[test]
fn a_backup_is_read_in_pieces_of_any_size() {
    let backup = written();
    for piece in [1, 7, 64, backup.len()] {
        assert_eq!(read(&backup, piece), Ok(4), "{piece}");
    }
}

#[test]
fn every_changed_missing_or_added_byte_is_found() {
    let backup = written();
    for at in 0..backup.len() {
        let mut damaged = backup.clone();
        damaged[at] ^= 0x10;
        assert!(read(&damaged, 50).is_err(), "byte {at} was changed");
        assert!(read(&backup[..at], 50).is_err(), "{at} bytes are left");
    }
    assert!(read(&[&backup[..], b"x"].concat(), 50).is_err());
}

#[test]
fn a_frame_that_is_missing_or_comes_twice_is_found() {
    let mut writer = BackupWriter::default();
    let parts: Vec<Bytes> = frames().iter().map(|frame| writer.frame(frame)).collect();

    // Frame 0 is the head, 1 and 2 are pages, and 3 is the end.
    for order in [vec![0, 1, 3], vec![0, 1, 1, 2, 3], vec![0, 2, 1, 3], vec![0, 1, 2]] {
        let backup: Vec<u8> = order.iter().flat_map(|at: &usize| parts[*at].clone()).collect();
        assert!(read(&backup, 50).is_err(), "{order:?}");
    }
}

proptest! {
    #![proptest_config(cases(64))]

    #[test]
    fn a_restored_map_has_the_same_keys_with_larger_versions(
        entries in prop::collection::vec(commands(), 1..8),
    ) {
        let mut map = TtlMap::owning_all();
        for (at, commands) in entries.iter().chain([&resolve_all()]).enumerate() {
            map.apply(&packed(at as u64 * 20, 1_000_000 + at as u64 * 20, commands)).unwrap();
        }
        let keys = keys_of(all(&map, |_| 0));
        let now_ms = map.wall_ms();
        let restored = restored(keys.clone(), now_ms.as_ms());
        prop_assert_eq!(restored.validate(), Ok(()));
        let is_clients = |key: &Key| key.namespace() < IDEMPOTENCY_RECORDS;
        let there = crate::command::arbitrary::keys().into_iter().filter(is_clients);
        for key in there {
            let (Lookup::Hit(old), new) = (map.get(&key), restored.get(&key)) else { continue };
            let Lookup::Hit(new) = new else { return Err(TestCaseError::fail(format!("{key:?} is missing"))) };
            // The largest possible expiry time does not shift with the clock, so very long TTLs are capped
            // before they are compared.
            let left = |expiry_time: Option<u64>, now_ms: u64| expiry_time.map(|expiry_time| (expiry_time - now_ms).min(1 << 47));
            let mut content = old.content.clone();
            content.shift_field_expiry_times(restored.time_ms().as_ms() as i64 - map.time_ms().as_ms() as i64);
            prop_assert_eq!((&new.value, &new.content, new.len), (&old.value, &content, old.len));
            prop_assert_eq!(left(new.expiry_time.map(GroupTime::as_ms), restored.time_ms().as_ms()), left(old.expiry_time.map(GroupTime::as_ms), map.time_ms().as_ms()));
            prop_assert!(new.version > old.version);
        }
        prop_assert!(keys.len() as u64 >= restored.key_count());
    }

    #[test]
    fn incremental_and_full_backup_merge_into_the_map(
        before in prop::collection::vec(commands(), 1..6),
        after in prop::collection::vec(commands(), 0..4),
    ) {
        let mut map = TtlMap::owning_all();
        let mut time_ms = 0;
        let mut apply = |map: &mut TtlMap, entries: &[Vec<Command>]| {
            for commands in entries {
                time_ms += 20;
                map.apply(&packed(time_ms, 1_000_000 + time_ms, commands)).unwrap();
            }
        };
        apply(&mut map, &before);
        apply(&mut map, &[resolve_all()]);
        let full = keys_of(all(&map, |_| 0));
        let known = map.version();
        apply(&mut map, &after);
        apply(&mut map, &[resolve_all()]);
        let mut unchanged = Unchanged::default();
        let mut keys = Vec::new();
        for record in all(&map, |_| known) {
            match record {
                BackupRecord::Key(key) => keys.push(key.copied),
                BackupRecord::Unchanged(slot, versions) => unchanged.add(slot, versions),
            }
        }
        let version = |copied: &CopiedKey| copied.entry.as_ref().unwrap().version;
        keys.extend(full.into_iter().filter(|copied| unchanged.take(copied.key.slot(), version(copied))));
        prop_assert!(unchanged.is_empty());
        let order = |copied: &CopiedKey| (Position::of(&copied.key), copied.key.clone());
        keys.sort_by_key(order);
        let mut expected = keys_of(all(&map, |_| 0));
        expected.sort_by_key(order);
        prop_assert_eq!(keys, expected);
    }
}
