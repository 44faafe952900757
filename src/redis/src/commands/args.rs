//! Functions that the planners share: they parse arguments, make plans, and return the error texts of Redis.

use bytes::Bytes;
use quorate_state::command::{Command, Content, Rejection, Reply};
use quorate_base::key::Key;
use quorate_state::map::{Entry, ValuePart};

use crate::plan::{Applied, Context, Found, Plan, ReadShape, WriteShape};
use quorate_common::Few;
use crate::protocol::Value;

/// A plan, or the error that answers the command.
pub(super) type Planned = Result<Plan, Value>;

/// `ERR syntax error`.
pub(super) fn syntax() -> Value {
    Value::err("syntax error")
}

/// `ERR wrong number of arguments for '…' command`.
pub(super) fn wrong_number(command: &str) -> Value {
    Value::err(format_args!("wrong number of arguments for '{command}' command"))
}

/// `ERR string exceeds maximum allowed size (proto-max-bulk-len)`.
pub fn too_long() -> Value {
    Value::err("string exceeds maximum allowed size (proto-max-bulk-len)")
}

/// Returns the arguments if there are exactly `N`. The arity was already checked, so another number is a
/// mistake in a table.
pub(super) fn exactly<const N: usize>(args: &[Bytes]) -> Result<&[Bytes; N], Value> {
    args.try_into().map_err(|_| Value::err("wrong number of arguments"))
}

/// Returns the first `N` arguments and the rest.
pub(super) fn at_least<const N: usize>(args: &[Bytes]) -> Result<(&[Bytes; N], &[Bytes]), Value> {
    args.split_first_chunk().ok_or_else(|| Value::err("wrong number of arguments"))
}

/// Returns whether an argument is `word`, in upper or lower case.
pub fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Returns a key of the context's namespace.
pub(super) fn key(context: &Context, arg: &[u8]) -> Result<Key, Value> {
    Key::new(context.namespace, arg).map_err(Value::err)
}

/// Returns keys of the context's namespace.
pub(super) fn keys(context: &Context, args: &[Bytes]) -> Result<Few<Key>, Value> {
    args.iter().map(|arg| key(context, arg)).collect()
}

/// Returns a value, or an error if it is too long.
pub(super) fn value(context: &Context, arg: &Bytes) -> Result<Bytes, Value> {
    if arg.len() > context.value_bytes_max { Err(too_long()) } else { Ok(arg.clone()) }
}

/// Parses an integer as Redis does, or returns Redis's error.
pub(super) fn integer(arg: &[u8]) -> Result<i64, Value> {
    parse_integer(arg).ok_or_else(|| Value::err("value is not an integer or out of range"))
}

/// Parses an integer that Redis keeps in 32 bits, such as the number of a database, or returns Redis's error.
pub fn small_integer(arg: &[u8]) -> Result<i32, Value> {
    i32::try_from(integer(arg)?).map_err(|_| {
        Value::err(format_args!("value is out of range, value must between {} and {}", i32::MIN, i32::MAX))
    })
}

/// Parses an integer exactly as Redis does (`string2ll` in its `util.c`): an optional `-`, then digits
/// without a leading zero. `0` alone is zero. `-0`, `+1` and ` 1` are not integers.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = text == b"0" || matches!(digits.first(), Some(b'1'..=b'9'));
    canonical.then(|| std::str::from_utf8(text).ok()?.parse().ok()).flatten()
}

/// Plans a read of one key, which must not hold a collection. `answer` gets the entry.
pub(super) fn read_one(key: Key, answer: impl FnOnce(Option<Entry>) -> Value + Send + 'static) -> Plan {
    let plain = |_: &Context, entry: Option<Entry>, _| match entry {
        Some(entry) if is_collection(&entry) => rejected(&Rejection::WrongType),
        entry => answer(entry),
    };
    read_head(key, plain).with(ValuePart::Whole)
}

/// Returns whether an entry holds a collection.
pub(super) fn is_collection(entry: &Entry) -> bool {
    matches!(entry.content, Content::Collection(_))
}

/// Plans a read of everything about one key but its value. `answer` gets the entry and the group time.
pub(super) fn read_head(
    key: Key,
    answer: impl FnOnce(&Context, Option<Entry>, u64) -> Value + Send + 'static,
) -> Plan {
    let shape = ReadShape::new(|context, mut found| match found.pop() {
        Some(Found { entry, time_ms }) => answer(context, entry, time_ms),
        None => unanswered(),
    });
    Plan::Read { keys: Few::from([key]), part: ValuePart::Head, shape }
}

/// Plans a read of one key. `answer` gets the value. If there is none, the answer is `absent`.
pub(super) fn read_value(
    key: Key,
    absent: Value,
    answer: impl FnOnce(Bytes) -> Value + Send + 'static,
) -> Plan {
    read_one(key, |entry| entry.map_or(absent, |entry| answer(entry.value)))
}

/// Plans one command. `answer` gets its reply.
pub(super) fn write_one(command: Command, answer: impl FnOnce(Reply) -> Value + Send + 'static) -> Plan {
    let shape = WriteShape::new(|_, mut applied| match applied.pop() {
        Some(Applied { reply, .. }) => answer(reply),
        None => unanswered(),
    });
    Plan::Write { commands: Few::from([command]), shape }
}

/// Plans a read that counts how many of the keys exist.
pub(super) fn count_found(keys: Few<Key>) -> Plan {
    let shape =
        ReadShape::new(|_, found| Value::count(found.iter().filter(|found| found.entry.is_some()).count()));
    Plan::Read { keys, part: ValuePart::Head, shape }
}

/// Returns the answer to a reply that the command does not handle itself.
pub(super) fn otherwise(reply: Reply) -> Value {
    match reply {
        Reply::Rejected(rejection) => rejected(&rejection),
        _ => unanswered(),
    }
}

/// Returns Redis's error for a rejection.
pub(super) fn rejected(rejection: &Rejection) -> Value {
    match rejection {
        Rejection::Missing => Value::err("no such key"),
        Rejection::NotANumber => Value::err("value is not an integer or out of range"),
        Rejection::Overflow => Value::err("increment or decrement would overflow"),
        Rejection::TooLarge => too_long(),
        Rejection::NotAFloat => Value::err("value is not a valid float"),
        Rejection::NotOwner | Rejection::Held | Rejection::Aborted => {
            Value::Error(format!("TRYAGAIN {rejection}"))
        }
        Rejection::WrongType => Value::Error(format!("WRONGTYPE {rejection}")),
        Rejection::Unfit(with_code) => Value::Error(with_code.clone().into_owned()),
        Rejection::VersionMismatch { .. }
        | Rejection::WrongContent
        | Rejection::Unmet
        | Rejection::TooMany
        | Rejection::Reused
        | Rejection::OverBudget
        | Rejection::Refused(_) => Value::err(rejection),
    }
}

/// Returns the error for a reply of the wrong kind, which cannot come.
pub(super) fn unanswered() -> Value {
    Value::err("internal error: a command was answered by something else")
}
