//! Pipelining for protocols whose replies arrive in request order on one byte stream: HTTP/1.1 and RESP.
//! Replies are read while the batch is being written, so that full socket buffers cannot deadlock the two
//! sides.

use std::time::Instant;

use anyhow::{Context, ensure};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use super::target::Endpoint;
use super::{Connection, Reply, Request, TimedReply};

/// The buffer space reserved for each read, in bytes.
const READ_BYTES: usize = 16 * 1024;
/// The maximum reply size in bytes, enough for a scan of the largest values.
const REPLY_BYTES_MAX: usize = 128 << 20;

/// A codec: it encodes requests and decodes replies, and does no I/O.
pub(crate) trait Protocol: Clone + Send + Sync + 'static {
    /// Appends a request's bytes.
    fn encode(&self, request: Request, out: &mut Vec<u8>);

    /// Decodes the reply to `request` at the start of `input`, and returns it with its length. Returns `None`
    /// if it is incomplete.
    fn decode(&self, request: Request, input: &[u8]) -> anyhow::Result<Option<(Reply, usize)>>;

    /// Returns the command that must follow these requests before their replies count, if there is one.
    fn confirmation(&self, _requests: &[Request]) -> Option<Confirmation> {
        None
    }
}

/// A command that confirms the writes before it, such as `WAIT`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmation {
    /// The encoded command.
    pub(crate) command: &'static [u8],
    /// Returns the length of the reply at the start of the input, or `None` if it is incomplete. Fails unless
    /// the reply confirms the writes.
    pub(crate) decode: fn(&[u8]) -> anyhow::Result<Option<usize>>,
}

/// One TCP connection that pipelines requests with the codec `P`.
#[derive(Debug)]
pub(crate) struct StreamConnection<P> {
    stream: TcpStream,
    protocol: P,
    output: Vec<u8>,
    input: BytesMut,
}

impl<P: Protocol> StreamConnection<P> {
    /// Connects.
    pub(crate) async fn open(endpoint: &Endpoint, protocol: P) -> anyhow::Result<Self> {
        Ok(Self::over(endpoint.connect().await?, protocol))
    }

    /// Wraps a connected stream on which any handshake is complete.
    pub(crate) fn over(stream: TcpStream, protocol: P) -> Self {
        Self { stream, protocol, output: Vec::new(), input: BytesMut::new() }
    }

    /// Sends the output, and reads one reply for each request.
    async fn exchange(&mut self, requests: &[Request], replies: &mut Vec<TimedReply>) -> anyhow::Result<()> {
        let (reader, writer) = self.stream.split();
        tokio::try_join!(
            write(writer, &self.output),
            read(reader, &mut self.input, &self.protocol, requests, replies)
        )?;
        Ok(())
    }

    /// Reads the reply to a confirmation.
    async fn confirm(&mut self, confirmation: Confirmation) -> anyhow::Result<()> {
        loop {
            if let Some(used) = (confirmation.decode)(&self.input)? {
                self.input.advance(used);
                return Ok(());
            }
            ensure!(self.input.len() <= REPLY_BYTES_MAX, "reply exceeds {REPLY_BYTES_MAX} bytes");
            let count = self.stream.read_buf(&mut self.input).await.context("read the confirmation")?;
            ensure!(count > 0, "the server closed the connection");
        }
    }
}

impl<P: Protocol> Connection for StreamConnection<P> {
    async fn execute(&mut self, requests: &[Request], replies: &mut Vec<TimedReply>) -> anyhow::Result<()> {
        self.output.clear();
        for request in requests {
            self.protocol.encode(*request, &mut self.output);
        }
        if let Some(confirmation) = self.protocol.confirmation(requests) {
            self.output.extend_from_slice(confirmation.command);
            // If the confirmation fails or times out, the caller must not see any reply.
            let mut unconfirmed = Vec::new();
            self.exchange(requests, &mut unconfirmed).await?;
            self.confirm(confirmation).await?;
            let at = Instant::now();
            replies.extend(unconfirmed.into_iter().map(|reply| TimedReply { at, ..reply }));
        } else {
            self.exchange(requests, replies).await?;
        }
        ensure!(self.input.is_empty(), "{} unexpected bytes after the last reply", self.input.len());
        Ok(())
    }
}

