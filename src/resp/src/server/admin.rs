//! `TIME`, `WAIT`, `DEBUG`, `FUNCTION`.

use std::time::Duration;

use bytes::Bytes;

use super::client_args::{is, number};
use super::{Call, no_subcommand};
use quorate_common::limits::RESP_DEBUG_SLEEP_MAX;
use quorate_redis::protocol::Value;

/// `TIME`: seconds and microseconds of the wall clock.
pub(crate) fn time(now_ms: u64) -> Value {
    let part = |number: u64| Value::Bulk(Bytes::from(number.to_string()));
    Value::Array(vec![part(now_ms / 1000), part(now_ms % 1000 * 1000)])
}

/// `WAIT replicas timeout`: returns how many replicas besides the leader have every acknowledged write, at
/// least. Nobody knows that of one that was answered early.
pub(super) fn wait(call: &mut Call<'_>) -> Value {
    let [replicas, timeout] = call.arguments else { return Value::err("syntax error") };
    match (number(replicas), number(timeout)) {
        (None, _) => Value::err("value is not an integer or out of range"),
        (_, None) => Value::err("timeout is not an integer or out of range"),
        (_, Some(..0)) => Value::err("timeout is negative"),
        _ => {
            call.session.counts_replicas = true;
            let is_known = !std::mem::take(&mut call.session.wrote_early);
            Value::Int(if is_known { durable_beside_leader(call.node.voters_min()) } else { 0 })
        }
    }
}

/// Returns how many voters of a group, besides its leader, surely hold an acknowledged write: a majority less
/// one.
fn durable_beside_leader(voters: usize) -> i64 {
    (voters / 2) as i64
}

/// `DEBUG SLEEP seconds`, if the setting `resp-debug` allows it. It delays only this connection.
pub(super) async fn debug(call: &Call<'_>) -> Value {
    if !call.shared.config.resp_debug {
        return Value::err(
            "DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from \
             a local connection, otherwise you need to set this option in the configuration file, and then restart \
             the server.",
        );
    }
    match call.arguments {
        [word, seconds] if is(word, "sleep") => {
            let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse::<f64>().ok());
            let wanted = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            let Some(wanted) = wanted else { return Value::err("value is not a valid float") };
            tokio::time::sleep(wanted.min(RESP_DEBUG_SLEEP_MAX)).await;
            Value::OK
        }
        [word, ..] => no_subcommand("DEBUG", word),
        [] => Value::err("syntax error"),
    }
}

/// `FUNCTION`: there are no functions.
pub(super) fn function(call: &Call<'_>) -> Value {
    match call.arguments {
        [word] if is(word, "flush") => Value::OK,
        [word, how] if is(word, "flush") && (is(how, "async") || is(how, "sync")) => Value::OK,
        [word, ..] if is(word, "flush") => Value::err("FUNCTION FLUSH only supports SYNC|ASYNC option"),
        [word, ..] if is(word, "list") => Value::Array(Vec::new()),
        [word, ..] => no_subcommand("FUNCTION", word),
        [] => Value::err("syntax error"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_on_a_majority_before_it_is_acknowledged() {
        let beside: Vec<i64> = (1..=5).map(durable_beside_leader).collect();
        assert_eq!(beside, [0, 1, 1, 2, 2]);
    }
}
