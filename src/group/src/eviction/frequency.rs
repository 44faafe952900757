//! The access frequency table, from which the eviction policies learn how often and how recently a key was
//! read. It is separate from the map, so reads do not modify the map, and it is not part of the replicated
//! state. Replicas exchange chunks of it, so that a new leader knows many of the hot keys.
//!
//! The table is lossy: a key's hash selects a bucket of cells, and a full bucket drops its least recently
//! used key. A key that is not in the table counts as unread since it was written. Each cell has 64 bits:
//!
//! ```text
//! cell    tag u16    identifies the key within its bucket
//!         state u2   its queue in the S3-FIFO policy: new, main or evicted
//!         reads u6   the read count; roughly logarithmic above three
//!         queued u20 when the key entered its state
//!         used u20   when it was last read
//! ```
//!
//! Time is measured by the group's version, which counts the changes to its map. A parameter `now` is such
//! a version, and `time` is the same in the units of the cells. One unit is about a thousandth of the key
//! count, and the time wraps around. Keys are evicted only while others are written, so no finer clock is
//! needed.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_state::map::Position;
use serde::{Deserialize, Serialize};

/// Cells per bucket: 64 bytes, one CPU cache line.
const BUCKET_CELLS: usize = 8;
/// Buckets per chunk, which is the unit of allocation and of the exchange between replicas.
const CHUNK_BUCKETS: usize = 1024;
/// Frequency table cells per live key. The second cell leaves space for as many evicted keys.
const CELLS_PER_KEY: usize = 2;
const READS_MAX: u8 = 63;
const TIME_BITS: u32 = 20;
const TIME_MASK: u32 = (1 << TIME_BITS) - 1;
/// How far a cell's time may be ahead of the caller's before it counts as a very old one that has wrapped
/// around.
const TIME_AHEAD_MAX: u32 = TIME_MASK / 16;

/// The S3-FIFO queue that a key is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum QueueState {
    /// The small queue: the key is on probation.
    #[default]
    New,
    /// The main queue: the key was read again and promoted.
    Main,
    /// The ghost queue: the key was evicted.
    Evicted,
}

/// The access statistics of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct AccessStats {
    pub(super) state: QueueState,
    pub(super) reads: u8,
    /// The number of changes to the group since the key entered its current S3-FIFO queue.
    pub(super) queued_for: u64,
    /// The number of changes to the group since the key was last read.
    pub(super) unused_for: u64,
}

/// A chunk of one replica's access frequency table, sent to another replica of the group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrequencyChunk {
    /// The number of keys for which the sender's frequency table was sized.
    pub(super) keys: usize,
    /// The index of the chunk in the table.
    pub(super) chunk: usize,
    /// The group's version (its change count) at the sending replica.
    version: u64,
    /// The chunk's packed cells. Empty if the chunk contains no key.
    cells: Vec<u64>,
}

type BucketChunk = Box<[[AtomicU64; BUCKET_CELLS]]>;

/// The access frequency table of one group.
#[derive(Debug)]
pub(super) struct FrequencyTable {
    /// Chunks are allocated on first use, so that creating a large table is cheap.
    chunks: Vec<OnceLock<BucketChunk>>,
    /// The number of keys for which the table was sized.
    keys: usize,
    /// One unit of a cell's time is 2 to the power of this many changes.
    unit_bits: u32,
}

impl FrequencyTable {
    pub(super) fn for_keys(keys: usize) -> Self {
        let chunks = (keys * CELLS_PER_KEY).div_ceil(BUCKET_CELLS * CHUNK_BUCKETS).max(1);
        let unit_bits = (keys / 1024).max(1).ilog2();
        Self { chunks: (0..chunks).map(|_| OnceLock::new()).collect(), keys, unit_bits }
    }

    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    /// Returns the size of the table in bytes once all chunks are allocated.
    pub(super) fn bytes(&self) -> u64 {
        (self.chunks.len() * CHUNK_BUCKETS * BUCKET_CELLS * size_of::<AtomicU64>()) as u64
    }

