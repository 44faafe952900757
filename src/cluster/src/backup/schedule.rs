//! Scheduled backups. The leader of the meta group takes them. The schedule is part of that metadata, so
//! every node uses the same destination.

use std::sync::Arc;

use futures_util::stream;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_api::types::{Operation, OperationKind};
use quorate_node::Requesters;
use quorate_node::catalog::store::MetadataChange;
use quorate_node::limits::{BACKUP_RETRY_PAUSE, REQUEST_TIMEOUT_DEFAULT};
use quorate_node::metadata::META_GROUP;
use quorate_node::metadata::backup_schedule::BackupSchedule;
use quorate_primitives::time::UnixTime;
use quorate_runtime::clock::wall_ms;
use tokio::time::{Instant, sleep};

use super::Backups;
use crate::backup_repository::{
    BackupResult, BackupStorage, BackupStorageError, SavedBackup, check_schedule, expired, possible_bases,
    save,
};
use crate::changes::Changes;
use crate::limits::{BACKUP_CHECK_INTERVAL, BACKUP_ERROR_CHARS_MAX};

impl Backups {
    pub(crate) async fn run_backup_schedule(self: Arc<Self>) {
        let mut pause = BACKUP_CHECK_INTERVAL;
        let mut changes = Changes::of(&self.storage, &self.metadata);

        loop {
            sleep(std::mem::replace(&mut pause, BACKUP_CHECK_INTERVAL)).await;

            let is_in_charge = self.storage.leads(META_GROUP) && !self.storage.is_draining();
            let metadata = self.metadata.get().filter(|_| is_in_charge);
            let Some(schedule) = metadata.and_then(|metadata| metadata.backups.clone()) else {
                changes.next().await;
                continue;
            };
            if !schedule.is_due(wall_ms()) {
                continue;
            }

            let started_ms = wall_ms();
            if let Some(ahead_ms) = schedule.ahead_ms(started_ms) {
                tracing::warn!(ahead_ms, "the backup schedule has a time in the future; check the clocks");
            }
            let (taken_ms, result) = match self.take_backup(&schedule).await {
                Ok(saved) => {
                    tracing::info!(name = saved.name, bytes = saved.bytes, keys = saved.keys, "backup taken");
                    let deleted = self.delete_expired(&schedule.location).await;
                    (Some(started_ms), deleted.map_err(|error| format!("cannot delete old backups: {error}")))
                }
                Err(error) => (None, Err(error.to_string())),
            };

            let error = result.err().map(|reason| one_line(&format!("node {}: {reason}", self.storage.id)));
            if let Err(error) = self.record_attempt(&schedule, taken_ms, error.as_deref()).await {
                tracing::warn!(%error, "failed to record the result of the backup; it will be repeated");
                pause = BACKUP_RETRY_PAUSE;
            }
            if let Some(error) = error {
                let operation = self.operations.create(OperationKind::Backup, None, None);
                self.operations.finish(operation, Err(Error::of_read(ErrorKind::Internal, error))).await;
            }
        }
    }

    async fn take_backup(self: &Arc<Self>, schedule: &BackupSchedule) -> BackupResult<SavedBackup> {
        let destination = BackupStorage::new(&schedule.location)?;
        let cluster_id = self.storage.cluster_id().unwrap_or_default();

        // A directory that does not exist yet contains no backups.
        let all = destination.list().await.unwrap_or_default();

        // The backup is incremental if an intact full backup is at most `full_every_ms` old. Ages are
        // measured in the meta group's time.
        let base_since_ms = self.storage.time_of(META_GROUP).minus_ms(schedule.full_every_ms);
        let since = destination.base_for_increment(all, &cluster_id, base_since_ms).await;
        let since = match since {
            Ok(since) => since,
            Err(error) => {
                let detail =
                    one_line(&format!("the last full backup cannot be used, so a new one is taken: {error}"));
                let reason = Some("the schedule checked its base".to_owned());
                let operation =
                    Operation { reason, ..self.operations.create(OperationKind::VerifyBackup, None, None) };
                tracing::error!("{detail}");
                self.operations.finish(operation, Err(Error::of_read(ErrorKind::Internal, detail))).await;
                None
            }
        };

        let deadline = Instant::now() + REQUEST_TIMEOUT_DEFAULT;
        let begun = self.begin_since(since.map(|full| full.head), deadline).await;
        let (head, checkpoint) = begun.map_err(|error| BackupStorageError::Cluster(error.detail))?;
        let backup_stream = checkpoint.into_stream(&head);
        let frames =
            stream::unfold(backup_stream, |mut backup| async { Some((Ok(backup.next().await?), backup)) });
        save(&destination, Box::pin(frames)).await
    }

