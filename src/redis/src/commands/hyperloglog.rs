//! `PFADD`, `PFCOUNT` and `PFMERGE`: about how many different elements were seen, in at most 12 KiB.
//!
//! A value is a string in Redis's form, so it can be taken over from there and given back. P. Flajolet and others, "HyperLogLog"
//! (2007); the estimate is O. Ertl's, "New cardinality estimation algorithms for HyperLogLog sketches" (2017), algorithm 6.

use bytes::Bytes;
use quorate_state::command::Rejection;
use quorate_state::map::ValuePart;

use crate::plan::{Context, Plan, ReadShape, StepsPlan};
use crate::protocol::Value;
use super::args::{Planned, at_least, is_collection, keys, rejected};
use super::edit::write_over;
use super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, READ, Spec};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("hyperloglog", "pfadd", -2, GROW_FAST, KeyPositions::ONE)
        .docs("2.8.9", "O(1) for each element", "Count elements, each once.")
        .planned_by(pfadd),
    Spec::new("hyperloglog", "pfcount", -2, READ, KeyPositions::ALL)
        .docs("2.8.9", "O(N) for N keys", "About how many different elements were counted.")
        .differs("Does not cache the count in the value, so read-only scripts may call it.")
        .planned_by(pfcount),
    Spec::new("hyperloglog", "pfmerge", -2, GROW, KeyPositions::ALL)
        .docs("2.8.9", "O(N) for N keys", "Add what other keys have counted.")
        .planned_by(pfmerge),
];

/// Bits of an element's hash that choose its register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The other bits. A register holds the place of the first one among them that is set.
const PLACE_BITS: u32 = 64 - INDEX_BITS;

/// A value begins with these bytes and its form, and has 11 more before its registers.
const MAGIC: &[u8] = b"HYLL";
const HEAD_BYTES: usize = 16;
/// The form with 6 bits for each register.
const DENSE: u8 = 0;
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
/// The form with runs of equal registers.
const SPARSE: u8 = 1;
/// A longer value becomes dense, and one with a larger register.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_REGISTER_MAX: u8 = 32;
/// Says that the head does not hold the estimate.
const NOT_COUNTED: u8 = 0x80;

/// What was seen of the elements whose hashes begin alike, for each beginning.
struct Registers {
    all: Vec<u8>,
    is_dense: bool,
}

impl Registers {
    fn empty() -> Self {
        Self { all: vec![0; REGISTERS], is_dense: false }
    }

    /// Reads a value. An empty one stands for a key that is absent.
    fn read(value: &[u8]) -> Result<Self, Value> {
        let wrong = || Value::Error("WRONGTYPE Key is not a valid HyperLogLog string value.".to_owned());
        if value.is_empty() {
            return Ok(Self::empty());
        }
        let (head, registers) = value.split_at_checked(HEAD_BYTES).ok_or_else(wrong)?;
        match head[MAGIC.len()] {
            _ if !head.starts_with(MAGIC) => Err(wrong()),
            DENSE if registers.len() == DENSE_BYTES => {
                Ok(Self { all: from_dense(registers), is_dense: true })
            }
            SPARSE => from_sparse(registers)
                .map(|all| Self { all, is_dense: false })
                .ok_or_else(|| Value::Error("INVALIDOBJ Corrupted HLL object detected".to_owned())),
            _ => Err(wrong()),
        }
    }

    /// Notes an element. Returns whether that changed anything.
    fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur_hash(element);
        let register = &mut self.all[(hash % REGISTERS as u64) as usize];
        let place = (hash >> INDEX_BITS | 1 << PLACE_BITS).trailing_zeros() as u8 + 1;
        let is_new = place > *register;
        *register = place.max(*register);
        is_new
    }

    fn merge(&mut self, other: &Self) {
        self.is_dense |= other.is_dense;
        self.all.iter_mut().zip(&other.all).for_each(|(one, other)| *one = (*one).max(*other));
    }

    fn write(&self) -> Vec<u8> {
        let mut value = [MAGIC, &[SPARSE; 1], &[0; HEAD_BYTES - MAGIC.len() - 1]].concat();
        value[HEAD_BYTES - 1] = NOT_COUNTED;
        let sparse = if self.is_dense { None } else { to_sparse(&self.all) };
        match sparse {
            Some(runs) => value.extend(runs),
            None => {
                value[MAGIC.len()] = DENSE;
                value.extend(to_dense(&self.all));
            }
        }
        value
    }

    fn estimate(&self) -> u64 {
        let mut counts = [0.0; PLACE_BITS as usize + 2];
        for &register in &self.all {
            counts[usize::from(register).min(PLACE_BITS as usize + 1)] += 1.0;
        }
        let all = REGISTERS as f64;
        let mut sum = all * tau(1.0 - counts[PLACE_BITS as usize + 1] / all);
        for count in counts[1..=PLACE_BITS as usize].iter().rev() {
            sum = (sum + count) / 2.0;
        }
        sum += all * sigma(counts[0] / all);
        (all * all / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }
}

