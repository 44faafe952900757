//! A minimal RESP2 connection, covering the reply types that [`super::Resp`] needs.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;

/// Longest value read, bytes: more than any workload writes.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// Longest line read, bytes.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// A RESP2 reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    Simple(String),
    Error(String),
    Int(i64),
    Bulk(String),
    Null,
    /// The reply to a transaction or script. Nested arrays are not supported.
    Array(Vec<Reply>),
}

/// A connection.
#[derive(Debug)]
pub(super) struct Connection(BufStream<TcpStream>);

impl Connection {
    /// Opens a connection.
    pub(super) async fn connect(to: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufStream::new(stream)))
    }

    /// Sends a command and reads its reply. The connection is unusable after an error.
    pub(super) async fn request(&mut self, args: &[String]) -> io::Result<Reply> {
        let mut command = format!("*{}\r\n", args.len());
        for arg in args {
            command += &format!("${}\r\n{arg}\r\n", arg.len());
        }
        self.0.write_all(command.as_bytes()).await?;
        self.0.flush().await?;
        let line = self.line().await?;
        let Some(count) = line.strip_prefix('*') else { return self.scalar(&line).await };
        let count: i64 = count.parse().map_err(|_| invalid_reply(&line))?;
        let mut replies = Vec::new();
        for _ in 0..count {
            let line = self.line().await?;
            replies.push(self.scalar(&line).await?);
        }
        Ok(if count < 0 { Reply::Null } else { Reply::Array(replies) })
    }

    /// Reads the non-array reply that starts with `line`.
    async fn scalar(&mut self, line: &str) -> io::Result<Reply> {
        let Some((kind, rest)) = line.split_at_checked(1) else { return Err(invalid_reply(line)) };
        match kind {
            "+" => Ok(Reply::Simple(rest.to_owned())),
            "-" => Ok(Reply::Error(rest.to_owned())),
            ":" => rest.parse().map(Reply::Int).map_err(|_| invalid_reply(line)),
            "$" if rest == "-1" => Ok(Reply::Null),
            "$" => self.bulk(rest.parse().map_err(|_| invalid_reply(line))?).await,
            _ => Err(invalid_reply(line)),
        }
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        (&mut self.0).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        // A truncated line is not a reply.
        let content = line.strip_suffix("\r\n").ok_or(ErrorKind::UnexpectedEof)?;
        Ok(content.to_owned())
    }

    async fn bulk(&mut self, bytes: usize) -> io::Result<Reply> {
        if bytes > VALUE_BYTES_MAX {
            return Err(invalid_reply("bulk string is larger than any written value"));
        }
        let mut value = vec![0; bytes + 2];
        self.0.read_exact(&mut value).await?;
        value.truncate(bytes);
        String::from_utf8(value).map(Reply::Bulk).map_err(|_| invalid_reply("bulk string is not UTF-8"))
    }
}

fn invalid_reply(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("invalid reply: {what}"))
}
