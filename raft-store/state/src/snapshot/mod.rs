//! The snapshot codec. It turns a frozen map into a sequence of bounded chunks, and back.
//!
//! The codec only converts. It does not know where chunks are stored or how they are sent. The snapshot store
//! adds compression and checksums. The first chunk holds the header: group time, wall clock, version counter,
//! owned slots, counts, and the versions of removed keys. The other chunks hold the entries in order of slot,
//! hash and key: one record after the other, each with its value (`map/record.rs`). The same map gives the
//! same bytes on every replica.
//!
//! A chunk is closed once it holds `SNAPSHOT_CHUNK_BYTES`, so it exceeds that by one entry at most. An entry
//! never spans two chunks.

mod digest;
mod header;
mod slot_builder;
mod reader;
#[cfg(test)]
mod tests;
mod validator;
mod writer;

pub use reader::{read, read_all};
pub use validator::{InvalidSnapshot, SnapshotValidator};
pub use writer::ChunkWriter;
