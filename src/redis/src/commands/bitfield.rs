//! `BITFIELD` and `BITFIELD_RO`: integers of 1 to 64 bits inside a string. Bit 0 is the most significant bit
//! of the first byte.

use bytes::Bytes;

use super::append_setrange_setbit::write_diff;
use super::args::{
    PlanResult, at_least, integer, is_keyword, key, parse_integer, read_value, syntax_error, too_long,
};
use super::bitmap::READ_BYTES_MAX;
use super::spec::{DataCommand, GROW, KeyPositions, READ_FAST, Spec};
use crate::plan::{Context, StepsPlan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("bitmap", "bitfield", -2, GROW, KeyPositions::ONE)
        .docs("3.2.0", "O(1) for each integer", "Read and modify integer bit fields in a string.")
        .planned_by(|context, args| bitfield(context, args, true)),
    Spec::new("bitmap", "bitfield_ro", -2, READ_FAST, KeyPositions::ONE)
        .docs("6.0.0", "O(1) for each integer", "Read integer bit fields in a string.")
        .planned_by(|context, args| bitfield(context, args, false)),
];

/// The position and type of an integer inside a string.
#[derive(Debug, Clone, Copy, PartialEq)]
struct BitField {
    offset: usize,
    bits: usize,
    is_signed: bool,
}

impl BitField {
    fn parse(kind: &[u8], offset: &[u8], bytes_max: usize) -> Result<Self, Value> {
        let wrong_kind = || {
            Value::err(
                "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            )
        };
        let (is_signed, bits) = match kind {
            [b'i', bits @ ..] => (true, bits),
            [b'u', bits @ ..] => (false, bits),
            _ => return Err(wrong_kind()),
        };
        let bits_max = if is_signed { 64 } else { 63 };
        let bits = parse_integer(bits).filter(|bits| (1..=bits_max).contains(bits)).ok_or_else(wrong_kind)?;
        let (offset, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |number| (number, bits));
        let offset = parse_integer(offset).and_then(|offset| offset.checked_mul(unit)?.try_into().ok());
        let offset = offset
            .filter(|offset: &usize| offset / 8 < bytes_max)
            .ok_or_else(|| Value::err("bit offset is not an integer or out of range"))?;
        Ok(Self { offset, bits: bits as usize, is_signed })
    }

    /// Reads the field. Bits past the end of `value` are zero.
    fn get(self, value: &[u8]) -> i128 {
        let bit = |at: usize| value.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0);
        let bits = (self.offset..self.offset + self.bits).fold(0, |sum, at| sum << 1 | i128::from(bit(at)));
        self.wrapped(bits)
    }

