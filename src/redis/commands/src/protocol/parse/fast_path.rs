//! The parser's fast path, for a complete and canonically encoded command.
//!
//! The general parser handles all other input, including errors. It gives the same result for any command
//! that the fast path accepts.

use std::ops::Range;

use bytes::{Buf, BytesMut};
use smallvec::SmallVec;

use super::{Frame, LINE_END, Limits};

/// The largest length on the fast path.
const NUMBER_MAX: usize = 999_999_999;
/// The positions of this many arguments need no allocation.
const INLINE_ARGUMENTS_MAX: usize = 32;

/// Moves the command at the front of `buffer` into a frame, if it is complete and within the limits.
/// The arguments share the buffer, so code that keeps one for longer than its batch of commands must copy it.
#[inline]
pub(super) fn take(buffer: &mut BytesMut, limits: &Limits) -> Option<Frame> {
    let (count, mut at) =
        number(buffer, 0, b'*').filter(|(count, _)| (1..=limits.arguments).contains(count))?;
    let mut ranges = SmallVec::<Range<usize>, INLINE_ARGUMENTS_MAX>::new();
    let mut bytes = 0;
    for _ in 0..count {
        let (len, start) = number(buffer, at, b'$')?;

        // As in Redis and the general parser, the two bytes after an argument are skipped without a check.
        at = start + len + LINE_END;
        bytes += len;
        if at > buffer.len() || len > limits.bulk_bytes || bytes > limits.command_bytes {
            return None;
        }
        ranges.push(start..start + len);
    }
    let (last, others) = ranges.split_last()?;
    let mut command = buffer.split_to(at).freeze();
    let mut frame = Frame::with_capacity(count);
    for range in others {
        frame.push(command.slice(range.clone()));
    }
    // The last argument takes over the command's reference to the buffer.
    command.truncate(last.end);
    command.advance(last.start);
    frame.push(command);
    Some(frame)
}

/// Returns the number on the line that begins at `at` with `kind`, and where the next line begins.
#[inline(always)]
fn number(bytes: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let [first, digit @ b'0'..=b'9', rest @ ..] = bytes.get(at..)? else { return None };
    let mut number = usize::from(digit - b'0');
    let mut rest = rest;
    // A number that begins with 0 has no further digits.
    while let [digit @ b'0'..=b'9', after @ ..] = rest
        && (1..=NUMBER_MAX / 10).contains(&number)
    {
        number = number * 10 + usize::from(digit - b'0');
        rest = after;
    }
    (*first == kind && rest.starts_with(b"\r\n")).then_some((number, bytes.len() - rest.len() + LINE_END))
}
