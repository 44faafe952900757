//! Remembers how keys were used, beside the map: reads change nothing in the map, and this table is never
//! replicated.
//!
//! It forgets. A key's place follows from its hash. If all places there are taken, the key that was used least
//! recently is forgotten. A key that is not in the table counts as one that nobody has read since it was written.
//!
//! ```text
//! cell    tag u16    which key, among those with the same places
//!         state u2   see [`HeatState`]
//!         reads u6   how often the key was read; beyond three reads about the logarithm of that
//!         queued u20 when the key came into its state
//!         used u20   when it was last read
//! ```
//!
//! Time is the group's version, in units of about a thousandth of the keys, and wraps around. Keys are only evicted
//! while others are written, so nothing finer is needed.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_state::map::Position;
use serde::{Deserialize, Serialize};

/// The places that one key may take: 64 bytes, which a processor loads at once.
const BUCKET_CELLS: usize = 8;
const CHUNK_BUCKETS: usize = 1024;
/// The cells for each key that is there, so that as many evicted keys are remembered.
const CELLS_PER_KEY: usize = 2;
const READS_MAX: u8 = 63;
const TIME_BITS: u32 = 20;
const TIME_MASK: u32 = (1 << TIME_BITS) - 1;

/// What a cell says of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum HeatState {
    /// The key is there, and has not proved itself yet.
    #[default]
    New,
    /// The key is there, and was read again after it had been looked at once.
    Kept,
    /// The key was evicted.
    Gone,
}

/// What is known of the use of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Usage {
    pub(super) state: HeatState,
    pub(super) reads: u8,
    /// The changes of the group since the key came into its state.
    pub(super) queued_for: u64,
    /// The changes of the group since the key was last read.
    pub(super) unused_for: u64,
}

/// A chunk of one replica's table, for another replica of the group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeatPart {
    /// The number of keys for which the table was made. Its size follows from that.
    pub(super) keys: usize,
    pub(super) chunk: usize,
    /// The group's version at that replica.
    version: u64,
    /// Empty if the chunk has no key.
    cells: Vec<u64>,
}

type HeatChunk = Box<[[AtomicU64; BUCKET_CELLS]]>;

/// The table of one group.
#[derive(Debug)]
pub(super) struct Heat {
    /// Chunks come with their first key, so a large table takes no time to create.
    chunks: Vec<OnceLock<HeatChunk>>,
    /// The number of keys for which it was made.
    keys: usize,
    unit_bits: u32,
}

impl Heat {
    /// Creates a table for a group of this many keys.
    pub(super) fn for_keys(keys: usize) -> Self {
        let chunks = (keys * CELLS_PER_KEY).div_ceil(BUCKET_CELLS * CHUNK_BUCKETS).max(1);
        let unit_bits = (keys / 1024).max(1).ilog2();
        Self { chunks: (0..chunks).map(|_| OnceLock::new()).collect(), keys, unit_bits }
    }

    /// Returns the number of keys for which the table was made.
    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    /// Returns the bytes of the table once all its chunks are there.
    pub(super) fn bytes(&self) -> u64 {
        (self.chunks.len() * CHUNK_BUCKETS * BUCKET_CELLS * size_of::<AtomicU64>()) as u64
    }

    /// Notes that a key was read.
    pub(super) fn touch(&self, position: Position, now: u64) {
        let (bucket, tag) = self.bucket(position);
        let time = self.time(now);
        let Some(cell) = bucket.iter().find(|cell| is_of(cell.load(Ordering::Relaxed), tag)) else {
            let first = Word { tag, state: HeatState::New, reads: 1, queued: time, used: time };
            return self.replace_coldest(bucket, first, time);
        };
        let before = cell.load(Ordering::Relaxed);
        let mut word = Word::of(before);
        if word.state == HeatState::Gone {
            // It was written again, and a reader came.
            (word.state, word.reads, word.queued) = (HeatState::Kept, 0, time);
        }
        if word.reads < 3 || word.reads < READS_MAX && is_drawn(before ^ now, word.reads) {
            word.reads += 1;
        }
        word.used = time;
        if word.bits() != before {
            cell.store(word.bits(), Ordering::Relaxed);
        }
    }

    /// Returns what is known of a key.
    pub(super) fn usage(&self, position: Position, now: u64) -> Option<Usage> {
        let (bucket, tag) = self.bucket(position);
        let found = bucket.iter().map(|cell| cell.load(Ordering::Relaxed)).find(|bits| is_of(*bits, tag))?;
        let Word { state, reads, queued, used, .. } = Word::of(found);
        let changes = |then: u32| u64::from(since(then, self.time(now))) << self.unit_bits;
        Some(Usage { state, reads, queued_for: changes(queued), unused_for: changes(used) })
    }

