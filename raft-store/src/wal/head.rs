//! The segment that is being written, and the room in it.

use std::io;
use std::sync::Arc;

use super::disk::DiskFile;
use super::frame::{HEADER_BYTES, Home};
use super::options::{BULK_BATCH_BYTES, ZERO_FILL_CHUNK};
use super::segment::Zeros;

/// The segment that is being written.
#[derive(Debug)]
pub(super) struct SegmentHead {
    pub(super) home: Home,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) offset: u64,
    /// The size of the file in bytes.
    size: u64,
    /// The number of batches that this process wrote to it, and the offset of the first one.
    batches: u64,
    began_at: u64,
    /// The offset up to which the file is known to have been written, with batches or zeros.
    written_to: u64,
}

impl SegmentHead {
    /// Continues `file` at `offset`.
    pub(super) fn new(home: Home, file: Arc<dyn DiskFile>, offset: u64, zeros: Zeros) -> io::Result<Self> {
        let size = file.size()?;
        let written_to = if zeros == Zeros::Written { size } else { offset };
        Ok(Self { home, file, offset, size, batches: 0, began_at: offset, written_to })
    }

    /// Writes a batch at the offset, and moves on. Where zeros were skipped, a small batch writes some behind itself, so that the
    /// next syncs are as quick as elsewhere.
    pub(super) fn write(&mut self, batch: &[u8]) -> io::Result<()> {
        self.file.write_at(self.offset, batch)?;
        (self.offset, self.batches) = (self.offset + batch.len() as u64, self.batches + 1);
        if self.offset > self.written_to && (batch.len() as u64) < BULK_BATCH_BYTES {
            self.written_to = self.size.min(self.offset + ZERO_FILL_CHUNK as u64).max(self.offset);
            self.file.write_at(self.offset, &vec![0; (self.written_to - self.offset) as usize])?;
        }
        Ok(())
    }

    /// Takes what was just synced out of the system's cache, if the segment grows by bulk. Pages that are used again cost a third
    /// of new ones, and readers find recent entries in the log's own memory.
    pub(super) fn uncache_bulk(&self) {
        if self.offset > self.written_to {
            self.file.uncache(self.offset);
        }
    }

    /// Returns what suits the segments to come, if they are written as this one was.
    pub(super) fn next_zeros(&self) -> Zeros {
        let is_bulk = self.offset - self.began_at >= self.batches.max(1) * BULK_BATCH_BYTES;
        if is_bulk { Zeros::Skipped } else { Zeros::Written }
    }

    /// Returns whether nothing was written to the segment yet.
    pub(super) fn is_fresh(&self) -> bool {
        self.offset == HEADER_BYTES as u64
    }

    /// Returns the bytes that still fit in addition to `bytes`.
    pub(super) fn room(&self, bytes: usize) -> usize {
        usize::try_from(self.size.saturating_sub(self.offset)).unwrap_or(usize::MAX).saturating_sub(bytes)
    }

    /// Returns whether `bytes` fit and leave `left` bytes free.
    pub(super) fn fits(&self, bytes: usize, left: u64) -> bool {
        self.offset + bytes as u64 + left <= self.size
    }
}
