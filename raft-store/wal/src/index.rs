//! The WAL's in-memory index: each group's vote, last purge and entry positions, and which segments still
//! contain *live* entries, that is, entries that are neither purged nor truncated.
//!
//! Only [`Index::apply`] changes the index. The writer calls it once a batch is durable, and recovery calls
//! it when it reads the same batch. Both therefore build the same state. The index is ahead of the disk
//! only by appends whose sync is deferred, which complete once they are in the page cache.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_primitives::GroupId;

use crate::deferred_sync::DeferringGroups;
use crate::entry_positions::{Entries, Freed};
use crate::error::WalError;
use crate::record::{Effect, EntryId, RECORD_BYTES_MAX};
use crate::segment_usage::SegmentUsage;

/// The on-disk state of one group.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct GroupIndex {
    /// The last durable vote.
    pub(crate) vote: Option<Bytes>,
    pub(crate) purged: Option<EntryId>,
    /// The entry positions by log index. During recovery, entries relocated by compaction may still be
    /// missing.
    pub(crate) entries: Entries,
    /// The last entry known to be committed. It may already be purged, or not yet be in the log.
    committed: Option<EntryId>,
}

/// The on-disk state of all groups.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Index {
    groups: BTreeMap<GroupId, GroupIndex>,
    live: SegmentUsage,
    /// The groups that may have unsynced appends, each with the machine's boot in which it made them.
    deferring: DeferringGroups,
}

impl Index {
    /// Returns all groups that have an entry, a purge or only a vote.
    pub(crate) fn groups(&self) -> &BTreeMap<GroupId, GroupIndex> {
        &self.groups
    }

    /// Returns the bytes of live entries, by segment.
    pub(crate) fn live(&self) -> &SegmentUsage {
        &self.live
    }

    pub(crate) fn deferring(&self) -> &DeferringGroups {
        &self.deferring
    }

    /// Returns the memory that the positions of all entries take, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.groups.values().map(|state| state.entries.bytes()).sum()
    }

    pub(crate) fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Entry { group, id, at } => {
                self.live.add(at.segment, group, at.len.into());
                if let Some(old) = self.group(group).entries.insert(id, at) {
                    self.live.free(group, vec![(old.segment, old.len.into())]);
                }
            }
            Effect::Vote { group, vote } => self.group(group).vote = Some(vote),
            Effect::Truncate { group, from } => {
                let freed = self.group(group).entries.truncate(from);
                self.live.free(group, freed);
            }
            Effect::Purge { group, upto } => {
                let freed = self.group(group).purge(upto);
                self.live.free(group, freed);
            }
            Effect::Clear { group } => self.clear(group),
            Effect::Committed { group, id } => self.group(group).committed = Some(id),
            Effect::Defers { group, boot } => self.deferring.set(group, boot),
            Effect::Checkpoint => {}
        }
    }

    fn group(&mut self, group: GroupId) -> &mut GroupIndex {
        self.groups.entry(group).or_default()
    }

    /// Removes all state of a group except its vote.
    fn clear(&mut self, group: GroupId) {
        let Some(GroupIndex { vote, mut entries, .. }) = self.groups.remove(&group) else { return };
        if vote.is_some() {
            self.group(group).vote = vote;
        }
        self.live.free(group, entries.truncate(0));
    }

    /// Returns the records of a checkpoint: every group's vote, last purge and last committed entry. Each
    /// segment begins with them, so that older segments are not needed for this state.
    pub(crate) fn checkpoint(&self) -> Vec<Effect> {
        let states = self.groups.iter().flat_map(|(&group, state)| {
            let vote = state.vote.clone().map(|vote| Effect::Vote { group, vote });
            let committed = state.committed.map(|id| Effect::Committed { group, id });
            vote.into_iter().chain(state.purged.map(|upto| Effect::Purge { group, upto })).chain(committed)
        });
        std::iter::once(Effect::Checkpoint).chain(states).collect()
    }

    /// Returns an upper bound of the bytes that [`Self::checkpoint`] takes in a batch.
    pub(crate) fn checkpoint_bytes(&self) -> usize {
        // Each group has up to three records, and the checkpoint's own marker is one more.
        let bytes = |state: &GroupIndex| 3 * RECORD_BYTES_MAX + state.vote.as_ref().map_or(0, Bytes::len);
        self.groups.values().map(bytes).sum::<usize>() + RECORD_BYTES_MAX
    }

    /// Checks that each group's entries are contiguous and directly follow its last purge, as they must after
    /// a complete recovery.
    pub(crate) fn check(&self) -> Result<(), WalError> {
        for (&group, state) in &self.groups {
            let actual = state.entries.first();
            let first = state.purged.map(|id| id.index.saturating_add(1)).or(actual).unwrap_or(0);
            let end = state.entries.last().map_or(first, |last| last.saturating_add(1));
            if actual.is_some_and(|actual| actual != first) || state.entries.len() != end - first {
                let positions = state.entries.positions(first, end);
                let wrong = (first..).zip(positions).find(|(index, (actual, _))| index != actual);
                return Err(WalError::Hole { group, index: wrong.map_or(end, |(index, _)| index) });
            }
        }
        Ok(())
    }
}

impl GroupIndex {
    /// Returns the last entry known to be committed, if the log contains it. By Raft's log matching property,
    /// an entry with the same id is the committed one, regardless of later truncations and appends.
    pub(crate) fn committed(&self) -> Option<EntryId> {
        self.committed.filter(|id| self.entries.get(id.index).is_some_and(|(stored, _)| stored == *id))
    }

    fn purge(&mut self, upto: EntryId) -> Freed {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return Freed::new();
        }
        self.purged = Some(upto);
        self.entries.purge(upto.index.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::LogPosition;

    fn id(index: u64) -> EntryId {
        EntryId { term: 1, node: 1, index }
    }

    /// Returns the effect of writing an entry of 10 bytes to `segment`. Writing an index again moves the
    /// entry.
    fn entry(index: u64, segment: u64) -> Effect {
        Effect::Entry { group: 1, id: id(index), at: LogPosition { segment, offset: 8 * index, len: 10 } }
    }

    fn index(effects: impl IntoIterator<Item = Effect>) -> Index {
        let mut index = Index::default();
        for effect in effects {
            index.apply(effect);
        }
        index
    }

    #[test]
    fn a_segment_is_live_until_its_last_entry_is_purged_truncated_or_moved() {
        let mut index = index([entry(1, 1), entry(2, 1), entry(3, 1), entry(4, 2)]);
        assert_eq!((index.live.bytes_in(1), index.live.total()), (30, 40));
        index.apply(Effect::Purge { group: 1, upto: id(1) });
        index.apply(entry(2, 3));
        assert_eq!((index.live.bytes_in(1), index.live.bytes_in(3)), (10, 10));
        index.apply(Effect::Truncate { group: 1, from: 3 });
        assert_eq!((index.live.bytes_in(1), index.live.bytes_in(2), index.live.total()), (0, 0, 10));
        assert!(index.check().is_ok());
    }

    #[test]
    fn relocated_entries_fill_the_gap_of_a_removed_segment() {
        let mut index = index([Effect::Purge { group: 1, upto: id(1) }, entry(4, 2)]);
        assert!(matches!(index.check(), Err(WalError::Hole { group: 1, index: 2 })));
        index.apply(entry(2, 3));
        assert!(matches!(index.check(), Err(WalError::Hole { group: 1, index: 3 })));
        index.apply(entry(3, 3));
        assert!(index.check().is_ok());
    }
}
