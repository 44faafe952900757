//! Encodes replies in RESP2 or RESP3.
//!
//! Every [`Value`] is written as exactly one reply, whatever it contains: line breaks in simple strings and
//! errors are replaced.

use std::vec::IntoIter;

use bytes::{BufMut, Bytes, BytesMut};

use super::Value;

/// The maximum length of a line with a type byte and a 64-bit integer.
const HEADER_BYTES_MAX: usize = 23;
/// The prefix that marks a verbatim string as plain text.
const VERBATIM_KIND: &[u8] = b"txt:";

/// The version of the protocol a connection speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RespVersion {
    /// RESP2, the default for a new connection.
    #[default]
    Resp2,
    /// Version 3, chosen with `HELLO 3`.
    Resp3,
}

impl RespVersion {
    /// Returns the RESP version number: 2 or 3.
    pub fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// Appends `value` to `out`.
pub fn put(out: &mut BytesMut, value: &Value, protocol: RespVersion) {
    match (value, protocol) {
        (Value::Simple(text), _) => line(out, b'+', text.as_bytes()),
        (Value::Encoded(bytes), _) => out.put_slice(bytes),
        (Value::Status(text), _) => line(out, b'+', text.as_bytes()),
        (Value::Error(text), _) => line(out, b'-', text.as_bytes()),
        (Value::Int(number), _) => header(out, b':', *number),
        (Value::Bulk(bytes), _) => {
            // `extend_from_slice` is used here because it is inlined, and `put_slice` is not.
            out.extend_from_slice(header_in(&mut [0; HEADER_BYTES_MAX], b'$', bytes.len() as i64));
            out.extend_from_slice(bytes);
            out.extend_from_slice(b"\r\n");
        }

        (Value::Null, RespVersion::Resp2) => out.put_slice(b"$-1\r\n"),
        (Value::NullArray, RespVersion::Resp2) => out.put_slice(b"*-1\r\n"),
        (Value::Null | Value::NullArray, RespVersion::Resp3) => out.put_slice(b"_\r\n"),

        (Value::Set(values), RespVersion::Resp3) => aggregate(out, b'~', values, protocol),
        (Value::Push(values), RespVersion::Resp3) => aggregate(out, b'>', values, protocol),
        (Value::Several(values), _) => {
            for value in values {
                put(out, value, protocol);
            }
        }
        (Value::Array(values) | Value::Set(values) | Value::Push(values), _) => {
            aggregate(out, b'*', values, protocol)
        }
        (Value::Map(pairs), _)
        | (Value::Pairs(pairs), RespVersion::Resp2)
        | (Value::Named(pairs), RespVersion::Resp3) => map(out, pairs, protocol),
        (Value::Pairs(pairs), RespVersion::Resp3) | (Value::Named(pairs), RespVersion::Resp2) => {
            length(out, b'*', pairs.len());
            for (one, other) in pairs {
                array(out, 2);
                put(out, one, protocol);
                put(out, other, protocol);
            }
        }

        (Value::Double(number), RespVersion::Resp2) => bulk(out, double(*number).as_bytes()),
        (Value::Double(number), RespVersion::Resp3) => line(out, b',', double(*number).as_bytes()),
        (Value::Bool(is), RespVersion::Resp2) => header(out, b':', i64::from(*is)),
        (Value::Bool(is), RespVersion::Resp3) => line(out, b'#', if *is { b"t" } else { b"f" }),
        (Value::Verbatim(text), RespVersion::Resp2) => bulk(out, text.as_bytes()),
        (Value::Verbatim(text), RespVersion::Resp3) => verbatim(out, text),
    }
}

/// Encodes a large reply piece by piece, so that the whole encoding never has to be in memory. The output
/// is the same as that of [`put`]. Elements are freed once they are encoded.
#[derive(Debug, Default)]
pub struct PieceEncoder {
    protocol: RespVersion,
    /// A stack, whose top is encoded next.
    pending: Vec<Pending>,
}

/// What remains to be encoded. `Raw` bytes are copied to the output as they are. `Values` and `Pairs` are
/// the rest of an aggregate whose header has been written. If `is_nested`, each pair is written as an array.
#[derive(Debug)]
enum Pending {
    Raw(Bytes),
    Value(Value),
    Values(IntoIter<Value>),
    Pairs { pairs: IntoIter<(Value, Value)>, is_nested: bool },
}

impl PieceEncoder {
    /// Creates an encoder that begins with `value`, if there is one.
    pub fn new(value: Option<Value>, protocol: RespVersion) -> Self {
        Self { protocol, pending: value.into_iter().map(Pending::Value).collect() }
    }