    async fn delete_expired(&self, location: &str) -> BackupResult<()> {
        // The retention may have been extended while the backup ran, or without this node's knowledge.
        let metadata =
            self.metadata.refresh().await.map_err(|error| BackupStorageError::Cluster(error.detail))?;
        let Some(schedule) = metadata.backups.as_ref().filter(|current| current.location == location) else {
            return Ok(());
        };
        let destination = BackupStorage::new(&schedule.location)?;
        let cluster_id = self.storage.cluster_id().unwrap_or_default();

        let (all, damaged) = destination.list_with_damaged().await?;
        // If not even the new backup is readable, nothing would ever expire, and no error would show it.
        if let ([], [.., file]) = (&all[..], &damaged[..]) {
            return Err(BackupStorageError::Damaged { name: file.name.clone(), reason: file.reason.clone() });
        }

        let mut old = expired(&all, &cluster_id, schedule)
            .map_err(|error| BackupStorageError::Storage(error.to_string()))?;
        let bases = possible_bases(&all, &cluster_id, &damaged);
        old.retain(|backup| !bases.contains(backup));

        // Newest first, so that an interruption leaves no incremental backup without its full backup.
        for backup in old.into_iter().rev() {
            destination.remove(&backup.name).await?;
            tracing::info!(name = backup.name, keep_ms = schedule.keep_ms, "deleted an expired backup");
        }
        Ok(())
    }

    /// Records the result of an attempt, unless the destination has changed since. `taken_ms` is the start
    /// time of the backup, if it was written.
    async fn record_attempt(
        &self,
        schedule: &BackupSchedule,
        taken_ms: Option<UnixTime>,
        error: Option<&str>,
    ) -> Result<()> {
        let failed_ms = error.is_some().then(wall_ms);
        self.metadata
            .update(Requesters::NONE, |metadata| match &mut metadata.backups {
                Some(current) if current.location == schedule.location => {
                    current.last_ms = taken_ms.or(current.last_ms);
                    current.failed_ms = failed_ms;
                    current.error = error.map(str::to_owned);
                    Ok(MetadataChange::Write(()))
                }
                _ => Ok(MetadataChange::Keep(())),
            })
            .await
    }

    /// Sets or clears the backup schedule.
    ///
    /// # Errors
    /// If the schedule is invalid, or a node cannot write, list, read and delete files in its location.
    pub async fn set_schedule(&self, mut schedule: Option<BackupSchedule>) -> Result<Option<BackupSchedule>> {
        if let Some(schedule) = &mut schedule {
            check_schedule(schedule)?;
            schedule.untested_nodes = self.test_location(&schedule.location).await?;
        }
        let now_ms = wall_ms();
        self.metadata
            .update(Requesters::NONE, |metadata| {
                let current = metadata.backups.take();
                metadata.backups = schedule.clone().map(|new| {
                    let same = current.filter(|current| current.location == new.location).unwrap_or_default();
                    // The location has just passed its test, so a failed backup is retried without a pause.
                    BackupSchedule {
                        since_ms: same.since_ms.or(Some(now_ms)),
                        last_ms: same.last_ms,
                        failed_ms: None,
                        error: None,
                        ..new
                    }
                });
                Ok(MetadataChange::Write(metadata.backups.clone()))
            })
            .await
    }

    /// Returns the backup schedule, from the local copy of the cluster metadata.
    pub fn schedule(&self) -> Option<BackupSchedule> {
        self.metadata.get()?.backups.clone()
    }
}

/// Shortens an error, which may quote a whole response of an object store.
fn one_line(error: &str) -> String {
    error.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(BACKUP_ERROR_CHARS_MAX).collect()
}
