//! The parser's fast path, for a complete and canonically encoded command.
//!
//! The general parser handles all other input, including errors. It gives the same result for any command
//! that the fast path accepts.

use std::ops::Range;

use bytes::BytesMut;

use super::{Frame, LINE_END, Limits};

/// The maximum number of digits in a length on the fast path.
const DIGITS_MAX: usize = 9;

/// A complete command at the front of a buffer.
pub(super) struct CompleteCommand {
    count: usize,
    end: usize,
}

pub(super) fn find(buffer: &[u8], limits: &Limits) -> Option<CompleteCommand> {
    let (mut count, mut bytes) = (0, 0);
    let end = walk(buffer, |argument| {
        count += 1;
        bytes += argument.len();
        argument.len() <= limits.bulk_bytes && count <= limits.arguments && bytes <= limits.command_bytes
    })?;
    Some(CompleteCommand { count, end })
}

impl CompleteCommand {
    /// Moves the command from `buffer` into the empty frame `arguments`. The arguments share the buffer, so
    /// code that keeps one for longer than its batch of commands must copy it.
    pub(super) fn take(self, buffer: &mut BytesMut, mut arguments: Frame) -> Frame {
        let command = buffer.split_to(self.end).freeze();
        arguments.reserve_exact(self.count);
        walk(&command, |argument| {
            arguments.push(command.slice(argument));
            true
        });
        arguments
    }
}

/// Returns where a command ends, if it is complete. Calls `each` for every argument, and returns `None` when
/// `each` returns `false`.
fn walk(bytes: &[u8], mut each: impl FnMut(Range<usize>) -> bool) -> Option<usize> {
    let (count, mut at) = number(bytes, 0, b'*')?;
    for _ in 0..count {
        let (len, start) = number(bytes, at, b'$')?;
        at = start + len + LINE_END;
        if at > bytes.len() || !each(start..start + len) {
            return None;
        }
    }
    (count > 0).then_some(at)
}

/// Returns the number on the line that begins at `at` with `kind`, and where the next line begins.
fn number(bytes: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let line = bytes.get(at..).and_then(|line| line.strip_prefix(&[kind]))?;
    let mut number = 0;
    for (digits, byte) in line.iter().enumerate().take(DIGITS_MAX + 1) {
        match byte {
            b'0'..=b'9' => number = number * 10 + usize::from(byte - b'0'),
            b'\r' if digits > 0 && line.get(digits + 1) == Some(&b'\n') => {
                let is_canonical = digits == 1 || line[0] != b'0';
                return is_canonical.then_some((number, at + 1 + digits + LINE_END));
            }
            _ => return None,
        }
    }
    None
}
