//! Reads a log directory back into an [`Index`], and prepares the end of the log for new batches.
//!
//! A batch is written only after the one before it was synced. So a crash can damage only the last batch, and
//! an intact head of a batch proves that all batches before it were whole on disk. The log ends at the first
//! place that holds no valid batch. If there is the head of a later batch anywhere after that place, it is
//! damage, and the log is refused. A last batch that is damaged looks the same as a torn one. Therefore the
//! log writes an empty batch after it when it is idle or closed (`writer`), and from then on it is no longer
//! the last.
//!
//! Batches that follow a deferred sync are the exception, and their heads say so. They prove nothing, and a crash may
//! keep any of them. Those behind the end of the log are erased, so that they cannot continue it later.

use quorate_base::mutant;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::deferred_sync::Boot;
use crate::disk::{Disk, DiskFile};
use crate::error::WalError;
use crate::frame;
use crate::frame::{FRAME_BYTES, HEADER_BYTES, Home, LogFrame, check_header, next_head, segment_name, segment_of};
use crate::index::Index;
use crate::options::{READ_BYTES, SEGMENT_NUMBER_MAX, WalOptions};
use crate::segment_reader::{Window, read_all};
use crate::record::{Effect, for_each_effect, groups_in, starts_with_checkpoint};
use crate::segment;
use crate::segment::{SPARE_SUFFIX, UNFINISHED_SUFFIX};
use quorate_base::GroupId;

const FIRST_SEGMENT: u64 = 1;
const FIRST_BATCH: u64 = 1;

/// A function that is called with the bytes read so far and the bytes in all.
pub(crate) type ReportProgress<'a> = &'a dyn Fn(u64, u64);

/// A log that was read back.
#[derive(Debug)]
pub(crate) struct Recovered {
    /// The content of the log.
    pub(crate) index: Index,
    /// The segments of the log. New batches go to the last one.
    pub(crate) files: BTreeMap<u64, Arc<dyn DiskFile>>,
    /// The salt of the log, and the segment to continue.
    pub(crate) home: Home,
    /// The offset in that segment at which the next batch begins.
    pub(crate) offset: u64,
    /// The number of the next batch.
    pub(crate) next_batch: u64,
    /// Whether the last batch is an empty one.
    pub(crate) sealed: bool,
    /// The segment after the last one, if it was prepared. It holds nothing yet.
    pub(crate) prepared: Option<Arc<dyn DiskFile>>,
    /// The names of files that may become segments.
    pub(crate) spares: Vec<String>,
    pub(crate) boot: Boot,
}

/// Reads the log in `disk`. Creates the first segment if the directory is empty.
pub(crate) fn recover(
    disk: &dyn Disk,
    options: &WalOptions,
    progress: ReportProgress,
) -> Result<Recovered, WalError> {
    let names = disk.list().map_err(WalError::io("the log directory"))?;
    let boot = Boot::of(options.boot_id, &names);
    let (segments, spares) = sort_out(disk, names)?;
    let Some(&oldest) = segments.first() else {
        return empty(disk, spares, boot, options);
    };
    let mut files = BTreeMap::new();
    for segment in segments {
        let name = segment_name(segment);
        files.insert(segment, disk.open(&name).map_err(WalError::io(&name))?);
    }
    let mut scan = SegmentScan::new(oldest);
    read_all(&files, progress, |segment, window| scan.segment(segment, window))?;
    scan.finish()?;
    let prepared = cut(disk, &scan, &mut files, options.segment_bytes)?;
    let SegmentScan { index, home, offset, next_batch, last, .. } = scan;
    let sealed = last.is_some_and(|(from, to)| to - from == FRAME_BYTES);
    Ok(Recovered { index, files, home, offset: offset as u64, next_batch, sealed, prepared, spares, boot })
}

fn empty(
    disk: &dyn Disk,
    spares: Vec<String>,
    boot: Boot,
    options: &WalOptions,
) -> Result<Recovered, WalError> {
    for spare in spares {
        disk.remove(&spare).map_err(WalError::io(&spare))?;
    }
    let home = Home { salt: options.salt, segment: FIRST_SEGMENT };
    let file = segment::create(disk, home, options.segment_bytes, segment::Zeros::Written)
        .map_err(WalError::io(&segment_name(FIRST_SEGMENT)))?;
    Ok(Recovered {
        index: Index::default(),
        files: BTreeMap::from([(FIRST_SEGMENT, file)]),
        home,
        offset: HEADER_BYTES as u64,
        next_batch: FIRST_BATCH,
        sealed: false,
        prepared: None,
        spares: Vec::new(),
        boot,
    })
}

