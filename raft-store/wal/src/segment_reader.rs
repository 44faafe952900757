//! Reads segments from start to end, in small parts. The bytes are still in the processor's cache when they
//! are checked, and the buffer is reused. Reading whole segments took twice as long, even on two threads.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::error::WalError;
use crate::frame::segment_name;
use crate::options::READ_BYTES;
use crate::recover::ReportProgress;

/// A part of a segment that is in memory. It moves towards the end of the segment.
pub(crate) struct Window<'a> {
    file: &'a dyn DiskFile,
    segment: u64,
    size: usize,
    /// The offset in the segment at which the buffer begins.
    start: usize,
    buffer: Vec<u8>,
    /// The number of bytes in the buffer that were read.
    filled: usize,
    /// Called with the number of bytes of the segment that were read so far.
    tell: &'a dyn Fn(usize),
}

/// Calls `check` for each of `files`, in order, until it fails.
pub(crate) fn read_all(
    files: &BTreeMap<u64, Arc<dyn DiskFile>>,
    progress: ReportProgress,
    mut check: impl FnMut(u64, &mut Window<'_>) -> Result<(), WalError>,
) -> Result<(), WalError> {
    let size = |(&segment, file): (&u64, &Arc<dyn DiskFile>)| {
        Ok(file.size().map_err(WalError::io(&segment_name(segment)))? as usize)
    };
    let sizes = files.iter().map(size).collect::<Result<Vec<usize>, WalError>>()?;
    let all = sizes.iter().map(|&size| size as u64).sum();
    let (mut before, mut buffer) = (0, Vec::new());
    for ((&segment, file), size) in files.iter().zip(sizes) {
        let tell = |read| progress(before + read as u64, all);
        let mut window = Window { file: &**file, segment, size, start: 0, buffer, filled: 0, tell: &tell };
        check(segment, &mut window)?;
        buffer = window.buffer;
        before += size as u64;
    }
    Ok(())
}

impl Window<'_> {
    /// Returns the size of the whole segment in bytes.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns the bytes from `at` on: at least `len` of them, unless the segment ends first. Later calls
    /// must not ask for bytes before `at`.
    pub(crate) fn at(&mut self, at: usize, len: usize) -> Result<&[u8], WalError> {
        let wanted = (at + len).min(self.size);
        if wanted > self.start + self.filled {
            self.advance(at);
            let least = (wanted - self.start).max(READ_BYTES.min(self.size - self.start));
            if self.buffer.len() < least {
                self.buffer.resize(least, 0);
            }
            let end = self.buffer.len().min(self.size - self.start);
            let read =
                self.file.read_at((self.start + self.filled) as u64, &mut self.buffer[self.filled..end]);
            read.map_err(WalError::io(&segment_name(self.segment)))?;
            self.filled = end;
            (self.tell)(self.start + end);
        }
        Ok(self.buffer[..self.filled].get(at - self.start..).unwrap_or_default())
    }

    /// Drops the bytes before `at` from the buffer.
    fn advance(&mut self, at: usize) {
        let gone = (at - self.start).min(self.filled);
        self.buffer.copy_within(gone..self.filled, 0);
        self.start += gone;
        self.filled -= gone;
    }
}

#[cfg(test)]
mod tests {
    use crate::disk::Disk;
    use crate::testing::FaultyDisk;
    use super::*;

    #[test]
    fn a_window_shows_what_stands_there_however_it_moves() {
        let bytes: Vec<u8> = (0..1000_u32).map(|n| (n * n / 7) as u8).collect();
        let file = FaultyDisk::default().create("file").unwrap();
        file.write_at(0, &bytes).unwrap();
        let files = BTreeMap::from([(1, file.clone()), (2, file)]);
        for (step, len) in [(1, 1), (8, 40), (63, 64), (64, 65), (100, 1), (7, 300), (1000, 5)] {
            let read = read_all(&files, &|_, _| (), |_, window| {
                for at in (0..1000).step_by(step) {
                    let shown = window.at(at, len)?;
                    assert!(shown.len() >= len.min(1000 - at), "{len} bytes from {at} on");
                    assert_eq!(shown, &bytes[at..at + shown.len()]);
                }
                assert!(window.at(1000, 8)?.is_empty() && window.size() == 1000);
                Ok(())
            });
            read.unwrap();
        }
    }
}
