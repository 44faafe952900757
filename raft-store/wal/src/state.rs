//! The whole state of the log, behind one lock: what callers see, what the disk holds, and what waits for the
//! writer.
//!
//! A change becomes visible and joins the queue in one step. So the order of the queue is the order that
//! callers saw. Nothing here accesses the disk.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::deferred_sync::Boot;
use crate::disk::DiskFile;
use crate::entries::Entries;
use crate::error::LogFailure;
use crate::read::FoundSegment;
use crate::index::Index;
use crate::options::{APPEND_BYTES_MAX, OPERATION_COST};
use crate::record::{Effect, EntryId, LogEntry, LogPosition, RECORD_BYTES_MAX};
use crate::space::WaitingForRoom;
use crate::segment::Retired;
use crate::stats::WalStats;
use crate::view::{Cached, KeptEntries, View};
use quorate_base::GroupId;

/// A callback that is called once: when an operation is durable, or when it has failed. It runs on the
/// writer's thread, so it must not block.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A [`Done`] that is called in any case. If a panic drops it, it is called with an error.
pub(crate) struct Callback(Option<Done>);

impl Callback {
    /// Creates a callback that calls `done` once, if there is one.
    pub(crate) fn new(done: Option<Done>) -> Self {
        Self(done)
    }

    /// Calls the callback with `result`.
    pub(crate) fn tell(mut self, result: io::Result<()>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }

    /// Returns whether a caller waits for the result.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.is_some()
    }

    /// Drops the callback without calling it. The caller gets the result in another way.
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(io::Error::other(
                "the log's thread has panicked: nobody knows whether this is on disk",
            )));
        }
    }
}

/// Returns the error for operations that come after [`crate::SharedLog::close`].
pub(crate) fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

/// A change that a caller requests.
#[derive(Debug, Clone)]
pub(crate) enum LogChange {
    Append { group: GroupId, entries: Vec<LogEntry>, deferred: bool },
    Vote { group: GroupId, vote: Bytes },
    Truncate { group: GroupId, from: u64 },
    Purge { group: GroupId, upto: EntryId },
    Clear { group: GroupId },
    Recovered { group: GroupId },
}

impl LogChange {
    /// Returns an upper bound of the bytes that the change takes in a batch.
    pub(crate) fn stored_bytes(&self) -> usize {
        match self {
            // The group's last committed entry may be recorded together with the append, and its mark.
            Self::Append { entries, deferred, .. } => {
                RECORD_BYTES_MAX * (1 + usize::from(*deferred))
                    + entries.iter().map(LogEntry::stored_bytes).sum::<usize>()
            }
            Self::Vote { vote, .. } => RECORD_BYTES_MAX + vote.len(),
            Self::Truncate { .. } | Self::Purge { .. } | Self::Clear { .. } | Self::Recovered { .. } => {
                RECORD_BYTES_MAX
            }
        }
    }

    /// Returns the bytes that the change is charged in the queue.
    pub(crate) fn cost(&self) -> usize {
        OPERATION_COST + self.stored_bytes()
    }

    /// Returns the group of an append whose sync may be deferred.
    fn deferring_group(&self) -> Option<GroupId> {
        matches!(self, Self::Append { deferred: true, .. }).then(|| self.group())
    }

    /// Returns the group that the change belongs to.
    pub(crate) fn group(&self) -> GroupId {
        match self {
            Self::Append { group, .. }
            | Self::Vote { group, .. }
            | Self::Truncate { group, .. }
            | Self::Purge { group, .. }
            | Self::Clear { group }
            | Self::Recovered { group } => *group,
        }
    }
}

/// A change that waits for the writer.
pub(crate) struct LogOperation {
    pub(crate) change: LogChange,
    pub(crate) done: Callback,
    /// The bytes that the operation was charged in the queue. They are returned when it is complete.
    pub(crate) charged: usize,
    /// The number of the operation among all operations, from 1 on. [`Memory::enqueue`] sets it.
    pub(crate) number: u64,
    /// The time at which the operation was enqueued, by the log's clock.
    pub(crate) enqueued_ns: u64,
}

/// The whole state of the log.
#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) view: View,
    pub(crate) index: Index,
    pub(crate) boot: Boot,
    /// The open segments, oldest first.
    pub(crate) files: BTreeMap<u64, Arc<dyn DiskFile>>,
    pub(crate) queue: VecDeque<LogOperation>,
    pub(crate) stats: WalStats,
    /// The first failure. It is never reset.
    pub(crate) failure: Option<LogFailure>,
    /// Whether the log is closing. It accepts no new operations, but still writes those that wait.
    pub(crate) closing: bool,
    /// The number of the last operation enqueued. `durable` is the number up to which all operations are
    /// durable.
    pub(crate) enqueued: u64,
    durable: u64,
    /// The operations for which the writer found no room. All of them came before those in the queue.
    pub(crate) waiting: WaitingForRoom,
    /// Whether there may be room now.
    pub(crate) retry: bool,
    /// Why operations were still unwritten when the log closed.
    pub(crate) unwritten: Option<String>,
}

impl Memory {
    /// Creates the state right after recovery.
    pub(crate) fn new(index: Index, files: BTreeMap<u64, Arc<dyn DiskFile>>, boot: Boot) -> Self {
        Self { view: View::new(&index), index, files, boot, ..Self::default() }
    }

