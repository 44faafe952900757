//! The segment that is being written, and the room in it.

use std::io;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::frame::{HEADER_BYTES, Home};
use crate::options::{BULK_BATCH_BYTES, PAGE_BYTES, ZERO_FILL_CHUNK};
use crate::segment::Zeros;

/// The segment that is being written.
#[derive(Debug)]
pub(crate) struct SegmentHead {
    pub(crate) home: Home,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) offset: u64,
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
    pub(crate) fn new(home: Home, file: Arc<dyn DiskFile>, offset: u64, zeros: Zeros) -> io::Result<Self> {
        let size = file.size()?;
        let written_to = if zeros == Zeros::Written { size } else { offset };
        Ok(Self { home, file, offset, size, batches: 0, began_at: offset, written_to })
    }

    /// Writes a batch at the offset, padded with zeros to the end of its last page, and moves on to where the padding begins. Where
    /// zeros were skipped, a small batch writes more of them, so that the next syncs are as quick as elsewhere.
    pub(crate) fn write(&mut self, batch: &mut Vec<u8>) -> io::Result<()> {
        let (bytes, end) = (batch.len() as u64, self.offset + batch.len() as u64);
        let padded_end = end.next_multiple_of(PAGE_BYTES).min(self.size).max(end);
        batch.resize((padded_end - self.offset) as usize, 0);
        self.file.write_at(self.offset, batch)?;
        (self.offset, self.batches) = (end, self.batches + 1);
        if self.offset > self.written_to && bytes < BULK_BATCH_BYTES {
            self.written_to = self.size.min(self.offset + ZERO_FILL_CHUNK as u64).max(self.offset);
            self.file.write_at(self.offset, &vec![0; (self.written_to - self.offset) as usize])?;
        }
        Ok(())
    }

    /// Takes what was just synced out of the system's cache, if the segment grows by bulk. Pages that are used again cost a third
    /// of new ones, and readers find recent entries in the log's own memory.
    pub(crate) fn uncache_bulk(&self) {
        if self.offset > self.written_to {
            self.file.uncache(self.offset);
        }
    }

    /// Returns what suits the segments to come, if they are written as this one was.
    pub(crate) fn next_zeros(&self) -> Zeros {
        let is_bulk = self.offset - self.began_at >= self.batches.max(1) * BULK_BATCH_BYTES;
        if is_bulk { Zeros::Skipped } else { Zeros::Written }
    }

    /// Returns whether nothing was written to the segment yet.
    pub(crate) fn is_fresh(&self) -> bool {
        self.offset == HEADER_BYTES as u64
    }

    /// Returns the bytes that still fit in addition to `bytes`.
    pub(crate) fn room(&self, bytes: usize) -> usize {
        usize::try_from(self.size.saturating_sub(self.offset)).unwrap_or(usize::MAX).saturating_sub(bytes)
    }

    /// Returns whether `bytes` fit and leave `left` bytes free.
    pub(crate) fn fits(&self, bytes: usize, left: u64) -> bool {
        self.offset + bytes as u64 + left <= self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 2 * ZERO_FILL_CHUNK;
    const BULK: [u8; BULK_BATCH_BYTES as usize] = [1; BULK_BATCH_BYTES as usize];

    /// Returns a segment in which all that was not written is 9.
    fn head(zeros: Zeros) -> SegmentHead {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.write_at(0, &vec![9; SIZE]).unwrap();
        SegmentHead::new(Home { salt: 0, segment: 1 }, file, 0, zeros).unwrap()
    }

    /// Returns the runs of equal bytes, each with its length.
    fn content(head: &SegmentHead) -> Vec<(u8, usize)> {
        let mut bytes = vec![0; head.file.size().unwrap() as usize];
        head.file.read_at(0, &mut bytes).unwrap();
        bytes.chunk_by(u8::eq).map(|run| (run[0], run.len())).collect()
    }

    #[test]
    fn zeros_that_were_skipped_follow_small_batches_only_and_end_with_the_file() {
        let mut head = head(Zeros::Skipped);
        head.write(&mut BULK.into()).unwrap();
        assert_eq!(content(&head), [(1, BULK.len()), (9, SIZE - BULK.len())]);
        (0..2).for_each(|_| head.write(&mut vec![2; 8]).unwrap());
        let left = ZERO_FILL_CHUNK - BULK.len() - 8;
        assert_eq!(content(&head)[1..], [(2, 16), (0, ZERO_FILL_CHUNK - 8), (9, left)]);
        head.write(&mut vec![3; ZERO_FILL_CHUNK]).unwrap();
        head.write(&mut vec![4; 8]).unwrap();
        assert_eq!(content(&head)[2..], [(3, ZERO_FILL_CHUNK), (4, 8), (0, left - 16)]);
    }

    #[test]
    fn only_large_batches_let_the_next_segments_skip_their_zeros() {
        let mut head = head(Zeros::Written);
        assert_eq!(head.next_zeros(), Zeros::Written);
        head.write(&mut BULK.into()).unwrap();
        assert_eq!(head.next_zeros(), Zeros::Skipped);
        head.write(&mut vec![2; 8]).unwrap();
        assert_eq!((head.next_zeros(), content(&head)[3].0), (Zeros::Written, 9));
    }

    #[test]
    fn a_write_ends_with_a_page_and_the_next_batch_follows_without_a_gap() {
        let (mut head, page) = (head(Zeros::Written), PAGE_BYTES as usize);
        head.write(&mut vec![1; 8]).unwrap();
        assert_eq!(content(&head), [(1, 8), (0, page - 8), (9, SIZE - page)]);
        head.write(&mut vec![2; page]).unwrap();
        assert_eq!(content(&head), [(1, 8), (2, page), (0, page - 8), (9, SIZE - 2 * page)]);
    }
}
