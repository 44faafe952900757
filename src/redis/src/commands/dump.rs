//! `DUMP` and `RESTORE`: values in Redis's own form, so that they can come from there and go there.

use bytes::Bytes;
use quorate_state::rdb::DumpedValue;
use quorate_state::command::{Command, Condition, Content, Delete, Expiry, Rejection, Reply, Set};
use quorate_state::map::{Entry, ValuePart};

use crate::plan::{Context, Plan};
use crate::protocol::Value;
use super::args::{
    Planned, at_least, exactly, integer, is, key, otherwise, read_head, syntax, too_long, write_one,
};
use super::spec::{DataCommand, GROW, KeyPositions, READ, Spec};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
    Spec::new("generic", "dump", 2, READ, KeyPositions::ONE)
        .docs("2.6.0", "O(N) for N bytes", "A value in Redis's own form.")
        .differs("The plainest form of each type, which Redis 5 can read, too; for a stream Redis 7.")
        .planned_by(dump),
    Spec::new("generic", "restore", -4, GROW, KeyPositions::ONE)
        .docs("2.6.0", "O(N) for N bytes", "Write a value that DUMP answered.")
        .differs("Takes values of Redis 2.8 to 7.4; IDLETIME and FREQ are checked, and not kept. `Bad data format` is followed by the reason.")
        .planned_by(restore),
];

fn dump(context: &Context, args: &[Bytes]) -> Planned {
    let [name] = exactly(args)?;
    let dumped = |entry: Entry| match entry.content {
        Content::Collection(collection) => DumpedValue::Collection(collection),
        _ => DumpedValue::Plain(entry.value),
    };
    let plan = read_head(key(context, name)?, move |_, entry, _| {
        Value::bulk_or_null(entry.map(|entry| dumped(entry).dump().into()))
    });
    Ok(plan.with(ValuePart::Whole))
}

/// The options of `RESTORE`.
#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    is_absolute: bool,
    has_idle_time: bool,
    has_frequency: bool,
}

impl RestoreOptions {
    fn read(mut rest: &[Bytes]) -> Result<Self, Value> {
        let mut options = Self::default();
        while let [word, after @ ..] = rest {
            rest = match after {
                _ if is(word, "replace") => {
                    options.replaces = true;
                    after
                }
                _ if is(word, "absttl") => {
                    options.is_absolute = true;
                    after
                }
                [seconds, after @ ..] if is(word, "idletime") && !options.has_frequency => {
                    options.has_idle_time = true;
                    within(seconds, i64::MAX, "Invalid IDLETIME value, must be >= 0")?;
                    after
                }
                [frequency, after @ ..] if is(word, "freq") && !options.has_idle_time => {
                    options.has_frequency = true;
                    within(frequency, 255, "Invalid FREQ value, must be >= 0 and <= 255")?;
                    after
                }
                _ => return Err(syntax()),
            };
        }
        Ok(options)
    }
}

fn within(text: &[u8], max: i64, refusal: &str) -> Result<u64, Value> {
    let number = integer(text)?;
    if (0..=max).contains(&number) { Ok(number.cast_unsigned()) } else { Err(Value::err(refusal)) }
}

fn restore(context: &Context, args: &[Bytes]) -> Planned {
    let ([name, ttl, dump], options) = at_least(args)?;
    let (key, options) = (key(context, name)?, RestoreOptions::read(options)?);
    let (ttl, content, value) = match read_ttl_and_value(context, ttl, dump) {
        Ok(read) => read,
        // Redis reports an existing key before an invalid TTL or payload.
        Err(error) if !options.replaces => {
            return Ok(read_head(key, move |_, entry, _| entry.map_or(error, |_| busy())));
        }
        Err(error) => return Err(error),
    };
    let left_ms = if options.is_absolute { ttl.saturating_sub(context.wall_ms) } else { ttl };
    let condition = if options.replaces { Condition::None } else { Condition::Absent };
    let command = match (ttl, left_ms) {
        (0, _) => Command::Set(Set { key, value, content, expiry: Expiry::Never, condition }),
        // The value has expired on its way.
        (_, 0) => Command::Delete(Delete { key, condition }),
        _ => Command::Set(Set { key, value, content, expiry: Expiry::AfterMs(left_ms), condition }),
    };
    Ok(answered(command))
}

fn read_ttl_and_value(context: &Context, ttl: &[u8], dump: &Bytes) -> Result<(u64, Content, Bytes), Value> {
    let ttl = within(ttl, i64::MAX, "Invalid TTL value, must be >= 0")?;
    match DumpedValue::load(dump).map_err(Value::err)? {
        DumpedValue::Plain(value) if value.len() > context.value_bytes_max => Err(too_long()),
        DumpedValue::Plain(value) => Ok((ttl, Content::Octets, value)),
        DumpedValue::Collection(collection) => Ok((ttl, Content::Collection(collection), Bytes::new())),
    }
}

fn busy() -> Value {
    Value::Error("BUSYKEY Target key name already exists.".to_owned())
}

fn answered(command: Command) -> Plan {
    write_one(command, |reply| match reply {
        Reply::Written(_) | Reply::Deleted { .. } => Value::OK,
        Reply::Rejected(Rejection::VersionMismatch { .. }) => busy(),
        reply => otherwise(reply),
    })
}
