//! Tests that snapshot corruption is reported, never served, and does not affect other snapshots.

use super::*;

fn memory() -> (TestBackend, FaultySnapshots, SnapshotStore) {
    let faulty = FaultySnapshots::default();
    let backend = TestBackend::Memory(faulty.clone());
    let store = backend.open();
    (backend, faulty, store)
}

/// Returns where `FaultySnapshots` stores a chunk: the number of its database, and its key.
fn key(snapshot: &StoredSnapshot, chunk: u32) -> (u64, Vec<u8>) {
    (snapshot.database.as_ref().unwrap().number(), frame::piece_key(snapshot.id(), chunk, 0))
}

#[test]
fn a_corrupt_chunk_is_named_and_never_served() {
    let (_backend, faulty, store) = memory();
    let snapshot = write_current(&store, 4, 10, &[b"zero", b"one", b"two", b"three"]);
    let id = snapshot.id();
    let mut sealed = snapshot.read_raw(1).unwrap().to_vec();
    *sealed.last_mut().unwrap() ^= 1;
    let first = snapshot.read_raw(0).unwrap();
    let durable = |chunk, value: Option<Bytes>| match value {
        Some(value) => drop(faulty.0.lock().durable.insert(key(&snapshot, chunk), value)),
        None => drop(faulty.0.lock().durable.remove(&key(&snapshot, chunk))),
    };
    durable(1, Some(sealed.into()));
    durable(2, Some(first));
    durable(3, None);
    let error = |index| snapshot.read_chunk(index).unwrap_err().to_string();
    let of = format!("snapshot {} of group 4 is corrupt", id.sequence);
    assert_eq!(error(1), format!("chunk 1 of {of}: wrong checksum"));
    assert_eq!(error(2), format!("chunk 2 of {of}: it belongs to a different snapshot or position"));
    assert_eq!(error(3), format!("chunk 3 of {of}: it is missing"));
    assert!(snapshot.read_raw(1).is_err());
    assert_eq!(snapshot.read_chunk(0).unwrap(), b"zero");
}

#[test]
fn corruption_does_not_affect_other_groups() {
    let (backend, faulty, store) = memory();
    let corrupt = write_current(&store, 1, 10, &[b"one", b"more"]);
    let two = write_current(&store, 2, 10, &[b"two"]);
    faulty.0.lock().corrupt.insert(key(&corrupt, 0));
    assert!(!store.is_corrupt(1), "the corruption is not detected yet");
    let error = corrupt.read_chunk(0).unwrap_err();
    assert!(error.is_corruption() && error.to_string().starts_with("chunk 0 of snapshot"), "{error}");
    assert!(store.is_corrupt(1) && !store.is_corrupt(2));
    assert_eq!(chunks(&two), [b"two"]);
    assert!(store.check(1).is_err() && store.check(2).is_ok() && store.check(3).is_ok());
    assert!(store.remove(1).unwrap());
    assert!(store.is_corrupt(1), "the group still needs a new snapshot");
    write_current(&store, 1, 10, &[b"from a peer"]);
    assert!(!store.is_corrupt(1));
    for store in [&store, &backend.crashed().open()] {
        assert_eq!(chunks(&current(store, 1)), [b"from a peer"]);
        assert_eq!(chunks(&current(store, 2)), [b"two"]);
    }
}

#[test]
fn a_snapshot_found_corrupt_never_becomes_current() {
    let (_backend, faulty, store) = memory();
    let old = write_current(&store, 1, 10, &[b"old"]);
    let finished = write(&store, 1, 20, &[b"0", b"1"]);
    faulty.0.lock().corrupt.insert(key(&finished, 0));
    assert!(finished.read_chunk(0).is_err());
    assert!(matches!(store.commit(&finished), Err(SnapshotError::Lost(_))));
    assert_eq!(current(&store, 1).id(), old.id());
}

