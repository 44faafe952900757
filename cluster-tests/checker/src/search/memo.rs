//! Memoisation for the linearizability search, so that it explores no configuration twice. A configuration
//! is a set of linearized operations with the resulting state. Operations are called *known* if they
//! certainly took effect, and *unknown* if their outcome is unknown.
//!
//! The set of known operations and the state are stored as one 128-bit fingerprint, as in TLC (Lamport,
//! "Specifying Systems", 14.3.3). Among ten million fingerprints the collision probability is below 10⁻²⁴.
//! A set's fingerprint is the XOR of its members' keys (Zobrist, 1970), so it can be updated incrementally.
//!
//! An unknown operation that is not linearized yet may still take effect later, or never. A visit that used
//! only a subset of the current unknown operations therefore had every continuation that the current path
//! has, and the current path can be skipped. To detect this, the sets of unknown operations are stored in
//! full and compared by inclusion.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};

/// Marks the end of a chain of visits with the same fingerprint.
const NONE: usize = usize::MAX;

/// The configurations that the search has reached since it last restarted.
#[derive(Debug, Default)]
pub(super) struct Memo {
    /// XOR of the Zobrist keys of the linearized known operations.
    known: u128,
    /// Bitmap of the linearized unknown operations, by list index.
    unknown: Box<[u64]>,
    /// The index of the most recent visit, by fingerprint of known operations and state.
    last: HashMap<u128, usize, BuildHasherDefault<FingerprintHasher>>,
    visits: Vec<Visit>,
    /// The bitmaps of all visits, concatenated. Each is as long as `unknown`.
    sets: Vec<u64>,
}

/// One visit to a combination of known operations and state.
#[derive(Debug)]
struct Visit {
    /// The number of consecutive unknown operations at the end of the path.
    run: usize,
    /// The previous visit with the same fingerprint, or `NONE`.
    before: usize,
}

/// Identifies an operation in the memo.
#[derive(Debug, Clone, Copy)]
pub(super) enum Member {
    /// The index of the operation's interval.
    Known(usize),
    /// The zero-based index in the list of unknown operations.
    Unknown(usize),
}

impl Memo {
    /// An empty memo for a history with `unknown` operations of unknown outcome.
    pub(super) fn new(unknown: usize) -> Self {
        Self { unknown: vec![0; unknown.div_ceil(64)].into(), ..Self::default() }
    }

    /// Forgets all visits. No operation may be linearized at this point.
    pub(super) fn clear(&mut self) {
        self.last.clear();
        self.visits.clear();
        self.sets.clear();
    }

    /// Adds an operation to the linearized set. `run` is the number of consecutive unknown operations at
    /// the end of the path, which the search limits.
    ///
    /// Returns `false` and adds nothing if the same known operations and state were already visited with a
    /// subset of the unknown operations, and with the same or a smaller `run`.
    pub(super) fn add(&mut self, member: Member, state: &impl Hash, run: usize) -> bool {
        self.toggle(member);
        let reached = self.known ^ fingerprint(state);
        let before = self.last.get(&reached).copied().unwrap_or(NONE);
        if self.covers(before, run) {
            self.toggle(member);
            return false;
        }
        self.last.insert(reached, self.visits.len());
        self.visits.push(Visit { run, before });
        self.sets.extend_from_slice(&self.unknown);
        true
    }

    /// Removes an operation from the linearized set.
    pub(super) fn remove(&mut self, member: Member) {
        self.toggle(member);
    }

    fn toggle(&mut self, member: Member) {
        match member {
            Member::Known(interval) => self.known ^= zobrist_key(interval),
            Member::Unknown(index) => self.unknown[index / 64] ^= 1 << (index % 64),
        }
    }

    /// Whether this visit or an earlier one in its chain subsumes the current configuration.
    fn covers(&self, mut visit: usize, run: usize) -> bool {
        let words = self.unknown.len();
        while visit != NONE {
            let set = &self.sets[visit * words..(visit + 1) * words];
            let within = set.iter().zip(&self.unknown).all(|(then, now)| then & !now == 0);
            if within && self.visits[visit].run <= run {
                return true;
            }
            visit = self.visits[visit].before;
        }
        false
    }
}

/// A pseudo-random key for each interval.
fn zobrist_key(interval: usize) -> u128 {
    let wide = interval as u64 * 2;
    u128::from(split_mix(wide)) << 64 | u128::from(split_mix(wide + 1))
}

/// SplitMix64 (Steele, Lea and Flood, 2014).
fn split_mix(n: u64) -> u64 {
    let z = n.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let z = (z ^ z >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let z = (z ^ z >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ z >> 31
}

fn fingerprint(value: &impl Hash) -> u128 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    let high = hasher.finish();
    hasher.write_u8(0);
    value.hash(&mut hasher);
    u128::from(high) << 64 | u128::from(hasher.finish())
}

/// A hasher that uses the low bits of a fingerprint as its hash.
#[derive(Debug, Default)]
struct FingerprintHasher(u64);

impl Hasher for FingerprintHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u128(&mut self, fingerprint: u128) {
        self.0 = fingerprint as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::Member::{Known, Unknown};
    use super::*;

    #[test]
    fn memo_matches_same_set_and_state_in_any_order() {
        let mut memo = Memo::new(0);
        assert!(memo.add(Known(1), &"a", 0) && memo.add(Known(2), &"b", 0));
        memo.remove(Known(1));
        memo.remove(Known(2));
        assert!(memo.add(Known(2), &"c", 0));
        assert!(!memo.add(Known(1), &"b", 0), "the same set with the same state");
        assert!(memo.add(Known(1), &"d", 0), "the same set with another state");
    }

    #[test]
    fn superset_of_unknown_operations_is_pruned() {
        // With 70 unknown operations, the bitmap has two words. Operations 3 and 69 are in different ones.
        let mut memo = Memo::new(70);
        assert!(memo.add(Unknown(69), &"a", 0) && memo.add(Known(1), &"b", 0));
        memo.remove(Known(1));
        assert!(!memo.add(Unknown(3), &"a", 0), "one more and the same state");
        assert!(memo.add(Unknown(3), &"c", 0));
        assert!(!memo.add(Known(1), &"b", 0), "one more");
        memo.remove(Unknown(69));
        assert!(memo.add(Known(1), &"b", 0), "another one instead");
        memo.remove(Unknown(3));
        memo.remove(Known(1));
        assert!(memo.add(Known(1), &"b", 0), "one fewer");
    }

    /// A run is the number of consecutive unknown operations at the end of the path: the last argument of
    /// `add`.
    #[test]
    fn longer_run_is_pruned() {
        let mut memo = Memo::new(0);
        assert!(memo.add(Known(1), &"a", 1));
        memo.remove(Known(1));
        assert!(memo.add(Known(1), &"a", 0), "shorter");
        memo.remove(Known(1));
        assert!(!memo.add(Known(1), &"a", 0) && !memo.add(Known(1), &"a", 2));
    }
}
