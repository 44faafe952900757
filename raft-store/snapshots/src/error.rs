//! Errors from storing and reading snapshots.

use std::path::PathBuf;
use std::{fmt, io};

use quorate_primitives::GroupId;
use quorate_primitives::codec::DecodeError;
use quorate_state::snapshot::InvalidSnapshot;

use crate::SnapshotId;

/// The reason why a snapshot could not be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk is full or a quota is exceeded. Durable data is safe, but the data being written is lost. The
    /// write can be retried once space is free.
    #[error("not enough disk space for snapshots: {0}")]
    Full(String),
    /// The database failed.
    #[error("{context}: {error}")]
    Failed {
        /// The action that failed, with the chunk, snapshot, group and directory where known.
        context: String,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
    /// Another process, or another store in this process, has the directory open.
    #[error("the snapshot database in {0:?} is in use")]
    InUse(PathBuf),
    /// An earlier write has failed. The store no longer works.
    #[error("the snapshot database is closed after an earlier failure: {0}")]
    Closed(String),
    /// The group was closed. Its old instance can no longer change anything.
    #[error("group {0} was closed during the snapshot operation")]
    GroupClosed(GroupId),
    /// The snapshot was lost because its database has failed. It may be written again.
    #[error("{0} was lost: the snapshot database it was written to has failed")]
    Lost(SnapshotId),
    /// A stored chunk is missing, corrupt or not the requested one.
    #[error("chunk {chunk} of {id} is corrupt: {reason}")]
    CorruptChunk {
        /// The ID of the snapshot that contains the corrupt chunk.
        id: SnapshotId,
        /// The index of the chunk in the snapshot.
        chunk: u32,
        /// What is wrong with the chunk.
        reason: CorruptReason,
    },
    /// The record of a group's current snapshot is corrupt.
    #[error("the snapshot record at key {key:?} is corrupt: {reason}")]
    CorruptRecord {
        /// The key of the record in the database.
        key: Vec<u8>,
        /// What is wrong with the record.
        reason: CorruptReason,
    },
    /// A frame that another node sent is not the next one of its snapshot.
    #[error("the frame received as chunk {chunk} of group {group} is not usable: {reason}")]
    BadFrame {
        /// The group whose snapshot was being received.
        group: GroupId,
        /// The index of the expected chunk.
        chunk: u32,
        /// What is wrong with the frame.
        reason: CorruptReason,
    },
    /// A chunk is larger than `SNAPSHOT_CHUNK_BYTES_MAX`, or the snapshot has more than `u32::MAX` chunks.
    #[error(
        "a snapshot chunk of {0} bytes exceeds the chunk size limit, or the snapshot has too many chunks"
    )]
    TooLarge(usize),
    /// The chunks are intact, but the snapshot does not load.
    #[error("the snapshot is invalid: {0}")]
    Invalid(#[from] InvalidSnapshot),
    /// The snapshot belongs to another store, so it cannot become current in this one.
    #[error("{0} belongs to another snapshot store")]
    Foreign(SnapshotId),
}

/// What is wrong with stored or received bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CorruptReason {
    /// The data is missing.
    #[error("it is missing")]
    Missing,
    /// The data does not begin with the expected magic number.
    #[error("wrong magic number")]
    Magic,
    /// The data was written in a format version that this binary cannot read.
    #[error("unknown format version {0}")]
    Version(u8),
    /// The checksum does not match.
    #[error("wrong checksum")]
    Checksum,
    /// The data is valid, but belongs to another group, snapshot or position.
    #[error("it belongs to a different snapshot or position")]
    Misplaced,
    /// The compressed bytes cannot be decompressed.
    #[error("decompression failed")]
    Compression,
    /// The fields cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

impl SnapshotError {
    pub(crate) fn failed(context: String, error: io::Error) -> Self {
        if is_full(&error) {
            Self::Full(format!("{context}: {error}"))
        } else {
            Self::Failed { context, error }
        }
    }

    pub(crate) fn with_context(self, action: impl fmt::Display) -> Self {
        match self {
            Self::Full(what) => Self::Full(format!("{action}: {what}")),
            Self::Failed { context, error } => {
                Self::Failed { context: format!("{action}: {context}"), error }
            }
            error => error,
        }
    }

    /// Returns whether retrying from the start can succeed later: the disk was full, or the data written so
    /// far was lost when another writer's flush failed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Full(_) | Self::Lost(_))
    }

    /// Returns whether the stored data is corrupt, as opposed to written by a newer version. The snapshot
    /// must then be replaced.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::CorruptChunk { reason, .. } | Self::CorruptRecord { reason, .. } => {
                !matches!(reason, CorruptReason::Version(_))
            }
            Self::Failed { error, .. } => is_corruption(error),
            _ => false,
        }
    }
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        let kind = match &error {
            SnapshotError::Full(_) => io::ErrorKind::StorageFull,
            SnapshotError::Failed { error, .. } => error.kind(),
            SnapshotError::Closed(_)
            | SnapshotError::GroupClosed(_)
            | SnapshotError::InUse(_)
            | SnapshotError::Lost(_) => io::ErrorKind::Other,
            _ => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}

/// Returns whether an operation failed for lack of disk space or file descriptors, and can be retried.
pub(crate) fn is_full(error: &io::Error) -> bool {
    // sled keeps only the text of some errors, and the standard library has no kind for this one.
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || error.to_string().contains("Too many open files")
}

pub(crate) fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) && !is_full(error)
}
