//! The body of the HTTP requests that import one large value, a [chunk](crate::chunk) at a time.
//!
//! The import tool splits a value with `ImportChunk::split`, and sends one request for each chunk. The
//! key's group *stages* the chunks, which means that it collects them where clients cannot see them, and
//! the key is written after the last one.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value};

use super::page::take_value;
use crate::chunk::ValueWriter;
use crate::command::{Content, TxnId};
use crate::map::{CopiedKey, copied, put_copied};

/// One chunk of an imported value. Every chunk repeats the ID, the sizes and the key of its transfer, so
/// that any node can accept it without having seen the earlier chunks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportChunk {
    /// The random ID of the transfer.
    pub id: TxnId,
    /// The number of chunks before this one.
    pub sequence: u64,
    /// The size of the whole value as it is stored, in bytes.
    pub stored_bytes: u64,
    /// The uncompressed length of a string, or 0 for a collection.
    pub string_bytes: u64,
    /// The key to write after the last chunk, with its metadata. The value in the key's entry is ignored,
    /// because the chunks carry the value.
    pub key: CopiedKey,
    /// The chunk of the value.
    pub chunk: Bytes,
}

impl ImportChunk {
    /// Lazily splits the value of a key into the chunks of transfer `id`. The key must have an entry.
    pub fn split(id: TxnId, mut key: CopiedKey, chunk_bytes: usize) -> impl Iterator<Item = Self> {
        let string = key.entry.as_ref().filter(|entry| !matches!(entry.content, Content::Collection(_)));
        let string_bytes = string.map_or(0, |entry| entry.uncompressed_bytes() as u64);
        let value = take_value(&mut key);
        let stored_bytes = value.stored_bytes() as u64;
        let chunks = (0..).zip(ValueWriter::new(value, chunk_bytes));
        chunks.map(move |(sequence, chunk)| Self {
            id,
            sequence,
            stored_bytes,
            string_bytes,
            key: key.clone(),
            chunk,
        })
    }

    /// Returns the body of the request.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_value(&mut out, &(self.id, self.sequence, self.stored_bytes, self.string_bytes));
        put_copied(&mut out, &self.key);
        put_bytes(&mut out, &self.chunk);
        out
    }

    /// Reads what [`Self::encode`] wrote. The chunk itself is validated when it is staged.
    ///
    /// # Errors
    /// If the body is malformed, or the key has no entry.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(body);
        let (id, sequence, stored_bytes, string_bytes) = input.value()?;
        let mut key = copied(&mut input)?;
        if key.entry.is_none() {
            return Err(DecodeError::Invalid("chunk: its key has no entry"));
        }
        take_value(&mut key);
        let chunk = input.bytes()?;
        input.finish().map(|()| Self { id, sequence, stored_bytes, string_bytes, key, chunk })
    }
}
