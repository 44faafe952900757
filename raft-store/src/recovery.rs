//! Makes a group's log and its snapshot consistent before the group is opened.
//!
//! Each of the two is durable by itself, but a crash may come between a step of one and the next step of the
//! other. This module relies on the order of those steps. A truncation is durable before a snapshot replaces
//! the truncated entries. A snapshot is durable before the log purges the entries it covers. If a crash
//! leaves a contradiction, the log is corrected to match the snapshot, because a snapshot holds only
//! committed entries.

use std::collections::BTreeSet;
use std::io;

use openraft::RaftLogReader as _;
use openraft::storage::RaftLogStorage as _;
use openraft::vote::RaftLeaderId as _;
use tokio::sync::oneshot;

use crate::log_store::{GroupLog, from_stored, to_stored};
use crate::snapshot_meta;
use crate::state_machine::blocking;
use crate::types::{LeaderId, LogId, Membership, Payload, RaftEntry, Vote};
use quorate_state::command::{Command, Packer, SkipVersions};
use quorate_snapshots::SnapshotStore;
use quorate_wal::{EntryId, SharedLog};
use quorate_base::{GroupId, NodeId};

/// How many entries at the end of a log are read to find out when it was written.
const ENTRIES_LOOKED_AT: u64 = 64;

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
    let covered = snapshots.current(group).and_then(|snapshot| snapshot.covers().last);
    let covered = covered.map(|last| last.index);
    Ok(purged.filter(|_| purged > covered).map(|at_least| Gap { at_least, covered }))
}

/// Makes the log of `group` agree with its current snapshot before openraft gets both, as
/// [`drop_contradicting`] does. A crash may come after a leader's snapshot is installed and before the log is
/// purged. The log may then still hold entries of another leader that were never committed. They end before
/// the snapshot does but have a newer term, so openraft would take them for the end of the log.
///
/// # Errors
/// If the log or the snapshots have failed, or if the description of what the snapshot covers cannot be read.
pub async fn mend(log: &SharedLog, snapshots: &SnapshotStore, group: GroupId) -> io::Result<Option<u64>> {
    let current = snapshots.current(group);
    let covered = current.as_ref().map(snapshot_meta).transpose()?.and_then(|meta| meta.last_log_id);
    match covered {
        Some(last) => drop_contradicting(log, group, &last).await,
        None => Ok(None),
    }
}

/// Truncates the log of `group` from the first entry that contradicts a snapshot ending at `last`. Such an
/// entry is at or before `last`, and cannot be committed, because the snapshot holds what is. Either its
/// leader is newer than that of `last`, since terms never fall along a log, or it is another entry at the
/// index of `last`. Returns the index from which entries were removed, if any were; this is durable then.
/// Reads the contradicting entries from the end of the log, and one more.
///
/// # Errors
/// If the log has failed, or if an entry cannot be read.
pub async fn drop_contradicting(log: &SharedLog, group: GroupId, last: &LogId) -> io::Result<Option<u64>> {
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

/// Writes the entry with a group's first voters to the empty log of a closed replica, as openraft does for a
/// replica that never voted. The entry is durable on return. Founders may do this one by one, because an
/// entry of term 0 gives way to those of every leader.
///
/// # Errors
/// If the log has failed, or if it is not empty.
pub async fn begin(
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
    let (tell, outcome) = oneshot::channel();
    let done = Box::new(move |result| drop(tell.send(result)));
    log.append(group, vec![to_stored(RaftEntry { log_id, payload })], done).await?;
    outcome.await.map_err(io::Error::other)?
}

/// The end of a closed replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaEnd {
    /// The last entry in the log or the snapshot.
    pub last: EntryId,
    /// When a leader packed the last commands in the log, ms since 1970, as far as the end of the log tells.
    pub written_ms: Option<u64>,
}

/// Returns where a closed replica ends, or `None` if it holds nothing.
///
/// # Errors
/// If the log or the snapshots have failed.
pub async fn end(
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
    let first = last.index.saturating_sub(ENTRIES_LOOKED_AT);
    let entries = log.fetch(group, first, last.index + 1, u64::MAX).await?;
    let written = entries.into_iter().rev().filter_map(|entry| match from_stored(entry).ok()?.payload {
        Payload::Normal(packed) => Some(packed.wall_ms()).filter(|wall_ms| *wall_ms > 0),
        _ => None,
    });
    Ok(Some(ReplicaEnd { last, written_ms: written.take(1).next() }))
}

/// Makes `node` the only voter of a closed replica's group, because the others are lost for good. From then on everything in
/// its log counts as committed. Durable on return.
///
/// # Errors
/// If the log or the snapshots have failed.
pub async fn stand_alone(
    log: &SharedLog,
    snapshots: &SnapshotStore,
    group: GroupId,
    node: NodeId,
) -> io::Result<()> {
    mend(log, snapshots, group).await?;
    let Some(ReplicaEnd { last, .. }) = end(log, snapshots, group).await? else { return Ok(()) };
    if log.bounds(group)?.1.is_none_or(|logged| logged.index < last.index) {
        // The snapshot goes on where the log ends, so the log has to begin behind it.
        log.purge(group, last).await?;
    }
    let mut voted = GroupLog::new(log, group);
    let vote = voted.read_vote().await?;
    // A term that nobody has voted in, as far as this replica knows.
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(last.term) + 1;
    let leader_id = LeaderId::new(term, node);
    voted.save_vote(&Vote { leader_id, committed: false }).await?;
    let log_id = LogId { leader_id, index: last.index + 1 };
    append_voters(log, group, log_id, &BTreeSet::from([node])).await?;
    // Clients may have seen the versions in the entries that are lost. An entry from the past moves no clock.
    let mut skip = Packer::new();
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
