//! `SET`, its older forms `SETNX`, `SETEX`, `PSETEX` and `GETSET`, and the conditional deletes `DELEX` and
//! `DELIFEQ`.
//!
//! An expiry time in the past deletes the key, because the value would expire immediately.

use bytes::Bytes;
use quorate_primitives::key::Key;
use quorate_state::command::{
    Command, CompareAndDelete, CompareAndSet, Condition, Content, Expiry, Rejection, Reply, Set,
    ValueCondition,
};

use super::args::{
    PlanResult, arity_error, at_least, exactly, fallback_reply, is_keyword, key, syntax_error, value,
    write_one,
};
use super::atomic_plan::read_string_then;
use super::expiry_time::{ExpiryFormat, ExpiryOption, ExpiryTime};
use super::keys::del;
use super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, Property, Spec, WRITE_FAST};
use crate::plan::Context;
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "set", -3, GROW, KeyPositions::ONE)
        .with(&[Property::AsyncAck])
        .docs("1.0.0", "O(1)", "Set the value of a key, optionally with a condition and an expiry.")
        .differs("`IFEQ` and `IFNE` are supported, but `IFDEQ` and `IFDNE` are not.")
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
    Spec::new("string", "delex", -2, WRITE_FAST, KeyPositions::ONE)
        .docs("8.4.0", "O(1)", "Delete a key, optionally only if its value equals or differs from a string.")
        .differs("`IFDEQ` and `IFDNE` are not supported. An invalid condition is an error even if the key is missing.")
        .planned_by(delex),
    Spec::new("string", "delifeq", 3, WRITE_FAST, KeyPositions::ONE)
        .docs("9.0.0", "O(1)", "Delete a key if its value equals a string.")
        .differs("A command of Valkey 9.")
        .with(&[Property::RevealsValue])
        .planned_by(delifeq),
];

/// The options of `SET`, which follow the key and the value. `MSETEX` has some of them.
#[derive(Debug, Default)]
pub(super) struct SetOptions {
    /// `NX` or `XX`.
    pub(super) condition: Condition,
    /// `IFEQ` or `IFNE`.
    pub(super) only: Option<ValueCondition>,
    keep_ttl: bool,
    pub(super) get: bool,
    time: Option<ExpiryOption>,
}

impl SetOptions {
    pub(super) fn parse(mut rest: &[Bytes]) -> Result<Self, Value> {
        let mut options = Self::default();
        while let Some(arg) = rest.first() {
            rest = match arg {
                arg if is_keyword(arg, "nx") => options.set_condition(Condition::Absent, rest)?,
                arg if is_keyword(arg, "xx") => options.set_condition(Condition::Present, rest)?,
                arg if is_keyword(arg, "ifeq") => options.set_value_condition(true, rest)?,
                arg if is_keyword(arg, "ifne") => options.set_value_condition(false, rest)?,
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
        if self.only.is_some() || self.condition != Condition::None && self.condition != condition {
            return Err(syntax_error());
        }
        self.condition = condition;
        Ok(&rest[1..])
    }

    fn set_value_condition<'a>(&mut self, must_equal: bool, rest: &'a [Bytes]) -> Result<&'a [Bytes], Value> {
        let [_, operand, rest @ ..] = rest else { return Err(syntax_error()) };
        if self.condition != Condition::None
            || self.only.as_ref().is_some_and(|only| only.must_equal != must_equal)
        {
            return Err(syntax_error());
        }
        self.only = Some(ValueCondition { operand: operand.clone(), must_equal });
        Ok(rest)
    }

    /// Returns the expiry. `command` is used in the error.
    pub(super) fn expiry(&self, context: &Context, command: &str) -> Result<Expiry, Value> {
        match &self.time {
            None if self.keep_ttl => Ok(Expiry::Keep),
            None => Ok(Expiry::Default),
            Some(time) => {
                time.format.parse_positive(context, &time.amount, command).map(ExpiryTime::of_write)
            }
        }
    }
}

fn set(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, bytes], rest) = at_least(args)?;
    let options = SetOptions::parse(rest)?;
    let expiry = options.expiry(context, "set")?;
    let name = key(context, name)?;
    let command = match options.only {
        None => write_command(name.clone(), value(context, bytes)?, expiry, options.condition),
        Some(only) => compare_command(name.clone(), value(context, bytes)?, expiry, only),
    };
    if options.get {
        return Ok(read_string_then(name, command, |before, reply| match reply {
            Reply::Rejected(Rejection::TooLarge) => fallback_reply(reply),
            _ => Value::bulk_or_null(before.map(|entry| entry.value)),
        }));
    }
    Ok(write_one(command, set_reply))
}

/// Converts the state machine's reply to a `SET` without the `GET` option.
fn set_reply(reply: Reply) -> Value {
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
    let expiry = form.parse_positive(context, amount, command)?.of_write();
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

/// Builds the state machine's command for a write.
pub(super) fn write_command(key: Key, value: Bytes, expiry: Expiry, condition: Condition) -> Command {
    Command::Set(Set { key, value, content: Content::Octets, expiry, condition })
}

/// Like [`write_command`], for a write that depends on the current value.
fn compare_command(key: Key, value: Bytes, expiry: Expiry, only: ValueCondition) -> Command {
    // The write gets a condition, because any condition disables TTL jitter, a configurable shortening of
    // TTLs that spreads expiry times. The key may be a lock, which needs its exact TTL.
    let set = Set { key, value, content: Content::Octets, expiry, condition: Condition::StringOrAbsent };
    Command::CompareAndSet(CompareAndSet { only, set: Box::new(set) })
}

fn delex(context: &Context, args: &[Bytes]) -> PlanResult {
    let (name, condition, operand) = match args {
        [_] => return del(context, args),
        [name, condition, operand] => (name, condition, operand.clone()),
        _ => return Err(arity_error("delex")),
    };
    let must_equal = is_keyword(condition, "ifeq");
    if !must_equal && !is_keyword(condition, "ifne") {
        return Err(Value::err("Invalid condition. Use IFEQ or IFNE"));
    }
    let delete = CompareAndDelete { only: ValueCondition { operand, must_equal }, key: key(context, name)? };
    Ok(write_one(Command::CompareAndDelete(delete), |reply| match reply {
        Reply::Rejected(Rejection::WrongType) => {
            Value::err("Key should be of string type if conditions are specified")
        }
        reply => deleted_reply(reply),
    }))
}

fn delifeq(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name, operand] = exactly(args)?;
    let only = ValueCondition { operand: operand.clone(), must_equal: true };
    Ok(write_one(
        Command::CompareAndDelete(CompareAndDelete { only, key: key(context, name)? }),
        deleted_reply,
    ))
}

fn deleted_reply(reply: Reply) -> Value {
    match reply {
        Reply::Deleted { deleted, .. } => Value::Int(i64::from(deleted)),
        Reply::Rejected(Rejection::ConditionNotMet) => Value::Int(0),
        reply => fallback_reply(reply),
    }
}

/// Returns `written`, or `unmet` if the condition failed. `Deleted` means that the expiry time had already
/// passed, and `Done` that the write was acknowledged before it was applied (asynchronous replication).
fn conditional_reply(reply: Reply, written: Value, unmet: Value) -> Value {
    match reply {
        Reply::Written(_) | Reply::Deleted { .. } | Reply::Done => written,
        Reply::Rejected(Rejection::VersionMismatch { .. } | Rejection::ConditionNotMet) => unmet,
        reply => fallback_reply(reply),
    }
}
