//! Parses the requests of the Redis protocol: arrays of bulk strings, and inline commands.
//!
//! Relies on nothing except the bytes. Guarantees: the commands are the same however the bytes are cut into
//! pieces. No byte of an incomplete command is searched twice. Nothing panics. No command takes more than its
//! [`Limits`]: a longer one is discarded as it comes. The rules and the error texts are those of Redis 7
//! (`networking.c`, `processMultibulkBuffer` and `processInlineBuffer`).

mod inline;
mod fast_path;

use bytes::{Buf, Bytes, BytesMut};

use quorate_common::limits::{RESP_ANNOUNCED_ARGUMENTS_MAX, RESP_ANNOUNCED_BULK_BYTES_MAX, RESP_ARGUMENTS_MAX, RESP_LINE_BYTES_MAX, RESP_STRANGER_ARGUMENTS_MAX, RESP_STRANGER_BULK_BYTES_MAX, resp_command_bytes_max};

/// Arguments up to this length, in bytes, are copied out of the buffer while their command is incomplete.
/// Otherwise each of them could keep another buffer alive.
const COPIED_BYTES_MAX: usize = 512;
/// The most arguments to reserve room for before they have come.
const ARGUMENTS_AHEAD_MAX: usize = 1024;
/// The length of `\r\n`.
const LINE_END: usize = 2;

/// One command: its name and its arguments.
pub type Frame = Vec<Bytes>;

/// An error in a request: it is malformed, or it cannot be carried out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments is not a number, or is too large.
    #[error("Protocol error: invalid multibulk length")]
    MultibulkLength,
    /// The length of an argument is not a number, is negative, or is too large.
    #[error("Protocol error: invalid bulk length")]
    BulkLength,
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
    /// The client speaks HTTP, TLS or another protocol. Perhaps a web page reaches this node through
    /// somebody's browser.
    #[error("Protocol error: this port speaks the Redis protocol")]
    Foreign,
    /// An argument is longer than a value may be.
    #[error("string exceeds maximum allowed size (proto-max-bulk-len)")]
    LongArgument,
    /// The command has too many arguments, or they are too long together.
    #[error("the command has too many arguments, or they are too long together")]
    LongCommand,
}

impl ProtocolError {
    /// Returns whether the connection is of no use after this error. After a command that was only too long,
    /// the connection goes on.
    pub const fn ends_connection(self) -> bool {
        !matches!(self, Self::LongArgument | Self::LongCommand)
    }
}

/// The limits of one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The most arguments, the name included.
    pub arguments: usize,
    /// The longest argument, in bytes.
    pub bulk_bytes: usize,
    /// The longest inline command and the longest number, in bytes.
    pub line_bytes: usize,
    /// The longest command, in bytes.
    pub command_bytes: usize,
    /// The most arguments a client may announce. A command with more than `arguments` is discarded.
    pub announced_arguments: usize,
    /// The longest argument a client may announce, in bytes. A command with one longer than `bulk_bytes` is
    /// discarded.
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

    /// Returns the limits for a client that still has to authenticate: enough for that, and the same as in
    /// Redis.
    pub const fn for_strangers() -> Self {
        Self {
            arguments: RESP_STRANGER_ARGUMENTS_MAX,
            bulk_bytes: RESP_STRANGER_BULK_BYTES_MAX,
            line_bytes: RESP_STRANGER_BULK_BYTES_MAX,
            command_bytes: RESP_STRANGER_ARGUMENTS_MAX * RESP_STRANGER_BULK_BYTES_MAX,
            announced_arguments: RESP_STRANGER_ARGUMENTS_MAX,
            announced_bulk_bytes: RESP_STRANGER_BULK_BYTES_MAX,
        }
    }
}

