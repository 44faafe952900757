//! The in-memory state of the write-ahead log (WAL), behind one lock. It consists of the entries that callers
//! can read, the index of the records on disk, and the queue of operations for the writer.
//!
//! A change becomes visible and is enqueued in one step, so the queue order is the order that callers
//! observed. Nothing here performs I/O.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use quorate_primitives::GroupId;

use crate::deferred_sync::Boot;
use crate::disk::DiskFile;
use crate::disk_full::StalledQueue;
use crate::entry_positions::Entries;
use crate::error::LogFailure;
use crate::index::Index;
use crate::operation::{Callback, LogChange, LogOperation};
use crate::options::APPEND_BYTES_MAX;
use crate::read::EntryLocation;
use crate::read_view::{CacheLimits, Cached, View};
use crate::record::{Effect, EntryId, LogPosition};
use crate::segment::Retired;
use crate::stats::{BatchStats, WalHistograms, WalStats};

pub(crate) fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

/// The log's in-memory state.
#[derive(Default)]
pub(crate) struct WalState {
    /// The entries that callers can read, including those that are not written yet.
    pub(crate) view: View,
    /// The cache size that was set at run time, if any. It overrides `WalOptions::cache_bytes`.
    pub(crate) cache_bytes: Option<u64>,
    /// What the batches that have been written contain, and where.
    pub(crate) index: Index,
    /// Identifies the current boot of the machine, for the markers of deferred syncs (see `may_defer`).
    pub(crate) boot: Boot,
    /// The open segments, oldest first.
    pub(crate) files: BTreeMap<u64, Arc<dyn DiskFile>>,
    /// The size of each open segment, in bytes.
    file_sizes: BTreeMap<u64, u64>,
    /// Whether the writer should begin to shrink the log, by copying the entries that are still needed to
    /// new, small segments.
    pub(crate) shrink_requested: bool,
    pub(crate) queue: VecDeque<LogOperation>,
    pub(crate) stats: WalStats,
    pub(crate) histograms: WalHistograms,
    /// The log's first failure. It is never reset.
    pub(crate) failure: Option<LogFailure>,
    /// Whether the log is closing. It accepts no new operations, but still writes those that wait.
    pub(crate) closing: bool,
    /// The sequence number of the last operation that was enqueued. The next field, `durable`, is the number
    /// up to which all operations are durable.
    pub(crate) enqueued: u64,
    durable: u64,
    /// The operations that are waiting for disk space. All of them precede those in the queue.
    pub(crate) waiting: StalledQueue,
    /// Whether the writer should check again for free space.
    pub(crate) retry: bool,
    /// The reason why some operations were still unwritten when the log closed, if any were.
    pub(crate) unwritten: Option<String>,
}

impl WalState {
    pub(crate) fn new(index: Index, files: BTreeMap<u64, Arc<dyn DiskFile>>, boot: Boot) -> io::Result<Self> {
        let mut state = Self { view: View::new(&index), index, boot, ..Self::default() };
        for (segment, file) in files {
            state.add_segment(segment, file)?;
        }
        Ok(state)
    }

    pub(crate) fn add_segment(&mut self, segment: u64, file: Arc<dyn DiskFile>) -> io::Result<()> {
        self.file_sizes.insert(segment, file.size()?);
        self.files.insert(segment, file);
        Ok(())
    }

