//! The on-disk positions of one group's WAL entries, stored in chunks by log index. Each position takes 12
//! bytes of memory.
//!
//! A fully recovered log has no gaps. During recovery there may be gaps, because entries relocated by
//! compaction are read after their successors, so any element of a chunk may be empty.

use std::collections::BTreeMap;

use crate::record::{EntryId, LogPosition};

/// The number of consecutive log indexes in one chunk.
const CHUNK: u64 = 256;

/// A compact [`LogPosition`]: one element of a chunk, unrelated to hash slots. An empty slot has a `len` of
/// 0.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct EntrySlot {
    segment: u32,
    offset: u32,
    len: u32,
}

impl EntrySlot {
    fn new(at: LogPosition) -> Self {
        // The writer keeps to `SEGMENT_NUMBER_MAX` and `SEGMENT_BYTES_MAX`, and `recover` refuses larger
        // files and numbers.
        let small = |number| u32::try_from(number).expect("segments and offsets are bounded to 32 bits");
        Self { segment: small(at.segment), offset: small(at.offset), len: at.len }
    }

    fn position(self) -> Option<LogPosition> {
        let Self { segment, offset, len } = self;
        (len > 0).then(|| LogPosition { segment: segment.into(), offset: offset.into(), len })
    }
}

/// The bytes that are no longer live, as (segment, bytes) pairs. A segment may occur repeatedly.
pub(crate) type Freed = Vec<(u64, u64)>;

fn free(freed: &mut Freed, slot: EntrySlot) {
    let segment = u64::from(slot.segment);
    let bytes = u64::from(slot.len);
    match freed.last_mut() {
        _ if bytes == 0 => {}
        Some((last, sum)) if *last == segment => *sum += bytes,
        _ => freed.push((segment, bytes)),
    }
}

/// The entries of one group.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Entries {
    /// The chunks, keyed by log index divided by [`CHUNK`]. No chunk is empty, and neither is the last
    /// `EntrySlot` of a chunk.
    chunks: BTreeMap<u64, Vec<EntrySlot>>,
    leaders: TermRuns,
    count: u64,
}

impl Entries {
    pub(crate) fn len(&self) -> u64 {
        self.count
    }

