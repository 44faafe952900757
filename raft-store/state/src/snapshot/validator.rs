//! Snapshot validation: checks that a snapshot will load, one chunk at a time and without building the map.
//! It runs the same checks as the reader.

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder};
use quorate_base::key::Key;
use quorate_base::limits::SNAPSHOT_CHUNK_BYTES_MAX;

use super::header::{self, FORMAT_NAME, Header};
use super::slot_builder::{RecordSequence, decode_value, next_record};
use crate::map::Sessions;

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
    exempt: &'a [Key],
    header: Option<Header>,
    /// The chunks of the sessions so far.
    sessions: Vec<Vec<u8>>,
    sequence: RecordSequence,
}

impl<'a> SnapshotValidator<'a> {
    /// Creates a validator that accepts what [`read`](super::read) accepts with the same `exempt` keys.
    pub fn new(exempt: &'a [Key]) -> Self {
        Self { exempt, header: None, sessions: Vec::new(), sequence: RecordSequence::default() }
    }

    /// Checks the next chunk.
    ///
    /// # Errors
    /// If the chunk would not load.
    pub fn push(&mut self, mut chunk: &[u8]) -> Result<(), InvalidSnapshot> {
        if chunk.len() > SNAPSHOT_CHUNK_BYTES_MAX {
            return Err(DecodeError::Invalid("snapshot chunk: it is too large to be stored").into());
        }
        let Some(header) = &self.header else {
            self.header = Some(header::decode(Decoder::new(Bytes::copy_from_slice(chunk)))?);
            return Ok(());
        };
        if self.sessions.len() < header.session_chunks as usize {
            self.sessions.push(chunk.to_vec());
            return Ok(());
        }
        while !chunk.is_empty() {
            let (record, value) = next_record(&mut chunk)?;
            self.sequence.check(header, &record)?;
            if let Err(error) = decode_value(&record, value, self.exempt) {
                return Err(InvalidSnapshot::Value { key: record.key.to_key(), error });
            }
        }
        Ok(())
    }

    /// Checks that the snapshot is complete.
    ///
    /// # Errors
    /// If the sessions are invalid, or the header or some keys are missing.
    pub fn finish(self) -> Result<(), InvalidSnapshot> {
        Sessions::decode(self.sessions.concat().into())?;
        match self.header {
            Some(header) if self.sessions.len() < header.session_chunks as usize => {
                Err(DecodeError::Invalid("number of session chunks").into())
            }
            Some(header) if header.keys == self.sequence.count => Ok(()),
            Some(_) => Err(DecodeError::Invalid("number of entries").into()),
            None => Err(DecodeError::Invalid("snapshot header").into()),
        }
    }
}
