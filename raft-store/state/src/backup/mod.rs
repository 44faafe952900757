//! Backups: the keys of a cluster as they were at one moment, as a stream of frames. Pure: bytes in, bytes out.
//!
//! | Frame | Holds |
//! |---|---|
//! | head | JSON: which cluster, when, its namespaces |
//! | page | [`BackupRecord`]s in order of slot, compressed |
//! | end | JSON: how many keys |
//! | failure | JSON: why there is no end |
//!
//! A backup may hold only what differs from an earlier, whole one. Of the other keys it has the versions of their entries. That is
//! enough to find them, since no two entries of a slot ever had the same version.

mod frame;
mod page;
#[cfg(test)]
mod tests;

pub use frame::{BackupError, BackupFrame, BackupReader, BackupWriter};
pub use page::{BackupKey, BackupPage, BackupRecord, Unchanged, records};
