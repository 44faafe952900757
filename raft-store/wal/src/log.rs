//! The WAL's public API: a shared handle with a bounded queue in front of the writer thread.

use std::future::poll_fn;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;
use std::thread::JoinHandle;
use std::{fmt, io};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_primitives::{GroupId, blocking};
use tokio::sync::oneshot;

use crate::disk::{Disk, FsDisk};
use crate::error::WalError;
use crate::frame::parse_segment_name;
use crate::operation::{Callback, LogChange, LogOperation, OnDurable};
use crate::options::{SpaceLimits, WalOptions};
use crate::read::{EntryLocation, load_all};
use crate::record::{EntryId, LogEntry};
use crate::recover::{Recovered, recover};
use crate::segment_thread::SegmentThread;
use crate::state::{WalState, closed};
use crate::stats::{GroupLogStats, WalHistograms, WalStats};
use crate::writer_thread::{Driver, LogShared};

/// A node's write-ahead log. Clones share the log, and dropping the last one closes it.
#[derive(Clone)]
pub struct SharedLog {
    inner: Arc<Inner>,
}

/// Where a group's log begins and ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogBounds {
    /// The last purged entry.
    pub purged: Option<EntryId>,
    /// The last entry. If the log is empty, this is the last purged entry.
    pub last: Option<EntryId>,
}

struct Inner {
    shared: Arc<LogShared>,
    /// Whether the log was opened with a writer thread. Tests and simulations drive it manually instead.
    has_thread: bool,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// Wakes the writer thread on drop, so the wake-up happens even if the caller is cancelled.
struct WakeWriter<'a>(&'a LogShared);

impl Drop for WakeWriter<'_> {
    fn drop(&mut self) {
        self.0.work.notify_one();
    }
}

