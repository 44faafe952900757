//! Builds a command's reply from the results of its reads or writes, and the error for unknown commands.

use std::borrow::Cow;

use quorate_api::error::{Error, Result};
use quorate_commands::errors;
use quorate_commands::plan::{Applied, Context, ReadReplyBuilder, ReadResult, WriteReplyBuilder};
use quorate_commands::planners::unsupported;
use quorate_commands::protocol::Value;
use quorate_node::{ReadOk, WriteOk};
use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::{Few, blocking};
use quorate_state::command::Content;
use quorate_state::map::Entry;

use crate::RespShared;
use crate::session::Session;

/// How many bytes of a client's input an error message quotes, as in Redis.
const QUOTED_BYTES_MAX: usize = 128;

/// How long it takes to build the reply to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuildCost {
    Light,
    /// Building the reply would stall the event loop, but takes only one pass over strings.
    Heavy,
    /// Building the reply combines large collections, which may take minutes.
    Unlimited,
}

impl BuildCost {
    pub(crate) fn of<'a>(entries: impl Iterator<Item = &'a Entry> + Clone) -> Self {
        if entries.clone().map(Entry::work_bytes).sum::<usize>() <= HEAVY_READ_BYTES {
            Self::Light
        } else if entries.into_iter().any(|entry| matches!(entry.content, Content::Collection(_))) {
            Self::Unlimited
        } else {
            Self::Heavy
        }
    }

    pub(crate) fn of_results(results: &[Result<ReadOk>]) -> Self {
        Self::of(results.iter().flatten().filter_map(|found| found.entry.as_ref()))
    }

    /// Builds a reply, off the event loop unless the cost is `Light`. `Unlimited` work first waits until
    /// the user has fewer than the maximum number of such reads in progress, and is cancelled if the client
    /// has gone.
    pub(crate) async fn build(
        self,
        shared: &RespShared,
        session: &Session,
        build: impl FnOnce() -> Value + Send + 'static,
    ) -> Value {
        if self != Self::Unlimited {
            return blocking::compute_if(self == Self::Heavy, build).await;
        }
        let computed = async {
            let _share = shared.heavy_reads.acquire(session.share()).await;
            blocking::compute_sliced(build).await
        };
        Box::pin(session.client.unless_gone(computed)).await.unwrap_or_else(cancelled)
    }
}

/// Returns the reply to a read whose client has gone.
pub(crate) fn cancelled() -> Value {
    Value::err("the command was cancelled, because its connection is closing")
}

/// Builds the reply to a read from its per-key results, and takes their entries.
pub(crate) fn read_reply(
    context: &Context,
    results: &mut [Result<ReadOk>],
    builder: ReadReplyBuilder,
) -> Value {
    if let Some(Err(error)) = results.iter().find(|result| result.is_err()) {
        return errors::to_reply(error);
    }
    let take = |ok: &mut ReadOk| ReadResult { entry: ok.entry.take(), time_ms: ok.time_ms };
    match results {
        [Ok(only)] => builder.build(context, &mut [take(only)]),
        _ => {
            let mut found = Vec::with_capacity(results.len());
            found.extend(results.iter_mut().flatten().map(take));
            builder.build(context, &mut found)
        }
    }
}

/// Builds the reply to a write from the results of its parts, such as one deletion for each key of a `DEL`.
/// If one failed and any may have been applied, the outcome of the whole write is unknown.
pub(crate) fn write_reply(
    context: &Context,
    results: impl ExactSizeIterator<Item = Result<WriteOk>>,
    builder: WriteReplyBuilder,
) -> Value {
    let mut applied = Few::with_capacity(results.len());
    let mut failed = Vec::new();
    for result in results {
        match result {
            Ok(ok) => applied.push(Applied { reply: ok.reply, time_ms: ok.time_ms }),
            Err(error) => failed.push(error),
        }
    }
    let Some(error) = failed.first() else { return builder.build(context, applied) };
    let none_applied = failed.iter().all(|error| error.outcome == Some(Outcome::NotApplied));
    let outcome = if none_applied && applied.is_empty() { Outcome::NotApplied } else { Outcome::Unknown };
    errors::to_reply(&Error { outcome: Some(outcome), ..error.clone() })
}