    /// Returns the memory that the positions take, not the size of the entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.count * size_of::<EntrySlot>() as u64
    }

    pub(crate) fn first(&self) -> Option<u64> {
        let (chunk, slots) = self.chunks.first_key_value()?;
        let nth = slots.iter().position(|slot| slot.len > 0)?;
        Some(chunk * CHUNK + nth as u64)
    }

    pub(crate) fn last(&self) -> Option<u64> {
        let (chunk, slots) = self.chunks.last_key_value()?;
        Some(chunk * CHUNK + (slots.len() as u64 - 1))
    }

    pub(crate) fn get(&self, index: u64) -> Option<(EntryId, LogPosition)> {
        let slot = self.chunks.get(&(index / CHUNK))?.get((index % CHUNK) as usize)?;
        let (at, (term, node)) = (slot.position()?, self.leaders.get(index)?);
        Some((EntryId { term, node, index }, at))
    }

    /// Returns the index and position of each entry in `start..end`.
    pub(crate) fn positions(&self, start: u64, end: u64) -> impl Iterator<Item = (u64, LogPosition)> {
        let chunks = (start < end).then(|| self.chunks.range(start / CHUNK..=(end - 1) / CHUNK));
        chunks.into_iter().flatten().flat_map(move |(chunk, slots)| {
            let base = chunk * CHUNK;
            let from = start.saturating_sub(base).min(slots.len() as u64);
            let to = end.saturating_sub(base).min(slots.len() as u64).max(from);
            let slots = slots[from as usize..to as usize].iter();
            (base + from..).zip(slots).filter_map(|(index, slot)| Some((index, slot.position()?)))
        })
    }

    /// Adds an entry, or changes its position. Returns the previous position.
    pub(crate) fn insert(&mut self, id: EntryId, at: LogPosition) -> Option<LogPosition> {
        self.leaders.set(id.index, (id.term, id.node), self.last());
        let chunk = id.index / CHUNK;
        let nth = (id.index % CHUNK) as usize;
        let slots = match self.chunks.last_entry() {
            Some(last) if *last.key() == chunk => last.into_mut(),
            _ => self.chunks.entry(chunk).or_default(),
        };
        if slots.len() <= nth {
            slots.resize(nth + 1, EntrySlot::default());
        }
        let old = std::mem::replace(&mut slots[nth], EntrySlot::new(at)).position();
        self.count += u64::from(old.is_none());
        old
    }

    /// Removes the entries from index `from` on.
    pub(crate) fn truncate(&mut self, from: u64) -> Freed {
        let mut removed = self.chunks.split_off(&(from / CHUNK));
        if let Some(mut slots) = removed.remove(&(from / CHUNK)) {
            let retained = slots.len().min((from % CHUNK) as usize);
            removed.insert(from / CHUNK, slots.split_off(retained));
            let retained = slots.iter().rposition(|slot| slot.len > 0).map_or(0, |last| last + 1);
            slots.truncate(retained);
            if retained > 0 {
                self.chunks.insert(from / CHUNK, slots);
            }
        }
        self.leaders.truncate(from);
        self.release(&removed)
    }

    /// Removes the entries below index `first`.
    pub(crate) fn purge(&mut self, first: u64) -> Freed {
        let retained = self.chunks.split_off(&(first / CHUNK));
        let mut removed = std::mem::replace(&mut self.chunks, retained);
        if let Some(slots) = self.chunks.get_mut(&(first / CHUNK)) {
            let below = slots.len().min((first % CHUNK) as usize);
            let purged_slots = slots[..below].to_vec();
            slots[..below].fill(EntrySlot::default());
            if below == slots.len() {
                self.chunks.remove(&(first / CHUNK));
            }
            removed.insert(first / CHUNK, purged_slots);
        }
        self.leaders.purge(first);
        self.release(&removed)
    }

    fn release(&mut self, removed: &BTreeMap<u64, Vec<EntrySlot>>) -> Freed {
        let mut freed = Freed::new();
        for slot in removed.values().flatten().filter(|slot| slot.len > 0) {
            self.count -= 1;
            free(&mut freed, *slot);
        }
        freed
    }
}

/// A term and the leader of that term.
type Leader = (u64, u64);

/// The term and leader of each WAL entry, run-length encoded. Adjacent entries usually share both, so the
/// cost per entry is negligible.
///
/// A *run* is a range of indexes with the same term and leader. The map is keyed by the first index of each
/// run, which ends where the next one begins. A run may include indexes that have no entry.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct TermRuns(BTreeMap<u64, Leader>);

impl TermRuns {
    /// Returns the leader of the entry at `index`. The result has no meaning if there is no such entry.
    pub(crate) fn get(&self, index: u64) -> Option<Leader> {
        self.0.range(..=index).next_back().map(|(_, &leader)| leader)
    }

    /// Stores the leader of one entry. `last` is the highest index that has an entry.
    pub(crate) fn set(&mut self, index: u64, leader: Leader, last: Option<u64>) {
        let before = self.get(index);
        let next = index.saturating_add(1);
        if before == Some(leader) {
            return;
        }
        if let Some(before) = before
            && last.is_some_and(|last| last >= next)
        {
            self.0.entry(next).or_insert(before);
        }
        self.0.insert(index, leader);
        if self.0.get(&next) == Some(&leader) {
            self.0.remove(&next);
        }
    }

    pub(crate) fn truncate(&mut self, from: u64) {
        self.0.split_off(&from);
    }

