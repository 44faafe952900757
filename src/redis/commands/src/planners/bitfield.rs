//! `BITFIELD` and `BITFIELD_RO`: integers of 1 to 64 bits inside a string. Bit 0 is the most significant bit
//! of the first byte.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_state::command::{BitField, Command, EditBitFields, FieldOp, Overflow};
use quorate_state::map::BitRead;

use super::args::{
    PlanResult, above_value_max, at_least, integer, is_keyword, key, one_of, syntax_error, write_one,
};
use super::bitmap::{READ_BYTES_MAX, read_bits};
use super::collections::write_reply;
use super::spec::{DataCommand, GROW, KeyPositions, READ_FAST, Spec};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("bitmap", "bitfield", -2, GROW, KeyPositions::ONE)
        .docs("3.2.0", "O(1) for each integer", "Read and modify integer bit fields in a string.")
        .differs("Creating or extending the string counts as a change for WATCH, even if OVERFLOW FAIL skips every write.")
        .planned_by(|context, args| bitfield(context, args, true)),
    Spec::new("bitmap", "bitfield_ro", -2, READ_FAST, KeyPositions::ONE)
        .docs("6.0.0", "O(1) for each integer", "Read integer bit fields in a string.")
        .planned_by(|context, args| bitfield(context, args, false)),
];

/// Parses a type such as `i16` and an offset in bits. The offset `#N` means N times the field's width. The
/// field must begin within the first `bytes_max` bytes.
fn parse_field(kind: &[u8], offset: &[u8], bytes_max: usize) -> Result<BitField, Value> {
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
    let bits_max = i64::from(BitField::bits_max(is_signed));
    let bits = parse_integer(bits).filter(|bits| (1..=bits_max).contains(bits)).ok_or_else(wrong_kind)?;
    let (offset, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |number| (number, bits));
    let offset = parse_integer(offset).and_then(|offset| offset.checked_mul(unit)?.try_into().ok());
    let offset = offset
        .filter(|offset: &u32| *offset as usize / 8 < bytes_max)
        .ok_or_else(|| Value::err("bit offset is not an integer or out of range"))?;
    Ok(BitField { offset, bits: bits as u8, is_signed })
}

fn parse_overflow(arg: &[u8]) -> Result<Overflow, Value> {
    let modes = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
    one_of(arg, modes).ok_or_else(|| Value::err("Invalid OVERFLOW type specified"))
}

fn parse_ops(context: &Context, mut rest: &[Bytes]) -> Result<Vec<FieldOp>, Value> {
    let mut ops = Vec::new();
    let mut overflow = Overflow::Wrap;

    while let [arg, after @ ..] = rest {
        rest = match after {
            [mode, after @ ..] if is_keyword(arg, "overflow") => {
                overflow = parse_overflow(mode)?;
                after
            }
            [kind, offset, after @ ..] if is_keyword(arg, "get") => {
                ops.push(FieldOp::Get(parse_field(kind, offset, READ_BYTES_MAX)?));
                after
            }
            [kind, offset, number, after @ ..] if is_keyword(arg, "set") || is_keyword(arg, "incrby") => {
                let field = parse_field(kind, offset, context.value_bytes_max)?;
                let number = integer(number)?;
                ops.push(if is_keyword(arg, "set") {
                    FieldOp::Set(field, number, overflow)
                } else {
                    FieldOp::Add(field, number, overflow)
                });
                after
            }
            _ => return Err(syntax_error()),
        };
    }

    Ok(ops)
}

fn bitfield(context: &Context, args: &[Bytes], may_write: bool) -> PlanResult {
    let ([name], rest) = at_least(args)?;
    let ops = parse_ops(context, rest)?;

    // The string length, in bytes, that the writes need. `GET` needs none, so 0 means that nothing is
    // written.
    let len = ops.iter().map(FieldOp::needed_len).max().unwrap_or(0);
    if len == 0 {
        let read = BitRead::Fields(ops.iter().map(FieldOp::field).collect());
        let array = |numbers: Vec<i64>| Value::Array(numbers.into_iter().map(Value::Int).collect());
        return Ok(read_bits(key(context, name)?, array(vec![0; ops.len()]), read, array));
    }
    if !may_write {
        return Err(Value::err("BITFIELD_RO only supports the GET subcommand"));
    }
    if len > context.value_bytes_max {
        return Err(above_value_max(context.value_bytes_max));
    }
    let edit = EditBitFields { key: key(context, name)?, ops, len_max: context.value_bytes_max as u64 };
    Ok(write_one(Command::EditBitFields(edit), write_reply))
}