pub(crate) const UNKNOWN_IN_SCRIPT: &str = "Unknown Redis command called from script";

/// Returns Redis's error for an unknown command (`rejectCommandFormat` in `server.c`).
pub(crate) fn unknown_command(frame: &[bytes::Bytes]) -> Value {
    let mut arguments = String::new();
    for argument in &frame[1..] {
        if arguments.len() >= QUOTED_BYTES_MAX {
            break;
        }
        let remaining = QUOTED_BYTES_MAX - arguments.len();
        arguments += &format!("'{}' ", truncate_lossy(argument, remaining));
    }
    let name = quoted(&frame[0]);
    let reason = unsupported::reason(&frame[0]).map_or_else(String::new, |reason| format!("({reason})"));
    Value::err(format_args!("unknown command '{name}', with args beginning with: {arguments}{reason}"))
}

pub(crate) fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Value {
    let subcommand = quoted(subcommand);
    Value::err(format_args!("unknown subcommand '{subcommand}'. Try {command} HELP."))
}

pub(crate) fn quoted(bytes: &[u8]) -> Cow<'_, str> {
    truncate_lossy(bytes, QUOTED_BYTES_MAX)
}

fn truncate_lossy(bytes: &[u8], bytes_max: usize) -> Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(bytes_max)])
}

#[cfg(test)]
mod tests {
    use quorate_api::error::ErrorKind;
    use quorate_primitives::time::{GroupTime, UnixTime};
    use quorate_state::command::Reply;

    use super::*;

    #[track_caller]
    fn assert_outcome(results: &[Result<WriteOk>], expected: Option<Outcome>) {
        let context = Context {
            namespace: 0,
            databases: 1,
            value_bytes_max: 1,
            wall_ms: UnixTime::ZERO,
            seed: 0,
            caller: 0,
        };
        let builder = WriteReplyBuilder::new(|_, _| Value::Simple("OK"));
        let outcome = match write_reply(&context, results.iter().cloned(), builder) {
            Value::Error(text) if text.starts_with("UNKNOWN") => Some(Outcome::Unknown),
            Value::Error(_) => Some(Outcome::NotApplied),
            _ => None,
        };
        assert_eq!(outcome, expected);
    }

    #[test]
    fn partially_applied_write_is_unknown() {
        let done = || Ok(WriteOk::new(1, GroupTime::from_ms(1), Reply::Done));
        let refused = || Err(Error::not_applied(ErrorKind::NoLeader, "d"));
        let unknown = || Err(Error::unknown(ErrorKind::Timeout, "d"));
        assert_outcome(&[done(), done()], None);
        assert_outcome(&[refused()], Some(Outcome::NotApplied));
        assert_outcome(&[refused(), refused()], Some(Outcome::NotApplied));
        assert_outcome(&[refused(), done()], Some(Outcome::Unknown));
        assert_outcome(&[done(), refused()], Some(Outcome::Unknown));
        assert_outcome(&[refused(), unknown()], Some(Outcome::Unknown));
        assert_outcome(&[unknown()], Some(Outcome::Unknown));
    }

    #[test]
    fn unknown_command_error_quotes_truncated_arguments() {
        let arg = |text: &str| bytes::Bytes::copy_from_slice(text.as_bytes());
        let Value::Error(text) = unknown_command(&[arg("nosuch"), arg("a"), arg(&"b".repeat(200)), arg("c")])
        else {
            panic!("expected an error")
        };
        let Value::Error(unsupported) = unknown_command(&[arg("SwapDb")]) else {
            panic!("expected an error")
        };
        assert!(unsupported.contains("databases"), "{unsupported}");

        // At most 128 bytes are quoted, of which `'a' ` has taken four.
        let expected =
            format!("ERR unknown command 'nosuch', with args beginning with: 'a' '{}' ", "b".repeat(124));
        assert_eq!(text, expected);
    }
}