    /// Returns whether everything has been encoded.
    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// Queues the elements of `part` for encoding. This is for an array, set or map whose elements arrive
    /// in several parts. For the first part, `total` is the number of elements in all parts, and the header
    /// is appended to `out`.
    pub fn add_part(&mut self, out: &mut BytesMut, part: Value, total: Option<usize>) {
        let is_resp3 = self.protocol == RespVersion::Resp3;
        let of_pairs =
            |pairs: Vec<(Value, Value)>, is_nested| Pending::Pairs { pairs: pairs.into_iter(), is_nested };
        let (kind, factor, elements) = match part {
            Value::Set(values) if is_resp3 => (b'~', 1, Pending::Values(values.into_iter())),
            Value::Array(values) | Value::Set(values) => (b'*', 1, Pending::Values(values.into_iter())),
            Value::Map(pairs) | Value::Named(pairs) if is_resp3 => (b'%', 1, of_pairs(pairs, false)),
            Value::Pairs(pairs) if is_resp3 => (b'*', 1, of_pairs(pairs, true)),
            Value::Named(pairs) => (b'*', 1, of_pairs(pairs, true)),
            Value::Map(pairs) | Value::Pairs(pairs) => (b'*', 2, of_pairs(pairs, false)),
            other => return put(out, &other, self.protocol),
        };
        if let Some(total) = total {
            length(out, kind, factor * total);
        }
        self.pending.push(elements);
    }

    /// Appends to `out` until it has about `bytes` bytes, or everything has been encoded.
    pub fn write(&mut self, out: &mut BytesMut, bytes: usize) {
        while out.len() < bytes
            && let Some(next) = self.pending.pop()
        {
            match next {
                Pending::Raw(mut raw) => {
                    let len = raw.len().min(bytes - out.len());
                    out.put_slice(&raw.split_to(len));
                    if !raw.is_empty() {
                        self.pending.push(Pending::Raw(raw));
                    }
                }
                Pending::Value(value) => self.begin(out, value, bytes),
                Pending::Values(mut values) => {
                    let Some(value) = values.next() else { continue };
                    self.pending.push(Pending::Values(values));
                    self.begin(out, value, bytes);
                }
                Pending::Pairs { mut pairs, is_nested } => {
                    let Some((one, other)) = pairs.next() else { continue };
                    if is_nested {
                        array(out, 2);
                    }
                    self.pending.extend([Pending::Pairs { pairs, is_nested }, Pending::Value(other)]);
                    self.begin(out, one, bytes);
                }
            }
        }
    }

