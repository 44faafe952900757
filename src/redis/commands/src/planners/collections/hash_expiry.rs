//! Hash field expiry: the `HEXPIRE` and `HTTL` families, `HPERSIST`, `HGETEX`, `HSETEX` and `HGETDEL`.
//!
//! Most collection commands leave parsing to the store (the replicated state machine). These parse their
//! options here, because the valid range of an expiry time depends on the wall clock, which the store
//! cannot read.

use bytes::Bytes;
use quorate_primitives::Few;
use quorate_primitives::integer::parse_integer;
use quorate_primitives::time::UnixTime;
use quorate_state::collection::{CollectionKind, CollectionReply};
use quorate_state::command::Content;
use quorate_state::map::ValuePart;
use quorate_state::reply_budget::ReplyBudget;

use super::super::args::{PlanResult, at_least, integer, is_keyword, key, read_metadata, unexpected_reply};
use super::super::expiry_time::{ExpiryFormat, ExpiryTime};
use super::super::spec::DataCommand;
use super::super::ttl::TimeOrigin;
use super::row::Cost::Fast;
use super::row::Output::{Stable, Varying};
use super::row::{ACCESS, DELETE, Row, UPDATE};
use super::{call, plan, to_value, wrong_type};
use crate::plan::{Context, Plan, ReadReplyBuilder};
use crate::protocol::Value;

const EACH_FIELD: &str = "O(log N) for each field";

pub(super) const COMMANDS: &[DataCommand] = &[
    Row::new("hash", "hexpire", -6, Fast, &[UPDATE], Stable)
        .docs("7.4.0", EACH_FIELD, "Set the time to live of hash fields in seconds.")
        .planned_by(|context, args| hexpire(context, args, ExpiryFormat::Ex, "hexpire")),
    Row::new("hash", "hpexpire", -6, Fast, &[UPDATE], Stable)
        .stored_as("hexpire")
        .docs("7.4.0", EACH_FIELD, "Set the time to live of hash fields in milliseconds.")
        .planned_by(|context, args| hexpire(context, args, ExpiryFormat::Px, "hpexpire")),
    Row::new("hash", "hexpireat", -6, Fast, &[UPDATE], Stable)
        .stored_as("hexpire")
        .docs("7.4.0", EACH_FIELD, "Set the expiry of hash fields as a Unix timestamp in seconds.")
        .planned_by(|context, args| hexpire(context, args, ExpiryFormat::ExAt, "hexpireat")),
    Row::new("hash", "hpexpireat", -6, Fast, &[UPDATE], Stable)
        .stored_as("hexpire")
        .docs("7.4.0", EACH_FIELD, "Set the expiry of hash fields as a Unix timestamp in milliseconds.")
        .planned_by(|context, args| hexpire(context, args, ExpiryFormat::PxAt, "hpexpireat")),
    Row::new("hash", "httl", -5, Fast, &[ACCESS], Varying)
        .stored_as("hdeadlines")
        .docs("7.4.0", EACH_FIELD, "Get the time to live of hash fields in seconds.")
        .planned_by(|context, args| httl(context, args, TimeOrigin::Now, seconds)),
    Row::new("hash", "hpttl", -5, Fast, &[ACCESS], Varying)
        .stored_as("hdeadlines")
        .docs("7.4.0", EACH_FIELD, "Get the time to live of hash fields in milliseconds.")
        .planned_by(|context, args| httl(context, args, TimeOrigin::Now, |ms| ms)),
    Row::new("hash", "hexpiretime", -5, Fast, &[ACCESS], Stable)
        .stored_as("hdeadlines")
        .docs("7.4.0", EACH_FIELD, "Get the expiry of hash fields as a Unix timestamp in seconds.")
        .planned_by(|context, args| httl(context, args, TimeOrigin::UnixEpoch, seconds)),
    Row::new("hash", "hpexpiretime", -5, Fast, &[ACCESS], Stable)
        .stored_as("hdeadlines")
        .docs("7.4.0", EACH_FIELD, "Get the expiry of hash fields as a Unix timestamp in milliseconds.")
        .differs("May change if the key moves to another group, or if a wall clock is stepped.")
        .planned_by(|context, args| httl(context, args, TimeOrigin::UnixEpoch, |ms| ms)),
    Row::new("hash", "hpersist", -5, Fast, &[UPDATE], Stable)
        .docs("7.4.0", EACH_FIELD, "Remove the expiry of hash fields.")
        .planned_by(|context, args| on_fields(context, args, "hpersist")),
    Row::new("hash", "hgetdel", -5, Fast, &[ACCESS, DELETE], Stable)
        .docs("8.0.0", EACH_FIELD, "Get hash fields and delete them.")
        .planned_by(|context, args| on_fields(context, args, "hgetdel")),
    Row::new("hash", "hgetex", -5, Fast, &[ACCESS, UPDATE], Stable)
        .docs("8.0.0", EACH_FIELD, "Get hash fields, and optionally set their expiry.")
        .planned_by(hgetex),
    Row::new("hash", "hsetex", -6, Fast, &[UPDATE], Stable)
        .docs("8.0.0", EACH_FIELD, "Set hash fields, and optionally their expiry.")
        .planned_by(hsetex),
];