    /// Returns the first failure as an error, if there was one.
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
            let what = format!("group {}: one append of more than 1 GiB", change.group());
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
            // These become visible once they are durable.
            LogChange::Vote { .. } | LogChange::Recovered { .. } => {}
        }
        Ok(())
    }

    /// Returns the first entries of `start..end`. They take up to `bytes_max` bytes in all, but at least one
    /// is returned if there is any.
    pub(crate) fn find(
        &self,
        group: GroupId,
        start: u64,
        end: u64,
        bytes_max: u64,
    ) -> io::Result<Vec<FoundSegment>> {
        self.check()?;
        let Some(view) = self.view.groups.get(&group) else { return Ok(Vec::new()) };
        let stored = view.stored(start, end).map(|index| self.stored(group, index));
        let cached = view.cached(start, end).map(|cached| Ok(FoundSegment::Cached(cached.entry.clone())));
        let mut found = Vec::new();
        let mut bytes = 0;
        for next in stored.chain(cached) {
            let next = next?;
            bytes += next.stored_bytes();
            if !found.is_empty() && bytes > bytes_max {
                break;
            }
            found.push(next);
        }
        Ok(found)
    }

    fn stored(&self, group: GroupId, index: u64) -> io::Result<FoundSegment> {
        self.entries(group)
            .and_then(|entries| entries.get(index))
            .and_then(|(id, at)| self.locate(group, id, at))
            .ok_or_else(|| io::Error::other(format!("group {group}: entry {index} is not on disk")))
    }

    fn entries(&self, group: GroupId) -> Option<&Entries> {
        self.index.groups().get(&group).map(|state| &state.entries)
    }

    /// Returns a group's last purged entry, and its last entry. The second is the purged one if there is no
    /// other.
    pub(crate) fn bounds(&self, group: GroupId) -> (Option<EntryId>, Option<EntryId>) {
        let view = self.view.groups.get(&group);
        (view.and_then(|view| view.purged), view.and_then(|view| view.last(self.entries(group))))
    }

    /// Returns the record at a position, to be read without the lock.
    pub(crate) fn locate(&self, group: GroupId, id: EntryId, at: LogPosition) -> Option<FoundSegment> {
        self.files.get(&at.segment).map(|file| FoundSegment::Stored { group, id, at, file: file.clone() })
    }

    /// Returns the newly committed entries of the groups that append in `operations`: those that no batch has
    /// recorded yet.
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

    /// Returns whether the sync of all these operations may be deferred: they ask for it, and their groups are marked.
    pub(crate) fn may_defer(&self, operations: &VecDeque<LogOperation>) -> bool {
        let is_marked = |group| self.index.deferring().get(group) == Some(self.boot);
        operations.iter().all(|operation| operation.change.deferring_group().is_some_and(is_marked))
    }

    /// Returns the marks that these operations ask for. A group that may have forgotten entries keeps its old one.
    pub(crate) fn new_marks(&self, operations: &VecDeque<LogOperation>) -> impl Iterator<Item = Effect> {
        let groups = operations.iter().filter_map(|operation| operation.change.deferring_group());
        let unmarked = groups.filter(|group| self.index.deferring().get(*group).is_none());
        unmarked.map(|group| Effect::Defers { group, boot: Some(self.boot) })
    }

    /// Returns the records that follow a sync of everything, so that groups of this boot are no longer marked.
    pub(crate) fn settled_marks(&self) -> impl ExactSizeIterator<Item = Effect> {
        self.index.deferring().settled(self.boot)
    }

    /// Applies the effects of a batch that is durable now. If `upto` is given, all operations up to that
    /// number are durable. Returns the segments that are no longer needed: the oldest ones, never `head`.
    pub(crate) fn settle(&mut self, upto: Option<u64>, effects: Vec<Effect>, head: u64) -> Vec<Retired> {
        self.durable = upto.unwrap_or(self.durable);
        effects.into_iter().for_each(|effect| self.index.apply(effect));
        // Only the oldest segments may go, without leaving one out. A truncation in a later segment must not
        // vanish before the entries it removes. Otherwise they would be back after a restart.
        let index = &self.index;
        let oldest = self.files.keys().copied();
        let dead: Vec<u64> = oldest.take_while(|&s| s < head && index.live().is_dead(s)).collect();
        let retire = |segment| {
            let file = self.files.remove(&segment)?;
            Some(Retired { segment, file, in_use: self.files.len() })
        };
        dead.into_iter().filter_map(retire).collect()
    }

    /// Removes entries from memory that are on disk and may not stay. The caller frees them once it holds no
    /// lock.
    pub(crate) fn evict(&mut self, kept: KeptEntries) -> Vec<Cached> {
        self.view.evict(kept, self.durable)
    }

    /// Returns whether the writer has work: new operations, or possible room for waiting ones.
    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty() || (!self.waiting.is_empty() && self.retry)
    }

    /// Takes all operations that are to be written, in order.
    pub(crate) fn take_all(&mut self) -> VecDeque<LogOperation> {
        let mut all = self.waiting.take();
        all.append(&mut self.queue);
        all
    }

    /// Ends the log. Returns the operations that still waited.
    pub(crate) fn fail(&mut self, error: &io::Error) -> VecDeque<LogOperation> {
        if self.failure.is_none() {
            tracing::error!(%error, "the log has failed: this node takes no more writes");
            self.failure = Some(LogFailure::new(error));
        }
        self.take_all()
    }
}
