//! WAL errors.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use quorate_primitives::GroupId;

/// The reason why a log cannot be opened or used.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// Another process, or another log of this process, has the directory open.
    #[error("the log directory {dir} is in use by another process")]
    Locked {
        /// The WAL directory that is locked.
        dir: String,
    },
    /// The file system failed.
    #[error("{file}: {source}")]
    Io {
        /// The file or directory on which the I/O operation failed.
        file: String,
        /// The error of the file system.
        source: io::Error,
    },
    /// A segment was written by an older or newer version of Quorate.
    #[error("{file}: unsupported log format {version}; this binary reads only format {supported}")]
    UnknownVersion {
        /// The segment file.
        file: String,
        /// The format version that the file names.
        version: u32,
        /// The format version that this binary reads and writes.
        supported: u32,
    },
    /// Corruption that a crash cannot explain.
    #[error("{file} is corrupt at byte {offset}: {what}")]
    Corrupt {
        /// The segment file.
        file: String,
        /// The offset of the corruption in the file, in bytes.
        offset: u64,
        /// A description of the corruption, with the affected groups if their records are still readable.
        what: Cow<'static, str>,
    },
    /// A segment that the log needs is missing.
    #[error("log segment {file} is missing")]
    MissingSegment {
        /// The name of the missing segment file.
        file: String,
    },
    /// The log has segments but no end record (the file that states how far the log reaches), so a lost end
    /// could go unnoticed.
    #[error(
        "the log's end record (an empty file named *.end) is missing, so the log may be incomplete; if this \
         directory is a copy, copy it again from the stopped node, including empty files"
    )]
    MissingEndRecord,
    /// All batches are valid, but a group's log has a gap.
    #[error("group {group}: entry {index} is missing from the log")]
    Hole {
        /// The group whose log has the gap.
        group: GroupId,
        /// The log index of the missing entry.
        index: u64,
    },
    /// The log was closed while operations were still waiting for disk space.
    #[error("the log was closed with writes waiting for disk space: {0}")]
    Full(String),
    /// A write or sync has failed earlier. The log no longer works.
    #[error("the log has failed: {0}")]
    Failed(String),
}

impl WalError {
    pub(crate) fn io(file: &str) -> impl FnOnce(io::Error) -> Self + '_ {
        move |source| Self::Io { file: file.to_owned(), source }
    }
}

pub(crate) fn io_context(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{what}: {error}"))
}

/// Returns whether the error is a full disk or an exceeded quota. Such an error can be retried.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The log's first failure, which is returned to all later callers.
#[derive(Debug, Clone)]
pub(crate) struct LogFailure {
    kind: io::ErrorKind,
    reason: Arc<str>,
}

impl LogFailure {
    pub(crate) fn new(error: &io::Error) -> Self {
        Self { kind: error.kind(), reason: error.to_string().into() }
    }

    pub(crate) fn to_io(&self) -> io::Error {
        io::Error::new(self.kind, WalError::Failed(self.reason.to_string()))
    }

    pub(crate) fn to_wal(&self) -> WalError {
        WalError::Failed(self.reason.to_string())
    }
}