/// Yields to the back of the scheduler's run queue. tokio's `yield_now` would also wait for an I/O poll.
async fn yield_to_ready_tasks() {
    let mut has_waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl SharedLog {
    /// Opens the log in `dir`, or creates a new one there.
    ///
    /// # Errors
    ///
    /// - [`WalError::Locked`] if another process has the log open.
    /// - [`WalError::Io`] if a file cannot be read or written.
    /// - [`WalError::UnknownVersion`] if a segment has another format.
    /// - [`WalError::Corrupt`], [`WalError::MissingSegment`], [`WalError::MissingEndRecord`] or
    ///   [`WalError::Hole`] if the log is damaged in a way that a crash cannot explain.
    pub fn open(dir: &Path, options: WalOptions) -> Result<Self, WalError> {
        Self::open_with(dir, options, &|_, _| ())
    }

    /// Returns whether `dir` contains a log. A caller that expects an existing log must check this before
    /// opening: a newly created log would have lost its votes.
    ///
    /// # Errors
    ///
    /// If `dir` exists but cannot be read.
    pub fn exists(dir: &Path) -> io::Result<bool> {
        match std::fs::read_dir(dir) {
            Ok(mut files) => Ok(files.any(|file| {
                file.is_ok_and(|file| {
                    file.file_name().to_str().is_some_and(|name| parse_segment_name(name).is_some())
                })
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Opens the log like [`Self::open`]. Calls `progress` every few MiB with the bytes read so far and the
    /// total.
    ///
    /// # Errors
    ///
    /// As for [`Self::open`].
    pub fn open_with(dir: &Path, options: WalOptions, progress: &dyn Fn(u64, u64)) -> Result<Self, WalError> {
        Self::start(Arc::new(FsDisk::lock(dir)?), options, progress)
    }

    /// Opens the log like [`Self::open`], but on any [`Disk`]. No other log may use that disk.
    ///
    /// # Errors
    ///
    /// As for [`Self::open`], except that no lock is taken.
    pub fn open_on(disk: Arc<dyn Disk>, options: WalOptions) -> Result<Self, WalError> {
        Self::start(disk, options, &|_, _| ())
    }

    fn start(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Self, WalError> {
        let options = options.clamped();
        let recovered = recover(&*disk, &options, progress)?;
        Self::run(disk, options, recovered).map_err(WalError::io("starting the log"))
    }

    /// Starts the two threads of a recovered log: the writer, and the segment thread, which preallocates
    /// segments and removes old ones.
    fn run(disk: Arc<dyn Disk>, options: WalOptions, recovered: Recovered) -> io::Result<Self> {
        let (shared, writer) = LogShared::begin(disk, options, recovered, |shared, pool, next| {
            let waker = shared.clone();
            let supply = shared.supply.clone();
            let wake = Box::new(move || waker.wake());
            Ok(Box::new(SegmentThread::start(supply, pool, next, options.segment_bytes, wake)?))
        })?;
        let driver = Driver(shared.clone());
        let thread = std::thread::Builder::new().name("wal".into()).spawn(move || driver.run(writer))?;
        Ok(Self::from_shared(shared, Some(thread)))
    }

    /// Returns a handle to the log of `shared`. Closing the log joins `thread`.
    pub(crate) fn from_shared(shared: Arc<LogShared>, thread: Option<JoinHandle<()>>) -> Self {
        Self { inner: Arc::new(Inner { shared, has_thread: thread.is_some(), thread: Mutex::new(thread) }) }
    }

    /// Returns all groups in the log, including those with only a purge record or a vote.
    pub fn groups(&self) -> Vec<GroupId> {
        let memory = self.memory();
        // The view has the entries that callers can read, even if they are still queued. The index
        // describes what has been written. A group may be in only one of the two.
        let mut groups: Vec<GroupId> = memory.view.groups.keys().copied().collect();
        groups.extend(memory.index.groups().keys().filter(|group| !memory.view.groups.contains_key(group)));
        groups.sort_unstable();
        groups
    }

    /// Appends entries. They can be read when this returns. `done` is called once they are durable, or once
    /// the log has failed. Waits while the queue is full.
    ///
    /// # Errors
    ///
    /// If the entries leave a gap, if they take more than [`crate::APPEND_BYTES_MAX`] bytes, or if the log
    /// has failed or is closed. Then nothing was appended and `done` is not called.
    pub async fn append(&self, group: GroupId, entries: Vec<LogEntry>, done: OnDurable) -> io::Result<()> {
        self.submit(LogChange::Append { group, entries, deferred: false }, Some(done)).await
    }

    /// Appends entries like [`Self::append`], but may call `done` before the sync, once the entries would
    /// survive a process crash. The sync starts within [`WalOptions::sync_within`].
    ///
    /// # Errors
    ///
    /// As for [`Self::append`].
    pub async fn append_deferred(
        &self,
        group: GroupId,
        entries: Vec<LogEntry>,
        done: OnDurable,
    ) -> io::Result<()> {
        self.submit(LogChange::Append { group, entries, deferred: true }, Some(done)).await
    }

    /// Returns whether a group may have lost deferred appends to a power loss or a failed sync. The flag
    /// persists across restarts until [`Self::mark_recovered`] clears it. While it is set, the group's syncs
    /// are not deferred.
    pub fn may_have_lost_entries(&self, group: GroupId) -> bool {
        let memory = self.memory();
        memory.index.deferring().get(group).is_some_and(|boot| boot != memory.boot)
    }

    /// Records that nothing depends any longer on the entries that a group may have lost. This is durable on
    /// return.
    ///
    /// # Errors
    ///
    /// If the log has failed or is closed. If that happens after the record was queued, it may or may not be
    /// durable.
    pub async fn mark_recovered(&self, group: GroupId) -> io::Result<()> {
        self.submit_and_wait(LogChange::Recovered { group }).await
    }

    /// Records that a group has committed up to `id`. The record is piggybacked on the group's next append,
    /// or on the empty batch that an idle log writes. So after a crash the log may report an earlier
    /// committed entry, or none.
    pub fn commit(&self, group: GroupId, id: EntryId) {
        if let Some(view) = self.memory().view.groups.get_mut(&group) {
            view.committed = Some(id);
        }
    }

    /// Returns a group's last durably recorded committed entry, if the log contains that entry.
    ///
    /// # Errors
    ///
    /// If the log has failed; see [`Self::health`].
    pub fn committed(&self, group: GroupId) -> io::Result<Option<EntryId>> {
        let memory = self.memory();
        memory.check()?;
        Ok(memory.index.groups().get(&group).and_then(|state| state.committed()))
    }

    /// Saves a group's vote. The vote is durable when this returns.
    ///
    /// # Errors
    ///
    /// If the log has failed or is closed. If that happens after the vote was queued, it may or may not be
    /// durable.
    pub async fn save_vote(&self, group: GroupId, vote: Bytes) -> io::Result<()> {
        self.submit_and_wait(LogChange::Vote { group, vote }).await
    }

    /// Removes a group's entries from index `from` on. This is durable on return, because the caller may next
    /// persist a snapshot that replaces them, and the two must never coexist on disk.
    ///
    /// # Errors
    ///
    /// If the log has failed or is closed. If that happens after the truncation was queued, it may or may not
    /// be durable.
    pub async fn truncate(&self, group: GroupId, from: u64) -> io::Result<()> {
        self.submit_and_wait(LogChange::Truncate { group, from }).await
    }

    /// Removes a group's entries up to `upto`, which may lie after its last entry. The purge becomes durable
    /// before anything that is appended later. After a crash older entries may be back.
    ///
    /// # Errors
    ///
    /// If the log has failed or is closed. Then nothing was purged.
    pub async fn purge(&self, group: GroupId, upto: EntryId) -> io::Result<()> {
        self.submit(LogChange::Purge { group, upto }, None).await
    }

    /// Removes all entries of a group and the record of its last purge, so that its log may begin at any
    /// index. The group keeps its vote. This is durable on return.
    ///
    /// # Errors
    ///
    /// If the log has failed or is closed. If that happens after the removal was queued, it may or may not be
    /// durable.
    pub async fn clear(&self, group: GroupId) -> io::Result<()> {
        self.submit_and_wait(LogChange::Clear { group }).await
    }

    async fn submit_and_wait(&self, change: LogChange) -> io::Result<()> {
        let (saved, wait) = oneshot::channel();
        let done: OnDurable = Box::new(move |result| {
            // The caller may have stopped waiting for the result. The log change takes effect anyway.
            let _ = saved.send(result);
        });
        self.submit(change, Some(done)).await?;
        wait.await.map_err(|_| closed())?
    }

    async fn submit(&self, change: LogChange, done: Option<OnDurable>) -> io::Result<()> {
        let shared = &self.inner.shared;
        // Only appends use queue capacity. The other operations need no limit, because they are rare or
        // their callers wait for them. A queue full of entries must not block them, especially on a full
        // disk.
        let charged = match &change {
            LogChange::Append { .. } => change.cost().min(shared.options.queue_bytes),
            LogChange::Vote { .. }
            | LogChange::Truncate { .. }
            | LogChange::Purge { .. }
            | LogChange::Clear { .. }
            | LogChange::Recovered { .. } => 0,
        };
        let permits = u32::try_from(charged).unwrap_or(u32::MAX);
        let permit = match permits {
            0 => None,
            _ => Some(shared.space.acquire_many(permits).await.map_err(|_| closed())?),
        };

        let done = Callback::new(done);
        let enqueued_ns = (shared.options.clock)();
        let is_first = {
            let mut memory = shared.memory.lock();
            memory.enqueue(LogOperation { change, done, charged, number: 0, enqueued_ns })?;
            memory.queue.len() == 1
        };

        // Forget the queue permits so that they stay taken. Completing the operation adds them back.
        if let Some(permit) = permit {
            permit.forget();
        }

        // Only the first operation in an empty queue wakes the writer, which then finds the later ones too.
        if is_first && self.inner.has_thread {
            // Group commit: let other ready groups enqueue their appends first, so that they share the
            // wake-up and the sync.
            let _wake = WakeWriter(shared);
            yield_to_ready_tasks().await;
        }

        Ok(())
    }

    /// Returns the available entries of `start..end` in order, up to `bytes_max` bytes in total, but at least
    /// one if there is any. Entries that are not cached are read from disk and verified.
    ///
    /// # Errors
    ///
    /// If the log has failed, or an entry cannot be read from disk or is corrupt.
    pub fn read(&self, group: GroupId, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<LogEntry>> {
        load_all(self.memory().find(group, start, end, bytes_max)?)
    }

    /// Reads entries like [`Self::read`], for async callers. Entries on disk are read on a thread that may
    /// block, which needs tokio's runtime.
    ///
    /// # Errors
    ///
    /// As for [`Self::read`], and if the blocking task does not complete.
    pub async fn fetch(
        &self,
        group: GroupId,
        start: u64,
        end: u64,
        bytes_max: u64,
    ) -> io::Result<Vec<LogEntry>> {
        let locations = self.memory().find(group, start, end, bytes_max)?;
        if !locations.iter().any(EntryLocation::is_stored) {
            return locations.into_iter().map(EntryLocation::load).collect();
        }
        blocking::run(|| load_all(locations)).await.map_err(io::Error::other)?
    }

    /// Returns the ids of the available entries of `start..end` in order, without reading the disk.
    ///
    /// # Errors
    ///
    /// If the log has failed; see [`Self::health`].
    pub fn ids(&self, group: GroupId, start: u64, end: u64) -> io::Result<Vec<EntryId>> {
        self.memory().ids(group, start, end)
    }

    /// Returns where a group's log begins and ends.
    ///
    /// # Errors
    ///
    /// If the log has failed; see [`Self::health`].
    pub fn bounds(&self, group: GroupId) -> io::Result<LogBounds> {
        let memory = self.memory();
        memory.check()?;
        let (purged, last) = memory.bounds(group);
        Ok(LogBounds { purged, last })
    }

    /// Returns a group's last durable vote.
    ///
    /// # Errors
    ///
    /// If the log has failed; see [`Self::health`].
    pub fn vote(&self, group: GroupId) -> io::Result<Option<Bytes>> {
        let memory = self.memory();
        memory.check()?;
        Ok(memory.index.groups().get(&group).and_then(|state| state.vote.clone()))
    }

    /// Returns the space a group has taken in the log since its last purge.
    pub fn group_stats(&self, group: GroupId) -> GroupLogStats {
        self.memory().view.groups.get(&group).map(|view| view.stats()).unwrap_or_default()
    }

    /// Changes [`WalOptions::cache_bytes`]. The cache shrinks after the next write.
    pub fn set_cache_bytes(&self, bytes: u64) {
        self.memory().cache_bytes = Some(bytes);
    }

    /// Sets the disk space that the log may use. Call it whenever the data or the free space may have
    /// changed.
    pub fn limit_space(&self, limits: SpaceLimits) {
        self.inner.shared.supply.limit_space(limits);
    }

    /// Frees the disk space of purged entries in the background, including that of the active segment and
    /// of the spare files that are kept for reuse. The remaining (live) entries move to new segments, which
    /// start small again. Does nothing if a quarter or more of the log is live.
    pub fn shrink(&self) {
        self.memory().shrink_requested = true;
        self.inner.shared.work.notify_one();
    }

    /// Returns whether the log needs a purge, because its next segment would exceed its [`SpaceLimits`].
    pub fn is_at_space_limit(&self) -> bool {
        self.inner.shared.supply.is_at_limit()
    }

    /// Returns the statistics of the whole log.
    pub fn stats(&self) -> WalStats {
        let memory = self.memory();
        WalStats {
            segments: memory.files.len() as u64,
            disk_bytes: memory.disk_bytes(),
            live_bytes: memory.index.live().total(),
            segments_prepared: self.inner.shared.supply.prepared(),
            cached_bytes: memory.view.cached_bytes(),
            index_bytes: memory.index.bytes(),
            ..memory.stats
        }
    }

    /// Returns the histograms of the whole log.
    pub fn histograms(&self) -> WalHistograms {
        self.memory().histograms.clone()
    }

    /// Checks that the log has not failed.
    ///
    /// # Errors
    ///
    /// [`WalError::Failed`] after a failed write or sync. The log never recovers from that; it has to be
    /// opened again.
    pub fn health(&self) -> Result<(), WalError> {
        self.memory().failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_wal()))
    }

    /// Returns why the log cannot grow and how much disk space is missing, or `None` if it can grow. While
    /// the log is full, callers should write less. Writes use the remaining preallocated space and then wait,
    /// resuming automatically when space is freed. Costs one atomic load when the disk is not full.
    pub fn full(&self) -> Option<String> {
        self.inner.shared.supply.full()
    }

    /// Writes all queued operations and stops the log. Later operations fail.
    ///
    /// # Errors
    ///
    /// [`WalError::Failed`] if the log has failed. [`WalError::Full`] if operations were still waiting for
    /// disk space; those operations fail too.
    pub fn close(&self) -> Result<(), WalError> {
        self.inner.close();
        self.health()?;
        self.memory().unwritten.clone().map_or(Ok(()), |reason| Err(WalError::Full(reason)))
    }

    /// Returns a function that reports whether any handle to this log is left. Closing the log releases its
    /// lock, but its segments stay open for reading until the last handle is dropped.
    pub fn handle_check(&self) -> Box<dyn Fn() -> bool + Send + Sync> {
        let inner = Arc::downgrade(&self.inner);
        Box::new(move || inner.strong_count() > 0)
    }

    fn memory(&self) -> parking_lot::MutexGuard<'_, WalState> {
        self.inner.shared.memory.lock()
    }
}

impl fmt::Debug for SharedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedLog").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

impl Inner {
    fn close(&self) {
        self.shared.memory.lock().closing = true;
        self.shared.work.notify_one();

        // The lock is kept during the join, so that a concurrent call also waits until the queue is written.
        let mut writer = self.thread.lock();
        let Some(thread) = writer.take() else { return };

        // A callback may drop the last handle on the very thread that this would join.
        if thread.thread().id() != std::thread::current().id() {
            // `join` fails only if the thread panicked, and the panic hook has reported that.
            let _ = thread.join();
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}
