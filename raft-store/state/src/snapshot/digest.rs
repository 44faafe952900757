//! A digest of a whole map, for comparing replicas.

use super::ChunkWriter;
use crate::map::{FrozenMap, TtlMap};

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
