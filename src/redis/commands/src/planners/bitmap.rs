//! `GETBIT`, `BITCOUNT`, `BITPOS` and `BITOP`: bitmap commands. Bit 0 is the most significant bit of the
//! first byte.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::Key;
use quorate_state::command::{BitOp, BitOperator, Command, Reply};
use quorate_state::map::{BitRange, BitRead, IndexRange, RangeUnit, ValuePart};

use super::args::{
    PlanResult, at_least, exactly, fallback_reply, integer, is_keyword, key, one_of, read_one, read_value,
    syntax_error, unexpected_reply, write_one,
};
use super::spec::{DataCommand, GROW, KeyPositions, Property, READ, READ_FAST, Spec};
use crate::plan::{Context, Plan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("bitmap", "getbit", 3, READ_FAST, KeyPositions::ONE)
        .with(&[Property::RangeRead])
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
    let is_set = move |byte: &u8| byte & (0x80 >> (offset % 8)) != 0;
    let plan = read_value(key(context, name)?, Value::Int(0), move |byte| {
        Value::flag(byte.first().is_some_and(is_set))
    });

    let at = (offset / 8).cast_signed();
    Ok(plan.with_part(ValuePart::Range(IndexRange { start: at, end: at })))
}

/// Plans a computation on the bits of a string, whose group then returns only the numbers.
pub(super) fn read_bits(key: Key, absent: Value, read: BitRead, to_reply: fn(Vec<i64>) -> Value) -> Plan {
    let part = ValuePart::Bits(Box::new(read.clone()));
    read_one(key, move |entry| entry.map_or(absent, |entry| to_reply(read.numbers(&entry)))).with_part(part)
}

/// Plans `BITCOUNT` or `BITPOS`. Redis reports an invalid range only if the key is a string.
fn read_number(key: Key, absent: i64, read: Result<BitRead, Value>) -> Plan {
    let only = |numbers: Vec<i64>| numbers.first().copied().map_or_else(unexpected_reply, Value::Int);
    match read {
        Ok(read) => read_bits(key, Value::Int(absent), read, only),
        Err(error) => read_value(key, Value::Int(absent), |_| error).with_part(ValuePart::UpTo(0)),
    }
}

fn parse_unit(arg: &[u8]) -> Result<RangeUnit, Value> {
    one_of(arg, [("bit", RangeUnit::Bit), ("byte", RangeUnit::Byte)]).ok_or_else(syntax_error)
}

fn bitcount(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], range) = at_least(args)?;
    Ok(read_number(key(context, name)?, 0, parse_count(range)))
}

fn parse_count(range: &[Bytes]) -> Result<BitRead, Value> {
    let (start, end, unit) = match range {
        [] => (0, -1, RangeUnit::Byte),
        [start, end] => (integer(start)?, integer(end)?, RangeUnit::Byte),
        [start, end, unit] => (integer(start)?, integer(end)?, parse_unit(unit)?),
        _ => return Err(syntax_error()),
    };
    Ok(BitRead::Count(BitRange { start, end, unit }))
}

fn bitpos(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, bit], range) = at_least(args)?;
    let bit = match integer(bit)? {
        0 => false,
        1 => true,
        _ => return Err(Value::err("The bit argument must be 1 or 0.")),
    };

    // A missing key is treated as an infinite string of zeros.
    let absent = if bit { -1 } else { 0 };
    Ok(read_number(key(context, name)?, absent, parse_position(bit, range)))
}

fn parse_position(bit: bool, range: &[Bytes]) -> Result<BitRead, Value> {
    let (start, end, unit) = match range {
        [] => (0, None, RangeUnit::Byte),
        [start] => (integer(start)?, None, RangeUnit::Byte),
        [start, end] => (integer(start)?, Some(integer(end)?), RangeUnit::Byte),
        [start, end, unit] => {
            // Redis reports an invalid unit before an invalid end.
            let start = integer(start)?;
            let unit = parse_unit(unit)?;
            (start, Some(integer(end)?), unit)
        }
        _ => return Err(syntax_error()),
    };
    let range = BitRange { start, end: end.unwrap_or(-1), unit };
    Ok(BitRead::Position { bit, range, is_padded: end.is_none() })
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
