//! Counts the recent reads and writes of keys on one node, for the report of hot keys, `OBJECT FREQ` and
//! `OBJECT IDLETIME`.
//!
//! A read is counted by the node that serves it, and a log entry by the node that proposed it, so the sum
//! over all nodes counts each access once. Unlike the frequency table of eviction, this table is always on,
//! so it has a fixed size: a new key replaces the least accessed key of its bucket. Updates take no lock, and
//! concurrent ones may be lost.
//! A key is identified by its `Position`, the hash by which its group's map orders it.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use quorate_primitives::time::BootTime;
use quorate_runtime::clock::boot_ms;
use quorate_state::map::Position;
use serde::{Deserialize, Serialize};

use crate::eviction::mix;
use crate::limits::{KEY_STATS_HALF_LIFE_S, KEY_STATS_KEYS};

const BUCKET_CELLS: usize = 4;

/// The recent accesses to one key. The counts halve every minute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAccesses {
    /// The number of reads.
    pub reads: u32,
    /// The number of writes.
    pub writes: u32,
    /// The time since the last access, in seconds.
    pub idle_s: u32,
}

impl KeyAccesses {
    /// Returns the number of reads and writes.
    pub fn total(self) -> u64 {
        u64::from(self.reads) + u64::from(self.writes)
    }

    /// Adds the accesses that another node has counted.
    pub fn merged(self, other: Self) -> Self {
        Self {
            reads: self.reads.saturating_add(other.reads),
            writes: self.writes.saturating_add(other.writes),
            idle_s: self.idle_s.min(other.idle_s),
        }
    }
}

#[derive(Debug, Default)]
struct Cell {
    /// The number of the key's position plus one, or 0 if the cell is empty.
    id: AtomicU64,
    reads: AtomicU32,
    writes: AtomicU32,
    /// The time of the last access, as [`KeyStats::now_s`] returned it. The counts are as of that time.
    accessed_s: AtomicU32,
}

impl Cell {
    fn accesses(&self, now_s: u32) -> KeyAccesses {
        let accessed_s = self.accessed_s.load(Relaxed);
        let halvings = (now_s / KEY_STATS_HALF_LIFE_S).saturating_sub(accessed_s / KEY_STATS_HALF_LIFE_S);
        let decayed = |count: &AtomicU32| count.load(Relaxed).checked_shr(halvings).unwrap_or(0);
        KeyAccesses {
            reads: decayed(&self.reads),
            writes: decayed(&self.writes),
            idle_s: now_s.saturating_sub(accessed_s),
        }
    }
}

/// The access statistics of a node, which all its groups share.
#[derive(Debug)]
pub struct KeyStats {
    started_ms: BootTime,
    buckets: Box<[[Cell; BUCKET_CELLS]]>,
}

impl Default for KeyStats {
    fn default() -> Self {
        let buckets = (0..KEY_STATS_KEYS / BUCKET_CELLS).map(|_| Default::default()).collect();
        Self { started_ms: boot_ms(), buckets }
    }
}

impl KeyStats {
    /// Returns the time for the other methods: the seconds since the table was created.
    pub fn now_s(&self) -> u32 {
        (boot_ms().ms_since(self.started_ms) / 1000) as u32
    }

    pub(crate) fn record_read(&self, position: Position, now_s: u32) {
        self.record(position, KeyAccesses { reads: 1, writes: 0, idle_s: 0 }, now_s);
    }

    pub(crate) fn record_write(&self, position: Position, now_s: u32) {
        self.record(position, KeyAccesses { reads: 0, writes: 1, idle_s: 0 }, now_s);
    }

    fn record(&self, position: Position, mut accesses: KeyAccesses, now_s: u32) {
        let (bucket, id) = self.bucket(position);
        let cell = if let Some(cell) = bucket.iter().find(|cell| cell.id.load(Relaxed) == id) {
            accesses = accesses.merged(cell.accesses(now_s));
            cell
        } else {
            let coldest = bucket.iter().min_by_key(|cell| {
                let accesses = cell.accesses(now_s);
                (accesses.total(), Reverse(accesses.idle_s))
            });
            let Some(cell) = coldest else { return };
            cell.id.store(id, Relaxed);
            cell
        };
        cell.reads.store(accesses.reads, Relaxed);
        cell.writes.store(accesses.writes, Relaxed);
        cell.accessed_s.store(now_s, Relaxed);
    }

    /// Returns the accesses to the key at a position, or `None` if there were none or the key was replaced.
    pub fn accesses(&self, position: Position, now_s: u32) -> Option<KeyAccesses> {
        let (bucket, id) = self.bucket(position);
        bucket.iter().find(|cell| cell.id.load(Relaxed) == id).map(|cell| cell.accesses(now_s))
    }

    /// Returns the positions of the `count` most accessed keys, the most accessed first.
    pub fn hottest(&self, count: usize, now_s: u32) -> Vec<(Position, KeyAccesses)> {
        let of_cell = |cell: &Cell| {
            let position = Position::from_number(cell.id.load(Relaxed).checked_sub(1)?)?;
            Some((position, cell.accesses(now_s))).filter(|(_, accesses)| accesses.total() > 0)
        };
        let mut all: Vec<_> = self.buckets.iter().flatten().filter_map(of_cell).collect();
        if all.len() > count {
            all.select_nth_unstable_by_key(count, |(_, accesses)| Reverse(accesses.total()));
            all.truncate(count);
        }
        all.sort_by_key(|(_, accesses)| Reverse(accesses.total()));
        all
    }

    fn bucket(&self, position: Position) -> (&[Cell; BUCKET_CELLS], u64) {
        let number = position.to_number();
        (&self.buckets[mix(number) as usize % (KEY_STATS_KEYS / BUCKET_CELLS)], number + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_counts_halve_every_minute() {
        let stats = KeyStats::default();
        let key = Position::within(0, 0);
        assert_eq!(stats.accesses(key, 0), None);

        // The times are in seconds.
        for _ in 0..8 {
            stats.record_read(key, 10);
        }
        for _ in 0..2 {
            stats.record_write(key, 20);
        }
        assert_eq!(stats.accesses(key, 59), Some(KeyAccesses { reads: 8, writes: 2, idle_s: 39 }));
        stats.record_read(key, 60);
        assert_eq!(stats.accesses(key, 60), Some(KeyAccesses { reads: 5, writes: 1, idle_s: 0 }));
        assert_eq!(stats.accesses(key, 9_060), Some(KeyAccesses { reads: 0, writes: 0, idle_s: 9_000 }));
    }

    #[test]
    fn hot_keys_survive_a_scan_of_more_keys_than_fit() {
        let stats = KeyStats::default();
        let [hot, warm] = [1, 2].map(|slot| Position::within(slot, 0));
        for _ in 0..9 {
            stats.record_write(hot, 1);
        }
        for _ in 0..3 {
            stats.record_read(warm, 1);
        }
        for hash in 0..2 * KEY_STATS_KEYS as u32 {
            stats.record_read(Position::within(3, hash), 2);
        }
        let hottest: Vec<_> = stats.hottest(2, 3).into_iter().map(|(position, _)| position).collect();
        assert_eq!(hottest, [hot, warm]);
    }
}
