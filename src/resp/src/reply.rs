//! Makes the answer of a command from the results of its parts, and the errors for commands that are refused.

use std::borrow::Cow;

use quorate_redis::commands::unsupported;
use quorate_redis::errors;
use quorate_redis::protocol::parse::Frame;
use quorate_redis::plan::{Applied, Context, Found, ReadShape, WriteShape};
use quorate_common::Few;
use quorate_redis::protocol::Value;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_util::outcome::Outcome;
use quorate_node::{ReadOk, WriteOk};

/// The longest part of a client's input that an error repeats, in bytes.
const QUOTED_BYTES_MAX: usize = 128;

/// Returns whether a read or write was not executed because the replies of its batch reached their limit.
pub(crate) fn was_full<T>(result: &Result<T>) -> bool {
    matches!(result, Err(error) if error.kind == ErrorKind::TooLarge)
}

/// Makes the answer of a read from all its parts. Takes every part from the iterator, even if one failed.
pub(crate) fn of_read(
    context: &Context,
    parts: impl ExactSizeIterator<Item = Result<ReadOk>>,
    shape: ReadShape,
) -> Value {
    let (found, failed) = apart(parts, |ok| Found { entry: ok.entry, time_ms: ok.time_ms });
    match failed.first() {
        None => shape.answer(context, found),
        Some(error) => errors::answer(error),
    }
}

/// Makes the answer of a write from all its parts. If a part failed and any other may have been applied, the
/// outcome of the whole write is unknown.
pub(crate) fn of_write(
    context: &Context,
    parts: impl ExactSizeIterator<Item = Result<WriteOk>>,
    shape: WriteShape,
) -> Value {
    let (applied, failed) = apart(parts, |ok| Applied { reply: ok.reply, time_ms: ok.time_ms });
    let Some(error) = failed.first() else { return shape.answer(context, applied) };
    let harmless = failed.iter().all(|error| error.outcome == Some(Outcome::NotApplied));
    let outcome = if harmless && applied.is_empty() { Outcome::NotApplied } else { Outcome::Unknown };
    errors::answer(&Error { outcome: Some(outcome), ..error.clone() })
}

/// Separates the results of the parts that succeeded from the errors of the others.
fn apart<P, T>(parts: impl ExactSizeIterator<Item = Result<P>>, of: impl Fn(P) -> T) -> (Few<T>, Vec<Error>) {
    let (mut done, mut failed) = (Few::with_capacity(parts.len()), Vec::new());
    for part in parts {
        match part {
            Ok(ok) => done.push(of(ok)),
            Err(error) => failed.push(error),
        }
    }
    (done, failed)
}

/// Returns the answer to an unknown command, in the words of Redis (`rejectCommandFormat` in `server.c`).
pub(crate) fn unknown(frame: &Frame) -> Value {
    let mut arguments = String::new();
    for argument in &frame[1..] {
        if arguments.len() >= QUOTED_BYTES_MAX {
            break;
        }
        let room = QUOTED_BYTES_MAX - arguments.len();
        arguments += &format!("'{}' ", beginning(argument, room));
    }
    let name = quoted(&frame[0]);
    let why = unsupported::why(&frame[0]).unwrap_or_default();
    Value::err(format_args!("unknown command '{name}', with args beginning with: {arguments}{why}"))
}

/// Returns a client's input, as far as an error repeats it.
pub(crate) fn quoted(bytes: &[u8]) -> Cow<'_, str> {
    beginning(bytes, QUOTED_BYTES_MAX)
}

fn beginning(bytes: &[u8], bytes_max: usize) -> Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(bytes_max)])
}

#[cfg(test)]
mod tests {
    use quorate_state::command::Reply;

    use super::*;

    #[track_caller]
    fn assert_outcome(parts: &[Result<WriteOk>], expected: Option<Outcome>) {
        let context = Context { namespace: 0, databases: 1, value_bytes_max: 1, wall_ms: 0, chance: 0 };
        let shape = WriteShape::new(|_, _| Value::Simple("OK"));
        let told = match of_write(&context, parts.iter().cloned(), shape) {
            Value::Error(text) if text.starts_with("UNKNOWN") => Some(Outcome::Unknown),
            Value::Error(_) => Some(Outcome::NotApplied),
            _ => None,
        };
        assert_eq!(told, expected);
    }

    #[test]
    fn a_write_of_which_a_part_may_have_happened_is_unknown() {
        let done = || Ok(WriteOk { group: 1, time_ms: 1, reply: Reply::Done });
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
    fn an_unknown_command_is_told_with_the_beginning_of_what_it_was_given() {
        let word = |text: &str| bytes::Bytes::copy_from_slice(text.as_bytes());
        let Value::Error(text) = unknown(&vec![word("nosuch"), word("a"), word(&"b".repeat(200)), word("c")])
        else {
            panic!("it is an error")
        };
        let Value::Error(told) = unknown(&vec![word("SwapDb")]) else { panic!("it is an error") };
        assert!(told.contains("databases"), "{told}");
        let expected =
            format!("ERR unknown command 'nosuch', with args beginning with: 'a' '{}' ", "b".repeat(124));
        assert_eq!(text, expected);
    }
}
