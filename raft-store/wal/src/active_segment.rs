//! The active WAL segment: the file to which new batches are appended.
//!
//! A sync is faster if it overwrites blocks that were written before, so segments are normally filled with
//! zeros in advance. That is skipped while the batches are large (*bulk writes*).

use std::io;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::frame::{HEADER_BYTES, SegmentId};
use crate::options::{BULK_BATCH_BYTES, PAGE_BYTES, ZERO_FILL_CHUNK};
use crate::segment::ZeroFill;

/// The segment that is being written.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) segment_id: SegmentId,
    pub(crate) file: Arc<dyn DiskFile>,
    /// The file offset at which the next batch begins.
    pub(crate) offset: u64,
    /// The preallocated size of the file, in bytes.
    pub(crate) size: u64,
    /// The number of batches that this process wrote to the segment, and the first one's offset.
    batches: u64,
    start_offset: u64,
    /// The offset up to which the file was zero-filled, or already had data when it was opened. Bulk writes
    /// do not advance it, so `offset` is beyond it after one.
    written_to: u64,
}

impl ActiveSegment {
    pub(crate) fn new(
        segment_id: SegmentId,
        file: Arc<dyn DiskFile>,
        offset: u64,
        zeros: ZeroFill,
    ) -> io::Result<Self> {
        let size = file.size()?;
        let written_to = if zeros == ZeroFill::Written { size } else { offset };
        Ok(Self { segment_id, file, offset, size, batches: 0, start_offset: offset, written_to })
    }

    /// Appends a batch, padded with zeros to a page boundary. The next batch overwrites the padding. If the
    /// segment was not zero-filled, a small batch also zero-fills the next chunk, to keep the following syncs
    /// fast.
    pub(crate) fn write(&mut self, batch: &mut Vec<u8>) -> io::Result<()> {
        let bytes = batch.len() as u64;
        let end = self.offset + batch.len() as u64;
        let padded_end = end.next_multiple_of(PAGE_BYTES).min(self.size).max(end);
        batch.resize((padded_end - self.offset) as usize, 0);
        self.file.write_at(self.offset, batch)?;
        self.offset = end;
        self.batches += 1;
        if self.offset > self.written_to && bytes < BULK_BATCH_BYTES {
            self.written_to = self.size.min(self.offset + ZERO_FILL_CHUNK as u64).max(self.offset);
            self.file.write_at(self.offset, &vec![0; (self.written_to - self.offset) as usize])?;
        }
        Ok(())
    }

    /// During bulk writes, drops the synced data from the page cache. Reusing pages costs a third as much as
    /// allocating new ones, and readers find recent entries in the log's own cache.
    pub(crate) fn uncache_bulk(&self) {
        if self.offset > self.written_to {
            self.file.uncache(self.offset);
        }
    }

    /// Returns whether future segments should be zero-filled, based on this segment's average batch size.
    pub(crate) fn next_zeros(&self) -> ZeroFill {
        let is_bulk = self.offset - self.start_offset >= self.batches.max(1) * BULK_BATCH_BYTES;
        if is_bulk { ZeroFill::Skipped } else { ZeroFill::Written }
    }

    /// Returns whether the segment has no batch yet.
    pub(crate) fn is_fresh(&self) -> bool {
        self.offset == HEADER_BYTES as u64
    }

    /// Returns the bytes that would be left after writing `bytes` more.
    pub(crate) fn remaining_after(&self, bytes: usize) -> usize {
        usize::try_from(self.size.saturating_sub(self.offset)).unwrap_or(usize::MAX).saturating_sub(bytes)
    }

    /// Returns whether `bytes` more can be written while `reserved` bytes stay free.
    pub(crate) fn fits(&self, bytes: usize, reserved: u64) -> bool {
        self.offset + bytes as u64 + reserved <= self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 2 * ZERO_FILL_CHUNK;
    /// The smallest batch that counts as large, and so causes no zero fill.
    const BULK: [u8; BULK_BATCH_BYTES as usize] = [1; BULK_BATCH_BYTES as usize];

    /// Returns a segment whose unwritten bytes are all 9.
    fn head(zeros: ZeroFill) -> ActiveSegment {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.write_at(0, &vec![9; SIZE]).unwrap();
        ActiveSegment::new(SegmentId { salt: 0, segment: 1 }, file, 0, zeros).unwrap()
    }

    /// Returns the runs of equal bytes, each with its length.
    fn content(head: &ActiveSegment) -> Vec<(u8, usize)> {
        let mut bytes = vec![0; head.file.size().unwrap() as usize];
        head.file.read_at(0, &mut bytes).unwrap();
        bytes.chunk_by(u8::eq).map(|run| (run[0], run.len())).collect()
    }

    #[test]
    fn lazy_zero_fill_follows_only_small_batches_and_stops_at_eof() {
        let mut head = head(ZeroFill::Skipped);
        head.write(&mut BULK.into()).unwrap();

        // Each batch has its own byte value. A run of 0 is zero fill or padding, and a run of 9 is
        // untouched.
        assert_eq!(content(&head), [(1, BULK.len()), (9, SIZE - BULK.len())]);
        for _ in 0..2 {
            head.write(&mut vec![2; 8]).unwrap();
        }

        // The first small batch has zero-filled one chunk, and the second has overwritten 8 of those zeros.
        let left = ZERO_FILL_CHUNK - BULK.len() - 8;
        assert_eq!(content(&head)[1..], [(2, 16), (0, ZERO_FILL_CHUNK - 8), (9, left)]);

        // A large batch passes the zeros. Less than a chunk then remains to be filled after the next small
        // one.
        head.write(&mut vec![3; ZERO_FILL_CHUNK]).unwrap();
        head.write(&mut vec![4; 8]).unwrap();
        assert_eq!(content(&head)[2..], [(3, ZERO_FILL_CHUNK), (4, 8), (0, left - 16)]);
    }

    #[test]
    fn only_large_batches_disable_zero_fill() {
        let mut head = head(ZeroFill::Written);
        assert_eq!(head.next_zeros(), ZeroFill::Written);
        head.write(&mut BULK.into()).unwrap();
        assert_eq!(head.next_zeros(), ZeroFill::Skipped);

        // A small batch brings the average below the limit. The fourth run, after the two batches and the
        // padding, is untouched, because this segment counts as zero-filled already.
        head.write(&mut vec![2; 8]).unwrap();
        assert_eq!((head.next_zeros(), content(&head)[3].0), (ZeroFill::Written, 9));
    }

    #[test]
    fn writes_are_page_padded_and_batches_contiguous() {
        let mut head = head(ZeroFill::Written);
        let page = PAGE_BYTES as usize;
        head.write(&mut vec![1; 8]).unwrap();
        assert_eq!(content(&head), [(1, 8), (0, page - 8), (9, SIZE - page)]);
        head.write(&mut vec![2; page]).unwrap();
        assert_eq!(content(&head), [(1, 8), (2, page), (0, page - 8), (9, SIZE - 2 * page)]);
    }
}