    /// Writes `number` into this bit field of `value`, which must be long enough.
    fn put(self, value: &mut [u8], number: i128) {
        for bit_index in 0..self.bits {
            let at = (self.offset + bit_index) / 8;
            let mask = 0x80 >> ((self.offset + bit_index) % 8);
            let is_set = number >> (self.bits - 1 - bit_index) & 1 == 1;
            value[at] = if is_set { value[at] | mask } else { value[at] & !mask };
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
#[derive(Debug, Clone, Copy, PartialEq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    fn parse(arg: &[u8]) -> Result<Self, Value> {
        match arg {
            arg if is_keyword(arg, "wrap") => Ok(Self::Wrap),
            arg if is_keyword(arg, "sat") => Ok(Self::Saturate),
            arg if is_keyword(arg, "fail") => Ok(Self::Fail),
            _ => Err(Value::err("Invalid OVERFLOW type specified")),
        }
    }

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
#[derive(Debug, Clone, Copy, PartialEq)]
enum FieldOp {
    Get(BitField),
    Set(BitField, i64, Overflow),
    Add(BitField, i64, Overflow),
}

impl FieldOp {
    fn parse_all(context: &Context, mut rest: &[Bytes]) -> Result<Vec<Self>, Value> {
        let mut steps = Vec::new();
        let mut overflow = Overflow::Wrap;
        while let [arg, after @ ..] = rest {
            rest = match after {
                [mode, after @ ..] if is_keyword(arg, "overflow") => {
                    overflow = Overflow::parse(mode)?;
                    after
                }
                [kind, offset, after @ ..] if is_keyword(arg, "get") => {
                    steps.push(Self::Get(BitField::parse(kind, offset, READ_BYTES_MAX)?));
                    after
                }
                [kind, offset, number, after @ ..] if is_keyword(arg, "set") || is_keyword(arg, "incrby") => {
                    let field = BitField::parse(kind, offset, context.value_bytes_max)?;
                    let number = integer(number)?;
                    steps.push(if is_keyword(arg, "set") {
                        Self::Set(field, number, overflow)
                    } else {
                        Self::Add(field, number, overflow)
                    });
                    after
                }
                _ => return Err(syntax_error()),
            };
        }
        Ok(steps)
    }

    fn field(&self) -> BitField {
        match self {
            Self::Get(field) | Self::Set(field, ..) | Self::Add(field, ..) => *field,
        }
    }

    /// Returns the string length that this `BITFIELD` subcommand needs, in bytes.
    fn len(&self) -> usize {
        let BitField { offset, bits, .. } = self.field();
        if let Self::Get(_) = self { 0 } else { (offset + bits).div_ceil(8) }
    }

    fn run(self, value: &mut [u8]) -> Value {
        let (field, requested, overflow) = match self {
            Self::Get(field) => return Value::Int(field.get(value) as i64),
            // As in Redis, an unsigned field interprets a negative number as a very large one.
            Self::Set(field, number, overflow) if !field.is_signed => {
                (field, i128::from(number.cast_unsigned()), overflow)
            }
            Self::Set(field, number, overflow) => (field, i128::from(number), overflow),
            Self::Add(field, by, overflow) => (field, field.get(value) + i128::from(by), overflow),
        };
        let before = field.get(value);
        let Some(after) = overflow.fit(field, requested) else { return Value::Null };
        field.put(value, after);
        Value::Int(if let Self::Set(..) = self { before } else { after } as i64)
    }
}

fn bitfield(context: &Context, args: &[Bytes], may_write: bool) -> PlanResult {
    let ([name], rest) = at_least(args)?;
    let steps = FieldOp::parse_all(context, rest)?;
    let len = steps.iter().map(FieldOp::len).max().unwrap_or(0);
    if len == 0 {
        let read_fields = move |value: &[u8]| {
            Value::Array(steps.iter().map(|step| Value::Int(step.field().get(value) as i64)).collect())
        };
        return Ok(read_value(key(context, name)?, read_fields(&[]), move |value| read_fields(&value)));
    }
    if !may_write {
        return Err(Value::err("BITFIELD_RO only supports the GET subcommand"));
    }
    if len > context.value_bytes_max {
        return Err(too_long());
    }
    let name = name.clone();
    Ok(StepsPlan::plan(move |call| {
        let before = call("get", vec![name.clone()])?.into_bytes();
        let mut after = before.to_vec();
        after.resize(before.len().max(len), 0);
        let replies = steps.into_iter().map(|step| step.run(&mut after)).collect();
        write_diff(call, &name, &before, after)?;
        Ok(Value::Array(replies))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(kind: &str, offset: &str) -> BitField {
        BitField::parse(kind.as_bytes(), offset.as_bytes(), READ_BYTES_MAX).unwrap()
    }

    #[test]
    fn fields_round_trip_at_any_offset() {
        for (kind, numbers) in
            [("i64", [i64::MIN, -1, i64::MAX]), ("u63", [0, 1, i64::MAX]), ("i5", [-16, 3, 15])]
        {
            for offset in ["0", "3", "#1", "17"] {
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
        assert_eq!(field("u8", "#2").offset, 16);
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        let (signed, unsigned) = (field("i8", "0"), field("u8", "0"));
        let fit = |overflow: Overflow| {
            [(signed, 128), (signed, -129), (unsigned, 256), (unsigned, -1)]
                .map(|(field, number)| overflow.fit(field, number))
        };
        assert_eq!(fit(Overflow::Wrap), [Some(-128), Some(127), Some(0), Some(255)]);
        assert_eq!(fit(Overflow::Saturate), [Some(127), Some(-128), Some(255), Some(0)]);
        assert_eq!(fit(Overflow::Fail), [None; 4]);
    }
}
