//! The WAL writer: batches queued operations and writes them to disk. It has no thread; the caller of
//! [`Writer::flush`] drives it, be that the log's thread, a test or a simulation.
//!
//! The writer never extends a file. It starts a batch only where all of it fits into preallocated blocks.
//! Otherwise operations wait (they are *stalled*), except those that a node needs to keep voting and to
//! free space. The end of each segment is a *reserve* for those (see `StalledQueue`). The *active* segment
//! is the one being written, and it is *fresh* until its first batch. An append may allow a *deferred*
//! sync: it then completes once it is written, and is synced within `sync_within`.
//!
//! The writer also maintains the log:
//! - *Compaction* copies (relocates) the live entries of the oldest segment to the active one, so that the
//!   old segment can be removed. An entry is *live* until it is purged or truncated.
//! - *Shrinking* does the same for all segments, on request.
//! - A *seal* is a batch without entries that an idle log writes to prove that the previous batch was
//!   durable.
//! - The *end record* is a file that states how far the log reaches, so that recovery detects a lost end.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_primitives::{GroupId, mutant};

use crate::active_segment::ActiveSegment;
use crate::compaction::{Cursor, Relocation};
use crate::disk::{Disk, DiskFile};
use crate::end_record::EndRecord;
use crate::error::io_context;
use crate::frame::{ALIGN, BATCH_HEADER_BYTES, HEADER_BYTES, SegmentId, segment_name};
use crate::operation::{LogChange, LogOperation};
use crate::options::{BUFFER_RETAINED_BYTES, SEGMENT_NUMBER_MAX, WalOptions};
use crate::preallocate::SegmentSource;
use crate::read::EntryLocation;
use crate::record::{Effect, LogBatch, LogEntry, RECORD_BYTES_MAX};
use crate::recover::Recovered;
use crate::segment::{Retired, ZeroFill};
use crate::state::{Completions, WalState};
use crate::stats::BatchStats;
use crate::{compaction, disk_full, frame};

/// A segment or the whole log counts as sparse, and so as worth compacting or shrinking, once less than 1/N
/// of it is live.
const SPARSE_DIVISOR: u64 = 4;

/// The only writer of a log.
#[derive(Debug)]
pub(crate) struct Writer {
    options: WalOptions,
    disk: Arc<dyn Disk>,
    source: Box<dyn SegmentSource>,
    active: ActiveSegment,
    /// Whether the segment after the active one was zero-filled.
    next_zeros: ZeroFill,
    next_batch: u64,
    /// Whether the log is sealed, which means that its last batch is a seal.
    sealed: bool,
    /// When the oldest unsynced batch was written, by the log's clock.
    unsynced_since_ns: Option<u64>,
    /// Whether the last flush ran out of disk space.
    stalled: bool,
    /// The position in the oldest segment up to which compaction has relocated the live entries.
    compaction_cursor: Cursor,
    /// Whether [`Self::compact`] is in progress, with no other write since its last step.
    compacting: bool,
    /// The log is shrinking while it has segments below this number.
    obsolete_below: u64,
    /// The end record that is on disk.
    end_record: EndRecord,
    /// The obsolete segments that must stay until the end record no longer includes them.
    retired: Vec<Retired>,
    /// An empty buffer, whose allocation the next batch reuses.
    buffer: Vec<u8>,
}

