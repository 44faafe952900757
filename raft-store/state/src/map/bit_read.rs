//! Reads of a string's bits that are computed where the string is stored, so that only numbers travel to
//! the reader: `BITCOUNT`, `BITPOS` and the `GET` of `BITFIELD`. Bit 0 is the most significant bit of the
//! first byte.
//!
//! The value of such a read's entry is either the encoded numbers or the whole string. It is the string if
//! the read was [deferred](super::TtlMap::get_or_defer), or if the cluster is too old for this kind of read.
//! The reader tells them apart by the length, so numbers that would be exactly as long as the string are
//! never returned in its place.

use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder};
use serde::{Deserialize, Serialize};

use super::{Entry, IndexRange};
use crate::command::{BitField, Content};

/// The work of reading one field, which is read bit by bit.
const FIELD_WORK_BYTES: usize = 64;

/// A computation on the bits of a string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitRead {
    /// Counts the set bits.
    Count(BitRange),
    /// Finds the first bit of this value, or returns -1.
    Position {
        /// The value to find.
        bit: bool,
        /// The bits to search.
        range: BitRange,
        /// Whether the string counts as followed by clear bits.
        is_padded: bool,
    },
    /// Reads integers.
    Fields(Vec<BitField>),
}

/// An inclusive range of a string. A negative index counts from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitRange {
    /// The first index.
    pub start: i64,
    /// The last index.
    pub end: i64,
    /// What the indexes count.
    pub unit: RangeUnit,
}

/// The unit of a [`BitRange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeUnit {
    /// The indexes count bytes.
    Byte,
    /// The indexes count bits.
    Bit,
}

impl BitRange {
    /// Returns the bits that the range selects in a string of `len` bytes, by the rule `resolve`.
    fn bits(
        self,
        len: usize,
        resolve: fn(IndexRange, usize) -> Option<Range<usize>>,
    ) -> Option<Range<usize>> {
        let ends = IndexRange { start: self.start, end: self.end };
        match self.unit {
            RangeUnit::Byte => resolve(ends, len).map(|bytes| bytes.start * 8..bytes.end * 8),
            RangeUnit::Bit => resolve(ends, len * 8),
        }
    }

    /// Returns about how many bytes the range covers at most, in a string of up to `len` bytes.
    fn bytes_max(self, len: usize) -> usize {
        let units = match (self.start < 0, self.end < 0) {
            (false, true) => u64::MAX,
            (true, false) => self.start.unsigned_abs(),
            _ => self.end.abs_diff(self.start) + 1,
        };
        let bytes = if self.unit == RangeUnit::Bit { units / 8 } else { units };
        bytes.min(len as u64) as usize
    }
}

impl BitRead {
    /// Returns the result for a string: one number, or one for each field.
    pub fn execute(&self, string: &[u8]) -> Vec<i64> {
        match self {
            Self::Count(range) => {
                let bits = range.bits(string.len(), IndexRange::within);
                vec![bits.map_or(0, |bits| count_in(string, bits) as i64)]
            }
            Self::Position { bit, range, is_padded } => {
                let padding = (*is_padded && !bit).then_some(string.len() * 8);
                let bits = range.bits(string.len(), IndexRange::clamped);
                let found = bits.and_then(|bits| find_bit(string, bits, *bit).or(padding));
                vec![found.map_or(-1, |at| at as i64)]
            }
            Self::Fields(fields) => fields.iter().map(|field| field.get(string) as i64).collect(),
        }
    }

    /// Returns the result from the uncompressed entry that the read has returned.
    pub fn numbers(&self, entry: &Entry) -> Vec<i64> {
        if entry.has_whole_string() {
            return self.execute(&entry.value);
        }
        entry.value.as_chunks().0.iter().map(|number| i64::from_le_bytes(*number)).collect()
    }

