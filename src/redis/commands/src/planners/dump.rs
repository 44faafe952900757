//! `DUMP` and `RESTORE`, using Redis's serialization format so that values can be moved to and from Redis.

use bytes::Bytes;
use quorate_primitives::time::UnixTime;
use quorate_state::command::{Command, Condition, Content, Expiry, OnCollection, Rejection, Reply, Set, Txn};
use quorate_state::map::{Entry, ValuePart};
use quorate_state::rdb::RdbValue;

use super::args::{
    PlanResult, above_value_max, at_least, exactly, fallback_reply, integer, is_keyword, key, read_metadata,
    syntax_error, unexpected_reply, write_one,
};
use super::collections::call;
use super::spec::{DataCommand, GROW, KeyPositions, Property, READ, Spec};
use crate::plan::{Context, Plan, ReadReplyBuilder};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("generic", "dump", 2, READ, KeyPositions::ONE)
        .with(&[Property::EncodesValue])
        .docs("2.6.0", "O(N) for N bytes", "Serialize a value in Redis's format.")
        .differs("Uses the simplest encoding of each type, which Redis 5 can read. Streams need Redis 7, and hashes with field TTLs need Redis 7.4. The active-time of stream consumers is omitted, so RESTORE sets it to their seen-time.")
        .planned_by(dump),
    Spec::new("generic", "restore", -4, GROW, KeyPositions::ONE)
        .with(&[Property::SlowToPlan])
        .docs("2.6.0", "O(N) for N bytes", "Create a key from the output of DUMP.")
        .differs(
            "Accepts payloads from Redis 2.8 to 8.10 and Valkey up to 9.2. IDLETIME and FREQ are validated but ignored. `Bad \
             data format` is followed by the reason.",
        )
        .planned_by(restore),
];

fn dump(context: &Context, args: &[Bytes]) -> PlanResult {
    let [name] = exactly(args)?;
    let key = key(context, name)?;

    // The expiry times of hash fields are stored in group time, but the payload has Unix times. The second
    // read gives the offset between the two.
    let reads = [(key.clone(), ValuePart::Full), (key, ValuePart::UnixTime)].into_iter().collect();
    let builder = ReadReplyBuilder::new(|_, found| {
        let [full, others @ ..] = found else { return unexpected_reply() };
        let Some(Entry { value, mut content, .. }) = full.entry.take() else { return Value::Null };
        let Some(offset_ms) = others.first().and_then(|times| times.entry.as_ref()?.unix_offset_ms()) else {
            return unexpected_reply();
        };
        content.shift_field_expiry_times(offset_ms);
        let dumped = match content {
            Content::Collection(collection) => RdbValue::Collection(collection),
            _ => RdbValue::String(value),
        };
        Value::bulk_or_null(Some(dumped.dump().into()))
    });
    Ok(Plan::Read { reads, builder })
}

/// The options of `RESTORE`.
#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    is_absolute: bool,
    /// `IDLETIME` and `FREQ` are ignored, and only tracked because they exclude each other.
    has_idle_time: bool,
    has_frequency: bool,
}

impl RestoreOptions {
    fn parse(mut rest: &[Bytes]) -> Result<Self, Value> {
        let mut options = Self::default();
        while let [arg, after @ ..] = rest {
            rest = after;
            match after {
                _ if is_keyword(arg, "replace") => options.replaces = true,
                _ if is_keyword(arg, "absttl") => options.is_absolute = true,
                [seconds, after @ ..] if is_keyword(arg, "idletime") && !options.has_frequency => {
                    options.has_idle_time = true;
                    parse_in_range(seconds, i64::MAX, "Invalid IDLETIME value, must be >= 0")?;
                    rest = after;
                }
                [frequency, after @ ..] if is_keyword(arg, "freq") && !options.has_idle_time => {
                    options.has_frequency = true;
                    parse_in_range(frequency, 255, "Invalid FREQ value, must be >= 0 and <= 255")?;
                    rest = after;
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(options)
    }
}

fn parse_in_range(text: &[u8], max: i64, error_message: &str) -> Result<u64, Value> {
    let number = integer(text)?;
    if (0..=max).contains(&number) { Ok(number.cast_unsigned()) } else { Err(Value::err(error_message)) }
}

fn restore(context: &Context, args: &[Bytes]) -> PlanResult {
    let ([name, ttl, dump], options) = at_least(args)?;
    let key = key(context, name)?;
    let options = RestoreOptions::parse(options)?;
    let (ttl, content, value) = match parse_ttl_and_value(context, ttl, dump) {
        Ok(read) => read,
        // Redis reports an existing key before an invalid TTL or payload.
        Err(error) if !options.replaces => {
            return Ok(read_metadata(key, move |_, entry, _| entry.map_or(error, |_| busy())));
        }
        Err(error) => return Err(error),
    };
    let condition = if options.replaces { Condition::None } else { Condition::Absent };
    let expiry = match ttl {
        0 => Expiry::Never,
        at_ms if options.is_absolute => Expiry::AtMs(UnixTime::from_ms(at_ms)),
        ttl_ms => Expiry::AfterMs(ttl_ms),
    };
    let command = set_with_unix_field_expiry_times(Set { key, value, content, expiry, condition })?;
    Ok(write_one(command, restore_reply))
}

/// Returns the command for a `Set` in which the expiry times of hash fields, if any, are Unix
/// times.
fn set_with_unix_field_expiry_times(mut set: Set) -> Result<Command, Value> {
    let Some(earliest_ms) = set.content.field_expiry_time() else { return Ok(Command::Set(set)) };
    // `Set` takes the fields' expiry times as TTLs, but only the leader's clock can convert Unix times to
    // TTLs. So the times are first shifted until the earliest field has a TTL of 1 ms. A second command,
    // `halign`, then shifts them all so that the earliest field expires at its Unix time.
    set.content.shift_field_expiry_times(1 - earliest_ms.as_ms().cast_signed());
    let align =
        OnCollection { key: set.key.clone(), call: call("halign", vec![format!("@{earliest_ms}").into()])? };
    let watched = (set.condition != Condition::None).then(|| (set.key.clone(), set.condition));
    Ok(Command::Txn(Txn::new(
        watched.into_iter().collect(),
        vec![Command::Set(set), Command::OnCollection(align)],
    )))
}

/// Converts the reply to the write. `Deleted` means that the expiry time had already passed, and
/// `VersionMismatch` that the key exists. In a transaction, the first reply is that of the `Set`.
fn restore_reply(reply: Reply) -> Value {
    match reply {
        Reply::Written(_) | Reply::Deleted { .. } => Value::OK,
        Reply::Rejected(Rejection::VersionMismatch { .. }) => busy(),
        Reply::Many(replies) => replies.into_iter().next().map_or_else(unexpected_reply, restore_reply),
        reply => fallback_reply(reply),
    }
}

/// Returns the TTL, and the content and the value of the payload.
fn parse_ttl_and_value(context: &Context, ttl: &[u8], dump: &Bytes) -> Result<(u64, Content, Bytes), Value> {
    let ttl = parse_in_range(ttl, i64::MAX, "Invalid TTL value, must be >= 0")?;
    match RdbValue::load(dump).map_err(Value::err)? {
        RdbValue::String(value) if value.len() > context.value_bytes_max => {
            Err(above_value_max(context.value_bytes_max))
        }
        RdbValue::String(value) => Ok((ttl, Content::Octets, value)),
        RdbValue::Collection(collection) => Ok((ttl, Content::Collection(collection), Bytes::new())),
    }
}

fn busy() -> Value {
    Value::Error("BUSYKEY Target key name already exists.".to_owned())
}
