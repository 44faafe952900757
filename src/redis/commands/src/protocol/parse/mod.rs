//! The incremental parser for RESP requests: arrays of bulk strings, and inline commands.
//!
//! Guarantees:
//!
//! - The result does not depend on how the input is split into reads.
//! - Parsing resumes where the last read ended, instead of scanning the command again. No input causes a
//!   panic.
//! - A command that exceeds the [`Limits`] is discarded as it arrives.
//!
//! The rules and error texts are those of Redis 7 (`processMultibulkBuffer` and `processInlineBuffer` in
//! `networking.c`).

mod fast_path;
mod inline;

use bytes::{Buf, Bytes, BytesMut};
pub use inline::split as split_arguments;
use quorate_primitives::integer::parse_integer;

use crate::limits::{
    RESP_ANNOUNCED_ARGUMENTS_MAX, RESP_ANNOUNCED_BULK_BYTES_MAX, RESP_ARGUMENTS_MAX, RESP_LINE_BYTES_MAX,
    RESP_UNAUTHENTICATED_ARGUMENTS_MAX, RESP_UNAUTHENTICATED_BULK_BYTES_MAX, resp_command_bytes_max,
};

/// Arguments up to this length, in bytes, are copied out of the buffer while their command is incomplete.
/// Otherwise each of them could keep another buffer alive.
const COPIED_BYTES_MAX: usize = 512;
/// A client may announce many arguments without sending them, so capacity is reserved for at most this many.
const PREALLOCATED_ARGUMENTS_MAX: usize = 1024;
/// The length of `\r\n`.
const LINE_END: usize = 2;

/// One command: its name and its arguments.
pub type Frame = Vec<Bytes>;

/// A request that is malformed or too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments is not a number, or is too large.
    #[error("Protocol error: invalid multibulk length")]
    MultibulkLength,
    /// The length of an argument is not a number, is negative, or is too large.
    #[error("Protocol error: invalid bulk length")]
    BulkLength,
    /// Like `MultibulkLength`, under the limits for a client that has not authenticated.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// Like `BulkLength`, under the limits for a client that has not authenticated.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// An argument does not begin with `$`.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    NoBulk(u8),
    /// The line with the number of arguments is too long.
    #[error("Protocol error: too big mbulk count string")]
    LongMultibulkLength,
    /// The line with the length of an argument is too long.
    #[error("Protocol error: too big bulk count string")]
    LongBulkLength,
    /// An inline command has a quote that is not closed, or a closing quote without a space after it.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// An inline command is too long.
    #[error("Protocol error: too big inline request")]
    LongInline,
    /// The client speaks HTTP, TLS or another protocol. This may be a cross-protocol attack from a web page.
    #[error("Protocol error: this port speaks the Redis protocol")]
    Foreign,
    /// An argument is longer than a value may be.
    #[error("string exceeds maximum allowed size (proto-max-bulk-len)")]
    LongArgument,
    /// The command has too many arguments, or their total size is too large.
    #[error(
        "the command has too many arguments, or their total size is too large: the limits are {} arguments and {} bytes; \
         split it",
        RESP_ARGUMENTS_MAX,
        resp_command_bytes_max(0)
    )]
    LongCommand,
}

impl ProtocolError {
    /// Returns whether the connection must be closed after this error. It stays usable after an oversized
    /// command.
    pub const fn ends_connection(self) -> bool {
        !matches!(self, Self::LongArgument | Self::LongCommand)
    }

    /// Returns the error for a client that has not authenticated, which names the likely cause.
    pub const fn before_authentication(self) -> Self {
        match self {
            Self::MultibulkLength => Self::UnauthenticatedMultibulkLength,
            Self::BulkLength => Self::UnauthenticatedBulkLength,
            other => other,
        }
    }
}

/// The limits of one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of arguments, including the command name.
    pub arguments: usize,
    /// The longest argument, in bytes.
    pub bulk_bytes: usize,
    /// The longest inline command and the longest number, in bytes.
    pub line_bytes: usize,
    /// The longest command, in bytes.
    pub command_bytes: usize,
    /// The largest argument count that a client may declare without a protocol error. A command with more
    /// than `arguments` is discarded.
    pub announced_arguments: usize,
    /// The largest argument length that a client may declare without a protocol error, in bytes. A command
    /// with an argument longer than `bulk_bytes` is discarded.
    pub announced_bulk_bytes: usize,
}

impl Limits {
    /// Returns the limits of a server that takes values up to `value_bytes_max`.
    pub const fn for_values(value_bytes_max: usize) -> Self {
        Self {
            arguments: RESP_ARGUMENTS_MAX,
            bulk_bytes: if value_bytes_max > RESP_LINE_BYTES_MAX {
                value_bytes_max
            } else {
                RESP_LINE_BYTES_MAX
            },
            line_bytes: RESP_LINE_BYTES_MAX,
            command_bytes: resp_command_bytes_max(value_bytes_max),
            announced_arguments: RESP_ANNOUNCED_ARGUMENTS_MAX,
            announced_bulk_bytes: RESP_ANNOUNCED_BULK_BYTES_MAX,
        }
    }

