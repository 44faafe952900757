//! `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY`, `FLUSHDB` and `FLUSHALL`: commands about all keys of a namespace.
//!
//! This module plans and answers them. Between the two, the code that carries them out asks the groups.

use bytes::Bytes;
use quorate_base::key::Key;

use crate::plan::{Context, Keyspace, Plan, ScanPlan};
use crate::protocol::Value;
use super::args::{Planned, at_least, exactly, integer, is, syntax};
use super::glob::Glob;
use super::spec::{DataCommand, KeyPositions, READ, READ_FAST, Spec, WRITE};

/// The commands of this file.
pub(super) const COMMANDS: &[DataCommand] = &[
Spec::new("generic", "scan", -2, READ, KeyPositions::NONE).docs("2.8.0", "O(1) a call, O(N) for all N keys", "Some of the keys, and where to go on.").differs("Refused within MULTI. A cursor holds on every node. On the cluster port only the slots this node leads count.").planned_by(scan),
Spec::new("generic", "keys", 2, READ, KeyPositions::NONE).docs("1.0.0", "O(N) for N keys", "The keys that match a pattern.").differs("All groups are asked one after another; refused within MULTI. On the cluster port only the slots this node leads count.").planned_by(keys),
Spec::new("server", "dbsize", 1, READ_FAST, KeyPositions::NONE).docs("1.0.0", "O(N) for N groups", "How many keys there are.").differs("All groups are asked one after another; refused within MULTI. On the cluster port only the slots this node leads count.").planned_by(dbsize),
Spec::new("generic", "randomkey", 1, READ, KeyPositions::NONE).docs("1.0.0", "O(1)", "Any key.").differs("Refused within MULTI. On the cluster port only the slots this node leads count.").planned_by(randomkey),
Spec::new("server", "flushdb", -1, WRITE, KeyPositions::NONE).docs("1.0.0", "O(N) for N groups", "Delete every key of the database.").differs("All groups are asked one after another; refused within MULTI. On the cluster port only the slots this node leads count.").planned_by(flushdb),
Spec::new("server", "flushall", -1, WRITE, KeyPositions::NONE).docs("1.0.0", "O(N) for N groups", "Delete every key of every database.").differs("All groups are asked one after another; refused within MULTI. On the cluster port only the slots this node leads count.").planned_by(flushall),
];

/// The number of keys that `SCAN` looks at in one call by default.
pub(super) const SCAN_COUNT_DEFAULT: usize = 10;

fn scan(_: &Context, args: &[Bytes]) -> Planned {
    let ([cursor], mut options) = at_least(args)?;
    let mut plan =
        ScanPlan { cursor: read_cursor(cursor)?, limit: SCAN_COUNT_DEFAULT, pattern: None, kind: None };
    while let [word, value, rest @ ..] = options {
        match word {
            word if is(word, "count") => plan.limit = read_count(value)?,
            word if is(word, "match") => plan.pattern = Some(Glob::new(value)).filter(|_| value != "*"),
            word if is(word, "type") => plan.kind = Some(String::from_utf8_lossy(value).to_ascii_lowercase()),
            _ => return Err(syntax()),
        }
        options = rest;
    }
    if options.is_empty() { Ok(Plan::Keyspace(Keyspace::Scan(plan))) } else { Err(syntax()) }
}

/// Parses a cursor as `strtoul` does. Like Redis, takes an empty one for 0.
pub(super) fn read_cursor(arg: &[u8]) -> Result<u64, Value> {
    let number = std::str::from_utf8(arg).ok().and_then(|text| match text {
        "" => Some(0),
        // Like C's `strtoul`, which Redis uses, this accepts negative numbers. Some clients keep cursors in signed integers.
        text => text.parse().ok().or_else(|| text.parse().ok().map(i64::cast_unsigned)),
    });
    number.ok_or_else(|| Value::err("invalid cursor"))
}

/// Parses the number of keys to look at. It is a hint: the node that scans the keys never looks at more than
/// its own limit.
pub(super) fn read_count(arg: &[u8]) -> Result<usize, Value> {
    match integer(arg)? {
        ..1 => Err(syntax()),
        count => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
    }
}

/// Makes the answer to [`Keyspace::Scan`]: the cursor to go on from (0 at the end), and the found keys that
/// match.
pub fn scanned(pattern: Option<&Glob>, found: impl IntoIterator<Item = Key>, next: u64) -> Value {
    let cursor = Value::Bulk(next.to_string().into());
    Value::Array(vec![cursor, Value::Array(matching(pattern, found).collect())])
}

/// Returns the keys that match, in the form in which clients get them. The answer of `KEYS` is an array of
/// all of them.
pub fn matching(pattern: Option<&Glob>, found: impl IntoIterator<Item = Key>) -> impl Iterator<Item = Value> {
    let matches = move |key: &Key| pattern.is_none_or(|pattern| pattern.matches(key.user_key()));
    found.into_iter().filter(matches).map(|key| to_value(&key))
}

/// Makes the answer to [`Keyspace::Random`].
pub fn drawn(key: Option<&Key>) -> Value {
    key.map_or(Value::Null, to_value)
}

fn to_value(key: &Key) -> Value {
    Value::Bulk(Bytes::copy_from_slice(key.user_key()))
}

fn keys(_: &Context, args: &[Bytes]) -> Planned {
    let [pattern] = exactly(args)?;
    Ok(Plan::Keyspace(Keyspace::Keys(Glob::new(pattern))))
}

fn dbsize(_: &Context, _: &[Bytes]) -> Planned {
    Ok(Plan::Keyspace(Keyspace::Size))
}

fn randomkey(_: &Context, _: &[Bytes]) -> Planned {
    Ok(Plan::Keyspace(Keyspace::Random))
}

fn flushdb(_: &Context, args: &[Bytes]) -> Planned {
    flush(Keyspace::Flush, args)
}

fn flushall(_: &Context, args: &[Bytes]) -> Planned {
    flush(Keyspace::FlushAll, args)
}

/// Plans `FLUSHDB` and `FLUSHALL`. With `SYNC` and with `ASYNC`, all keys are deleted before the answer.
fn flush(what: Keyspace, args: &[Bytes]) -> Planned {
    match args {
        [] => Ok(Plan::Keyspace(what)),
        [how] if is(how, "sync") || is(how, "async") => Ok(Plan::Keyspace(what)),
        _ => Err(syntax()),
    }
}
