//! The chunk format: transfers a value of any size in pieces of limited size
//! (`docs/design/data-structures.md#large-values`). Snapshots, backups, imports, slot migrations and large
//! writes all use it.
//!
//! A [`ValueWriter`] splits a copy-on-write clone of a value into chunks, and a [`ValueAssembler`] builds
//! the value from them. The work for one chunk is proportional to its size, except that a string or an
//! element that spans chunks is copied at once. A sequence of chunks may also carry only the changes
//! between two clones of a collection.
//!
//! Every collection is stored as a few lists of byte strings, called *items*. A *splice* changes a range of
//! items in one of those lists. A *segment* is the unit that the assembler decodes. It usually fits into
//! one chunk, but spans several if it contains a long string or item.
//!
//! ```text
//! chunk     kind u8, bytes       a segment or a piece of one; the kind says whether the segment or the
//!                                value ends
//! segment   [head] splice …      for a collection; only the first segment has a head
//!           head bytes           for a string
//! head      the content type; for a collection, that includes all of its state except the items of its lists
//! splice    list u8, following varint, removed varint, count u32, (length varint, item) …
//! ```
//!
//! A splice replaces `removed` items of a list with `count` new ones. Its position is counted from the end:
//! `following` is the number of items after the replaced ones. The chunks of a whole value only append, and
//! depend only on the value and the chunk size. Chunks have no sequence numbers or checksums, so the
//! message or file that carries them must add those.

mod assembler;
pub(crate) mod detached;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub use assembler::ValueAssembler;
use bytes::Bytes;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
pub use writer::ValueWriter;

use crate::collection::Collection;
use crate::command::{Content, decompress};
use crate::map::Entry;

/// The kind of a chunk whose segment continues in the next chunk.
const CONTINUES: u8 = 0;
/// The kind of a chunk that ends a segment.
const ENDS_SEGMENT: u8 = 1;
/// The kind of the last chunk.
pub(crate) const ENDS_VALUE: u8 = 2;

/// Returns whether a chunk is the last one of its value.
pub fn is_last(chunk: &[u8]) -> bool {
    chunk.first() == Some(&ENDS_VALUE)
}

/// A string or a collection, without a key's version and times. Clones share the data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Value {
    /// The content type of a string, or the collection.
    pub content: Content,
    /// The string as it is stored, which may be compressed. Empty for a collection.
    pub bytes: Bytes,
}

impl Value {
    /// Returns the value of an entry that was read in full.
    pub fn of(entry: &Entry) -> Self {
        Self { content: entry.content.clone(), bytes: entry.value.clone() }
    }

    /// Returns `entry` with this value in place of its own.
    pub fn into_entry(self, entry: &Entry) -> Entry {
        let len = self.content.uncompressed_len(&self.bytes).unwrap_or(self.bytes.len()) as u64;
        Entry { value: self.bytes, content: self.content, len, ..*entry }
    }

    /// Returns the size of the value as it is stored, in bytes. This takes constant time.
    pub fn stored_bytes(&self) -> usize {
        self.collection().map_or(self.bytes.len(), Collection::encoded_len)
    }

    fn collection(&self) -> Option<&Collection> {
        self.content.collection()
    }

    /// Decodes and checks the whole value.
    pub(crate) fn validate(&self) -> Result<(), DecodeError> {
        self.content.check().map_err(|_| DecodeError::Invalid("content type or tags"))?;
        match &self.content {
            _ if self.bytes.len() > VALUE_BYTES_CEILING => Err(DecodeError::TooLarge(VALUE_BYTES_CEILING)),
            Content::Collection(collection) if self.bytes.is_empty() => collection.check(),
            Content::Collection(_) => Err(DecodeError::Trailing(self.bytes.len())),
            Content::Compressed(_) => decompress(&self.bytes).map(drop),
            _ => Ok(()),
        }
    }
}

impl From<Collection> for Value {
    fn from(collection: Collection) -> Self {
        Self { content: Content::Collection(collection), bytes: Bytes::new() }
    }
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        Self { content: Content::Octets, bytes }
    }
}
