//! The WAL's read view and entry cache: all appended entries, durable or not, with recent payloads in
//! memory.
//!
//! ```text
//!   purged │ first … … … … … … last │
//!          │ stored    │ cached: on disk and in memory, or still queued for the writer
//!          │           │ (in memory only, and never evicted)
//! ```
//! Eviction is FIFO, so the cache always contains a suffix of each group's log. For the older entries, the
//! view keeps only their range of log indexes, and the [`Index`] has their positions on disk. It has a
//! position for every such entry, because only durable entries are evicted, and because queued truncations
//! and purges are already applied to the view.
//!
//! Evicted payloads are returned to the caller, which frees them after releasing the lock.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;

use quorate_primitives::GroupId;

use crate::entry_positions::Entries;
use crate::index::Index;
use crate::record::{EntryId, LogEntry};
use crate::stats::GroupLogStats;

/// The number of stale operations allowed in the cache's eviction queue before they are removed, in
/// addition to two for each cached entry. `shrink` tolerates as much spare capacity.
const EVICTION_SLACK: usize = 64;
/// The memory overhead of a cached entry in bytes: its queue slot, the payload's reference count, and
/// allocator overhead.
const CACHED_OVERHEAD_BYTES: u64 = size_of::<Cached>() as u64 + 56;

/// An entry in memory.
#[derive(Debug)]
pub(crate) struct Cached {
    /// The sequence number of the operation that appended the entry. It distinguishes the entry from a
    /// truncated one with the same index.
    operation: u64,
    pub(crate) entry: LogEntry,
}

impl Cached {
    fn bytes(&self) -> u64 {
        CACHED_OVERHEAD_BYTES + self.entry.payload.len() as u64
    }
}

/// An append operation whose entries have payloads in the cache.
#[derive(Debug, Clone, Copy)]
struct Appended {
    operation: u64,
    group: GroupId,
    /// The time of the append, by the log's clock.
    at_ns: u64,
}

/// The limits of the entry cache.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CacheLimits {
    /// The most bytes that payloads may take, including the overhead of each.
    pub(crate) bytes_max: u64,
    /// Entries appended before this time, by the log's clock, are evicted.
    pub(crate) since_ns: u64,
}

/// The entries of one group as callers see them.
#[derive(Debug, Default)]
pub(crate) struct GroupEntries {
    pub(crate) purged: Option<EntryId>,
    /// The indexes of the entries that are on disk only.
    stored: Range<u64>,
    /// The entries cached in memory. They follow the entries that are only on disk.
    cached: VecDeque<Cached>,
    /// The size of all the group's entries as the log stores them, whether or not they are cached.
    bytes: u64,
    /// The last committed entry, if no batch has recorded it yet.
    pub(crate) committed: Option<EntryId>,
}

impl GroupEntries {
    fn new(purged: Option<EntryId>, entries: &Entries) -> Self {
        let first = entries.first().unwrap_or(0);
        let stored = first..entries.last().map_or(first, |last| last.saturating_add(1));
        let bytes = stored_bytes(entries, stored.clone());
        Self { purged, stored, cached: VecDeque::new(), bytes, committed: None }
    }

    fn first_index(&self) -> Option<u64> {
        let first = (!self.stored.is_empty()).then_some(self.stored.start);
        first.or(self.cached.front().map(|cached| cached.entry.id.index))
    }

    fn last_index(&self) -> Option<u64> {
        let last = self.cached.back().map(|cached| cached.entry.id.index);
        last.or((!self.stored.is_empty()).then(|| self.stored.end - 1))
    }

    /// Returns the last entry, or the last purged one if there is no other. `entries` are the group's entries
    /// on disk.
    pub(crate) fn last(&self, entries: Option<&Entries>) -> Option<EntryId> {
        if let Some(cached) = self.cached.back() {
            return Some(cached.entry.id);
        }
        if self.stored.is_empty() {
            return self.purged;
        }
        entries.and_then(|entries| entries.get(self.stored.end - 1)).map(|(id, _)| id)
    }

    fn cached_below(&self, index: u64) -> usize {
        let first = self.cached.front().map_or(index, |cached| cached.entry.id.index);
        usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(self.cached.len())
    }

    /// Returns the indexes in `start..end` that are on disk only.
    pub(crate) fn stored(&self, start: u64, end: u64) -> Range<u64> {
        start.max(self.stored.start)..end.min(self.stored.end)
    }

    /// Returns the cached entries in `start..end`. They follow the entries that are only on disk.
    pub(crate) fn cached(&self, start: u64, end: u64) -> impl Iterator<Item = &Cached> {
        let from = self.cached_below(start);
        self.cached.range(from..self.cached_below(end).max(from))
    }

    pub(crate) fn stats(&self) -> GroupLogStats {
        let stored = self.stored.end - self.stored.start;
        GroupLogStats {
            entries: stored + self.cached.len() as u64,
            bytes: self.bytes,
            first_index: self.first_index(),
            last_index: self.last_index(),
        }
    }

    /// Removes the first entry from memory if `operation` appended it.
    fn evict(&mut self, operation: u64) -> Option<Cached> {
        let evicted = self.cached.pop_front_if(|first| first.operation == operation)?;
        let index = evicted.entry.id.index;
        if self.stored.is_empty() {
            self.stored.start = index;
        }
        self.stored.end = index + 1;
        shrink(&mut self.cached);
        Some(evicted)
    }