#[test]
fn corrupt_record_affects_only_its_group() {
    let (backend, faulty, store) = memory();
    write_current(&store, 9, 10, &[b"x"]);
    write_current(&store, 8, 10, &[b"y"]);
    let mut disk = faulty.0.lock();

    // The key of a record ends with its group. Byte 12 is in the record's body, which its checksum covers.
    let (_, record) = disk.durable.iter_mut().find(|((_, key), _)| key.ends_with(&[9])).unwrap();
    let mut sealed = record.to_vec();
    sealed[12] ^= 0x10;
    *record = sealed.into();
    drop(disk);
    assert_eq!(backend.crashed().open().groups(), [8]);
}

/// Whichever byte is flipped, either opening or reading fails, or the data is correct. The same number of
/// bytes is sampled from each file.
#[test]
fn a_flipped_byte_anywhere_is_reported_or_harmless() {
    let backend = TestBackend::dir();
    let store = backend.open();
    let contents = [noise(3000), vec![7; 50_000], b"{}".to_vec()];
    let contents: Vec<&[u8]> = contents.iter().map(Vec::as_slice).collect();
    write_current(&store, 1, 10, &contents);
    write_current(&store, 2, 20, &[b"two"]);
    let crashed = backend.crashed();
    let TestBackend::Dir(dir) = &crashed else { unreachable!() };
    let mut files = Vec::new();
    list_files(&dir.path().join("volume-1.1"), &mut files);
    let mut reported = 0;
    for file in files {
        let good = fs::read(&file).unwrap();
        for at in (0..good.len()).step_by(good.len() / 10 + 1) {
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            fs::write(&file, &bad).unwrap();
            let copy = crashed.crashed();
            fs::write(&file, &good).unwrap();
            reported += usize::from(!is_intact(&copy, &contents));
        }
    }
    assert!(reported > 10, "only {reported} flips were seen at all");
}

fn list_files(dir: &Path, files: &mut Vec<std::path::PathBuf>) {
    for entry in fs::read_dir(dir).unwrap().map(io::Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => list_files(&entry.path(), files),
            false => files.push(entry.path()),
        }
    }
}

/// Returns whether all data is intact. The only allowed alternatives are an error, or the loss of the last
/// flush as in a crash.
fn is_intact(backend: &TestBackend, contents: &[&[u8]]) -> bool {
    let Ok(store) = backend.try_open() else { return false };
    let mut right = true;
    for (group, contents) in [(1, contents), (2, &[b"two".as_slice()][..])] {
        let Some(snapshot) = store.current(group) else {
            right = false;
            continue;
        };
        let found = (snapshot.metadata(), snapshot.chunks() as usize);
        assert_eq!(found, (&meta_at(u64::from(group) * 10), contents.len()));
        for (index, content) in (0..).zip(contents) {
            match snapshot.read_chunk(index) {
                Ok(read) => assert_eq!(read, *content),
                Err(error) => {
                    assert!(error.to_string().contains(&format!("of group {group}")), "{error}");
                    right = false;
                }
            }
        }
    }
    right
}

/// Each iteration corrupts two of three databases. Both are quarantined, replacing those of the previous
/// iteration.
#[test]
fn only_corrupt_databases_are_quarantined() {
    let backend = TestBackend::dir();
    let TestBackend::Dir(dir) = &backend else { unreachable!() };
    for round in 1..=2 {
        let store = backend.open();
        for group in 1..=3 {
            drop(write_current(&store, group, round, &[&large(), b"x"]));
        }
        let corrupt = [1, 2].map(|group| current(&store, group).database.as_ref().unwrap().number());
        assert!(matches!(backend.try_open(), Err(SnapshotError::InUse(_))));
        drop(store);
        for database in corrupt {
            // The cookie is the file with sled's settings, without which the database does not open.
            fs::write(dir.path().join(format!("volume-{database}.1/durability_cookie")), b"garbage").unwrap();
        }
        let store = backend.open();
        assert_eq!(store.groups(), [3]);
        assert!(
            corrupt.iter().all(|database| dir.path().join(format!("volume-{database}.corrupt")).exists())
        );
        let kept = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(kept.filter(|name| name.to_string_lossy().ends_with("corrupt")).count(), 2);
    }
}