    /// Returns the value of the read's entry.
    pub(super) fn value_of(&self, string: &[u8]) -> Bytes {
        if self.result_bytes() == string.len() {
            return Bytes::copy_from_slice(string);
        }
        self.execute(string).into_iter().flat_map(i64::to_le_bytes).collect()
    }

    /// Returns the size of the encoded result.
    pub fn result_bytes(&self) -> usize {
        size_of::<i64>() * if let Self::Fields(fields) = self { fields.len() } else { 1 }
    }

    /// Returns the most work on an uncompressed string of up to `len` bytes. A word of the string takes as
    /// long as a byte of other work.
    pub(crate) fn work_bytes(&self, len: usize) -> usize {
        match self {
            Self::Count(range) | Self::Position { range, .. } => range.bytes_max(len) / size_of::<u64>(),
            Self::Fields(fields) => fields.len() * FIELD_WORK_BYTES,
        }
    }

    pub(super) fn decode(input: &mut Decoder) -> Result<Self, DecodeError> {
        let is_valid = |field: &BitField| (1..=BitField::bits_max(field.is_signed)).contains(&field.bits);
        match input.value()? {
            Self::Fields(fields) if !fields.iter().all(is_valid) => {
                Err(DecodeError::Invalid("width of a bit field"))
            }
            read => Ok(read),
        }
    }
}

impl Entry {
    /// Returns whether the value is a whole, uncompressed string.
    pub fn has_whole_string(&self) -> bool {
        self.value.len() as u64 == self.len
            && !matches!(self.content, Content::Collection(_) | Content::Compressed(_))
    }

    /// Replaces the string with the result of the read, if that was deferred.
    pub fn execute_bit_read(&mut self, read: &BitRead) {
        if self.has_whole_string() {
            self.value = read.value_of(&self.value);
        }
    }
}

/// Returns how many bits of a range are set. The range must not be empty.
fn count_in(string: &[u8], bits: Range<usize>) -> usize {
    let first = bits.start / 8;
    let last = (bits.end - 1) / 8;

    // The bits of the first and the last byte that lie outside the range.
    let before = string[first] & !(0xff >> (bits.start % 8));
    let after = string[last] & (0x7f >> ((bits.end - 1) % 8));
    count_ones(&string[first..=last]) - (before.count_ones() + after.count_ones()) as usize
}

/// Counts the set bits with carry-save adders, which need one population count for eight words. The baseline
/// of x86-64 has no instruction for that count. (Harley and Seal's method, from Muła, Kurz and Lemire,
/// "Faster population counts using AVX2 instructions", 2018.)
fn count_ones(bytes: &[u8]) -> usize {
    /// Adds two words to `sum` bit by bit, and returns the carries.
    fn add(sum: &mut u128, one: u128, other: u128) -> u128 {
        let differing = *sum ^ one;
        let carries = *sum & one | differing & other;
        *sum = differing ^ other;
        carries
    }

    let (words, _) = bytes.as_chunks::<16>();
    let (blocks, _) = words.as_chunks::<8>();
    let [mut ones, mut twos, mut fours] = [0; 3];
    let mut eights = 0;
    for block in blocks {
        let mut fours_of = |at: usize| {
            let word = |index: usize| u128::from_ne_bytes(block[at + index]);
            let pairs = (add(&mut ones, word(0), word(1)), add(&mut ones, word(2), word(3)));
            add(&mut twos, pairs.0, pairs.1)
        };
        eights += add(&mut fours, fours_of(0), fours_of(4)).count_ones() as usize;
    }

    let rest: u32 = bytes[size_of_val(blocks)..].iter().map(|byte| byte.count_ones()).sum();
    8 * eights + (4 * fours.count_ones() + 2 * twos.count_ones() + ones.count_ones() + rest) as usize
}

