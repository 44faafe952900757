//! The errors of stored snapshots.

use std::fmt;
use std::io;
use std::path::PathBuf;

use crate::SnapshotId;
use crate::database::{is_damage, is_full};
use quorate_base::GroupId;
use quorate_base::codec::DecodeError;
use quorate_state::snapshot::InvalidSnapshot;

/// The reason why a snapshot could not be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk, or this process's share of it, is full. Durable data is not lost, but the data being written
    /// is. The write may be tried again, and works once there is room.
    #[error("no room for snapshots: {0}")]
    Full(String),
    /// The database failed.
    #[error("{during}: {error}")]
    Failed {
        /// What was being done. It names the chunk, snapshot, group and folder as far as they are known.
        during: String,
        /// The error of the system.
        #[source]
        error: io::Error,
    },
    /// Another process, or another store in this one, has the folder open.
    #[error("the snapshot database in {0:?} is in use")]
    InUse(PathBuf),
    /// An earlier write has failed. The store no longer works.
    #[error("the snapshot database is closed since it failed: {0}")]
    Closed(String),
    /// The group was closed. Its old instance can no longer change anything.
    #[error("group {0} was closed meanwhile")]
    GroupClosed(GroupId),
    /// The snapshot was lost because its database has failed. It may be written again.
    #[error("{0} was lost: the database it was written to has failed")]
    Lost(SnapshotId),
    /// A stored chunk is missing, damaged or not the requested one.
    #[error("chunk {chunk} of {id} is corrupt: {reason}")]
    CorruptChunk {
        /// The snapshot.
        id: SnapshotId,
        /// The index of the chunk in the snapshot.
        chunk: u32,
        /// What is wrong with the chunk.
        reason: CorruptReason,
    },
    /// The record of a group's current snapshot is damaged.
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
        /// The group.
        group: GroupId,
        /// The index of the expected chunk.
        chunk: u32,
        /// What is wrong with the frame.
        reason: CorruptReason,
    },
    /// A chunk is larger than `SNAPSHOT_CHUNK_BYTES_MAX`, or the snapshot has more than `u32::MAX` chunks.
    #[error("a snapshot chunk of {0} bytes is too large, or one too many")]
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
    #[error("wrong magic")]
    Magic,
    /// A version of the program that this one cannot read has written the data.
    #[error("unknown format version {0}")]
    Version(u8),
    /// The checksum does not match.
    #[error("wrong checksum")]
    Checksum,
    /// The data is valid, but belongs to another group, snapshot or position.
    #[error("it belongs elsewhere")]
    Misplaced,
    /// The compressed bytes cannot be decompressed.
    #[error("it does not decompress")]
    Compression,
    /// The fields cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

impl SnapshotError {
    /// Turns an I/O error into a [`SnapshotError`]. `during` says what was being done.
    pub(crate) fn failed(during: String, error: io::Error) -> Self {
        if is_full(&error) {
            Self::Full(format!("{during}: {error}"))
        } else {
            Self::Failed { during, error }
        }
    }

    /// Adds to the error that it happened while `doing` something.
    pub(crate) fn within(self, doing: impl fmt::Display) -> Self {
        match self {
            Self::Full(what) => Self::Full(format!("{doing}: {what}")),
            Self::Failed { during, error } => Self::Failed { during: format!("{doing}: {during}"), error },
            error => error,
        }
    }

    /// Returns whether a new attempt from the start can work later. It can if the disk was full, or if
    /// another writer met a full disk and the data written so far was lost with it.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Full(_) | Self::Lost(_))
    }

    /// Returns whether stored bytes differ from what was written, and no later version of the program wrote
    /// them. The snapshot then has to come from elsewhere.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::CorruptChunk { reason, .. } | Self::CorruptRecord { reason, .. } => {
                !matches!(reason, CorruptReason::Version(_))
            }
            Self::Failed { error, .. } => is_damage(error),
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
