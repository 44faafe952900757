//! WAL recovery: rebuilds the [`Index`] from a log directory and prepares the tail for new batches.
//!
//! The log is a series of numbered segment files, which contain consecutively numbered batches of records.
//! A batch is written only after the previous one was synced. A crash can therefore tear only the last
//! batch, and a valid batch header proves that all earlier batches were durable. The log ends at the first
//! offset without a valid batch. If a later batch header exists anywhere after that offset, the log is
//! corrupt and recovery fails. A corrupt last batch is indistinguishable from a torn one, so the writer
//! appends a batch without entries (a seal) when the log is idle or closed.
//!
//! The exception is a batch that is written while the sync of an earlier one is still deferred. Its header
//! is marked, and proves nothing about earlier batches. Any subset of such batches may survive a crash.
//! Those beyond the end of the log are erased, so that a later recovery cannot mistake them for a
//! continuation.
//!
//! A log that has lost its end looks like one that crashed earlier, so recovery also compares the log with
//! its [`EndRecord`], a file that states how far the log reaches. All checks come before the first change
//! to a segment or to that record, so a log that is refused once is refused again.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use quorate_primitives::{GroupId, mutant};

use crate::deferred_sync::Boot;
use crate::disk::{Disk, DiskFile};
use crate::end_record::EndRecord;
use crate::error::WalError;
use crate::frame::{
    BATCH_HEADER_BYTES, HEADER_BYTES, LogFrame, SegmentId, check_header, next_batch_header,
    parse_segment_name, segment_name,
};
use crate::index::Index;
use crate::options::{READ_BYTES, SEGMENT_NUMBER_MAX, WalOptions, next_segment_bytes};
use crate::record::{Effect, for_each_effect, groups_in, starts_with_checkpoint};
use crate::segment::{SPARE_SUFFIX, UNFINISHED_SUFFIX};
use crate::segment_reader::{Window, read_all};
use crate::{frame, segment};

const FIRST_SEGMENT: u64 = 1;
const FIRST_BATCH: u64 = 1;

/// A progress callback that receives the bytes read so far and the total.
pub(crate) type ReportProgress<'a> = &'a dyn Fn(u64, u64);

/// The result of recovery.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) index: Index,
    /// The segments of the log. New batches go to the last one.
    pub(crate) files: BTreeMap<u64, Arc<dyn DiskFile>>,
    /// The segment to continue, and the log's salt: a random number in all its headers, which distinguishes
    /// them from those of other logs and from client data.
    pub(crate) segment_id: SegmentId,
    /// The offset in the last segment at which the next batch begins.
    pub(crate) offset: u64,
    pub(crate) next_batch: u64,
    /// Whether the log is sealed, which means that its last batch is empty.
    pub(crate) sealed: bool,
    /// The preallocated, still empty segment after the last one, if it exists.
    pub(crate) prepared: Option<Arc<dyn DiskFile>>,
    /// The size of the last segment that is in use.
    pub(crate) active_bytes: u64,
    /// The names of files that can be recycled as segments.
    pub(crate) spares: Vec<String>,
    /// Identifies the current boot of the machine. Appends whose sync was deferred in an earlier boot may
    /// be lost.
    pub(crate) boot: Boot,
    /// The end record that is on disk.
    pub(crate) end_record: EndRecord,
}

/// Reads the log in `disk`. Creates the first segment if the directory is empty.
pub(crate) fn recover(
    disk: &dyn Disk,
    options: &WalOptions,
    progress: ReportProgress,
) -> Result<Recovered, WalError> {
    let names = disk.list().map_err(WalError::io("the log directory"))?;
    let boot = Boot::current(options.boot_id, &names);
    let mut end_records = EndRecord::all_in(&names);
    let end_record = end_records.pop();
    let (segments, spares) = classify_files(disk, names)?;

    end_record.unwrap_or_default().check_segments(&segments)?;
    let Some(&oldest) = segments.first() else {
        return create_empty(disk, spares, boot, options);
    };

    let mut files = BTreeMap::new();
    for segment in segments {
        let name = segment_name(segment);
        files.insert(segment, disk.open(&name).map_err(WalError::io(&name))?);
    }
    let mut scan = SegmentScan::new(oldest);
    read_all(&files, progress, |segment, window| scan.scan_segment(segment, window))?;
    scan.finish()?;

    let active = scan.segment_id.segment;
    let active_bytes = files.get(&active).map_or(Ok(0), |file| file.size());
    let active_bytes = active_bytes.map_err(WalError::io(&segment_name(active)))?;
    let mut end_record = end_record.ok_or(WalError::MissingEndRecord)?;
    scan.check_end(end_record, active_bytes)?;

    for outdated in end_records {
        outdated.remove(disk).map_err(WalError::io("the log directory"))?;
    }
    let next_bytes = next_segment_bytes(active_bytes, options.segment_bytes);
    let prepared = truncate_tail(disk, &scan, &mut files, next_bytes)?;

    // Every recovered batch is durable now, and the node may act on it, so the record must include it.
    let batch = scan.next_batch - 1;
    let end = EndRecord { batch, oldest_segment: oldest, active_segment: active, active_bytes };
    end_record.advance_durably(disk, end).map_err(WalError::io("the log directory"))?;

    let SegmentScan { index, segment_id, offset, next_batch, last, .. } = scan;
    let sealed = last.is_some_and(|(from, to)| to - from == BATCH_HEADER_BYTES);
    Ok(Recovered {
        index,
        files,
        segment_id,
        offset: offset as u64,
        next_batch,
        sealed,
        active_bytes,
        prepared,
        spares,
        boot,
        end_record,
    })
}

