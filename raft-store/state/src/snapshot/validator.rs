//! Snapshot validation: checks that a snapshot will load, one chunk at a time and without building the map.
//! It runs the same checks as the reader. A replica validates each snapshot while it writes it, so that a
//! snapshot which cannot be loaded never replaces the log.

use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::Key;
use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES_MAX;

use super::header::{FORMAT_NAME, Header, HeaderReader};
use super::slot_builder::RecordReader;

/// The reason why a snapshot does not load although its checksums are correct.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSnapshot {
    /// The value of one key is invalid.
    #[error("key \"{}\" in namespace {}: {error}", key.user_key().escape_ascii(), key.namespace())]
    Value {
        /// The key whose value is invalid.
        key: Key,
        /// The violated invariant.
        error: DecodeError,
    },
    /// The header, the framing or the order of the keys is invalid.
    #[error(transparent)]
    Structure(#[from] DecodeError),
}

impl InvalidSnapshot {
    /// Returns whether another version of Quorate wrote the snapshot. That version may still load it.
    pub fn is_unknown_format(&self) -> bool {
        matches!(self, Self::Structure(DecodeError::Unknown { what: FORMAT_NAME, .. }))
    }
}

/// Validates a snapshot from its chunks, which must be supplied in order.
#[derive(Debug)]
pub struct SnapshotValidator<'a> {
    header_reader: HeaderReader,
    header: Option<Header>,
    records: RecordReader<'a>,
}

impl<'a> SnapshotValidator<'a> {
    /// Creates a validator that accepts what [`read`](super::read) accepts with the same `exempt` keys. An
    /// operator has marked those for removal, so their values are not validated.
    pub fn new(exempt: &'a [Key]) -> Self {
        Self {
            header_reader: HeaderReader::discarding(),
            header: None,
            records: RecordReader::discarding(exempt),
        }
    }

    /// Checks the next chunk.
    ///
    /// # Errors
    /// If the chunk would not load.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), InvalidSnapshot> {
        if chunk.len() > SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(DecodeError::Invalid("snapshot chunk: it is too large to be stored").into());
        }
        let Some(header) = &self.header else {
            self.header = self.header_reader.push(chunk)?;
            return Ok(());
        };
        self.records.push(header, chunk, |_, _, _, _| ())
    }

    /// Checks that the snapshot is complete.
    ///
    /// # Errors
    /// If the header or some keys are missing.
    pub fn finish(self) -> Result<(), InvalidSnapshot> {
        match self.header {
            Some(header) if header.keys == self.records.count() => Ok(()),
            Some(_) => Err(DecodeError::Invalid("number of entries").into()),
            None => Err(DecodeError::Invalid("snapshot header").into()),
        }
    }
}
