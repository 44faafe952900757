//! Integers of 1 to 64 bits inside a string. Bit 0 is the most significant bit of the first byte.

use std::collections::BTreeMap;
use std::ops::Range;

use quorate_primitives::key::Key;
use serde::{Deserialize, Serialize};

use super::string_edit::{ValueEdit, uncompressed_value};
use super::{Access, Condition, Growth, Rejection, ReplicatedCommand, Reply};
use crate::collection::CollectionReply;
use crate::map::{KeyLocation, TtlMap};

/// The most bytes that one field touches: 64 bits that do not begin at a byte boundary.
const FIELD_BYTES_MAX: usize = 9;

/// The position and type of an integer inside a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitField {
    /// The position of the most significant bit.
    pub offset: u32,
    /// The width: 1 to [`BitField::bits_max`].
    pub bits: u8,
    /// Whether the integer is in two's complement.
    pub is_signed: bool,
}

impl BitField {
    /// Returns the largest width whose values all fit into an `i64`.
    pub fn bits_max(is_signed: bool) -> u8 {
        if is_signed { 64 } else { 63 }
    }

    fn positions(self) -> Range<usize> {
        self.offset as usize..self.offset as usize + usize::from(self.bits)
    }

    /// Reads the field. Bits past the end of `value` are zero.
    pub fn get(self, value: &[u8]) -> i128 {
        let bit = |at: usize| value.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0);
        self.wrapped(self.positions().fold(0, |sum, at| sum << 1 | i128::from(bit(at))))
    }

    /// Writes `number` into this bit field of `value`, which must be long enough.
    fn put(self, value: &mut [u8], number: i128) {
        for (shift, at) in self.positions().rev().enumerate() {
            let byte = &mut value[at / 8];
            let mask = 0x80 >> (at % 8);
            *byte = if number >> shift & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
    }

    fn bounds(self) -> (i128, i128) {
        let count = 1_i128 << self.bits;
        if self.is_signed { (-count / 2, count / 2 - 1) } else { (0, count - 1) }
    }

    /// Wraps `number` into the field's range by dropping its high bits.
    fn wrapped(self, number: i128) -> i128 {
        let (lowest, _) = self.bounds();
        (number - lowest).rem_euclid(1 << self.bits) + lowest
    }
}

/// The `OVERFLOW` behaviour for a number that does not fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// Drop the high bits.
    Wrap,
    /// Use the nearest number that fits.
    Saturate,
    /// Leave the field unchanged, and return null.
    Fail,
}

impl Overflow {
    fn fit(self, field: BitField, number: i128) -> Option<i128> {
        let (lowest, highest) = field.bounds();
        match self {
            _ if (lowest..=highest).contains(&number) => Some(number),
            Self::Wrap => Some(field.wrapped(number)),
            Self::Saturate => Some(number.clamp(lowest, highest)),
            Self::Fail => None,
        }
    }
}

/// One `BITFIELD` subcommand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldOp {
    /// Return the field.
    Get(BitField),
    /// Set the field, and return its old value.
    Set(BitField, i64, Overflow),
    /// Add to the field, and return its new value.
    Add(BitField, i64, Overflow),
}

impl FieldOp {
    /// Returns the field that the subcommand accesses.
    pub fn field(&self) -> BitField {
        match self {
            Self::Get(field) | Self::Set(field, ..) | Self::Add(field, ..) => *field,
        }
    }

    /// Returns the string length that the subcommand needs, in bytes. A read needs none.
    pub fn needed_len(&self) -> usize {
        if let Self::Get(_) = self { 0 } else { self.field().positions().end.div_ceil(8) }
    }

    /// Runs the subcommand without modifying `value`. `changes` contains the bytes that earlier subcommands
    /// have changed, by their offset. This subcommand reads those in place of the bytes of `value`, and
    /// adds its own changes.
    fn run(self, value: &[u8], changes: &mut BTreeMap<usize, u8>) -> CollectionReply {
        let first = self.field().offset as usize / 8;
        let byte = |at: usize| changes.get(&at).or(value.get(at)).copied().unwrap_or(0);
        let before: [u8; FIELD_BYTES_MAX] = std::array::from_fn(|index| byte(first + index));
        let mut after = before;
        let reply = self.run_at_start(&mut after);
        let changed = (0..FIELD_BYTES_MAX).filter(|index| after[*index] != before[*index]);
        changes.extend(changed.map(|index| (first + index, after[index])));
        reply
    }

