//! The folder of the store, and the databases in it.
//!
//! ```text
//! snapshots/LOCK             locked while the store is open
//! snapshots/RESERVE          removed when a full disk leaves no room even to open a database
//! snapshots/volume-3.1       a database
//! snapshots/volume-3.2       links to its files: the first was given up, and its locks cannot be released
//! snapshots/volume-4.1.tmp   an unfinished database; it becomes valid when it is renamed
//! snapshots/volume-2.damaged a database that the last start with damage could not open, kept for inspection
//! ```
//!
//! The links are safe, because a database that was given up writes to no file any more. There is one
//! exception: its thread that condenses the log may still run once. It creates and removes names in the old
//! folder, which does not affect the links.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::Result;
use crate::database::{Database, Sled};
use crate::disk::StorePlace;
use crate::error::SnapshotError;

/// Locked while a child process is started, and while a file lock is taken. Until a child executes its
/// program, it holds every lock of this process, even those just released.
pub(crate) static CHILDREN: Mutex<()> = Mutex::new(());

const PREFIX: &str = "volume-";
const UNFINISHED: &str = ".tmp";
const DAMAGED: &str = ".damaged";
/// The parts of a database. The cookie contains its settings: two bytes for the version, then other fields,
/// and a checksum in the last four bytes.
const COOKIE: &str = "durability_cookie";
const COOKIE_BYTES: usize = 64;
const COOKIE_VERSION: u16 = 1;
const CRC_MASK: u32 = 0xAF;
const METADATA: &str = "metadata";
const SLABS: &str = "slabs";

const RESERVE: &str = "RESERVE";
/// The size of the reserve in bytes. Opening a database with some tens of thousands of leaves writes this
/// much.
const RESERVE_BYTES: usize = 4 << 20;
/// The number of attempts to take the lock before it counts as taken by another process. A child that other
/// code started may hold it briefly.
const LOCK_TRIES_MAX: u32 = 10_000;
/// The number of attempts to link all files of a folder while files are created or removed in it.
const LINK_TRIES_MAX: u32 = 100;

/// A locked folder that stores volumes.
pub(crate) struct Folder {
    root: PathBuf,
    /// The last number in the name of each volume's folder. It grows each time the volume is linked.
    links: Mutex<BTreeMap<u64, u32>>,
    /// The volumes that earlier starts set aside. They are removed when this start sets one aside.
    damaged_before: Mutex<Vec<PathBuf>>,
    _lock: File,
}

impl Folder {
    /// Locks the folder `root`, and creates it if necessary. Removes what a crash left unfinished.
    pub(crate) fn lock(root: &Path) -> Result<Self> {
        let during = |error| SnapshotError::failed(format!("preparing {}", root.display()), error);
        fs::create_dir_all(root).map_err(during)?;
        let lock = File::create(root.join("LOCK")).map_err(during)?;
        if !try_lock(&lock).map_err(during)? {
            return Err(SnapshotError::InUse(root.to_owned()));
        }
        // A volume may have been renamed just before a crash. If the old name came back after a power loss, it must
        // not stand for what is left after the removals below.
        sync(root).map_err(during)?;
        let links = Mutex::new(find(root).map_err(during)?);
        let damaged = entries(root).map_err(during)?.into_iter().filter(|(_, name)| name.ends_with(DAMAGED));
        let damaged_before = Mutex::new(damaged.map(|(path, _)| path).collect());
        Ok(Self { root: root.to_owned(), links, damaged_before, _lock: lock })
    }

    fn path(&self, volume: u64) -> PathBuf {
        let links = self.links.lock().get(&volume).copied().unwrap_or(1);
        self.root.join(format!("{PREFIX}{volume}.{links}"))
    }

    fn try_open(&self, volume: u64) -> io::Result<Sled> {
        let path = self.path(volume);
        if !path.exists() {
            let unfinished = self.unfinished(volume)?;
            Box::new(Sled::open(&unfinished)?).close()?;
            self.finish(&unfinished, &path)?;
        } else if !try_lock(&File::open(&path)?)? {
            // No other process can hold the lock of the folder. So a database of this process was given up.
            let unfinished = self.unfinished(volume)?;
            link(&path, &unfinished)?;
            let links = self.links.lock().get(&volume).copied().unwrap_or(1) + 1;
            self.finish(&unfinished, &self.root.join(format!("{PREFIX}{volume}.{links}")))?;
            self.links.lock().insert(volume, links);
            fs::remove_dir_all(path)?;
        }
        let path = self.path(volume);
        check_version(&path.join(COOKIE))?;
        keep_a_log(&path.join(METADATA))?;
        Sled::open(&path)
    }

