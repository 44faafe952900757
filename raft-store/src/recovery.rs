//! Replica recovery: reconciles a group's log with its snapshot before the group is opened. The module also
//! inspects and changes the stored state of a *closed* replica, one for which no openraft instance is
//! running.
//!
//! The log and the snapshot are each durable, but are not updated atomically. Recovery relies on the order of
//! updates: a truncation is durable before a snapshot replaces the truncated entries, and a snapshot is
//! durable before the log purges the entries it covers. If a crash leaves a conflict, the snapshot wins,
//! because it contains only committed entries.

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;

use futures_util::TryStreamExt as _;
use openraft::RaftLogReader as _;
use openraft::storage::RaftLogStorage as _;
use openraft::vote::RaftLeaderId as _;
use quorate_primitives::limits::REPLAY_BATCH_BYTES;
use quorate_primitives::time::UnixTime;
use quorate_primitives::{GroupId, NodeId};
use quorate_snapshots::SnapshotStore;
use quorate_wal::{EntryId, LogBounds, SharedLog};
use tokio::sync::oneshot;

use crate::log_store::{GroupLog, from_stored, to_stored};
use crate::snapshot_meta;
use crate::state_machine::blocking;
use crate::types::{LeaderId, LogId, Membership, Payload, RaftEntry, Vote};

/// The number of entries at the end of a log that are scanned to find its last write time.
const TAIL_SCAN_ENTRIES: u64 = 64;

/// A range of entries that are neither in the log nor in the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// The last index that the log has purged. A snapshot has to cover it.
    pub at_least: u64,
    /// The last index that the snapshot covers; `None` if there is no snapshot, or if it covers nothing.
    pub covered: Option<u64>,
}

/// Returns the entries that the log of `group` has purged and its snapshot does not cover, if there are any.
/// A crash cannot cause such a gap, but the loss of a snapshot can.
///
/// # Errors
/// If the log or the snapshots have failed.
pub fn gap(log: &SharedLog, snapshots: &SnapshotStore, group: GroupId) -> io::Result<Option<Gap>> {
    let purged = log.bounds(group)?.purged.map(|purged| purged.index);
    let covered = snapshots.current(group).and_then(|snapshot| snapshot.metadata().last);
    let covered = covered.map(|last| last.index);
    Ok(purged.filter(|_| purged > covered).map(|at_least| Gap { at_least, covered }))
}

/// Reconciles the log of `group` with its current snapshot, using [`truncate_conflicting`]. Must run before
/// openraft gets either. After a crash between a snapshot install and the log purge, the log may still
/// contain uncommitted entries of another leader. If they end before the snapshot but have a newer term,
/// openraft would mistake them for the end of the log.
///
/// # Errors
/// If the log or the snapshot store has failed, or if the snapshot's metadata cannot be decoded.
pub async fn reconcile(
    log: &SharedLog,
    snapshots: &SnapshotStore,
    group: GroupId,
) -> io::Result<Option<u64>> {
    let current = snapshots.current(group);
    let covered = current.as_ref().map(snapshot_meta).transpose()?.and_then(|meta| meta.last_log_id);
    match covered {
        Some(last) => truncate_conflicting(log, group, &last).await,
        None => Ok(None),
    }
}

/// Durably truncates the log of `group` from the first entry that conflicts with a snapshot ending at `last`.
/// An entry at or before `last` conflicts if its leader is newer than that of `last` (terms never decrease
/// along a log), or if it is a different entry at the index of `last`. Such an entry cannot have been
/// committed. Returns the index from which entries were removed, if any. Reads only the conflicting entries
/// and one more.
///
/// # Errors
/// If the log has failed, or if an entry cannot be read.
pub async fn truncate_conflicting(log: &SharedLog, group: GroupId, last: &LogId) -> io::Result<Option<u64>> {
    let LogBounds { purged, last: end } = log.bounds(group)?;
    let begin = purged.map_or(0, |id| id.index + 1);
    let end = end.map_or(0, |id| id.index);
    let mut from = None;
    for index in (begin..=end.min(last.index)).rev() {
        // A fetch returns its first entry even if that exceeds the limit of one byte.
        let found = log.fetch(group, index, index + 1, 1).await?;
        let Some(id) = found.first().map(|entry| entry.id) else { break };
        let newer = (id.term, id.node) > (last.leader_id.term, last.leader_id.node_id);
        if !newer && (index < last.index || id == crate::entry_id(last)) {
            break;
        }
        from = Some(index);
    }
    if let Some(from) = from {
        log.truncate(group, from).await?;
    }
    Ok(from)
}

/// Durably writes the initial membership entry to the empty log of a closed replica, as openraft does for a
/// replica that never voted. The initial voters may do this independently, because any leader's entries
/// override an entry of term 0.
///
/// # Errors
/// If the log has failed, or if it is not empty.
pub async fn bootstrap(
    log: &SharedLog,
    group: GroupId,
    node: NodeId,
    voters: &BTreeSet<NodeId>,
) -> io::Result<()> {
    let log_id = LogId { leader_id: LeaderId::new(0, node), index: 0 };
    append_members(log, group, log_id, Membership::new_with_defaults(vec![voters.clone()], [])).await
}

