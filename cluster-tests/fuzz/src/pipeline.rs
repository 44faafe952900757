//! Fuzz target for the RESP parser.

use bytes::{Bytes, BytesMut};
use quorate_commands::protocol::parse::{Frame, Limits, Parser, ProtocolError};
use quorate_test_resp::push_command;

/// Parser limits, small enough that inputs of a few hundred bytes reach all of them. A command beyond
/// `arguments` or `bulk_bytes` is only discarded, whereas declaring more than an `announced_` limit is a
/// protocol error.
pub const LIMITS: Limits = Limits {
    arguments: 20,
    bulk_bytes: 300,
    line_bytes: 60,
    command_bytes: 500,
    announced_arguments: 40,
    announced_bulk_bytes: 400,
};
/// Bytes of `\r\n`.
const LINE_END: usize = 2;
/// Maximum size of the chunks that an input is split into, in bytes. Slightly more than the longest number
/// plus CRLF.
const CHUNK_BYTES_MAX: usize = 24;

/// The parser's output: the commands (`-` for one that was too long) and the fatal error, if any.
pub type Parsed = (Vec<Frame>, Option<ProtocolError>);

/// Parses `bytes` both at once and in chunks.
///
/// # Panics
/// If a property is violated.
pub fn check(bytes: &[u8]) {
    let expected = parse([bytes]);
    assert_eq!(
        parse(split_into_chunks(bytes)),
        expected,
        "{} parses differently when split into chunks",
        bytes.escape_ascii()
    );
    let (frames, _) = &expected;
    assert_bounded(frames, bytes);
    assert_round_trip(frames);
}

/// Parses all commands from a sequence of chunks.
pub fn parse<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> Parsed {
    let mut parser = Parser::new(LIMITS);
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        loop {
            match parser.next(&mut buffer) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) if !error.ends_connection() => frames.push(vec![Bytes::from_static(b"-")]),
                Err(error) => return (frames, Some(error)),
            }
        }
        assert!(
            parser.missing_bytes(&buffer) <= LIMITS.bulk_bytes + LINE_END,
            "the parser reserves more than one argument"
        );
        let buffered_max =
            if parser.is_within_command() { LIMITS.bulk_bytes } else { LIMITS.line_bytes } + LINE_END;
        assert!(buffer.len() <= buffered_max, "{} bytes of incomplete input are buffered", buffer.len());
    }
    (frames, None)
}

/// Splits `bytes` at pseudo-random offsets derived from the content. One input in four is split into single
/// bytes.
fn split_into_chunks(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let sum =
        bytes.iter().fold(bytes.len(), |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(*byte)));
    let len_max = if sum.is_multiple_of(4) { 1 } else { CHUNK_BYTES_MAX };
    let mut rest = bytes;
    let mut next = sum;
    std::iter::from_fn(move || {
        next = next.wrapping_mul(0x2545_f491_4f6c_dd1d).wrapping_add(1);
        let len = (1 + (next >> 32) % len_max).min(rest.len());
        let chunk;
        (chunk, rest) = rest.split_at(len);
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// Asserts that no command is empty or exceeds the limits, and that their total size is at most the input
/// size.
fn assert_bounded(frames: &[Frame], bytes: &[u8]) {
    let mut all = 0;
    for frame in frames {
        let long: usize = frame.iter().map(Bytes::len).sum();
        assert!(!frame.is_empty() && long <= LIMITS.command_bytes, "{frame:?}");
        // An inline command has at most one argument per two bytes of its line.
        assert!(frame.len() <= LIMITS.arguments.max(LIMITS.line_bytes.div_ceil(2)), "{frame:?}");
        all += long + frame.len();
    }
    assert!(all <= bytes.len(), "{} bytes of commands in {}", all, bytes.escape_ascii());
}

/// Asserts that the commands survive being re-encoded as arrays of bulk strings and parsed again.
fn assert_round_trip(frames: &[Frame]) {
    let fits = |frame: &&Frame| frame.len() <= LIMITS.arguments;
    let frames: Vec<Frame> = frames.iter().filter(fits).cloned().collect();
    let mut bytes = Vec::new();
    for frame in &frames {
        push_command(frame, &mut bytes);
    }
    assert_eq!(parse([&bytes[..]]), (frames, None), "{}", bytes.escape_ascii());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutate::{Mutator, run};

    #[test]
    #[ignore = "slow: over a second of CPU time"]
    fn mutated_pipelines_satisfy_all_properties() {
        run(200_000, Mutator::pipeline, check);
    }

    #[test]
    fn chunks_concatenate_to_the_input() {
        for bytes in [&b""[..], b"a", b"*1\r\n$4\r\nPING\r\n", &[7; 1000]] {
            assert_eq!(split_into_chunks(bytes).collect::<Vec<_>>().concat(), bytes);
        }
    }

    /// Inputs must get past the command header, or fuzzing would exercise little.
    #[test]
    fn mutated_pipelines_cover_commands_and_errors() {
        let mut valid = 0;
        let mut commands = 0;
        let mut errors = std::collections::BTreeSet::new();
        for number in 0..20_000 {
            let (frames, error) = parse([&Mutator::of(number).pipeline()[..]]);
            valid += usize::from(error.is_none());
            commands += frames.len();
            errors.extend(error.map(|error| error.to_string()));
        }
        assert!(valid > 5_000 && commands > 20_000, "{valid} without an error, {commands} commands");

        // The error for an unexpected byte quotes that byte, so there can be more messages than kinds of
        // error.
        assert!(errors.len() >= 8 + 10, "{errors:?}");
    }
}
