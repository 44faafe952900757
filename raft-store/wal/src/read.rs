//! WAL reads: entries are located under the log's lock and loaded after it is released.

use std::io;
use std::sync::Arc;

use quorate_primitives::GroupId;
use quorate_primitives::blocking::{cores, parallel_map};

use crate::disk::DiskFile;
use crate::error::io_context;
use crate::frame::segment_name;
use crate::record::{EntryId, LogEntry, LogPosition, read_entry};

/// Reads of at least this many bytes from disk are split across all cores. Only log replay at startup reads
/// this much at once.
const PARALLEL_READ_BYTES: u64 = 2 << 20;

/// An entry to be read: from memory, or from its position on disk.
#[derive(Debug)]
pub(crate) enum EntryLocation {
    Cached(LogEntry),
    Stored { group: GroupId, id: EntryId, at: LogPosition, file: Arc<dyn DiskFile> },
}

impl EntryLocation {
    /// Returns the entry. If it is not in memory, reads it from disk and verifies it.
    pub(crate) fn load(self) -> io::Result<LogEntry> {
        match self {
            Self::Cached(entry) => Ok(entry),
            Self::Stored { group, id, at, file } => {
                let context = || {
                    let file = segment_name(at.segment);
                    let offset = at.offset;
                    let index = id.index;
                    format!("reading entry {index} of group {group} at byte {offset} of {file}")
                };
                let mut record = vec![0; at.len as usize];
                file.read_at(at.offset, &mut record).map_err(|error| io_context(context())(error))?;
                read_entry(&record.into(), group, id).map_err(|error| io_context(context())(error.into()))
            }
        }
    }

    pub(crate) fn id(&self) -> EntryId {
        match self {
            Self::Cached(entry) => entry.id,
            Self::Stored { id, .. } => *id,
        }
    }

    pub(crate) fn is_stored(&self) -> bool {
        matches!(self, Self::Stored { .. })
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        match self {
            Self::Cached(entry) => entry.stored_bytes() as u64,
            Self::Stored { at, .. } => at.len.into(),
        }
    }
}

pub(crate) fn load_all(locations: Vec<EntryLocation>) -> io::Result<Vec<LogEntry>> {
    let bytes: u64 =
        locations.iter().filter(|location| location.is_stored()).map(EntryLocation::stored_bytes).sum();
    if bytes < PARALLEL_READ_BYTES {
        return locations.into_iter().map(EntryLocation::load).collect();
    }
    let readers = cores();
    let share = locations.len().div_ceil(readers);
    let mut locations = locations.into_iter();
    let shares = (0..readers).map(|_| locations.by_ref().take(share).collect::<Vec<_>>()).collect();
    let read = parallel_map(shares, |share: Vec<_>| share.into_iter().map(EntryLocation::load).collect());
    let read = read.into_iter().collect::<io::Result<Vec<Vec<LogEntry>>>>()?;
    Ok(read.into_iter().flatten().collect())
}