async fn append_members(
    log: &SharedLog,
    group: GroupId,
    log_id: LogId,
    members: Membership,
) -> io::Result<()> {
    let payload = Payload::Membership(members);
    let (sender, outcome) = oneshot::channel();
    let done = Box::new(move |result| drop(sender.send(result)));
    log.append(group, vec![to_stored(RaftEntry { log_id, payload })], done).await?;
    outcome.await.map_err(io::Error::other)?
}

/// The last entry of a closed replica, and when it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaEnd {
    /// The last entry in the log or the snapshot.
    pub last: EntryId,
    /// When a leader proposed the last commands in the log, if the tail of the log contains any.
    pub written_ms: Option<UnixTime>,
}

/// Returns the last entry of a closed replica, or `None` if it is empty.
///
/// # Errors
/// If the log or the snapshot store has failed.
pub async fn replica_end(
    log: &SharedLog,
    snapshots: &SnapshotStore,
    group: GroupId,
) -> io::Result<Option<ReplicaEnd>> {
    let covered = snapshots.current(group).as_ref().map(snapshot_meta).transpose()?;
    let covered = covered.and_then(|meta| meta.last_log_id).map(|last| crate::entry_id(&last));
    let logged = log.bounds(group)?.last;
    let Some(last) = [logged, covered].into_iter().flatten().max_by_key(|id| (id.index, id.term)) else {
        return Ok(None);
    };
    let first = last.index.saturating_sub(TAIL_SCAN_ENTRIES);
    let entries = log.fetch(group, first, last.index + 1, u64::MAX).await?;
    let written = entries.into_iter().rev().filter_map(|entry| match from_stored(entry).ok()?.payload {
        Payload::Normal(packed) => Some(packed.wall_ms()).filter(|wall_ms| *wall_ms > UnixTime::ZERO),
        _ => None,
    });
    Ok(Some(ReplicaEnd { last, written_ms: written.take(1).next() }))
}

/// Returns the newest voters in a closed replica, committed or not: one set, or two during joint consensus.
///
/// # Errors
/// If the log or the snapshot store has failed.
pub async fn stored_voters(
    log: &SharedLog,
    snapshots: &SnapshotStore,
    group: GroupId,
) -> io::Result<Vec<BTreeSet<NodeId>>> {
    let mut voters = Vec::new();
    let mut next = 0;
    if let Some(meta) = snapshots.current(group).as_ref().map(snapshot_meta).transpose()? {
        voters.clone_from(meta.last_membership.membership().get_joint_config());
        next = meta.last_log_id.map_or(0, |last| last.index + 1);
    }
    let end = log.bounds(group)?.last.map_or(0, |last| last.index + 1);
    let group_log = GroupLog::new(log, group);
    let mut batches = pin!(group_log.read_batches(next, end, REPLAY_BATCH_BYTES));
    while let Some(entries) = batches.try_next().await? {
        for entry in entries {
            if let Payload::Membership(members) = entry.payload {
                voters.clone_from(members.get_joint_config());
            }
        }
    }
    Ok(voters)
}

/// Returns the term of a closed replica's vote, or 0 if it has none.
///
/// # Errors
/// If the log has failed.
pub async fn stored_term(log: &SharedLog, group: GroupId) -> io::Result<u64> {
    Ok(GroupLog::new(log, group).read_vote().await?.map_or(0, |vote| vote.leader_id.term))
}

/// Forces new members on the group of a closed replica, after the group has permanently lost its majority.
/// It durably writes a vote and a membership entry for `leader_id`, whose term must be higher than any that
/// a surviving replica has seen. Only this replica can then be elected, and its election commits its entire
/// log. A repeated call changes nothing.
///
/// # Errors
/// If the log or the snapshot store has failed.
pub async fn force_members(
    log: &SharedLog,
    snapshots: &SnapshotStore,
    group: GroupId,
    leader_id: LeaderId,
    voters: &BTreeSet<NodeId>,
    learners: &BTreeSet<NodeId>,
) -> io::Result<()> {
    let last = replica_end(log, snapshots, group).await?.map(|end| end.last);
    if let Some(last) = last {
        if last.term >= leader_id.term {
            return Ok(());
        }
        if log.bounds(group)?.last.is_none_or(|logged| logged.index < last.index) {
            // The snapshot extends beyond the log, so the log must restart after the snapshot.
            log.purge(group, last).await?;
        }
    }
    GroupLog::new(log, group).save_vote(&Vote { leader_id, committed: false }).await?;
    let log_id = LogId { leader_id, index: last.map_or(0, |last| last.index + 1) };
    append_members(log, group, log_id, Membership::new_with_defaults(vec![voters.clone()], learners.clone()))
        .await
}

/// Deletes the log and the snapshot of a closed replica, but keeps its vote. Needs tokio's runtime.
///
/// The log is durably cleared first, in case of a crash between the two steps. A log that begins after a
/// missing snapshot would need repair, while a snapshot without a log only means that the replica lags.
///
/// # Errors
/// If the log or the snapshots have failed.
pub async fn clear(log: &SharedLog, snapshots: &SnapshotStore, group: GroupId) -> io::Result<()> {
    log.clear(group).await?;
    let snapshots = snapshots.clone();
    blocking(move || Ok(snapshots.remove(group).map(drop)?)).await
}