    /// Returns the size of the open segments, in bytes.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.file_sizes.values().sum()
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_io()))
    }

    /// Makes a change visible and queues it for the writer. If this returns an error, nothing has changed,
    /// and the callback is not called.
    pub(crate) fn enqueue(&mut self, mut operation: LogOperation) -> io::Result<()> {
        match self.admit(&operation.change, operation.enqueued_ns) {
            Ok(()) => {
                self.enqueued += 1;
                operation.number = self.enqueued;
                self.queue.push_back(operation);
                Ok(())
            }
            Err(error) => {
                operation.done.disarm();
                Err(error)
            }
        }
    }

    fn admit(&mut self, change: &LogChange, now_ns: u64) -> io::Result<()> {
        self.check()?;
        if self.closing {
            return Err(closed());
        }
        if change.cost() > APPEND_BYTES_MAX {
            let what = format!("group {}: append exceeds the limit of 1 GiB", change.group());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        let stored = self.index.groups().get(&change.group()).map(|state| &state.entries);
        match change {
            LogChange::Append { group, entries, .. } => {
                self.view.append(*group, entries, self.enqueued + 1, now_ns)?;
            }
            LogChange::Truncate { group, from } => self.view.truncate(*group, *from, stored),
            LogChange::Purge { group, upto } => self.view.purge(*group, *upto, stored),
            LogChange::Clear { group } => self.view.clear(*group),
            // A vote, and `Recovered`, which clears a group's deferred-sync marker, become visible only
            // once they are durable.
            LogChange::Vote { .. } | LogChange::Recovered { .. } => {}
        }
        Ok(())
    }

    /// Returns the locations of the first entries of a group with indexes in `start..end`. The entries take
    /// up to `bytes_max` bytes in all, but at least one is returned if there is any.
    pub(crate) fn find(
        &self,
        group: GroupId,
        start: u64,
        end: u64,
        bytes_max: u64,
    ) -> io::Result<Vec<EntryLocation>> {
        self.check()?;
        let Some(view) = self.view.groups.get(&group) else { return Ok(Vec::new()) };
        let stored = view.stored(start, end).map(|index| self.stored(group, index));
        let cached = view.cached(start, end).map(|cached| Ok(EntryLocation::Cached(cached.entry.clone())));

        let mut locations = Vec::new();
        let mut bytes = 0;
        for next in stored.chain(cached) {
            let next = next?;
            bytes += next.stored_bytes();
            if !locations.is_empty() && bytes > bytes_max {
                break;
            }
            locations.push(next);
        }
        Ok(locations)
    }

    /// Returns the ids of the available entries of `start..end`.
    pub(crate) fn ids(&self, group: GroupId, start: u64, end: u64) -> io::Result<Vec<EntryId>> {
        self.check()?;
        let Some(view) = self.view.groups.get(&group) else { return Ok(Vec::new()) };
        let stored = view.stored(start, end).map(|index| Ok(self.stored(group, index)?.id()));
        stored.chain(view.cached(start, end).map(|cached| Ok(cached.entry.id))).collect()
    }

    fn stored(&self, group: GroupId, index: u64) -> io::Result<EntryLocation> {
        self.entries(group)
            .and_then(|entries| entries.get(index))
            .and_then(|(id, at)| self.locate(group, id, at))
            .ok_or_else(|| io::Error::other(format!("group {group}: entry {index} is not on disk")))
    }

    fn entries(&self, group: GroupId) -> Option<&Entries> {
        self.index.groups().get(&group).map(|state| &state.entries)
    }

    /// Returns a group's last purged entry and its last entry. If the log is empty, the last entry is the
    /// purged one.
    pub(crate) fn bounds(&self, group: GroupId) -> (Option<EntryId>, Option<EntryId>) {
        let view = self.view.groups.get(&group);
        (view.and_then(|view| view.purged), view.and_then(|view| view.last(self.entries(group))))
    }

    /// Returns the location of an entry on disk, or `None` if its segment is no longer open. The location
    /// includes the file, so that the caller can read the entry after releasing the lock.
    pub(crate) fn locate(&self, group: GroupId, id: EntryId, at: LogPosition) -> Option<EntryLocation> {
        self.files.get(&at.segment).map(|file| EntryLocation::Stored { group, id, at, file: file.clone() })
    }

    /// Takes the commit indexes that have not been written yet, for the groups that append in `operations`,
    /// and returns them as records. A commit index is thus saved with its group's next append, and needs no
    /// write of its own.
    pub(crate) fn take_commits(&mut self, operations: &VecDeque<LogOperation>) -> Vec<Effect> {
        let appending = operations.iter().filter_map(|operation| match operation.change {
            LogChange::Append { group, .. } => Some(group),
            _ => None,
        });
        let taken = appending.filter_map(|group| {
            let id = self.view.groups.get_mut(&group)?.committed.take()?;
            Some(Effect::Committed { group, id })
        });
        taken.collect()
    }

    /// Takes the commit indexes of all groups that have not been written yet, and returns them as records.
    pub(crate) fn take_all_commits(&mut self) -> impl Iterator<Item = Effect> {
        let views = self.view.groups.iter_mut();
        views.filter_map(|(&group, view)| Some(Effect::Committed { group, id: view.committed.take()? }))
    }

    /// Returns whether `operations` may complete before they are synced. Each must be an append that allows a
    /// deferred sync, and its group must already have a durable marker for this boot. After a power loss,
    /// that marker shows that the group may have lost entries (see the module `deferred_sync`).
    pub(crate) fn may_defer(&self, operations: &VecDeque<LogOperation>) -> bool {
        let is_marked = |group| self.index.deferring().get(group) == Some(self.boot);
        operations.iter().all(|operation| operation.change.deferring_group().is_some_and(is_marked))
    }

    /// Returns the records that add a deferred-sync marker for each group that defers a sync in `operations`
    /// and has no marker yet. A marker from an earlier boot is not replaced, because it shows that its group
    /// may have lost entries.
    pub(crate) fn new_markers(&self, operations: &VecDeque<LogOperation>) -> impl Iterator<Item = Effect> {
        let groups = operations.iter().filter_map(|operation| operation.change.deferring_group());
        let unmarked = groups.filter(|group| self.index.deferring().get(*group).is_none());
        unmarked.map(|group| Effect::Defers { group, boot: Some(self.boot) })
    }

    /// Returns the records that clear the deferred-sync markers of this boot. The caller may write them only
    /// after everything has been synced, because the markers stand for entries that a power loss could drop.
    pub(crate) fn markers_after_sync(&self) -> impl ExactSizeIterator<Item = Effect> {
        self.index.deferring().records_after_sync(self.boot)
    }

    /// Updates the index with the records of a batch that has been written. If `upto` is given, all
    /// operations up to that number are durable. Removes and returns the oldest segments that are no longer
    /// needed, never including the active segment `head`.
    pub(crate) fn apply_batch(&mut self, upto: Option<u64>, effects: Vec<Effect>, head: u64) -> Vec<Retired> {
        self.durable = upto.unwrap_or(self.durable);
        for effect in effects {
            self.index.apply(effect);
        }

        // Remove segments strictly oldest first. If a truncation record were removed before the entries it
        // truncates, they would reappear after a restart.
        let index = &self.index;
        let oldest = self.files.keys().copied();
        let dead: Vec<u64> = oldest.take_while(|&s| s < head && index.live().is_dead(s)).collect();
        let retire = |segment| {
            self.file_sizes.remove(&segment);
            let file = self.files.remove(&segment)?;
            Some(Retired { segment, file, in_use: self.files.len() })
        };
        dead.into_iter().filter_map(retire).collect()
    }

    /// Evicts durable entries that exceed the cache limits. The caller drops them after releasing the lock.
    pub(crate) fn evict(&mut self, limits: CacheLimits) -> Vec<Cached> {
        let bytes_max = self.cache_bytes.unwrap_or(limits.bytes_max);
        self.view.evict(CacheLimits { bytes_max, ..limits }, self.durable)
    }

    /// Returns whether the writer has work: new operations, or a request to retry those that wait for disk
    /// space.
    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty() || (!self.waiting.is_empty() && self.retry)
    }

    pub(crate) fn take_all(&mut self) -> VecDeque<LogOperation> {
        let mut all = self.waiting.take();
        all.append(&mut self.queue);
        all
    }

    /// Marks the log as permanently failed. Returns the pending operations.
    pub(crate) fn fail(&mut self, error: &io::Error) -> VecDeque<LogOperation> {
        if self.failure.is_none() {
            tracing::error!(%error, "the log has failed; this node accepts no more writes");
            self.failure = Some(LogFailure::new(error));
        }
        self.take_all()
    }
}