fn create_empty(
    disk: &dyn Disk,
    spares: Vec<String>,
    boot: Boot,
    options: &WalOptions,
) -> Result<Recovered, WalError> {
    for spare in spares {
        disk.remove(&spare).map_err(WalError::io(&spare))?;
    }

    // The end record is created first, so that a crash never leaves a segment without one.
    let mut end_record = EndRecord::default();
    end_record.create(disk).and_then(|()| disk.sync_dir()).map_err(WalError::io("the log directory"))?;

    let segment_id = SegmentId { salt: options.salt, segment: FIRST_SEGMENT };
    let bytes = next_segment_bytes(0, options.segment_bytes);
    let file = segment::create(disk, segment_id, bytes, segment::ZeroFill::Written)
        .map_err(WalError::io(&segment_name(FIRST_SEGMENT)))?;

    let end = EndRecord {
        batch: 0,
        oldest_segment: FIRST_SEGMENT,
        active_segment: FIRST_SEGMENT,
        active_bytes: bytes,
    };
    end_record.advance_durably(disk, end).map_err(WalError::io("the log directory"))?;

    Ok(Recovered {
        index: Index::default(),
        files: BTreeMap::from([(FIRST_SEGMENT, file)]),
        segment_id,
        offset: HEADER_BYTES as u64,
        next_batch: FIRST_BATCH,
        sealed: false,
        active_bytes: bytes,
        prepared: None,
        spares: Vec::new(),
        boot,
        end_record,
    })
}

/// Returns the sorted segment numbers and the spare files. Removes incomplete segments.
fn classify_files(disk: &dyn Disk, names: Vec<String>) -> Result<(Vec<u64>, Vec<String>), WalError> {
    for name in names.iter().filter(|name| name.ends_with(UNFINISHED_SUFFIX)) {
        disk.remove(name).map_err(WalError::io(name))?;
    }
    let mut segments: Vec<u64> = names.iter().filter_map(|name| parse_segment_name(name)).collect();
    segments.sort_unstable();
    for pair in segments.windows(2) {
        if pair[1] != pair[0] + 1 {
            return Err(WalError::MissingSegment { file: segment_name(pair[0] + 1) });
        }
    }
    Ok((segments, names.into_iter().filter(|name| name.ends_with(SPARE_SUFFIX)).collect()))
}

/// The state of the recovery scan.
#[derive(Debug)]
struct SegmentScan {
    index: Index,
    /// The number of the oldest segment.
    oldest: u64,
    /// The end of the log: the segment and the offset after the last valid batch.
    segment_id: SegmentId,
    offset: usize,
    next_batch: u64,
    /// The byte range of the last valid batches: those not known to be synced. It is `None` until a valid
    /// batch has been found.
    last: Option<(usize, usize)>,
    /// The offsets of batches beyond the end of the log that were written after a deferred sync.
    strays: Vec<usize>,
    /// The segment and offset of the first invalid batch at or after which there is a valid header. It is a
    /// torn write unless a valid batch follows.
    broken: Option<(u64, usize)>,
    /// The highest batch number in the header of a valid batch, or of the invalid batch directly after one.
    newest: u64,
    /// The groups whose records are readable after the last valid batch of each segment, for corruption error
    /// messages.
    groups: BTreeMap<u64, Vec<GroupId>>,
}

impl SegmentScan {
    fn new(oldest: u64) -> Self {
        Self {
            index: Index::default(),
            oldest,
            segment_id: SegmentId { salt: 0, segment: oldest },
            offset: HEADER_BYTES,
            next_batch: FIRST_BATCH,
            last: None,
            strays: Vec::new(),
            broken: None,
            newest: 0,
            groups: BTreeMap::new(),
        }
    }

