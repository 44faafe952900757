//! `GETBIT`, `BITCOUNT`, `BITPOS` and `BITOP`: bitmap commands. Bit 0 is the most significant bit of the
//! first byte.

use std::ops::Range;

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_state::command::{BitOp, BitOperator, Command, Reply};
use quorate_state::map::IndexRange;

use super::args::{
    PlanResult, at_least, exactly, fallback_reply, integer, is_keyword, key, one_of, read_value,
    syntax_error, write_one,
};
use super::spec::{DataCommand, GROW, KeyPositions, READ, READ_FAST, Spec};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("bitmap", "getbit", 3, READ_FAST, KeyPositions::ONE)
        .docs("2.2.0", "O(1)", "Get the bit at an offset.")
        .planned_by(getbit),
    Spec::new("bitmap", "bitcount", -2, READ, KeyPositions::ONE)
        .docs("2.6.0", "O(N) for N bytes", "Count the set bits in a string.")
        .planned_by(bitcount),
    Spec::new("bitmap", "bitpos", -3, READ, KeyPositions::ONE)
        .docs("2.8.7", "O(N) for N bytes", "Find the first set or clear bit in a string.")
        .planned_by(bitpos),
    Spec::new("bitmap", "bitop", -4, GROW, KeyPositions::ALL_BUT_FIRST)
        .docs("2.6.0", "O(N) for N bytes", "Perform a bitwise operation on strings and store the result.")
        .planned_by(bitop),
];

/// Redis rejects a bit offset beyond this many bytes. Reads up to there return zeros, regardless of
/// `value-max`.
pub(super) const READ_BYTES_MAX: usize = 512 << 20;

pub(super) fn bit_offset(arg: &[u8], bytes_max: usize) -> Result<u64, Value> {
    let offset = parse_integer(arg).and_then(|offset| u64::try_from(offset).ok());
    offset
        .filter(|offset| offset / 8 < bytes_max as u64)
        .ok_or_else(|| Value::err("bit offset is not an integer or out of range"))
}

fn getbit(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, offset] = exactly(args)?;
    let offset = bit_offset(offset, READ_BYTES_MAX)?;
    Ok(read_value(key(context, name)?, Value::Int(0), move |value| {
        let byte = usize::try_from(offset / 8).ok().and_then(|at| value.get(at));
        Value::flag(byte.is_some_and(|byte| byte & (0x80 >> (offset % 8)) != 0))
    }))
}

/// The unit in which a range is given: bytes or bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    fn parse(arg: &[u8]) -> Result<Self, Value> {
        one_of(arg, [("bit", Self::Bit), ("byte", Self::Byte)]).ok_or_else(syntax_error)
    }

    fn bits(self, range: Range<usize>) -> Range<usize> {
        match self {
            Self::Byte => range.start * 8..range.end * 8,
            Self::Bit => range,
        }
    }

    fn units_in(self, bytes: usize) -> usize {
        match self {
            Self::Byte => bytes,
            Self::Bit => bytes * 8,
        }
    }
}

fn bitcount(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], range) = at_least(args)?;
    let name = key(context, name)?;
    let range = range.to_vec();
    // For a missing key, Redis returns 0 without validating the range.
    Ok(read_value(name, Value::Int(0), move |value| count_in(&value, &range).unwrap_or_else(|error| error)))
}

fn count_in(value: &[u8], range: &[Bytes]) -> Result<Value, Value> {
    let (ends, unit) = match range {
        [] => (IndexRange { start: 0, end: -1 }, Unit::Byte),
        [start, end] => (IndexRange { start: integer(start)?, end: integer(end)? }, Unit::Byte),
        [start, end, unit] => (IndexRange { start: integer(start)?, end: integer(end)? }, Unit::parse(unit)?),
        _ => return Err(syntax_error()),
    };
    let range = ends.within(unit.units_in(value.len()));
    Ok(Value::count(range.map_or(0, |range| count_ones(value, unit.bits(range)))))
}

