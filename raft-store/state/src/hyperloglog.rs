//! The registers of a HyperLogLog, and their encodings.
//!
//! Values are strings in Redis's encoding, so they can be moved to and from Redis. See P. Flajolet et al.,
//! "HyperLogLog" (2007). The cardinality is not estimated here. That needs floating-point functions, so the
//! node that serves a `PFCOUNT` does it outside the replicated state machine.

use std::borrow::Cow;

use crate::rejection::Rejection;

/// The number of hash bits that select an element's register.
const INDEX_BITS: u32 = 14;
/// The number of registers.
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The number of hash bits left after the register index. A register stores the highest rank seen: the
/// position of the first set bit among these bits.
pub const RANK_BITS: u32 = 64 - INDEX_BITS;

/// A HyperLogLog starts with these bytes, followed by the encoding byte and 11 more header bytes.
const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
/// The dense encoding: 6 bits per register.
const DENSE: u8 = 0;
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
/// The sparse encoding: runs of equal registers; see `from_sparse`.
const SPARSE: u8 = 1;
/// A value switches to the dense encoding above this size, or when a register exceeds `SPARSE_REGISTER_MAX`.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_REGISTER_MAX: u8 = 32;
/// Header flag that marks the cached cardinality as invalid.
const CACHE_INVALID: u8 = 0x80;

/// The number of registers with each rank, from 0 (empty) to the highest that six bits can store. The
/// cardinality depends only on these numbers.
pub type RankCounts = [u32; 64];

/// The decoded registers of a HyperLogLog.
#[derive(Debug)]
pub struct Registers {
    values: Vec<u8>,
    is_dense: bool,
}

impl Registers {
    /// Returns the registers of a HyperLogLog without elements.
    pub fn empty() -> Self {
        Self { values: vec![0; REGISTERS], is_dense: false }
    }

    /// Decodes a stored HyperLogLog. An empty value represents a missing key.
    ///
    /// # Errors
    /// If the value is not a HyperLogLog, or is corrupt.
    pub fn decode(value: &[u8]) -> Result<Self, Rejection> {
        let invalid = |message: &'static str| Rejection::InvalidState(message.into());
        if value.is_empty() {
            Ok(Self::empty())
        } else if is_dense(value) {
            Ok(Self { values: from_dense(&value[HEADER_BYTES..]), is_dense: true })
        } else if has_header(value, SPARSE) {
            from_sparse(&value[HEADER_BYTES..])
                .map(|values| Self { values, is_dense: false })
                .ok_or_else(|| invalid("INVALIDOBJ Corrupted HLL object detected"))
        } else {
            Err(invalid("WRONGTYPE Key is not a valid HyperLogLog string value."))
        }
    }

    /// Counts the registers with each rank.
    pub fn rank_counts(&self) -> RankCounts {
        let mut counts = [0; _];
        for (rank, len) in runs(&self.values) {
            counts[usize::from(rank)] += len as u32;
        }
        counts
    }

    /// Returns the rank in each register.
    pub fn ranks(&self) -> &[u8] {
        &self.values
    }

    /// Adds the element with this hash. Returns whether a register changed.
    pub fn add(&mut self, hash: u64) -> bool {
        let (index, rank) = index_and_rank(hash);
        let is_new = rank > self.values[index];
        self.values[index] = rank.max(self.values[index]);
        is_new
    }

