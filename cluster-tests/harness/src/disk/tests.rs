//! Tests of the durability model, both directly and through a real mount.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::directory_entries::Names;
use super::file_contents::{Content, SurvivalPolicy};
use super::*;

/// A policy for a power loss: the function says which sectors survive, and the flag whether the file's new
/// length does.
struct Keep(fn(usize) -> bool, bool);

impl SurvivalPolicy for Keep {
    fn keeps(&mut self, sector: usize) -> bool {
        self.0(sector)
    }

    fn keeps_length(&mut self) -> bool {
        self.1
    }
}

fn nothing() -> Keep {
    Keep(|_| false, false)
}

fn synced(bytes: &[u8]) -> Content {
    let mut content = Content::default();
    content.write(0, bytes);
    let ticket = content.begin_sync();
    content.end_sync(ticket);
    content
}

fn after_loss(mut content: Content, mut policy: Keep) -> Vec<u8> {
    content.lose_power(&mut policy);
    content.bytes().to_owned()
}

#[test]
fn synced_bytes_survive_and_others_do_not() {
    let mut content = synced(b"old and synced");
    content.write(0, b"new");
    content.write(1000, b"far");
    assert_eq!(&content.bytes()[..14], b"new and synced");
    assert_eq!(after_loss(content, nothing()), b"old and synced");
}

#[test]
fn writes_during_sync_are_not_covered_by_it() {
    let mut content = synced(b"old");
    content.write(0, b"mid");
    let ticket = content.begin_sync();
    content.write(0, b"new");
    content.end_sync(ticket);
    assert_eq!(content.bytes(), b"new");
    assert_eq!(after_loss(content, nothing()), b"mid");
}

#[test]
fn power_loss_during_sync_loses_its_data() {
    let mut content = synced(b"old");
    content.write(0, b"new");
    let ticket = content.begin_sync();
    content.lose_power(&mut nothing());
    content.end_sync(ticket);
    assert_eq!(content.bytes(), b"old");
}

#[test]
fn torn_writes_keep_whole_sectors() {
    let mut content = synced(&[1; 4 * SECTOR_BYTES]);
    content.write(100, &[2; 3 * SECTOR_BYTES]);
    let left = after_loss(content, Keep(|sector| sector == 1, false));
    assert!(left[..SECTOR_BYTES].iter().all(|&byte| byte == 1));
    assert!(left[SECTOR_BYTES..2 * SECTOR_BYTES].iter().all(|&byte| byte == 2));
    assert!(left[2 * SECTOR_BYTES..].iter().all(|&byte| byte == 1));
}

#[test]
fn surviving_length_without_data_reads_zeros() {
    let mut content = synced(b"");
    content.write(0, b"never");
    assert_eq!(after_loss(content, Keep(|_| false, true)), [0; 5]);
}

#[test]
fn unsynced_truncation_is_rolled_back() {
    let mut content = synced(&[7; 2000]);
    content.resize(10);
    assert_eq!(content.bytes().len(), 10);
    assert_eq!(after_loss(content, nothing()), [7; 2000]);
}

#[test]
fn later_sync_does_not_recover_failed_sync() {
    let mut content = synced(&[1; 2 * SECTOR_BYTES]);
    content.write(0, &[2; 2 * SECTOR_BYTES]);
    let ticket = content.begin_sync();
    content.fail_sync(ticket);
    let ticket = content.begin_sync();
    content.end_sync(ticket);
    // The second sector is written again and synced, so it is durable. The first sector never will be.
    content.write(SECTOR_BYTES, &[3; SECTOR_BYTES]);
    let ticket = content.begin_sync();
    content.end_sync(ticket);
    assert_eq!(content.bytes()[0], 2, "reads still show the lost data");
    let left = after_loss(content, Keep(|_| true, true));
    assert_eq!((left[0], left[SECTOR_BYTES]), (1, 3));
}