fn find_bit(string: &[u8], bits: Range<usize>, bit: bool) -> Option<usize> {
    let without = if bit { 0 } else { u8::MAX };
    let bytes = &string[..bits.end.div_ceil(8)];

    let mut at = bits.start / 8;
    let mut found = (bytes[at] ^ without) & (0xff >> (bits.start % 8));
    if found == 0 {
        at += 1;
        let (words, _) = bytes[at..].as_chunks::<16>();
        at += 16 * words.iter().take_while(|word| **word == [without; 16]).count();
        at += bytes[at..].iter().position(|byte| *byte != without)?;
        found = bytes[at] ^ without;
    }
    Some(at * 8 + found.leading_zeros() as usize).filter(|position| *position < bits.end)
}

#[cfg(test)]
mod tests {
    use quorate_primitives::key::Key;
    use quorate_primitives::limits::HEAVY_STRING_BYTES;

    use super::*;
    use crate::command::arbitrary::packed;
    use crate::command::{Command, Condition, Expiry, Set};
    use crate::map::{Lookup, TtlMap, ValuePart, part, put_part};

    const ALL: BitRange = BitRange { start: 0, end: -1, unit: RangeUnit::Byte };

    #[test]
    fn bit_ranges_match_naive_implementation() {
        let mixed = (0..300_u32).map(|at| (at * at * 37 + at) as u8);
        let string: Vec<u8> = [0; 40].into_iter().chain([0xf0]).chain([0xff; 40]).chain(mixed).collect();
        let is_set = |at: usize| string[at / 8] & (0x80 >> (at % 8)) != 0;

        let ends = || (0..18).chain(318..330).chain(645..652).chain([1024, 1500, 2048, string.len() * 8]);
        for bits in ends().flat_map(|start| ends().map(move |end| start..end)).filter(|bits| !bits.is_empty())
        {
            assert_eq!(
                count_in(&string, bits.clone()),
                bits.clone().filter(|at| is_set(*at)).count(),
                "{bits:?}"
            );
            for bit in [false, true] {
                let found = bits.clone().find(|at| is_set(*at) == bit);
                assert_eq!(find_bit(&string, bits.clone(), bit), found, "{bits:?} {bit}");
            }
        }
    }

    /// A string of 8 bytes is as long as the encoded count.
    #[test]
    fn only_a_long_scan_returns_the_string() {
        let key = Key::new(0, b"bits").unwrap();
        let large = 2 * HEAVY_STRING_BYTES;
        let last_bytes = BitRange { start: -3, ..ALL };
        for (len, range, ones, returned) in [
            (0, ALL, 0, 8),
            (8, ALL, 16, 8),
            (900, ALL, 1800, 8),
            (large, last_bytes, 6, 8),
            (large, ALL, 2 * large, large),
        ] {
            let value = vec![0x11; len].into();
            let (content, expiry, condition) = (Content::Octets, Expiry::Never, Condition::None);
            let mut map = TtlMap::owning_all();
            map.apply(&packed(
                1,
                0,
                &[Command::Set(Set { key: key.clone(), value, content, expiry, condition })],
            ))
            .unwrap();

            let read = BitRead::Count(range);
            let Lookup::Hit(mut entry) = map.get_or_defer(&key, &ValuePart::Bits(Box::new(read.clone())))
            else {
                panic!("the key is missing")
            };
            assert_eq!((entry.value.len(), read.numbers(&entry)), (returned, vec![ones as i64]));
            entry.execute_bit_read(&read);
            assert_eq!((entry.value.len(), read.numbers(&entry)), (8, vec![ones as i64]));
        }
    }

    #[test]
    fn field_of_invalid_width_does_not_decode() {
        for (bits, is_valid) in [(0, false), (63, true), (64, false), (200, false)] {
            let field = BitField { offset: 3, bits, is_signed: false };
            let mut encoded = Vec::new();
            put_part(&mut encoded, &ValuePart::Bits(Box::new(BitRead::Fields(vec![field]))));
            assert_eq!(part(&mut Decoder::new(encoded.into())).is_ok(), is_valid, "{bits}");
        }
    }
}
