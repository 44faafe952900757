//! `INCR`, `INCRBY`, `DECR`, `DECRBY` and `INCRBYFLOAT`.

use bytes::Bytes;
use quorate_primitives::integer::parse_integer;
use quorate_state::command::{Command, Condition, Incr, IncrFloat, Rejection, Reply};

use super::args::{PlanResult, exactly, fallback_reply, integer, key, unexpected_reply, write_one};
use super::spec::{DataCommand, GROW_FAST, KeyPositions, Spec};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "incr", 2, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Increment an integer by 1.")
        .planned_by(incr),
    Spec::new("string", "incrby", 3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Increment an integer by a given amount.")
        .planned_by(incrby),
    Spec::new("string", "decr", 2, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Decrement an integer by 1.")
        .planned_by(decr),
    Spec::new("string", "decrby", 3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Decrement an integer by a given amount.")
        .planned_by(decrby),
    Spec::new("string", "incrbyfloat", 3, GROW_FAST, KeyPositions::ONE)
        .docs("2.6.0", "O(N) for N digits", "Increment a decimal number.")
        .differs(
            "Uses exact decimal arithmetic, rounded once to 17 places. Numbers are limited to 5 KiB \
             regardless of `value-max`. Hexadecimal is not accepted.",
        )
        .planned_by(incrbyfloat),
];

fn incr(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    add(context, name, 1)
}

fn decr(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    add(context, name, -1)
}

fn incrby(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, by] = exactly(args)?;
    add(context, name, integer(by)?)
}

fn decrby(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, by] = exactly(args)?;
    let by = integer(by)?.checked_neg().ok_or_else(|| Value::err("decrement would overflow"))?;
    add(context, name, by)
}

fn add(context: &Context, name: &[u8], by: i64) -> PlanResult {
    let key = key(context, name)?;
    let condition = Condition::None;

    // `init` is the number that a missing key counts as.
    let command = Command::Incr(Incr { key, by, init: Some(0), ttl_ms: None, condition });
    Ok(write_one(command, |reply| match reply {
        Reply::Written(written) => {
            let sum = written.value.as_deref().and_then(parse_integer);
            sum.map_or_else(unexpected_reply, Value::Int)
        }
        reply => fallback_reply(reply),
    }))
}

fn incrbyfloat(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, by] = exactly(args)?;
    let command = Command::IncrFloat(IncrFloat { key: key(context, name)?, by: by.clone() });
    Ok(write_one(command, |reply| match reply {
        Reply::Written(written) => written.value.map_or_else(unexpected_reply, Value::Bulk),
        Reply::Rejected(Rejection::Overflow) => Value::err("increment would produce NaN or Infinity"),
        reply => fallback_reply(reply),
    }))
}