    fn caches(&self, operation: u64) -> bool {
        self.cached.binary_search_by_key(&operation, |cached| cached.operation).is_ok()
    }
}

fn shrink<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > 4 * queue.len() + EVICTION_SLACK {
        queue.shrink_to(2 * queue.len());
    }
}

fn stored_bytes(entries: &Entries, stored: Range<u64>) -> u64 {
    entries.positions(stored.start, stored.end).map(|(_, at)| u64::from(at.len)).sum()
}

/// The entries of all groups as callers see them, with the cache of payloads.
#[derive(Debug, Default)]
pub(crate) struct View {
    pub(crate) groups: BTreeMap<GroupId, GroupEntries>,
    /// The appends in eviction order, oldest first. Some may no longer have payloads in memory, because
    /// their entries were truncated or purged.
    eviction: VecDeque<Appended>,
    /// The number of cached entries of all groups.
    cached: usize,
    cached_bytes: u64,
}

impl View {
    pub(crate) fn new(index: &Index) -> Self {
        let groups = index.groups().iter();
        let groups = groups.map(|(&group, state)| (group, GroupEntries::new(state.purged, &state.entries)));
        Self { groups: groups.collect(), ..Self::default() }
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cached_bytes
    }

    /// Makes the entries that `operation` appends at `at_ns` visible. If they would leave a gap, this fails
    /// and changes nothing.
    pub(crate) fn append(
        &mut self,
        group: GroupId,
        entries: &[LogEntry],
        operation: u64,
        at_ns: u64,
    ) -> io::Result<()> {
        let view = self.groups.entry(group).or_default();
        let last = view.last_index().or(view.purged.map(|purged| purged.index));
        let mut next = last.map(|last| last.saturating_add(1));
        for entry in entries {
            if next.is_some_and(|next| next != entry.id.index) {
                let what = format!("group {group}: entry {} does not follow {next:?}", entry.id.index);
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
            }
            next = Some(entry.id.index + 1);
        }
        if !entries.is_empty() {
            self.eviction.push_back(Appended { operation, group, at_ns });
        }
        for entry in entries {
            view.bytes += entry.stored_bytes() as u64;
            let cached = Cached { operation, entry: entry.clone() };
            self.cached += 1;
            self.cached_bytes += cached.bytes();
            view.cached.push_back(cached);
        }
        Ok(())
    }

    /// Removes a group's entries from index `from` on. `entries` are its entries on disk.
    pub(crate) fn truncate(&mut self, group: GroupId, from: u64, entries: Option<&Entries>) {
        let view = self.groups.entry(group).or_default();
        let removed = view.cached.split_off(view.cached_below(from));
        let boundary = from.clamp(view.stored.start, view.stored.end);
        let stored = boundary..std::mem::replace(&mut view.stored.end, boundary);
        view.bytes -= entries.map_or(0, |entries| stored_bytes(entries, stored));
        self.account_removed(group, removed);
    }

    /// Purges a group's entries up to `upto`, which may lie after the last entry. `entries` are the group's
    /// entries on disk.
    pub(crate) fn purge(&mut self, group: GroupId, upto: EntryId, entries: Option<&Entries>) {
        let view = self.groups.entry(group).or_default();
        if view.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        view.purged = Some(upto);
        let first = upto.index.saturating_add(1);
        let retained = view.cached.split_off(view.cached_below(first));
        let removed = std::mem::replace(&mut view.cached, retained);
        let boundary = first.clamp(view.stored.start, view.stored.end);
        let stored = std::mem::replace(&mut view.stored.start, boundary)..boundary;
        view.bytes -= entries.map_or(0, |entries| stored_bytes(entries, stored));
        self.account_removed(group, removed);
    }

    pub(crate) fn clear(&mut self, group: GroupId) {
        let removed = self.groups.remove(&group).unwrap_or_default();
        self.account_removed(group, removed.cached);
    }

    fn account_removed(&mut self, group: GroupId, removed: VecDeque<Cached>) {
        for cached in removed {
            if let Some(view) = self.groups.get_mut(&group) {
                view.bytes -= cached.entry.stored_bytes() as u64;
            }
            self.cached -= 1;
            self.cached_bytes -= cached.bytes();
        }
    }

    /// Evicts and returns the oldest payloads that exceed `limits`. Only operations with sequence numbers
    /// up to `durable` are evicted.
    pub(crate) fn evict(&mut self, limits: CacheLimits, durable: u64) -> Vec<Cached> {
        let mut evicted = Vec::new();
        while let Some(&Appended { operation, group, at_ns }) = self.eviction.front()
            && (self.cached_bytes > limits.bytes_max || at_ns < limits.since_ns)
            && operation <= durable
        {
            match self.groups.get_mut(&group).and_then(|view| view.evict(operation)) {
                Some(cached) => {
                    self.cached -= 1;
                    self.cached_bytes -= cached.bytes();
                    evicted.push(cached);
                }
                None => drop(self.eviction.pop_front()),
            }
        }
        if self.eviction.len() > 2 * self.cached + EVICTION_SLACK {
            self.sweep();
        }
        shrink(&mut self.eviction);
        evicted
    }

    /// Removes operations from the queue whose entries were truncated or purged.
    fn sweep(&mut self) {
        let groups = &self.groups;
        self.eviction.retain(|one| groups.get(&one.group).is_some_and(|view| view.caches(one.operation)));
    }
}

#[cfg(test)]
mod tests;
