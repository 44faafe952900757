//! `SET` and its older forms `SETNX`, `SETEX`, `PSETEX` and `GETSET`.
//!
//! An expiry time in the past deletes the key, because the value would expire immediately.

use bytes::Bytes;
use quorate_base::key::Key;
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Rejection, Reply, Set};

use super::args::{
    PlanResult, at_least, exactly, fallback_reply, is_keyword, key, syntax_error, value, write_one,
};
use super::atomic_plan::read_string_then;
use super::expiry_time::{ExpiryFormat, ExpiryOption};
use super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, Property, Spec};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "set", -3, GROW, KeyPositions::ONE)
        .with(&[Property::AsyncAck])
        .docs("1.0.0", "O(1)", "Set the value of a key, optionally with a condition and an expiry.")
        .planned_by(set),
    Spec::new("string", "setnx", 3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Set a key if it does not exist.")
        .planned_by(setnx),
    Spec::new("string", "setex", 4, GROW, KeyPositions::ONE)
        .with(&[Property::AsyncAck])
        .docs("2.0.0", "O(1)", "Set a key with a time to live in seconds.")
        .planned_by(|context, args| set_with_ttl(context, args, ExpiryFormat::Ex, "setex")),
    Spec::new("string", "psetex", 4, GROW, KeyPositions::ONE)
        .with(&[Property::AsyncAck])
        .docs("2.6.0", "O(1)", "Set a key with a time to live in milliseconds.")
        .planned_by(|context, args| set_with_ttl(context, args, ExpiryFormat::Px, "psetex")),
    Spec::new("string", "getset", 3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Set a key and return its previous value.")
        .planned_by(getset),
];

/// The options of `SET`, which follow the key and the value.
#[derive(Debug, Default)]
struct SetOptions {
    condition: Condition,
    keep_ttl: bool,
    get: bool,
    time: Option<ExpiryOption>,
}

impl SetOptions {
    fn parse(mut rest: &[Bytes]) -> Result<Self, Value> {
        let mut options = Self::default();
        while let Some(arg) = rest.first() {
            rest = match arg {
                arg if is_keyword(arg, "nx") => options.set_condition(Condition::Absent, rest)?,
                arg if is_keyword(arg, "xx") => options.set_condition(Condition::Present, rest)?,
                arg if is_keyword(arg, "get") => {
                    options.get = true;
                    &rest[1..]
                }
                arg if is_keyword(arg, "keepttl") && options.time.is_none() => {
                    options.keep_ttl = true;
                    &rest[1..]
                }
                _ if options.keep_ttl => return Err(syntax_error()),
                _ => ExpiryOption::parse_into(&mut options.time, rest)?,
            };
        }
        Ok(options)
    }

    fn set_condition<'a>(&mut self, condition: Condition, rest: &'a [Bytes]) -> Result<&'a [Bytes], Value> {
        if self.condition != Condition::None && self.condition != condition {
            return Err(syntax_error());
        }
        self.condition = condition;
        Ok(&rest[1..])
    }

    fn expiry(&self, context: &Context) -> Result<Expiry, Value> {
        match &self.time {
            None if self.keep_ttl => Ok(Expiry::Keep),
            None => Ok(Expiry::Default),
            Some(time) => time.format.positive_ttl_ms(context, &time.amount, "set").map(Expiry::JitteredMs),
        }
    }
}

fn set(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, bytes], rest) = at_least(args)?;
    let options = SetOptions::parse(rest)?;
    let expiry = options.expiry(context)?;
    let name = key(context, name)?;
    let command = write_command(name.clone(), value(context, bytes)?, expiry, options.condition);
    if options.get {
        return Ok(read_string_then(name, command, |before, reply| match reply {
            Reply::Rejected(Rejection::TooLarge) => fallback_reply(reply),
            _ => Value::bulk_or_null(before.map(|entry| entry.value)),
        }));
    }
    Ok(write_one(command, set_reply))
}

/// Converts the store's reply to a `SET` without the `GET` option.
pub fn set_reply(reply: Reply) -> Value {
    conditional_reply(reply, Value::OK, Value::Null)
}

fn setnx(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, bytes] = exactly(args)?;
    let command =
        write_command(key(context, name)?, value(context, bytes)?, Expiry::Default, Condition::Absent);
    Ok(write_one(command, |reply| conditional_reply(reply, Value::Int(1), Value::Int(0))))
}

fn set_with_ttl(context: &Context, args: &[Bytes], form: ExpiryFormat, command: &str) -> PlanResult {
    let [name, amount, bytes] = exactly(args)?;
    let expiry = Expiry::JitteredMs(form.positive_ttl_ms(context, amount, command)?);
    let command = write_command(key(context, name)?, value(context, bytes)?, expiry, Condition::None);
    Ok(write_one(command, set_reply))
}

fn getset(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, bytes] = exactly(args)?;
    let name = key(context, name)?;
    let command = write_command(name.clone(), value(context, bytes)?, Expiry::Default, Condition::None);
    Ok(read_string_then(name, command, |before, reply| match reply {
        Reply::Rejected(_) => fallback_reply(reply),
        _ => Value::bulk_or_null(before.map(|entry| entry.value)),
    }))
}

/// Builds the store command for a write: a delete if the value would expire immediately.
pub(super) fn write_command(key: Key, value: Bytes, expiry: Expiry, condition: Condition) -> Command {
    match expiry {
        Expiry::JitteredMs(0) => Command::Delete(Delete { key, condition }),
        expiry => Command::Set(Set { key, value, content: Content::Octets, expiry, condition }),
    }
}

fn conditional_reply(reply: Reply, written: Value, unmet: Value) -> Value {
    match reply {
        Reply::Written(_) | Reply::Deleted { .. } | Reply::Done => written,
        Reply::Rejected(Rejection::VersionMismatch { .. }) => unmet,
        reply => fallback_reply(reply),
    }
}
