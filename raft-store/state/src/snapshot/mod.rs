//! The snapshot codec: serialises a frozen map into a sequence of size-limited chunks, and back.
//!
//! The codec does not store or send chunks; the snapshot store adds compression and checksums. The first
//! chunk is the header: group time, wall clock, version counter, owned slots, counts, and the versions of
//! removed keys. The sessions follow, if there are any.
//! The other chunks contain the entries as consecutive records with their values, ordered by
//! slot, hash and key. The same map produces the same bytes on every replica.
//!
//! A chunk is closed once it reaches `SNAPSHOT_CHUNK_BYTES`, so it exceeds that by at most one entry. An
//! entry never spans two chunks.

use std::collections::VecDeque;
use std::fmt;

use quorate_base::limits::SNAPSHOT_CHUNK_BYTES;

use crate::map::{FrozenMap, Leaf, TtlMap};

mod header;
mod reader;
mod slot_builder;
#[cfg(test)]
mod tests;
mod validator;

pub use reader::{read, read_all};
pub use validator::{InvalidSnapshot, SnapshotValidator};

/// A lazy iterator over the chunks of a frozen map. It releases each leaf once it is written, so the
/// copy-on-write overhead of the live map shrinks as the snapshot progresses.
pub struct ChunkWriter {
    /// The chunks of the header and the sessions that are not returned yet.
    leading: VecDeque<Vec<u8>>,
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
        let mut leading: VecDeque<_> =
            map.sessions.encode().chunks(SNAPSHOT_CHUNK_BYTES).map(<[u8]>::to_vec).collect();
        leading.push_front(header::encode(&map, leading.len() as u32));
        let leaves_of =
            |table: std::sync::Arc<crate::map::SlotTable>| table.leaves().cloned().collect::<Vec<_>>();
        let leaves = Box::new(map.slots.into_tables().flat_map(leaves_of));
        Self { leading, leaves, leaf: None, next: 0 }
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
        if let Some(chunk) = self.leading.pop_front() {
            return Some(chunk);
        }
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES + (SNAPSHOT_CHUNK_BYTES >> 6));
        self.fill(&mut chunk);
        Some(chunk).filter(|chunk| !chunk.is_empty())
    }
}

impl FrozenMap {
    /// Returns a checksum of the whole replicated state. It is equal for replicas that applied the same
    /// entries, whatever snapshots they were restored from. The upper half is the CRC-32 of the snapshot's
    /// bytes, and the lower half is their number (modulo 2³²). The function reads every byte. The checksum
    /// detects corruption and bugs, but does not protect against an adversary.
    pub fn digest(self) -> u64 {
        let (mut crc, mut len) = (crc32fast::Hasher::new(), 0u64);
        for chunk in ChunkWriter::new(self) {
            crc.update(&chunk);
            len += chunk.len() as u64;
        }
        u64::from(crc.finalize()) << 32 | (len & u64::from(u32::MAX))
    }
}

impl TtlMap {
    /// Returns [`FrozenMap::digest`] of the current map.
    pub fn digest(&self) -> u64 {
        self.freeze().digest()
    }
}
