//! `SLOWLOG`: slow RESP and HTTP operations. `GET /v1/slow` has more detail.

use bytes::Bytes;
use quorate_commands::planners::args::syntax_error;
use quorate_commands::protocol::Value;
use quorate_telemetry::trace::{LoggedKey, SlowRequest};

use super::{Call, help, number, subcommand_error};
use crate::client_registry::RespClient;

/// The number of entries that `SLOWLOG GET` returns by default, as in Redis.
const GET_DEFAULT: usize = 10;

const HELP: &[&str] = &[
    "GET [<count>]",
    "    Return the latest entries, newest first (default 10, -1 for all): id, UNIX end time, duration in",
    "    microseconds, command with its first key, client address and client name.",
    "LEN",
    "    Return the number of entries.",
    "RESET",
    "    Remove all entries.",
];

pub(super) fn run(call: &Call<'_>) -> Value {
    let log = call.node.slow_log();
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };
    match (subcommand.to_ascii_lowercase().as_slice(), arguments) {
        (b"get", []) => latest(call, GET_DEFAULT),
        (b"get", [count]) => match number(count) {
            Some(-1) => latest(call, usize::MAX),
            Some(count @ 0..) => latest(call, usize::try_from(count).unwrap_or(usize::MAX)),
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

fn latest(call: &Call<'_>, count: usize) -> Value {
    let requests = call.node.slow_log().last(count);
    Value::Array(requests.into_iter().map(|request| to_value(request, &call.session.client)).collect())
}

/// Formats an entry as Redis has since 4.0. Of the arguments, it shows only the script and the first key.
fn to_value(SlowRequest { entry, key }: SlowRequest, reader: &RespClient) -> Value {
    let text = |text: String| Value::Bulk(Bytes::from(text));
    let mut arguments: Vec<Value> =
        entry.operation.split('|').map(|name| text(name.to_ascii_uppercase())).collect();
    arguments.extend(entry.script.map(text));
    arguments.extend(key.map(|key| key_argument(key, reader)));
    if let Some(commands) = entry.commands {
        arguments.push(text(format!("... (batch of {commands} commands)")));
    }
    Value::Array(vec![
        Value::count(entry.id),
        Value::count(entry.at_ms.as_ms() / 1000),
        Value::count((entry.took_ms * 1000.0).round() as u64),
        Value::Array(arguments),
        // Client libraries parse this as a host and a port.
        text(entry.client.unwrap_or_else(|| "0.0.0.0:0".to_owned())),
        text(entry.client_name.unwrap_or_default()),
    ])
}

fn key_argument(LoggedKey { namespace, mut prefix, bytes }: LoggedKey, reader: &RespClient) -> Value {
    if !reader.is_allowed(|caller| caller.may_read_all(namespace, &prefix)) {
        return Value::text("(redacted)");
    }
    let omitted = bytes - prefix.len();
    if omitted > 0 {
        prefix.extend(format!("... ({omitted} more bytes)").bytes());
    }
    Value::Bulk(Bytes::from(prefix))
}
