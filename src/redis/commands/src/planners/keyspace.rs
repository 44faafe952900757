//! `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY`, `FLUSHDB` and `FLUSHALL`: commands on all keys of a namespace (a
//! Redis database), or of all namespaces for `FLUSHALL`.
//!
//! This module plans them and builds their replies. The executor queries the groups.

use bytes::Bytes;
use quorate_primitives::key::Key;

use super::args::{PlanResult, at_least, exactly, integer, is_keyword, syntax_error};
use super::glob::Glob;
use super::spec::{DataCommand, KeyPositions, READ, READ_FAST, Spec, WRITE};
use crate::plan::{Context, KeyspaceOp, Plan, ScanPlan};
use crate::protocol::Value;

pub(super) const COMMANDS: &[DataCommand] = &[
Spec::new("generic", "scan", -2, READ, KeyPositions::NONE).docs("2.8.0", "O(1) per call, O(N) for all N keys", "Iterate over the keys.").differs("In MULTI or a script, not isolated from other clients. A cursor of the standalone port is valid on every node. On the cluster port, covers only the slots that this node leads, and fails with CLUSTERDOWN if the client's slot map may be outdated.").planned_by(scan),
Spec::new("generic", "keys", 2, READ, KeyPositions::NONE).docs("1.0.0", "O(N) for N keys", "Find all keys that match a pattern.").differs("Runs on one group after another. In MULTI or a script, not isolated from other clients. On the cluster port, covers only the slots that this node leads, and fails with CLUSTERDOWN if the client's slot map may be outdated.").planned_by(keys),
Spec::new("server", "dbsize", 1, READ_FAST, KeyPositions::NONE).docs("1.0.0", "O(N) for N groups", "Get the number of keys in the database.").differs("Runs on one group after another. In MULTI or a script, not isolated from other clients. On the cluster port, covers only the slots that this node leads, and fails with CLUSTERDOWN if the client's slot map may be outdated.").planned_by(|_, _| Ok(Plan::Keyspace(KeyspaceOp::Size))),
Spec::new("generic", "randomkey", 1, READ, KeyPositions::NONE).docs("1.0.0", "O(1)", "Get a random key.").differs("In MULTI or a script, not isolated from other clients. On the cluster port, covers only the slots that this node leads, and fails with CLUSTERDOWN if the client's slot map may be outdated.").planned_by(|_, _| Ok(Plan::Keyspace(KeyspaceOp::Random))),
Spec::new("server", "flushdb", -1, WRITE, KeyPositions::NONE).docs("1.0.0", "O(N) for N groups", "Delete every key of the database.").differs("Runs on one group after another. In MULTI or a script, deletes at most 65,536 keys and 64 MiB. Covers all slots, also on the cluster port. Keeps the locks of LOCK.ACQUIRE.").planned_by(|_, args| flush(KeyspaceOp::Flush, args)),
Spec::new("server", "flushall", -1, WRITE, KeyPositions::NONE).docs("1.0.0", "O(N) for N groups", "Delete every key of every database.").differs("Runs on one group after another. In MULTI or a script, deletes at most 65,536 keys and 64 MiB. Covers all slots, also on the cluster port. Keeps the locks of LOCK.ACQUIRE.").planned_by(|_, args| flush(KeyspaceOp::FlushAll, args)),
];

/// The `COUNT` of a scan that gives none, as in Redis.
pub(super) const SCAN_COUNT_DEFAULT: usize = 10;

fn scan(_: &Context, args: &[Bytes]) -> PlanResult {
    let ([cursor], mut options) = at_least(args)?;
    let mut plan =
        ScanPlan { cursor: parse_cursor(cursor)?, limit: SCAN_COUNT_DEFAULT, pattern: None, kind: None };
    while let [arg, value, rest @ ..] = options {
        match arg {
            arg if is_keyword(arg, "count") => plan.limit = parse_count(value)?,
            arg if is_keyword(arg, "match") => plan.pattern = (value != "*").then(|| Glob::new(value)),
            arg if is_keyword(arg, "type") => {
                plan.kind = Some(String::from_utf8_lossy(value).to_ascii_lowercase())
            }
            _ => return Err(syntax_error()),
        }
        options = rest;
    }
    if options.is_empty() { Ok(Plan::Keyspace(KeyspaceOp::Scan(plan))) } else { Err(syntax_error()) }
}

/// Parses a cursor as `strtoul` does. As in Redis, an empty cursor is 0.
pub(super) fn parse_cursor(arg: &[u8]) -> Result<u64, Value> {
    let number = std::str::from_utf8(arg).ok().and_then(|text| match text {
        "" => Some(0),
        // Like C's `strtoul`, which Redis uses, this accepts negative numbers. Some clients keep cursors in
        // signed integers.
        text => text.parse().ok().or_else(|| text.parse().ok().map(i64::cast_unsigned)),
    });
    number.ok_or_else(|| Value::err("invalid cursor"))
}

/// Parses `COUNT`. It is a hint, which the scanning node caps at its own limit.
pub(super) fn parse_count(arg: &[u8]) -> Result<usize, Value> {
    match integer(arg)? {
        ..1 => Err(syntax_error()),
        count => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
    }
}

/// Builds the reply to [`KeyspaceOp::Scan`]: the next cursor (0 at the end) and the keys that match.
pub fn scan_reply(pattern: Option<&Glob>, found: impl IntoIterator<Item = Key>, next: u64) -> Value {
    let cursor = Value::Bulk(next.to_string().into());
    Value::Array(vec![cursor, Value::Array(matching(pattern, found).collect())])
}

/// Returns the matching keys as RESP values, without their namespace. `KEYS` replies with all of them.
pub fn matching(pattern: Option<&Glob>, found: impl IntoIterator<Item = Key>) -> impl Iterator<Item = Value> {
    let matches = move |key: &Key| pattern.is_none_or(|pattern| pattern.matches(key.user_key()));
    found.into_iter().filter(matches).map(|key| to_value(&key))
}

/// Builds the reply to [`KeyspaceOp::Random`].
pub fn random_key_reply(key: Option<&Key>) -> Value {
    key.map_or(Value::Null, to_value)
}

fn to_value(key: &Key) -> Value {
    Value::Bulk(Bytes::copy_from_slice(key.user_key()))
}

fn keys(_: &Context, args: &[Bytes]) -> PlanResult {
    let [pattern] = exactly(args)?;
    Ok(Plan::Keyspace(KeyspaceOp::Keys(Glob::new(pattern))))
}

/// Plans `FLUSHDB` and `FLUSHALL`. With both `SYNC` and `ASYNC`, all keys are deleted before the reply is
/// sent.
fn flush(operation: KeyspaceOp, args: &[Bytes]) -> PlanResult {
    match args {
        [] => Ok(Plan::Keyspace(operation)),
        [mode] if is_keyword(mode, "sync") || is_keyword(mode, "async") => Ok(Plan::Keyspace(operation)),
        _ => Err(syntax_error()),
    }
}