#[test]
fn unknown_version_is_rejected_but_not_quarantined() {
    let backend = TestBackend::dir();
    write_current(&backend.open(), 1, 10, &[b"of a later program"]);
    let TestBackend::Dir(dir) = &backend else { unreachable!() };
    let cookie = dir.path().join("volume-1.1/durability_cookie");
    let good = fs::read(&cookie).unwrap();
    let mut bytes = good.clone();

    // sled's cookie begins with the format version. It ends with the CRC of its first 60 bytes, XORed with
    // 0xAF. The CRC must be valid, or the change would count as corruption.
    bytes[0] = 2;
    let crc = (crc32fast::hash(&bytes[..60]) ^ 0xAF).to_le_bytes();
    bytes[60..].copy_from_slice(&crc);
    fs::write(&cookie, bytes).unwrap();
    let error = backend.try_open().unwrap_err();
    assert!(
        !error.is_corruption() && error.to_string().ends_with("has the unknown format version 2"),
        "{error}"
    );
    fs::write(&cookie, good).unwrap();
    assert_eq!(backend.open().groups(), [1]);
}

/// The store stops writing after it has abandoned `SNAPSHOT_ABANDONED_MAX` failed databases. Twice as many
/// corrupt snapshots must not cause that.
#[test]
fn corruption_in_superseded_snapshots_is_harmless() {
    let (backend, faulty, store) = memory();
    write_current(&store, 2, 10, &[b"other"]);
    for index in 1..=2 * u64::from(quorate_primitives::limits::SNAPSHOT_ABANDONED_MAX) {
        let old = write_current(&store, 1, index, &[b"a", b"b", b"c"]);
        faulty.0.lock().corrupt.insert(key(&old, 1));
    }
    write_current(&store, 1, 100, &[b"last"]);
    assert_eq!(store.full(), None);
    for store in [&store, &backend.crashed().open()] {
        assert_eq!((chunks(&current(store, 1)), store.groups()), (vec![b"last".to_vec()], vec![1, 2]));
    }
}

/// A read hits a corrupt leaf of a real sled database. The group can store a new snapshot, and the
/// snapshots of the other groups stay readable.
#[test]
fn real_database_survives_a_corrupt_leaf() {
    let backend = TestBackend::dir();
    let store = backend.open();
    for group in 2..5 {
        drop(write_current(&store, group, 10, &[b"a", b"b", b"c"]));
    }
    write_current(&store, 1, 10, &[b"0", b"1", b"2", b"3", b"4", b"5", &noise(300_000)]);
    drop(store);
    let TestBackend::Dir(dir) = &backend else { unreachable!() };
    corrupt_a_chunk(dir);
    let store = backend.open();
    let corrupt = current(&store, 1);
    assert!(
        (0..corrupt.chunks())
            .any(|index| corrupt.read_chunk(index).is_err_and(|error| error.is_corruption()))
    );
    assert!(store.is_corrupt(1));
    write_current(&store, 1, 20, &[b"new"]);
    for store in [&store, &backend.crashed().open()] {
        assert_eq!(chunks(&current(store, 1)), [b"new"]);
        assert_eq!(chunks(&current(store, 4)), [b"a", b"b", b"c"]);
    }
}

/// Overwrites the middle of the file that holds the large chunk.
fn corrupt_a_chunk(dir: &TempDir) {
    let mut files = Vec::new();
    list_files(dir.path(), &mut files);
    let large = files.iter().filter(|file| file.parent().unwrap().ends_with("slabs"));
    let large = large.max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap();
    let mut bytes = fs::read(large).unwrap();
    // Flip a bit in every page, since the chunk may be in any slot.
    for byte in bytes.iter_mut().step_by(4096) {
        *byte ^= 1;
    }
    fs::write(large, bytes).unwrap();
}
