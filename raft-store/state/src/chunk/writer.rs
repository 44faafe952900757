//! The sending side of the chunk format: splits a value, or the changes between two clones of it, into
//! chunks.
//!
//! The parent module defines the format. In short, a collection is stored as a few lists of items. Its
//! *head* is all of its state except those items, and a *splice* replaces a range of items in one list. The
//! writer builds one *segment* at a time, which is as many splices as fit into a chunk, preceded by the
//! head in the first segment. A segment with a long string or item is cut into several chunks.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_primitives::codec::{put_bytes, put_u32, put_varint};

use super::{CONTINUES, ENDS_SEGMENT, ENDS_VALUE, Value};
use crate::collection::paged_list::diff::ListChange;
use crate::collection::{Collection, PagedList};
use crate::command::{Content, put_content};

/// The longest length prefix of an item.
const LENGTH_BYTES_MAX: usize = 5;

/// A lazy iterator over the chunks of a value. There is at least one chunk.
#[derive(Debug)]
pub struct ValueWriter {
    value: Value,
    /// The collection that the receiver already has. It is dropped once the changes since then are
    /// computed.
    base: Option<Collection>,
    /// The most bytes of a segment in one chunk.
    payload_bytes: usize,
    has_started: bool,
    /// The changes that are in no segment yet, each with the index of its list.
    changes: VecDeque<(usize, ListChange)>,
    /// The bytes of the current segment that are not in a chunk yet. If the value is a string, the second
    /// buffer is the string itself, so that it need not be copied into the first.
    unsent: [Bytes; 2],
}

impl ValueWriter {
    /// Creates a writer of chunks of at most `chunk_bytes`, for
    /// [`ValueAssembler::new`](super::ValueAssembler::new).
    pub fn new(value: Value, chunk_bytes: usize) -> Self {
        Self {
            value,
            base: None,
            payload_bytes: chunk_bytes.max(2) - 1,
            has_started: false,
            changes: VecDeque::new(),
            unsent: Default::default(),
        }
    }

    /// Creates a writer of the changes from `old` to `new`, for
    /// [`ValueAssembler::changing`](super::ValueAssembler::changing) with a value equal to `old`.
    ///
    /// This works for any two values. If both are clones of one collection, only the pages that they do not
    /// share are compared, and only the changed items are sent. The first chunk takes time proportional to
    /// the number of those pages.
    pub fn changes(old: &Value, new: Value, chunk_bytes: usize) -> Self {
        Self { base: old.collection().cloned(), ..Self::new(new, chunk_bytes) }
    }

    /// Appends the head, and prepares the data that follows it: the bytes of a string, or the changes to
    /// each list of a collection.
    fn start(&mut self, out: &mut Vec<u8>) {
        self.has_started = true;
        let Some(collection) = self.value.collection() else {
            put_content(out, &self.value.content);
            self.unsent[1] = self.value.bytes.clone();
            return;
        };
        put_content(out, &Content::Collection(collection.without_items()));
        let base = self.base.take().filter(|base| base.has_same_parts(collection));
        let old_lists = base.as_ref().map(Collection::parts).unwrap_or_default();
        let empty = PagedList::default();
        for (index, list) in collection.parts().into_iter().enumerate() {
            let changes = list.changes_since(old_lists.get(index).copied().unwrap_or(&empty));
            self.changes.extend(changes.into_iter().map(|change| (index, change)));
        }
    }

    /// Appends as many splices as fit into one chunk. An empty segment always gets one item, whatever its
    /// size, so that the writer makes progress.
    fn put_splices(&mut self, out: &mut Vec<u8>) {
        let lists = self.value.collection().map(Collection::parts).unwrap_or_default();
        while let Some((index, change)) = self.changes.front_mut() {
            let start = out.len();
            out.push(*index as u8);
            put_varint(out, change.following as u64);
            put_varint(out, change.removed as u64);
            let count_at = out.len();
            put_u32(out, 0);

            let mut count = 0;
            for item in lists[*index].iter_from(change.added.start).take(change.added.len()) {
                let is_first = start == 0 && count == 0;
                if !is_first && out.len() + LENGTH_BYTES_MAX + item.len() > self.payload_bytes {
                    break;
                }
                put_bytes(out, item);
                count += 1;
            }

            // If this splice does not fit, remove it again and leave it for the next chunk.
            if start > 0 && (out.len() > self.payload_bytes || count == 0 && !change.added.is_empty()) {
                out.truncate(start);
                return;
            }

            out[count_at..count_at + size_of::<u32>()].copy_from_slice(&(count as u32).to_le_bytes());
            change.removed = 0;
            change.added.start += count;
            if !change.added.is_empty() {
                return;
            }
            self.changes.pop_front();
        }
    }

    fn unsent_bytes(&self) -> usize {
        self.unsent.iter().map(Bytes::len).sum()
    }
}

impl Iterator for ValueWriter {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.unsent_bytes() == 0 {
            let mut segment = Vec::new();
            if !self.has_started {
                self.start(&mut segment);
            } else if self.changes.is_empty() {
                return None;
            }
            self.put_splices(&mut segment);
            self.unsent[0] = segment.into();
        }
        let len = self.unsent_bytes().min(self.payload_bytes);
        let mut chunk = Vec::with_capacity(1 + len);
        chunk.push(if len < self.unsent_bytes() {
            CONTINUES
        } else if self.changes.is_empty() {
            ENDS_VALUE
        } else {
            ENDS_SEGMENT
        });
        for part in &mut self.unsent {
            let taken = part.len().min(1 + len - chunk.len());
            chunk.extend_from_slice(&part.split_to(taken));
        }
        Some(chunk.into())
    }
}
