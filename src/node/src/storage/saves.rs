//! Saves: snapshots of all replicas of this node, which a client requests with Redis's `SAVE` or `BGSAVE`.
//! With `--dbfilename`, a save also writes a *dump*, a file in Redis's RDB format.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, task};
use quorate_runtime::clock::wall_ms;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::Storage;

/// Writes the dump of a save.
pub type DumpFuture = BoxFuture<'static, anyhow::Result<()>>;

/// Why a save did not happen, or not completely.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SaveError {
    /// Another save is running. The message is Redis's, which clients match.
    #[error("Background save already in progress")]
    InProgress,
    /// A replica has no new snapshot. The others may have one.
    #[error("no snapshot of group {group} was taken: {reason}")]
    Snapshot {
        /// The first group that failed.
        group: GroupId,
        /// What went wrong.
        reason: String,
    },
    /// The dump was not written. The previous one is unchanged.
    #[error("the dump was not written: {0}")]
    Dump(String),
    /// The save was cancelled.
    #[error("the node stopped before its snapshots were complete")]
    Stopped,
}

/// The state of this node's saves.
#[derive(Debug, Clone, Copy)]
pub struct SaveStatus {
    /// The Unix time by which every data group last had a new snapshot, requested or automatic. If dumps are
    /// configured, only requested saves count. At first it is the time at which the node started.
    pub saved_ms: UnixTime,
    /// How long the current save has been running, if there is one.
    pub running_for: Option<Duration>,
    /// The duration of the last save, if there was one.
    pub last_took: Option<Duration>,
    /// Whether the last save failed, and the automatic snapshots have not made up for it.
    pub has_failed: bool,
    /// The number of saves that have begun since the node started.
    pub count: u64,
    /// About how many changes to keys the snapshots do not cover.
    pub changes: u64,
    /// The bytes of the log that are not purged yet.
    pub log_bytes: u64,
}

/// What the node remembers of its saves. `SaveStatus` describes the fields.
#[derive(Debug)]
pub(super) struct Saves {
    saved_ms: UnixTime,
    /// When the running save began, or `None` if none is running.
    started_at: Option<Instant>,
    last_took: Option<Duration>,
    has_failed: bool,
    count: u64,
}

impl Saves {
    pub(super) fn new() -> Self {
        Self { saved_ms: wall_ms(), started_at: None, last_took: None, has_failed: false, count: 0 }
    }

    /// Counts the automatic snapshots as a save at `oldest_ms`, the time of the oldest of them. Clients
    /// detect the end of a requested save by watching `saved_ms`, so it does not change while one is
    /// running.
    fn observe(&mut self, oldest_ms: UnixTime) {
        if self.started_at.is_none() && oldest_ms > self.saved_ms {
            self.saved_ms = oldest_ms;
            self.has_failed = false;
        }
    }
}

impl Storage {
    /// Starts a save in the background, and returns a future of its result. Dropping the future does not stop
    /// the save. `dump` runs after the snapshots.
    ///
    /// # Errors
    /// [`SaveError::InProgress`] if a save is running.
    pub fn start_save(
        self: &Arc<Self>,
        dump: Option<DumpFuture>,
    ) -> Result<impl Future<Output = Result<(), SaveError>> + use<>, SaveError> {
        let oldest_ms = self.oldest_snapshot_ms();
        let mut saves = self.saves.lock();
        if saves.started_at.is_some() {
            return Err(SaveError::InProgress);
        }
        saves.observe(oldest_ms);
        saves.started_at = Some(Instant::now());
        saves.count += 1;
        let (done, result) = oneshot::channel();
        let storage = self.clone();
        task::spawn(async move { drop(done.send(storage.save(dump).await)) });
        Ok(async { result.await.unwrap_or(Err(SaveError::Stopped)) })
    }

    async fn save(&self, dump: Option<DumpFuture>) -> Result<(), SaveError> {
        let mut result = Ok(());
        for replica in self.replicas.all() {
            let taken = self.take_snapshot(&replica).await;
            result = result.and(
                taken.map_err(|error| SaveError::Snapshot { group: replica.id(), reason: error.to_string() }),
            );
        }
        if let Some(dump) = dump
            && let Err(error) = dump.await
        {
            let reason = error.to_string();
            tracing::error!(reason, "the dump was not written");
            result = Err(SaveError::Dump(reason));
        }
        let mut saves = self.saves.lock();
        saves.last_took = saves.started_at.take().map(|started_at| started_at.elapsed());
        saves.has_failed = result.is_err();
        if result.is_ok() {
            saves.saved_ms = wall_ms();
        }
        result
    }

    /// Returns the state of this node's saves.
    pub fn save_status(&self) -> SaveStatus {
        let oldest_ms = self.oldest_snapshot_ms();
        let changes = self.data_groups().map(|group| group.snapshots().changes_since_snapshot()).sum();
        let log_bytes = self.replicas.deps().log.stats().live_bytes;
        let mut saves = self.saves.lock();
        saves.observe(oldest_ms);
        let Saves { saved_ms, started_at, last_took, has_failed, count } = *saves;
        let running_for = started_at.map(|started_at| started_at.elapsed());
        SaveStatus { saved_ms, running_for, last_took, has_failed, count, changes, log_bytes }
    }

    /// Returns the Unix time of the oldest snapshot, or 0 if a group has taken none. It is also 0 if dumps
    /// are configured: automatic snapshots write no dump, so a backup job that waits for `LASTSAVE` would
    /// copy the previous one.
    fn oldest_snapshot_ms(&self) -> UnixTime {
        let times = self.data_groups().map(|group| self.snapshots.saved_ms(group.id()));
        times.min().filter(|_| self.own_config.dbfilename.is_none()).unwrap_or(UnixTime::ZERO)
    }

    /// Renames the synced file `finished` to `dump`. The fingerprint of the new file is recorded first, so
    /// that after a crash the next start recognises the dump, whether it is the old or the new one. Blocks
    /// on the disk.
    ///
    /// # Errors
    /// If the file cannot be recorded or renamed.
    pub fn replace_dump(&self, finished: &Path, dump: &Path) -> anyhow::Result<()> {
        let old = dump_fingerprint(dump).ok();
        let new = dump_fingerprint(finished)?;
        let mut known = self.identity.lock().identity.known_dumps.clone();
        known.insert(new.clone());
        self.identity.lock().set_known_dumps(known.clone())?;
        fs::rename(finished, dump)?;
        File::open(dump.parent().unwrap_or(dump))?.sync_all()?;
        // Forget the old dump. If an operator puts it back and expects it to be loaded, the next start must
        // see an unknown file, so that it can report that the file is not loaded.
        known.retain(|fingerprint| *fingerprint == new || Some(fingerprint) != old.as_ref());
        self.identity.lock().set_known_dumps(known)
    }
}

/// Returns a fingerprint of a Redis data file: its length and its last 8 bytes, which in a dump are the
/// checksum.
///
/// # Errors
/// If the file cannot be read.
pub fn dump_fingerprint(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut end = [0; 8];
    let start = len.saturating_sub(end.len() as u64);
    file.read_exact_at(&mut end[..(len - start) as usize], start)?;
    Ok(format!("{len}-{:016x}", u64::from_le_bytes(end)))
}