/// The latest expiry that Redis accepts for a field, in Unix milliseconds.
const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// Converts milliseconds to seconds, rounded up as in Redis.
fn seconds(ms: u64) -> u64 {
    ms.div_ceil(1000)
}

fn hexpire(context: &Context, args: &[Bytes], format: ExpiryFormat, command: &str) -> PlanResult {
    let ([name, amount], options) = at_least(args)?;
    let arguments = parse_expiry(context, format, amount, command).and_then(|ttl| {
        let (condition, fields) = parse_hexpire_options(options)?;
        Ok([&[ttl, condition.into()][..], fields].concat())
    });
    plan_parsed("hexpire", context, name, arguments)
}

fn parse_hexpire_options(mut options: &[Bytes]) -> Result<(&'static str, &[Bytes]), Value> {
    let mut conditions = Vec::new();
    let mut fields = None;

    while let [option, rest @ ..] = options {
        options = rest;
        if is_keyword(option, "fields") {
            if fields.is_some() {
                return Err(repeated_fields());
            }
            if rest.len() < 2 {
                return Err(Value::err("FIELDS requires at least numfields and one field argument"));
            }
            let (taken, after) = take_fields(rest, 1, "Parameter `numFields` should be greater than 0")?;
            fields = Some(taken);
            options = after;
        } else {
            let condition = ["nx", "xx", "gt", "lt"].into_iter().find(|name| is_keyword(option, name));
            conditions.push(condition.ok_or_else(|| unknown_argument(option))?);
        }
    }

    let fields = fields.ok_or_else(missing_fields)?;
    conditions.dedup();
    match conditions[..] {
        [] => Ok(("always", fields)),
        [condition] => Ok((condition, fields)),
        _ => Err(Value::err("Multiple condition flags specified")),
    }
}

/// Plans `HGETEX`. The store's command takes an expiry and the fields. The expiry is a time (see
/// `parse_expiry`), `keep` to leave it unchanged, or `persist` to remove it.
fn hgetex(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], options) = at_least(args)?;
    let arguments = Options::parse(context, options, false)
        .map(|parsed| [&[parsed.expiry.unwrap_or_else(|| "keep".into())][..], parsed.fields].concat());
    plan_parsed("hgetex", context, name, arguments)
}

/// Plans `HSETEX`. The store's command takes an expiry as for `hgetex`, a condition (`fnx`, `fxx` or
/// `always`), and the fields with their values.
fn hsetex(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name], options) = at_least(args)?;
    let Options { expiry, condition, fields } = Options::parse(context, options, true)?;
    let first = [expiry.unwrap_or_else(|| "persist".into()), condition.unwrap_or("always").into()];
    plan_parsed("hsetex", context, name, Ok([&first[..], fields].concat()))
}