    fn scan_segment(&mut self, segment: u64, window: &mut Window<'_>) -> Result<(), WalError> {
        if segment > SEGMENT_NUMBER_MAX || u32::try_from(window.size()).is_err() {
            return Err(corrupt(segment, 0, "segment size or number exceeds the maximum"));
        }
        let segment_id = check_header(segment, window.at(0, HEADER_BYTES)?)?;
        if segment == self.oldest {
            self.segment_id = segment_id;
        } else if segment_id.salt != self.segment_id.salt {
            return Err(corrupt(segment, 0, "the segment belongs to a different log"));
        }
        let mut at = HEADER_BYTES;
        while let Some(head) = frame::batch_header(segment_id, window.at(at, BATCH_HEADER_BYTES)?, 0) {
            let bytes = window.at(at, head.batch_bytes())?;
            let Some(frame) = frame::parse(segment_id, bytes) else { break };
            self.apply_batch(segment_id, at, frame, &bytes[frame.records..frame.records_end])?;
            let unsynced = self.last.filter(|_| !head.follows_sync);
            self.last = Some((unsynced.map_or(at, |(from, _)| from), at + frame.records_end));
            at += frame.end;
        }
        self.scan_tail(segment_id, at, window)
    }

    fn apply_batch(
        &mut self,
        segment_id: SegmentId,
        at: usize,
        frame: LogFrame,
        records: &[u8],
    ) -> Result<(), WalError> {
        let segment = segment_id.segment;

        // A torn write is always the last write, so a valid batch after an invalid one means corruption.
        if let Some((segment, at)) = self.broken {
            return Err(self.corruption_at(
                segment,
                at,
                "invalid batch followed by a valid one in a later segment",
            ));
        }
        if self.last.is_none() && !(segment == self.oldest && starts_with_checkpoint(records)) {
            // The oldest batch must contain every vote, because the segments that originally recorded them
            // were removed.
            return Err(corrupt(
                self.oldest,
                HEADER_BYTES,
                "the oldest segment does not start with a checkpoint",
            ));
        }
        if self.last.is_some() && frame.batch != self.next_batch {
            return Err(self.corruption_at(
                self.segment_id.segment,
                self.offset,
                "a batch is missing here: the \
                sequence numbers of the log's write batches have a gap",
            ));
        }

        let index = &mut self.index;
        let apply = |effect| {
            if mutant!(ForgetVote) && matches!(effect, Effect::Vote { .. }) {
                return;
            }
            index.apply(effect);
        };
        for_each_effect(segment, (at + frame.records) as u64, records, apply).map_err(|error| {
            corrupt(segment, at, format!("invalid record in a batch with a valid checksum: {error}"))
        })?;

        self.next_batch = frame.batch + 1;
        self.newest = self.newest.max(frame.batch);
        self.segment_id = segment_id;
        self.offset = at + frame.end;
        Ok(())
    }

    /// Scans the bytes after a segment's last valid batch, which may be zeros, leftovers in a recycled file,
    /// or corruption.
    fn scan_tail(
        &mut self,
        segment_id: SegmentId,
        at: usize,
        window: &mut Window<'_>,
    ) -> Result<(), WalError> {
        let broken = frame::batch_header(segment_id, window.at(at, BATCH_HEADER_BYTES)?, 0)
            .map_or(0, |head| head.batch_bytes());
        let records = window.at(at, broken.max(READ_BYTES))?.get(BATCH_HEADER_BYTES..).unwrap_or_default();
        self.groups.insert(segment_id.segment, groups_in(records));

        let mut from = at;
        loop {
            let bytes = window.at(from, BATCH_HEADER_BYTES)?;
            let Some(last) = bytes.len().checked_sub(BATCH_HEADER_BYTES) else { return Ok(()) };
            let Some((distance, head)) = next_batch_header(segment_id, bytes, 0) else {
                from += (last + 1).next_multiple_of(frame::ALIGN);
                continue;
            };

            // A header right at the end of the log may be a torn write. A later one is harmless only if it
            // was written after a deferred sync; otherwise it proves that the invalid batch had been durable.
            if from + distance == at {
                self.newest = self.newest.max(head.batch);
            } else if !head.follows_sync && self.last.is_some() && segment_id == self.segment_id {
                self.strays.push(from + distance);
            } else {
                // A segment's first batch always follows a sync, so it also proves that this is corruption.
                return Err(self.corruption_at(
                    segment_id.segment,
                    at,
                    "invalid batch followed by a later batch, so it is not a torn final write",
                ));
            }

            self.broken.get_or_insert((segment_id.segment, at));
            from += distance + frame::ALIGN;
        }
    }

