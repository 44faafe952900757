//! Sequential, buffered reading of WAL segments during recovery. The reused buffer is small enough to stay in
//! the CPU cache until it is checksummed. Reading whole segments took twice as long, even on two threads.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::error::WalError;
use crate::frame::segment_name;
use crate::options::READ_BYTES;
use crate::recover::ReportProgress;

/// A sliding read window over a segment. It only moves forward.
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
    on_progress: &'a dyn Fn(usize),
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
    let total = sizes.iter().map(|&size| size as u64).sum();
    let mut before = 0;
    let mut buffer = Vec::new();
    for ((&segment, file), size) in files.iter().zip(sizes) {
        let on_progress = |read| progress(before + read as u64, total);
        let mut window =
            Window { file: &**file, segment, size, start: 0, buffer, filled: 0, on_progress: &on_progress };
        check(segment, &mut window)?;
        buffer = window.buffer;
        before += size as u64;
    }
    Ok(())
}

impl Window<'_> {
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns the bytes from `at` on: at least `len` of them, unless the segment ends first. Later calls
    /// must not use a lower `at`.
    pub(crate) fn at(&mut self, at: usize, len: usize) -> Result<&[u8], WalError> {
        let needed_end = (at + len).min(self.size);
        if needed_end > self.start + self.filled {
            self.advance(at);
            let min_len = (needed_end - self.start).max(READ_BYTES.min(self.size - self.start));
            if self.buffer.len() < min_len {
                self.buffer.resize(min_len, 0);
            }
            let end = self.buffer.len().min(self.size - self.start);
            let read =
                self.file.read_at((self.start + self.filled) as u64, &mut self.buffer[self.filled..end]);
            read.map_err(WalError::io(&segment_name(self.segment)))?;
            self.filled = end;
            (self.on_progress)(self.start + end);
        }
        Ok(self.buffer[..self.filled].get(at - self.start..).unwrap_or_default())
    }

    fn advance(&mut self, at: usize) {
        let consumed = (at - self.start).min(self.filled);
        self.buffer.copy_within(consumed..self.filled, 0);
        self.start += consumed;
        self.filled -= consumed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::testing::FaultyDisk;

    #[test]
    fn window_returns_file_contents_for_any_stride() {
        let bytes: Vec<u8> = (0..1000_u32).map(|n| (n * n / 7) as u8).collect();
        let file = FaultyDisk::default().create("file").unwrap();
        file.write_at(0, &bytes).unwrap();
        let files = BTreeMap::from([(1, file.clone()), (2, file)]);

        // Test builds read only 256 bytes at a time (`READ_BYTES`), so the window must slide several times,
        // and must grow for a length of 300.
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
