//! Saves: snapshots of all replicas of this node, which a client requests with Redis's `SAVE` or `BGSAVE`.
//! With `--dbfilename`, a save also writes a *dump*, a file in Redis's RDB format. A single node also
//! writes its dump automatically, and then takes no snapshots.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_config::Config;
use quorate_config::saves::{SavePoints, ShutdownSave};
use quorate_primitives::durable::NewFile;
use quorate_primitives::key::NUMBERED_NAMESPACES;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, task};
use quorate_runtime::clock::wall_ms;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::Storage;
use crate::limits::SAVE_POLL;

/// Writes the dump of a save. Returns the names of the namespaces whose data the format cannot hold.
pub type DumpFuture = BoxFuture<'static, anyhow::Result<Vec<String>>>;

/// What a save writes.
pub enum SaveContent {
    /// The snapshots, and then the dump if there is one.
    Snapshots(Option<DumpFuture>),
    /// Only the dump.
    Dump(DumpFuture),
}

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
    /// The dump was written, but lacks these namespaces.
    #[error(
        "the dump was written without the namespaces {}, because it has only the databases below \
         {NUMBERED_NAMESPACES}; use `quorate backup` for all data, or create namespaces with --db",
        .0.join(", ")
    )]
    Incomplete(Vec<String>),
    /// The save was cancelled.
    #[error("the node stopped before its snapshots were complete")]
    Stopped,
}

/// The state of this node's saves.
#[derive(Debug, Clone, Copy)]
pub struct SaveStatus {
    /// The Unix time by which every data group last had a new snapshot, requested or automatic. If dumps are
    /// configured, only the saves that wrote one count. At first it is the time at which the node started.
    pub saved_ms: UnixTime,
    /// How long the current save has been running, if there is one.
    pub running_for: Option<Duration>,
    /// The duration of the last save, if there was one.
    pub last_took: Option<Duration>,
    /// Whether the last save failed, and the automatic snapshots have not made up for it.
    pub has_failed: bool,
    /// The number of saves that have begun since the node started.
    pub count: u64,
    /// About how many changes the snapshots do not cover. If dumps are configured, it is the number of
    /// changes since the last dump began, or since the node started.
    pub changes: u64,
    /// When this process last completed a dump, if it has.
    pub dumped_at: Option<Instant>,
    /// The number of pieces of dumps that have been written. It shows whether a long save makes progress.
    pub dump_progress: u64,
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
    dumped_at: Option<Instant>,
    dump_progress: u64,
    /// The result of [`Storage::applied_changes`] when the last complete dump began.
    dumped_changes: u64,
    library_changes: u64,
    points: SavePoints,
    at_shutdown: ShutdownSave,
    /// Whether the clients are gone, and the node is writing its last dump.
    is_final: bool,
}

