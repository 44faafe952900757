//! `TIME`, `WAIT`, `WAITAOF`, `DEBUG`.

use std::time::Duration;

use bytes::Bytes;
use quorate_commands::commands::args::is_keyword;
use quorate_commands::protocol::Value;

use super::{Call, number, unknown_subcommand};
use crate::limits::RESP_DEBUG_SLEEP_MAX;
use crate::session::WriteScope;

pub(crate) fn time(now_ms: u64) -> Value {
    let bulk = |number: u64| Value::Bulk(Bytes::from(number.to_string()));
    Value::Array(vec![bulk(now_ms / 1000), bulk(now_ms % 1000 * 1000)])
}

/// `WAIT replicas timeout`: returns the minimum number of replicas, besides the leader, that have every
/// acknowledged write. After an asynchronously acknowledged write that number is unknown, so it returns 0.
pub(super) fn wait(call: &mut Call<'_>) -> Value {
    let [replicas, timeout] = call.arguments else { return Value::err("syntax error") };
    match (number(replicas), number(timeout)) {
        (None, _) => Value::err("value is not an integer or out of range"),
        (_, None) => Value::err("timeout is not an integer or out of range"),
        (_, Some(..0)) => Value::err("timeout is negative"),
        _ => {
            call.session.uses_wait = true;
            let is_known = !std::mem::take(&mut call.session.has_async_write);
            Value::Int(if is_known { guaranteed_followers(call.node.storage().voters_min()) } else { 0 })
        }
    }
}

/// `WAITAOF numlocal numreplicas timeout`: returns how many replicas are known to have synced every write of the
/// connection. The first number stands for one member of the majority, and the second for the others. In the weaker
/// replication modes, waiting would not help: a write may have been lost since it was acknowledged.
pub(super) fn wait_aof(call: &Call<'_>) -> Value {
    let [local, replicas, timeout] = call.arguments else { return Value::err("syntax error") };
    match (number(local), number(replicas), number(timeout)) {
        (None, _, _) => Value::err("value is not an integer or out of range"),
        (Some(..0 | 2..), _, _) => Value::err("value is out of range, value must between 0 and 1"),
        (_, None | Some(..0), _) => Value::err("value is out of range, must be positive"),
        (_, _, None) => Value::err("timeout is not an integer or out of range"),
        (_, _, Some(..0)) => Value::err("timeout is negative"),
        _ => {
            let namespace = (call.session.write_scope != WriteScope::Any).then_some(call.session.namespace);
            let is_synced = !call.session.has_async_write && call.node.syncs_writes(namespace);
            let counts =
                if is_synced { [1, guaranteed_followers(call.node.storage().voters_min())] } else { [0, 0] };
            Value::Array(counts.into_iter().map(Value::Int).collect())
        }
    }
}

/// Returns how many followers are guaranteed to have an acknowledged write: a majority minus the leader.
fn guaranteed_followers(voters: usize) -> i64 {
    (voters / 2) as i64
}

/// `DEBUG SLEEP seconds`, if the setting `resp-debug` allows it. It delays only this connection.
pub(super) async fn debug(call: &Call<'_>) -> Value {
    if !call.shared.config.resp_debug {
        return Value::err(
            "DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run \
             it from a local connection, otherwise you need to set this option in the configuration file, and \
             then restart the server. In Quorate, start the node with --resp-debug yes instead.",
        );
    }
    match call.arguments {
        [arg, seconds] if is_keyword(arg, "sleep") => {
            let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse::<f64>().ok());
            let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            let Some(duration) = duration else { return Value::err("value is not a valid float") };
            tokio::time::sleep(duration.min(RESP_DEBUG_SLEEP_MAX)).await;
            Value::OK
        }
        [arg, ..] => unknown_subcommand("DEBUG", arg),
        [] => Value::err("syntax error"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guaranteed_followers_is_majority_minus_leader() {
        let followers: Vec<i64> = (1..=5).map(guaranteed_followers).collect();
        assert_eq!(followers, [0, 1, 1, 2, 2]);
    }
}
