//! The read path of a node. A group is read from this node's replica if that replica can serve the read, and
//! otherwise at another node, normally the group's leader. `group_read` makes this choice.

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