async fn write(mut writer: WriteHalf<'_>, bytes: &[u8]) -> anyhow::Result<()> {
    writer.write_all(bytes).await.context("send requests")
}

async fn read<P: Protocol>(
    mut reader: ReadHalf<'_>,
    input: &mut BytesMut,
    protocol: &P,
    requests: &[Request],
    replies: &mut Vec<TimedReply>,
) -> anyhow::Result<()> {
    let mut index = 0;
    while index < requests.len() {
        input.reserve(READ_BYTES);
        let count = reader.read_buf(input).await.context("read replies")?;
        ensure!(count > 0, "the server closed the connection");
        let at = Instant::now();
        while let Some(request) = requests.get(index)
            && let Some((reply, used)) = protocol.decode(*request, input)?
        {
            replies.push(TimedReply { index, reply, at });
            input.advance(used);
            index += 1;
        }
        ensure!(input.len() <= REPLY_BYTES_MAX, "reply exceeds {REPLY_BYTES_MAX} bytes");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpListener;

    use super::*;

    /// A protocol with one byte per request and per reply, where `x` is a miss.
    #[derive(Clone)]
    struct Letters;

    impl Protocol for Letters {
        fn encode(&self, request: Request, out: &mut Vec<u8>) {
            out.push(if matches!(request, Request::Get(_)) { b'g' } else { b's' });
        }

        fn decode(&self, _: Request, input: &[u8]) -> anyhow::Result<Option<(Reply, usize)>> {
            ensure!(input.first() != Some(&b'?'), "invalid reply");
            let reply = |byte: &u8| (if *byte == b'x' { Reply::Miss } else { Reply::Done }, 1);
            Ok(input.first().map(reply))
        }
    }

    /// Sends a batch of three requests to a server that replies with `parts`, one at a time.
    async fn run_batch(parts: &'static [&'static [u8]]) -> (anyhow::Result<()>, Vec<TimedReply>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint: Endpoint = listener.local_addr().unwrap().to_string().parse().unwrap();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut batch = [0; 3];
            stream.read_exact(&mut batch).await.unwrap();
            assert_eq!(&batch, b"gsg");
            for part in parts {
                stream.write_all(part).await.unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        let mut connection = StreamConnection::open(&endpoint, Letters).await.unwrap();
        let mut replies = Vec::new();
        let requests = [Request::Get(1), Request::Set(1), Request::Get(2)];
        let result = connection.execute(&requests, &mut replies).await;
        server.await.unwrap();
        (result, replies)
    }

    #[tokio::test]
    async fn replies_are_timed_on_arrival() {
        let (result, replies) = run_batch(&[b"o", b"ox"]).await;
        result.unwrap();
        let of = |timed_reply: &TimedReply| (timed_reply.index, timed_reply.reply.clone());
        let all: Vec<_> = replies.iter().map(of).collect();
        assert_eq!(all, [(0, Reply::Done), (1, Reply::Done), (2, Reply::Miss)]);
        assert!(replies[1].at - replies[0].at >= Duration::from_millis(10));
        assert_eq!(replies[1].at, replies[2].at);
    }

    #[tokio::test]
    async fn invalid_reply_fails_the_connection() {
        // The server sends an invalid reply, one reply too many, or closes the connection early. The number
        // says how many replies are still reported.
        const CASES: [(&[&[u8]], usize); 3] = [(&[b"oo?"], 2), (&[b"ooo!"], 3), (&[b"o"], 1)];
        for (parts, reply_count) in CASES {
            let (result, replies) = run_batch(parts).await;
            assert!(result.is_err(), "{parts:?}");
            assert_eq!(replies.len(), reply_count, "{parts:?}");
        }
    }
}
