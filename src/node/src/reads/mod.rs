//! Reads, which go to the local replica of their group or else to its leader.

mod consistent_read;
pub(crate) mod fetch;
mod group_read;
mod group_times;
pub(crate) mod heavy_read;
mod idempotency;
pub(crate) mod keyspace;
mod read;
mod read_pipeline;
pub(crate) mod shared_reads;
mod stale_read;
pub mod view_reader;

pub use group_read::Reader;
pub use keyspace::{KeyCount, Scan, ScanPage, Scope};
pub use view_reader::Views;
