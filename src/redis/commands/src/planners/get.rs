//! Commands that read strings: `GET`, `MGET`, `STRLEN`, `GETRANGE` and `SUBSTR`, and `GETEX` and `GETDEL`,
//! which also change the expiry or delete the key.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_state::command::{Command, Condition, Delete, ExpireCondition, Persist};
use quorate_state::map::{IndexRange, ValuePart};

use super::args::{
    PlanResult, at_least, exactly, integer, is_collection, is_keyword, key, read_keys, read_one, read_value,
    syntax_error,
};
use super::atomic_plan::read_string_then;
use super::expiry_time::ExpiryOption;
use super::spec::{DataCommand, KeyPositions, Property, READ, READ_FAST, Spec, WRITE_FAST};
use crate::plan::{Context, Plan, ReadReplyBuilder, ReadResult};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "get", 2, READ_FAST, KeyPositions::ONE)
        .with(&[Property::ReadThrough])
        .docs("1.0.0", "O(1)", "Get the value of a key.")
        .planned_by(get),
    Spec::new("string", "mget", -2, READ_FAST, KeyPositions::ALL)
        .with(&[Property::ReadThrough])
        .docs("1.0.0", "O(N) for N keys", "Get the values of several keys.")
        .planned_by(mget),
    Spec::new("string", "strlen", 2, READ_FAST, KeyPositions::ONE)
        .docs("2.2.0", "O(1)", "Get the length of a string, in bytes.")
        .planned_by(strlen),
    Spec::new("string", "getrange", 4, READ, KeyPositions::ONE)
        .docs("2.4.0", "O(N) for N returned bytes", "Get a substring.")
        .planned_by(getrange),
    Spec::new("string", "substr", 4, READ, KeyPositions::ONE)
        .docs("1.0.0", "O(N) for N returned bytes", "Get a substring; the old name of GETRANGE.")
        .planned_by(getrange),
    Spec::new("string", "getdel", 2, WRITE_FAST, KeyPositions::ONE)
        .docs("6.2.0", "O(1)", "Get the value of a key and delete the key.")
        .planned_by(getdel),
    Spec::new("string", "getex", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("6.2.0", "O(1)", "Get the value of a key and optionally change its expiry.")
        .differs("PERSIST on a key that never expires counts as a change for WATCH.")
        .planned_by(getex),
];

fn get(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    Ok(read_one(key(context, name)?, |entry| Value::bulk_or_null(entry.map(|entry| entry.value))))
}

fn mget(context: &Context, args: &[Bytes]) -> PlanResult {
    let builder = ReadReplyBuilder::new(|_, found| {
        // `MGET` returns nil for a key that is a collection.
        let string_entry = |found: &mut ReadResult| found.entry.take().filter(|entry| !is_collection(entry));
        let values = found.iter_mut().map(|found| string_entry(found).map(|entry| entry.value));
        Value::Array(values.map(Value::bulk_or_null).collect())
    });
    Ok(read_keys(context, args, ValuePart::Full, builder))
}

fn strlen(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    let plan =
        read_one(key(context, name)?, |entry| Value::count(entry.map_or(0, |entry| entry.len as usize)));

    // As in Redis, this is a use of the key, which a read of the metadata alone is not.
    Ok(plan.with_part(ValuePart::UpTo(0)))
}

/// Plans `GETRANGE`, and `SUBSTR`, which was its name until Redis 2.0.
fn getrange(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, start, end] = exactly(args)?;
    let ends = IndexRange { start: integer(start)?, end: integer(end)? };
    Ok(read_value(key(context, name)?, Value::text(""), Value::Bulk).with_part(ValuePart::Range(ends)))
}

fn getdel(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    let key = key(context, name)?;
    Ok(get_then(key.clone(), Command::Delete(Delete { key, condition: Condition::None })))
}

fn getex(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], mut rest) = at_least(args)?;
    let key = key(context, name)?;
    let mut persist = false;
    let mut time = None;
    while let Some(arg) = rest.first() {
        rest = match arg {
            arg if is_keyword(arg, "persist") && time.is_none() => {
                persist = true;
                &rest[1..]
            }
            _ if persist => return Err(syntax_error()),
            _ => ExpiryOption::parse_into(&mut time, rest)?,
        };
    }
    Ok(match time {
        Some(time) => expiring(context, key, &time),
        None if persist => {
            get_then(key.clone(), Command::Persist(Persist { key, condition: Condition::None }))
        }
        None => read_value(key, Value::Null, Value::Bulk),
    })
}

fn expiring(context: &Context, key: Key, time: &ExpiryOption) -> Plan {
    match time.format.parse_positive(context, &time.amount, "getex") {
        Ok(time) => get_then(key.clone(), time.command(key, ExpireCondition::Always)),
        // Redis looks up the key before it validates the time.
        Err(error) => read_value(key, Value::Null, |_| error),
    }
}

/// Plans `command` and replies with the key's previous value, ignoring the command's own reply for a missing
/// key.
fn get_then(key: Key, command: Command) -> Plan {
    read_string_then(key, command, |before, _| Value::bulk_or_null(before.map(|entry| entry.value)))
}
