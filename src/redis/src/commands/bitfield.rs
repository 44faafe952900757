//! `BITFIELD` and `BITFIELD_RO`: integers of 1 to 64 bits within a value. The first bit is the highest one of the first byte.

use bytes::Bytes;

use crate::plan::{Context, StepsPlan};
use crate::protocol::Value;
use super::args::{Planned, at_least, integer, is, key, parse_integer, read_value, syntax, too_long};
use super::bits::READ_BYTES_MAX;
use super::edit::write_over;
use super::spec::{DataCommand, GROW, KeyPositions, READ_FAST, Spec};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("bitmap", "bitfield", -2, GROW, KeyPositions::ONE)
        .docs("3.2.0", "O(1) for each integer", "Read and change integers within a value.")
        .planned_by(|context, args| bitfield(context, args, true)),
    Spec::new("bitmap", "bitfield_ro", -2, READ_FAST, KeyPositions::ONE)
        .docs("6.0.0", "O(1) for each integer", "Read integers within a value.")
        .planned_by(|context, args| bitfield(context, args, false)),
];

/// A place for an integer.
#[derive(Debug, Clone, Copy, PartialEq)]
struct BitField {
    offset: usize,
    bits: usize,
    is_signed: bool,
}

impl BitField {
    fn read(kind: &[u8], offset: &[u8], bytes_max: usize) -> Result<Self, Value> {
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

    /// Returns the integer in a value, which counts as zeros behind its end.
    fn get(self, value: &[u8]) -> i128 {
        let bit = |at: usize| value.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0);
        let bits = (self.offset..self.offset + self.bits).fold(0, |sum, at| sum << 1 | i128::from(bit(at)));
        self.wrapped(bits)
    }

    /// Writes an integer into a value, which is long enough.
    fn put(self, value: &mut [u8], number: i128) {
        for place in 0..self.bits {
            let (at, mask) = ((self.offset + place) / 8, 0x80 >> ((self.offset + place) % 8));
            let is_set = number >> (self.bits - 1 - place) & 1 == 1;
            value[at] = if is_set { value[at] | mask } else { value[at] & !mask };
        }
    }

    /// Returns the lowest and the highest integer.
    fn bounds(self) -> (i128, i128) {
        let count = 1_i128 << self.bits;
        if self.is_signed { (-count / 2, count / 2 - 1) } else { (0, count - 1) }
    }

    /// Returns what is left of a number if it loses its highest bits.
    fn wrapped(self, number: i128) -> i128 {
        let (lowest, _) = self.bounds();
        (number - lowest).rem_euclid(1 << self.bits) + lowest
    }
}

/// What becomes of a number that does not fit.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    fn read(word: &[u8]) -> Result<Self, Value> {
        match word {
            word if is(word, "wrap") => Ok(Self::Wrap),
            word if is(word, "sat") => Ok(Self::Saturate),
            word if is(word, "fail") => Ok(Self::Fail),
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

/// One thing to do with a field.
#[derive(Debug, Clone, Copy, PartialEq)]
enum FieldStep {
    Get(BitField),
    Set(BitField, i64, Overflow),
    Add(BitField, i64, Overflow),
}

impl FieldStep {
    fn read_all(context: &Context, mut rest: &[Bytes]) -> Result<Vec<Self>, Value> {
        let (mut steps, mut overflow) = (Vec::new(), Overflow::Wrap);
        while let [word, after @ ..] = rest {
            rest = match after {
                [how, after @ ..] if is(word, "overflow") => {
                    overflow = Overflow::read(how)?;
                    after
                }
                [kind, offset, after @ ..] if is(word, "get") => {
                    steps.push(Self::Get(BitField::read(kind, offset, READ_BYTES_MAX)?));
                    after
                }
                [kind, offset, number, after @ ..] if is(word, "set") || is(word, "incrby") => {
                    let (field, number) =
                        (BitField::read(kind, offset, context.value_bytes_max)?, integer(number)?);
                    steps.push(match is(word, "set") {
                        true => Self::Set(field, number, overflow),
                        false => Self::Add(field, number, overflow),
                    });
                    after
                }
                _ => return Err(syntax()),
            };
        }
        Ok(steps)
    }

    fn field(&self) -> BitField {
        match self {
            Self::Get(field) | Self::Set(field, ..) | Self::Add(field, ..) => *field,
        }
    }

    /// Returns the length that the value needs, in bytes.
    fn len(&self) -> usize {
        let BitField { offset, bits, .. } = self.field();
        if let Self::Get(_) = self { 0 } else { (offset + bits).div_ceil(8) }
    }

    fn run(self, value: &mut [u8]) -> Value {
        let (field, given, overflow) = match self {
            Self::Get(field) => return Value::Int(field.get(value) as i64),
            // An unsigned field takes a negative number for a very large one, as Redis does.
            Self::Set(field, number, overflow) if !field.is_signed => {
                (field, i128::from(number.cast_unsigned()), overflow)
            }
            Self::Set(field, number, overflow) => (field, i128::from(number), overflow),
            Self::Add(field, by, overflow) => (field, field.get(value) + i128::from(by), overflow),
        };
        let before = field.get(value);
        let Some(after) = overflow.fit(field, given) else { return Value::Null };
        field.put(value, after);
        Value::Int(if let Self::Set(..) = self { before } else { after } as i64)
    }
}

fn bitfield(context: &Context, args: &[Bytes], may_write: bool) -> Planned {
    let ([name], rest) = at_least(args)?;
    let steps = FieldStep::read_all(context, rest)?;
    let len = steps.iter().map(FieldStep::len).max().unwrap_or(0);
    if len == 0 {
        let look = move |value: &[u8]| {
            Value::Array(steps.iter().map(|step| Value::Int(step.field().get(value) as i64)).collect())
        };
        return Ok(read_value(key(context, name)?, look(&[]), move |value| look(&value)));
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
        let answers = steps.into_iter().map(|step| step.run(&mut after)).collect();
        write_over(call, &name, &before, after)?;
        Ok(Value::Array(answers))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(kind: &str, offset: &str) -> BitField {
        BitField::read(kind.as_bytes(), offset.as_bytes(), READ_BYTES_MAX).unwrap()
    }

    #[test]
    fn numbers_come_back_from_wherever_they_are_put() {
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
                        assert_eq!(value, [filled; 20], "other bits stay");
                    }
                }
            }
        }
        assert_eq!(field("u8", "#2").offset, 16);
    }

    #[test]
    fn numbers_that_do_not_fit_wrap_or_stop_or_change_nothing() {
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
