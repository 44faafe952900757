//! The errors of a log that cannot be opened or used.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use quorate_base::GroupId;

/// The reason why a log cannot be opened or used.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// Another process, or another log of this process, has the directory open.
    #[error("the log directory {dir} is in use by another process")]
    Locked {
        /// The directory.
        dir: String,
    },
    /// The file system failed.
    #[error("{file}: {source}")]
    Io {
        /// The file or directory.
        file: String,
        /// The error of the file system.
        source: io::Error,
    },
    /// An older or a newer program wrote a segment.
    #[error("{file}: log format {version} is not known to this program, which reads format {known} only")]
    UnknownVersion {
        /// The segment file.
        file: String,
        /// The format version that the file names.
        version: u32,
        /// The format version that this program reads and writes.
        known: u32,
    },
    /// Bytes are damaged in a way that a crash cannot explain.
    #[error("{file} is damaged at byte {offset}: {what}")]
    Corrupt {
        /// The segment file.
        file: String,
        /// The offset of the damage in the file, in bytes.
        offset: u64,
        /// What is wrong there. It names the groups concerned if the records can still be read.
        what: Cow<'static, str>,
    },
    /// A segment between two others is missing.
    #[error("log segment {file} is missing")]
    MissingSegment {
        /// The file that should be there.
        file: String,
    },
    /// Every batch is valid, but none of them has an entry that should be between others.
    #[error("group {group}: entry {index} is missing from the log")]
    Hole {
        /// The group.
        group: GroupId,
        /// The index of the entry.
        index: u64,
    },
    /// The disk had no room for operations that still waited when the log was closed.
    #[error("the log was closed with writes waiting for room: {0}")]
    Full(String),
    /// A write or sync has failed earlier. The log no longer works.
    #[error("the log has failed: {0}")]
    Failed(String),
}

impl WalError {
    /// Adds to an I/O error the name of the file it concerns.
    pub(crate) fn io(file: &str) -> impl FnOnce(io::Error) -> Self + '_ {
        move |source| Self::Io { file: file.to_owned(), source }
    }
}

/// Adds to an I/O error what was being done, and where.
pub(crate) fn while_doing(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{what}: {error}"))
}

/// Returns whether an error says that the disk, or a quota, has no room. Waiting can cure such an error.
pub(crate) fn is_no_room(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The first failure of a log, which all later callers get.
#[derive(Debug, Clone)]
pub(crate) struct LogFailure {
    kind: io::ErrorKind,
    why: Arc<str>,
}

impl LogFailure {
    /// Stores `error`.
    pub(crate) fn new(error: &io::Error) -> Self {
        Self { kind: error.kind(), why: error.to_string().into() }
    }

    /// Returns the failure as an error for one caller.
    pub(crate) fn to_io(&self) -> io::Error {
        io::Error::new(self.kind, WalError::Failed(self.why.to_string()))
    }

    /// Returns the failure for [`crate::SharedLog::health`].
    pub(crate) fn to_wal(&self) -> WalError {
        WalError::Failed(self.why.to_string())
    }
}