impl Writer {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        recovered: Recovered,
        source: Box<dyn SegmentSource>,
        options: WalOptions,
    ) -> io::Result<(Self, WalState)> {
        let Recovered { index, files, segment_id, offset, next_batch, sealed, boot, end_record, .. } =
            recovered;
        let file = files.get(&segment_id.segment).cloned().ok_or(io::ErrorKind::NotFound)?;
        let head = ActiveSegment::new(segment_id, file, offset, ZeroFill::Written)?;
        let moved = Cursor::default();
        let buffer = Vec::new();
        let writer = Self {
            options,
            disk,
            source,
            active: head,
            next_zeros: ZeroFill::Written,
            next_batch,
            sealed,
            unsynced_since_ns: None,
            stalled: false,
            compaction_cursor: moved,
            compacting: false,
            obsolete_below: 0,
            end_record,
            retired: Vec::new(),
            buffer,
        };
        Ok((writer, WalState::new(index, files, boot)?))
    }

    /// Writes and syncs all queued operations as one batch. If they do not all fit, writes only those that
    /// may bypass the stalled ones. An error fails the log permanently.
    pub(crate) fn flush(&mut self, memory: &Mutex<WalState>) -> Completions {
        let mut locked = memory.lock();
        locked.retry = false;
        if locked.queue.is_empty() && locked.waiting.is_empty() {
            return Completions::default();
        }
        let mut operations = std::mem::take(&mut locked.queue);
        drop(locked);
        self.compacting = false;
        match self.write(memory, &mut operations) {
            Ok(()) => {
                let mut completions = Completions::new(operations, None);
                // While the disk is full, release the queue capacity of the waiting operations. A group that
                // waits for capacity could not take the snapshot that frees disk space. The waiting
                // operations remain bounded, because Raft limits the entries that are in flight.
                if self.stalled && self.source.is_full() {
                    completions.charged += memory.lock().waiting.take_charge();
                }
                completions
            }
            Err(error) => self.fail(memory, operations, &error),
        }
    }

    /// Fails the log permanently, along with `operations` and all pending operations.
    fn fail(
        &mut self,
        memory: &Mutex<WalState>,
        mut operations: VecDeque<LogOperation>,
        error: &io::Error,
    ) -> Completions {
        // Acknowledged deferred appends may now be lost, so treat the failure like a reboot.
        if self.unsynced_since_ns.take().is_some() {
            let boot = memory.lock().boot;
            boot.end(&*self.disk);
        }
        let mut memory = memory.lock();
        let mut all = memory.waiting.take();
        all.append(&mut operations);
        all.append(&mut memory.fail(error));
        Completions::new(all, memory.failure.clone())
    }

    /// Returns the time until [`Self::sync`] is due, or `None` if everything is synced.
    pub(crate) fn sync_due_in(&self) -> Option<Duration> {
        mutant!(SkipDeferredSync => return None);
        let since_ns = self.unsynced_since_ns?;
        let waited = Duration::from_nanos((self.options.clock)().saturating_sub(since_ns));
        Some(self.options.sync_within.saturating_sub(waited))
    }

    /// Syncs the batches whose sync was deferred. An error fails the log permanently.
    pub(crate) fn sync(&mut self, memory: &Mutex<WalState>) -> Completions {
        match self.sync_deferred(memory) {
            Ok(()) => Completions::default(),
            Err(error) => self.fail(memory, VecDeque::new(), &error),
        }
    }

    fn sync_deferred(&mut self, memory: &Mutex<WalState>) -> io::Result<()> {
        if self.unsynced_since_ns.is_some() {
            let synced = self.sync_active_segment();
            let sync_ns = synced
                .map_err(io_context(format!("syncing {}", segment_name(self.active.segment_id.segment))))?;
            memory.lock().count_sync(sync_ns);
        }
        Ok(())
    }

    /// Syncs all that was written. Returns the time that it took, in ns.
    fn sync_active_segment(&mut self) -> io::Result<u64> {
        let started = (self.options.clock)();
        mutant!(FlushedBeforeFsync => self.unsynced_since_ns = None; return Ok(0));
        self.active.file.sync_data()?;
        self.unsynced_since_ns = None;
        Ok((self.options.clock)().saturating_sub(started))
    }

    /// Writes the operations that fit and leaves them in `operations`. The rest wait for disk space.
    fn write(&mut self, memory: &Mutex<WalState>, operations: &mut VecDeque<LogOperation>) -> io::Result<()> {
        self.leave_obsolete_segment(memory)?;

        let (moved, cursor) = self.entries_to_relocate(memory)?;
        let moved_bytes: usize = moved.iter().map(|(_, entry)| entry.stored_bytes()).sum();
        let waiting_bytes = memory.lock().waiting.bytes();
        self.stalled = !self.ensure_space(moved_bytes + waiting_bytes + stored_bytes(operations), memory)?;

        let new = std::mem::take(operations);
        if self.stalled {
            let free_bytes = self.active.remaining_after(self.batch_bytes(0, memory));
            *operations = memory.lock().waiting.push_or_bypass(new, free_bytes);
            if !operations.is_empty() {
                self.write_batch(memory, &[], operations, None)?;
            }

            // Obsolete segments are released only after the end record has been updated. A full disk may have
            // prevented that update, so try it again.
            if !self.retired.is_empty() {
                self.record_end(memory)?;
            }

            if memory.lock().waiting.is_urgent() {
                self.source.overdraw();
            }
            self.relocate_into_reserve(memory)
        } else {
            *operations = memory.lock().waiting.take();
            operations.extend(new);
            let upto = operations.back().map(|operation| operation.number);
            self.write_batch(memory, &moved, operations, upto)?;
            self.compaction_cursor = cursor;
            Ok(())
        }
    }

    /// Frees the oldest segments of a log that lacks space, if their live entries fit into half of the
    /// reserve. A few entries of an idle group would otherwise keep all later segments, which are removed
    /// only in order.
    fn relocate_into_reserve(&mut self, memory: &Mutex<WalState>) -> io::Result<()> {
        let kept_for_votes = disk_full::reserve(self.options.segment_bytes) / 2;
        while self.source.is_full() {
            let locked = memory.lock();
            let oldest = locked.files.keys().next().copied().unwrap_or(u64::MAX);
            let live_bytes = locked.index.live().bytes_in(oldest) as usize;
            drop(locked);
            if oldest >= self.active.segment_id.segment
                || !self.active.fits(self.batch_bytes(live_bytes, memory), kept_for_votes)
            {
                break;
            }
            let (moved, cursor) = self.load_live_entries(memory, oldest)?;
            self.compaction_cursor = cursor;
            if moved.is_empty() {
                break;
            }
            self.write_batch(memory, &moved, &VecDeque::new(), None)?;
        }
        Ok(())
    }

    /// Writes the relocated entries `moved` and then `operations` as one batch. `upto` is the number up to
    /// which all operations are then written, or `None` if this batch does not advance it.
    fn write_batch(
        &mut self,
        memory: &Mutex<WalState>,
        moved: &[(GroupId, LogEntry)],
        operations: &VecDeque<LogOperation>,
        upto: Option<u64>,
    ) -> io::Result<()> {
        let start_ns = (self.options.clock)();
        let mut batch = self.begin(memory);
        let mut locked = memory.lock();
        let commits = locked.take_commits(operations);
        for effect in commits.into_iter().chain(locked.new_markers(operations)) {
            batch.push(effect);
        }
        // Never defer the sync of a checkpoint or of relocated entries: old segments are removed right after
        // they are written.
        let deferred = locked.may_defer(operations)
            && moved.is_empty()
            && !self.active.is_fresh()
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

        let mut locked = memory.lock();
        for operation in operations {
            locked.histograms.wait.observe(start_ns.saturating_sub(operation.enqueued_ns) as f64 * 1e-9);
        }
        locked.count_batch(BatchStats { operations: operations.len(), bytes, relocated, sync_ns });
        self.retired.extend(locked.apply_batch(upto, effects, self.active.segment_id.segment));
        let evicted = locked.evict(self.options.cache_limits());
        drop(locked);
        drop(evicted);

        // Only a batch that changes the set of segments pays for an update of the end record.
        if self.end_record.active_segment != self.active.segment_id.segment || !self.retired.is_empty() {
            self.record_end(memory)?;
        }
        Ok(())
    }

    /// Durably records that the log reaches to its last batch, and then releases the obsolete segments.
    fn record_end(&mut self, memory: &Mutex<WalState>) -> io::Result<()> {
        self.sync_deferred(memory)?;
        mutant!(FlushedBeforeFsync => self.active.file.sync_data()?);

        let active_segment = self.active.segment_id.segment;
        let end = EndRecord {
            batch: self.next_batch - 1,
            oldest_segment: memory.lock().files.keys().next().copied().unwrap_or(active_segment),
            active_segment,
            active_bytes: self.active.size,
        };

        if self.end_record.advance_durably(&*self.disk, end)? {
            for retired in self.retired.drain(..) {
                self.source.retire(retired);
            }
        }
        Ok(())
    }

    /// Records the end of a log that is closing. An error fails the log permanently.
    pub(crate) fn close(&mut self, memory: &Mutex<WalState>) -> Completions {
        // After a failure, it is unknown which batches are durable.
        if memory.lock().failure.is_some() {
            return Completions::default();
        }

        match self.record_end(memory) {
            Ok(()) => Completions::default(),
            Err(error) => self.fail(memory, VecDeque::new(), &error),
        }
    }

    /// Writes a batch of relocated entries only, if the log is long and mostly garbage. Otherwise an idle
    /// node would keep all those segments until its next write. An error fails the log permanently.
    pub(crate) fn compact(&mut self, memory: &Mutex<WalState>) -> Completions {
        let written = self.compact_step(memory);
        self.compacting = matches!(written, Ok(true));
        written.map_or_else(|error| self.fail(memory, VecDeque::new(), &error), |_| Completions::default())
    }

    pub(crate) fn is_compacting(&self) -> bool {
        self.compacting
    }

    /// Returns whether [`Self::compact`] should run at once, because the log is about to shrink, or the
    /// segment for which the shrinking waits may be ready.
    pub(crate) fn has_shrink_step(&self, memory: &WalState) -> bool {
        memory.failure.is_none()
            && memory.waiting.is_empty()
            && (memory.shrink_requested || (memory.retry && self.is_active_obsolete()))
    }

    fn is_active_obsolete(&self) -> bool {
        self.active.segment_id.segment < self.obsolete_below
    }

    /// Begins to shrink the log, by declaring all segments obsolete, if that was requested and so little of
    /// the log is live that copying it is worthwhile. Returns whether the writer has moved to a new
    /// segment.
    fn shrink_step(&mut self, memory: &Mutex<WalState>) -> io::Result<bool> {
        let mut locked = memory.lock();
        if !self.has_shrink_step(&locked) {
            return Ok(false);
        }
        locked.retry = false;
        let begins = std::mem::take(&mut locked.shrink_requested)
            && locked.index.live().total() < locked.disk_bytes() / SPARSE_DIVISOR;
        drop(locked);
        if begins {
            self.obsolete_below = self.active.segment_id.segment + 1;
            self.source.restart(self.obsolete_below);
        }
        self.leave_obsolete_segment(memory)
    }

    /// Moves to the next segment if the active one is obsolete and the next one is ready. Returns whether
    /// it did. Writes do not wait for this move. If the next segment cannot be created, the error is
    /// ignored here, and is reported to the write that needs the segment.
    fn leave_obsolete_segment(&mut self, memory: &Mutex<WalState>) -> io::Result<bool> {
        if !self.is_active_obsolete() || self.stalled {
            return Ok(false);
        }
        let Ok(Some(file)) = self.take_next_segment(0, memory) else { return Ok(false) };
        self.switch_to(file, memory)?;
        // The checkpoint allows the segments without live entries to be removed.
        self.write_batch(memory, &[], &VecDeque::new(), None)?;
        Ok(true)
    }

    /// Runs one compaction step. Returns whether it made progress.
    fn compact_step(&mut self, memory: &Mutex<WalState>) -> io::Result<bool> {
        if self.shrink_step(memory)? {
            return Ok(true);
        }
        let locked = memory.lock();
        let is_shrinking = locked.files.keys().next().is_some_and(|&oldest| oldest < self.obsolete_below);
        // Large entries may leave new segments under half full, which must not cause endless compaction.
        let sparse_below = self.options.segment_bytes * locked.files.len() as u64 / SPARSE_DIVISOR;
        if locked.failure.is_some() || (!is_shrinking && locked.index.live().total() >= sparse_below) {
            return Ok(false);
        }
        drop(locked);
        let (moved, cursor) = self.entries_to_relocate(memory)?;
        if moved.is_empty() {
            return Ok(
                std::mem::replace(&mut self.compaction_cursor, cursor) != cursor && !cursor.is_at_start()
            );
        }
        if !self.ensure_space(moved.iter().map(|(_, entry)| entry.stored_bytes()).sum(), memory)? {
            return Ok(false);
        }
        self.write_batch(memory, &moved, &VecDeque::new(), None)?;
        self.compaction_cursor = cursor;
        Ok(true)
    }

    /// Writes a batch without entries, with the commit records that no append has carried. It proves that the
    /// previous batch was durable, so later corruption of that batch is not mistaken for a torn write. Also
    /// evicts expired entries from the cache, since the log is idle. Does nothing if the log is already
    /// sealed or out of space. An error fails the log permanently, along with any queued operations.
    pub(crate) fn seal(&mut self, memory: &Mutex<WalState>) -> Completions {
        if self.is_sealed() || memory.lock().failure.is_some() {
            return Completions::default();
        }
        self.sealed = true;
        match self.write_seal(memory) {
            Ok(()) => Completions::default(),
            Err(error) => self.fail(memory, VecDeque::new(), &error),
        }
    }

    fn write_seal(&mut self, memory: &Mutex<WalState>) -> io::Result<()> {
        self.sync_deferred(memory)?;
        let end = EndRecord { batch: self.next_batch - 1, ..self.end_record };

        let mut batch = self.begin(memory);
        let records_max = self.active.remaining_after(BATCH_HEADER_BYTES + ALIGN) / RECORD_BYTES_MAX;
        let mut locked = memory.lock();
        let markers: Vec<Effect> = locked.markers_after_sync().collect();
        for effect in markers.into_iter().chain(locked.take_all_commits()).take(records_max) {
            batch.push(effect);
        }
        drop(locked);
        let (effects, bytes, sync_ns) = self.commit(batch, false)?;
        let mut memory = memory.lock();
        for effect in effects {
            memory.index.apply(effect);
        }
        memory.count_batch(BatchStats { operations: 0, bytes, relocated: 0, sync_ns });
        let evicted = memory.evict(self.options.cache_limits());
        drop(memory);
        drop(evicted);

        // The end record is not synced, so that an occasional write costs no further sync. The new record
        // still survives a kill of this process. A power loss may bring back the previous one, which is
        // still a valid lower bound.
        self.end_record.advance(&*self.disk, end)
    }

    /// Retries preallocating the next segment, and makes the next flush check again for free space.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn retry(&mut self, memory: &Mutex<WalState>) {
        self.source.retry();
        memory.lock().retry = true;
    }

    /// Returns whether no seal is to be written: the log has one, the active segment has no batch yet, or a
    /// seal would not fit.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed || self.active.is_fresh() || !self.active.fits(BATCH_HEADER_BYTES, 0)
    }

    /// Switches to the next segment unless records of `bytes` fit into the active one. Returns `false` if
    /// they do not fit and the next segment is not ready.
    fn ensure_space(&mut self, bytes: usize, memory: &Mutex<WalState>) -> io::Result<bool> {
        if self.active.fits(self.batch_bytes(bytes, memory), disk_full::reserve(self.options.segment_bytes)) {
            return Ok(true);
        }
        let Some(file) = self.take_next_segment(bytes, memory)? else { return Ok(false) };
        self.switch_to(file, memory)?;
        Ok(true)
    }

    /// Returns the next segment, with space for records of `bytes`, or `None` if it is not ready.
    fn take_next_segment(
        &mut self,
        bytes: usize,
        memory: &Mutex<WalState>,
    ) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let segment = self.active.segment_id.segment + 1;
        if segment > SEGMENT_NUMBER_MAX {
            return Err(io::Error::other("the log has run out of segment numbers"));
        }
        let needed = HEADER_BYTES + BATCH_HEADER_BYTES + checkpoint_bytes(memory) + bytes + ALIGN;
        let needed = needed as u64 + disk_full::reserve(self.options.segment_bytes);
        self.source.take(segment, needed, self.active.next_zeros())
    }

    fn switch_to(&mut self, file: Arc<dyn DiskFile>, memory: &Mutex<WalState>) -> io::Result<()> {
        let segment = self.active.segment_id.segment + 1;
        let later_zeros = self.active.next_zeros();
        // Recovery relies on the old segment being durable before the first batch of the new one is written.
        self.sync_deferred(memory)?;
        if self.active.is_fresh() {
            self.write_batch(memory, &[], &VecDeque::new(), None)?;
        }
        memory.lock().add_segment(segment, file.clone())?;
        let zeros = std::mem::replace(&mut self.next_zeros, later_zeros);
        self.active = ActiveSegment::new(
            SegmentId { segment, ..self.active.segment_id },
            file,
            HEADER_BYTES as u64,
            zeros,
        )?;
        Ok(())
    }

    /// Returns an upper bound of the size of a batch with records of `bytes`.
    fn batch_bytes(&self, bytes: usize, memory: &Mutex<WalState>) -> usize {
        let checkpoint = if self.active.is_fresh() { checkpoint_bytes(memory) } else { 0 };
        BATCH_HEADER_BYTES + checkpoint + bytes + ALIGN
    }

    /// Begins a batch in the active segment. The first batch of a segment is a checkpoint of every vote and
    /// purge, so that earlier segments can be removed.
    fn begin(&mut self, memory: &Mutex<WalState>) -> LogBatch {
        let buffer = std::mem::take(&mut self.buffer);
        let mut batch = LogBatch::begin(self.active.segment_id.segment, self.active.offset, buffer);
        if self.active.is_fresh() {
            let memory = memory.lock();
            for effect in memory.index.checkpoint().into_iter().chain(memory.markers_after_sync()) {
                batch.push(effect);
            }
        }
        batch
    }

    /// Writes the batch, and syncs it unless that is deferred. Returns its effects, the number of bytes
    /// written, and the time of the sync in ns.
    fn commit(
        &mut self,
        mut batch: LogBatch,
        deferred: bool,
    ) -> io::Result<(Vec<Effect>, usize, Option<u64>)> {
        // This only completes the batch's header. It is unrelated to sealing the log.
        frame::seal(&mut batch.bytes, self.active.segment_id, self.next_batch)?;
        if self.unsynced_since_ns.is_some() {
            frame::mark_previous_unsynced(&mut batch.bytes);
        }
        let bytes = batch.bytes.len();
        let offset = self.active.offset;
        let segment = self.active.segment_id.segment;
        let context = |what| format!("{what} {bytes} bytes at byte {offset} of {}", segment_name(segment));
        mutant!(FlushedBeforeFsync => self.active.file.sync_data()?);
        self.active.write(&mut batch.bytes).map_err(|error| io_context(context("writing"))(error))?;
        let sync_ns = if deferred {
            self.unsynced_since_ns.get_or_insert_with(self.options.clock);
            None
        } else {
            Some(self.sync_active_segment().map_err(|error| io_context(context("syncing"))(error))?)
        };
        if !deferred {
            self.active.uncache_bulk();
        }
        self.next_batch += 1;
        self.buffer = batch.bytes;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_RETAINED_BYTES);
        Ok((batch.effects, bytes, sync_ns))
    }

    /// Returns the entries that compaction should relocate next, and the cursor after them. Compaction runs
    /// while the log shrinks, and when it has too many segments and either the oldest segment or the whole
    /// log is mostly garbage. The bytes per batch are limited. Relocated entries are written before the
    /// queued operations, which may purge or truncate them.
    ///
    /// Returns nothing while the writer is stalled. While the disk is full, returns entries only if
    /// relocating them frees more space than it uses.
    fn entries_to_relocate(&self, state: &Mutex<WalState>) -> io::Result<(Vec<(GroupId, LogEntry)>, Cursor)> {
        let memory = state.lock();
        let nothing = Ok((Vec::new(), self.compaction_cursor));
        let Some((&oldest, _)) = memory.files.first_key_value() else { return nothing };
        let segments = memory.files.len();
        let is_shrinking =
            oldest < self.obsolete_below && !self.is_active_obsolete() && !self.source.is_full();
        let is_long = segments > self.options.segments_max;
        if !(is_long || is_shrinking) || oldest >= self.active.segment_id.segment || self.stalled {
            return nothing;
        }
        let all_bytes = self.options.segment_bytes * segments as u64;
        let sparse = memory.index.live().bytes_in(oldest) < self.options.segment_bytes / SPARSE_DIVISOR;
        let dead = !self.source.is_full() && memory.index.live().total() < all_bytes / 2;
        if !(sparse || dead || is_shrinking) {
            return nothing;
        }
        drop(memory);
        self.load_live_entries(state, oldest)
    }

    /// Returns the next live entries of a segment, and the cursor after them.
    fn load_live_entries(
        &self,
        memory: &Mutex<WalState>,
        segment: u64,
    ) -> io::Result<(Vec<(GroupId, LogEntry)>, Cursor)> {
        let memory = memory.lock();
        let Relocation { entries, after, .. } =
            compaction::next(&memory.index, segment, self.compaction_cursor);
        let locations: Vec<_> = entries
            .into_iter()
            .map(|entry| (entry.group, memory.locate(entry.group, entry.id, entry.at)))
            .collect();
        drop(memory);
        let load = |(group, location): (GroupId, Option<EntryLocation>)| {
            Ok((group, location.ok_or(io::ErrorKind::NotFound)?.load()?))
        };
        Ok((locations.into_iter().map(load).collect::<io::Result<_>>()?, after))
    }
}

fn stored_bytes(operations: &VecDeque<LogOperation>) -> usize {
    operations.iter().map(|operation| operation.change.stored_bytes()).sum()
}

fn checkpoint_bytes(memory: &Mutex<WalState>) -> usize {
    let memory = memory.lock();
    memory.index.checkpoint_bytes() + memory.markers_after_sync().len() * RECORD_BYTES_MAX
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
