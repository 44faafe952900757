//! The public side of the log: a handle, a bounded queue, and the thread that drives the writer.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::Poll;
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{SemaphorePermit, oneshot};

use crate::background::Background;
use crate::disk::{Disk, FsDisk};
use crate::driver::{Driven, LogShared};
use crate::error::WalError;
use crate::read::{FoundSegment, load_all};
use crate::frame::segment_of;
use crate::state::{Callback, Done, LogChange, LogOperation, Memory, closed};
use crate::options::WalOptions;
use crate::record::{EntryId, LogEntry};
use crate::recover::{Recovered, recover};
use crate::stats::{GroupStats, WalStats};
use quorate_base::{GroupId, blocking};

/// The log of a node. Clones share it, and dropping the last one closes it.
#[derive(Clone)]
pub struct SharedLog {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<LogShared>,
    has_thread: bool,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// Wakes the log's thread when it is dropped, so also if its caller is cancelled.
struct WakeWriter<'a>(&'a LogShared);

impl Drop for WakeWriter<'_> {
    fn drop(&mut self) {
        self.0.work.notify_one();
    }
}

/// Goes to the end of the scheduler's queue. tokio's `yield_now` would wait for a poll of the sockets too.
async fn let_ready_tasks_run() {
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
    /// Fails if another process has the log open, if a file cannot be read, or if the log is damaged in a way
    /// that a crash cannot explain; see [`WalError`].
    pub fn open(dir: &Path, options: WalOptions) -> Result<Self, WalError> {
        Self::open_with(dir, options, &|_, _| ())
    }

    /// Returns whether `dir` already holds a log. A caller that expects an existing log must not open the
    /// directory if there is none: a new log would have forgotten its votes.
    pub fn is_in(dir: &Path) -> io::Result<bool> {
        match std::fs::read_dir(dir) {
            Ok(mut files) => Ok(files.any(|file| {
                file.is_ok_and(|file| {
                    file.file_name().to_str().is_some_and(|name| segment_of(name).is_some())
                })
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Opens the log like [`Self::open`]. Calls `progress` every few MiB with the bytes read so far and the
    /// bytes in all.
    pub fn open_with(dir: &Path, options: WalOptions, progress: &dyn Fn(u64, u64)) -> Result<Self, WalError> {
        Self::start(Arc::new(FsDisk::lock(dir)?), options, progress)
    }

    /// Opens the log like [`Self::open`], but on any [`Disk`]. No other log may use that disk.
    pub fn open_on(disk: Arc<dyn Disk>, options: WalOptions) -> Result<Self, WalError> {
        Self::start(disk, options, &|_, _| ())
    }

    fn start(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Self, WalError> {
        let options = options.bounded();
        let recovered = recover(&*disk, &options, progress)?;
        Self::run(disk, options, recovered).map_err(WalError::io("starting the log"))
    }

    /// Starts the two threads of a log that was read back.
    fn run(disk: Arc<dyn Disk>, options: WalOptions, recovered: Recovered) -> io::Result<Self> {
        let (shared, writer) = LogShared::begin(disk, options, recovered, |shared, pool, next| {
            let (waker, supply) = (shared.clone(), shared.supply.clone());
            let wake = Box::new(move || waker.wake());
            Ok(Box::new(Background::start(supply, pool, next, options.segment_bytes, wake)?))
        })?;
        let driven = Driven(shared.clone());
        let thread = std::thread::Builder::new().name("wal".into()).spawn(move || driven.run(writer))?;
        Ok(Self::of(shared, Some(thread)))
    }

    /// Returns a handle to the log of `shared`. Closing the log joins `thread`.
    pub(crate) fn of(shared: Arc<LogShared>, thread: Option<JoinHandle<()>>) -> Self {
        Self { inner: Arc::new(Inner { shared, has_thread: thread.is_some(), thread: Mutex::new(thread) }) }
    }

    /// Returns all groups that the log knows, even if it has only a purge or a vote of them.
    pub fn groups(&self) -> Vec<GroupId> {
        let memory = self.memory();
        let mut groups: Vec<GroupId> = memory.view.groups.keys().copied().collect();
        groups.extend(memory.index.groups().keys().filter(|group| !memory.view.groups.contains_key(group)));
        groups.sort_unstable();
        groups
    }

    /// Appends entries. They can be read when this returns. `done` is called once they are durable, or once
    /// the log has failed. Waits while the queue is full.
    ///
    /// If this returns an error, nothing was appended and `done` is not called. That happens if the entries
    /// leave a gap, if they take more than [`crate::APPEND_BYTES_MAX`] bytes, or if the log has failed or is
    /// closed.
    pub async fn append(&self, group: GroupId, entries: Vec<LogEntry>, done: Done) -> io::Result<()> {
        self.submit(LogChange::Append { group, entries, deferred: false }, Some(done)).await
    }

    /// Appends entries like [`Self::append`], but may call `done` as soon as they would survive the end of the process.
    /// Their sync begins within [`WalOptions::sync_within`].
    pub async fn append_deferred(
        &self,
        group: GroupId,
        entries: Vec<LogEntry>,
        done: Done,
    ) -> io::Result<()> {
        self.submit(LogChange::Append { group, entries, deferred: true }, Some(done)).await
    }

    /// Returns whether deferred appends of a group may be missing, because the machine lost power or a sync failed. This
    /// holds over restarts, until [`Self::recovered`]. Meanwhile the group's syncs are not deferred.
    pub fn may_have_forgotten(&self, group: GroupId) -> bool {
        let memory = self.memory();
        memory.index.deferring().get(group).is_some_and(|boot| boot != memory.boot)
    }

    /// Notes that nobody relies any more on what a group may have forgotten. This is durable on return.
    pub async fn recovered(&self, group: GroupId) -> io::Result<()> {
        self.submit_and_wait(LogChange::Recovered { group }).await
    }

    /// Notes that a group has committed `id` and all entries before it. The group's next append writes this
    /// to disk, so it costs no write of its own. After a crash the log may therefore know an earlier
    /// committed entry, or none.
    pub fn commit(&self, group: GroupId, id: EntryId) {
        if let Some(view) = self.memory().view.groups.get_mut(&group) {
            view.committed = Some(id);
        }
    }

    /// Returns the last entry of a group that is known on disk to be committed, if the log holds that entry.
    pub fn committed(&self, group: GroupId) -> io::Result<Option<EntryId>> {
        let memory = self.memory();
        memory.check()?;
        Ok(memory.index.groups().get(&group).and_then(|state| state.committed()))
    }

    /// Saves a group's vote. The vote is durable when this returns.
    pub async fn save_vote(&self, group: GroupId, vote: Bytes) -> io::Result<()> {
        self.submit_and_wait(LogChange::Vote { group, vote }).await
    }

    /// Removes a group's entries from index `from` on. This is durable on return, because the caller may then
    /// make something else durable elsewhere: a snapshot that replaces the entries must never exist together
    /// with them.
    pub async fn truncate(&self, group: GroupId, from: u64) -> io::Result<()> {
        self.submit_and_wait(LogChange::Truncate { group, from }).await
    }

    /// Removes a group's entries up to `upto`, which may lie after its last entry. The purge becomes durable
    /// before anything that is appended later. After a crash older entries may be back.
    pub async fn purge(&self, group: GroupId, upto: EntryId) -> io::Result<()> {
        self.submit(LogChange::Purge { group, upto }, None).await
    }

    /// Removes all entries of a group and the record of its last purge, so that its log may begin at any
    /// index. The group keeps its vote. This is durable on return.
    pub async fn clear(&self, group: GroupId) -> io::Result<()> {
        self.submit_and_wait(LogChange::Clear { group }).await
    }

    async fn submit_and_wait(&self, change: LogChange) -> io::Result<()> {
        let (saved, wait) = oneshot::channel();
        let done: Done = Box::new(move |result| {
            // The caller may be gone. The change is valid nevertheless.
            let _ = saved.send(result);
        });
        self.submit(change, Some(done)).await?;
        wait.await.map_err(|_| closed())?
    }

    async fn submit(&self, change: LogChange, done: Option<Done>) -> io::Result<()> {
        let shared = &self.inner.shared;
        // Votes, truncations, purges and clears are not charged. Their callers wait for the result, or rarely
        // ask for one. A queue full of entries must not keep them out, least of all on a full disk.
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
        let (done, enqueued_ns) = (Callback::new(done), (shared.options.clock)());
        let is_first = {
            let mut memory = shared.memory.lock();
            memory.enqueue(LogOperation { change, done, charged, number: 0, enqueued_ns })?;
            memory.queue.len() == 1
        };
        // The permits are returned once the operation is complete.
        permit.into_iter().for_each(SemaphorePermit::forget);
        if is_first && self.inner.has_thread {
            // Other groups that are ready to append do so first. They then share the wake-up and the sync.
            let _wake = WakeWriter(shared);
            let_ready_tasks_run().await;
        }
        Ok(())
    }

    /// Returns the entries of `start..end` that the log has, in order. They take up to `bytes_max` bytes in
    /// all, but at least one is returned if there is any. Entries that are no longer in memory are read from
    /// disk and verified.
    pub fn read(&self, group: GroupId, start: u64, end: u64, bytes_max: u64) -> io::Result<Vec<LogEntry>> {
        load_all(self.memory().find(group, start, end, bytes_max)?)
    }

    /// Reads entries like [`Self::read`], for async callers. Entries on disk are read on a thread that may
    /// block, which needs tokio's runtime.
    pub async fn fetch(
        &self,
        group: GroupId,
        start: u64,
        end: u64,
        bytes_max: u64,
    ) -> io::Result<Vec<LogEntry>> {
        let found = self.memory().find(group, start, end, bytes_max)?;
        if !found.iter().any(FoundSegment::is_stored) {
            return found.into_iter().map(FoundSegment::load).collect();
        }
        blocking::run(|| load_all(found)).await.map_err(io::Error::other)?
    }

    /// Returns a group's last purged entry, and its last entry. The second is the purged one if there is no
    /// other.
    pub fn bounds(&self, group: GroupId) -> io::Result<(Option<EntryId>, Option<EntryId>)> {
        let memory = self.memory();
        memory.check()?;
        Ok(memory.bounds(group))
    }

    /// Returns a group's last durable vote.
    pub fn vote(&self, group: GroupId) -> io::Result<Option<Bytes>> {
        let memory = self.memory();
        memory.check()?;
        Ok(memory.index.groups().get(&group).and_then(|state| state.vote.clone()))
    }

    /// Returns the space a group has taken in the log since its last purge.
    pub fn group_stats(&self, group: GroupId) -> GroupStats {
        self.memory().view.groups.get(&group).map(|view| view.stats()).unwrap_or_default()
    }

    /// Returns the statistics of the whole log.
    pub fn stats(&self) -> WalStats {
        let memory = self.memory();
        let segments = memory.files.len() as u64;
        WalStats {
            segments,
            disk_bytes: segments * self.inner.shared.options.segment_bytes,
            live_bytes: memory.index.live().total(),
            segments_prepared: self.inner.shared.supply.prepared(),
            cached_bytes: memory.view.cached_bytes(),
            index_bytes: memory.index.bytes(),
            ..memory.stats
        }
    }

    /// Returns an error if the log has failed and accepts no more writes. The log never recovers from that;
    /// it has to be opened again.
    pub fn health(&self) -> Result<(), WalError> {
        self.memory().failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_wal()))
    }

    /// Returns why the log cannot grow and how many bytes the disk lacks, or `None` if the log can grow.
    /// While the log is full, callers should write less if they can. Prepared space still accepts writes;
    /// once it is used up, writes wait. The log recovers by itself when there is room. This costs one atomic
    /// load while there is room.
    pub fn full(&self) -> Option<String> {
        self.inner.shared.supply.full()
    }

    /// Writes everything that waits, and stops the log. Later operations fail. Operations that still wait for
    /// room fail too, and this returns [`WalError::Full`].
    pub fn close(&self) -> Result<(), WalError> {
        self.inner.close();
        self.health()?;
        self.memory().unwritten.clone().map_or(Ok(()), |why| Err(WalError::Full(why)))
    }

    fn memory(&self) -> parking_lot::MutexGuard<'_, Memory> {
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
        let Some(thread) = self.thread.lock().take() else { return };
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
