//! Strict parsing of RESP2 and RESP3 values, and encoding of commands.

use std::fmt::{self, Display};
use std::io::{self, ErrorKind};
use std::str::FromStr;

/// The length at which [`Value::read`] stops waiting for the end of a line.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The maximum nesting depth in [`Value::read`].
const DEPTH_MAX: usize = 32;
/// The maximum number of elements of one aggregate in [`Value::read`].
const ELEMENTS_MAX: usize = 1 << 20;

/// A RESP value. It is displayed as `+OK`, `-ERR …`, `:1`, `"bulk"`, `nil`, `[a, b]` or `{key value}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// A simple string, such as `OK`.
    Simple(String),
    /// An error, starting with its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A double, as the server formatted it.
    Double(String),
    /// A boolean.
    Boolean(bool),
    /// A bulk string, or a verbatim string with its format prefix.
    Bulk(Vec<u8>),
    /// An array or a set.
    Array(Vec<Value>),
    /// A map, as alternating keys and values.
    Map(Vec<Value>),
    /// An out-of-band push message.
    Push(Vec<Value>),
    /// Any of the null types.
    Null,
}

impl Value {
    /// Parses the value at the start of `input`, and returns it with its length. Returns `None` if it is
    /// incomplete.
    ///
    /// # Errors
    /// `InvalidData` if the input is not valid RESP, or exceeds the limit on line length, nesting or
    /// elements.
    pub fn read(input: &[u8]) -> io::Result<Option<(Self, usize)>> {
        Self::read_nested(input, 0)
    }

    /// Returns the text of a bulk string, or `None` for other values and for invalid UTF-8.
    pub fn bulk_text(&self) -> Option<&str> {
        let Self::Bulk(bytes) = self else { return None };
        std::str::from_utf8(bytes).ok()
    }

    fn read_nested(input: &[u8], depth: usize) -> io::Result<Option<(Self, usize)>> {
        let Some((token, mut used)) = Token::read(input)? else {
            if input.get(..LINE_BYTES_MAX).is_some_and(|line| !line.contains(&b'\n')) {
                return Err(invalid(format!("a line is longer than {LINE_BYTES_MAX} bytes")));
            }
            return Ok(None);
        };
        let (count, build) = match token {
            Token::Scalar(value) => return Ok(Some((value, used))),
            Token::Aggregate { count, build } => (count, build),
        };
        if depth == DEPTH_MAX {
            return Err(invalid(format!("values are nested more than {DEPTH_MAX} deep")));
        }
        if count > ELEMENTS_MAX {
            return Err(invalid(format!("{count} elements exceed the limit of {ELEMENTS_MAX}")));
        }
        let mut elements = Vec::new();
        for _ in 0..count {
            let Some((element, len)) = Self::read_nested(&input[used..], depth + 1)? else { return Ok(None) };
            elements.push(element);
            used += len;
        }
        Ok(Some((build(elements), used)))
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |values: &[Self], separator: &str| {
            values.iter().map(Self::to_string).collect::<Vec<_>>().join(separator)
        };
        match self {
            Self::Simple(text) => write!(f, "+{}", text.trim_end()),
            Self::Error(text) => write!(f, "-{}", text.trim_end()),
            Self::Integer(number) => write!(f, ":{number}"),
            Self::Double(text) => write!(f, ",{text}"),
            Self::Boolean(true) => f.write_str("#t"),
            Self::Boolean(false) => f.write_str("#f"),
            Self::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Array(values) => write!(f, "[{}]", join(values, ", ")),
            Self::Map(values) => write!(f, "{{{}}}", join(values, " ")),
            Self::Push(values) => write!(f, "push [{}]", join(values, ", ")),
            Self::Null => f.write_str("nil"),
        }
    }
}

/// The unit of parsing. Reading a large reply token by token avoids parsing its beginning again whenever more
/// bytes arrive.
pub(crate) enum Token {
    Scalar(Value),
    /// The header of an aggregate. `build` makes the value from the `count` values that follow.
    Aggregate {
        count: usize,
        build: fn(Vec<Value>) -> Value,
    },
}