/// Returns how many bits of a range are set. The range must not be empty.
fn count_ones(value: &[u8], bits: Range<usize>) -> usize {
    let first = bits.start / 8;
    let last = (bits.end - 1) / 8;
    let all: usize = value[first..=last].iter().map(|byte| byte.count_ones() as usize).sum();

    // The bits of the first and the last byte that lie outside the range.
    let before = value[first] & !(0xff >> (bits.start % 8));
    let after = value[last] & (0x7f >> ((bits.end - 1) % 8));
    all - (before.count_ones() + after.count_ones()) as usize
}

fn bitpos(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, bit], range) = at_least(args)?;
    let bit = match integer(bit)? {
        0 => false,
        1 => true,
        _ => return Err(Value::err("The bit argument must be 1 or 0.")),
    };
    let name = key(context, name)?;
    let range = range.to_vec();
    // A missing key is treated as an infinite string of zeros.
    let absent = Value::Int(if bit { -1 } else { 0 });
    Ok(read_value(name, absent, move |value| position_in(&value, bit, &range).unwrap_or_else(|error| error)))
}

fn position_in(value: &[u8], bit: bool, range: &[Bytes]) -> Result<Value, Value> {
    let (start, end, unit) = match range {
        [] => (0, None, Unit::Byte),
        [start] => (integer(start)?, None, Unit::Byte),
        [start, end] => (integer(start)?, Some(integer(end)?), Unit::Byte),
        [start, end, unit] => {
            // Redis reports an invalid unit before an invalid end.
            let start = integer(start)?;
            let unit = Unit::parse(unit)?;
            (start, Some(integer(end)?), unit)
        }
        _ => return Err(syntax_error()),
    };
    let ends = IndexRange { start, end: end.unwrap_or(-1) };
    let Some(range) = ends.clamped(unit.units_in(value.len())) else {
        return Ok(Value::Int(-1));
    };
    Ok(match find_bit(value, unit.bits(range), bit) {
        Some(at) => Value::count(at),
        // If the range has no end, the value counts as padded with zero bits.
        None if !bit && end.is_none() => Value::count(value.len() * 8),
        None => Value::Int(-1),
    })
}

fn find_bit(value: &[u8], bits: Range<usize>, bit: bool) -> Option<usize> {
    let mut at = bits.start;
    while at < bits.end {
        let byte = if bit { value[at / 8] } else { !value[at / 8] };
        let left = byte & (0xff >> (at % 8));
        if left != 0 {
            let found = at / 8 * 8 + left.leading_zeros() as usize;
            return (found < bits.end).then_some(found);
        }
        at = at / 8 * 8 + 8;
    }
    None
}

fn bitop(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([operation, target], sources) = at_least(args)?;
    let operator = match operation {
        arg if is_keyword(arg, "and") => BitOperator::And,
        arg if is_keyword(arg, "or") => BitOperator::Or,
        arg if is_keyword(arg, "xor") => BitOperator::Xor,
        arg if is_keyword(arg, "not") && sources.len() > 1 => {
            return Err(Value::err("BITOP NOT must be called with a single source key."));
        }
        arg if is_keyword(arg, "not") => BitOperator::Not,
        _ => return Err(syntax_error()),
    };
    let to = key(context, target)?;
    let from = sources.iter().map(|source| key(context, source)).collect::<Result<_, _>>()?;
    let len_max = context.value_bytes_max as u64;
    Ok(write_one(Command::BitOp(BitOp { operator, to, from, len_max }), |reply| match reply {
        Reply::Written(written) => Value::count(written.len),
        // An empty result deletes the target.
        Reply::Deleted { .. } => Value::Int(0),
        reply => fallback_reply(reply),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bit_ranges_match_naive_implementation() {
        let value = [0x00, 0xf0, 0xff, 0x01];
        let set = |at: usize| value[at / 8] & (0x80 >> (at % 8)) != 0;
        for start in 0..32 {
            for end in start + 1..=32 {
                let bits = start..end;
                assert_eq!(
                    count_ones(&value, bits.clone()),
                    bits.clone().filter(|at| set(*at)).count(),
                    "{bits:?}"
                );
                for bit in [false, true] {
                    let found = bits.clone().find(|at| set(*at) == bit);
                    assert_eq!(find_bit(&value, bits.clone(), bit), found, "{bits:?} {bit}");
                }
            }
        }
    }
}
