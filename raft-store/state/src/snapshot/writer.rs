//! Snapshot serialisation: encodes a frozen map as chunks.

use std::fmt;

use quorate_base::limits::SNAPSHOT_CHUNK_BYTES;

use super::header;
use crate::map::{FrozenMap, Leaf};

/// A lazy iterator over the chunks of a frozen map. It releases each leaf once it is written, so the
/// copy-on-write overhead of the live map shrinks as the snapshot progresses.
pub struct ChunkWriter {
    /// The header chunk, or `None` once it was returned.
    header: Option<Vec<u8>>,
    leaves: Box<dyn Iterator<Item = Leaf> + Send>,
    /// The leaf that is being written. `next` is its next entry.
    leaf: Option<Leaf>,
    next: usize,
}

impl fmt::Debug for ChunkWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChunkWriter").finish_non_exhaustive()
    }
}

impl ChunkWriter {
    /// Creates a writer that starts at the beginning of `map`.
    pub fn new(map: FrozenMap) -> Self {
        let header = Some(header::encode(&map));
        let leaves_of =
            |table: std::sync::Arc<crate::map::SlotTable>| table.leaves().cloned().collect::<Vec<_>>();
        let leaves = Box::new(map.slots.into_tables().flat_map(leaves_of));
        Self { header, leaves, leaf: None, next: 0 }
    }

    fn fill(&mut self, chunk: &mut Vec<u8>) {
        while chunk.len() < SNAPSHOT_CHUNK_BYTES {
            match &self.leaf {
                Some(leaf) if self.next < leaf.count() => {
                    let entry = leaf.at(self.next);
                    chunk.extend_from_slice(entry.record.head);
                    entry.put_value(chunk);
                    self.next += 1;
                }
                _ => {
                    (self.leaf, self.next) = (self.leaves.next(), 0);
                    if self.leaf.is_none() {
                        return;
                    }
                }
            }
        }
    }
}

impl Iterator for ChunkWriter {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if let Some(header) = self.header.take() {
            return Some(header);
        }
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES + (SNAPSHOT_CHUNK_BYTES >> 6));
        self.fill(&mut chunk);
        Some(chunk).filter(|chunk| !chunk.is_empty())
    }
}
