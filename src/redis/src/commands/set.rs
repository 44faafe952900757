//! `SET` and its older forms `SETNX`, `SETEX`, `PSETEX` and `GETSET`.
//!
//! A point in time that has passed deletes the key, because a value written with it would expire at once.

use bytes::Bytes;
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Rejection, Reply, Set};
use quorate_base::key::Key;

use crate::plan::Context;
use crate::protocol::Value;
use super::args::{Planned, at_least, exactly, is, key, otherwise, syntax, value, write_one};
use super::spec::{DataCommand, GROW, GROW_FAST, KeyPositions, Spec};
use super::time::{Form, TimeOption};
use super::txn::looking_first;

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("string", "set", -3, GROW, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Set a key, under conditions and for a time if asked.")
        .planned_by(set),
    Spec::new("string", "setnx", 3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Set a key that does not exist.")
        .planned_by(setnx),
    Spec::new("string", "setex", 4, GROW, KeyPositions::ONE)
        .docs("2.0.0", "O(1)", "Set a key for some seconds.")
        .planned_by(setex),
    Spec::new("string", "psetex", 4, GROW, KeyPositions::ONE)
        .docs("2.6.0", "O(1)", "Set a key for some milliseconds.")
        .planned_by(psetex),
    Spec::new("string", "getset", 3, GROW_FAST, KeyPositions::ONE)
        .docs("1.0.0", "O(1)", "Set a key and answer what was there before.")
        .planned_by(getset),
];

/// The options after the key and the value.
#[derive(Debug, Default)]
struct SetOptions {
    condition: Condition,
    keep_ttl: bool,
    /// Whether to answer with the previous value.
    get: bool,
    time: Option<TimeOption>,
}

impl SetOptions {
    fn read(mut rest: &[Bytes]) -> Result<Self, Value> {
        let mut options = Self::default();
        while let Some(word) = rest.first() {
            rest = match word {
                word if is(word, "nx") => options.only(Condition::Absent, rest)?,
                word if is(word, "xx") => options.only(Condition::Present, rest)?,
                word if is(word, "get") => {
                    options.get = true;
                    &rest[1..]
                }
                word if is(word, "keepttl") && options.time.is_none() => {
                    options.keep_ttl = true;
                    &rest[1..]
                }
                _ if options.keep_ttl => return Err(syntax()),
                _ => TimeOption::take_into(&mut options.time, rest)?,
            };
        }
        Ok(options)
    }

    fn only<'a>(&mut self, condition: Condition, rest: &'a [Bytes]) -> Result<&'a [Bytes], Value> {
        if self.condition != Condition::None && self.condition != condition {
            return Err(syntax());
        }
        self.condition = condition;
        Ok(&rest[1..])
    }

    /// Returns when the value expires.
    fn expiry(&self, context: &Context) -> Result<Expiry, Value> {
        match &self.time {
            None if self.keep_ttl => Ok(Expiry::Keep),
            None => Ok(Expiry::Default),
            Some(time) => time.form.lifetime_ms(context, &time.amount, "set").map(Expiry::AboutMs),
        }
    }
}

fn set(context: &Context, args: &[Bytes]) -> Planned {
    let ([name, bytes], rest) = at_least(args)?;
    let options = SetOptions::read(rest)?;
    let expiry = options.expiry(context)?;
    let name = key(context, name)?;
    let command = written(name.clone(), value(context, bytes)?, expiry, options.condition);
    if options.get {
        return Ok(looking_first(name, command, |before, reply| match reply {
            Reply::Rejected(Rejection::TooLarge) => otherwise(reply),
            _ => Value::bulk_or_null(before.map(|entry| entry.value)),
        }));
    }
    Ok(write_one(command, plainly))
}

/// Returns the answer of a `SET` without the option `GET`.
pub fn plainly(reply: Reply) -> Value {
    done(reply, Value::OK, Value::Null)
}

fn setnx(context: &Context, args: &[Bytes]) -> Planned {
    let [name, bytes] = exactly(args)?;
    let command = written(key(context, name)?, value(context, bytes)?, Expiry::Default, Condition::Absent);
    Ok(write_one(command, |reply| done(reply, Value::Int(1), Value::Int(0))))
}

fn setex(context: &Context, args: &[Bytes]) -> Planned {
    set_for(context, args, Form::Ex, "setex")
}

fn psetex(context: &Context, args: &[Bytes]) -> Planned {
    set_for(context, args, Form::Px, "psetex")
}

fn set_for(context: &Context, args: &[Bytes], form: Form, command: &str) -> Planned {
    let [name, amount, bytes] = exactly(args)?;
    let expiry = Expiry::AboutMs(form.lifetime_ms(context, amount, command)?);
    let command = written(key(context, name)?, value(context, bytes)?, expiry, Condition::None);
    Ok(write_one(command, plainly))
}

fn getset(context: &Context, args: &[Bytes]) -> Planned {
    let [name, bytes] = exactly(args)?;
    let name = key(context, name)?;
    let command = written(name.clone(), value(context, bytes)?, Expiry::Default, Condition::None);
    Ok(looking_first(name, command, |before, reply| match reply {
        Reply::Rejected(_) => otherwise(reply),
        _ => Value::bulk_or_null(before.map(|entry| entry.value)),
    }))
}

/// Returns the command for a write. If the value would expire at once, the command deletes the key.
fn written(key: Key, value: Bytes, expiry: Expiry, condition: Condition) -> Command {
    match expiry {
        Expiry::AboutMs(0) => Command::Delete(Delete { key, condition }),
        expiry => Command::Set(Set { key, value, content: Content::Octets, expiry, condition }),
    }
}

fn done(reply: Reply, written: Value, unmet: Value) -> Value {
    match reply {
        Reply::Written(_) | Reply::Deleted { .. } | Reply::Done => written,
        Reply::Rejected(Rejection::VersionMismatch { .. }) => unmet,
        reply => otherwise(reply),
    }
}