/// The options of `HGETEX` and `HSETEX`, as arguments for the store.
#[derive(Default)]
struct Options<'a> {
    expiry: Option<Bytes>,
    condition: Option<&'static str>,
    /// For `HSETEX`, each field is followed by its value.
    fields: &'a [Bytes],
}

impl<'a> Options<'a> {
    /// Parses the options of `HSETEX` if `is_set`, and otherwise those of `HGETEX`.
    fn parse(context: &Context, mut options: &'a [Bytes], is_set: bool) -> Result<Self, Value> {
        let (command, keyword, meaning) =
            if is_set { ("hsetex", "KEEPTTL", "keep") } else { ("hgetex", "PERSIST", "persist") };
        let mut parsed = Self::default();

        while let [option, rest @ ..] = options {
            options = rest;
            let format = ExpiryFormat::from_keyword(option);
            let condition = ["fnx", "fxx"].into_iter().find(|name| is_set && is_keyword(option, name));

            if is_keyword(option, "fields") {
                if !parsed.fields.is_empty() {
                    return Err(repeated_fields());
                }
                if rest.is_empty() {
                    return Err(Value::err(format_args!(
                        "wrong number of arguments for '{command}' command"
                    )));
                }
                let width = 1 + usize::from(is_set);
                (parsed.fields, options) = take_fields(rest, width, "invalid number of fields")?;
            } else if let Some(condition) = condition {
                if parsed.condition.replace(condition).is_some() {
                    return Err(Value::err("Only one of FXX or FNX arguments can be specified"));
                }
            } else if format.is_none() && !is_keyword(option, keyword) {
                return Err(unknown_argument(option));
            } else if parsed.expiry.is_some() {
                return Err(Value::err(format_args!(
                    "Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified"
                )));
            } else if let Some(format) = format {
                let (amount, after) = rest.split_first().ok_or_else(|| Value::err("missing expire time"))?;
                parsed.expiry = Some(parse_expiry(context, format, amount, command)?);
                options = after;
            } else {
                parsed.expiry = Some(meaning.into());
            }
        }

        if parsed.fields.is_empty() { Err(missing_fields()) } else { Ok(parsed) }
    }
}

/// Plans a write whose only arguments are `FIELDS numfields field …`.
fn on_fields(context: &Context, args: &[Bytes], command: &str) -> PlanResult {
    let ([name], rest) = at_least(args)?;
    plan_parsed(command, context, name, parse_fields(rest))
}

/// Plans a read of the expiry times of hash fields. `in_unit` converts milliseconds to the unit of
/// the reply.
fn httl(context: &Context, args: &[Bytes], origin: TimeOrigin, in_unit: fn(u64) -> u64) -> PlanResult {
    let ([name], rest) = at_least(args)?;
    let call = match parse_fields(rest) {
        Ok(fields) => call("hdeadlines", fields)?,
        Err(error) => return plan_error(context, name, error),
    };

    let key = key(context, name)?;
    let mut reads = Few::from([(key.clone(), ValuePart::Call(call.clone()))]);
    if origin == TimeOrigin::UnixEpoch {
        reads.push((key, ValuePart::UnixTime));
    }

    let builder = ReadReplyBuilder::new(move |_, found| {
        let Some((found, others)) = found.split_first_mut() else { return unexpected_reply() };

        // The store's `hdeadlines` returns expiry times in group time. Adding the offset gives a Unix time if
        // the second read was made, and otherwise the time that is left.
        let unix_offset_ms = others.first().and_then(|found| found.entry.as_ref()?.unix_offset_ms());
        let offset_ms = unix_offset_ms.unwrap_or(-found.time_ms.as_ms().cast_signed());
        let reply = match found.entry.take() {
            Some(entry) => entry.call_reply(&call).ok(),
            None => call.execute_read(None, &mut ReplyBudget::default()).ok(),
        };

        // A negative number is Redis's code for a field that is missing or never expires.
        let convert = |expiry_time: i64| match u64::try_from(expiry_time) {
            Ok(expiry_time) => Value::Int(in_unit(expiry_time.saturating_add_signed(offset_ms)) as i64),
            Err(_) => Value::Int(expiry_time),
        };
        match reply {
            Some(CollectionReply::ExpiryTimes(all)) => Value::Array(all.into_iter().map(convert).collect()),
            Some(reply) => to_value(reply),
            None => unexpected_reply(),
        }
    });
    Ok(Plan::Read { reads, builder })
}

