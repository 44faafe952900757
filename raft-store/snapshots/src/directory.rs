//! The snapshot store's directory, which has one subdirectory for each sled database.
//!
//! A subdirectory is named `volume-NUMBER.GENERATION`. The generation increases when a database has to be
//! opened again although a failed sled instance, which cannot be closed, still has its file locks.
//!
//! ```text
//! snapshots/LOCK             locked while the store is open
//! snapshots/RESERVE          deleted when the disk is too full even to open a database
//! snapshots/volume-3.1       a database
//! snapshots/volume-3.2       hard links to its files, after it was abandoned with its locks
//! snapshots/volume-4.1.tmp   an unfinished database, which becomes valid when renamed
//! snapshots/volume-2.corrupt a corrupt database, kept for inspection
//! ```
//!
//! The hard links are safe because an abandoned database writes to no existing file. Its metadata compaction
//! thread may still run once, but that only creates and removes names in the old directory, which does not
//! affect the links.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use quorate_primitives::durable;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::Result;
use crate::database::{DatabaseHandle, SPAWN_LOCK, Sled};
use crate::disk::DatabaseBackend;
use crate::error::SnapshotError;

const PREFIX: &str = "volume-";
const UNFINISHED: &str = ".tmp";
const CORRUPT: &str = ".corrupt";
/// The files of a sled database. The cookie contains its settings: a two-byte version, other fields, and a
/// four-byte checksum.
const COOKIE: &str = "durability_cookie";
const COOKIE_BYTES: usize = 64;
const COOKIE_VERSION: u16 = 1;
/// sled XORs the cookie's CRC32 with this value.
const CRC_MASK: u32 = 0xAF;
/// sled's subdirectory for its metadata log and the snapshots of that log.
const METADATA: &str = "metadata";
/// sled's subdirectory for the files that contain the data.
const SLABS: &str = "slabs";

const RESERVE: &str = "RESERVE";
/// The size of the reserve file: what opening a database with tens of thousands of leaves writes.
const RESERVE_BYTES: usize = 4 << 20;
/// The number of attempts to take the lock before it counts as taken by another process. A child that other
/// code started may hold it briefly.
const LOCK_TRIES_MAX: u32 = 10_000;
/// The number of attempts to link all files of a directory that is changing concurrently.
const LINK_TRIES_MAX: u32 = 100;

/// A locked directory that stores databases.
pub(crate) struct SnapshotDir {
    root: PathBuf,
    /// The generation suffix of each database's directory, incremented each time the database is hard-linked.
    links: Mutex<BTreeMap<u64, u32>>,
    /// The corrupt databases that earlier processes have kept. They are deleted when another one is set
    /// aside.
    corrupt_before: Mutex<Vec<PathBuf>>,
    _lock: File,
}

impl SnapshotDir {
    /// Locks the directory `root`, creating it if necessary, and removes anything that a crash left
    /// unfinished.
    pub(crate) fn lock(root: &Path) -> Result<Self> {
        let context = |error| SnapshotError::failed(format!("preparing {}", root.display()), error);
        durable::create_dir(root, 0o777).map_err(context)?;
        let lock = File::create(root.join("LOCK")).map_err(context)?;
        if !try_lock(&lock).map_err(context)? {
            return Err(SnapshotError::InUse(root.to_owned()));
        }
        // A database may have been renamed just before a crash. Sync first, so that a later power loss cannot
        // restore the old name for a directory that is partly deleted below.
        durable::sync(root).map_err(context)?;
        let links = Mutex::new(scan_databases(root).map_err(context)?);
        let corrupt = entries(root).map_err(context)?.into_iter().filter(|(_, name)| name.ends_with(CORRUPT));
        let corrupt_before = Mutex::new(corrupt.map(|(path, _)| path).collect());
        Ok(Self { root: root.to_owned(), links, corrupt_before, _lock: lock })
    }

    fn path(&self, number: u64) -> PathBuf {
        let links = self.links.lock().get(&number).copied().unwrap_or(1);
        self.root.join(format!("{PREFIX}{number}.{links}"))
    }