    /// Returns the limits for an unauthenticated client. They match those of Redis and suffice for `AUTH`.
    pub const fn unauthenticated() -> Self {
        Self {
            arguments: RESP_UNAUTHENTICATED_ARGUMENTS_MAX,
            bulk_bytes: RESP_UNAUTHENTICATED_BULK_BYTES_MAX,
            line_bytes: RESP_UNAUTHENTICATED_BULK_BYTES_MAX,
            command_bytes: RESP_UNAUTHENTICATED_ARGUMENTS_MAX * RESP_UNAUTHENTICATED_BULK_BYTES_MAX,
            announced_arguments: RESP_UNAUTHENTICATED_ARGUMENTS_MAX,
            announced_bulk_bytes: RESP_UNAUTHENTICATED_BULK_BYTES_MAX,
        }
    }
}

/// The state of a partially received multibulk command.
#[derive(Debug, Clone)]
struct Multibulk {
    arguments: Frame,
    /// The number of arguments that are not complete yet.
    remaining: usize,
    /// The bytes still needed for the next argument, including its line end. `None` until its length is
    /// parsed.
    next: Option<usize>,
    /// The bytes of all arguments announced so far.
    bytes: usize,
    /// The reason why the whole command is discarded, if it is.
    too_long: Option<ProtocolError>,
    /// Like [`Parser::searched`], for the length lines of arguments.
    searched: usize,
}

/// Parses commands from the front of a growing buffer.
#[derive(Debug, Clone)]
pub struct Parser {
    limits: Limits,
    partial: Option<Multibulk>,
    /// The number of bytes at the front of the buffer that are known to hold no line end.
    searched: usize,
}

impl Parser {
    /// Creates the parser of a new connection.
    pub fn new(limits: Limits) -> Self {
        Self { limits, partial: None, searched: 0 }
    }

    /// Sets the limits that apply from now on.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Takes the next complete command from `buffer`, or returns `None` if more input is needed. Empty
    /// commands are skipped.
    ///
    /// # Errors
    /// If the request is malformed, the rest of the buffer is unusable. If the command was only too long,
    /// parsing can continue with the next one (see [`ProtocolError::ends_connection`]).
    #[inline]
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, ProtocolError> {
        loop {
            let frame = match (&mut self.partial, buffer.first()) {
                (Some(partial), _) => {
                    if partial.proceed(buffer, &self.limits)? {
                        self.partial.take().map(Multibulk::finish).transpose()?
                    } else {
                        None
                    }
                }
                (None, None) => None,
                (None, Some(b'*')) => {
                    if let Some(frame) = fast_path::take(buffer, &self.limits) {
                        self.searched = 0;
                        return Ok(Some(frame));
                    }

                    let Some(count) = self.count(buffer)? else { return Ok(None) };
                    if count > 0 {
                        self.partial = Some(Multibulk::new(count, &self.limits));
                    }
                    continue;
                }
                (None, Some(_)) => match self.inline(buffer)? {
                    Some(arguments) if arguments.is_empty() => continue,
                    inline => inline,
                },
            };

            return Ok(frame);
        }
    }

    /// Returns how many bytes of the current argument are missing, so that the caller can reserve capacity.
    pub fn missing_bytes(&self, buffer: &BytesMut) -> usize {
        let stored = self.partial.as_ref().filter(|partial| partial.too_long.is_none());
        stored.and_then(|partial| partial.next).map_or(0, |len| len.saturating_sub(buffer.len()))
    }

    /// Returns the number of arguments that the parser stores for an incomplete command, and their total
    /// bytes.
    pub fn stored_arguments(&self) -> (usize, usize) {
        let Some(partial) = self.partial.as_ref().filter(|partial| partial.too_long.is_none()) else {
            return (0, 0);
        };
        (partial.arguments.len(), partial.bytes.saturating_sub(partial.next.unwrap_or(0)))
    }

    /// Returns whether a command has begun but is incomplete.
    pub fn is_within_command(&self) -> bool {
        self.partial.is_some()
    }

    /// Reads the number of arguments, such as `*3`.
    fn count(&mut self, buffer: &mut BytesMut) -> Result<Option<usize>, ProtocolError> {
        let Some(end) = find(buffer, &mut self.searched, b'\r', self.limits.line_bytes) else {
            return incomplete_line(buffer, self.limits.line_bytes, ProtocolError::LongMultibulkLength);
        };
        let Some(count) = take_number(buffer, end, &mut self.searched) else { return Ok(None) };
        match count.map(|count| usize::try_from(count.max(0))) {
            // As in Redis, a negative count means no arguments.
            Some(Ok(count)) if count <= self.limits.announced_arguments => Ok(Some(count)),
            _ => Err(ProtocolError::MultibulkLength),
        }
    }

