//! The end record: an empty file whose name states how far the log reaches.
//!
//! Segments alone cannot show that their end is lost, because a shorter log looks like one that crashed
//! earlier. Recovery therefore refuses a log that has less than its end record states.
//!
//! The record is a lower bound. It counts only batches that are synced, and it moves past a segment before
//! that segment is removed, so no crash can leave a log with less. It is a file name because a rename is
//! atomic and writes no data: the record cannot be torn or truncated, and it can change on a full disk.

use std::io;

use crate::disk::Disk;
use crate::error::{WalError, io_context, is_disk_full};
use crate::frame::segment_name;

const SUFFIX: &str = ".end";

/// The part of a log that is known to be durable. Of two records, the newer one compares as greater.
///
/// The default value belongs to a log whose first segment is still being created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndRecord {
    /// The number of the last batch that is known to be synced, or 0 if there is none.
    pub(crate) batch: u64,
    /// The oldest segment that the log needs.
    pub(crate) oldest_segment: u64,
    /// The segment that is being written. Segment numbers begin at 1, so 0 means none.
    pub(crate) active_segment: u64,
    /// The size of the active segment's file. Segments are preallocated, so no crash changes it.
    pub(crate) active_bytes: u64,
}

impl EndRecord {
    fn name(self) -> String {
        let Self { batch, oldest_segment, active_segment, active_bytes } = self;
        format!("segments-{oldest_segment}-{active_segment}.bytes-{active_bytes}.batch-{batch}{SUFFIX}")
    }

    fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.split(['-', '.']).filter_map(|part| part.parse().ok());
        let record = Self {
            oldest_segment: numbers.next()?,
            active_segment: numbers.next()?,
            active_bytes: numbers.next()?,
            batch: numbers.next()?,
        };

        (record.name() == name).then_some(record)
    }

    /// Returns the records among a directory's file names, oldest first. There are several only if one
    /// directory was copied over another.
    pub(crate) fn all_in(names: &[String]) -> Vec<Self> {
        let mut records: Vec<Self> = names.iter().filter_map(|name| Self::parse(name)).collect();
        records.sort_unstable();
        records
    }

    /// Checks that the first and the last recorded segment are among `segments`, which are sorted.
    pub(crate) fn check_segments(self, segments: &[u64]) -> Result<(), WalError> {
        let is_missing = |segment: &u64| *segment != 0 && segments.binary_search(segment).is_err();

        match [self.oldest_segment, self.active_segment].into_iter().find(is_missing) {
            Some(segment) => Err(WalError::MissingSegment { file: segment_name(segment) }),
            None => Ok(()),
        }
    }

    /// Creates the record's file. This is durable after [`Disk::sync_dir`].
    pub(crate) fn create(self, disk: &dyn Disk) -> io::Result<()> {
        disk.create(&self.name()).map(drop)
    }

    /// Removes the record's file. This is durable after [`Disk::sync_dir`].
    pub(crate) fn remove(self, disk: &dyn Disk) -> io::Result<()> {
        disk.remove(&self.name())
    }

    /// Replaces this record with `new` without a sync, so a power loss may bring the old one back.
    pub(crate) fn advance(&mut self, disk: &dyn Disk, new: Self) -> io::Result<()> {
        let renamed = self.rename(disk, new);
        tolerate_full_disk(renamed).map(drop)
    }

    /// Replaces this record with `new` durably. Returns `false` if the disk is too full even for that.
    pub(crate) fn advance_durably(&mut self, disk: &dyn Disk, new: Self) -> io::Result<bool> {
        let synced = self.rename(disk, new).and_then(|()| disk.sync_dir());
        tolerate_full_disk(synced)
    }

    fn rename(&mut self, disk: &dyn Disk, new: Self) -> io::Result<()> {
        if *self == new {
            return Ok(());
        }

        match disk.rename(&self.name(), &new.name()) {
            // The file was deleted while the log was open. Create it again, because the next start would be
            // refused without it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => new.create(disk)?,
            renamed => renamed?,
        }

        *self = new;
        Ok(())
    }
}

/// Returns whether the record was changed. A full disk is not an error, because the old record stays true.
fn tolerate_full_disk(changed: io::Result<()>) -> io::Result<bool> {
    match changed {
        Ok(()) => Ok(true),
        Err(error) if is_disk_full(&error) => {
            tracing::debug!(%error, "cannot update the log's end record; the previous one stays in use");
            Ok(false)
        }
        Err(error) => Err(io_context("updating the log's end record")(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_names_are_end_records() {
        let record = EndRecord { batch: 90, oldest_segment: 2, active_segment: 3, active_bytes: 4096 };
        assert_eq!(EndRecord::parse("segments-2-3.bytes-4096.batch-90.end"), Some(record));

        for name in ["segments-2-3.bytes-4096.batch-90.end.bak", "segments-2-3.end", &segment_name(3)] {
            assert_eq!(EndRecord::parse(name), None, "{name}");
        }
    }
}
