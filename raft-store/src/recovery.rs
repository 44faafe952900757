//! Replica recovery: reconciles a group's log with its snapshot before the group is opened.
//!
//! The log and the snapshot are each durable, but are not updated atomically. Recovery relies on the order of
//! updates: a truncation is durable before a snapshot replaces the truncated entries, and a snapshot is
//! durable before the log purges the entries it covers. If a crash leaves a conflict, the snapshot wins,
//! because it contains only committed entries.

use std::collections::BTreeSet;
use std::io;

use openraft::RaftLogReader as _;
use openraft::storage::RaftLogStorage as _;
use openraft::vote::RaftLeaderId as _;
use quorate_base::{GroupId, NodeId};
use quorate_snapshots::SnapshotStore;
use quorate_state::command::{BatchBuilder, Command, SkipVersions};
use quorate_wal::{EntryId, SharedLog};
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
    let purged = log.bounds(group)?.0.map(|purged| purged.index);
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
    let (purged, end) = log.bounds(group)?;
    let (begin, end) = (purged.map_or(0, |id| id.index + 1), end.map_or(0, |id| id.index));
    let mut from = None;
    for index in (begin..=end.min(last.index)).rev() {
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
    append_voters(log, group, log_id, voters).await
}

async fn append_voters(
    log: &SharedLog,
    group: GroupId,
    log_id: LogId,
    voters: &BTreeSet<NodeId>,
) -> io::Result<()> {
    let payload = Payload::Membership(Membership::new_with_defaults(vec![voters.clone()], []));
    append(log, group, log_id, payload).await
}

async fn append(log: &SharedLog, group: GroupId, log_id: LogId, payload: Payload) -> io::Result<()> {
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
    /// When a leader proposed the last commands in the log, in ms since the Unix epoch, if the tail of the
    /// log contains any.
    pub written_ms: Option<u64>,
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
    let logged = log.bounds(group)?.1;
    let Some(last) = [logged, covered].into_iter().flatten().max_by_key(|id| (id.index, id.term)) else {
        return Ok(None);
    };
    let first = last.index.saturating_sub(TAIL_SCAN_ENTRIES);
    let entries = log.fetch(group, first, last.index + 1, u64::MAX).await?;
    let written = entries.into_iter().rev().filter_map(|entry| match from_stored(entry).ok()?.payload {
        Payload::Normal(packed) => Some(packed.wall_ms()).filter(|wall_ms| *wall_ms > 0),
        _ => None,
    });
    Ok(Some(ReplicaEnd { last, written_ms: written.take(1).next() }))
}

/// Durably makes `node` the only voter of a closed replica's group, after the other voters are permanently
/// lost. Everything in its log then counts as committed.
///
/// # Errors
/// If the log or the snapshot store has failed.
pub async fn force_single_voter(
    log: &SharedLog,
    snapshots: &SnapshotStore,
    group: GroupId,
    node: NodeId,
) -> io::Result<()> {
    reconcile(log, snapshots, group).await?;
    let Some(ReplicaEnd { last, .. }) = replica_end(log, snapshots, group).await? else { return Ok(()) };
    if log.bounds(group)?.1.is_none_or(|logged| logged.index < last.index) {
        // The snapshot extends beyond the log, so the log must restart after the snapshot.
        log.purge(group, last).await?;
    }
    let mut group_log = GroupLog::new(log, group);
    let vote = group_log.read_vote().await?;
    // Use a term in which no node has voted, as far as this replica knows.
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(last.term) + 1;
    let leader_id = LeaderId::new(term, node);
    group_log.save_vote(&Vote { leader_id, committed: false }).await?;
    let log_id = LogId { leader_id, index: last.index + 1 };
    append_voters(log, group, log_id, &BTreeSet::from([node])).await?;
    // Clients may have seen versions from the lost entries, so skip ahead. The zero timestamps leave group
    // time unchanged.
    let mut skip = BatchBuilder::new();
    skip.push(&Command::SkipVersions(SkipVersions));
    append(log, group, LogId { index: log_id.index + 1, ..log_id }, Payload::Normal(skip.finish(0, 0))).await
}

/// Frees the disk space of a closed replica, except its vote. The log is cleared first. A log that begins
/// after a missing snapshot would need repair, while a snapshot without a log only means that the replica
/// lags. Each step is durable before the next. Needs tokio's runtime.
///
/// # Errors
/// If the log or the snapshots have failed.
pub async fn clear(log: &SharedLog, snapshots: &SnapshotStore, group: GroupId) -> io::Result<()> {
    log.clear(group).await?;
    let snapshots = snapshots.clone();
    blocking(move || Ok(snapshots.remove(group).map(drop)?)).await
}