    fn try_open(&self, number: u64) -> io::Result<Sled> {
        let path = self.path(number);
        if !path.exists() {
            let unfinished = self.unfinished(number)?;
            Box::new(Sled::open(&unfinished)?).close()?;
            self.finish(&unfinished, &path)?;
        } else if !try_lock(&File::open(&path)?)? {
            // The database is still locked. This process has the store's lock, so the holder must be a handle
            // that it left open after a failure. Hard-link the files into a new directory and open that.
            let unfinished = self.unfinished(number)?;
            link(&path, &unfinished)?;
            let links = self.links.lock().get(&number).copied().unwrap_or(1) + 1;
            self.finish(&unfinished, &self.root.join(format!("{PREFIX}{number}.{links}")))?;
            self.links.lock().insert(number, links);
            fs::remove_dir_all(path)?;
        }
        let path = self.path(number);
        check_version(&path.join(COOKIE))?;
        ensure_metadata_log(&path.join(METADATA))?;
        Sled::open(&path)
    }

    /// Returns the temporary path used to create or remove a database, after deleting anything already there.
    fn unfinished(&self, number: u64) -> io::Result<PathBuf> {
        let path = self.root.join(format!("{PREFIX}{number}{UNFINISHED}"));
        remove_if_exists(&path)?;
        Ok(path)
    }

    /// Syncs a newly built database directory and durably renames it to its final path.
    fn finish(&self, from: &Path, to: &Path) -> io::Result<()> {
        for part in [COOKIE, SLABS, METADATA, ""] {
            durable::sync(&from.join(part))?;
        }
        durable::rename(from, to)
    }

    /// Creates the reserve file if it is missing, such as after it was deleted to free space.
    fn ensure_reserve(&self) -> io::Result<()> {
        let path = self.root.join(RESERVE);
        if path.exists() {
            return Ok(());
        }
        let written = fs::write(&path, vec![0; RESERVE_BYTES]).and_then(|()| durable::sync(&path));
        // An incomplete file would be mistaken for the whole reserve.
        written.or_else(|error| fs::remove_file(&path).and(Err(error)))
    }
}

impl DatabaseBackend for SnapshotDir {
    fn databases(&self) -> Result<Vec<u64>> {
        Ok(self.links.lock().keys().copied().collect())
    }

    fn open(&self, number: u64) -> Result<Box<dyn DatabaseHandle>> {
        let opened = match self.try_open(number) {
            Err(error)
                if crate::error::is_full(&error) && fs::remove_file(self.root.join(RESERVE)).is_ok() =>
            {
                self.try_open(number)
            }
            opened => opened,
        };
        let context = || format!("opening {}", self.path(number).display());
        let opened = opened.map_err(|error| SnapshotError::failed(context(), error))?;
        self.links.lock().entry(number).or_insert(1);
        // A missing reserve file is harmless until the next startup on a full disk, which fails.
        if let Err(error) = self.ensure_reserve() {
            tracing::debug!(%error, "cannot create the snapshot reserve file; the next startup needs free disk space");
        }
        Ok(Box::new(opened))
    }

    fn empty(&self, number: u64) -> io::Result<()> {
        let path = self.path(number);
        if !path.exists() {
            return Ok(());
        }
        // The database is renamed first, and durably, because it must never be found with only some of its
        // files.
        let unfinished = self.unfinished(number)?;
        durable::rename(&path, &unfinished)?;

        // `File::create` truncates the files, which frees their space although a handle may still have them
        // open.
        entries(&unfinished.join(SLABS))?.into_iter().try_for_each(|(path, _)| File::create(path).map(drop))
    }

    fn remove(&self, number: u64) -> io::Result<()> {
        self.unfinished(number)?;
        self.links.lock().remove(&number);
        Ok(())
    }

    fn quarantine(&self, number: u64) -> Result<String> {
        let destination = self.root.join(format!("{PREFIX}{number}{CORRUPT}"));
        let move_there = || {
            for path in std::mem::take(&mut *self.corrupt_before.lock()) {
                fs::remove_dir_all(path)?;
            }
            durable::rename(&self.path(number), &destination)
        };
        move_there()
            .map_err(|error| SnapshotError::failed(format!("creating {}", destination.display()), error))?;
        self.links.lock().remove(&number);
        Ok(destination.display().to_string())
    }

    fn free(&self) -> Option<u64> {
        statvfs(&self.root).ok().map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn probe_space(&self, bytes: u64) -> io::Result<()> {
        let path = self.root.join("TRIAL");
        let file = File::create(&path)?;
        // Unlink first, so that the space is freed even after a crash.
        fs::remove_file(path)?;
        match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP) => Ok(()),
            tried => Ok(tried?),
        }
    }

    fn bytes(&self) -> io::Result<u64> {
        bytes_in(&self.root)
    }

    fn name(&self) -> String {
        self.root.display().to_string()
    }
}

