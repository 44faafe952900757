//! The backup format: a point-in-time copy of a cluster's keys as a stream of frames. This module performs no
//! I/O.
//!
//! | Frame | Contents |
//! |---|---|
//! | head | JSON: the cluster, the time, the namespaces and the function libraries |
//! | page | [`BackupRecord`]s in slot order, compressed |
//! | end | JSON: the number of keys |
//! | failure | JSON: why the backup is incomplete |
//!
//! An incremental backup contains only the keys that changed since a full backup. For the other keys it
//! stores just the version, which identifies the entry because versions are never reused within a slot.
//!
//! Each frame has a sequence number and a checksum, so a reader detects changed, missing and
//! duplicated bytes.
//!
//! ```text
//! backup   "QBKP"  version u8  frame…
//! frame    kind u8  number u32  length u32  crc32 u32 (of all other fields)  body
//! ```

use bytes::{Buf, Bytes, BytesMut};
use quorate_primitives::codec::{Decoder, put_u32};
use quorate_primitives::limits::BACKUP_PAGE_BYTES_MAX;

mod import_chunk;
mod page;
#[cfg(test)]
mod tests;

pub use import_chunk::ImportChunk;
pub use page::{BackupKey, BackupPage, BackupRecord, PageReader, PageWriter, Unchanged, count_keys};

/// The first bytes of a backup. Builds before 0.1.0 used another magic number, so their format versions
/// cannot be mistaken for those of this magic number.
const MAGIC: &[u8] = b"QBKP";
/// The version of the backup format, which follows the magic number. Format 1 has the same layout.
const FORMAT: u8 = 3;
/// The size of a frame's kind, number, length and checksum.
const HEADER_BYTES: usize = 1 + 3 * size_of::<u32>();

/// One frame of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupFrame {
    /// The first frame.
    Head(Bytes),
    /// Compressed records, for a [`PageReader`].
    Page(Bytes),
    /// The last frame of a complete backup.
    End(Bytes),
    /// The last frame of a backup that failed.
    Failure(Bytes),
}

/// The reason why a backup cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The data is not a backup.
    #[error("not a Quorate backup")]
    Magic,
    /// The backup has another format version, which this contains.
    #[error(
        "the backup has format {0}, but this version reads only formats 1 and {FORMAT}; restore it with the \
         release that wrote it, or a later one"
    )]
    Format(u8),
    /// The data is corrupt. Contains the offset of the affected frame.
    #[error("the backup is corrupt after byte {0}")]
    Damaged(u64),
    /// The backup is truncated.
    #[error("the backup ends too early, after {0} bytes")]
    Short(u64),
}

/// Writes the frames of one backup.
#[derive(Debug, Default)]
pub struct BackupWriter {
    /// The sequence number of the next frame, counted from 0.
    number: u32,
}

impl BackupWriter {
    /// Returns the bytes of the next frame. The body of a page is already compressed, by [`PageWriter`].
    pub fn frame(&mut self, frame: &BackupFrame) -> Bytes {
        let (kind, body) = match frame {
            BackupFrame::Head(body) => (0, body),
            BackupFrame::Page(body) => (1, body),
            BackupFrame::End(body) => (2, body),
            BackupFrame::Failure(body) => (3, body),
        };
        let mut out = Vec::with_capacity(MAGIC.len() + 1 + HEADER_BYTES + body.len());
        if self.number == 0 {
            out.extend_from_slice(MAGIC);
            out.push(FORMAT);
        }
        let start = out.len();
        out.push(kind);
        put_u32(&mut out, self.number);
        put_u32(&mut out, body.len() as u32);
        let checksum = checksum(&out[start..], body);
        put_u32(&mut out, checksum);
        out.extend_from_slice(body);
        self.number += 1;
        out.into()
    }
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(header);
    crc.update(body);
    crc.finalize()
}

/// Reads the frames of one backup from pieces of any size.
#[derive(Debug, Default)]
pub struct BackupReader {
    /// The bytes that were pushed but not consumed yet.
    buffer: BytesMut,
    /// The sequence number that the next frame must have.
    number: u32,
    /// The number of bytes of the backup that precede `buffer`, and have already been read.
    offset: u64,
    /// Whether an end or a failure frame has been read. Nothing may follow it.
    has_ended: bool,
}

impl BackupReader {
    /// Adds the next bytes of the backup.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next frame, or `None` if the bytes so far do not contain a complete one.
    ///
    /// # Errors
    ///
    /// [`BackupError::Magic`] if the data is not a backup, and [`BackupError::Format`] if it has another
    /// format version. [`BackupError::Damaged`] if a frame has an invalid header or checksum, is out of
    /// sequence, or follows the last frame.
    pub fn next_frame(&mut self) -> Result<Option<BackupFrame>, BackupError> {
        if self.number == 0 && self.offset == 0 {
            let len = self.buffer.len().min(MAGIC.len());
            if self.buffer[..len] != MAGIC[..len] {
                return Err(BackupError::Magic);
            }
            match self.buffer.get(MAGIC.len()) {
                None => return Ok(None),
                Some(1 | &FORMAT) => self.skip(MAGIC.len() + 1),
                Some(&format) => return Err(BackupError::Format(format)),
            }
        }

        let damaged = BackupError::Damaged(self.offset);
        if self.has_ended && !self.buffer.is_empty() {
            return Err(damaged);
        }

        if self.buffer.len() < HEADER_BYTES {
            return Ok(None);
        }
        let mut header = Decoder::new(Bytes::copy_from_slice(&self.buffer[..HEADER_BYTES]));
        let fields = (header.u8(), header.u32(), header.u32(), header.u32());
        let (Ok(kind), Ok(number), Ok(len), Ok(sum)) = fields else { return Err(damaged) };

        // The kinds are 0 for the head, 1 for a page, 2 for the end and 3 for a failure.
        if number != self.number || kind > 3 || len as usize > BACKUP_PAGE_BYTES_MAX {
            return Err(damaged);
        }

        if self.buffer.len() < HEADER_BYTES + len as usize {
            return Ok(None);
        }
        let body = &self.buffer[HEADER_BYTES..HEADER_BYTES + len as usize];
        if sum != checksum(&self.buffer[..HEADER_BYTES - size_of::<u32>()], body) {
            return Err(damaged);
        }

        let body = Bytes::copy_from_slice(body);
        self.skip(HEADER_BYTES + len as usize);
        self.number += 1;
        self.has_ended = kind >= 2;

        Ok(Some(match kind {
            0 => BackupFrame::Head(body),
            1 => BackupFrame::Page(body),
            2 => BackupFrame::End(body),
            _ => BackupFrame::Failure(body),
        }))
    }

    /// Checks that nothing is missing, once all bytes were added and all frames returned.
    ///
    /// # Errors
    /// If the last frame is missing.
    pub fn finish(&self) -> Result<(), BackupError> {
        let is_complete = self.has_ended && self.buffer.is_empty();
        if is_complete { Ok(()) } else { Err(BackupError::Short(self.offset + self.buffer.len() as u64)) }
    }

    fn skip(&mut self, len: usize) {
        self.buffer.advance(len);
        self.offset += len as u64;
    }
}