    fn inline(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, ProtocolError> {
        let Some(end) = find(buffer, &mut self.searched, b'\n', self.limits.line_bytes) else {
            return incomplete_line(buffer, self.limits.line_bytes, ProtocolError::LongInline);
        };
        let line = &buffer[..end];
        // Redis hangs after a NUL byte, so no Redis client sends one here. Every TLS handshake contains one
        // before any attacker-controlled data, so refusing it stops a web page from injecting commands over
        // HTTPS.
        if line.contains(&0) {
            return Err(ProtocolError::Foreign);
        }
        let args = inline::split(line.strip_suffix(b"\r").unwrap_or(line)).ok_or(ProtocolError::Quotes)?;
        buffer.advance(end + 1);
        Ok(Some(args))
    }
}

impl Multibulk {
    fn new(count: usize, limits: &Limits) -> Self {
        Self {
            arguments: Vec::with_capacity(count.min(PREALLOCATED_ARGUMENTS_MAX)),
            remaining: count,
            next: None,
            bytes: 0,
            too_long: (count > limits.arguments).then_some(ProtocolError::LongCommand),
            searched: 0,
        }
    }

    fn finish(self) -> Result<Frame, ProtocolError> {
        self.too_long.map_or(Ok(self.arguments), Err)
    }

    /// Consumes the arguments that have arrived. Returns whether the command is complete.
    fn proceed(&mut self, buffer: &mut BytesMut, limits: &Limits) -> Result<bool, ProtocolError> {
        while self.remaining > 0 {
            let len = match self.next {
                Some(len) => len,
                None => match self.length(buffer, limits)? {
                    Some(len) => *self.next.insert(len),
                    None => return Ok(false),
                },
            };
            let available = len.min(buffer.len());
            if self.too_long.is_some() {
                buffer.advance(available);
                self.next = Some(len - available);
            }
            if available < len {
                return Ok(false);
            }
            if self.too_long.is_none() {
                self.arguments.push(take_argument(buffer, len - LINE_END));
            }
            self.next = None;
            self.remaining -= 1;
        }
        Ok(true)
    }

    /// Reads the length of an argument, such as `$5`, and returns it with the line end included. As in Redis,
    /// the line end is two bytes, whatever they are.
    fn length(&mut self, buffer: &mut BytesMut, limits: &Limits) -> Result<Option<usize>, ProtocolError> {
        if let Some(&first) = buffer.first()
            && first != b'$'
        {
            return Err(ProtocolError::NoBulk(first));
        }
        let Some(end) = find(buffer, &mut self.searched, b'\r', limits.line_bytes) else {
            return incomplete_line(buffer, limits.line_bytes, ProtocolError::LongBulkLength);
        };
        let Some(len) = take_number(buffer, end, &mut self.searched) else { return Ok(None) };
        let len = len.and_then(|len| usize::try_from(len).ok());
        let len = len.filter(|len| *len <= limits.announced_bulk_bytes).ok_or(ProtocolError::BulkLength)?;
        self.bytes += len;
        if len > limits.bulk_bytes {
            self.discard(ProtocolError::LongArgument);
        } else if self.bytes > limits.command_bytes {
            self.discard(ProtocolError::LongCommand);
        }
        Ok(Some(len + LINE_END))
    }

    /// Discards the command, including the arguments that have yet to arrive.
    fn discard(&mut self, reason: ProtocolError) {
        self.too_long.get_or_insert(reason);
        self.arguments = Frame::new();
    }
}

/// Takes an argument and its line end. A large argument shares the buffer, a small one is copied out of it.
fn take_argument(buffer: &mut BytesMut, len: usize) -> Bytes {
    if len <= COPIED_BYTES_MAX {
        let argument = Bytes::copy_from_slice(&buffer[..len]);
        buffer.advance(len + LINE_END);
        return argument;
    }
    let argument = buffer.split_to(len).freeze();
    buffer.advance(LINE_END);
    argument
}

/// Finds `needle` in the first `bytes_max + 1` bytes, skipping those already `searched`.
fn find(buffer: &BytesMut, searched: &mut usize, needle: u8, bytes_max: usize) -> Option<usize> {
    let line = &buffer[..buffer.len().min(bytes_max + 1)];

    // The limit may have been lowered since the last search, when the client lost its authentication.
    let start = line.len().min(*searched);
    let found = line[start..].iter().position(|byte| *byte == needle).map(|at| start + at);
    *searched = if found.is_some() { 0 } else { line.len() };
    found
}

/// Handles an unterminated line: returns `None` if more input may complete it, or `too_long` if it is over
/// the limit.
fn incomplete_line<T>(
    buffer: &BytesMut,
    bytes_max: usize,
    too_long: ProtocolError,
) -> Result<Option<T>, ProtocolError> {
    if buffer.len() > bytes_max { Err(too_long) } else { Ok(None) }
}

/// Consumes a line of a type byte, a number, `\r` at `end`, and one more byte. The outer `Option` is `None`
/// if the last byte has not arrived, the inner one if the number is invalid.
fn take_number(buffer: &mut BytesMut, end: usize, searched: &mut usize) -> Option<Option<i64>> {
    if buffer.len() < end + LINE_END {
        *searched = end;
        return None;
    }
    let number = parse_integer(&buffer[1..end]);
    buffer.advance(end + LINE_END);
    Some(number)
}

#[cfg(test)]
mod tests;
