//! Decides whether a backup may be incremental, by the [marks](quorate_state::command::MarkHistory) that its
//! base has left in the groups.
//!
//! An incremental backup takes an entry from its base if the versions are equal. That is right only if the
//! groups still continue the history that the base saw. Whenever that is not proved, the backup is full.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_group::Batch;
use quorate_node::limits::ADMIN_RPC_TIMEOUT;
use quorate_node::storage::Shortage;
use quorate_primitives::GroupId;
use quorate_runtime::random;
use quorate_state::command::{Command, HistoryMark, MarkHistory, Reply};
use tokio::time::timeout;

use super::{Backups, CheckpointInfo};
use crate::admin_requests::AdminRequest;
use crate::backup_repository::{BackupHead, SavedMark};
use crate::limits::BACKUP_MARK_ID_BITS;

/// Returns whether every group of a full backup still exists, and has the backup's mark in its checkpoint. A
/// group that was added since has taken its keys from those groups.
pub(super) fn continues(groups: &BTreeMap<GroupId, CheckpointInfo>, base: &BackupHead) -> bool {
    let is_present = |&SavedMark { group, id, version }: &SavedMark| {
        groups.get(&group).is_some_and(|info| info.marks.contains(&HistoryMark { id, version }))
    };
    !base.marks.is_empty() && base.marks.iter().all(is_present)
}

impl Backups {
    /// Marks the history of every group, after the checkpoints of a full backup. Returns no marks unless all
    /// groups have one. The backup is complete without them, but cannot be a base.
    pub(super) async fn mark_histories(&self, groups: &BTreeMap<GroupId, CheckpointInfo>) -> Vec<SavedMark> {
        // Only the replica that took the checkpoint is certain to have its entries, so the request does not
        // follow a change of the leader.
        let id = random::bits64() >> (u64::BITS - BACKUP_MARK_ID_BITS);
        let marks = groups.iter().map(async |(&group, info)| {
            let request = AdminRequest::MarkHistory { group, id };
            let version = self.admin.call_node(info.node, &request, ADMIN_RPC_TIMEOUT).await?;
            Ok::<_, Error>(SavedMark { group, id, version })
        });

        try_join_all(marks).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "the backup has left no mark, so the next one will be a full backup too");
            Vec::new()
        })
    }

    /// Marks the history of a group that this node leads, and returns the mark's version.
    pub(crate) async fn mark_history_local(&self, group: GroupId, id: u64) -> Result<u64> {
        let replica = self.storage.replica(group)?;

        // A cluster with full disks must still be backed up, and its logs must not grow.
        let lacks_space = self.storage.disk.state().shortage == Some(Shortage::NoSpace)
            || self.requests.writer.admission.check_voter_disks(&replica, || false).is_err();
        if lacks_space {
            return Err(Error::not_applied(ErrorKind::DiskFull, "the disks are full").group(group));
        }

        let failed = |detail: String| Error::unknown(ErrorKind::NoLeader, detail).group(group);
        let batch = Batch::new(&[Command::MarkHistory(MarkHistory { id })]);
        let proposed = timeout(ADMIN_RPC_TIMEOUT, replica.propose(batch)).await;
        let replies = proposed.map_err(|error| failed(error.to_string()))?;
        match replies.map_err(|error| failed(error.to_string()))?.replies[..] {
            [Reply::Length(version)] => Ok(version),
            _ => Err(Error::internal("a Raft group sent no version for a history mark").group(group)),
        }
    }
}