    /// Adds the elements of another HyperLogLog.
    pub fn merge(&mut self, other: &Self) {
        self.is_dense |= other.is_dense;
        for (one, other) in self.values.iter_mut().zip(&other.values) {
            *one = (*one).max(*other);
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let sparse = if self.is_dense { None } else { to_sparse(&self.values) };
        match sparse {
            Some(runs) => header(SPARSE).into_iter().chain(runs).collect(),
            None => header(DENSE).into_iter().chain(to_dense(&self.values)).collect(),
        }
    }
}

/// Counts the registers with each rank in a stored HyperLogLog. A dense one is not decoded for that.
///
/// # Errors
/// As for [`Registers::decode`].
pub fn rank_counts(value: &[u8]) -> Result<RankCounts, Rejection> {
    if !is_dense(value) {
        return Ok(Registers::decode(value)?.rank_counts());
    }

    // Neighbours often have the same rank. With a table for each, an increment need not wait for the last.
    let mut tables: [RankCounts; 4] = [[0; _]; _];
    for three in value[HEADER_BYTES..].as_chunks().0 {
        for (table, rank) in tables.iter_mut().zip(unpack(three)) {
            table[usize::from(rank)] += 1;
        }
    }
    Ok(std::array::from_fn(|rank| tables.iter().map(|table| table[rank]).sum()))
}

/// Adds the elements with these hashes to a stored HyperLogLog. Returns the new value, or `None` if the value
/// stays as it is. An empty value represents a missing key, which is always created.
pub(crate) fn add(value: &[u8], hashes: &[u64]) -> Result<Option<Vec<u8>>, Rejection> {
    if is_dense(value) {
        return Ok(add_to_dense(value, hashes));
    }
    let mut registers = Registers::decode(value)?;
    let mut is_changed = value.is_empty();
    for &hash in hashes {
        is_changed |= registers.add(hash);
    }
    Ok(is_changed.then(|| registers.encode()))
}

/// Like `add`, for a value in the dense encoding. Frequently written keys are dense, and few of their
/// additions change a register. The value is therefore never decoded, and is copied only if a register
/// changes.
fn add_to_dense(value: &[u8], hashes: &[u64]) -> Option<Vec<u8>> {
    let mut value = Cow::Borrowed(value);
    for &hash in hashes {
        let (index, rank) = index_and_rank(hash);
        // Three bytes contain four registers.
        let at = HEADER_BYTES + index / 4 * 3;
        let shift = index % 4 * 6;
        let four = u32::from_le_bytes([value[at], value[at + 1], value[at + 2], 0]);
        if u32::from(rank) > (four >> shift) & 63 {
            let four = (four & !(63 << shift)) | (u32::from(rank) << shift);
            value.to_mut()[at..at + 3].copy_from_slice(&four.to_le_bytes()[..3]);
        }
    }
    let Cow::Owned(mut value) = value else { return None };
    value[..HEADER_BYTES].copy_from_slice(&header(DENSE));
    Some(value)
}

/// Returns the register that an element's hash selects, and the element's rank.
pub(crate) fn index_and_rank(hash: u64) -> (usize, u8) {
    // The added bit limits the rank if all other bits are zero.
    let rank = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1;
    ((hash % REGISTERS as u64) as usize, rank)
}

fn header(encoding: u8) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..MAGIC.len()].copy_from_slice(MAGIC);
    header[MAGIC.len()] = encoding;
    header[HEADER_BYTES - 1] = CACHE_INVALID;
    header
}

fn has_header(value: &[u8], encoding: u8) -> bool {
    value.len() >= HEADER_BYTES && value.starts_with(MAGIC) && value[MAGIC.len()] == encoding
}

fn is_dense(value: &[u8]) -> bool {
    has_header(value, DENSE) && value.len() == HEADER_BYTES + DENSE_BYTES
}

fn from_dense(bytes: &[u8]) -> Vec<u8> {
    bytes.as_chunks().0.iter().flat_map(unpack).collect()
}

/// Returns the four registers in three bytes of the dense encoding.
fn unpack(&[a, b, c]: &[u8; 3]) -> [u8; 4] {
    [a & 63, a >> 6 | (b & 15) << 2, b >> 4 | (c & 3) << 4, c >> 2]
}

fn to_dense(registers: &[u8]) -> impl Iterator<Item = u8> {
    let three = |&[a, b, c, d]: &[u8; 4]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
    registers.as_chunks().0.iter().flat_map(three)
}

/// Decodes the sparse encoding: `00nnnnnn` and `01nnnnnn nnnnnnnn` are n+1 zeros, and `1vvvvvnn` is n+1 times
/// v+1.
fn from_sparse(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut registers = Vec::with_capacity(REGISTERS);
    while let [first, after @ ..] = bytes {
        let (value, count);
        (value, count, bytes) = match (first >> 6, after) {
            (0, _) => (0, first & 63, after),
            (1, [second, after @ ..]) => {
                let zeros = usize::from(first & 63) << 8 | usize::from(*second);
                registers.resize(registers.len() + zeros, 0);
                (0, 0, after)
            }
            (1, []) => return None,
            _ => ((first >> 2 & 31) + 1, first & 3, after),
        };
        registers.resize(registers.len() + usize::from(count) + 1, value);
        if registers.len() > REGISTERS {
            return None;
        }
    }
    (registers.len() == REGISTERS).then_some(registers)
}

