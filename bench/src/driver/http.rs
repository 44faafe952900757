//! The driver for Quorate's HTTP JSON API: a minimal HTTP/1.1 client (RFC 9112) with keep-alive.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;

use super::pipelining::{Protocol, StreamConnection};
use super::target::Endpoints;
use super::{Driver, Reply, Request};
use crate::load::arguments::Consistency;
use crate::load::keys::Shape;

/// Where a node of `quorate demo` listens.
pub(crate) const ENDPOINT: &str = "127.0.0.1:7070";
/// The maximum size of a response head in bytes.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Bytes of an error's body that are shown.
const SHOWN_BYTES_MAX: usize = 300;

/// How long a write stays valid. Quorate's clients state their default timeout of 5 s, plus 2 s.
const VALIDITY: Duration = Duration::from_secs(7);

/// The JSON before and after the value in a request body.
const BODY_WRAPPER: [&[u8]; 2] = [b"{\"value\":\"", b"\"}"];

/// Opens HTTP connections.
#[derive(Debug, Clone)]
pub(crate) struct HttpDriver {
    endpoints: Endpoints,
    /// Maps a key's number to the bytes of the key and of its value. Values need no JSON escaping.
    shape: Shape,
    consistency: Consistency,
}

impl HttpDriver {
    /// A driver for these endpoints.
    pub(crate) fn new(endpoints: Endpoints, shape: Shape, consistency: Option<Consistency>) -> Self {
        Self { endpoints, shape, consistency: consistency.unwrap_or(Consistency::Linearizable) }
    }
}

impl Driver for HttpDriver {
    type Connection = StreamConnection<Http>;

    async fn connect(&self, index: u64) -> anyhow::Result<Self::Connection> {
        let endpoint = self.endpoints.of(index);
        let protocol = Http { shape: self.shape.clone(), heads: Heads::new(self, index) };
        StreamConnection::open(endpoint, protocol).await
    }
}

/// The codec that encodes HTTP requests and decodes their responses.
#[derive(Debug, Clone)]
pub(crate) struct Http {
    shape: Shape,
    heads: Heads,
}

/// The precomputed rest of a request's head, which follows the key in the path. That of a write lacks the
/// headers of [`push_idempotency_headers`] and the empty line.
#[derive(Debug, Clone)]
struct Heads {
    get: Bytes,
    set: Bytes,
}

impl Heads {
    fn new(driver: &HttpDriver, index: u64) -> Self {
        let host = driver.endpoints.of(index).authority();
        let consistency = driver.consistency.name();
        let length = driver.shape.value_bytes + BODY_WRAPPER.concat().len();
        let get = format!("?consistency={consistency} HTTP/1.1\r\nhost: {host}\r\n\r\n");
        let set = format!(
            " HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n"
        );
        Self { get: get.into(), set: set.into() }
    }
}

impl Protocol for Http {
    fn encode(&self, request: Request, out: &mut Vec<u8>) {
        // A scan never gets here: the load generator refuses scans for a driver that does not set `SCANS`.
        match request {
            Request::Set(number) => {
                out.extend_from_slice(b"PUT /v1/kv/default/");
                self.shape.push_key(number, out);
                out.extend_from_slice(&self.heads.set);
                push_idempotency_headers(out);
                for part in [b"\r\n", BODY_WRAPPER[0], self.shape.value(number), BODY_WRAPPER[1]] {
                    out.extend_from_slice(part);
                }
            }
            Request::Get(number) | Request::Scan(number, _) => {
                out.extend_from_slice(b"GET /v1/kv/default/");
                self.shape.push_key(number, out);
                out.extend_from_slice(&self.heads.get);
            }
        }
    }

    fn decode(&self, _: Request, input: &[u8]) -> anyhow::Result<Option<(Reply, usize)>> {
        let Some(head) = Head::read(input)? else { return Ok(None) };
        let total = head.bytes.saturating_add(head.body_bytes);
        let Some(body) = input.get(head.bytes..total) else { return Ok(None) };
        let reply = match head.status {
            200..300 => Reply::Done,
            404 => Reply::Miss,
            status => {
                let shown = &body[..body.len().min(SHOWN_BYTES_MAX)];
                Reply::Refused(format!("{status} {}", String::from_utf8_lossy(shown)))
            }
        };
        Ok(Some((reply, total)))
    }
}

