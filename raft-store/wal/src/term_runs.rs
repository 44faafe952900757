//! Run-length encoding of the term and leader of each WAL entry. Adjacent entries usually share both, so the
//! cost per entry is negligible.

use std::collections::BTreeMap;

/// A term and the leader of that term.
type Leader = (u64, u64);

/// The runs, by their first index. Each run ends where the next one begins. It may include indexes that have
/// no entry.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct TermRuns(BTreeMap<u64, Leader>);

impl TermRuns {
    /// Returns the leader of the entry at `index`. The result has no meaning if there is no such entry.
    pub(crate) fn get(&self, index: u64) -> Option<Leader> {
        self.0.range(..=index).next_back().map(|(_, &leader)| leader)
    }

    /// Stores the leader of one entry. `last` is the highest index that has an entry.
    pub(crate) fn set(&mut self, index: u64, leader: Leader, last: Option<u64>) {
        let (before, next) = (self.get(index), index.saturating_add(1));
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

    /// Removes entries from `from` on.
    pub(crate) fn truncate(&mut self, from: u64) {
        self.0.split_off(&from);
    }

    /// Removes entries below `first`.
    pub(crate) fn purge(&mut self, first: u64) {
        let leader = self.get(first);
        self.0 = self.0.split_off(&first);
        if let Some(leader) = leader {
            self.0.insert(first, leader);
        }
    }
}