    /// Returns the path at which a volume is created, or removed. What is there is not valid, and is removed
    /// first.
    fn unfinished(&self, volume: u64) -> io::Result<PathBuf> {
        let path = self.root.join(format!("{PREFIX}{volume}{UNFINISHED}"));
        remove_if_there(&path)?;
        Ok(path)
    }

    /// Makes a finished database valid, durably.
    fn finish(&self, from: &Path, to: &Path) -> io::Result<()> {
        for part in [COOKIE, SLABS, METADATA, ""] {
            File::open(from.join(part))?.sync_all()?;
        }
        fs::rename(from, to)?;
        sync(&self.root)
    }

    /// Creates the reserve if there is none. After it was used, this works again as soon as there is room.
    fn keep_reserve(&self) -> io::Result<()> {
        let path = self.root.join(RESERVE);
        if path.exists() {
            return Ok(());
        }
        let write = || {
            let mut file = File::create(&path)?;
            file.write_all(&vec![0; RESERVE_BYTES])?;
            file.sync_all()
        };
        // An incomplete file would be mistaken for the whole reserve.
        write().or_else(|error| fs::remove_file(&path).and(Err(error)))
    }
}

impl StorePlace for Folder {
    fn volumes(&self) -> Result<Vec<u64>> {
        Ok(self.links.lock().keys().copied().collect())
    }

    fn open(&self, volume: u64) -> Result<Box<dyn Database>> {
        let opened = match self.try_open(volume) {
            Err(error)
                if crate::database::is_full(&error) && fs::remove_file(self.root.join(RESERVE)).is_ok() =>
            {
                self.try_open(volume)
            }
            opened => opened,
        };
        let during = || format!("opening {}", self.path(volume).display());
        let opened = opened.map_err(|error| SnapshotError::failed(during(), error))?;
        self.links.lock().entry(volume).or_insert(1);
        // Without the reserve the next start on a full disk fails. Nothing fails before that.
        if let Err(error) = self.keep_reserve() {
            tracing::debug!(%error, "no room is kept for the next start");
        }
        Ok(Box::new(opened))
    }

    fn empty(&self, volume: u64) -> io::Result<()> {
        let path = self.path(volume);
        if !path.exists() {
            return Ok(());
        }
        // The volume is renamed first, and durably, because it must never be found with only some of its files.
        let unfinished = self.unfinished(volume)?;
        fs::rename(path, &unfinished)?;
        sync(&self.root)?;
        entries(&unfinished.join(SLABS))?.into_iter().try_for_each(|(path, _)| File::create(path).map(drop))
    }

    fn remove(&self, volume: u64) -> io::Result<()> {
        self.unfinished(volume)?;
        self.links.lock().remove(&volume);
        Ok(())
    }

    fn set_aside(&self, volume: u64) -> Result<String> {
        let kept = self.root.join(format!("{PREFIX}{volume}{DAMAGED}"));
        let move_there = || {
            for path in std::mem::take(&mut *self.damaged_before.lock()) {
                fs::remove_dir_all(path)?;
            }
            fs::rename(self.path(volume), &kept)?;
            sync(&self.root)
        };
        move_there().map_err(|error| SnapshotError::failed(format!("making {}", kept.display()), error))?;
        self.links.lock().remove(&volume);
        Ok(kept.display().to_string())
    }

    fn free(&self) -> Option<u64> {
        statvfs(&self.root).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn try_room(&self, bytes: u64) -> io::Result<()> {
        let path = self.root.join("TRIAL");
        let file = File::create(&path)?;
        // The name is removed first, so that the room becomes free even after a crash.
        fs::remove_file(path)?;
        match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP) => Ok(()),
            tried => Ok(tried?),
        }
    }

    fn bytes(&self, volume: Option<u64>) -> io::Result<u64> {
        bytes_in(&volume.map_or_else(|| self.root.clone(), |volume| self.path(volume)))
    }

    fn name(&self) -> String {
        self.root.display().to_string()
    }
}

/// Makes the names in a folder durable.
fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

fn try_lock(file: &File) -> io::Result<bool> {
    let _no_child = CHILDREN.lock();
    for _ in 0..LOCK_TRIES_MAX {
        match file.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) => std::thread::yield_now(),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(false)
}

