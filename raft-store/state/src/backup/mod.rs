//! The backup format: a point-in-time copy of a cluster's keys as a stream of frames. This module performs no
//! I/O.
//!
//! | Frame | Contents |
//! |---|---|
//! | head | JSON: the cluster, the time, and the namespaces |
//! | page | [`BackupRecord`]s in slot order, compressed |
//! | end | JSON: the number of keys |
//! | failure | JSON: why the backup is incomplete |
//!
//! An incremental backup contains only the keys that changed since a full backup. For the other keys it
//! stores just the version, which identifies the entry because versions are never reused within a slot.

mod frame;
mod page;
#[cfg(test)]
mod tests;

pub use frame::{BackupError, BackupFrame, BackupReader, BackupWriter};
pub use page::{BackupKey, BackupPage, BackupRecord, Unchanged, records};
