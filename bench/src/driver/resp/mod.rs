//! The RESP driver, for Quorate, Redis and compatible servers. [`cluster`] adds slot routing.

pub(crate) mod cluster;
mod slots;

use anyhow::{Context, bail};
use quorate_test_resp::{Value, push_bulk, push_command, push_length};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::http::find;
use super::pipelining::{Confirmation, Protocol, StreamConnection};
use super::target::{Endpoint, Endpoints};
use super::{Driver, Reply, Request};
use crate::load::arguments::Consistency;
use crate::load::keys::Shape;

/// Where a node of `quorate demo` listens.
pub(crate) const ENDPOINT: &str = "127.0.0.1:7270";
/// The maximum size of a reply during connection setup, in bytes.
const SETUP_REPLY_BYTES_MAX: usize = 1 << 20;
/// `WAIT 1 0`: waits without a timeout until one replica has received the writes.
const WAIT: &[u8] = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// Opens connections to servers that serve every key.
#[derive(Debug, Clone)]
pub(crate) struct RespDriver {
    endpoints: Endpoints,
    protocol: Resp,
}

impl RespDriver {
    /// Creates a driver for these endpoints.
    pub(crate) fn new(endpoints: Endpoints, protocol: Resp) -> Self {
        Self { endpoints, protocol }
    }
}

impl Driver for RespDriver {
    type Connection = StreamConnection<Resp>;

    async fn connect(&self, index: u64) -> anyhow::Result<Self::Connection> {
        self.protocol.connect(self.endpoints.of(index)).await
    }
}

/// The codec, and the connection setup.
#[derive(Debug, Clone)]
pub(crate) struct Resp {
    /// Maps a key's number to the bytes of the key and of its value.
    pub(crate) shape: Shape,
    /// The read consistency level to set on each connection. Only Quorate supports this.
    pub(crate) consistency: Option<Consistency>,
    /// Whether a batch with a write waits for one replica.
    pub(crate) wait: bool,
}

impl Resp {
    /// Connects and sets the consistency level.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> anyhow::Result<StreamConnection<Self>> {
        let mut stream = endpoint.connect().await?;
        if let Some(consistency) = self.consistency {
            let args: [&[u8]; 3] = [b"CLIENT", b"CONSISTENCY", consistency.name().as_bytes()];
            call(&mut stream, &args).await.context("the server does not support --consistency")?;
        }
        Ok(StreamConnection::over(stream, self.clone()))
    }
}

/// Sends one command on an idle connection. An error reply is returned as an error.
pub(crate) async fn call(stream: &mut TcpStream, args: &[&[u8]]) -> anyhow::Result<Value> {
    let mut out = Vec::new();
    push_command(args, &mut out);
    stream.write_all(&out).await?;
    let mut input = Vec::new();
    while input.len() <= SETUP_REPLY_BYTES_MAX {
        if stream.read_buf(&mut input).await? == 0 {
            bail!("the server closed the connection");
        }
        match Value::read(&input)? {
            Some((Value::Error(text), _)) => bail!(text),
            Some((value, _)) => return Ok(value),
            None => {}
        }
    }
    bail!("reply exceeds {SETUP_REPLY_BYTES_MAX} bytes")
}

impl Protocol for Resp {
    fn encode(&self, request: Request, out: &mut Vec<u8>) {
        // A scan never gets here: the load generator refuses scans for a driver that does not set `SCANS`.
        let (head, number, value) = match request {
            Request::Set(number) => (&b"*3\r\n$3\r\nSET\r\n"[..], number, Some(self.shape.value(number))),
            Request::Get(number) | Request::Scan(number, _) => (&b"*2\r\n$3\r\nGET\r\n"[..], number, None),
        };
        out.extend_from_slice(head);
        push_length(b'$', self.shape.key_len(number), out);
        self.shape.push_key(number, out);
        out.extend_from_slice(b"\r\n");
        if let Some(value) = value {
            push_bulk(value, out);
        }
    }

    fn decode(&self, request: Request, input: &[u8]) -> anyhow::Result<Option<(Reply, usize)>> {
        // Decode the most common replies without copying.
        if let Some(timed_reply) = decode_fast(input) {
            return Ok(Some(timed_reply));
        }
        let Some((value, used)) = Value::read(input)? else { return Ok(None) };
        let reply = match (request, value) {
            (_, Value::Error(text)) => Reply::Refused(text),
            (Request::Set(_), Value::Simple(text)) if text == "OK" => Reply::Done,
            (Request::Get(_), Value::Bulk(_)) => Reply::Done,
            (Request::Get(_), Value::Null) => Reply::Miss,
            (request, value) => bail!("unexpected reply {value:?} to {request:?}"),
        };
        Ok(Some((reply, used)))
    }

