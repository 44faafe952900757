//! The shared write-ahead log of all groups of a node.
//!
//! Purpose: the entries, votes, truncations and purges of every group go through one writer thread. It takes
//! everything that waits, writes it as one batch, calls `fdatasync` once and then reports back. The log knows
//! nothing of openraft: an entry is an id, a kind and bytes, and a vote is bytes.
//!
//! Assumptions: [`Disk`] tells the truth about `sync_data`, and no other process writes to the directory (a
//! lock file ensures that).
//!
//! Guarantees:
//! - Everything reaches the disk in the order it was enqueued. Nothing is reported durable before it is.
//!   Only an append that asks for it is reported before its sync (`deferred`).
//! - A batch is on disk whole or not at all. After a crash the log ends at a batch boundary.
//! - Damage that a crash cannot explain is never served: the log refuses to open, and names the file and the
//!   offset. Only damage to the last batch looks like a torn write. A batch stops being the last one when the
//!   log is idle for a second, or closed.
//! - A full disk causes no failure. The log reports it ([`SharedLog::full`]) and goes on while its prepared
//!   space lasts. Then callers wait, and the log continues by itself once there is room. Votes, truncations
//!   and purges have a reserve.
//! - The first failed write or sync ends the log for good. The kernel may have dropped the data, so a second
//!   `fdatasync` that succeeds proves nothing (Rebello et al., "Can Applications Recover from fsync
//!   Failures?", 2020).
//! - Votes are never forgotten. A group that lags cannot keep old segments on disk: its entries are moved to
//!   the head of the log, the segment being written.
//!
//! Parts:
//! - `frame` and `record` define the format.
//! - `index` is what the disk holds, with 12 bytes for each entry (`entries`, `leaders`), and by segment
//!   (`live`, `moving`).
//! - `memory` and `view` are what callers see.
//! - `recover` and `reading` read a directory back.
//! - `writer` makes batches. `segment` makes files, and `background` does so ahead of time.
//! - `driver` and `log` add the threads. Everything else runs without any. `stepped` is a whole log without
//!   threads, for simulation.

mod background;
mod deferred_sync;
mod disk;
mod driver;
mod entries;
mod error;
mod fields;
mod completion;
mod read;
mod frame;
mod active_segment;
mod histogram;
mod index;
mod term_runs;
mod segment_usage;
mod log;
mod state;
mod compaction;
mod options;
mod segment_reader;
mod record;
mod recover;
mod space;
mod segment;
mod stats;
#[cfg(any(test, feature = "simulation"))]
mod manual_driver;
mod preallocate;
mod view;
mod writer;

#[cfg(any(test, feature = "simulation"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use disk::{Disk, DiskFile, FsDisk};
pub use error::WalError;
pub use histogram::{Durations, Histogram, Numbers, Sizes};
pub use log::SharedLog;
pub use state::Done;
pub use options::{APPEND_BYTES_MAX, WalOptions};
pub use record::{EntryId, LogEntry};
pub use stats::{GroupStats, WalStats};
#[cfg(any(test, feature = "simulation"))]
pub use manual_driver::LogSteps;
