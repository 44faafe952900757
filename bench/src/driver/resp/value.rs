//! Parsing and encoding of RESP2 values and commands, plus RESP3's null.

use anyhow::{Context, bail, ensure};

use crate::driver::Reply;
use crate::driver::http::find;

/// Longest line, bytes.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The maximum nesting depth of arrays.
const DEPTH_MAX: usize = 8;
/// Most elements of an array.
const ELEMENTS_MAX: usize = 1 << 20;

/// A RESP value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Array(Vec<Value>),
    Null,
}

impl Value {
    /// Parses the value at the start of `input`, and returns it with its length. Returns `None` if it is
    /// incomplete.
    pub(crate) fn read(input: &[u8]) -> anyhow::Result<Option<(Self, usize)>> {
        Self::read_within(input, DEPTH_MAX)
    }

    fn read_within(input: &[u8], depth: usize) -> anyhow::Result<Option<(Self, usize)>> {
        let Some(end) = find(&input[..input.len().min(LINE_BYTES_MAX)], b"\r\n") else {
            ensure!(input.len() < LINE_BYTES_MAX, "a line is longer than {LINE_BYTES_MAX} bytes");
            return Ok(None);
        };
        let Some((kind, line)) = input[..end].split_first() else { bail!("empty RESP line") };
        let text = std::str::from_utf8(line).context("RESP line is not UTF-8")?;
        let value = match kind {
            b'+' => Self::Simple(text.to_owned()),
            b'-' => Self::Error(text.to_owned()),
            b':' => Self::Integer(text.parse().with_context(|| format!("the number {text:?}"))?),
            b'_' => Self::Null,
            b'$' => return Self::bulk(length(text)?, input, end + 2),
            b'*' => return Self::array(length(text)?, input, end + 2, depth),
            _ => bail!("{:?} is not a RESP value", String::from_utf8_lossy(&input[..end])),
        };
        Ok(Some((value, end + 2)))
    }

    fn bulk(length: Option<usize>, input: &[u8], begin: usize) -> anyhow::Result<Option<(Self, usize)>> {
        let Some(length) = length else { return Ok(Some((Self::Null, begin))) };
        let end = begin.saturating_add(length);
        let Some(tail) = input.get(end..end.saturating_add(2)) else { return Ok(None) };
        ensure!(tail == b"\r\n", "bulk string is not followed by CRLF");
        Ok(Some((Self::Bulk(input[begin..end].to_vec()), end + 2)))
    }

    fn array(
        length: Option<usize>,
        input: &[u8],
        begin: usize,
        depth: usize,
    ) -> anyhow::Result<Option<(Self, usize)>> {
        let Some(length) = length else { return Ok(Some((Self::Null, begin))) };
        ensure!(depth > 0, "arrays are nested more than {DEPTH_MAX} deep");
        ensure!(length <= ELEMENTS_MAX, "array of {length} elements is too long");
        let (mut elements, mut at) = (Vec::new(), begin);
        for _ in 0..length {
            let Some((element, used)) = Self::read_within(&input[at..], depth - 1)? else { return Ok(None) };
            elements.push(element);
            at += used;
        }
        Ok(Some((Self::Array(elements), at)))
    }
}

/// A length; `-1` is the null of RESP2.
fn length(text: &str) -> anyhow::Result<Option<usize>> {
    if text == "-1" {
        return Ok(None);
    }
    text.parse().map(Some).with_context(|| format!("the length {text:?}"))
}

/// The fast path for `+OK` and complete bulk strings, which are nearly all replies. Returns `None` for
/// anything else.
pub(crate) fn decode_fast(input: &[u8]) -> Option<(Reply, usize)> {
    if input.starts_with(b"+OK\r\n") {
        return Some((Reply::Done, 5));
    }
    let digits = input.strip_prefix(b"$")?;
    let line = find(&digits[..digits.len().min(12)], b"\r\n")?;
    let length: usize = std::str::from_utf8(&digits[..line]).ok()?.parse().ok()?;
    let end = line + 3 + length;
    (input.get(end..end + 2)? == b"\r\n").then_some((Reply::Done, end + 2))
}

/// Appends a command as an array of strings.
pub(crate) fn command(args: &[&[u8]], out: &mut Vec<u8>) {
    push_length(b'*', args.len(), out);
    args.iter().for_each(|arg| push_bulk(arg, out));
}

/// Appends a string with its length.
pub(crate) fn push_bulk(bytes: &[u8], out: &mut Vec<u8>) {
    push_length(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a line with a length.
pub(crate) fn push_length(kind: u8, length: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(length.to_string().as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_read_back_as_arrays_of_strings() {
        let mut bytes = Vec::new();
        command(&[b"SET", b"a\r\nb", b""], &mut bytes);
        let args = ["SET", "a\r\nb", ""].map(|arg| Value::Bulk(arg.as_bytes().to_vec()));
        assert_eq!(Value::read(&bytes).unwrap(), Some((Value::Array(args.to_vec()), bytes.len())));
    }

    #[test]
    fn every_type_is_parsed_once_complete() {
        let nested = Value::Array(vec![
            Value::Integer(-5),
            Value::Array(vec![Value::Null, Value::Simple("x".into())]),
            Value::Bulk(b"yz".to_vec()),
        ]);
        for (bytes, value) in [
            (&b"+OK\r\n"[..], Value::Simple("OK".into())),
            (b"-ERR no\r\n", Value::Error("ERR no".into())),
            (b"*-1\r\n", Value::Null),
            (b"*3\r\n:-5\r\n*2\r\n$-1\r\n+x\r\n$2\r\nyz\r\n", nested),
        ] {
            for cut in 0..bytes.len() {
                assert_eq!(Value::read(&bytes[..cut]).unwrap(), None, "{value:?} cut at {cut}");
            }
            assert_eq!(Value::read(bytes).unwrap(), Some((value, bytes.len())));
        }
    }

    #[test]
    fn protocol_violations_are_rejected() {
        let deep = b"*1\r\n".repeat(DEPTH_MAX + 2);
        let long = vec![b'+'; LINE_BYTES_MAX + 1];
        for input in
            [&b"\r\n"[..], b"!x\r\n", b":x\r\n", b"$-2\r\n", b"$1\r\nabc\r\n", b"*9999999\r\n", &deep, &long]
        {
            assert!(
                Value::read(input).is_err(),
                "{}",
                String::from_utf8_lossy(&input[..input.len().min(20)])
            );
        }
    }

    #[test]
    fn fast_path_agrees_with_the_full_parser() {
        for input in [&b"+OK\r\n"[..], b"$3\r\nabc\r\n", b"$0\r\n\r\n+OK\r\n"] {
            assert_eq!(decode_fast(input).unwrap().1, Value::read(input).unwrap().unwrap().1);
        }
        for input in [&b"$-1\r\n"[..], b"+QUEUED\r\n", b"-ERR\r\n", b"$3\r\nab", b"$3\r\nabcde", b""] {
            assert_eq!(decode_fast(input), None);
        }
    }
}
