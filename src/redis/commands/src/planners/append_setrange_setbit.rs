//! `APPEND`, `SETRANGE` and `SETBIT`: partial updates of a string.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Condition, Expiry, Reply, SetBit, SetRange};

use super::args::{PlanResult, exactly, fallback_reply, integer, key, write_one};
use super::atomic_plan::read_string_then;
use super::bitmap::bit_offset;
use super::set::write_command;
use super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, Spec};
use crate::plan::{Context, Plan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "append", 3, GROW_FAST, KeyPositions::ONE)
        .docs("2.0.0", "O(1), amortised", "Append bytes to the value of a key.")
        .planned_by(append),
    Spec::new("string", "setrange", 4, GROW, KeyPositions::ONE)
        .docs("2.2.0", "O(1), amortised", "Overwrite part of a string, starting at an offset.")
        .planned_by(setrange),
    Spec::new("bitmap", "setbit", 4, GROW, KeyPositions::ONE)
        .docs("2.2.0", "O(1), amortised", "Set or clear the bit at an offset.")
        .planned_by(setbit),
];

fn append(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, suffix] = exactly(args)?;
    let key = key(context, name)?;
    let len_max = context.value_bytes_max as u64;
    if suffix.is_empty() {
        return Ok(append_nothing(key));
    }
    let offset = SetRange::AT_END;
    let value = suffix.clone();
    Ok(length_after(Command::SetRange(SetRange { key, offset, value, len_max })))
}

/// Plans an `APPEND` of the empty string, which creates the key if it is missing. A `SetRange` without
/// bytes would change nothing.
fn append_nothing(key: Key) -> Plan {
    let create = write_command(key.clone(), Bytes::new(), Expiry::Default, Condition::Absent);
    read_string_then(key, create, |before, _| Value::count(before.map_or(0, |entry| entry.value.len())))
}

fn setrange(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, offset, value] = exactly(args)?;
    let offset = u64::try_from(integer(offset)?).map_err(|_| Value::err("offset is out of range"))?;
    let key = key(context, name)?;
    let len_max = context.value_bytes_max as u64;
    Ok(length_after(Command::SetRange(SetRange { key, offset, value: value.clone(), len_max })))
}

/// Plans a `SetRange` whose reply is the length of the string after it. The store reports that as `Length`
/// if the command has no bytes to write.
fn length_after(command: Command) -> Plan {
    write_one(command, |reply| match reply {
        Reply::Written(written) => Value::count(written.len),
        Reply::Length(len) => Value::count(len),
        reply => fallback_reply(reply),
    })
}

fn setbit(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, offset, bit] = exactly(args)?;
    let offset = bit_offset(offset, context.value_bytes_max)?;
    let bit = match parse_integer(bit) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(Value::err("bit is not an integer or out of range")),
    };
    let key = key(context, name)?;
    let len_max = context.value_bytes_max as u64;
    Ok(write_one(Command::SetBit(SetBit { key, offset, bit, len_max }), |reply| match reply {
        Reply::Bit(before) => Value::flag(before),
        reply => fallback_reply(reply),
    }))
}