/// Corrects for registers that cannot grow any more.
fn tau(mut share: f64) -> f64 {
    let (mut weight, mut sum) = (1.0, 1.0 - share);
    loop {
        let before = sum;
        (share, weight) = (share.sqrt(), weight / 2.0);
        sum -= (1.0 - share).powi(2) * weight;
        if share == 0.0 || sum == before {
            return if share == 0.0 { 0.0 } else { sum / 3.0 };
        }
    }
}

/// Corrects for registers that nothing was noted in.
fn sigma(mut share: f64) -> f64 {
    let (mut weight, mut sum) = (1.0, share);
    while share < 1.0 {
        let before = sum;
        share *= share;
        sum += share * weight;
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

/// Reads runs of registers: `00nnnnnn` is n+1 zeros, `01nnnnnn nnnnnnnn` too, and `1vvvvvnn` is n+1 times v+1.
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

/// Returns the runs of registers, unless they take too much room.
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

/// A. Appleby's `MurmurHash64A`, with the seed that Redis has for this.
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

fn pfadd(_: &Context, args: &[Bytes]) -> Planned {
    let ([key], elements) = at_least(args)?;
    let (key, elements) = (key.clone(), elements.to_vec());
    Ok(StepsPlan::plan(move |call| {
        let before = call("get", vec![key.clone()])?.into_bytes();
        let mut registers = Registers::read(&before)?;
        let changed = elements.iter().filter(|element| registers.add(element)).count();
        let is_new = before.is_empty();
        if is_new || changed > 0 {
            write_over(call, &key, &before, registers.write())?;
        }
        Ok(Value::flag(is_new || changed > 0))
    }))
}

fn pfcount(context: &Context, args: &[Bytes]) -> Planned {
    let shape = ReadShape::new(|_, found| {
        let mut all = Registers::empty();
        for entry in found.into_iter().filter_map(|found| found.entry) {
            if is_collection(&entry) {
                return rejected(&Rejection::WrongType);
            }
            match Registers::read(&entry.value) {
                Ok(registers) => all.merge(&registers),
                Err(wrong) => return wrong,
            }
        }
        Value::Int(i64::try_from(all.estimate()).unwrap_or(i64::MAX))
    });
    Ok(Plan::Read { keys: keys(context, args)?, part: ValuePart::Whole, shape })
}

fn pfmerge(_: &Context, args: &[Bytes]) -> Planned {
    let keys = args.to_vec();
    Ok(StepsPlan::plan(move |call| {
        let mut all = Registers::empty();
        for key in &keys {
            all.merge(&Registers::read(&call("get", vec![key.clone()])?.into_bytes())?);
        }
        let before = call("get", vec![keys[0].clone()])?.into_bytes();
        write_over(call, &keys[0], &before, all.write())?;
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
    fn estimates_are_near_and_both_forms_hold_the_same() {
        for count in [0, 1, 5, 100, 1_000, 100_000] {
            let registers = of(0..count);
            let value = registers.write();
            assert_eq!(value[MAGIC.len()] == DENSE, count > 1_000, "{count}");
            let read = Registers::read(&value).ok().unwrap();
            assert_eq!(read.all, registers.all);
            let error = (read.estimate() as f64 - f64::from(count)).abs();
            assert!(error <= f64::from(count) * 0.03, "{count}: {}", read.estimate());
            assert_eq!(from_dense(&to_dense(&registers.all).collect::<Vec<_>>()), registers.all);
        }
    }

    #[test]
    fn what_is_merged_counts_once() {
        let mut all = of(0..2_000);
        all.merge(&of(1_000..3_000));
        assert_eq!(all.all, of(0..3_000).all);
    }

    /// `PFADD h a b c` of Redis 7.0 leaves this.
    #[test]
    fn values_are_those_of_redis() {
        let mut registers = Registers::empty();
        for element in [b"a", b"b", b"c"] {
            registers.add(element);
        }
        let value: Vec<u8> = registers.write();
        let runs = [0x60, 0xf3, 0x80, 0x50, 0xb1, 0x84, 0x4b, 0xfb, 0x80, 0x42, 0x5a];
        assert_eq!(value, [&b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80"[..], &runs].concat());
    }

    #[test]
    fn damaged_values_are_refused() {
        let value = of(0..3).write();
        let mut longer = value.clone();
        longer.extend(b"hello");
        for wrong in [&b"x"[..], &value[1..], &longer, &value[..value.len() - 1], &[0x7f; 5_000]] {
            assert!(Registers::read(wrong).is_err());
        }
    }
}