#[test]
fn entries_are_durable_after_directory_sync() {
    let mut names = Names::default();
    names.put("a".as_ref(), 2);
    let ticket = names.begin_sync();
    names.put("b".as_ref(), 3);
    names.end_sync(ticket);
    names.rename("a".as_ref(), "c".as_ref());
    names.remove("b".as_ref());

    // Three changes are not synced: the creation of "b", the rename and the removal. The first `kept` of
    // them survive the power loss.
    let left = |mut names: Names, kept| {
        names.lose_power(kept);
        names.now().keys().map(|name| name.to_string_lossy().into_owned()).collect::<Vec<_>>()
    };
    assert_eq!(left(copy(&names), 0), ["a"]);
    assert_eq!(left(copy(&names), 1), ["a", "b"]);
    assert_eq!(left(copy(&names), 2), ["b", "c"]);
    assert_eq!(left(copy(&names), 3), ["c"]);
}

/// Rebuilds the directory entries of the test above.
fn copy(names: &Names) -> Names {
    assert_eq!(names.pending(), 3);
    let mut made = Names::default();
    made.put("a".as_ref(), 2);
    made.end_sync(made.begin_sync());
    made.put("b".as_ref(), 3);
    made.rename("a".as_ref(), "c".as_ref());
    made.remove("b".as_ref());
    made
}

/// Returns a mounted disk and its mount point.
fn mounted() -> (FaultDisk, tempfile::TempDir) {
    available().unwrap();
    let dir = tempfile::tempdir().unwrap();
    (FaultDisk::mount(dir.path(), 1).unwrap(), dir)
}

fn lose_power(disk: &FaultDisk, how: PowerLoss) {
    disk.power_off();
    disk.power_on(how);
}

