//! Makes batches of the operations that wait, and writes them to disk. The writer has no thread. The caller
//! of [`Writer::flush`] drives it: the log's own thread, a test or a simulation.
//!
//! The writer never makes a file longer. It begins a batch only where all of it fits into allocated blocks.
//! If there is no such place, operations keep waiting, except those that a node needs to stay a voter and to
//! free space ([`room::WaitingForRoom`]).

use quorate_base::mutant;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::disk::Disk;
use crate::error::while_doing;
use crate::completion::Flushed;
use crate::read::FoundSegment;
use crate::frame;
use crate::frame::{ALIGN, FRAME_BYTES, HEADER_BYTES, Home, segment_name};
use crate::active_segment::SegmentHead;
use crate::state::{LogChange, LogOperation, Memory};
use crate::compaction;
use crate::compaction::{Cursor, Movable};
use crate::options::{BUFFER_KEPT_BYTES, SEGMENT_NUMBER_MAX, WalOptions};
use crate::record::{Effect, LogBatch, LogEntry, RECORD_BYTES_MAX};
use crate::recover::Recovered;
use crate::space;
use crate::segment::Zeros;
use crate::stats::BatchStats;
use crate::preallocate::SegmentSource;
use quorate_base::GroupId;

/// An old segment is emptied once less than one part in this many of it is live.
const SPARSE_PARTS: u64 = 4;

/// The only writer of a log.
#[derive(Debug)]
pub(crate) struct Writer {
    options: WalOptions,
    disk: Arc<dyn Disk>,
    source: Box<dyn SegmentSource>,
    head: SegmentHead,
    /// Whether the segment after the head may lack its zeros.
    next_zeros: Zeros,
    next_batch: u64,
    /// Whether the last batch is an empty one.
    sealed: bool,
    /// When the oldest batch was written that is not synced yet, by the log's clock.
    unsynced_since_ns: Option<u64>,
    /// Whether the last flush found no room.
    stalled: bool,
    /// The place up to which the oldest segment was emptied.
    moved: Cursor,
    /// Whether [`Self::compact`] has begun and has more to do, and nothing else was written since.
    compacts: bool,
    buffer: Vec<u8>,
}

