//! The snapshot codec: serialises a frozen map into a sequence of size-limited chunks, and back.
//!
//! The codec does not store or send chunks; the snapshot store adds compression and checksums. The first
//! chunk is the header: group time, wall clock, version counter, owned slots, counts, and the versions of
//! removed keys. The other chunks contain the entries as consecutive records with their values, ordered by
//! slot, hash and key. The same map produces the same bytes on every replica.
//!
//! A chunk is closed once it reaches `SNAPSHOT_CHUNK_BYTES`, so it exceeds that by at most one entry. An
//! entry never spans two chunks.

mod digest;
mod header;
mod reader;
mod slot_builder;
#[cfg(test)]
mod tests;
mod validator;
mod writer;

pub use reader::{read, read_all};
pub use validator::{InvalidSnapshot, SnapshotValidator};
pub use writer::ChunkWriter;
