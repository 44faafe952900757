//! Backups that the cluster takes by itself. The leader of the meta group takes them; where it writes is the same for all nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use tokio::time::{Instant, sleep};

use crate::backup::repository::{BackupPlace, BackupResult, BackupSchedule, SavedBackup, expired, save};
use quorate_util::clock::wall_ms;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::{BACKUP_LOOK_INTERVAL, BACKUP_RETRY_PAUSE, REQUEST_TIMEOUT_DEFAULT};
use crate::Cluster;
use crate::cluster::{DocChange, META_GROUP};

impl Cluster {
    /// Takes the backups that are due, for ever.
    pub(crate) async fn take_backups(self: Arc<Self>) {
        let mut pause = BACKUP_LOOK_INTERVAL;
        loop {
            sleep(std::mem::replace(&mut pause, BACKUP_LOOK_INTERVAL)).await;
            if !self.storage.leads(META_GROUP) || self.is_draining() {
                continue;
            }
            let Some(schedule) = self.doc().and_then(|doc| doc.backups.clone()) else { continue };
            if !schedule.is_due(wall_ms()) {
                continue;
            }
            let began_ms = wall_ms();
            match self.take_backup(&schedule).await {
                Ok(saved) => {
                    tracing::info!(name = saved.name, bytes = saved.bytes, keys = saved.keys, "backup taken");
                    self.note_backup(&schedule, began_ms).await;
                }
                Err(error) => {
                    let operation = self.new_operation("backup", None, None);
                    self.finish(operation, Err(Error::of_read(ErrorKind::Internal, error.to_string()))).await;
                    pause = BACKUP_RETRY_PAUSE;
                }
            }
        }
    }

    async fn take_backup(self: &Arc<Self>, schedule: &BackupSchedule) -> BackupResult<SavedBackup> {
        let place = BackupPlace::new(&schedule.place)?;
        let cluster_id = self.storage.cluster_id().unwrap_or_default();
        // A folder that does not exist yet has no backups.
        let all = place.list().await.unwrap_or_default();
        let whole =
            all.iter().rfind(|backup| backup.head.based_on.is_none() && backup.head.cluster_id == cluster_id);
        let since =
            whole.filter(|whole| wall_ms().saturating_sub(whole.head.taken_ms) < schedule.whole_every_ms);
        let begun = self
            .backup(since.map(|whole| whole.head.clone()), Instant::now() + REQUEST_TIMEOUT_DEFAULT)
            .await;
        let begun = begun.map_err(|error| crate::backup::repository::BackupFailure::Cluster(error.detail))?;
        let frames = stream::unfold(begun, |mut backup| async { Some((Ok(backup.next().await?), backup)) });
        let saved = save(&place, Box::pin(frames)).await?;
        for old in
            expired(&place.list().await?, &cluster_id, Duration::from_millis(schedule.keep_ms), wall_ms())
        {
            place.remove(&old.name).await?;
        }
        Ok(saved)
    }

    /// Notes when the last backup began, unless the schedule has changed since.
    async fn note_backup(&self, schedule: &BackupSchedule, began_ms: u64) {
        let noted = self.change_doc(|doc| match &mut doc.backups {
            Some(known) if known.place == schedule.place => {
                known.last_ms = Some(began_ms);
                Ok(DocChange::Write(()))
            }
            _ => Ok(DocChange::Keep(())),
        });
        if let Err(error) = noted.await {
            tracing::warn!(%error, "the time of a backup was not noted, so another one follows");
        }
    }

    /// Sets when backups are taken, or that none are.
    pub(crate) async fn schedule_backups(
        &self,
        schedule: Option<BackupSchedule>,
    ) -> Result<Option<BackupSchedule>> {
        if let Some(schedule) = &schedule {
            schedule.check().map_err(|wrong| Error::not_applied(ErrorKind::InvalidValue, wrong))?;
        }
        self.change_doc(|doc| {
            let last = |place: &str| doc.backups.as_ref().filter(|known| known.place == place)?.last_ms;
            doc.backups = schedule.clone().map(|new| BackupSchedule { last_ms: last(&new.place), ..new });
            Ok(DocChange::Write(doc.backups.clone()))
        })
        .await
    }
}