impl Writer {
    /// Creates a writer that continues a recovered log. Also returns the initial [`Memory`].
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        recovered: Recovered,
        source: Box<dyn SegmentSource>,
        options: WalOptions,
    ) -> io::Result<(Self, Memory)> {
        let Recovered { index, files, home, offset, next_batch, sealed, boot, .. } = recovered;
        let file = files.get(&home.segment).cloned().ok_or(io::ErrorKind::NotFound)?;
        let head = SegmentHead::new(home, file, offset, Zeros::Written)?;
        let (moved, buffer) = (Cursor::default(), Vec::new());
        let writer = Self {
            options,
            disk,
            source,
            head,
            next_zeros: Zeros::Written,
            next_batch,
            sealed,
            unsynced_since_ns: None,
            stalled: false,
            moved,
            compacts: false,
            buffer,
        };
        Ok((writer, Memory::new(index, files, boot)))
    }

    /// Writes and syncs everything that waits, as one batch. If there is no room for all of it, writes only
    /// the operations that may go ahead. A failure ends the log.
    pub(crate) fn flush(&mut self, memory: &Mutex<Memory>) -> Flushed {
        let mut locked = memory.lock();
        locked.retry = false;
        if locked.queue.is_empty() && locked.waiting.is_empty() {
            return Flushed::default();
        }
        let mut operations = std::mem::take(&mut locked.queue);
        drop(locked);
        self.compacts = false;
        match self.write(memory, &mut operations) {
            Ok(()) => Flushed::new(operations, None),
            Err(error) => self.fail(memory, operations, &error),
        }
    }

    /// Ends the log. Fails `operations`, and all that wait.
    fn fail(
        &mut self,
        memory: &Mutex<Memory>,
        mut operations: VecDeque<LogOperation>,
        error: &io::Error,
    ) -> Flushed {
        if self.unsynced_since_ns.take().is_some() {
            let boot = memory.lock().boot;
            boot.end(&*self.disk);
        }
        let mut memory = memory.lock();
        let mut all = memory.waiting.take();
        all.append(&mut operations);
        all.append(&mut memory.fail(error));
        Flushed::new(all, memory.failure.clone())
    }

    /// Returns the time until [`Self::sync`] is due, or `None` if everything is synced.
    pub(crate) fn sync_due_in(&self) -> Option<Duration> {
        let since_ns = self.unsynced_since_ns.filter(|_| !mutant!(DeferForEver))?;
        let waited = Duration::from_nanos((self.options.clock)().saturating_sub(since_ns));
        Some(self.options.sync_within.saturating_sub(waited))
    }

    /// Syncs the batches whose sync was deferred. A failure ends the log.
    pub(crate) fn sync(&mut self, memory: &Mutex<Memory>) -> Flushed {
        match self.sync_deferred(memory) {
            Ok(()) => Flushed::default(),
            Err(error) => self.fail(memory, VecDeque::new(), &error),
        }
    }

    fn sync_deferred(&mut self, memory: &Mutex<Memory>) -> io::Result<()> {
        if self.unsynced_since_ns.is_some() {
            let synced = self.sync_head();
            let sync_ns =
                synced.map_err(while_doing(format!("syncing {}", segment_name(self.head.home.segment))))?;
            memory.lock().stats.count_sync(sync_ns);
        }
        Ok(())
    }

    /// Syncs all that was written. Returns the time that it took, in ns.
    fn sync_head(&mut self) -> io::Result<u64> {
        let started = (self.options.clock)();
        if !mutant!(FlushedBeforeFsync) {
            self.head.file.sync_data()?;
        }
        self.unsynced_since_ns = None;
        Ok((self.options.clock)().saturating_sub(started))
    }

    /// Writes operations, and leaves in `operations` those that it wrote. The others wait.
    fn write(&mut self, memory: &Mutex<Memory>, operations: &mut VecDeque<LogOperation>) -> io::Result<()> {
        let (moved, cursor) = self.movable(memory)?;
        let moved_bytes: usize = moved.iter().map(|(_, entry)| entry.stored_bytes()).sum();
        let waiting_bytes = memory.lock().waiting.bytes();
        self.stalled = !self.make_room(moved_bytes + waiting_bytes + stored_bytes(operations), memory)?;
        let new = std::mem::take(operations);
        if self.stalled {
            let room = self.head.room(self.batch_bytes(0, memory));
            *operations = memory.lock().waiting.ahead(new, room);
            if operations.is_empty() { Ok(()) } else { self.write_batch(memory, &[], operations, None) }
        } else {
            *operations = memory.lock().waiting.take();
            operations.extend(new);
            let upto = operations.back().map(|operation| operation.number);
            self.write_batch(memory, &moved, operations, upto)?;
            self.moved = cursor;
            Ok(())
        }
    }

    fn write_batch(
        &mut self,
        memory: &Mutex<Memory>,
        moved: &[(GroupId, LogEntry)],
        operations: &VecDeque<LogOperation>,
        upto: Option<u64>,
    ) -> io::Result<()> {
        let begun = (self.options.clock)();
        let mut batch = self.begin(memory);
        let mut locked = memory.lock();
        let commits = locked.take_commits(operations);
        commits.into_iter().chain(locked.new_marks(operations)).for_each(|effect| batch.push(effect));
        // Old segments go once a checkpoint or moved entries are written, so those have to be durable.
        let deferred = locked.may_defer(operations)
            && moved.is_empty()
            && !self.head.is_fresh()
            && !self.sync_due_in().unwrap_or(self.options.sync_within).is_zero();
        drop(locked);
        for (group, entry) in moved {
            batch.entry(*group, entry)?;
        }
        for operation in operations {
            encode(&operation.change, &mut batch)?;
        }
        let relocated = moved.iter().map(|(_, entry)| entry.stored_bytes()).sum();
        let (effects, bytes, sync_ns) = self.commit(batch, deferred)?;
        self.sealed = false;
        let mut memory = memory.lock();
        for operation in operations {
            memory.stats.wait.record(begun.saturating_sub(operation.enqueued_ns));
        }
        memory.stats.count_batch(BatchStats { operations: operations.len(), bytes, relocated, sync_ns });
        let retired = memory.settle(upto, effects, self.head.home.segment);
        let evicted = memory.evict(self.options.kept());
        drop(memory);
        drop(evicted);
        retired.into_iter().for_each(|retired| self.source.retire(retired));
        Ok(())
    }

    /// Writes a batch of moved entries only, if the log is long and nearly all dead. Otherwise a node that has become quiet would keep
    /// all those segments, and remove them when it is busy again. A failure ends the log.
    pub(crate) fn compact(&mut self, memory: &Mutex<Memory>) -> Flushed {
        let written = self.write_moved(memory);
        self.compacts = matches!(written, Ok(true));
        written.map_or_else(|error| self.fail(memory, VecDeque::new(), &error), |_| Flushed::default())
    }

    /// Returns whether [`Self::compact`] should go on.
    pub(crate) fn compacts(&self) -> bool {
        self.compacts
    }

    /// Returns whether it got any further.
    fn write_moved(&mut self, memory: &Mutex<Memory>) -> io::Result<bool> {
        let locked = memory.lock();
        // Large entries may fill new segments less than half. Those must not be moved again and again.
        let sparse_below = self.options.segment_bytes * locked.files.len() as u64 / SPARSE_PARTS;
        if locked.failure.is_some() || locked.index.live().total() >= sparse_below {
            return Ok(false);
        }
        drop(locked);
        let (moved, cursor) = self.movable(memory)?;
        if moved.is_empty() {
            return Ok(std::mem::replace(&mut self.moved, cursor) != cursor && !cursor.is_at_start());
        }
        if !self.make_room(moved.iter().map(|(_, entry)| entry.stored_bytes()).sum(), memory)? {
            return Ok(false);
        }
        self.write_batch(memory, &moved, &VecDeque::new(), None)?;
        self.moved = cursor;
        Ok(true)
    }

    /// Writes a batch without operations. It proves that the batch before it was whole on disk, so that later damage to
    /// that batch is not mistaken for a torn write. Also evicts old entries from memory, because nobody has
    /// asked for more for a while. Does nothing if the log is already sealed, or if there is no room. A
    /// failure ends the log, and fails the operations that were enqueued meanwhile.
    pub(crate) fn seal(&mut self, memory: &Mutex<Memory>) -> Flushed {
        if self.is_sealed() || memory.lock().failure.is_some() {
            return Flushed::default();
        }
        self.sealed = true;
        match self.write_seal(memory) {
            Ok(()) => Flushed::default(),
            Err(error) => self.fail(memory, VecDeque::new(), &error),
        }
    }

    fn write_seal(&mut self, memory: &Mutex<Memory>) -> io::Result<()> {
        self.sync_deferred(memory)?;
        let mut batch = self.begin(memory);
        let room = self.head.room(FRAME_BYTES + ALIGN) / RECORD_BYTES_MAX;
        memory.lock().settled_marks().take(room).for_each(|effect| batch.push(effect));
        let (effects, bytes, sync_ns) = self.commit(batch, false)?;
        let mut memory = memory.lock();
        effects.into_iter().for_each(|effect| memory.index.apply(effect));
        memory.stats.count_batch(BatchStats { operations: 0, bytes, relocated: 0, sync_ns });
        let evicted = memory.evict(self.options.kept());
        drop(memory);
        drop(evicted);
        Ok(())
    }

    /// Tries again to make the next segment, and makes the next flush check again whether there is room.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn retry(&mut self, memory: &Mutex<Memory>) {
        self.source.retry();
        memory.lock().retry = true;
    }

    /// Returns whether [`Self::seal`] has nothing to do.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed || self.head.is_fresh() || !self.head.fits(FRAME_BYTES, 0)
    }

    /// Begins the next segment unless records of `bytes` fit into the current one. Returns `false` while
    /// neither has room.
    fn make_room(&mut self, bytes: usize, memory: &Mutex<Memory>) -> io::Result<bool> {
        if self.head.fits(self.batch_bytes(bytes, memory), space::reserve(self.options.segment_bytes)) {
            return Ok(true);
        }
        let segment = self.head.home.segment + 1;
        if segment > SEGMENT_NUMBER_MAX {
            return Err(io::Error::other("the log has used up all numbers of segments"));
        }
        let needed = HEADER_BYTES + FRAME_BYTES + checkpoint_bytes(memory) + bytes + ALIGN;
        let needed = needed as u64 + space::reserve(self.options.segment_bytes);
        let later_zeros = self.head.next_zeros();
        let Some(file) = self.source.take(segment, needed, later_zeros)? else { return Ok(false) };
        self.sync_deferred(memory)?;
        if self.head.is_fresh() {
            self.write_batch(memory, &[], &VecDeque::new(), None)?;
        }
        memory.lock().files.insert(segment, file.clone());
        let zeros = std::mem::replace(&mut self.next_zeros, later_zeros);
        self.head = SegmentHead::new(Home { segment, ..self.head.home }, file, HEADER_BYTES as u64, zeros)?;
        Ok(true)
    }

    /// Returns an upper bound of the size of a batch with records of `bytes`.
    fn batch_bytes(&self, bytes: usize, memory: &Mutex<Memory>) -> usize {
        let checkpoint = if self.head.is_fresh() { checkpoint_bytes(memory) } else { 0 };
        FRAME_BYTES + checkpoint + bytes + ALIGN
    }

    /// Begins a batch at the head of the log. The first batch of a segment repeats every vote and purge, so
    /// that the segments before it can be removed.
    fn begin(&mut self, memory: &Mutex<Memory>) -> LogBatch {
        let buffer = std::mem::take(&mut self.buffer);
        let mut batch = LogBatch::begin(self.head.home.segment, self.head.offset, buffer);
        if self.head.is_fresh() {
            let memory = memory.lock();
            memory
                .index
                .checkpoint()
                .into_iter()
                .chain(memory.settled_marks())
                .for_each(|effect| batch.push(effect));
        }
        batch
    }

    /// Writes the batch, and syncs it unless that is deferred. Returns its effects, the number of bytes written,
    /// and the time of the sync in ns.
    fn commit(
        &mut self,
        mut batch: LogBatch,
        deferred: bool,
    ) -> io::Result<(Vec<Effect>, usize, Option<u64>)> {
        frame::seal(&mut batch.bytes, self.head.home, self.next_batch)?;
        if self.unsynced_since_ns.is_some() {
            frame::follow_unsynced(&mut batch.bytes);
        }
        let (bytes, offset, segment) = (batch.bytes.len(), self.head.offset, self.head.home.segment);
        let place = |what| format!("{what} {bytes} bytes at byte {offset} of {}", segment_name(segment));
        mutant!(FlushedBeforeFsync => self.head.file.sync_data()?);
        self.head.write(&mut batch.bytes).map_err(|error| while_doing(place("writing"))(error))?;
        let sync_ns = if deferred {
            self.unsynced_since_ns.get_or_insert_with(self.options.clock);
            None
        } else {
            Some(self.sync_head().map_err(|error| while_doing(place("syncing"))(error))?)
        };
        if !deferred {
            self.head.uncache_bulk();
        }
        self.next_batch += 1;
        self.buffer = batch.bytes;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_KEPT_BYTES);
        Ok((batch.effects, bytes, sync_ns))
    }

    /// Returns entries to move to the head of the log, and the cursor after them. They keep the oldest
    /// segment in use although the log is long, and although that segment or the whole log is mostly dead.
    /// Each batch moves a bounded number of bytes. It writes them before the operations that wait, because
    /// these may purge or truncate the moved entries.
    ///
    /// Returns no entries while the log waits for room. While the disk is full, returns some only if this
    /// frees more space than it takes.
    fn movable(&self, memory: &Mutex<Memory>) -> io::Result<(Vec<(GroupId, LogEntry)>, Cursor)> {
        let memory = memory.lock();
        let nothing = Ok((Vec::new(), self.moved));
        let Some((&oldest, _)) = memory.files.first_key_value() else { return nothing };
        let segments = memory.files.len();
        if segments <= self.options.segments_max || oldest >= self.head.home.segment || self.stalled {
            return nothing;
        }
        let all_bytes = self.options.segment_bytes * segments as u64;
        let sparse = memory.index.live().of(oldest) < self.options.segment_bytes / SPARSE_PARTS;
        let dead = !self.source.is_full() && memory.index.live().total() < all_bytes / 2;
        if !(sparse || dead) {
            return nothing;
        }
        let Movable { entries, after, .. } = compaction::next(&memory.index, oldest, self.moved);
        let found: Vec<_> =
            entries.into_iter().map(|(group, id, at)| (group, memory.locate(group, id, at))).collect();
        drop(memory);
        let load = |(group, found): (GroupId, Option<FoundSegment>)| {
            Ok((group, found.ok_or(io::ErrorKind::NotFound)?.load()?))
        };
        Ok((found.into_iter().map(load).collect::<io::Result<_>>()?, after))
    }
}

fn stored_bytes(operations: &VecDeque<LogOperation>) -> usize {
    operations.iter().map(|operation| operation.change.stored_bytes()).sum()
}

fn checkpoint_bytes(memory: &Mutex<Memory>) -> usize {
    let memory = memory.lock();
    memory.index.checkpoint_bytes() + memory.settled_marks().len() * RECORD_BYTES_MAX
}

fn encode(change: &LogChange, batch: &mut LogBatch) -> io::Result<()> {
    match change {
        LogChange::Append { group, entries, .. } => {
            entries.iter().try_for_each(|entry| batch.entry(*group, entry))?;
        }
        LogChange::Vote { group, vote } => batch.push(Effect::Vote { group: *group, vote: vote.clone() }),
        LogChange::Truncate { group, from } => batch.push(Effect::Truncate { group: *group, from: *from }),
        LogChange::Purge { group, upto } => batch.push(Effect::Purge { group: *group, upto: *upto }),
        LogChange::Clear { group } => batch.push(Effect::Clear { group: *group }),
        LogChange::Recovered { group } => batch.push(Effect::Defers { group: *group, boot: None }),
    }
    Ok(())
}