    /// Records a read of the key at `position`, the hash by which the map orders it.
    pub(super) fn touch(&self, position: Position, now: u64) {
        let (bucket, tag) = self.bucket(position);
        let time = self.time(now);
        let Some(cell) = bucket.iter().find(|cell| has_tag(cell.load(Ordering::Relaxed), tag)) else {
            let first = CellFields { tag, state: QueueState::New, reads: 1, queued: time, used: time };
            return self.replace_coldest(bucket, first, time);
        };
        let before = cell.load(Ordering::Relaxed);
        let mut packed = CellFields::of(before);
        if packed.state == QueueState::Evicted {
            // The key was written again after its eviction, and is now read.
            packed.state = QueueState::Main;
            packed.reads = 0;
            packed.queued = time;
        }
        if packed.reads < 3 || packed.reads < READS_MAX && should_increment(before ^ now, packed.reads) {
            packed.reads += 1;
        }
        packed.used = time;
        if packed.bits() != before {
            cell.store(packed.bits(), Ordering::Relaxed);
        }
    }

    pub(super) fn usage(&self, position: Position, now: u64) -> Option<AccessStats> {
        let (bucket, tag) = self.bucket(position);
        let found =
            bucket.iter().map(|cell| cell.load(Ordering::Relaxed)).find(|bits| has_tag(*bits, tag))?;
        let CellFields { state, reads, queued, used, .. } = CellFields::of(found);
        let changes = |then: u32| u64::from(since(then, self.time(now))) << self.unit_bits;
        Some(AccessStats { state, reads, queued_for: changes(queued), unused_for: changes(used) })
    }

    /// Moves a key to the end of the S3-FIFO queue `state`, and sets its read count.
    pub(super) fn put(&self, position: Position, state: QueueState, reads: u8, now: u64) {
        let (bucket, tag) = self.bucket(position);
        let time = self.time(now);
        let found = bucket.iter().find(|cell| has_tag(cell.load(Ordering::Relaxed), tag));
        let used = found.map_or(time, |cell| CellFields::of(cell.load(Ordering::Relaxed)).used);
        let packed = CellFields { tag, state, reads, queued: time, used };
        match found {
            Some(cell) => cell.store(packed.bits(), Ordering::Relaxed),
            None => self.replace_coldest(bucket, packed, time),
        }
    }

    /// Exports a chunk for another replica. Successive values of `iteration` cycle through the chunks.
    pub(super) fn export_chunk(&self, iteration: usize, version: u64) -> FrequencyChunk {
        let chunk = iteration % self.chunks.len();
        let cells = self.chunks[chunk].get().into_iter().flatten().flatten();
        let cells = cells.map(|cell| cell.load(Ordering::Relaxed)).collect();
        FrequencyChunk { keys: self.keys, chunk, version, cells }
    }

    /// Merges a chunk from another replica, whose table must have the same size.
    pub(super) fn merge(&self, remote: &FrequencyChunk, version: u64) {
        let time = self.time(version.max(remote.version));
        let Some(chunk) = self.chunks.get(remote.chunk).filter(|_| !remote.cells.is_empty()) else { return };
        let buckets = chunk.get_or_init(empty_chunk).iter().zip(remote.cells.chunks(BUCKET_CELLS));
        for (bucket, theirs) in buckets {
            for bits in theirs.iter().filter(|bits| **bits != EMPTY) {
                let packed = CellFields::of(*bits);
                match bucket.iter().find(|cell| has_tag(cell.load(Ordering::Relaxed), packed.tag)) {
                    Some(cell) => {
                        let both = CellFields::of(cell.load(Ordering::Relaxed)).merged(packed, time);
                        cell.store(both.bits(), Ordering::Relaxed);
                    }
                    None if bucket.iter().any(|cell| coldness(cell, time) > packed.coldness(time)) => {
                        self.replace_coldest(bucket, packed, time);
                    }
                    None => {}
                }
            }
        }
    }

