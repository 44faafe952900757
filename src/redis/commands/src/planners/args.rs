//! Helpers shared by the planners, which translate Redis commands into reads and writes of the replicated
//! state machine: argument parsing, plan construction and Redis's error replies.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_primitives::Few;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::key::{Key, check_user_key};
use quorate_primitives::time::GroupTime;
use quorate_state::command::{Command, Content, Rejection, Reply};
use quorate_state::map::{Entry, ValuePart};

use crate::plan::{Applied, Context, Plan, ReadReplyBuilder, WriteReplyBuilder};
use crate::protocol::Value;

/// A plan, or the command's error reply.
pub(super) type PlanResult = Result<Plan, Value>;

/// `ERR syntax error`.
pub fn syntax_error() -> Value {
    Value::err("syntax error")
}

pub(super) fn arity_error(command: &str) -> Value {
    Value::err(format_args!("wrong number of arguments for '{command}' command"))
}

pub(super) fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Value {
    let subcommand = String::from_utf8_lossy(subcommand);
    Value::err(format_args!("unknown subcommand '{subcommand}'. Try {command} HELP."))
}

/// Redis's error for an oversized value. Clients match only the start of an error, so details may follow it.
const TOO_LONG: &str = "string exceeds maximum allowed size (proto-max-bulk-len)";

/// Redis's error for an oversized value, followed by the limit and its setting.
pub fn above_value_max(bytes_max: usize) -> Value {
    Value::err(format_args!("{TOO_LONG}: the limit is {bytes_max} bytes (--value-max)"))
}

/// Returns exactly `N` arguments. Arity was already checked, so a mismatch is a command table bug.
pub(super) fn exactly<const N: usize>(args: &[Bytes]) -> Result<&[Bytes; N], Value> {
    args.try_into().map_err(|_| Value::err("wrong number of arguments"))
}

pub(super) fn at_least<const N: usize>(args: &[Bytes]) -> Result<(&[Bytes; N], &[Bytes]), Value> {
    args.split_first_chunk().ok_or_else(|| Value::err("wrong number of arguments"))
}

/// Returns whether an argument equals `keyword`, ignoring case.
pub fn is_keyword(arg: &[u8], keyword: &str) -> bool {
    arg.eq_ignore_ascii_case(keyword.as_bytes())
}

/// Returns the meaning of the keyword that an argument equals, ignoring case.
pub(super) fn one_of<T, const N: usize>(arg: &[u8], keywords: [(&str, T); N]) -> Option<T> {
    keywords.into_iter().find(|(keyword, _)| is_keyword(arg, keyword)).map(|(_, meaning)| meaning)
}

/// Returns the stored key for an argument: its name within the selected namespace (Redis database).
pub(super) fn key(context: &Context, arg: &[u8]) -> Result<Key, Value> {
    Key::new(context.namespace, arg).map_err(Value::err)
}

pub(super) fn keys(context: &Context, args: &[Bytes]) -> Result<Few<Key>, Value> {
    args.iter().map(|arg| key(context, arg)).collect()
}

/// Returns the keys that may exist, for a read or a deletion. A key above the length limit is never stored.
pub(super) fn storable_keys(context: &Context, args: &[Bytes]) -> Few<Key> {
    args.iter().filter_map(|arg| Key::new(context.namespace, arg).ok()).collect()
}

pub(super) fn value(context: &Context, arg: &Bytes) -> Result<Bytes, Value> {
    if arg.len() > context.value_bytes_max {
        Err(above_value_max(context.value_bytes_max))
    } else {
        Ok(arg.clone())
    }
}

/// Parses an integer as Redis does, or returns Redis's error.
pub(super) fn integer(arg: &[u8]) -> Result<i64, Value> {
    parse_integer(arg).ok_or_else(|| Value::err("value is not an integer or out of range"))
}

/// Like [`integer`], with the same error for a number outside `range`.
pub(super) fn integer_in(arg: &[u8], range: RangeInclusive<u64>) -> Result<u64, Value> {
    let number = u64::try_from(integer(arg)?).ok();
    number.filter(|number| range.contains(number)).ok_or_else(|| rejected(&Rejection::NotANumber))
}

/// Parses an integer that Redis keeps in 32 bits, such as the number of a database.
///
/// # Errors
/// Redis's error reply if the argument is not an integer, or does not fit.
pub fn small_integer(arg: &[u8]) -> Result<i32, Value> {
    // The word "be" is missing in Redis's message too.
    i32::try_from(integer(arg)?).map_err(|_| {
        Value::err(format_args!("value is out of range, value must between {} and {}", i32::MIN, i32::MAX))
    })
}

/// Plans a read of one string key. A collection gives `WRONGTYPE`.
pub(super) fn read_one(key: Key, to_reply: impl FnOnce(Option<Entry>) -> Value + Send + 'static) -> Plan {
    let string_reply = |_: &Context, entry: Option<Entry>, _| match entry {
        Some(entry) if is_collection(&entry) => rejected(&Rejection::WrongType),
        entry => to_reply(entry),
    };
    read_part(key, ValuePart::Full, string_reply)
}