fn push_idempotency_headers(out: &mut Vec<u8>) {
    for (name, value) in idempotency_headers() {
        for part in [name, ": ", &value, "\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
    }
}

/// Returns the headers that Quorate's clients send with every write, so that the cluster does the same work:
/// it stores a record of each write, and deletes that later. Unlike the clients, this trusts the local clock.
pub(crate) fn idempotency_headers() -> [(&'static str, String); 2] {
    let key: u128 = rand::random();
    let until_ms = (SystemTime::now() + VALIDITY).duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    [("idempotency-key", format!("{key:032x}")), ("x-quorate-valid-until-ms", until_ms.to_string())]
}

/// The relevant parts of a response head.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Head {
    /// The status code.
    pub(crate) status: u16,
    /// Bytes of the head, with the empty line.
    pub(crate) bytes: usize,
    /// Bytes of the body.
    pub(crate) body_bytes: usize,
}

impl Head {
    /// Parses the head at the start of `input`, or returns `None` if it is incomplete. Responses without a
    /// `Content-Length` are rejected.
    pub(crate) fn read(input: &[u8]) -> anyhow::Result<Option<Self>> {
        let Some(end) = find(input, b"\r\n\r\n") else {
            ensure!(input.len() <= HEAD_BYTES_MAX, "response head exceeds {HEAD_BYTES_MAX} bytes");
            return Ok(None);
        };
        let mut lines = input[..end].split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii_end);
        let status = status_of(lines.next().unwrap_or_default())?;
        let mut body_bytes = None;
        for line in lines {
            let Some(colon) = line.iter().position(|&byte| byte == b':') else {
                bail!("a header without a colon")
            };
            let name = &line[..colon];
            let value = line[colon + 1..].trim_ascii();
            if name.eq_ignore_ascii_case(b"content-length") {
                body_bytes = Some(std::str::from_utf8(value)?.parse().context("invalid Content-Length")?);
            }
            ensure!(!name.eq_ignore_ascii_case(b"transfer-encoding"), "chunked responses are not supported");
        }
        let bare = matches!(status, 204 | 304);
        let body_bytes = if bare { 0 } else { body_bytes.context("response has no Content-Length")? };
        Ok(Some(Self { status, bytes: end + 4, body_bytes }))
    }
}

/// The code of `HTTP/1.1 200 OK`.
fn status_of(line: &[u8]) -> anyhow::Result<u16> {
    let code = line.strip_prefix(b"HTTP/1.1 ").and_then(|rest| rest.get(..3));
    let code = code.and_then(|code| std::str::from_utf8(code).ok()?.parse().ok());
    code.with_context(|| format!("{:?} is not an HTTP/1.1 status line", String::from_utf8_lossy(line)))
}

/// Returns the offset of the first occurrence of `needle`.
pub(crate) fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes.windows(needle.len()).position(|window| window == needle)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn http() -> Http {
        let endpoints = Endpoints::new(&[], ENDPOINT).unwrap();

        // Keys have four digits, and values have two bytes.
        let driver = HttpDriver::new(endpoints, Shape::new(4, 2, 1), Some(Consistency::Lease));
        Http { shape: driver.shape.clone(), heads: Heads::new(&driver, 0) }
    }

    #[test]
    fn requests_are_well_formed() {
        let http = http();
        let mut out = Vec::new();
        http.encode(Request::Get(7), &mut out);
        let get = "GET /v1/kv/default/0007?consistency=lease HTTP/1.1\r\nhost: 127.0.0.1:7070\r\n\r\n";
        assert_eq!(String::from_utf8(out).unwrap(), get);
        let mut out = Vec::new();
        http.encode(Request::Set(7), &mut out);
        let text = String::from_utf8(out).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("PUT /v1/kv/default/0007 HTTP/1.1\r\n"), "{head}");
        assert!(head.contains(&format!("content-length: {}", body.len())), "{head}");
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(body).unwrap()["value"].as_str().unwrap().len(),
            2
        );
    }

    #[test]
    fn each_write_has_its_own_idempotency_key_and_a_validity() {
        let header = |name: &str| {
            let mut out = Vec::new();
            http().encode(Request::Set(7), &mut out);
            let text = String::from_utf8(out).unwrap();
            let (head, _) = text.split_once("\r\n\r\n").unwrap();
            head.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned()
        };
        assert_ne!(header("idempotency-key: "), header("idempotency-key: "));

        let before = SystemTime::now() - Duration::from_millis(1);
        let until = UNIX_EPOCH + Duration::from_millis(header("x-quorate-valid-until-ms: ").parse().unwrap());
        assert!((before + VALIDITY..=SystemTime::now() + VALIDITY).contains(&until));
    }

    #[test]
    fn responses_are_split_at_their_end() {
        let bytes = b"HTTP/1.1 201 Created\r\nETag: \"1\"\r\nContent-Length: 2\r\n\r\n{}HTTP/1.1 404";
        let reply = |input: &[u8]| http().decode(Request::Get(1), input).unwrap();
        let total = bytes.len() - b"HTTP/1.1 404".len();
        for cut in 0..total {
            assert_eq!(reply(&bytes[..cut]), None, "cut at {cut}");
        }
        assert_eq!(reply(bytes), Some((Reply::Done, total)));
        let refused = reply(b"HTTP/1.1 503 X\r\ncontent-length: 4\r\n\r\nbusy").unwrap().0;
        assert_eq!(refused, Reply::Refused("503 busy".into()));
        assert_eq!(reply(b"HTTP/1.1 404 X\r\ncontent-length: 0\r\n\r\n").unwrap().0, Reply::Miss);
    }

    #[test]
    fn malformed_responses_are_rejected() {
        let long = [b"HTTP/1.1 200 OK\r\n".to_vec(), vec![b'x'; HEAD_BYTES_MAX]].concat();
        for input in [
            &b"SSH-2.0-OpenSSH\r\n\r\n"[..],
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n",
            &long,
        ] {
            assert!(http().decode(Request::Get(1), input).is_err(), "{}", String::from_utf8_lossy(input));
        }
    }
}
