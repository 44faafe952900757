//! Remembers where a replica's log ended before its disk space was freed.
//!
//! A node that left a group clears its log and snapshot ([`clear`]), and keeps its vote. If it is added
//! again, it begins with a short log. That log may contain an old configuration that names it a voter. But a
//! voter promises more than its vote: it refuses candidates whose log ends before its own. Suppose that
//! several nodes left one after the other, and that this promise were forgotten. In the old configuration
//! they could then elect a node that was away all the time, and everything committed meanwhile would be lost.
//!
//! So the end of the log is stored durably as its floor before anything is cleared. Until the log has reached
//! the floor again, the replica refuses candidates whose log ends before it, and does not stand for election
//! itself. So in elections it counts for what it was with its old log. It reaches the floor before long: its
//! removal was committed after everything that it held, or by a newer leader, and every later leader has the
//! entry of that removal.

use raft_store::types::LogId;
use raft_store::recovery;
use quorate_wal::EntryId;
use quorate_base::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::GroupDeps;

/// The end that a log once had. Floors are ordered as Raft orders logs: by the leader of the last entry, then
/// by its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Floor {
    term: u64,
    node: NodeId,
    index: u64,
}

impl From<LogId> for Floor {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<EntryId> for Floor {
    fn from(EntryId { term, node, index }: EntryId) -> Self {
        Self { term, node, index }
    }
}

/// Returns where this disk's copy of a group ends, log and snapshot taken together. Returns `None` if there
/// is nothing but a vote.
pub fn held(group: GroupId, deps: &GroupDeps) -> anyhow::Result<Option<Floor>> {
    let logged = deps.log.bounds(group)?.1.map(Floor::from);
    let covered = deps.snapshots.current(group).and_then(|snapshot| snapshot.covers().last);
    Ok(logged.max(covered.map(|last| Floor { term: last.term, node: last.node, index: last.index })))
}

/// Frees the disk space of a closed replica, except for its vote.
pub async fn clear(group: GroupId, deps: &GroupDeps) -> anyhow::Result<()> {
    Ok(recovery::clear(&deps.log, &deps.snapshots, group).await?)
}
