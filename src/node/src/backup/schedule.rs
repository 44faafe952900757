//! Scheduled backups. The meta group's leader takes them, and every node uses the same destination.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::clock::wall_ms;
use tokio::time::{Instant, sleep};

use super::Backups;
use crate::backup::repository::{
    BackupResult, BackupSchedule, BackupStorage, BackupStorageError, SavedBackup, expired, save,
};
use crate::limits::{BACKUP_CHECK_INTERVAL, BACKUP_RETRY_PAUSE, REQUEST_TIMEOUT_DEFAULT};
use crate::metadata::META_GROUP;
use crate::metadata::store::MetadataChange;

impl Backups {
    pub(crate) async fn run_backup_schedule(self: Arc<Self>) {
        let mut pause = BACKUP_CHECK_INTERVAL;
        loop {
            sleep(std::mem::replace(&mut pause, BACKUP_CHECK_INTERVAL)).await;
            if !self.storage.leads(META_GROUP) || self.storage.is_draining() {
                continue;
            }
            let Some(schedule) = self.metadata.get().and_then(|metadata| metadata.backups.clone()) else {
                continue;
            };
            if !schedule.is_due(wall_ms()) {
                continue;
            }
            let started_ms = wall_ms();
            match self.take_backup(&schedule).await {
                Ok(saved) => {
                    tracing::info!(name = saved.name, bytes = saved.bytes, keys = saved.keys, "backup taken");
                    self.record_backup(&schedule, started_ms).await;
                }
                Err(error) => {
                    let operation = self.operations.create("backup", None, None);
                    self.operations
                        .finish(operation, Err(Error::of_read(ErrorKind::Internal, error.to_string())))
                        .await;
                    pause = BACKUP_RETRY_PAUSE;
                }
            }
        }
    }

    async fn take_backup(self: &Arc<Self>, schedule: &BackupSchedule) -> BackupResult<SavedBackup> {
        let destination = BackupStorage::new(&schedule.location)?;
        let cluster_id = self.storage.cluster_id().unwrap_or_default();
        // A directory that does not exist yet contains no backups.
        let all = destination.list().await.unwrap_or_default();
        let full =
            all.iter().rfind(|backup| backup.head.based_on.is_none() && backup.head.cluster_id == cluster_id);
        let since = full.filter(|full| wall_ms().saturating_sub(full.head.taken_ms) < schedule.full_every_ms);
        let backup_stream =
            self.start(since.map(|full| full.head.clone()), Instant::now() + REQUEST_TIMEOUT_DEFAULT).await;
        let backup_stream = backup_stream.map_err(|error| BackupStorageError::Cluster(error.detail))?;
        let frames =
            stream::unfold(backup_stream, |mut backup| async { Some((Ok(backup.next().await?), backup)) });
        let saved = save(&destination, Box::pin(frames)).await?;
        for old in expired(
            &destination.list().await?,
            &cluster_id,
            Duration::from_millis(schedule.keep_ms),
            wall_ms(),
        ) {
            destination.remove(&old.name).await?;
        }
        Ok(saved)
    }

    /// Records the start time of the last backup, unless the destination has changed since.
    async fn record_backup(&self, schedule: &BackupSchedule, started_ms: u64) {
        let recorded = self.metadata.update(|metadata| match &mut metadata.backups {
            Some(current) if current.location == schedule.location => {
                current.last_ms = Some(started_ms);
                Ok(MetadataChange::Write(()))
            }
            _ => Ok(MetadataChange::Keep(())),
        });
        if let Err(error) = recorded.await {
            tracing::warn!(%error, "failed to record the time of the backup; it will be repeated");
        }
    }

    /// Sets or clears the backup schedule.
    pub async fn set_schedule(&self, schedule: Option<BackupSchedule>) -> Result<Option<BackupSchedule>> {
        if let Some(schedule) = &schedule {
            schedule.check().map_err(|reason| Error::not_applied(ErrorKind::InvalidValue, reason))?;
        }
        self.metadata
            .update(|metadata| {
                let last = |destination: &str| {
                    metadata.backups.as_ref().filter(|current| current.location == destination)?.last_ms
                };
                metadata.backups =
                    schedule.clone().map(|new| BackupSchedule { last_ms: last(&new.location), ..new });
                Ok(MetadataChange::Write(metadata.backups.clone()))
            })
            .await
    }

    /// Returns the backup schedule, from the local copy of the cluster metadata.
    pub fn schedule(&self) -> Option<BackupSchedule> {
        self.metadata.get()?.backups.clone()
    }
}