impl Saves {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            saved_ms: wall_ms(),
            started_at: None,
            last_took: None,
            has_failed: false,
            count: 0,
            dumped_at: None,
            dump_progress: 0,
            dumped_changes: 0,
            library_changes: 0,
            points: config.save.clone(),
            at_shutdown: ShutdownSave::Default,
            is_final: false,
        }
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
    /// the save.
    ///
    /// # Errors
    /// [`SaveError::InProgress`] if a save is running.
    pub fn start_save(
        self: &Arc<Self>,
        content: SaveContent,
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
        task::spawn(async move { drop(done.send(storage.save(content).await)) });
        Ok(async { result.await.unwrap_or(Err(SaveError::Stopped)) })
    }

    /// Waits until no other save is running, and then saves. The other save is not enough, because it may not
    /// include the latest writes.
    ///
    /// # Errors
    /// Any [`SaveError`] but `InProgress`.
    pub async fn save_after_others(
        self: &Arc<Self>,
        content: impl Fn() -> SaveContent,
    ) -> Result<(), SaveError> {
        loop {
            if let Ok(save) = self.start_save(content()) {
                return save.await;
            }
            sleep(SAVE_POLL).await;
        }
    }

    async fn save(&self, content: SaveContent) -> Result<(), SaveError> {
        let (mut result, dump) = match content {
            SaveContent::Snapshots(dump) => (self.take_all_snapshots().await, dump),
            SaveContent::Dump(dump) => (Ok(()), Some(dump)),
        };
        if let Some(dump) = dump {
            result = self.write_dump(dump).await.and(result);
        }

        let mut saves = self.saves.lock();
        saves.last_took = saves.started_at.take().map(|started_at| started_at.elapsed());
        saves.has_failed = result.is_err();
        // An incomplete dump is new too, and a backup job waits for this time before it copies the file.
        if matches!(result, Ok(()) | Err(SaveError::Incomplete(_))) {
            saves.saved_ms = wall_ms();
        }
        result
    }

    async fn take_all_snapshots(&self) -> Result<(), SaveError> {
        let mut result = Ok(());
        for replica in self.replicas.all() {
            let taken = self.take_snapshot(&replica).await;
            result = result.and(
                taken.map_err(|error| SaveError::Snapshot { group: replica.id(), reason: error.to_string() }),
            );
        }
        result
    }

    async fn write_dump(&self, dump: DumpFuture) -> Result<(), SaveError> {
        let changes = self.applied_changes();
        let omitted = dump.await.map_err(|error| {
            let reason = error.to_string();
            tracing::error!(reason, "the dump was not written");
            SaveError::Dump(reason)
        })?;

        let mut saves = self.saves.lock();
        (saves.dumped_at, saves.dumped_changes) = (Some(Instant::now()), changes);
        drop(saves);

        if omitted.is_empty() {
            tracing::info!("wrote the dump");
            return Ok(());
        }
        let error = SaveError::Incomplete(omitted);
        tracing::error!("{error}");
        Err(error)
    }

    /// Returns the number of changes to keys and function libraries since the node started.
    fn applied_changes(&self) -> u64 {
        let of_keys: u64 = self.data_groups().map(|group| group.snapshots().applied_changes()).sum();
        of_keys + self.saves.lock().library_changes
    }

    /// Counts a change of the function libraries, which are in the dump but in no data group.
    pub(crate) fn count_library_change(&self) {
        self.saves.lock().library_changes += 1;
    }

    /// Reports that the running save has written another piece of its dump.
    pub fn count_dump_progress(&self) {
        self.saves.lock().dump_progress += 1;
    }

    /// Returns the state of this node's saves.
    pub fn save_status(&self) -> SaveStatus {
        let oldest_ms = self.oldest_snapshot_ms();
        let log_bytes = self.replicas.deps().log.stats().live_bytes;
        let changes = if self.own_config.dbfilename.is_some() {
            // The count falls if a group is removed, whose keys have then changed too.
            let applied = self.applied_changes();
            applied.abs_diff(self.saves.lock().dumped_changes)
        } else {
            self.data_groups().map(|group| group.snapshots().changes_since_snapshot()).sum()
        };

        let mut saves = self.saves.lock();
        saves.observe(oldest_ms);
        let Saves { saved_ms, started_at, last_took, has_failed, count, dumped_at, dump_progress, .. } =
            *saves;
        let running_for = started_at.map(|started_at| started_at.elapsed());
        SaveStatus {
            saved_ms,
            running_for,
            last_took,
            has_failed,
            count,
            changes,
            dumped_at,
            dump_progress,
            log_bytes,
        }
    }

    /// Returns the save points, which only a single node with a dump follows.
    pub fn save_points(&self) -> SavePoints {
        self.saves.lock().points.clone()
    }

    /// Replaces the save points until the node stops.
    pub fn set_save_points(&self, points: SavePoints) {
        self.saves.lock().points = points;
    }

    /// Chooses whether the shutdown that is about to begin writes the dump.
    pub fn set_shutdown_save(&self, choice: ShutdownSave) {
        self.saves.lock().at_shutdown = choice;
    }

    /// Returns whether a stopping node writes its dump. If so, it serves backups again, because the dump is
    /// made from one. Call this once the clients are gone.
    pub fn begin_final_dump(&self) -> bool {
        let mut saves = self.saves.lock();
        saves.is_final = match saves.at_shutdown {
            ShutdownSave::Default => !saves.points.is_empty(),
            ShutdownSave::Save => true,
            ShutdownSave::NoSave => false,
        };
        saves.is_final
    }

    /// Returns whether backups may continue. A stopping node ends them, so that they do not delay it.
    pub fn serves_backups(&self) -> bool {
        !self.is_draining() || self.saves.lock().is_final
    }

    /// Returns the Unix time of the oldest snapshot, or 0 if a group has taken none. It is also 0 if dumps
    /// are configured: automatic snapshots write no dump, so a backup job that waits for `LASTSAVE` would
    /// copy the previous one.
    fn oldest_snapshot_ms(&self) -> UnixTime {
        let times = self.data_groups().map(|group| self.snapshots.saved_ms(group.id()));
        times.min().filter(|_| self.own_config.dbfilename.is_none()).unwrap_or(UnixTime::ZERO)
    }

    /// Commits `finished`, which replaces the dump. The fingerprint of the new file is recorded first, so
    /// that after a crash the next start recognises the dump, whether it is the old or the new one. Blocks
    /// on the disk.
    ///
    /// # Errors
    /// If the file cannot be recorded or renamed.
    pub fn replace_dump(&self, finished: NewFile) -> anyhow::Result<()> {
        let old = dump_fingerprint(finished.destination()).ok();
        let new = dump_fingerprint(finished.temporary())?;
        let mut known = self.identity.lock().identity.known_dumps.clone();
        known.insert(new.clone());
        self.identity.lock().set_known_dumps(known.clone())?;
        finished.commit()?;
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
