//! The [`LogFloor`]: a record of where a replica's log ended, which makes it safe to delete the data of a
//! replica that was removed from its group.

use quorate_primitives::{GroupId, NodeId};
use quorate_wal::EntryId;
use raft_store::recovery;
use raft_store::types::LogId;
use serde::{Deserialize, Serialize};

use crate::GroupDeps;

/// The log floor: where a replica's log ended before it was cleared.
///
/// A node that has left a group clears its log and snapshot ([`clear`]) but keeps its vote. If it is added
/// again, it starts with a short log, which may contain an old configuration in which it is a voter. But a
/// voter must also reject candidates whose log ends before its own. If several nodes left in sequence and
/// forgot their logs, they could elect, in the old configuration, a node that was offline all along, and
/// everything committed meanwhile would be lost.
///
/// So the end of the log is stored durably as its floor before anything is cleared. Until its log reaches the
/// floor again, the replica rejects candidates whose log ends before it and does not campaign, so it votes as
/// if it still had its old log. It reaches the floor soon: its removal was committed after all its entries,
/// or by a newer leader, and every later leader has that removal entry.
///
/// Floors are ordered as Raft orders logs: by the leader of the last entry, then by its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogFloor {
    /// The term of the last entry.
    pub term: u64,
    /// The leader that appended it.
    pub node: NodeId,
    /// Its index.
    pub index: u64,
}

impl From<LogId> for LogFloor {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<EntryId> for LogFloor {
    fn from(EntryId { term, node, index }: EntryId) -> Self {
        Self { term, node, index }
    }
}

/// Returns where this disk's copy of a group ends, considering both log and snapshot. Returns `None` if only
/// a vote is stored.
///
/// # Errors
///
/// If the WAL has failed.
pub fn stored_log_end(group: GroupId, deps: &GroupDeps) -> anyhow::Result<Option<LogFloor>> {
    let logged = deps.log.bounds(group)?.last.map(LogFloor::from);
    let covered = deps.snapshots.current(group).and_then(|snapshot| snapshot.metadata().last);
    Ok(logged.max(covered.map(|last| LogFloor { term: last.term, node: last.node, index: last.index })))
}

/// Frees the disk space of a closed replica, except for its vote.
///
/// # Errors
///
/// If the WAL or the snapshot store cannot be written. The replica may then be partly cleared.
pub async fn clear(group: GroupId, deps: &GroupDeps) -> anyhow::Result<()> {
    Ok(recovery::clear(&deps.log, &deps.snapshots, group).await?)
}