/// Returns the paths and names in a folder.
fn entries(folder: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let named = |entry: fs::DirEntry| (entry.path(), entry.file_name().to_string_lossy().into_owned());
    fs::read_dir(folder)?.map(|entry| Ok(named(entry?))).collect()
}

/// Returns the existing volumes, each with the highest number of its links. Removes all their other folders.
fn find(root: &Path) -> io::Result<BTreeMap<u64, u32>> {
    let mut found: BTreeMap<u64, u32> = BTreeMap::new();
    let numbers = |name: &str| -> Option<(u64, u32)> {
        let (volume, links) = name.strip_prefix(PREFIX)?.split_once('.')?;
        Some((volume.parse().ok()?, links.parse().ok()?))
    };
    let all = entries(root)?;
    for (volume, links) in all.iter().filter_map(|(_, name)| numbers(name)) {
        let highest = found.entry(volume).or_default();
        *highest = links.max(*highest);
    }
    for (path, name) in all.iter().filter(|(_, name)| name.starts_with(PREFIX) && !name.ends_with(DAMAGED)) {
        if numbers(name).is_none_or(|(volume, links)| found.get(&volume) != Some(&links)) {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(found)
}

/// Returns the bytes that all files under `path` take on the disk.
fn bytes_in(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // A database creates and removes files in its own thread.
        bytes += match entry.metadata() {
            Ok(data) if data.is_dir() => bytes_in(&entry.path())?,
            Ok(data) => data.blocks() * 512,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
    }
    Ok(bytes)
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Creates a database in `to` from links to the files of the database in `from`.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::hard_link(from.join(COOKIE), to.join(COOKIE))?;
    link_all(&from.join(SLABS), &to.join(SLABS))?;
    link_all(&from.join(METADATA), &to.join(METADATA))
}

/// Links all files of one folder into another, as they are at one moment.
fn link_all(from: &Path, to: &Path) -> io::Result<()> {
    let names = || -> io::Result<Vec<String>> {
        let mut names: Vec<_> = entries(from)?.into_iter().map(|(_, name)| name).collect();
        names.retain(|name| !name.ends_with(UNFINISHED));
        names.sort_unstable();
        Ok(names)
    };
    for _ in 0..LINK_TRIES_MAX {
        remove_if_there(to)?;
        fs::create_dir(to)?;
        let found = names()?;
        let linked = found.iter().try_for_each(|name| fs::hard_link(from.join(name), to.join(name)));
        match linked {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => result?,
        }
        if names()? == found {
            return Ok(());
        }
    }
    Err(io::Error::other(format!("the files of {} do not come to rest", from.display())))
}

/// Refuses a database in a format that this program does not know. That is not damage: a later program can
/// read it.
fn check_version(cookie: &Path) -> io::Result<()> {
    let cookie = fs::read(cookie)?;
    let Some((body, crc)) = cookie.split_at_checked(COOKIE_BYTES - 4) else { return Ok(()) };
    let is_whole = crc == (crc32fast::hash(body) ^ CRC_MASK).to_le_bytes();
    match u16::from_le_bytes([body[0], body[1]]) {
        version if is_whole && version != COOKIE_VERSION => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("it has the unknown format version {version}"),
        )),
        _ => Ok(()),
    }
}

/// Creates a log after the newest snapshot in a database's own metadata, durably, if there is none.
///
/// When sled opens a database, it condenses the snapshot and the logs into a new snapshot, named after the
/// last log. Then it removes the files that this replaces. Without a log the old and the new name are the
/// same, so sled removes the new snapshot. The next power loss would then lose everything. A power loss can
/// cause this state: opening a database creates a log, whose name is synced only by the first write.
fn keep_a_log(metadata: &Path) -> io::Result<()> {
    let names = entries(metadata)?;
    let newest = |prefix| {
        let number = |name: &str| u64::from_str_radix(name.strip_prefix(prefix)?, 16).ok();
        names.iter().filter_map(|(_, name)| number(name)).max()
    };
    match (newest("snapshot_"), newest("log_")) {
        (Some(snapshot), log) if log <= Some(snapshot) => {
            File::create(metadata.join(format!("log_{:016x}", snapshot + 1)))?.sync_all()?;
            File::open(metadata)?.sync_all()
        }
        _ => Ok(()),
    }
}