/// Returns the existing segments, in order, and the spares. Removes segments that were not complete.
fn sort_out(disk: &dyn Disk, names: Vec<String>) -> Result<(Vec<u64>, Vec<String>), WalError> {
    for name in names.iter().filter(|name| name.ends_with(UNFINISHED_SUFFIX)) {
        disk.remove(name).map_err(WalError::io(name))?;
    }
    let mut segments: Vec<u64> = names.iter().filter_map(|name| segment_of(name)).collect();
    segments.sort_unstable();
    for pair in segments.windows(2) {
        if pair[1] != pair[0] + 1 {
            return Err(WalError::MissingSegment { file: segment_name(pair[0] + 1) });
        }
    }
    Ok((segments, names.into_iter().filter(|name| name.ends_with(SPARE_SUFFIX)).collect()))
}

/// The part of the log that was read so far.
#[derive(Debug)]
struct SegmentScan {
    index: Index,
    oldest: u64,
    /// The end of the log: the segment and the offset after the last valid batch.
    home: Home,
    offset: usize,
    next_batch: u64,
    /// The start and the end of the last valid batches: those that are not known to be synced.
    last: Option<(usize, usize)>,
    /// The offsets of batches behind the end of the log that followed a deferred sync.
    strays: Vec<usize>,
    /// The first place with an intact head but no valid batch. It is a torn batch unless another one follows.
    broken: Option<(u64, usize)>,
    /// The highest batch number in an intact head.
    newest: u64,
    /// The groups whose records can be read after the last valid batch of each segment. An error message
    /// names them if that place is damaged.
    groups: BTreeMap<u64, Vec<GroupId>>,
}

impl SegmentScan {
    fn new(oldest: u64) -> Self {
        Self {
            index: Index::default(),
            oldest,
            home: Home { salt: 0, segment: oldest },
            offset: HEADER_BYTES,
            next_batch: FIRST_BATCH,
            last: None,
            strays: Vec::new(),
            broken: None,
            newest: 0,
            groups: BTreeMap::new(),
        }
    }

    fn segment(&mut self, segment: u64, window: &mut Window<'_>) -> Result<(), WalError> {
        if segment > SEGMENT_NUMBER_MAX || u32::try_from(window.size()).is_err() {
            return Err(corrupt(segment, 0, "no log makes a segment so large, or so many of them"));
        }
        let home = check_header(segment, window.at(0, HEADER_BYTES)?)?;
        if segment == self.oldest {
            self.home = home;
        } else if home.salt != self.home.salt {
            return Err(corrupt(segment, 0, "a segment of another log"));
        }
        let mut at = HEADER_BYTES;
        while let Some(head) = frame::head(home, window.at(at, FRAME_BYTES)?, 0) {
            let bytes = window.at(at, head.batch_bytes())?;
            let Some(frame) = frame::parse(home, bytes) else { break };
            self.batch(home, at, frame, &bytes[frame.records..frame.records_end])?;
            let unsynced = self.last.filter(|_| !head.follows_sync);
            self.last = Some((unsynced.map_or(at, |(from, _)| from), at + frame.records_end));
            at += frame.end;
        }
        self.rest(home, at, window)
    }

    /// Applies a valid batch at `at` with these records.
    fn batch(&mut self, home: Home, at: usize, frame: LogFrame, records: &[u8]) -> Result<(), WalError> {
        let segment = home.segment;
        if let Some((segment, at)) = self.broken {
            return Err(self.damage(segment, at, "no valid batch here, but one in a later segment"));
        }
        if self.last.is_none() && !(segment == self.oldest && starts_with_checkpoint(records)) {
            // The oldest batch must hold every vote, because the segments that held them before are removed.
            return Err(corrupt(
                self.oldest,
                HEADER_BYTES,
                "the oldest segment does not start with a checkpoint",
            ));
        }
        if self.last.is_some() && frame.batch != self.next_batch {
            return Err(self.damage(self.home.segment, self.offset, "a batch is missing here"));
        }
        let index = &mut self.index;
        let apply = |effect| {
            if !(mutant!(ForgetVote) && matches!(effect, Effect::Vote { .. })) {
                index.apply(effect);
            }
        };
        for_each_effect(segment, (at + frame.records) as u64, records, apply).map_err(|error| {
            corrupt(segment, at, format!("a valid batch with a record that is none: {error}"))
        })?;
        self.next_batch = frame.batch + 1;
        self.newest = self.newest.max(frame.batch);
        (self.home, self.offset) = (home, at + frame.end);
        Ok(())
    }

