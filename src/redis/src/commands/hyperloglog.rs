//! `PFADD`, `PFCOUNT` and `PFMERGE`: HyperLogLog cardinality estimation in at most 12 KiB per key.
//!
//! Values are strings in Redis's encoding, so they can be moved to and from Redis. See P. Flajolet et al.,
//! "HyperLogLog" (2007). The estimator is algorithm 6 of O. Ertl, "New cardinality estimation algorithms for
//! HyperLogLog sketches" (2017).

use bytes::Bytes;
use quorate_state::command::Rejection;
use quorate_state::map::ValuePart;

use super::append_setrange_setbit::write_diff;
use super::args::{PlanResult, at_least, is_collection, keys, rejected};
use super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, READ, Spec};
use crate::plan::{Context, Plan, ReadReplyBuilder, StepsPlan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("hyperloglog", "pfadd", -2, GROW_FAST, KeyPositions::ONE)
        .docs("2.8.9", "O(1) for each element", "Add elements to a HyperLogLog.")
        .planned_by(pfadd),
    Spec::new("hyperloglog", "pfcount", -2, READ, KeyPositions::ALL)
        .docs("2.8.9", "O(N) for N keys", "Estimate the number of distinct elements in HyperLogLogs.")
        .differs("Does not cache the count in the value, so read-only scripts may call it.")
        .planned_by(pfcount),
    Spec::new("hyperloglog", "pfmerge", -2, GROW, KeyPositions::ALL)
        .docs("2.8.9", "O(N) for N keys", "Merge HyperLogLogs into one.")
        .planned_by(pfmerge),
];

/// The number of hash bits that select an element's register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The number of hash bits left after the register index. A register stores the highest rank seen: the
/// position of the first set bit among these bits.
const RANK_BITS: u32 = 64 - INDEX_BITS;

/// A HyperLogLog starts with these bytes, followed by the encoding byte and 11 more header bytes.
const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
/// The dense encoding: 6 bits per register.
const DENSE: u8 = 0;
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
const SPARSE: u8 = 1;
/// A value switches to the dense encoding above this size, or when a register exceeds `SPARSE_REGISTER_MAX`.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_REGISTER_MAX: u8 = 32;
/// Header flag that marks the cached cardinality as invalid.
const CACHE_INVALID: u8 = 0x80;

/// The decoded registers of a HyperLogLog.
struct Registers {
    values: Vec<u8>,
    is_dense: bool,
}

impl Registers {
    fn empty() -> Self {
        Self { values: vec![0; REGISTERS], is_dense: false }
    }

    /// Decodes a stored HyperLogLog. An empty value represents a missing key.
    fn decode(value: &[u8]) -> Result<Self, Value> {
        let invalid = || Value::Error("WRONGTYPE Key is not a valid HyperLogLog string value.".to_owned());
        if value.is_empty() {
            return Ok(Self::empty());
        }
        let (header, registers) = value.split_at_checked(HEADER_BYTES).ok_or_else(invalid)?;
        match header[MAGIC.len()] {
            _ if !header.starts_with(MAGIC) => Err(invalid()),
            DENSE if registers.len() == DENSE_BYTES => {
                Ok(Self { values: from_dense(registers), is_dense: true })
            }
            SPARSE => from_sparse(registers)
                .map(|values| Self { values, is_dense: false })
                .ok_or_else(|| Value::Error("INVALIDOBJ Corrupted HLL object detected".to_owned())),
            _ => Err(invalid()),
        }
    }

