//! The sled wrapper: an ordered map of byte strings that is durable after a flush. No other code uses sled.
//!
//! It relies on this behaviour, taken from the source of sled 1.0.0-alpha.124: a flush is one frame of sled's
//! metadata log. The frame is written after the leaves it references are synced, and sled never overwrites a
//! leaf that the last durable frame references. A failed flush therefore leaves the state of the previous
//! flush.
//!
//! It works around these problems:
//! - sled keeps every leaf it has written in memory until the database is reopened (`max_unflushed_epoch` is
//!   never cleared, so the leaf is never evicted). After its first error it fails every call.
//!   `SnapshotDatabase` handles both by reopening.
//! - sled's background flusher aborts the process when the disk fails. It is disabled; this code flushes and
//!   receives the error.
//! - A failed flush is never marked complete, so the next one hangs forever. Dropping a `Db` flushes, as do
//!   dropping an iterator and opening a database. After a failure the `Db` is therefore leaked with `forget`,
//!   which keeps its file locks (the database is then reopened from hard links). Iterators are used only when
//!   there are no unflushed writes. sled's leaf relocation is disabled, so their flush writes nothing and
//!   cannot fail.
//! - A `Db` is not `Sync`, but can be cloned. Clones flush when dropped, so they are all dropped at once.
//!   Each clone has its own cache, so there are few.
//! - Opening a database creates 80 files, so idle databases are closed, and only opened to read or write
//!   their snapshot. It also runs the machine-wide `sync` command twice, unless the process has cleared its
//!   `PATH`.
//! - The next flush would write the large values of the last leaf again, because further keys join them.
//!   Empty values are appended before a flush, so that the last leaf has only those.
//! - Corruption can make sled panic. Panics are caught and converted to errors.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::{io, mem};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorate_primitives::blocking::cores;
use quorate_primitives::limits::{SNAPSHOT_CACHE_BYTES, SNAPSHOT_READERS_MAX};

/// The number of values in one leaf, sled's unit of reading and writing. It is small because the values are
/// large.
const LEAF_FANOUT: usize = 4;
/// A fast zstd level: chunks are already compressed, and sled's compression cannot be disabled.
const ZSTD_LEVEL: i32 = -7;
/// The slot utilisation that sled maintains in each file by relocating leaves. 0 disables relocation.
const FILL_RATIO: f32 = 0.0;
/// The number of attempts to open a database whose files are locked.
const LOCK_TRIES_MAX: u32 = 100;
/// The size from which a value is worth moving out of the last leaf, in bytes.
const LARGE_VALUE_BYTES: usize = 32 << 10;
/// Separates the key of a large value from the number of a *filler*: one of the empty values that are
/// appended before a flush.
const FILLER_MARK: [u8; 4] = [0; 4];

type Db = sled::Db<LEAF_FANOUT>;

/// Keys with their values, in order of the keys.
pub(crate) type Pairs = Vec<(Bytes, Bytes)>;

/// An open, ordered map of byte strings. After an error its results are not valid any more. The caller then
/// abandons it ([`DatabaseHandle::abandon`]) and opens it again.
pub(crate) trait DatabaseHandle: Send + Sync {
    /// Returns the value of `key`. Several threads may call this at once.
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// Returns all pairs whose keys begin with `prefix`. Must not be called while writes wait to be flushed.
    fn pairs(&self, prefix: &[u8]) -> io::Result<Pairs>;
    /// Sets the value of `key`. It is durable after the next flush.
    fn insert(&mut self, key: &[u8], value: &[u8]) -> io::Result<()>;
    /// Makes all earlier writes durable: either all of them or none.
    fn flush(&mut self) -> io::Result<()>;
    /// Flushes and closes the database. If this fails, the database is abandoned.
    fn close(self: Box<Self>) -> io::Result<()>;
    /// Abandons the database without another write. If it is `dirty` (has unflushed writes), its memory and
    /// file locks are leaked.
    fn abandon(self: Box<Self>, dirty: bool);
}

/// An open sled database, with one clone for each thread that may use it at once.
pub(crate) struct Sled {
    /// The clones that no thread uses. `Sled` has no clones at all only once it is closed.
    idle: Mutex<Vec<Db>>,
    returned: Condvar,
    /// The key of the last large value, if that is not flushed yet.
    last_large_key: Option<Vec<u8>>,
}