    /// Stores a cell, replacing an empty cell, else an evicted key, else the least recently used key.
    fn replace_coldest(&self, bucket: &[AtomicU64], packed: CellFields, time: u32) {
        if let Some(coldest) = bucket.iter().max_by_key(|cell| coldness(cell, time)) {
            coldest.store(packed.bits(), Ordering::Relaxed);
        }
    }

    fn time(&self, now: u64) -> u32 {
        (now >> self.unit_bits) as u32 & TIME_MASK
    }

    /// Returns the bucket and the tag of a key.
    fn bucket(&self, position: Position) -> (&[AtomicU64], u16) {
        let mixed = mix(position.to_number());
        let buckets = (self.chunks.len() * CHUNK_BUCKETS) as u64;

        // Scales the upper 32 bits of the hash to the number of buckets, without a division.
        let number = (((mixed >> 32) * buckets) >> 32) as usize;
        let chunk = self.chunks[number / CHUNK_BUCKETS].get_or_init(empty_chunk);
        (&chunk[number % CHUNK_BUCKETS], mixed as u16)
    }
}

fn empty_chunk() -> BucketChunk {
    (0..CHUNK_BUCKETS).map(|_| Default::default()).collect()
}

const EMPTY: u64 = 0;

/// The replacement priority of a cell: the greatest is replaced first. The fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Coldness {
    is_empty: bool,
    is_evicted: bool,
    /// The time since the key was evicted, or else since it was last used.
    age: u32,
}

fn coldness(cell: &AtomicU64, time: u32) -> Coldness {
    match cell.load(Ordering::Relaxed) {
        EMPTY => Coldness { is_empty: true, is_evicted: true, age: 0 },
        bits => CellFields::of(bits).coldness(time),
    }
}

/// The decoded fields of one key's cell in the access frequency table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CellFields {
    tag: u16,
    state: QueueState,
    reads: u8,
    queued: u32,
    used: u32,
}

impl CellFields {
    fn of(bits: u64) -> Self {
        let state = match bits >> 46 & 3 {
            2 => QueueState::Main,
            3 => QueueState::Evicted,
            _ => QueueState::New,
        };
        let time_at = |at: u32| (bits >> at) as u32 & TIME_MASK;
        let reads = (bits >> 40) as u8 & READS_MAX;
        Self { tag: (bits >> 48) as u16, state, reads, queued: time_at(TIME_BITS), used: time_at(0) }
    }

    fn coldness(self, time: u32) -> Coldness {
        let is_evicted = self.state == QueueState::Evicted;
        let age = since(if is_evicted { self.queued } else { self.used }, time);
        Coldness { is_empty: false, is_evicted, age }
    }

    /// Merges two replicas' cells for one key. The most recently entered S3-FIFO queue wins.
    fn merged(self, other: Self, time: u32) -> Self {
        let (newer, older) =
            if since(self.queued, time) <= since(other.queued, time) { (self, other) } else { (other, self) };
        let reads = if newer.queued == older.queued { newer.reads.max(older.reads) } else { newer.reads };
        let used = if since(newer.used, time) <= since(older.used, time) { newer.used } else { older.used };
        Self { reads, used, ..newer }
    }

    /// Packs the fields into a cell's 64 bits, which never equal [`EMPTY`].
    fn bits(self) -> u64 {
        let state = match self.state {
            QueueState::New => 1,
            QueueState::Main => 2,
            QueueState::Evicted => 3,
        };
        let times = u64::from(self.queued) << TIME_BITS | u64::from(self.used);
        u64::from(self.tag) << 48 | state << 46 | u64::from(self.reads) << 40 | times
    }
}

/// Returns the age of `then`. Victims are ranked without the map's lock, so a key may have been read after
/// `time`. Its age is then 0.
fn since(then: u32, time: u32) -> u32 {
    let age = time.wrapping_sub(then) & TIME_MASK;
    if age > TIME_MASK - TIME_AHEAD_MAX { 0 } else { age }
}

fn has_tag(bits: u64, tag: u16) -> bool {
    bits != EMPTY && (bits >> 48) as u16 == tag
}