    /// Adds an element. Returns whether a register changed.
    fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur_hash(element);
        let register = &mut self.values[(hash % REGISTERS as u64) as usize];
        let rank = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1;
        let is_new = rank > *register;
        *register = rank.max(*register);
        is_new
    }

    fn merge(&mut self, other: &Self) {
        self.is_dense |= other.is_dense;
        for (one, other) in self.values.iter_mut().zip(&other.values) {
            *one = (*one).max(*other);
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = [MAGIC, &[SPARSE; 1], &[0; HEADER_BYTES - MAGIC.len() - 1]].concat();
        value[HEADER_BYTES - 1] = CACHE_INVALID;
        let sparse = if self.is_dense { None } else { to_sparse(&self.values) };
        match sparse {
            Some(runs) => value.extend(runs),
            None => {
                value[MAGIC.len()] = DENSE;
                value.extend(to_dense(&self.values));
            }
        }
        value
    }

    fn estimate(&self) -> u64 {
        let mut counts = [0.0; RANK_BITS as usize + 2];
        for &register in &self.values {
            counts[usize::from(register).min(RANK_BITS as usize + 1)] += 1.0;
        }
        let all = REGISTERS as f64;
        let mut sum = all * tau(1.0 - counts[RANK_BITS as usize + 1] / all);
        for count in counts[1..=RANK_BITS as usize].iter().rev() {
            sum = (sum + count) / 2.0;
        }
        sum += all * sigma(counts[0] / all);
        (all * all / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }
}

/// The correction term for saturated registers.
fn tau(mut fraction: f64) -> f64 {
    let mut weight = 1.0;
    let mut sum = 1.0 - fraction;
    loop {
        let before = sum;
        (fraction, weight) = (fraction.sqrt(), weight / 2.0);
        sum -= (1.0 - fraction).powi(2) * weight;
        if fraction == 0.0 || sum == before {
            return if fraction == 0.0 { 0.0 } else { sum / 3.0 };
        }
    }
}

/// The correction term for empty registers.
fn sigma(mut fraction: f64) -> f64 {
    let mut weight = 1.0;
    let mut sum = fraction;
    while fraction < 1.0 {
        let before = sum;
        fraction *= fraction;
        sum += fraction * weight;
        weight *= 2.0;
        if sum == before {
            return sum;
        }
    }
    f64::INFINITY
}

fn from_dense(bytes: &[u8]) -> Vec<u8> {
    let four = |&[a, b, c]: &[u8; 3]| [a & 63, a >> 6 | (b & 15) << 2, b >> 4 | (c & 3) << 4, c >> 2];
    bytes.as_chunks().0.iter().flat_map(four).collect()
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
    let mut runs = Vec::new();
    for run in registers.chunk_by(|one, next| one == next) {
        match (run[0], run.len() - 1) {
            (0, more @ ..64) => runs.push(more as u8),
            (0, more) => runs.extend([0x40 | (more >> 8) as u8, more as u8]),
            (value @ ..=SPARSE_REGISTER_MAX, _) => {
                runs.extend(run.chunks(4).map(|some| 0x80 | (value - 1) << 2 | (some.len() - 1) as u8));
            }
            _ => return None,
        }
    }
    (runs.len() <= SPARSE_BYTES_MAX).then_some(runs)
}

/// A. Appleby's `MurmurHash64A`, with the seed that Redis uses for HyperLogLog.
fn murmur_hash(bytes: &[u8]) -> u64 {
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

fn pfadd(_: &Context, args: &[Bytes]) -> PlanResult {
    let ([key], elements) = at_least(args)?;
    let (key, elements) = (key.clone(), elements.to_vec());
    Ok(StepsPlan::plan(move |call| {
        let before = call("get", vec![key.clone()])?.into_bytes();
        let mut registers = Registers::decode(&before)?;
        let changed = elements.iter().filter(|element| registers.add(element)).count();
        let is_new = before.is_empty();
        if is_new || changed > 0 {
            write_diff(call, &key, &before, registers.encode())?;
        }
        Ok(Value::flag(is_new || changed > 0))
    }))
}

fn pfcount(context: &Context, args: &[Bytes]) -> PlanResult {
    let builder = ReadReplyBuilder::new(|_, found| {
        let mut merged = Registers::empty();
        for entry in found.into_iter().filter_map(|found| found.entry) {
            if is_collection(&entry) {
                return rejected(&Rejection::WrongType);
            }
            match Registers::decode(&entry.value) {
                Ok(registers) => merged.merge(&registers),
                Err(error) => return error,
            }
        }
        Value::count(merged.estimate())
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Full, builder })
}

fn pfmerge(_: &Context, args: &[Bytes]) -> PlanResult {
    let keys = args.to_vec();
    Ok(StepsPlan::plan(move |call| {
        let mut merged = Registers::empty();
        for key in &keys {
            merged.merge(&Registers::decode(&call("get", vec![key.clone()])?.into_bytes())?);
        }
        let before = call("get", vec![keys[0].clone()])?.into_bytes();
        write_diff(call, &keys[0], &before, merged.encode())?;
        Ok(Value::OK)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(elements: std::ops::Range<u32>) -> Registers {
        let mut registers = Registers::empty();
        for element in elements {
            registers.add(element.to_string().as_bytes());
        }
        registers
    }

    #[test]
    fn estimates_are_accurate_and_encodings_round_trip() {
        for count in [0, 1, 5, 100, 1_000, 100_000] {
            let registers = of(0..count);
            let value = registers.encode();
            assert_eq!(value[MAGIC.len()] == DENSE, count > 1_000, "{count}");
            let read = Registers::decode(&value).ok().unwrap();
            assert_eq!(read.values, registers.values);
            let error = (read.estimate() as f64 - f64::from(count)).abs();
            assert!(error <= f64::from(count) * 0.03, "{count}: {}", read.estimate());
            assert_eq!(from_dense(&to_dense(&registers.values).collect::<Vec<_>>()), registers.values);
        }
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
            registers.add(element);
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