    /// Runs the subcommand on the bytes that begin with the first byte of its field.
    fn run_at_start(self, value: &mut [u8]) -> CollectionReply {
        let field = BitField { offset: self.field().offset % 8, ..self.field() };
        let before = field.get(value);
        let (requested, overflow) = match self {
            Self::Get(_) => return CollectionReply::Int(before as i64),
            // As in Redis, an unsigned field interprets a negative number as a very large one.
            Self::Set(_, number, overflow) if !field.is_signed => {
                (i128::from(number.cast_unsigned()), overflow)
            }
            Self::Set(_, number, overflow) => (i128::from(number), overflow),
            Self::Add(_, by, overflow) => (before + i128::from(by), overflow),
        };
        let Some(after) = overflow.fit(field, requested) else { return CollectionReply::Null };
        field.put(value, after);
        let returned = if let Self::Set(..) = self { before } else { after };
        CollectionReply::Int(returned as i64)
    }
}

/// Read and modify bit fields, in order. A value that is too short is padded with zeros, and a missing key
/// counts as empty. The reply is [`Reply::Collection`], with a list of one integer or null for each
/// subcommand. If no field changes and no padding is needed, nothing is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditBitFields {
    /// The key.
    pub key: Key,
    /// The subcommands.
    pub ops: Vec<FieldOp>,
    /// The maximum length of the resulting value, in bytes. `VALUE_BYTES_CEILING` also applies.
    pub len_max: u64,
}

impl ReplicatedCommand for EditBitFields {
    const TAG: u8 = 65;
    const NAME: &str = "edit_bit_fields";

    fn growth(&self) -> Growth {
        Growth::Data
    }

    fn keys(&self) -> [Option<(&Key, Access)>; 2] {
        [Some((&self.key, Access::Both)), None]
    }

    fn bytes(&self) -> usize {
        // The longest encoding of a subcommand and its reply.
        self.ops.len() * 28
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        // Check each width, and charge each subcommand's reply element to the limit on the size of the
        // reply.
        for op in &self.ops {
            let BitField { bits, is_signed, .. } = op.field();
            if !(1..=BitField::bits_max(is_signed)).contains(&bits) {
                return Err(Rejection::InvalidArgument("invalid bit field width".into()));
            }
            map.budget.charge(0)?;
        }
        let at = KeyLocation::of(&self.key);
        let current = map.admit_string(at, Condition::None)?;
        let len = self.ops.iter().map(FieldOp::needed_len).max().unwrap_or(0) as u64;
        let edit = ValueEdit::new(current, len, self.len_max)?;
        let before = uncompressed_value(current.as_ref())?;
        let mut changes = BTreeMap::new();
        let replies = self.ops.iter().map(|op| op.run(&before, &mut changes)).collect();
        if !changes.is_empty() || len > before.len() as u64 {
            let changed = changes.keys().map(|&index| index..index + 1);

            // The request supplies one number for each subcommand. Growth beyond that is padding, which is
            // charged like a reply.
            edit.write(map, at, self.ops.len() * size_of::<i64>(), changed, |bytes| {
                for (&index, &byte) in &changes {
                    bytes[index] = byte;
                }
            })?;
        }
        Ok(Reply::Collection(CollectionReply::List(replies).encode()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(kind: &str, offset: u32) -> BitField {
        BitField { offset, bits: kind[1..].parse().unwrap(), is_signed: kind.starts_with('i') }
    }

    #[test]
    fn fields_round_trip_at_any_offset() {
        for (kind, numbers) in
            [("i64", [i64::MIN, -1, i64::MAX]), ("u63", [0, 1, i64::MAX]), ("i5", [-16, 3, 15])]
        {
            for offset in [0, 3, 64, 17] {
                let field = field(kind, offset);
                for number in numbers {
                    for filled in [0, 0xff] {
                        let mut value = [filled; 20];
                        field.put(&mut value, number.into());
                        assert_eq!(field.get(&value), number.into(), "{kind} {offset}");
                        field.put(&mut value, if filled == 0 { 0 } else { -1 });
                        assert_eq!(value, [filled; 20], "other bits must not change");
                    }
                }
            }
        }
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        let signed = field("i8", 0);
        let unsigned = field("u8", 0);
        let fit = |overflow: Overflow| {
            [(signed, 128), (signed, -129), (unsigned, 256), (unsigned, -1)]
                .map(|(field, number)| overflow.fit(field, number))
        };
        assert_eq!(fit(Overflow::Wrap), [Some(-128), Some(127), Some(0), Some(255)]);
        assert_eq!(fit(Overflow::Saturate), [Some(127), Some(-128), Some(255), Some(0)]);
        assert_eq!(fit(Overflow::Fail), [None; 4]);
    }
}