fn plan_parsed(
    command: &str,
    context: &Context,
    name: &Bytes,
    arguments: Result<Vec<Bytes>, Value>,
) -> PlanResult {
    match arguments {
        Ok(arguments) => plan(command, context, &[std::slice::from_ref(name), &arguments[..]].concat()),
        Err(error) => plan_error(context, name, error),
    }
}

/// Plans the reply to invalid arguments. Redis checks the type of the key first.
fn plan_error(context: &Context, name: &Bytes, error: Value) -> PlanResult {
    Ok(read_metadata(key(context, name)?, move |_, entry, _| match entry.map(|entry| entry.content) {
        None => error,
        Some(Content::Collection(collection)) if collection.kind() == CollectionKind::Hash => error,
        Some(_) => wrong_type(),
    }))
}

/// Parses an expiry time, and formats it as an argument for the store: a TTL in ms, or `@` and a Unix time
/// in ms.
fn parse_expiry(
    context: &Context,
    format: ExpiryFormat,
    amount: &[u8],
    command: &str,
) -> Result<Bytes, Value> {
    if integer(amount)? < 0 {
        return Err(Value::err("invalid expire time, must be >= 0"));
    }
    let (at_ms, argument) = match format.parse(context, amount, command)? {
        ExpiryTime::AfterMs(ttl_ms) => (context.wall_ms.plus_ms(ttl_ms), ttl_ms.to_string()),
        ExpiryTime::AtMs(at_ms) => (at_ms, format!("@{at_ms}")),
    };
    if at_ms > UnixTime::from_ms(EXPIRY_MS_MAX) {
        return Err(Value::err(format_args!("invalid expire time in '{command}' command")));
    }
    Ok(argument.into())
}

/// Parses `FIELDS numfields field …`, which nothing may follow.
fn parse_fields(args: &[Bytes]) -> Result<Vec<Bytes>, Value> {
    let ([keyword, count], fields) = at_least(args)?;
    if !is_keyword(keyword, "fields") {
        return Err(Value::err("Mandatory argument FIELDS is missing or not at the right position"));
    }
    match parse_count(count) {
        None => Err(Value::err("Number of fields must be a positive integer")),
        Some(count) if count == fields.len() => Ok(fields.to_vec()),
        Some(_) => Err(Value::err("The `numfields` parameter must match the number of arguments")),
    }
}

/// Splits `numfields field …` from the options that follow. Each field has `width` arguments.
fn take_fields<'a>(
    args: &'a [Bytes],
    width: usize,
    invalid_count: &'static str,
) -> Result<(&'a [Bytes], &'a [Bytes]), Value> {
    let ([count], rest) = at_least(args)?;
    // Redis reads this count as a 32-bit integer.
    let count = parse_count(count).filter(|count| i32::try_from(*count).is_ok());
    let count = count.ok_or_else(|| Value::err(invalid_count))?;
    rest.split_at_checked(count.saturating_mul(width)).ok_or_else(|| Value::err("wrong number of arguments"))
}

fn parse_count(arg: &[u8]) -> Option<usize> {
    usize::try_from(parse_integer(arg)?).ok().filter(|count| *count > 0)
}

fn unknown_argument(arg: &[u8]) -> Value {
    Value::err(format_args!("unknown argument: {}", String::from_utf8_lossy(arg)))
}

fn repeated_fields() -> Value {
    Value::err("FIELDS keyword specified multiple times")
}

fn missing_fields() -> Value {
    Value::err("missing FIELDS argument")
}