fn try_lock(file: &File) -> io::Result<bool> {
    let _no_child = SPAWN_LOCK.lock();
    for _ in 0..LOCK_TRIES_MAX {
        match file.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) => std::thread::yield_now(),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(false)
}

fn entries(dir: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let named = |entry: fs::DirEntry| (entry.path(), entry.file_name().to_string_lossy().into_owned());
    fs::read_dir(dir)?.map(|entry| Ok(named(entry?))).collect()
}

/// Returns the existing databases with their latest generation, and removes all their other directories.
fn scan_databases(root: &Path) -> io::Result<BTreeMap<u64, u32>> {
    let mut databases: BTreeMap<u64, u32> = BTreeMap::new();
    let numbers = |name: &str| -> Option<(u64, u32)> {
        let (number, links) = name.strip_prefix(PREFIX)?.split_once('.')?;
        Some((number.parse().ok()?, links.parse().ok()?))
    };
    let all = entries(root)?;
    for (number, links) in all.iter().filter_map(|(_, name)| numbers(name)) {
        let highest = databases.entry(number).or_default();
        *highest = links.max(*highest);
    }
    for (path, name) in all.iter().filter(|(_, name)| name.starts_with(PREFIX) && !name.ends_with(CORRUPT)) {
        if numbers(name).is_none_or(|(number, links)| databases.get(&number) != Some(&links)) {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(databases)
}

fn bytes_in(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // Files may vanish during the scan: sled creates and removes them in the background.
        bytes += match entry.metadata() {
            Ok(data) if data.is_dir() => bytes_in(&entry.path())?,
            Ok(data) => data.blocks() * 512,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
    }
    Ok(bytes)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn link(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::hard_link(from.join(COOKIE), to.join(COOKIE))?;
    link_all(&from.join(SLABS), &to.join(SLABS))?;
    link_all(&from.join(METADATA), &to.join(METADATA))
}

/// Hard-links a consistent set of the files of one directory into another.
fn link_all(from: &Path, to: &Path) -> io::Result<()> {
    let names = || -> io::Result<Vec<String>> {
        let mut names: Vec<_> = entries(from)?.into_iter().map(|(_, name)| name).collect();
        names.retain(|name| !name.ends_with(UNFINISHED));
        names.sort_unstable();
        Ok(names)
    };
    for _ in 0..LINK_TRIES_MAX {
        remove_if_exists(to)?;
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
    Err(io::Error::other(format!(
        "cannot link the files of {}: the directory keeps changing",
        from.display()
    )))
}

/// Fails if the cookie is intact and has an unknown format version. That is not treated as corruption,
/// because a newer version can read it. A damaged cookie is left for sled to report.
fn check_version(cookie: &Path) -> io::Result<()> {
    let cookie = fs::read(cookie)?;
    let Some((body, crc)) = cookie.split_at_checked(COOKIE_BYTES - 4) else { return Ok(()) };
    let is_valid = crc == (crc32fast::hash(body) ^ CRC_MASK).to_le_bytes();
    match u16::from_le_bytes([body[0], body[1]]) {
        version if is_valid && version != COOKIE_VERSION => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("the snapshot database has the unknown format version {version}"),
        )),
        _ => Ok(()),
    }
}

/// Durably creates a log file after the newest snapshot in sled's metadata directory, if there is none.
///
/// On open, sled merges its metadata snapshot and logs into a new snapshot named after the last log, and then
/// removes the replaced files. Without a log, the old and new names are equal, so sled removes the new
/// snapshot, and the next power loss would lose everything. A power loss can cause this state, because the
/// log created on open has its name synced only by the first write.
fn ensure_metadata_log(metadata: &Path) -> io::Result<()> {
    let names = entries(metadata)?;
    let newest = |prefix| {
        let number = |name: &str| u64::from_str_radix(name.strip_prefix(prefix)?, 16).ok();
        names.iter().filter_map(|(_, name)| number(name)).max()
    };
    match (newest("snapshot_"), newest("log_")) {
        (Some(snapshot), log) if log <= Some(snapshot) => {
            let log = metadata.join(format!("log_{:016x}", snapshot + 1));
            File::create(&log)?;
            durable::sync(&log)?;
            durable::sync_name(&log)
        }
        _ => Ok(()),
    }
}