    /// Notes that a key comes into another state now, with this many reads to its credit.
    pub(super) fn put(&self, position: Position, state: HeatState, reads: u8, now: u64) {
        let (bucket, tag) = self.bucket(position);
        let time = self.time(now);
        let found = bucket.iter().find(|cell| is_of(cell.load(Ordering::Relaxed), tag));
        let used = found.map_or(time, |cell| Word::of(cell.load(Ordering::Relaxed)).used);
        let word = Word { tag, state, reads, queued: time, used };
        match found {
            Some(cell) => cell.store(word.bits(), Ordering::Relaxed),
            None => self.replace_coldest(bucket, word, time),
        }
    }

    /// Returns a chunk for another replica: each of them in turn.
    pub(super) fn part(&self, turn: usize, version: u64) -> HeatPart {
        let chunk = turn % self.chunks.len();
        let cells = self.chunks[chunk].get().into_iter().flatten().flatten();
        let cells = cells.map(|cell| cell.load(Ordering::Relaxed)).collect();
        HeatPart { keys: self.keys, chunk, version, cells }
    }

    /// Adds what another replica knows, whose table has the same size.
    pub(super) fn join(&self, part: &HeatPart, version: u64) {
        let time = self.time(version.max(part.version));
        let Some(chunk) = self.chunks.get(part.chunk).filter(|_| !part.cells.is_empty()) else { return };
        let buckets = chunk.get_or_init(empty_chunk).iter().zip(part.cells.chunks(BUCKET_CELLS));
        for (bucket, theirs) in buckets {
            for bits in theirs.iter().filter(|bits| **bits != EMPTY) {
                let word = Word::of(*bits);
                match bucket.iter().find(|cell| is_of(cell.load(Ordering::Relaxed), word.tag)) {
                    Some(cell) => {
                        let both = Word::of(cell.load(Ordering::Relaxed)).joined(word, time);
                        cell.store(both.bits(), Ordering::Relaxed);
                    }
                    None if bucket.iter().any(|cell| coldness(cell, time) > word.coldness(time)) => {
                        self.replace_coldest(bucket, word, time);
                    }
                    None => {}
                }
            }
        }
    }

    /// Writes a cell in the place of an empty one, of an evicted key, or of the key that was unused for longest.
    fn replace_coldest(&self, bucket: &[AtomicU64], word: Word, time: u32) {
        if let Some(coldest) = bucket.iter().max_by_key(|cell| coldness(cell, time)) {
            coldest.store(word.bits(), Ordering::Relaxed);
        }
    }

    fn time(&self, now: u64) -> u32 {
        (now >> self.unit_bits) as u32 & TIME_MASK
    }

    fn bucket(&self, position: Position) -> (&[AtomicU64], u16) {
        let mixed = mix(position.to_number());
        let buckets = (self.chunks.len() * CHUNK_BUCKETS) as u64;
        let number = (((mixed >> 32) * buckets) >> 32) as usize;
        let chunk = self.chunks[number / CHUNK_BUCKETS].get_or_init(empty_chunk);
        (&chunk[number % CHUNK_BUCKETS], mixed as u16)
    }
}

fn empty_chunk() -> HeatChunk {
    (0..CHUNK_BUCKETS).map(|_| Default::default()).collect()
}

/// The bits of a cell without a key.
const EMPTY: u64 = 0;

/// Orders cells by what is lost with them: the last one is the first to be replaced.
fn coldness(cell: &AtomicU64, time: u32) -> (bool, bool, u32) {
    match cell.load(Ordering::Relaxed) {
        EMPTY => (true, true, 0),
        bits => Word::of(bits).coldness(time),
    }
}

/// A cell, taken apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Word {
    tag: u16,
    state: HeatState,
    reads: u8,
    queued: u32,
    used: u32,
}

impl Word {
    fn of(bits: u64) -> Self {
        let state = match bits >> 46 & 3 {
            2 => HeatState::Kept,
            3 => HeatState::Gone,
            _ => HeatState::New,
        };
        let part = |at: u32| (bits >> at) as u32 & TIME_MASK;
        let reads = (bits >> 40) as u8 & READS_MAX;
        Self { tag: (bits >> 48) as u16, state, reads, queued: part(TIME_BITS), used: part(0) }
    }

    fn coldness(self, time: u32) -> (bool, bool, u32) {
        let is_gone = self.state == HeatState::Gone;
        (false, is_gone, since(if is_gone { self.queued } else { self.used }, time))
    }