    /// Examines what follows the last valid batch of a segment: nothing, remains of an earlier use of the
    /// file, or damage.
    fn rest(&mut self, home: Home, at: usize, window: &mut Window<'_>) -> Result<(), WalError> {
        let broken = frame::head(home, window.at(at, FRAME_BYTES)?, 0).map_or(0, |head| head.batch_bytes());
        let records = window.at(at, broken.max(READ_BYTES))?.get(FRAME_BYTES..).unwrap_or_default();
        self.groups.insert(home.segment, groups_in(records));
        let mut from = at;
        loop {
            let bytes = window.at(from, FRAME_BYTES)?;
            let Some(last) = bytes.len().checked_sub(FRAME_BYTES) else { return Ok(()) };
            let Some((behind, head)) = next_head(home, bytes, 0) else {
                from += last / frame::ALIGN * frame::ALIGN + frame::ALIGN;
                continue;
            };
            if from + behind == at {
                self.newest = self.newest.max(head.batch);
            } else if !head.follows_sync && self.last.is_some() && home == self.home {
                self.strays.push(from + behind);
            } else {
                // The first batch of a segment is never deferred, so it was synced too.
                return Err(self.damage(home.segment, at, "no valid batch here, but one behind it"));
            }
            self.broken.get_or_insert((home.segment, at));
            from += behind + frame::ALIGN;
        }
    }

    fn finish(&self) -> Result<(), WalError> {
        if self.newest > self.next_batch {
            return Err(self.damage(self.home.segment, self.offset, "a batch is missing here"));
        }
        if self.last.is_none() && self.oldest != FIRST_SEGMENT {
            return Err(corrupt(self.oldest, HEADER_BYTES, "the oldest segment has no valid batch"));
        }
        self.index.check()
    }

    /// Returns the error for damage at a place that should hold a batch. It names the groups of the records
    /// that can be read there.
    fn damage(&self, segment: u64, offset: usize, what: &str) -> WalError {
        match self.groups.get(&segment).filter(|groups| !groups.is_empty()) {
            Some(groups) => {
                corrupt(segment, offset, format!("{what}; records of groups {groups:?} can be read there"))
            }
            None => corrupt(segment, offset, what.to_owned()),
        }
    }
}

fn corrupt(segment: u64, offset: usize, what: impl Into<std::borrow::Cow<'static, str>>) -> WalError {
    WalError::Corrupt { file: segment_name(segment), offset: offset as u64, what: what.into() }
}

/// Cuts the log off after the last valid batch. Makes that batch and the names of all segments durable,
/// because the previous process may have been killed just before it did. Keeps the next segment if it was
/// prepared, because a full disk might have no room for another.
///
/// The last batch is written again before the sync. After a failed sync the kernel may have the batch in its
/// cache although the disk never got it, and a sync alone would not write it again.
fn cut(
    disk: &dyn Disk,
    scan: &SegmentScan,
    files: &mut BTreeMap<u64, Arc<dyn DiskFile>>,
    segment_bytes: u64,
) -> Result<Option<Arc<dyn DiskFile>>, WalError> {
    let mut prepared = None;
    for (segment, file) in files.split_off(&(scan.home.segment + 1)).into_iter().rev() {
        let name = segment_name(segment);
        let whole = file.size().map_err(WalError::io(&name))? >= segment_bytes;
        if segment == scan.home.segment + 1 && whole {
            let blanked = segment::blank(&*file, HEADER_BYTES as u64).and_then(|()| file.sync_data());
            blanked.map_err(WalError::io(&name))?;
            prepared = Some(file);
        } else {
            segment::remove(disk, segment).map_err(WalError::io(&name))?;
        }
    }
    disk.sync_dir().map_err(WalError::io("the log directory"))?;
    if let Some(file) = files.get(&scan.home.segment) {
        renew(scan, &**file).map_err(WalError::io(&segment_name(scan.home.segment)))?;
    }
    Ok(prepared)
}

fn renew(scan: &SegmentScan, file: &dyn DiskFile) -> io::Result<()> {
    if let Some((from, to)) = scan.last {
        let mut batch = vec![0; to - from];
        file.read_at(from as u64, &mut batch)?;
        file.write_at(from as u64, &batch)?;
    }
    if let Some((segment, at)) = scan.broken {
        tracing::warn!(file = segment_name(segment), at, "cutting a torn batch off the end of the log");
    }
    for &at in scan.strays.iter().chain([&scan.offset]) {
        segment::blank(file, at as u64)?;
    }
    file.sync_data()
}