/// Plans a read of the keys in `args`. `builder` gets one result for each argument. A key above the length
/// limit is not read, and its result says that it does not exist.
pub(super) fn read_keys(
    context: &Context,
    args: &[Bytes],
    part: ValuePart,
    builder: ReadReplyBuilder,
) -> Plan {
    let keys = storable_keys(context, args);
    if keys.len() == args.len() {
        return Plan::read(keys, part, builder);
    }
    let storable: Vec<bool> = args.iter().map(|arg| check_user_key(arg).is_ok()).collect();
    let builder = ReadReplyBuilder::new(move |context, found| {
        let mut found = found.iter_mut();
        let result = |is_storable: bool| {
            let read = if is_storable { found.next() } else { None };
            read.map(std::mem::take).unwrap_or_default()
        };
        builder.build(context, &mut storable.into_iter().map(result).collect::<Vec<_>>())
    });
    if keys.is_empty() {
        Plan::Immediate(builder.build(context, &mut []))
    } else {
        Plan::read(keys, part, builder)
    }
}

pub(super) fn is_collection(entry: &Entry) -> bool {
    matches!(entry.content, Content::Collection(_))
}

/// Plans a read of one key's metadata, without its value. `to_reply` is as for `read_part`.
pub(super) fn read_metadata(
    key: Key,
    to_reply: impl FnOnce(&Context, Option<Entry>, GroupTime) -> Value + Send + 'static,
) -> Plan {
    read_part(key, ValuePart::Metadata, to_reply)
}

/// Plans a read of a part of one key. `to_reply` receives the entry, and the time of the read in group time.
pub(super) fn read_part(
    key: Key,
    part: ValuePart,
    to_reply: impl FnOnce(&Context, Option<Entry>, GroupTime) -> Value + Send + 'static,
) -> Plan {
    let builder = ReadReplyBuilder::new(|context, found| match found.first_mut() {
        Some(found) => to_reply(context, found.entry.take(), found.time_ms),
        None => unexpected_reply(),
    });
    Plan::Read { reads: Few::from([(key, part)]), builder }
}

/// Like `read_one`, with the reply `absent` if the key does not exist.
pub(super) fn read_value(
    key: Key,
    absent: Value,
    to_reply: impl FnOnce(Bytes) -> Value + Send + 'static,
) -> Plan {
    read_one(key, |entry| entry.map_or(absent, |entry| to_reply(entry.value)))
}

pub(super) fn write_one(command: Command, to_reply: impl FnOnce(Reply) -> Value + Send + 'static) -> Plan {
    let builder = WriteReplyBuilder::new(|_, mut applied| match applied.pop() {
        Some(Applied { reply, .. }) => to_reply(reply),
        None => unexpected_reply(),
    });
    Plan::Write { commands: Few::from([command]), builder }
}

/// Converts a reply of the state machine for which the planner has no case of its own.
pub(super) fn fallback_reply(reply: Reply) -> Value {
    match reply {
        Reply::Rejected(rejection) => rejected(&rejection),
        _ => unexpected_reply(),
    }
}

/// Returns the Redis error for a command that the state machine has rejected.
pub(super) fn rejected(rejection: &Rejection) -> Value {
    match rejection {
        Rejection::Missing => Value::err("no such key"),
        Rejection::NotANumber => Value::err("value is not an integer or out of range"),
        Rejection::Overflow => Value::err("increment or decrement would overflow"),
        Rejection::TooLarge => Value::err(format_args!("{TOO_LONG}: {rejection}")),
        Rejection::NotAFloat => Value::err("value is not a valid float"),
        Rejection::NotOwner
        | Rejection::Locked
        | Rejection::Aborted
        | Rejection::NotAdmitted
        | Rejection::NamespaceMismatch { .. } => {
            Value::Error(format!("{}: {rejection}", crate::errors::NOT_EXECUTED))
        }
        Rejection::WrongType => Value::Error(format!("WRONGTYPE {rejection}")),
        Rejection::InvalidState(with_code) => Value::Error(with_code.clone().into_owned()),
        Rejection::VersionMismatch { .. }
        | Rejection::WrongContent
        | Rejection::ConditionNotMet
        | Rejection::TooMany
        | Rejection::IdempotencyKeyReused
        | Rejection::StaleFence { .. }
        | Rejection::IdempotencyBudgetFull { .. }
        | Rejection::RequestExpired { .. }
        | Rejection::Skipped
        | Rejection::OperationFailed(_)
        | Rejection::EarlierWriteNotStored
        | Rejection::ResultNotStored
        | Rejection::ReadNotStored { .. }
        | Rejection::OverBudget
        | Rejection::TooCostly
        | Rejection::InvalidArgument(_) => Value::err(rejection),
    }
}

pub(super) fn unexpected_reply() -> Value {
    Value::err("internal error: unexpected reply type from the store")
}
