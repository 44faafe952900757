//! The snapshot codec: serialises a frozen map into a sequence of size-limited chunks, and back.
//!
//! A frozen map is a copy-on-write clone of a group's state. The codec does not store or send chunks; the
//! snapshot store adds compression and checksums. The first chunk is the header: cluster version, group time,
//! wall clock, version counter, owned slots, counts, and the versions of removed keys. The transactions,
//! staged values (large values that are still arriving) and sessions (unacknowledged replies) follow, if
//! there are any, and then the large values among them. The other chunks contain the entries as consecutive
//! records with their values, ordered by slot, hash and key. A slot's idempotency records follow its other
//! entries. The same map produces the same bytes on every replica.
//!
//! A chunk is closed once it reaches `SNAPSHOT_CHUNK_BYTES`, so it exceeds that by at most one entry. If a
//! value is larger than the writer's `value_chunk_bytes`, its record ends the chunk, and the value follows
//! in the [chunk format](crate::chunk):
//!
//! ```text
//! record, record, …, record without its value
//! 0xff, slot u16, chunk of the value           repeated; no record begins with 0xff
//! ```

use std::sync::Arc;

use quorate_primitives::chunk_size::chunk_bytes;
use quorate_primitives::limits::SNAPSHOT_CHUNK_BYTES;
use quorate_primitives::slot::{SLOTS, Slot, slot_of};
use serde::{Deserialize, Serialize};

use crate::chunk::{Value, ValueWriter};
use crate::map::{FoundRecord, FrozenMap, Leaf, SlotTable, TtlMap};

mod header;
mod reader;
mod slot_builder;
#[cfg(test)]
mod tests;
mod validator;

pub use header::mark_version_1;
pub use reader::{read, read_all};
pub use validator::{InvalidSnapshot, SnapshotValidator};

/// The first byte of a chunk that contains a piece of the previous record's value.
const VALUE_CHUNK: u8 = 0xff;

/// A lazy iterator over the chunks of a frozen map. It releases each leaf of the map's tables once that
/// leaf is written. The memory of pages that the live map has replaced is thus freed as the snapshot
/// progresses.
pub struct ChunkWriter {
    /// The chunks that precede the entries and are not returned yet.
    leading: Box<dyn Iterator<Item = Vec<u8>> + Send>,
    /// The size of a chunk of a large value, and of the largest value that is stored with its record.
    value_chunk_bytes: usize,
    /// The large value that is being written, and the slot of its key.
    value: Option<(Slot, ValueWriter)>,
    leaves: Box<dyn Iterator<Item = Leaf> + Send>,
    /// The leaf that is being written. `next` is its next entry.
    leaf: Option<Leaf>,
    next: usize,
}

impl ChunkWriter {
    /// Creates a writer that starts at the beginning of `map`.
    pub fn new(map: FrozenMap) -> Self {
        Self::with_value_chunks(map, chunk_bytes().min(SNAPSHOT_CHUNK_BYTES))
    }

    pub(crate) fn with_value_chunks(map: FrozenMap, value_chunk_bytes: usize) -> Self {
        let leading = header::chunks(&map, value_chunk_bytes);
        let leaves_of = |(_, table): (Slot, Arc<SlotTable>)| table.leaves().cloned().collect::<Vec<_>>();
        let leaves = Box::new(map.into_tables().flat_map(leaves_of));
        Self { leading, value_chunk_bytes, value: None, leaves, leaf: None, next: 0 }
    }