/// The parser's state within a command whose arguments come one by one.
#[derive(Debug)]
struct Multibulk {
    arguments: Frame,
    /// The number of arguments that have not come yet.
    left: usize,
    /// The number of bytes still to take for the next argument and its line end. `None` until the length is
    /// read.
    next: Option<usize>,
    /// The bytes of all arguments announced so far.
    bytes: usize,
    /// The reason why the whole command is discarded, if it is.
    too_long: Option<ProtocolError>,
    /// The same as [`Parser::searched`], while the arguments come.
    searched: usize,
}

/// Takes commands from the front of a buffer that grows at its end.
#[derive(Debug)]
pub struct Parser {
    limits: Limits,
    open: Option<Multibulk>,
    /// The number of bytes at the front of the buffer that are known to hold no line end.
    searched: usize,
}

impl Parser {
    /// Creates the parser of a new connection.
    pub fn new(limits: Limits) -> Self {
        Self { limits, open: None, searched: 0 }
    }

    /// Sets the limits that apply from now on.
    pub fn limit(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Takes the next complete command from `buffer`. Returns `None` if the command is incomplete. Skips
    /// commands without arguments, which clients may send.
    ///
    /// # Errors
    /// Fails if the request is malformed. Then the rest of the buffer means nothing. Also fails if the
    /// command was too long. Then the next command follows (see [`ProtocolError::ends_connection`]).
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, ProtocolError> {
        self.next_in(buffer, Frame::new)
    }

    /// Does the same as [`Self::next`], but puts the arguments into the caller's frame `empty`.
    pub fn next_in(
        &mut self,
        buffer: &mut BytesMut,
        empty: impl FnOnce() -> Frame,
    ) -> Result<Option<Frame>, ProtocolError> {
        loop {
            let frame = match (&mut self.open, buffer.first()) {
                (Some(open), _) => match open.proceed(buffer, &self.limits)? {
                    true => self.open.take().map(Multibulk::whole).transpose()?,
                    false => None,
                },
                (None, None) => None,
                (None, Some(b'*')) => {
                    if let Some(command) = fast_path::find(buffer, &self.limits) {
                        self.searched = 0;
                        return Ok(Some(command.take(buffer, empty())));
                    }
                    let Some(count) = self.count(buffer)? else { return Ok(None) };
                    if count > 0 {
                        self.open = Some(Multibulk::of(count, &self.limits));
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

    /// Returns how many bytes of the current argument are still to come, so that the caller can make room for
    /// them.
    pub fn missing_bytes(&self, buffer: &BytesMut) -> usize {
        let kept = self.open.as_ref().filter(|open| open.too_long.is_none());
        kept.and_then(|open| open.next).map_or(0, |len| len.saturating_sub(buffer.len()))
    }

    /// Returns the number of arguments that the parser stores for an incomplete command, and their total bytes.
    pub fn stored_arguments(&self) -> (usize, usize) {
        let Some(open) = self.open.as_ref().filter(|open| open.too_long.is_none()) else { return (0, 0) };
        (open.arguments.len(), open.bytes.saturating_sub(open.next.unwrap_or(0)))
    }

    /// Returns whether a command has begun but is incomplete.
    pub fn is_within_command(&self) -> bool {
        self.open.is_some()
    }

    /// Reads the number of arguments, such as `*3`.
    fn count(&mut self, buffer: &mut BytesMut) -> Result<Option<usize>, ProtocolError> {
        let Some(end) = find(buffer, &mut self.searched, b'\r', self.limits.line_bytes) else {
            return not_yet(buffer, self.limits.line_bytes, ProtocolError::LongMultibulkLength);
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
            return not_yet(buffer, self.limits.line_bytes, ProtocolError::LongInline);
        };
        let line = &buffer[..end];
        // Redis waits for ever after a zero byte. Every TLS handshake has one before anything that an
        // attacker can choose.
        if line.contains(&0) {
            return Err(ProtocolError::Foreign);
        }
        let words = inline::split(line.strip_suffix(b"\r").unwrap_or(line)).ok_or(ProtocolError::Quotes)?;
        buffer.advance(end + 1);
        Ok(Some(words))
    }
}

impl Multibulk {
    fn of(count: usize, limits: &Limits) -> Self {
        Self {
            arguments: Vec::with_capacity(count.min(ARGUMENTS_AHEAD_MAX)),
            left: count,
            next: None,
            bytes: 0,
            too_long: (count > limits.arguments).then_some(ProtocolError::LongCommand),
            searched: 0,
        }
    }

    /// Returns the command, or the reason why it was discarded.
    fn whole(self) -> Result<Frame, ProtocolError> {
        self.too_long.map_or(Ok(self.arguments), Err)
    }

    /// Takes the arguments that have come. Returns whether the command is complete.
    fn proceed(&mut self, buffer: &mut BytesMut, limits: &Limits) -> Result<bool, ProtocolError> {
        while self.left > 0 {
            let len = match self.next {
                Some(len) => len,
                None => match self.length(buffer, limits)? {
                    Some(len) => *self.next.insert(len),
                    None => return Ok(false),
                },
            };
            let there = len.min(buffer.len());
            if self.too_long.is_some() {
                buffer.advance(there);
                self.next = Some(len - there);
            }
            if there < len {
                return Ok(false);
            }
            if self.too_long.is_none() {
                self.arguments.push(take_argument(buffer, len - LINE_END));
            }
            self.next = None;
            self.left -= 1;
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
            return not_yet(buffer, limits.line_bytes, ProtocolError::LongBulkLength);
        };
        let Some(len) = take_number(buffer, end, &mut self.searched) else { return Ok(None) };
        let len = len.and_then(|len| usize::try_from(len).ok());
        let len = len.filter(|len| *len <= limits.announced_bulk_bytes).ok_or(ProtocolError::BulkLength)?;
        self.bytes += len;
        if len > limits.bulk_bytes {
            self.throw_away(ProtocolError::LongArgument);
        } else if self.bytes > limits.command_bytes {
            self.throw_away(ProtocolError::LongCommand);
        }
        Ok(Some(len + LINE_END))
    }

    /// Discards the command: the arguments that have come, and those that will.
    fn throw_away(&mut self, why: ProtocolError) {
        self.too_long.get_or_insert(why);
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

/// Finds the first byte `wanted` among the first `bytes_max + 1` bytes. Skips the bytes that were already
/// `searched`.
fn find(buffer: &BytesMut, searched: &mut usize, wanted: u8, bytes_max: usize) -> Option<usize> {
    let line = &buffer[..buffer.len().min(bytes_max + 1)];
    let found = line[*searched..].iter().position(|byte| *byte == wanted).map(|at| *searched + at);
    *searched = if found.is_some() { 0 } else { line.len() };
    found
}

/// Handles a line without an end: returns `None` if more may come, and `too_long` if the line is too long.
fn not_yet<T>(
    buffer: &BytesMut,
    bytes_max: usize,
    too_long: ProtocolError,
) -> Result<Option<T>, ProtocolError> {
    if buffer.len() > bytes_max { Err(too_long) } else { Ok(None) }
}

/// Takes a line: a type byte, a number and, at `end`, `\r` and one more byte. The inner `Option` is `None` if
/// the number is invalid. The outer one is `None` if the last byte has not come yet.
fn take_number(buffer: &mut BytesMut, end: usize, searched: &mut usize) -> Option<Option<i64>> {
    if buffer.len() < end + LINE_END {
        *searched = end;
        return None;
    }
    let number = number(&buffer[1..end]);
    buffer.advance(end + LINE_END);
    Some(number)
}

/// Parses a whole number as Redis does (`string2ll`): no plus sign, no leading zeros, no spaces.
fn number(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let plain = match digits {
        [b'0'] => text.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    std::str::from_utf8(text).ok().filter(|_| plain)?.parse().ok()
}

#[cfg(test)]
mod tests;
