//! WAL compaction: selects live entries (those neither purged nor truncated) to copy to the active segment,
//! so that the oldest segment can be removed. The bytes copied and the entries scanned per batch are both
//! limited.

use quorate_primitives::GroupId;

use crate::index::Index;
use crate::options::{RELOCATED_BYTES_PER_BATCH, SCANNED_ENTRIES_PER_BATCH};
use crate::record::{EntryId, LogPosition};

/// The compaction position within a segment. Old segments never gain entries, so entries before the cursor
/// need not be scanned again.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cursor {
    segment: u64,
    group: GroupId,
    /// Compaction has already examined the entries below this log index.
    index: u64,
}

impl Cursor {
    pub(crate) fn is_at_start(self) -> bool {
        (self.group, self.index) == (0, 0)
    }
}

/// A live entry and its current position.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LiveEntry {
    pub(crate) group: GroupId,
    pub(crate) id: EntryId,
    pub(crate) at: LogPosition,
}

/// The entries to move, and the cursor after they are moved.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Relocation {
    pub(crate) entries: Vec<LiveEntry>,
    pub(crate) after: Cursor,
    /// The size of `entries` on disk.
    bytes: u64,
    /// The number of entries examined, including those in other segments.
    scanned: usize,
}

/// Returns the next live entries of `segment` from `cursor` on. There is at least one, unless the scan
/// limit or the end of the segment's entries is reached first.
pub(crate) fn next(index: &Index, segment: u64, cursor: Cursor) -> Relocation {
    let start = Cursor { segment, ..Cursor::default() };
    let mut movable = Relocation { after: start, ..Relocation::default() };
    if cursor.segment == segment {
        movable.after = cursor;
    }
    for (group, live) in index.live().groups_in(segment, movable.after.group) {
        if group != movable.after.group {
            movable.after = Cursor { group, ..start };
        }
        if !movable.collect(index, live) {
            return movable;
        }
    }
    // If live entries remain, the next scan starts over.
    movable.after = start;
    movable
}

impl Relocation {
    /// Collects entries of the cursor's group, which has `live` bytes in the segment. Returns `false` once a
    /// limit is reached.
    fn collect(&mut self, index: &Index, mut live: u64) -> bool {
        let Cursor { segment, group, index: from } = self.after;
        let Some(state) = index.groups().get(&group) else { return true };
        for (index, at) in state.entries.positions(from, u64::MAX) {
            if live == 0 {
                break;
            }
            let bytes = if at.segment == segment { u64::from(at.len) } else { 0 };
            let too_many = !self.entries.is_empty() && self.bytes + bytes > RELOCATED_BYTES_PER_BATCH;
            if too_many || self.scanned == SCANNED_ENTRIES_PER_BATCH {
                return false;
            }
            if bytes > 0 {
                self.entries.extend(state.entries.get(index).map(|(id, at)| LiveEntry { group, id, at }));
            }
            self.scanned += 1;
            self.bytes += bytes;
            live = live.saturating_sub(bytes);
            self.after.index = index + 1;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Effect;

    /// Returns an index with these entries. Each is given by its group, its index, its segment and its bytes.
    fn index(entries: impl IntoIterator<Item = (GroupId, u64, u64, u32)>) -> Index {
        let mut index = Index::default();
        for (group, nth, segment, len) in entries {
            let id = EntryId { term: 1, node: 1, index: nth };
            index.apply(Effect::Entry { group, id, at: LogPosition { segment, offset: 0, len } });
        }
        index
    }

    fn selected(movable: &Relocation) -> Vec<(GroupId, u64)> {
        movable.entries.iter().map(|entry| (entry.group, entry.id.index)).collect()
    }

    #[test]
    fn each_entry_is_selected_once_in_limited_batches() {
        let half = RELOCATED_BYTES_PER_BATCH as u32 / 2;

        // Segment 3 is compacted. Entries 6 and 7 fill one batch exactly, and entry 8 alone exceeds the
        // limit.
        let all =
            [(1, 5, 9, 1), (1, 6, 3, half), (1, 7, 3, half), (1, 8, 3, 3 * half), (2, 1, 3, 1), (2, 2, 4, 1)];
        let index = index(all);
        let mut cursor = Cursor::default();
        let mut batches = Vec::new();
        for _ in 0..3 {
            let movable = next(&index, 3, cursor);
            batches.push(selected(&movable));
            cursor = movable.after;
        }
        assert_eq!(batches, [vec![(1, 6), (1, 7)], vec![(1, 8)], vec![(2, 1)]]);
        assert_eq!(
            selected(&next(&index, 4, cursor)),
            [(2, 2)],
            "a different segment is scanned from its start"
        );
    }

    /// The first entries of a group were moved earlier. They must not be examined with every batch.
    #[test]
    fn scan_is_limited_and_resumes_at_the_cursor() {
        // Only the last entry is still in segment 3, and it is the 11th beyond the limit of one scan.
        let moved = SCANNED_ENTRIES_PER_BATCH as u64 + 10;
        let index = index((0..moved).map(|nth| (1, nth, 9, 1)).chain([(1, moved, 3, 1)]));
        let first = next(&index, 3, Cursor::default());
        assert_eq!((selected(&first).len(), first.scanned), (0, SCANNED_ENTRIES_PER_BATCH));
        let second = next(&index, 3, first.after);
        assert_eq!((selected(&second), second.scanned), (vec![(1, moved)], 11));
    }
}
