//! Takes the snapshots of a replica, and purges the log entries that they cover.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context as _;
use openraft::metrics::WaitError;
use quorate_primitives::{GroupId, NodeId};
use quorate_state::snapshot::InvalidSnapshot;
use quorate_wal::{GroupLogStats, SharedLog};
use raft_store::types::LogId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::leadership::Leadership;
use crate::limits::{SNAPSHOT_REQUEST_INTERVAL, whole_state_timeout};
use crate::membership::ChangeError;
use crate::snapshot::send::SnapshotSender;
use crate::snapshot::transfer_pin::OutgoingSnapshot;
use crate::{GroupDeps, GroupMetrics, metrics_of};

/// Takes and sends the snapshots of one replica, and purges the log entries that they cover.
pub struct ReplicaSnapshots {
    pub(crate) id: GroupId,
    pub(crate) leadership: Leadership,
    pub(crate) log: SharedLog,
    pub(crate) outgoing: Arc<OutgoingSnapshot>,
    /// Updated whenever a snapshot fails validation while it is written.
    pub(crate) rejected_snapshots: watch::Receiver<Option<InvalidSnapshot>>,
}

impl ReplicaSnapshots {
    /// Takes a snapshot now and returns its last index. The request is repeated because openraft ignores it
    /// while another snapshot, which may not cover everything, is being built.
    ///
    /// # Errors
    ///
    /// [`ChangeError::TimedOut`] at the deadline; the snapshot may still complete. [`ChangeError::Unknown`]
    /// if Raft has stopped, or if the snapshot was rejected because it would not load.
    pub async fn take(&self, deadline: Instant) -> Result<Option<u64>, ChangeError> {
        let unknown = |error: &dyn std::fmt::Display| ChangeError::Unknown(error.to_string());

        // The map's version counts its changes.
        let version = self.leadership.applied.version();
        let Some(applied) = self.leadership.progress.index() else { return Ok(None) };
        let reached = |metrics: &GroupMetrics| index(metrics.snapshot) >= Some(applied);
        let mut rejected = self.rejected_snapshots.clone();
        rejected.mark_unchanged();

        loop {
            self.leadership.raft.trigger().snapshot().await.map_err(|error| unknown(&error))?;

            let left = deadline.saturating_duration_since(Instant::now());
            let wait = self.leadership.raft.wait(Some(left.min(SNAPSHOT_REQUEST_INTERVAL)));
            let waited = tokio::select! {
                biased;
                waited = wait.metrics(reached, "a snapshot of everything applied") => waited,
                Ok(()) = rejected.changed() => {
                    let reason = rejected.borrow().as_ref().map(ToString::to_string).unwrap_or_default();
                    let detail = format!("group {} would not load its snapshot: {reason}; delete or overwrite the key", self.id);
                    return Err(unknown(&detail));
                }
            };

            match waited {
                Ok(metrics) => {
                    // Record which version the snapshot covers, for `changes_since_snapshot`. It may cover
                    // changes made after `version` was read. If no write follows them, no later snapshot
                    // would correct that count.
                    let latest = self.leadership.applied.version();
                    let is_current = index(metrics.snapshot) >= self.leadership.progress.index();
                    self.leadership.applied.record_snapshot(if is_current { latest } else { version });
                    return Ok(index(metrics.snapshot));
                }
                Err(WaitError::Timeout(..)) if left > SNAPSHOT_REQUEST_INTERVAL => {}
                Err(WaitError::Timeout(..)) => {
                    return Err(ChangeError::TimedOut(format!(
                        "the snapshot of group {0} is not finished yet; GET /v1/cluster/groups/{0} \
                         (`quorate group show {0}`) shows its index once it is",
                        self.id
                    )));
                }
                Err(error) => return Err(unknown(&error)),
            }
        }
    }

    /// Sends a snapshot of this replica that covers `at_least` to a node whose replica needs one. Takes a new
    /// one if the current one does not cover it. Returns the last index in the snapshot.
    ///
    /// # Errors
    ///
    /// If [`Self::take`] fails, if this replica has not applied `at_least` yet, or if the transfer fails.
    pub async fn send(&self, deps: &GroupDeps, target: NodeId, at_least: u64) -> anyhow::Result<u64> {
        let current = || {
            let stored = deps.snapshots.current(self.id)?;
            let covers = stored.metadata().last?.index;
            (covers >= at_least).then_some((stored, covers))
        };
        if current().is_none() {
            let map_bytes = self.leadership.map.read().bytes();
            self.take(Instant::now() + whole_state_timeout(map_bytes)).await?;
        }
        let (stored, covers) =
            current().with_context(|| format!("this replica has not applied index {at_least} yet"))?;
        let sender = SnapshotSender {
            group: self.id,
            node: deps.node,
            target,
            transport: deps.transport.clone(),
            outgoing: self.outgoing.clone(),
            throttle: deps.snapshot_throttle.clone(),
        };

        // The last argument counts the chunks that have arrived, which is not needed here.
        sender.send(&metrics_of(&self.leadership.raft).vote, &stored, &mut 0).await?;
        Ok(covers)
    }

