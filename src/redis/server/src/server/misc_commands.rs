//! `TIME` and `DEBUG`.

use std::time::Duration;

use bytes::Bytes;
use quorate_commands::planners::args::is_keyword;
use quorate_commands::protocol::Value;
use quorate_primitives::time::UnixTime;

use super::{Call, unknown_subcommand};
use crate::limits::RESP_DEBUG_SLEEP_MAX;

pub(crate) fn time(now_ms: UnixTime) -> Value {
    let bulk = |number: u64| Value::Bulk(Bytes::from(number.to_string()));
    Value::Array(vec![bulk(now_ms.as_ms() / 1000), bulk(now_ms.as_ms() % 1000 * 1000)])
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