    /// Starts to encode `value`, and queues what remains: the elements of an aggregate, or the bytes of a
    /// string that is longer than `piece_bytes`.
    fn begin(&mut self, out: &mut BytesMut, value: Value, piece_bytes: usize) {
        let total = match &value {
            Value::Array(values) | Value::Set(values) => Some(values.len()),
            Value::Map(pairs) | Value::Pairs(pairs) | Value::Named(pairs) => Some(pairs.len()),
            _ => None,
        };
        match value {
            Value::Bulk(text) if text.len() > piece_bytes => {
                bulk_length(out, text.len());
                self.pending.extend([Pending::Raw(Bytes::from_static(b"\r\n")), Pending::Raw(text)]);
            }
            Value::Encoded(raw) => self.pending.push(Pending::Raw(raw)),
            value => self.add_part(out, value, total),
        }
    }
}

/// Appends a command as a client sends it: an array of bulk strings.
pub fn command(out: &mut impl BufMut, arguments: &[impl AsRef<[u8]>]) {
    length(out, b'*', arguments.len());
    for argument in arguments {
        bulk(out, argument.as_ref());
    }
}

fn header(out: &mut impl BufMut, kind: u8, number: i64) {
    out.put_slice(header_in(&mut [0; HEADER_BYTES_MAX], kind, number));
}

/// Builds a line with a type byte and a number from the end of `line`, and returns it.
#[inline(always)]
fn header_in(line: &mut [u8; HEADER_BYTES_MAX], kind: u8, number: i64) -> &[u8] {
    let mut at = HEADER_BYTES_MAX - 2;
    let mut remaining = number.unsigned_abs();
    line[at..].copy_from_slice(b"\r\n");
    loop {
        at -= 1;
        line[at] = b'0' + (remaining % 10) as u8;
        remaining /= 10;
        if remaining == 0 {
            break;
        }
    }
    if number < 0 {
        at -= 1;
        line[at] = b'-';
    }
    line[at - 1] = kind;
    &line[at - 1..]
}

fn length(out: &mut impl BufMut, kind: u8, len: usize) {
    header(out, kind, i64::try_from(len).unwrap_or(i64::MAX));
}

/// Appends a one-line reply. Line breaks in `text` are replaced, as they would start another reply.
fn line(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.put_u8(kind);
    let start = out.len();
    out.put_slice(text);
    for byte in &mut out[start..] {
        if matches!(byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
    out.put_slice(b"\r\n");
}

/// Appends a bulk string, as [`put`] does.
pub fn bulk(out: &mut impl BufMut, bytes: &[u8]) {
    length(out, b'$', bytes.len());
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

fn verbatim(out: &mut BytesMut, text: &str) {
    length(out, b'=', VERBATIM_KIND.len() + text.len());
    out.put_slice(VERBATIM_KIND);
    out.put_slice(text.as_bytes());
    out.put_slice(b"\r\n");
}

/// Appends the beginning of an array. `len` values must follow.
pub fn array(out: &mut BytesMut, len: usize) {
    length(out, b'*', len);
}

/// Appends the beginning of a push message. `len` values must follow.
pub fn push(out: &mut BytesMut, len: usize, protocol: RespVersion) {
    length(out, if protocol == RespVersion::Resp3 { b'>' } else { b'*' }, len);
}

/// Appends the beginning of a bulk string. `len` bytes and a line end must follow.
pub fn bulk_length(out: &mut BytesMut, len: usize) {
    length(out, b'$', len);
}

fn aggregate(out: &mut BytesMut, kind: u8, values: &[Value], protocol: RespVersion) {
    length(out, kind, values.len());
    for value in values {
        put(out, value, protocol);
    }
}

fn map(out: &mut BytesMut, pairs: &[(Value, Value)], protocol: RespVersion) {
    match protocol {
        RespVersion::Resp2 => length(out, b'*', 2 * pairs.len()),
        RespVersion::Resp3 => length(out, b'%', pairs.len()),
    }
    for (key, value) in pairs {
        put(out, key, protocol);
        put(out, value, protocol);
    }
}

/// Formats a floating-point number for a reply.
pub fn double(number: f64) -> String {
    match number {
        number if number.is_nan() => "nan".to_owned(),
        number if number.is_infinite() => if number > 0.0 { "inf" } else { "-inf" }.to_owned(),
        // C's `%g` writes large and small numbers with an exponent.
        number if number != 0.0 && !(1e-4..1e17).contains(&number.abs()) => {
            let text = format!("{number:e}");
            let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let (sign, exponent) =
                exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
            format!("{digits}e{sign}{exponent:0>2}")
        }
        number => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_put(value: &Value, resp2: &str, resp3: &str) {
        for (protocol, expected) in [(RespVersion::Resp2, resp2), (RespVersion::Resp3, resp3)] {
            let mut out = BytesMut::new();
            put(&mut out, value, protocol);
            assert_eq!(out, expected.as_bytes(), "{protocol:?}");
            let mut encoder = PieceEncoder::new(Some(value.clone()), protocol);
            let mut joined = Vec::new();
            while !encoder.is_done() {
                let mut piece = BytesMut::new();
                encoder.write(&mut piece, 2);
                joined.extend_from_slice(&piece);
            }
            assert_eq!(joined, expected.as_bytes(), "{protocol:?} in pieces");
        }
    }

    #[test]
    fn every_value_encodes_in_resp2_and_resp3() {
        let same = |value: &Value, text| assert_put(value, text, text);
        same(&Value::OK, "+OK\r\n");
        same(&Value::err("no"), "-ERR no\r\n");
        same(&Value::Int(0), ":0\r\n");
        same(&Value::Int(i64::MIN), ":-9223372036854775808\r\n");
        same(&Value::Int(i64::MAX), ":9223372036854775807\r\n");
        same(&Value::text("a\r\nb"), "$4\r\na\r\nb\r\n");
        same(&Value::Array(vec![Value::Int(1), Value::text("")]), "*2\r\n:1\r\n$0\r\n\r\n");
        assert_put(&Value::Null, "$-1\r\n", "_\r\n");
        assert_put(&Value::NullArray, "*-1\r\n", "_\r\n");
        assert_put(&Value::Set(vec![Value::Int(1)]), "*1\r\n:1\r\n", "~1\r\n:1\r\n");
        let pair = Value::Map(vec![(Value::text("a"), Value::Null)]);
        assert_put(&pair, "*2\r\n$1\r\na\r\n$-1\r\n", "%1\r\n$1\r\na\r\n_\r\n");
        assert_put(&Value::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n");
        assert_put(&Value::Double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n");
        assert_put(&Value::Double(-1.5e20), "$8\r\n-1.5e+20\r\n", ",-1.5e+20\r\n");
        assert_put(&Value::Double(2e-7), "$5\r\n2e-07\r\n", ",2e-07\r\n");
        let pairs = Value::Pairs(vec![(Value::text("a"), Value::Int(1))]);
        assert_put(&pairs, "*2\r\n$1\r\na\r\n:1\r\n", "*1\r\n*2\r\n$1\r\na\r\n:1\r\n");
        let named = Value::Named(vec![(Value::text("a"), Value::Int(1))]);
        assert_put(&named, "*1\r\n*2\r\n$1\r\na\r\n:1\r\n", "%1\r\n$1\r\na\r\n:1\r\n");
        assert_put(&Value::Bool(true), ":1\r\n", "#t\r\n");
        assert_put(&Value::Verbatim("ab".into()), "$2\r\nab\r\n", "=6\r\ntxt:ab\r\n");
    }

    #[test]
    fn line_breaks_in_errors_are_replaced() {
        assert_put(&Value::err("no 'a\r\n+OK'"), "-ERR no 'a  +OK'\r\n", "-ERR no 'a  +OK'\r\n");
    }
}