    /// Returns the last index of the *pinned* snapshot, if any: the one that a follower is receiving or
    /// catching up from. The log after that index must not be purged yet. The pin ends once the follower
    /// needs only about the newest `keep_bytes` of the log, which are retained anyway.
    pub fn pinned_snapshot_index(&self, keep_bytes: u64) -> Option<u64> {
        let log = self.log.group_stats(self.id);
        let leads = self.leadership.current().is_ok();
        self.leadership.with_metrics(|metrics| {
            let followers = metrics.replication.as_ref().filter(|_| leads);
            let matched = |node| followers?.get(&node).map(|&matched| index(matched).unwrap_or(0));
            self.outgoing.release_if_caught_up(kept_from(&log, keep_bytes).unwrap_or(0), matched);
        });
        // Use the purged index instead of the log's first entry, because a completely purged log has no
        // first entry.
        let purged = self.log.bounds(self.id).ok().and_then(|bounds| bounds.purged);
        self.outgoing.pinned_index(purged.map(|id| id.index), Instant::now())
    }

    /// Releases the pinned snapshot, so that the log after it can be purged.
    pub fn release_pinned_snapshot(&self) {
        self.outgoing.release();
    }

    /// Returns the bytes of log since the last purge, and how many of them the snapshot does not cover. The
    /// second number is an estimate, as if all entries had the same size.
    pub fn log_bytes_and_new(&self) -> [u64; 2] {
        let log = self.log.group_stats(self.id);
        let covered = self.leadership.with_metrics(|metrics| index(metrics.snapshot)).unwrap_or(0);
        let applied = self.leadership.progress.index().unwrap_or(0);
        let new = applied.saturating_sub(covered).min(log.entries);
        let new_bytes = u128::from(log.bytes) * u128::from(new) / u128::from(log.entries.max(1));
        [log.bytes, new_bytes as u64]
    }

    /// Returns about how many applied changes the snapshot does not cover. They are applied again at a start.
    pub fn changes_since_snapshot(&self) -> u64 {
        self.leadership.applied.changes_since_snapshot()
    }

    /// Returns how many changes this replica has applied since it was opened, whatever snapshots cover.
    pub fn applied_changes(&self) -> u64 {
        self.leadership.applied.applied_changes.load(Ordering::Relaxed)
    }

    /// Returns the number of entries in the map. It is one input to the decision when to take a snapshot.
    pub fn key_count(&self) -> u64 {
        self.leadership.map.read().stats().keys
    }

    /// Purges the entries that the snapshot covers, but keeps about the newest `keep_bytes` of the log.
    pub async fn purge_up_to_snapshot(&self, keep_bytes: u64) {
        let log = self.log.group_stats(self.id);
        let (Some(first), Some(kept_from)) = (log.first_index, kept_from(&log, keep_bytes)) else { return };
        let Some(covered) = self.leadership.with_metrics(|metrics| index(metrics.snapshot)) else { return };
        // A follower that is receiving a snapshot needs the log after that snapshot.
        let sent = self.pinned_snapshot_index(keep_bytes).unwrap_or(covered);
        let upto = kept_from.saturating_sub(1).min(covered).min(sent);
        if upto > first
            && let Err(error) =
                self.leadership.raft.trigger().purge_log(self.outgoing.reserve_purge(upto)).await
        {
            tracing::warn!(group = self.id, %error, "log not purged");
        }
    }
}

/// Returns the index at which about the newest `keep_bytes` of a log begin, as if all entries had the same
/// size. Returns `None` if the log is empty.
fn kept_from(log: &GroupLogStats, keep_bytes: u64) -> Option<u64> {
    let entry_bytes = (log.bytes / log.entries.max(1)).max(1);
    Some(log.last_index?.saturating_sub(keep_bytes / entry_bytes) + 1)
}

fn index(id: Option<LogId>) -> Option<u64> {
    id.map(|id| id.index)
}
