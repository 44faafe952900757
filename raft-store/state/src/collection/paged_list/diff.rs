//! Finds the differences between two clones of a list. A large collection may be modified while it is sent
//! to another node or group, and the sender then transfers only these differences.
//!
//! Clones share their unmodified pages, and their unmodified *runs* (groups of consecutive pages). Shared
//! ones are recognised by their addresses and skipped. In the remaining pages, the items are compared one
//! by one. Resending those pages whole would be simpler, but random writes soon touch every page, so the
//! transfer might never catch up with the writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quorate_primitives::limits::DIFF_WINDOW_ITEMS;

use super::PagedList;

/// Replaces consecutive items of an old list with items of a new one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListChange {
    /// The number of items that are replaced.
    pub(crate) removed: usize,
    /// The number of items that follow them. Counting from the end keeps the position valid while earlier
    /// changes are applied.
    pub(crate) following: usize,
    /// The indexes in the new list of the items that take their place.
    pub(crate) added: Range<usize>,
}

impl PagedList {
    /// Returns the changes that transform `old` into this list, from first to last. The result is correct
    /// for any two lists, and small if they share most pages. It depends on the page layout.
    pub(crate) fn changes_since(&self, old: &Self) -> Vec<ListChange> {
        let mut changes = Vec::new();
        // The index in each list at which the last shared block (a run or a page) ends.
        let mut old_end = 0;
        let mut new_end = 0;

        let mut replace = |removed: Range<usize>, added: Range<usize>| {
            if !removed.is_empty() || !added.is_empty() {
                changes.push(ListChange {
                    removed: removed.len(),
                    following: old.len() - removed.end,
                    added,
                });
            }
        };

        // Compares the items between two shared blocks, and records the ranges that differ.
        let mut close_gap = |mut removed: Range<usize>, mut added: Range<usize>| {
            while !removed.is_empty() && !added.is_empty() {
                let pairs = old.iter_from(removed.start).zip(self.iter_from(added.start));
                let equal = pairs
                    .take(removed.len().min(added.len()))
                    .take_while(|(one, other)| one == other)
                    .count();
                removed.start += equal;
                added.start += equal;
                let [old_count, new_count] = distances_to_match([
                    old.iter_from(removed.start).take(removed.len().min(DIFF_WINDOW_ITEMS)),
                    self.iter_from(added.start).take(added.len().min(DIFF_WINDOW_ITEMS)),
                ]);
                replace(removed.start..removed.start + old_count, added.start..added.start + new_count);
                removed.start += old_count;
                added.start += new_count;
            }
            replace(removed, added);
        };

        // Blocks that both lists share are equal, so only the gaps between them are compared.
        if !old.is_empty() {
            let old_blocks: BTreeMap<usize, Range<usize>> = old.blocks(self).into_iter().collect();
            for (address, items) in self.blocks(old) {
                if let Some(old_items) = old_blocks.get(&address).filter(|found| found.start >= old_end) {
                    close_gap(old_end..old_items.start, new_end..items.start);
                    old_end = old_items.end;
                    new_end = items.end;
                }
            }
        }

        close_gap(old_end..old.len(), new_end..self.len());
        changes
    }

    /// Returns the bytes of the pages that `other` does not share.
    pub(crate) fn bytes_not_in(&self, other: &Self) -> usize {
        let shared: BTreeSet<usize> = other.blocks(self).into_iter().map(|(address, _)| address).collect();
        let runs = self.runs.iter().filter(|run| !shared.contains(&Arc::as_ptr(&run.pages).addr()));
        let pages = runs.flat_map(|run| run.pages.iter());
        pages.filter(|page| !shared.contains(&page.bytes.as_ptr().addr())).map(|page| page.bytes.len()).sum()
    }

    /// Returns whether the lists share their first or their last run, or are both empty.
    pub(crate) fn shares_an_end_with(&self, other: &Self) -> bool {
        let ends = |list: &Self| {
            [list.runs.first(), list.runs.last()].map(|run| run.map(|run| Arc::as_ptr(&run.pages)))
        };
        ends(self).into_iter().zip(ends(other)).any(|(own, theirs)| own == theirs)
    }

    /// Divides the list into blocks, and returns the address and the item indexes of each. A run that is
    /// shared with `other` is one block. In every other run, each page is a block.
    fn blocks(&self, other: &Self) -> Vec<(usize, Range<usize>)> {
        let shared: BTreeSet<usize> = other.runs.iter().map(|run| Arc::as_ptr(&run.pages).addr()).collect();
        let mut blocks = Vec::new();
        let mut start = 0;
        let mut push = |address: usize, count: usize| {
            blocks.push((address, start..start + count));
            start += count;
        };
        for run in self.runs.iter() {
            let address = Arc::as_ptr(&run.pages).addr();
            if shared.contains(&address) {
                push(address, run.count);
            } else {
                for page in run.pages.iter() {
                    push(page.bytes.as_ptr().addr(), page.count as usize);
                }
            }
        }
        blocks
    }
}

/// Finds the nearest item that occurs in both sequences, and returns how many items precede it in each. If
/// there is no such item, returns the lengths of the sequences.
fn distances_to_match<'a>(mut sides: [impl Iterator<Item = &'a [u8]>; 2]) -> [usize; 2] {
    let mut seen: [BTreeMap<&[u8], usize>; 2] = Default::default();
    let mut counts = [0; 2];
    loop {
        let before = counts;
        for (side, items) in sides.iter_mut().enumerate() {
            let Some(item) = items.next() else { continue };
            if let Some(&index) = seen[1 - side].get(item) {
                counts[1 - side] = index;
                return counts;
            }
            seen[side].entry(item).or_insert(counts[side]);
            counts[side] += 1;
        }
        if counts == before {
            return counts;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::chunk::{Value, ValueAssembler, ValueWriter};
    use crate::collection::{Collection, Dict};

    #[test]
    fn changes_to_every_page_cost_only_the_changed_items() {
        let mut dict = Dict::default();
        for field in 0..5_000 {
            dict.insert(format!("field{field}").as_bytes(), &[b'x'; 100]);
        }
        let old = Value::from(Collection::Hash(dict.clone().into()));
        for field in (0..5_000).step_by(25) {
            dict.insert(format!("field{field}").as_bytes(), b"changed");
            dict.insert(format!("added{field}").as_bytes(), b"added");
        }
        let new = Value::from(Collection::Hash(dict.into()));
        let chunks: Vec<Bytes> = ValueWriter::changes(&old, new.clone(), 1_000).collect();
        assert!(chunks.iter().map(Bytes::len).sum::<usize>() < new.stored_bytes() / 10);
        let mut assembler = ValueAssembler::changing(old);
        for chunk in &chunks {
            assembler.push(chunk).unwrap();
        }
        assert_eq!(assembler.finish().unwrap(), new);
    }
}