    /// Returns what two replicas know of one key together: the state is the one that it came into last.
    fn joined(self, other: Self, time: u32) -> Self {
        let (newer, older) =
            if since(self.queued, time) <= since(other.queued, time) { (self, other) } else { (other, self) };
        let reads = if newer.queued == older.queued { newer.reads.max(older.reads) } else { newer.reads };
        let used = if since(newer.used, time) <= since(older.used, time) { newer.used } else { older.used };
        Self { reads, used, ..newer }
    }

    /// Returns the bits, which are never [`EMPTY`].
    fn bits(self) -> u64 {
        let state = match self.state {
            HeatState::New => 1,
            HeatState::Kept => 2,
            HeatState::Gone => 3,
        };
        let times = u64::from(self.queued) << TIME_BITS | u64::from(self.used);
        u64::from(self.tag) << 48 | state << 46 | u64::from(self.reads) << 40 | times
    }
}

fn since(then: u32, time: u32) -> u32 {
    time.wrapping_sub(then) & TIME_MASK
}

fn is_of(bits: u64, tag: u16) -> bool {
    bits != EMPTY && (bits >> 48) as u16 == tag
}

/// Returns whether this read counts, so that a number of reads grows with their logarithm, as in Redis.
fn is_drawn(chance: u64, reads: u8) -> bool {
    mix(chance) >> 32 < (1 << 32) / (u64::from(reads) * 4)
}

/// Spreads a number over 64 bits (the last step of SplitMix64; Steele, Lea and Flood, OOPSLA 2014).
pub(super) fn mix(number: u64) -> u64 {
    let mixed = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_keeps_what_it_is_told() {
        for state in [HeatState::New, HeatState::Kept, HeatState::Gone] {
            let word = Word { tag: 0, state, reads: READS_MAX, queued: TIME_MASK, used: 5 };
            assert_eq!(Word::of(word.bits()), word);
            assert_ne!(word.bits(), EMPTY);
        }
    }

    #[test]
    fn keys_are_remembered_with_their_reads_and_times() {
        let heat = Heat::for_keys(1000);
        let keys: Vec<_> = (0..1000).map(|slot| Position::within(slot, 7)).collect();
        keys.iter().for_each(|key| heat.touch(*key, 10));
        (0..2).for_each(|_| heat.touch(keys[3], 15));
        heat.put(keys[4], HeatState::Kept, 1, 20);
        let known = keys.iter().filter(|key| heat.usage(**key, 30).is_some()).count();
        assert!(known > 950, "{known}");
        let usage =
            |state, reads, queued_for, unused_for| Some(Usage { state, reads, queued_for, unused_for });
        assert_eq!(heat.usage(keys[3], 30), usage(HeatState::New, 3, 20, 15));
        assert_eq!(heat.usage(keys[4], 30), usage(HeatState::Kept, 1, 10, 20));
    }

    #[test]
    fn two_replicas_know_together_what_each_one_saw() {
        let (leader, follower) = (Heat::for_keys(1000), Heat::for_keys(1000));
        let key = |slot| Position::within(slot, 7);
        (0..300).for_each(|slot| leader.touch(key(slot), 10));
        (0..2).for_each(|_| follower.touch(key(1), 20));
        follower.touch(key(500), 20);
        leader.put(key(2), HeatState::Gone, 0, 30);
        for turn in 0..3 {
            leader.join(&follower.part(turn, 25), 30);
            follower.join(&leader.part(turn, 30), 25);
        }
        for slot in 0..1000 {
            assert_eq!(follower.usage(key(slot), 30), leader.usage(key(slot), 30), "{slot}");
        }
        let usage =
            |slot| follower.usage(key(slot), 30).map(|usage| (usage.state, usage.reads, usage.unused_for));
        assert_eq!(usage(1), Some((HeatState::New, 2, 10)));
        assert_eq!(usage(2).map(|(state, ..)| state), Some(HeatState::Gone));
        assert_eq!(usage(500), Some((HeatState::New, 1, 10)));
    }

    #[test]
    fn evicted_keys_are_forgotten_before_others() {
        let heat = Heat::for_keys(0);
        let same: Vec<_> = {
            let number = |key: &Position| heat.bucket(*key).0.as_ptr();
            let first = Position::within(0, 0);
            let all = (0..1_000_000).map(|hash| Position::within(0, hash));
            all.filter(|key| number(key) == number(&first)).take(BUCKET_CELLS + 1).collect()
        };
        same[..BUCKET_CELLS].iter().for_each(|key| heat.touch(*key, 1));
        heat.put(same[5], HeatState::Gone, 0, 2);
        heat.touch(same[BUCKET_CELLS], 3);
        let known = |key: &Position| heat.usage(*key, 3).is_some();
        assert_eq!(same.iter().filter(|key| known(key)).count(), BUCKET_CELLS);
        assert!(!known(&same[5]));
    }
}