/// Returns whether this read increments the counter, which has a probability of 1 in `4 * reads`. As in
/// Redis's LFU, the counter thus grows ever more slowly.
fn should_increment(seed: u64, reads: u8) -> bool {
    mix(seed) >> 32 < (1 << 32) / (u64::from(reads) * 4)
}

/// Spreads a number over 64 bits (the last step of SplitMix64; Steele, Lea and Flood, OOPSLA 2014).
pub(crate) fn mix(number: u64) -> u64 {
    let mixed = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_round_trips() {
        for state in [QueueState::New, QueueState::Main, QueueState::Evicted] {
            let packed = CellFields { tag: 0, state, reads: READS_MAX, queued: TIME_MASK, used: 5 };
            assert_eq!(CellFields::of(packed.bits()), packed);
            assert_ne!(packed.bits(), EMPTY);
        }
    }

    #[test]
    fn records_read_counts_and_times() {
        let frequency = FrequencyTable::for_keys(1000);
        let keys: Vec<_> = (0..1000).map(|slot| Position::within(slot, 7)).collect();
        for key in &keys {
            frequency.touch(*key, 10);
        }
        for _ in 0..2 {
            frequency.touch(keys[3], 15);
        }
        frequency.put(keys[4], QueueState::Main, 1, 20);
        let known = keys.iter().filter(|key| frequency.usage(**key, 30).is_some()).count();

        // A key whose bucket is full displaces another, so a few may be forgotten.
        assert!(known > 950, "{known}");
        let usage =
            |state, reads, queued_for, unused_for| Some(AccessStats { state, reads, queued_for, unused_for });
        assert_eq!(frequency.usage(keys[3], 30), usage(QueueState::New, 3, 20, 15));
        assert_eq!(frequency.usage(keys[4], 30), usage(QueueState::Main, 1, 10, 20));
    }

    #[test]
    fn merging_combines_the_reads_of_two_replicas() {
        let leader = FrequencyTable::for_keys(1000);
        let follower = FrequencyTable::for_keys(1000);
        let key = |slot| Position::within(slot, 7);
        for slot in 0..300 {
            leader.touch(key(slot), 10);
        }
        for _ in 0..2 {
            follower.touch(key(1), 20);
        }
        follower.touch(key(500), 20);
        leader.put(key(2), QueueState::Evicted, 0, 30);
        for iteration in 0..3 {
            leader.merge(&follower.export_chunk(iteration, 25), 30);
            follower.merge(&leader.export_chunk(iteration, 30), 25);
        }
        for slot in 0..1000 {
            assert_eq!(follower.usage(key(slot), 30), leader.usage(key(slot), 30), "{slot}");
        }
        let usage =
            |slot| follower.usage(key(slot), 30).map(|usage| (usage.state, usage.reads, usage.unused_for));
        assert_eq!(usage(1), Some((QueueState::New, 2, 10)));
        assert_eq!(usage(2).map(|(state, ..)| state), Some(QueueState::Evicted));
        assert_eq!(usage(500), Some((QueueState::New, 1, 10)));
    }

    #[test]
    fn evicted_keys_are_replaced_first() {
        let frequency = FrequencyTable::for_keys(0);

        // Find one key more than a bucket holds, all of which fall into the same bucket.
        let same: Vec<_> = {
            let number = |key: &Position| frequency.bucket(*key).0.as_ptr();
            let first = Position::within(0, 0);
            let all = (0..1_000_000).map(|hash| Position::within(0, hash));
            all.filter(|key| number(key) == number(&first)).take(BUCKET_CELLS + 1).collect()
        };
        for key in same[..BUCKET_CELLS].iter() {
            frequency.touch(*key, 1);
        }
        frequency.put(same[5], QueueState::Evicted, 0, 2);
        frequency.touch(same[BUCKET_CELLS], 3);
        let known = |key: &Position| frequency.usage(*key, 3).is_some();
        assert_eq!(same.iter().filter(|key| known(key)).count(), BUCKET_CELLS);
        assert!(!known(&same[5]));
    }
}