/// The results of the operations that the writer has processed in one flush. They are collected here so that
/// their callbacks can run after all locks are released.
#[derive(Default)]
pub(crate) struct Completions {
    /// The bytes of queue capacity that the operations have occupied. The writer's driver releases them.
    pub(crate) charged: usize,
    done: Vec<Callback>,
    failure: Option<LogFailure>,
}

impl Completions {
    /// Creates the results of `operations`. They are durable unless there was a `failure`.
    pub(crate) fn new(operations: VecDeque<LogOperation>, failure: Option<LogFailure>) -> Self {
        let charged = operations.iter().map(|operation| operation.charged).sum();
        let done = operations.into_iter().map(|operation| operation.done).collect();
        Self { charged, done, failure }
    }

    pub(crate) fn complete(self) {
        for done in self.done {
            done.complete(self.failure.as_ref().map_or(Ok(()), |failure| Err(failure.to_io())));
        }
    }
}

impl WalState {
    pub(crate) fn count_batch(&mut self, batch: BatchStats) {
        let BatchStats { operations, bytes, relocated, sync_ns } = batch;
        self.stats.batches += 1;
        self.stats.operations += operations as u64;
        self.stats.written_bytes += bytes as u64;
        self.stats.relocated_bytes += relocated as u64;
        if let Some(sync_ns) = sync_ns {
            self.count_sync(sync_ns);
        }
        self.histograms.batch_operations.observe(operations as f64);
        self.histograms.batch_bytes.observe(bytes as f64);
    }

    pub(crate) fn count_sync(&mut self, sync_ns: u64) {
        self.stats.syncs += 1;
        self.stats.sync_ns += sync_ns;
        self.stats.sync_ns_max = self.stats.sync_ns_max.max(sync_ns);
        self.histograms.sync.observe(sync_ns as f64 * 1e-9);
    }
}
