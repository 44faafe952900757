//! Backups outside of the cluster: where they are kept, how they are written, and how they are read again.
//!
//! `quorate_state::backup` has their form. A cluster's node makes the stream (`node/backup`); the command line, or a node that follows a
//! schedule, writes it to a [`BackupPlace`].

#[cfg(feature = "s3")]
mod s3;
mod local;
mod reader;
mod storage;
mod writer;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use quorate_base::key::NamespaceId;
use quorate_base::slot::Slot;
use serde::{Deserialize, Serialize};

use quorate_common::limits::{BACKUP_EVERY_MIN, BACKUP_TIME_MAX};
use quorate_common::namespace::NamespaceSettings;

pub use reader::{BackupKeys, OpenBackup};
pub use storage::{BackupPlace, StoredBackup};
pub use writer::{SavedBackup, expired, save};

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupFailure {
    /// The folder or bucket does not do what it should.
    #[error("{0}")]
    Place(String),
    /// A backup is damaged or something else.
    #[error("{name}: {why}")]
    Damaged {
        /// Its name.
        name: String,
        /// What is wrong.
        why: String,
    },
    /// The cluster could not go on.
    #[error("the cluster could not go on: {0}")]
    Cluster(String),
}

impl From<std::io::Error> for BackupFailure {
    fn from(error: std::io::Error) -> Self {
        Self::Place(error.to_string())
    }
}

pub(crate) type BackupResult<T> = Result<T, BackupFailure>;

/// The first frame of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BackupHead {
    /// The number of the backup, at random.
    pub id: String,
    /// The cluster that it is of.
    pub cluster_id: String,
    /// The moment that it shows, ms since 1970.
    pub taken_ms: u64,
    /// The id of the whole backup that has the keys which are not in this one. `None` if this one is whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub based_on: Option<String>,
    /// The namespaces by their numbers in the keys.
    pub namespaces: BTreeMap<NamespaceId, SavedNamespace>,
    /// Every slot once, in order.
    pub versions: Vec<SavedSlots>,
}

/// Slots beside each other, which were of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedSlots {
    /// The first one.
    #[cfg_attr(feature = "openapi", schema(value_type = u16, maximum = 16383))]
    pub first: Slot,
    /// The last one.
    #[cfg_attr(feature = "openapi", schema(value_type = u16, maximum = 16383))]
    pub last: Slot,
    /// The largest version of their entries.
    pub version: u64,
}

/// A namespace, as a backup knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SavedNamespace {
    /// Its name.
    pub name: String,
    /// Its settings.
    pub settings: NamespaceSettings,
}

/// When a cluster takes backups by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BackupSchedule {
    /// `s3://BUCKET/PATH`, or a folder that is the same for all nodes.
    pub place: String,
    /// The time from one to the next, ms.
    pub every_ms: u64,
    /// The time from one whole backup to the next, ms. Those between have what differs from the last whole one.
    #[serde(default = "whole_every_ms")]
    pub whole_every_ms: u64,
    /// How long backups are kept, ms. The last whole one is always kept.
    pub keep_ms: u64,
    /// When the last one was taken, ms since 1970. Only the cluster sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_ms: Option<u64>,
}

/// One whole backup each day.
fn whole_every_ms() -> u64 {
    24 * 3600 * 1000
}

impl BackupSchedule {
    /// Returns whether it is time for the next one.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.last_ms.is_none_or(|last_ms| now_ms.saturating_sub(last_ms) >= self.every_ms)
    }

    /// Checks the settings. The error is a sentence.
    pub fn check(&self) -> Result<(), String> {
        let shortest = BACKUP_EVERY_MIN.as_millis() as u64;
        if self.every_ms < shortest {
            return Err(format!("the time between two backups is at least {} s", BACKUP_EVERY_MIN.as_secs()));
        }
        let longest = [self.every_ms, self.whole_every_ms, self.keep_ms].into_iter().max().unwrap_or(0);
        if u128::from(longest) > BACKUP_TIME_MAX.as_millis() {
            return Err("times of backups are at most 100 years".into());
        }
        if self.last_ms.is_some_and(|last_ms| i64::try_from(last_ms).is_err()) {
            return Err("last_ms is no time; leave it out, as the cluster sets it".into());
        }
        let place = BackupPlace::new(&self.place).map_err(|error| error.to_string())?;
        // Each node runs in a folder of its own, and any of them may take the backup.
        if matches!(&place, BackupPlace::Folder(path) if !path.is_absolute()) {
            return Err(format!(
                "nodes need the whole path of the folder, from /, in place of {}",
                self.place
            ));
        }
        Ok(())
    }
}

/// The last frame of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupEnd {
    /// The number of all keys, with those that another backup has.
    pub keys: u64,
}
