//! Reads the commands of an append-only file.

use std::collections::VecDeque;
use std::io::Read;

use anyhow::{anyhow, bail};
use bytes::BytesMut;
use quorate_commands::protocol::parse::{Frame, Limits, Parser};

use crate::limits::FIRST_START_READ_BYTES;

/// Yields the commands in order, without `MULTI` and `EXEC`. As in Redis, a transaction without its `EXEC`
/// is left out.
pub(super) struct CommandLog<R> {
    file: R,
    parser: Parser,
    input: BytesMut,
    /// The commands since `MULTI`.
    transaction: Option<VecDeque<Frame>>,
    /// The commands of a transaction whose `EXEC` was read, and that have not been returned yet.
    committed: VecDeque<Frame>,
}

impl<R: Read> CommandLog<R> {
    pub(super) fn new(file: R, value_bytes_max: usize) -> Self {
        let parser = Parser::new(Limits::for_values(value_bytes_max));
        Self { file, parser, input: BytesMut::new(), transaction: None, committed: VecDeque::new() }
    }

    /// Returns the next command, or `None` at the end of the file.
    pub(super) fn next_command(&mut self) -> anyhow::Result<Option<Frame>> {
        while self.committed.is_empty() {
            let Some(frame) = self.next_frame()? else { break };
            let is = |name: &str| frame[0].eq_ignore_ascii_case(name.as_bytes());
            match &mut self.transaction {
                // An annotation, such as a timestamp.
                _ if frame[0].starts_with(b"#") => {}
                None if is("multi") => self.transaction = Some(VecDeque::new()),
                None => return Ok(Some(frame)),
                Some(_) if is("exec") => self.committed = self.transaction.take().unwrap_or_default(),
                Some(queued) => queued.push_back(frame),
            }
        }
        Ok(self.committed.pop_front())
    }

    /// Returns whether the file has ended within a command or a transaction.
    pub(super) fn is_truncated(&self) -> bool {
        self.transaction.is_some() || self.parser.is_within_command() || !self.input.is_empty()
    }

    fn next_frame(&mut self) -> anyhow::Result<Option<Frame>> {
        loop {
            // A command begins with `*` and an annotation with `#`. The parser would treat anything else as
            // an inline command.
            let first = self.input.first().filter(|_| !self.parser.is_within_command());
            if first.is_some_and(|byte| !matches!(byte, b'*' | b'#')) {
                bail!("it contains something that is not a command; check it with redis-check-aof");
            }
            let frame = self.parser.next(&mut self.input);
            if let Some(frame) =
                frame.map_err(|error| anyhow!("a command is corrupt or above --value-max: {error}"))?
            {
                return Ok(Some(frame));
            }
            let mut chunk = Vec::new();
            if self.file.by_ref().take(FIRST_START_READ_BYTES).read_to_end(&mut chunk)? == 0 {
                return Ok(None);
            }
            self.input.extend_from_slice(&chunk);
        }
    }
}

/// Removes `LIMIT` from `XADD` and `XTRIM`. Redis logs an approximate trim as the equivalent exact trim,
/// but leaves `LIMIT` in the command. A client may not combine `LIMIT` with an exact trim, so the replay
/// would fail.
pub(super) fn remove_trim_limit(frame: &mut Frame) {
    if !(frame[0].eq_ignore_ascii_case(b"xadd") || frame[0].eq_ignore_ascii_case(b"xtrim")) {
        return;
    }

    // The options begin after the command's name and the key.
    let mut at = 2;
    while at + 1 < frame.len() {
        match &frame[at].to_ascii_lowercase()[..] {
            b"limit" => drop(frame.drain(at..at + 2)),
            b"maxlen" | b"minid" => at += if frame[at + 1] == "=" { 3 } else { 2 },
            b"nomkstream" | b"keepref" | b"delref" | b"acked" => at += 1,
            _ => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the commands, which each have one word, and whether the file is truncated.
    fn read(file: &str) -> anyhow::Result<(String, bool)> {
        let mut log = CommandLog::new(file.as_bytes(), 1024);
        let mut names = String::new();
        while let Some(frame) = log.next_command()? {
            names += &String::from_utf8_lossy(&frame[0]);
        }
        Ok((names, log.is_truncated()))
    }

    #[test]
    fn limit_is_removed_only_from_the_options() {
        let frame = |command: &'static str| -> Frame { command.split(' ').map(Into::into).collect() };
        for (logged, replayed) in [
            ("XADD s NOMKSTREAM MAXLEN = 2 LIMIT 9 1-1 limit 1", "XADD s NOMKSTREAM MAXLEN = 2 1-1 limit 1"),
            ("XTRIM limit MINID = 1-1 LIMIT 9", "XTRIM limit MINID = 1-1"),
        ] {
            let mut logged = frame(logged);
            remove_trim_limit(&mut logged);
            assert_eq!(logged, frame(replayed));
        }
    }

    #[test]
    fn only_complete_commands_and_transactions_are_read() {
        let [a, b, multi, exec] =
            ["a", "b", "MULTI", "EXEC"].map(|name| format!("*1\r\n${}\r\n{name}\r\n", name.len()));
        assert_eq!(read(&format!("#TS:1\r\n{a}{multi}{b}{a}{exec}{b}")).unwrap(), ("abab".into(), false));
        assert_eq!(read(&format!("{a}{multi}{b}")).unwrap(), ("a".into(), true));
        for len in 1..b.len() {
            assert_eq!(read(&format!("{a}{}", &b[..len])).unwrap(), ("a".into(), true), "{len}");
        }
        assert!(read(&format!("{a}garbage\r\n{b}")).is_err());
    }
}