impl Sled {
    /// Opens the database in the directory `path`, creating it if necessary. Fails with `WouldBlock` if it is
    /// already open. The lock is retried, because a child process started by other code may briefly hold a
    /// lock that was just released. Every attempt runs the `sync` command.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut config = sled::Config::new()
            .path(path)
            .flush_every_ms(None)
            .cache_capacity_bytes(SNAPSHOT_CACHE_BYTES)
            .zstd_compression_level(ZSTD_LEVEL);
        config.target_heap_file_fill_ratio = FILL_RATIO;
        let _no_other_child = SPAWN_LOCK.lock();
        for _ in 0..LOCK_TRIES_MAX {
            match catch_panic(|| config.open()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::yield_now(),
                result => {
                    return Ok(Self::of(vec![result?; cores().min(SNAPSHOT_READERS_MAX)]));
                }
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn of(clones: Vec<Db>) -> Self {
        Self { idle: Mutex::new(clones), returned: Condvar::new(), last_large_key: None }
    }

    /// Runs `operation` with an idle clone, waiting for one if necessary.
    fn with<T>(&self, operation: impl FnOnce(&Db) -> io::Result<T>) -> io::Result<T> {
        let mut idle = self.idle.lock();
        let db = loop {
            match idle.pop() {
                Some(db) => break db,
                None => self.returned.wait(&mut idle),
            }
        };
        drop(idle);
        let result = catch_panic(|| operation(&db));
        self.idle.lock().push(db);
        self.returned.notify_one();
        result
    }
}

/// Returns the key of an empty value that sorts directly after `key`. Callers must not use such keys.
fn filler_key(key: &[u8], number: u8) -> Vec<u8> {
    [key, &FILLER_MARK, &[number]].concat()
}

fn is_filler(key: &[u8], value: &[u8]) -> bool {
    value.is_empty() && key.split_last().is_some_and(|(_, rest)| rest.ends_with(&FILLER_MARK))
}

/// Converts a panic into an error. The caller must abandon the database that panicked.
fn catch_panic<T>(operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(operation)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("the database panicked: {text}")))
    })
}

impl DatabaseHandle for Sled {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.with(|db| Ok(db.get(key)?.map(Bytes::from_owner)))
    }

    /// The range has no upper bound, because with one sled would scan on to the last leaf.
    fn pairs(&self, prefix: &[u8]) -> io::Result<Pairs> {
        self.with(|db| {
            let mut pairs = Pairs::new();
            for pair in db.range(prefix..) {
                let (key, value) = pair?;
                if !key.starts_with(prefix) {
                    break;
                }
                if !is_filler(&key, &value) {
                    pairs.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)));
                }
            }
            Ok(pairs)
        })
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if value.len() >= LARGE_VALUE_BYTES {
            self.last_large_key = Some(key.to_vec());
        }
        self.with(|db| db.insert(key, value).map(drop))
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(key) = self.last_large_key.take() {
            for number in 1..LEAF_FANOUT as u8 {
                self.with(|db| db.insert(filler_key(&key, number), []).map(drop))?;
            }
        }
        self.with(|db| db.flush().map(drop))
    }

    fn close(mut self: Box<Self>) -> io::Result<()> {
        match self.flush() {
            Ok(()) => {
                let clones = mem::take(self.idle.get_mut());
                catch_panic(move || {
                    drop(clones);
                    Ok(())
                })
            }
            Err(error) => {
                self.abandon(true);
                Err(error)
            }
        }
    }

    /// Dropping sled's handles flushes. Without pending writes that flush is a no-op, even after an error.
    fn abandon(mut self: Box<Self>, dirty: bool) {
        let clones = mem::take(self.idle.get_mut());
        if dirty {
            mem::forget(clones);
            return;
        }
        let dropped = catch_panic(move || {
            drop(clones);
            Ok(())
        });
        if let Err(error) = dropped {
            tracing::warn!(%error, "the snapshot database was not closed cleanly");
        }
    }
}

impl Drop for Sled {
    /// Flushes and closes a database that was not closed explicitly. An error is only logged, because
    /// unflushed writes are allowed to be lost.
    fn drop(&mut self) {
        let clones = mem::take(self.idle.get_mut());
        if !clones.is_empty()
            && let Err(error) = Box::new(Self::of(clones)).close()
        {
            tracing::warn!(%error, "the snapshot database was not closed cleanly");
        }
    }
}

/// Locked while a child process is spawned and while a file lock is acquired. Until a forked child calls
/// exec, it holds all file locks of this process, even those just released.
pub(crate) static SPAWN_LOCK: Mutex<()> = Mutex::new(());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_open_is_rejected() {
        let dir = quorate_test_dir::tempdir().unwrap();
        let _first = Sled::open(dir.path()).unwrap();
        let second = Sled::open(dir.path()).map(drop);
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn concurrent_readers_see_written_values() {
        let dir = quorate_test_dir::tempdir().unwrap();
        let value = |n: u8| vec![n; 100_000];
        let mut database = Sled::open(dir.path()).unwrap();
        for n in 0..100 {
            database.insert(&[n], &value(n)).unwrap();
        }
        let check = |database: &Sled| {
            let all = || {
                for n in 0..=100 {
                    assert_eq!(database.get(&[n]).unwrap(), (n < 100).then(|| value(n).into()));
                }
            };
            std::thread::scope(|scope| {
                for _ in 0..8 {
                    scope.spawn(all);
                }
            });
        };
        check(&database);
        Box::new(database).close().unwrap();
        check(&Sled::open(dir.path()).unwrap());
    }

    #[test]
    fn databases_can_be_reopened_concurrently() {
        let open_often = || {
            let dir = quorate_test_dir::tempdir().unwrap();
            for _ in 0..20 {
                drop(Sled::open(dir.path()).unwrap());
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(open_often);
            }
        });
    }

    #[test]
    fn a_panic_becomes_an_error_that_quotes_it() {
        let error = catch_panic::<()>(|| panic!("leaf {}", 7)).unwrap_err();
        assert_eq!(error.to_string(), "the database panicked: leaf 7");
    }
}