/// Returns the sparse encoding, or `None` if it exceeds the sparse limits.
fn to_sparse(registers: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for (rank, len) in runs(registers) {
        match (rank, len - 1) {
            (0, more @ ..64) => bytes.push(more as u8),
            (0, more) => bytes.extend([0x40 | (more >> 8) as u8, more as u8]),
            (..=SPARSE_REGISTER_MAX, more) => {
                bytes.extend((0..len).step_by(4).map(|at| 0x80 | (rank - 1) << 2 | (more - at).min(3) as u8));
            }
            _ => return None,
        }
    }
    (bytes.len() <= SPARSE_BYTES_MAX).then_some(bytes)
}

/// Returns the rank and the length of each run of equal registers. Most registers of a sparse HyperLogLog are
/// in long runs of zeros, so eight are compared at a time.
fn runs(mut registers: &[u8]) -> impl Iterator<Item = (u8, usize)> {
    std::iter::from_fn(move || {
        let rank = *registers.first()?;
        let mut len = 8 * registers.as_chunks().0.iter().take_while(|eight| **eight == [rank; 8]).count();
        len += registers[len..].iter().take_while(|other| **other == rank).count();
        registers = &registers[len..];
        Some((rank, len))
    })
}

/// A. Appleby's `MurmurHash64A`, with the seed that Redis uses for HyperLogLog.
pub(crate) fn murmur_hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SEED: u64 = 0xadc8_3b19;
    let mixed = |hash: u64| hash ^ hash >> 47;
    let (words, rest) = bytes.as_chunks();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = mixed(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ last).wrapping_mul(FACTOR);
    }
    mixed(mixed(hash).wrapping_mul(FACTOR))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(elements: std::ops::Range<u32>) -> Registers {
        let mut registers = Registers::empty();
        for element in elements {
            registers.add(murmur_hash(element.to_string().as_bytes()));
        }
        registers
    }

    #[test]
    fn encodings_round_trip() {
        for count in [0, 1, 5, 100, 1_000, 100_000] {
            let registers = of(0..count);
            let value = registers.encode();
            assert_eq!(value[MAGIC.len()] == DENSE, count > 1_000, "{count}");
            let read = Registers::decode(&value).unwrap();
            assert_eq!(read.values, registers.values);
            assert_eq!(from_dense(&to_dense(&registers.values).collect::<Vec<_>>()), registers.values);
        }
    }

    #[test]
    fn adding_to_an_encoded_value_matches_adding_to_its_registers() {
        let hashes: Vec<u64> = (0..5_000).map(|n: u32| murmur_hash(n.to_string().as_bytes())).collect();
        for count in [10, 4_000] {
            let after = add(&of(0..count).encode(), &hashes).unwrap().unwrap();
            assert_eq!(after, of(0..5_000).encode(), "{count}");
            assert_eq!(add(&after, &hashes), Ok(None));
        }
    }

    #[test]
    fn ranks_are_counted_in_both_encodings() {
        for count in [0, 1, 1_000, 100_000] {
            let registers = of(0..count);
            let expected: RankCounts = std::array::from_fn(|rank| {
                registers.values.iter().filter(|own| usize::from(**own) == rank).count() as u32
            });
            assert_eq!(registers.rank_counts(), expected, "{count}");
            assert_eq!(rank_counts(&registers.encode()), Ok(expected), "{count}");
        }
    }

    #[test]
    fn long_run_of_one_rank_is_encoded_in_fours() {
        let mut registers = Registers::empty();
        registers.values[..9].fill(2);
        assert_eq!(registers.encode()[HEADER_BYTES..], [0x87, 0x87, 0x84, 0x7f, 0xf6]);
    }

    #[test]
    fn merge_counts_shared_elements_once() {
        let mut all = of(0..2_000);
        all.merge(&of(1_000..3_000));
        assert_eq!(all.values, of(0..3_000).values);
    }

    /// The expected value is the result of `PFADD h a b c` in Redis 7.0.
    #[test]
    fn encoding_matches_redis() {
        let mut registers = Registers::empty();
        for element in [b"a", b"b", b"c"] {
            registers.add(murmur_hash(element));
        }
        let value: Vec<u8> = registers.encode();
        let runs = [0x60, 0xf3, 0x80, 0x50, 0xb1, 0x84, 0x4b, 0xfb, 0x80, 0x42, 0x5a];
        assert_eq!(value, [&b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80"[..], &runs].concat());
    }

    #[test]
    fn corrupt_values_are_rejected() {
        let value = of(0..3).encode();
        let mut longer = value.clone();
        longer.extend(b"hello");
        for wrong in [&b"x"[..], &value[1..], &longer, &value[..value.len() - 1], &[0x7f; 5_000]] {
            assert!(Registers::decode(wrong).is_err());
        }
    }
}