    fn fill(&mut self, chunk: &mut Vec<u8>) {
        while chunk.len() < SNAPSHOT_CHUNK_BYTES {
            match &self.leaf {
                Some(leaf) if self.next < leaf.count() => {
                    let entry = leaf.at(self.next);
                    chunk.extend_from_slice(entry.record.head);
                    self.next += 1;
                    if entry.record.value_len > self.value_chunk_bytes {
                        let writer = ValueWriter::new(value_of(&entry), self.value_chunk_bytes);
                        self.value = Some((slot_of(entry.record.key.user_key), writer));
                        return;
                    }
                    entry.put_value(chunk);
                }
                _ => {
                    self.leaf = self.leaves.next();
                    self.next = 0;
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
        if let Some(chunk) = self.leading.next() {
            return Some(chunk);
        }
        if let Some((slot, writer)) = &mut self.value
            && let Some(chunk) = writer.next()
        {
            return Some([&[VALUE_CHUNK][..], &slot.to_le_bytes()[..], &chunk[..]].concat());
        }
        self.value = None;

        // The extra 1/64 is space for the entry that crosses the limit.
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES + (SNAPSHOT_CHUNK_BYTES >> 6));
        self.fill(&mut chunk);
        Some(chunk).filter(|chunk| !chunk.is_empty())
    }
}

/// Returns an entry's value without its content type, which the record has.
fn value_of(entry: &FoundRecord<'_>) -> Value {
    match entry.collection() {
        Some(collection) => Value::from(collection.into_owned()),
        None => Value::from(entry.to_entry().value),
    }
}

/// Checksums of the whole replicated state. They are equal for replicas that applied the same entries,
/// whatever snapshots they were restored from. They detect corruption and bugs, but do not protect against an
/// adversary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests {
    /// The CRC-32 of everything but the entries.
    pub header: u32,
    /// The CRC-32 of the entries of each slot as a snapshot stores them, XOR that of its idempotency records.
    pub slots: Vec<u32>,
}

impl FrozenMap {
    /// Consumes the map and yields its tables, in the order of a snapshot.
    fn into_tables(self) -> impl Iterator<Item = (Slot, Arc<SlotTable>)> + Send {
        let mut tables = Vec::new();
        for own in [self.slots, self.records] {
            let slots: Vec<Slot> = own.tables().map(|(slot, _)| slot).collect();
            tables.extend(slots.into_iter().zip(own.into_tables()));
        }

        // The sort is stable, so a slot's keys stay before its idempotency records.
        tables.sort_by_key(|(slot, _)| *slot);
        tables.into_iter()
    }

    /// Computes the checksums, which reads every byte of the state. Each slot's table is released once it
    /// is read, as in a snapshot.
    pub fn digests(self) -> Digests {
        let mut slots = vec![0; usize::from(SLOTS)];
        let header = self.checksums(|slot, checksum| slots[usize::from(slot)] ^= checksum);
        Digests { header, slots }
    }

    /// Passes the slot and the checksum of each table to `visit`, and returns that of the header.
    fn checksums(self, mut visit: impl FnMut(Slot, u32)) -> u32 {
        let mut crc = crc32fast::Hasher::new();
        for chunk in header::chunks(&self, SNAPSHOT_CHUNK_BYTES) {
            crc.update(&chunk);
        }
        let header = crc.finalize();
        let mut value = Vec::new();
        for (slot, table) in self.into_tables() {
            let mut crc = crc32fast::Hasher::new();
            for entry in table.leaves().flat_map(|leaf| (0..leaf.count()).map(|at| leaf.at(at))) {
                crc.update(entry.record.head);
                if entry.record.value_len > SNAPSHOT_CHUNK_BYTES {
                    for chunk in ValueWriter::new(value_of(&entry), SNAPSHOT_CHUNK_BYTES) {
                        crc.update(&chunk);
                    }
                } else {
                    value.clear();
                    entry.put_value(&mut value);
                    crc.update(&value);
                }
            }
            visit(slot, crc.finalize());
        }
        header
    }

    /// Returns the [`Digests`] as one number.
    pub fn digest(self) -> u64 {
        let mut slots = crc32fast::Hasher::new();
        let header = self.checksums(|slot, checksum| {
            // Skip empty tables, whose checksum is 0, so that they give the same digest as missing ones.
            if checksum != 0 {
                slots.update(&slot.to_le_bytes());
                slots.update(&checksum.to_le_bytes());
            }
        });
        u64::from(header) << 32 | u64::from(slots.finalize())
    }
}

impl TtlMap {
    /// Returns [`FrozenMap::digest`] of the current map.
    pub fn digest(&self) -> u64 {
        self.freeze().digest()
    }
}
