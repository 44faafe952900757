//! The write-ahead log (WAL), shared by all Raft groups of a node.
//!
//! The entries, votes, truncations and purges of every group go through one writer thread. It writes all
//! queued operations as one batch, calls `fdatasync` once (group commit), and then runs the callbacks. The
//! WAL is independent of openraft: an entry is an id, a kind and a payload, and a vote is opaque bytes.
//!
//! The log consists of *segments*, which are preallocated files. Its *end record* is an empty file whose
//! name states how far the log reaches.
//!
//! Open the log once with [`SharedLog::open`]. [`SharedLog::append`] queues a group's entries with a callback
//! ([`OnDurable`]), [`SharedLog::read`] reads them back, and [`SharedLog::purge`] releases those that a
//! snapshot covers.
//!
//! Assumptions: [`Disk`] implements `sync_data` correctly, and no other process writes to the directory
//! (enforced by a lock file).
//!
//! Guarantees:
//! - Operations reach the disk in the order they were enqueued, and are reported complete only once durable.
//!   The exception is a deferred append, which completes before its sync.
//! - Batches are atomic. After a crash the log ends at a batch boundary.
//! - Corruption that a crash cannot explain is never served: opening fails with the file name and offset.
//!   Only corruption of the last batch is indistinguishable from a torn write, so the log appends an empty
//!   batch (a seal) when it is idle for a second or closed.
//! - Opening also fails if the log has less than its end record states. That record is updated when the log
//!   is opened, idle or closed, and when a segment begins or is removed.
//! - A full disk is not a failure. The log reports it ([`SharedLog::full`]) and keeps writing into
//!   preallocated space. When that runs out, callers wait, and writing resumes automatically once space is
//!   free. Votes, truncations and purges have reserved space.
//! - The log leaves the free space that [`SpaceLimits`] names, and waits in the same way.
//! - The first failed write or sync fails the log permanently. The kernel may have dropped the data, so a
//!   successful retry of `fdatasync` proves nothing (Rebello et al., "Can Applications Recover from fsync
//!   Failures?", 2020).
//! - Votes are never lost. A lagging group cannot pin old segments: compaction copies its entries to the
//!   active segment. [`SharedLog::shrink`] does the same for all segments.
//!
//! Only the writer and segment preallocation use threads. For simulation, `LogSteps` drives the same code
//! without them.

#![forbid(unsafe_code)]

mod active_segment;
mod compaction;
mod deferred_sync;
mod disk;
mod disk_full;
mod edit;
mod end_record;
mod entry_positions;
mod error;
mod frame;
mod index;
mod log;
#[cfg(any(test, feature = "simulation"))]
mod manual_driver;
mod operation;
mod options;
mod preallocate;
mod read;
mod read_view;
mod record;
mod recover;
mod segment;
mod segment_reader;
mod segment_thread;
mod segment_usage;
mod state;
mod stats;
mod writer;
mod writer_thread;

#[cfg(any(test, feature = "simulation"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use disk::{Disk, DiskFile, FsDisk};
pub use edit::edit_entries;
pub use error::WalError;
pub use log::{LogBounds, SharedLog};
#[cfg(any(test, feature = "simulation"))]
pub use manual_driver::LogSteps;
pub use operation::OnDurable;
pub use options::{APPEND_BYTES_MAX, SpaceLimits, WalOptions};
pub use record::{EntryId, LogEntry};
pub use stats::{GroupLogStats, WalHistograms, WalStats};