    fn finish(&self) -> Result<(), WalError> {
        // A torn batch has the number `next_batch`. A higher number means that durable batches are missing.
        if self.newest > self.next_batch {
            return Err(self.corruption_at(
                self.segment_id.segment,
                self.offset,
                "a batch is missing here: the \
                sequence numbers of the log's write batches have a gap",
            ));
        }
        if self.last.is_none() && self.oldest != FIRST_SEGMENT {
            return Err(corrupt(self.oldest, HEADER_BYTES, "the oldest segment has no valid batch"));
        }
        self.index.check()
    }

    /// Checks that the log reaches as far as `record` states. `active_bytes` is the size of the segment in
    /// which the scan has ended.
    fn check_end(&self, record: EndRecord, active_bytes: u64) -> Result<(), WalError> {
        let segment = record.active_segment;
        let ends_in_segment = self.segment_id.segment == segment;
        let offset = if ends_in_segment { self.offset } else { HEADER_BYTES };

        let last_batch = self.next_batch - 1;
        if last_batch < record.batch {
            let what = format!(
                "the log has lost its end: it stops after batch {last_batch}, but batch {} was durable",
                record.batch
            );
            return Err(corrupt(segment, offset, what));
        }

        // After a crash, the record does not count the latest batches. A shortened file has lost none of them
        // only if unused space still follows its last batch.
        let has_unused_space = self.broken.is_none() && (offset + BATCH_HEADER_BYTES) as u64 <= active_bytes;
        if ends_in_segment && active_bytes < record.active_bytes && !has_unused_space {
            let what = format!(
                "the log has lost its end: the file was shortened from {} to {active_bytes} bytes",
                record.active_bytes
            );
            return Err(corrupt(segment, offset, what));
        }

        Ok(())
    }

    fn corruption_at(&self, segment: u64, offset: usize, what: &str) -> WalError {
        match self.groups.get(&segment).filter(|groups| !groups.is_empty()) {
            Some(groups) => corrupt(segment, offset, format!("{what}; affected groups: {groups:?}")),
            None => corrupt(segment, offset, what.to_owned()),
        }
    }
}

fn corrupt(segment: u64, offset: usize, what: impl Into<std::borrow::Cow<'static, str>>) -> WalError {
    WalError::Corrupt { file: segment_name(segment), offset: offset as u64, what: what.into() }
}

/// Truncates the log after the last valid batch. Makes that batch and all segment names durable, because the
/// previous process may have been killed before it did. Keeps a preallocated next segment, because a full
/// disk might not fit a new one.
///
/// The last batch is rewritten before the sync. After a failed sync it may be in the page cache but not on
/// disk, and a sync alone would not write it again.
fn truncate_tail(
    disk: &dyn Disk,
    scan: &SegmentScan,
    files: &mut BTreeMap<u64, Arc<dyn DiskFile>>,
    next_bytes: u64,
) -> Result<Option<Arc<dyn DiskFile>>, WalError> {
    let mut prepared = None;
    for (segment, file) in files.split_off(&(scan.segment_id.segment + 1)).into_iter().rev() {
        let name = segment_name(segment);
        let is_full_size = file.size().map_err(WalError::io(&name))? >= next_bytes;
        if segment == scan.segment_id.segment + 1 && is_full_size {
            let blanked =
                segment::erase_batch_header(&*file, HEADER_BYTES as u64).and_then(|()| file.sync_data());
            blanked.map_err(WalError::io(&name))?;
            prepared = Some(file);
        } else {
            segment::remove(disk, segment).map_err(WalError::io(&name))?;
        }
    }
    disk.sync_dir().map_err(WalError::io("the log directory"))?;
    if let Some(file) = files.get(&scan.segment_id.segment) {
        rewrite_tail(scan, &**file).map_err(WalError::io(&segment_name(scan.segment_id.segment)))?;
    }
    Ok(prepared)
}

fn rewrite_tail(scan: &SegmentScan, file: &dyn DiskFile) -> io::Result<()> {
    if let Some((from, to)) = scan.last {
        let mut batch = vec![0; to - from];
        file.read_at(from as u64, &mut batch)?;
        file.write_at(from as u64, &batch)?;
    }
    if let Some((segment, at)) = scan.broken {
        tracing::warn!(file = segment_name(segment), at, "truncating a torn batch at the end of the log");
    }
    for &at in scan.strays.iter().chain([&scan.offset]) {
        segment::erase_batch_header(file, at as u64)?;
    }
    file.sync_data()
}