impl Token {
    /// Parses the token at the start of `input`, and returns it with its length. Returns `None` if it is
    /// incomplete.
    pub(crate) fn read(input: &[u8]) -> io::Result<Option<(Self, usize)>> {
        let Some(end) = input.iter().position(|byte| matches!(byte, b'\r' | b'\n')) else { return Ok(None) };
        let Some(mut used) = skip_crlf(input, end)? else { return Ok(None) };

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let token = match &input[..end] {
            b"_" | b"$-1" | b"*-1" => Self::Scalar(Value::Null),
            b"#t" => Self::Scalar(Value::Boolean(true)),
            b"#f" => Self::Scalar(Value::Boolean(false)),
            [b'+', rest @ ..] => Self::Scalar(Value::Simple(text(rest))),
            [b'-', rest @ ..] => Self::Scalar(Value::Error(text(rest))),
            [b',', rest @ ..] => Self::Scalar(Value::Double(text(rest))),
            [b':', rest @ ..] => Self::Scalar(Value::Integer(number(rest)?)),
            [b'$' | b'=', rest @ ..] => {
                let content = used..used.saturating_add(number(rest)?);
                let Some(after) = skip_crlf(input, content.end)? else { return Ok(None) };
                used = after;
                Self::Scalar(Value::Bulk(input[content].to_vec()))
            }
            [b'*' | b'~', rest @ ..] => Self::Aggregate { count: number(rest)?, build: Value::Array },
            [b'>', rest @ ..] => Self::Aggregate { count: number(rest)?, build: Value::Push },
            [b'%', rest @ ..] => {
                Self::Aggregate { count: number::<usize>(rest)?.saturating_mul(2), build: Value::Map }
            }
            line => return Err(invalid(format!("\"{}\" does not start a value", line.escape_ascii()))),
        };

        Ok(Some((token, used)))
    }
}

/// Returns the offset after the CRLF that must be at `offset`, or `None` if it has not arrived yet.
fn skip_crlf(input: &[u8], offset: usize) -> io::Result<Option<usize>> {
    match input.get(offset..offset.saturating_add(2)) {
        None => Ok(None),
        Some(b"\r\n") => Ok(Some(offset + 2)),
        Some(other) => Err(invalid(format!("expected CRLF, got \"{}\"", other.escape_ascii()))),
    }
}

fn number<T: FromStr>(digits: &[u8]) -> io::Result<T> {
    let number = std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| invalid(format!("\"{}\" is not a valid number or length", digits.escape_ascii())))
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("invalid RESP: {reason}"))
}

/// Appends a command as an array of bulk strings.
pub fn push_command(args: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    push_length(b'*', args.len(), out);
    for arg in args {
        push_bulk(arg.as_ref(), out);
    }
}

/// Appends a bulk string.
#[inline]
pub fn push_bulk(bytes: &[u8], out: &mut Vec<u8>) {
    push_length(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a line with a length. `kind` is its type character, such as `*` for an array.
#[inline]
pub fn push_length(kind: u8, length: usize, out: &mut Vec<u8>) {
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
        push_command(&["SET", "a\r\nb", ""], &mut bytes);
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

    /// Returns the bytes after the first value, or `None` if it is incomplete or invalid.
    fn remainder(bytes: &[u8]) -> Option<&[u8]> {
        let (_, used) = Value::read(bytes).ok()??;
        Some(&bytes[used..])
    }

    #[test]
    fn values_are_displayed_as_text() {
        let bytes = b">2\r\n%1\r\n+a\r\n,1.5\r\n~4\r\n#t\r\n_\r\n$1\r\n\n\r\n-ERR no \r\n";
        let (value, _) = Value::read(bytes).unwrap().unwrap();
        assert_eq!(value.to_string(), "push [{+a ,1.5}, [#t, nil, \"\\n\", -ERR no]]");
    }

    #[test]
    fn parses_one_reply_and_rejects_invalid_input() {
        let replies =
            ["+OK\r\n", "-ERR no\r\n", ":-1\r\n", "$-1\r\n", "$2\r\n\r\n\r\n", "*-1\r\n", "_\r\n", "#t\r\n"];
        for reply in
            replies.into_iter().chain(["*2\r\n:1\r\n*0\r\n", "%1\r\n+a\r\n,1.5\r\n", "=5\r\ntxt:a\r\n"])
        {
            assert_eq!(remainder([reply, ":1\r\n"].concat().as_bytes()), Some(&b":1\r\n"[..]), "{reply}");
            assert_eq!(remainder(&reply.as_bytes()[..reply.len() - 1]), None, "{reply}");
        }
        for none in [
            "",
            "OK\r\n",
            ":x\r\n",
            "$3\r\nab\r\n",
            "$1\r\nab\r\n",
            "+a\nb\r\n",
            "*-2\r\n",
            "#y\r\n",
            "_x\r\n",
        ] {
            assert_eq!(remainder(none.as_bytes()), None, "{none}");
        }
    }
}