    pub(crate) fn purge(&mut self, first: u64) {
        let leader = self.get(first);
        self.0 = self.0.split_off(&first);
        if let Some(leader) = leader {
            self.0.insert(first, leader);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(index: u64, term: u64) -> EntryId {
        EntryId { term, node: term % 3, index }
    }

    #[derive(Debug, Clone)]
    enum Step {
        /// The index, the term and the segment of an entry.
        Insert(u64, u64, u64),
        Truncate(u64),
        Purge(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        let index = prop_oneof![0..20u64, 0..4 * CHUNK];
        prop_oneof![
            8 => (index.clone(), 1..4u64, 1..5u64).prop_map(|(index, term, segment)| Step::Insert(index, term, segment)),
            1 => index.clone().prop_map(Step::Truncate),
            1 => index.prop_map(Step::Purge),
        ]
    }

    /// Returns the sum of the bytes of each segment.
    fn sums(freed: impl IntoIterator<Item = (u64, u64)>) -> BTreeMap<u64, u64> {
        let mut sums = BTreeMap::new();
        for (segment, bytes) in freed {
            *sums.entry(segment).or_default() += bytes;
        }
        sums
    }

    fn check(entries: &Entries, model: &BTreeMap<u64, (EntryId, LogPosition)>) {
        assert_eq!(entries.len(), model.len() as u64);
        assert_eq!(entries.first(), model.keys().next().copied());
        assert_eq!(entries.last(), model.keys().next_back().copied());
        for index in 0..4 * CHUNK + 2 {
            assert_eq!(entries.get(index), model.get(&index).copied(), "{index}");
        }
        for (start, end) in [(0, u64::MAX), (7, 7), (9, 3), (5, CHUNK), (CHUNK + 3, 2 * CHUNK + 1)] {
            let expected = model.iter().filter(|(index, _)| (start..end).contains(*index));
            assert!(entries.positions(start, end).eq(expected.map(|(&index, &(_, at))| (index, at))));
        }
    }

    proptest! {
        /// Compares `Entries` with a `BTreeMap`, with inserts in any order, gaps, and entries that replace
        /// another leader's.
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec(step(), 1..60)) {
            let mut entries = Entries::default();
            let mut model = BTreeMap::new();
            for (nth, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Insert(index, term, segment) => {
                        let at = LogPosition { segment, offset: nth as u64, len: 1 + nth as u32 };
                        let old = model.insert(index, (id(index, term), at)).map(|(_, at)| at);
                        assert_eq!(entries.insert(id(index, term), at), old);
                    }
                    Step::Truncate(from) => {
                        let removed = model.split_off(&from);
                        let removed = removed.into_values().map(|(_, at)| (at.segment, at.len.into()));
                        assert_eq!(sums(entries.truncate(from)), sums(removed));
                    }
                    Step::Purge(first) => {
                        let retained = model.split_off(&first);
                        let removed = std::mem::replace(&mut model, retained);
                        let removed = removed.into_values().map(|(_, at)| (at.segment, at.len.into()));
                        assert_eq!(sums(entries.purge(first)), sums(removed));
                    }
                }
                check(&entries, &model);
            }
        }
    }

    #[test]
    fn supports_the_maximum_index() {
        let mut entries = Entries::default();
        let at = LogPosition { segment: 1, offset: 2, len: 3 };
        entries.insert(id(u64::MAX, 1), at);
        assert_eq!((entries.first(), entries.last()), (Some(u64::MAX), Some(u64::MAX)));
        assert_eq!(entries.truncate(u64::MAX), [(1, 3)]);
        assert_eq!(entries.len(), 0);
    }

    #[test]
    fn an_entry_takes_12_bytes() {
        let mut entries = Entries::default();
        for index in 0..100 * CHUNK {
            entries.insert(id(index, 1), LogPosition { segment: 1, offset: index, len: 3 });
        }
        let bytes: usize =
            entries.chunks.values().map(|slots| slots.capacity() * size_of::<EntrySlot>()).sum();
        assert_eq!(bytes as u64, 12 * entries.len());

        // The term and the node of the leader are stored once for all entries, not in each slot.
        assert_eq!(entries.leaders, {
            let mut one = TermRuns::default();
            one.set(0, (1, 1), None);
            one
        });
    }
}