    fn confirmation(&self, requests: &[Request]) -> Option<Confirmation> {
        let needed = self.wait && requests.iter().any(|request| matches!(request, Request::Set(_)));
        needed.then_some(Confirmation { command: WAIT, decode: decode_wait })
    }
}

/// Decodes the reply to [`WAIT`]: the number of replicas that have the writes.
fn decode_wait(input: &[u8]) -> anyhow::Result<Option<usize>> {
    let Some((value, used)) = Value::read(input)? else { return Ok(None) };
    match &value {
        Value::Integer(1..) => Ok(Some(used)),
        _ => bail!("WAIT did not confirm the writes: {value:?}"),
    }
}

/// The fast path for `+OK` and complete bulk strings, which are nearly all replies. Returns `None` for
/// anything else.
fn decode_fast(input: &[u8]) -> Option<(Reply, usize)> {
    if input.starts_with(b"+OK\r\n") {
        return Some((Reply::Done, 5));
    }
    let digits = input.strip_prefix(b"$")?;

    // A length of up to ten digits and its CRLF fit into 12 bytes.
    let line = find(&digits[..digits.len().min(12)], b"\r\n")?;
    let length: usize = std::str::from_utf8(&digits[..line]).ok()?.parse().ok()?;

    // The 3 bytes are the `$` and the CRLF after the length.
    let end = line + 3 + length;
    (input.get(end..end + 2)? == b"\r\n").then_some((Reply::Done, end + 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resp() -> Resp {
        Resp { shape: Shape::new(4, 3, 1), consistency: None, wait: false }
    }

    #[tokio::test]
    async fn write_counts_only_when_wait_confirms_it() {
        use crate::driver::Connection;

        // `WAIT` replies with the number of replicas that have the write.
        for (confirmation, confirmed) in
            [(":1\r\n", true), (":0\r\n", false), ("-ERR\r\n", false), ("", false)]
        {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = listener.local_addr().unwrap().to_string().parse().unwrap();
            let mut connection = Resp { wait: true, ..resp() }.connect(&endpoint).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            server.write_all(format!("+OK\r\n{confirmation}").as_bytes()).await.unwrap();
            server.shutdown().await.unwrap();
            let mut replies = Vec::new();
            let result = connection.execute(&[Request::Set(1)], &mut replies).await;
            assert_eq!(result.is_ok(), confirmed, "{confirmation:?}");
            assert_eq!(replies.len(), usize::from(confirmed), "{confirmation:?}");
        }
    }

    #[test]
    fn only_batches_with_a_write_wait_for_a_replica() {
        let waiting = Resp { wait: true, ..resp() };
        assert!(waiting.confirmation(&[Request::Get(1), Request::Set(1)]).is_some());
        assert!(waiting.confirmation(&[Request::Get(1)]).is_none());
        assert!(resp().confirmation(&[Request::Set(1)]).is_none());
    }

    #[test]
    fn requests_are_commands() {
        let resp = resp();
        let mut out = Vec::new();
        let mut expected = Vec::new();
        resp.encode(Request::Get(7), &mut out);
        resp.encode(Request::Set(12_345), &mut out);
        push_command(&["GET", "0007"], &mut expected);
        push_command(&[b"SET".as_slice(), b"12345", resp.shape.value(12_345)], &mut expected);
        assert_eq!(out, expected);
    }

    #[test]
    fn replies_are_split_at_their_end() {
        let cases: [(Request, &[u8], Reply); 5] = [
            (Request::Set(1), b"+OK\r\n", Reply::Done),
            (Request::Get(1), b"$5\r\na\r\nbc\r\n", Reply::Done),
            (Request::Get(1), b"$-1\r\n", Reply::Miss),
            (Request::Get(1), b"_\r\n", Reply::Miss),
            (Request::Set(1), b"-MOVED 7 a:1\r\n", Reply::Refused("MOVED 7 a:1".into())),
        ];
        for (request, bytes, reply) in cases {
            let next = [bytes, b"+OK\r\n"].concat();
            let decode = |input: &[u8]| resp().decode(request, input).unwrap();
            assert!((0..bytes.len()).all(|cut| decode(&bytes[..cut]).is_none()), "{reply:?}");
            assert_eq!(decode(&next), Some((reply, bytes.len())));
        }
    }

    #[test]
    fn unexpected_replies_are_rejected() {
        for (request, input) in [
            (Request::Set(1), &b":1\r\n"[..]),
            (Request::Get(1), b"+PONG\r\n"),
            (Request::Get(1), b"HTTP\r\n"),
        ] {
            assert!(resp().decode(request, input).is_err());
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
