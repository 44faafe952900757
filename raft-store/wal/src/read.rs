//! The entries of a read request. They are located under the log's lock, and read without it.

use std::io;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::error::while_doing;
use crate::frame::segment_name;
use crate::record::{EntryId, LogEntry, LogPosition, read_entry};
use quorate_base::GroupId;
use quorate_base::blocking::{cores, side_by_side};

/// The number of bytes on disk from which a read is split over all cores. Only a starting node reads so much
/// at once, to apply its log. Later reads, which apply or send entries, are smaller.
const LONG_READ_BYTES: u64 = 2 << 20;

/// An entry to be read: from memory, or from its position on disk.
#[derive(Debug)]
pub(crate) enum FoundSegment {
    Cached(LogEntry),
    Stored { group: GroupId, id: EntryId, at: LogPosition, file: Arc<dyn DiskFile> },
}

impl FoundSegment {
    /// Returns the entry. If it is not in memory, reads it from disk and verifies it.
    pub(crate) fn load(self) -> io::Result<LogEntry> {
        match self {
            Self::Cached(entry) => Ok(entry),
            Self::Stored { group, id, at, file } => {
                let place = || {
                    let (file, offset, index) = (segment_name(at.segment), at.offset, id.index);
                    format!("reading entry {index} of group {group} at byte {offset} of {file}")
                };
                let mut record = vec![0; at.len as usize];
                file.read_at(at.offset, &mut record).map_err(|error| while_doing(place())(error))?;
                read_entry(&record.into(), group, id).map_err(|error| while_doing(place())(error.into()))
            }
        }
    }

    /// Returns whether [`FoundSegment::load`] reads the disk.
    pub(crate) fn is_stored(&self) -> bool {
        matches!(self, Self::Stored { .. })
    }

    /// Returns the bytes that the entry takes in a segment.
    pub(crate) fn stored_bytes(&self) -> u64 {
        match self {
            Self::Cached(entry) => entry.stored_bytes() as u64,
            Self::Stored { at, .. } => at.len.into(),
        }
    }
}

/// Loads all of these entries, in order.
pub(crate) fn load_all(found: Vec<FoundSegment>) -> io::Result<Vec<LogEntry>> {
    let bytes: u64 = found.iter().filter(|found| found.is_stored()).map(FoundSegment::stored_bytes).sum();
    if bytes < LONG_READ_BYTES {
        return found.into_iter().map(FoundSegment::load).collect();
    }
    let readers = cores();
    let share = found.len().div_ceil(readers);
    let mut found = found.into_iter();
    let shares = (0..readers).map(|_| found.by_ref().take(share).collect::<Vec<_>>()).collect();
    let read = side_by_side(shares, |share: Vec<_>| share.into_iter().map(FoundSegment::load).collect());
    let read = read.into_iter().collect::<io::Result<Vec<Vec<LogEntry>>>>()?;
    Ok(read.into_iter().flatten().collect())
}