fn write_synced(path: &Path, bytes: &[u8]) -> File {
    let mut file = OpenOptions::new().create_new(true).read(true).write(true).open(path).unwrap();
    file.write_all(bytes).unwrap();
    file.sync_all().unwrap();
    file
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn mounted_disk_loses_unsynced_data_on_power_loss() {
    let (disk, dir) = mounted();
    let at = |name: &str| dir.path().join(name);
    fs::create_dir(at("sub")).unwrap();
    let file = write_synced(&at("sub/kept"), b"synced");
    File::open(at("sub")).unwrap().sync_all().unwrap();
    File::open(dir.path()).unwrap().sync_all().unwrap();
    file.write_all_at(b"S", 0).unwrap();
    drop(write_synced(&at("sub/nameless"), b"its directory was not synced"));
    fs::rename(at("sub/kept"), at("sub/renamed")).unwrap();
    assert_eq!(fs::read(at("sub/renamed")).unwrap(), b"Synced");
    assert_eq!(fs::read_dir(at("sub")).unwrap().count(), 2);
    drop(file);
    lose_power(&disk, PowerLoss::Dropped);
    assert_eq!(fs::read(at("sub/kept")).unwrap(), b"synced");
    assert_eq!(fs::read_dir(at("sub")).unwrap().count(), 1);
    assert_eq!(disk.files(), BTreeMap::from([(PathBuf::from("sub/kept"), (6, 0))]));
    fs::remove_dir_all(at("sub")).unwrap();
    assert_eq!(disk.used_bytes(), 0);
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn hard_links_share_contents() {
    let (disk, dir) = mounted();
    let at = |name: &str| dir.path().join(name);
    let file = write_synced(&at("one"), b"old");
    File::open(dir.path()).unwrap().sync_all().unwrap();
    fs::hard_link(at("one"), at("two")).unwrap();
    file.write_all_at(b"new", 0).unwrap();
    fs::remove_file(at("one")).unwrap();
    assert_eq!(fs::read(at("two")).unwrap(), b"new");
    assert_eq!(disk.used_bytes(), 3);
    drop(file);
    lose_power(&disk, PowerLoss::Dropped);
    assert_eq!(fs::read(at("one")).unwrap(), b"old");
    assert!(!at("two").exists());
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn fallocate_respects_capacity() {
    let (disk, dir) = mounted();
    let file = write_synced(&dir.path().join("file"), b"old");
    let reserve = |bytes| rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes);
    disk.fault(|faults| faults.capacity = Some(1000));
    reserve(1000).unwrap();
    assert_eq!(reserve(1001), Err(rustix::io::Errno::NOSPC));
    assert_eq!(disk.used_bytes(), 1000);
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn injected_faults_reach_system_calls() {
    let (disk, dir) = mounted();
    let path = dir.path().join("file");
    let mut file = write_synced(&path, b"12345678");
    let failing = |call| Some(Failing { call, path: "file", after: 1, times: Some(1) });
    for call in [Call::Write, Call::Sync] {
        disk.fault(|faults| faults.failing = failing(call));
        let results: Vec<_> = (0..3).map(|_| file.write_all(b"x").and_then(|()| file.sync_data())).collect();
        let errors: Vec<_> =
            results.iter().map(|r| r.as_ref().err().and_then(|e| e.raw_os_error())).collect();

        // Only the second call fails, with error 5 (EIO).
        assert_eq!(errors, [None, Some(5), None], "{call:?}");
    }
    disk.fault(|faults| faults.capacity = Some(20));
    assert_eq!(file.write_all(&[0; 20]).unwrap_err().kind(), io::ErrorKind::StorageFull);
    file.write_all_at(b"in place", 0).unwrap();
    disk.fault(|faults| (faults.capacity, faults.read_only) = (None, true));
    assert_eq!(file.write_all(b"x").unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem);
    let mut text = String::new();
    File::open(&path).unwrap().read_to_string(&mut text).unwrap();
    assert!(text.starts_with("in place"));

    // Bit 0x20 changes the case of an ASCII letter.
    disk.flip(Path::new("file"), 3, 0x20).unwrap();
    assert!(fs::read(&path).unwrap().starts_with(b"in Place"));
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn slow_sync_does_not_block_reads_and_fails_on_power_loss() {
    let (disk, dir) = mounted();
    let path = dir.path().join("file");
    let file = write_synced(&path, b"old");
    disk.fault(|faults| faults.sync_min = Duration::from_secs(60));
    file.write_all_at(b"new", 0).unwrap();
    let started = Instant::now();
    std::thread::scope(|scope| {
        let sync = scope.spawn(|| file.sync_data());
        while disk.files().values().all(|(_, unsynced)| *unsynced == 0) {}
        assert_eq!(fs::read(&path).unwrap(), b"new");
        disk.power_off();
        assert!(sync.join().unwrap().is_err());
    });
    assert!(started.elapsed() < Duration::from_secs(30));
    disk.fault(|faults| faults.sync_min = Duration::ZERO);
    disk.power_on(PowerLoss::Dropped);
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn torn_writes_are_deterministic_per_seed() {
    available().unwrap();
    let left = |seed| {
        let dir = tempfile::tempdir().unwrap();
        let disk = FaultDisk::mount(dir.path(), seed).unwrap();
        let file = write_synced(&dir.path().join("file"), &[1; 64 * SECTOR_BYTES]);
        File::open(dir.path()).unwrap().sync_all().unwrap();
        file.write_all_at(&[2; 64 * SECTOR_BYTES], 0).unwrap();
        drop(file);
        lose_power(&disk, PowerLoss::Torn);
        disk.read(Path::new("file")).unwrap()
    };
    assert_eq!(left(3), left(3));
    assert!((0..8).any(|seed| left(seed).windows(2).any(|pair| pair[0] != pair[1])), "some are torn inside");
}

#[test]
#[ignore = "needs root and /dev/fuse"]
fn panic_unmounts_disk() {
    available().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    let thread = std::thread::spawn(move || {
        let _disk = FaultDisk::mount(&path, 1).unwrap();
        panic!("on purpose");
    });
    assert!(thread.join().is_err());
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains(&*dir.path().to_string_lossy()), "{mounts}");
}
