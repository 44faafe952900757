//! Backup storage: writing, listing and reading backups in a directory or an S3 bucket.
//!
//! A node produces the backup stream. The CLI, or a node that executes the backup schedule, writes it to a
//! [`BackupStorage`].

mod history;
mod local;
mod reader;
#[cfg(feature = "s3")]
mod s3;
mod storage;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;

use quorate_config::namespace::NamespaceSettings;
use quorate_primitives::GroupId;
use quorate_primitives::key::NamespaceId;
use quorate_primitives::slot::Slot;
use quorate_primitives::time::{GroupTime, UnixTime};
use serde::{Deserialize, Serialize};

pub use history::{UnknownOrder, check_order, expired, has_doubtful_time, possible_bases};
pub use reader::{BackupKeys, OpenBackup};
pub(crate) use storage::check_schedule;
pub use storage::{BackupStorage, DamagedBackup, StoredBackup};
pub use writer::{SavedBackup, save, save_observed};

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupStorageError {
    /// The directory or bucket cannot be used.
    #[error("{0}")]
    Storage(String),
    /// A backup is damaged, or the file is not a backup.
    #[error("{name}: {reason}")]
    Damaged {
        /// The backup's name.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// The cluster failed to produce the backup.
    #[error("the cluster could not complete the backup: {0}")]
    Cluster(String),
}

impl From<std::io::Error> for BackupStorageError {
    fn from(error: std::io::Error) -> Self {
        Self::Storage(error.to_string())
    }
}

pub(crate) type BackupResult<T> = Result<T, BackupStorageError>;

/// The header of a backup: its first frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupHead {
    /// The backup's random id.
    pub id: String,
    /// The id of the source cluster.
    pub cluster_id: String,
    /// The point in time of the backup, as Unix time in ms.
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    pub taken_ms: UnixTime,
    /// The cluster time of the backup, in ms. Unlike `taken_ms`, it ignores a step of a node's wall clock.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(value_type = u64))]
    #[serde(rename = "cluster_time_ms")]
    pub meta_time: GroupTime,
    /// Whether a client requested the backup, rather than the schedule. Retention then keeps it, with its
    /// base. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manual: bool,
    /// For an incremental backup, the id of the full backup that contains its unchanged keys. `None` for a
    /// full backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub based_on: Option<String>,
    /// For a full backup that was requested as an incremental one, the id of the earlier backup that could
    /// not be its base.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_base: Option<String>,
    /// The marks that a full backup has left in the groups. It can be the base of an incremental backup only
    /// if it has marks, and while the groups have them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub marks: Vec<SavedMark>,
    /// The number of keys that the cluster stored at that time, for progress reports. The backup may contain
    /// fewer, because it omits expired keys.
    #[serde(default)]
    pub stored_keys: u64,
    /// The namespaces, by the ids that the keys use.
    pub namespaces: BTreeMap<NamespaceId, SavedNamespace>,
    /// All function libraries, even in an incremental backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub libraries: Vec<SavedLibrary>,
    /// The versions of all slots, as sorted ranges that cover each slot once.
    pub versions: Vec<SavedSlots>,
}

/// A range of slots that belonged to one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedSlots {
    /// The first slot.
    #[cfg_attr(feature = "openapi", schema(value_type = u16, maximum = 16383))]
    pub first: Slot,
    /// The last slot, inclusive.
    #[cfg_attr(feature = "openapi", schema(value_type = u16, maximum = 16383))]
    pub last: Slot,
    /// The highest version of any entry in these slots.
    pub version: u64,
}

/// The mark that a full backup has left in the history of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedMark {
    /// The group.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub group: GroupId,
    /// A random number.
    pub id: u64,
    /// The group's version at the mark.
    pub version: u64,
}

/// A function library as recorded in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedLibrary {
    /// The namespace that owns the library. It is 0 for the libraries that the numbered databases share.
    #[cfg_attr(feature = "openapi", schema(value_type = u16, maximum = 65535))]
    pub namespace: NamespaceId,
    /// The library's code, in base64.
    pub code: String,
}

/// A namespace as recorded in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedNamespace {
    /// The namespace's name.
    pub name: String,
    /// The namespace's settings.
    pub settings: NamespaceSettings,
}

/// The last frame of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupEnd {
    /// The total number of keys, including the unchanged ones in the base backup.
    pub keys: u64,
}
