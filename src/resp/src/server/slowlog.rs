//! `SLOWLOG`: slow RESP and HTTP operations. `GET /v1/slow` has more detail.

use bytes::Bytes;
use quorate_common::trace::SlowLogEntry;
use quorate_redis::commands::args::syntax_error;
use quorate_redis::protocol::Value;

use super::{Call, help, number, subcommand_error};

/// The number of entries that `SLOWLOG GET` returns by default, as in Redis.
const GET_DEFAULT: usize = 10;

const HELP: &[&str] = &[
    "GET [<count>]",
    "    Return the latest entries, newest first (default 10, -1 for all): id, UNIX end time, duration in",
    "    microseconds, operation, request id, and an empty client name.",
    "LEN",
    "    Return the number of entries.",
    "RESET",
    "    Remove all entries.",
];

pub(super) fn run(call: &Call<'_>) -> Value {
    let log = call.node.slow_log();
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };
    match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"get", []) => to_value(log.last(GET_DEFAULT)),
        (b"get", [count]) => match number(count) {
            Some(-1) => to_value(log.last(usize::MAX)),
            Some(count @ 0..) => to_value(log.last(usize::try_from(count).unwrap_or(usize::MAX))),
            _ => Value::err("count should be greater than or equal to -1"),
        },
        (b"len", []) => Value::count(log.len()),
        (b"reset", []) => {
            log.reset();
            Value::OK
        }
        (b"help", []) => help("SLOWLOG", HELP),
        _ => subcommand_error("SLOWLOG", subcommand),
    }
}

fn to_value(slow: Vec<SlowLogEntry>) -> Value {
    Value::Array(slow.into_iter().map(entry).collect())
}

/// Formats an entry as Redis has since 4.0. Instead of the arguments it shows the first key or, if keys are
/// not logged, their count and the length of the first.
fn entry(slow: SlowLogEntry) -> Value {
    let text = |text: String| Value::Bulk(Bytes::from(text));
    let keys = match slow.key {
        Some(key) => key,
        None if slow.keys == 1 => format!("1 key of {} bytes", slow.key_bytes),
        None => format!("{} keys, the first of {} bytes", slow.keys, slow.key_bytes),
    };
    Value::Array(vec![
        Value::count(slow.id),
        Value::count(slow.at_ms / 1000),
        Value::count((slow.took_ms * 1000.0) as u64),
        Value::Array(vec![Value::text(slow.operation), text(keys)]),
        text(slow.request_id),
        Value::text(""),
    ])
}
