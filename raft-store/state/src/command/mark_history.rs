//! `mark-history`: leaves a random mark in a group's state, after a full backup has taken its checkpoint.
//!
//! Terms, log indexes and versions identify a state only within one history. If a data directory is rolled
//! back, the group uses the same numbers again for other writes. A state that has a backup's mark has applied
//! the entry with that mark, and therefore all the entries that the backup saw.

use std::sync::Arc;

use quorate_primitives::limits::HISTORY_MARKS_MAX;
use serde::{Deserialize, Serialize};

use super::{Rejection, ReplicatedCommand, Reply};
use crate::map::TtlMap;

/// What [`MarkHistory`] leaves in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryMark {
    /// The id in the command.
    pub id: u64,
    /// The group's version when the command was applied. It differs if a repair has since skipped an earlier
    /// write, which renumbers the writes after it.
    pub version: u64,
}

/// Store a [`HistoryMark`], and drop the oldest one if there are too many. The reply is the mark's version,
/// as [`Reply::Length`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkHistory {
    /// A random number.
    pub id: u64,
}

impl ReplicatedCommand for MarkHistory {
    const TAG: u8 = 44;
    const NAME: &str = "mark-history";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        let mark = HistoryMark { id: self.id, version: map.version() };
        let old = map.history_marks();
        let kept = &old[old.len().saturating_sub(HISTORY_MARKS_MAX - 1)..];
        let marks: Arc<[HistoryMark]> = kept.iter().copied().chain([mark]).collect();

        map.keyspace.set_history_marks(marks);
        Ok(Reply::Length(mark.version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_marks_are_kept() {
        let mut map = TtlMap::new();
        let count = HISTORY_MARKS_MAX as u64 + 2;
        for id in 0..count {
            assert_eq!(MarkHistory { id }.apply(&mut map), Ok(Reply::Length(0)));
        }
        assert!(map.history_marks().iter().map(|mark| mark.id).eq(2..count));
    }
}
