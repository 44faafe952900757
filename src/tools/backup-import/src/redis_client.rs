//! A minimal client for the Redis or Valkey server whose keys are imported, or to which keys are mirrored.

use std::io;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use percent_encoding::percent_decode_str;
use quorate_cli_io::error::Failure;
use quorate_commands::protocol::encode;
use quorate_primitives::redact::{MASK, redact_url};
use quorate_transport::tls::Dialer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// The variable from which `redis-cli` takes a password.
const PASSWORD: &str = "REDISCLI_AUTH";
const PORT_DEFAULT: u16 = 6379;
/// The free space that the buffer has at least before each read from the socket.
const READ_BYTES: usize = 64 << 10;

/// The address and credentials of a Redis server.
///
/// It does not implement `Debug`, because it contains the password.
#[derive(Clone)]
pub struct RedisAddress {
    host: String,
    port: u16,
    /// The database that the URL names, if any. `connect` does not select it, so the caller must.
    pub database: Option<u32>,
    user: Option<String>,
    password: Option<String>,
    tls: Option<Dialer>,
}

/// A RESP2 reply from Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedisReply {
    /// A simple string or a bulk string.
    Text(Bytes),
    /// An error, starting with its code.
    Error(String),
    /// An integer.
    Number(i64),
    /// A null string or array.
    Nil,
    /// An array.
    List(Vec<Self>),
}

trait RedisStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> RedisStream for T {}

/// A connection to Redis.
pub struct RedisConnection {
    stream: Box<dyn RedisStream>,
    /// Bytes that were received but not yet parsed.
    pub(crate) buffer: BytesMut,
}

impl std::fmt::Display for RedisAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl RedisAddress {
    /// Reads `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]`, or `rediss://` for TLS.
    ///
    /// # Errors
    /// If the URL is invalid. The message does not contain the credentials.
    pub fn parse(url: &str, tls: Option<Dialer>) -> Result<Self, Failure> {
        let wrong =
            |reason: &str| Failure::usage("Invalid Redis URL", format!("{}: {reason}", redact_url(url)));

        let (is_tls, rest) = match (url.strip_prefix("rediss://"), url.strip_prefix("redis://")) {
            (Some(rest), _) => (true, rest),
            (None, Some(rest)) => (false, rest),
            (None, None) => return Err(wrong("expected the scheme redis:// or rediss://")),
        };
        if is_tls && tls.is_none() {
            return Err(wrong("rediss:// needs --ca-file with the CA that signed the server's certificate"));
        }

        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if rest.contains(['?', '#']) {
            return Err(wrong("query parameters are not supported"));
        }
        let (host_port, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = match database.trim_end_matches('/') {
            "" => None,
            number => {
                Some(number.parse().map_err(|_| wrong("the path must be a database number, such as /0"))?)
            }
        };

        let authority: hyper::http::uri::Authority =
            host_port.parse().map_err(|_| wrong("expected HOST[:PORT]"))?;
        if authority.host().is_empty() || (authority.port_u16().is_none() && authority.host() != host_port) {
            return Err(wrong("expected HOST[:PORT]"));
        }

        let decode = |text: &str| {
            Some(percent_decode_str(text).decode_utf8_lossy().into_owned()).filter(|text| !text.is_empty())
        };
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        Ok(Self {
            host: authority.host().to_owned(),
            port: authority.port_u16().unwrap_or(PORT_DEFAULT),
            database,
            user: decode(user),
            password: decode(password)
                .or_else(|| std::env::var(PASSWORD).ok().filter(|text| !text.is_empty())),
            tls: tls.filter(|_| is_tls),
        })
    }

    /// Connects and authenticates.
    ///
    /// # Errors
    /// If the server is unreachable, or refuses the credentials.
    pub async fn connect(&self) -> Result<RedisConnection, Failure> {
        let failed = |error: &dyn std::fmt::Display| {
            Failure::unavailable("The Redis cannot be reached", format!("{self}: {error}"))
        };

        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        let tcp = TcpStream::connect((host, self.port)).await.map_err(|error| failed(&error))?;
        tcp.set_nodelay(true)?;
        let stream: Box<dyn RedisStream> = match &self.tls {
            Some(dialer) => dialer.dial(tcp, &self.host).await.map_err(|error| failed(&error))?,
            None => Box::new(tcp),
        };
        let mut redis = RedisConnection { stream, buffer: BytesMut::new() };

        if let Some(password) = &self.password {
            let user = self.user.iter().map(String::as_str);
            let arguments: Vec<&str> =
                std::iter::once("AUTH").chain(user).chain([password.as_str()]).collect();
            // A Redis that does not know `AUTH` repeats the arguments in its error, so the password
            // is removed from the error.
            let replies = redis.pipeline(&[command(&arguments)]).await;
            only_reply(replies.map_err(|failure| failed(&failure.detail))?).map_err(|failure| {
                let detail = failure.detail.split(", with args").next().unwrap_or_default();
                let detail =
                    if password.is_empty() { detail.to_owned() } else { detail.replace(password, MASK) };
                Failure { detail, ..failure }
            })?;
        }

        Ok(redis)
    }
}

impl RedisConnection {
    /// Sends one command and returns its reply. An error reply is a failure.
    pub(crate) async fn request(&mut self, arguments: &[&str]) -> Result<RedisReply, Failure> {
        only_reply(self.pipeline(&[command(arguments)]).await?)
    }

    pub(crate) async fn pipeline(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<RedisReply>, Failure> {
        self.send(commands).await?;
        Ok(self.replies(commands.len()).await?)
    }

    /// Sends `count` commands that are already encoded, and returns their replies.
    ///
    /// # Errors
    /// If the connection breaks, or a reply is malformed.
    pub async fn pipeline_encoded(&mut self, commands: &[u8], count: usize) -> io::Result<Vec<RedisReply>> {
        self.write(commands).await?;
        self.replies(count).await
    }

    async fn replies(&mut self, count: usize) -> io::Result<Vec<RedisReply>> {
        let mut replies = Vec::with_capacity(count);
        for _ in 0..count {
            replies.push(self.reply().await?);
        }
        Ok(replies)
    }

    pub(crate) async fn send(&mut self, commands: &[Vec<Bytes>]) -> io::Result<()> {
        let mut out = Vec::new();
        for arguments in commands {
            encode::command(&mut out, arguments);
        }
        self.write(&out).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        // TLS may still buffer the end of a large write.
        self.stream.flush().await
    }

    pub(crate) async fn receive(&mut self) -> io::Result<()> {
        self.buffer.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "Redis closed the connection")),
            _ => Ok(()),
        }
    }

    /// Returns the next line, without its line ending.
    pub(crate) async fn line(&mut self) -> io::Result<String> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(end + 1);
                return Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned());
            }
            self.receive().await?;
        }
    }

    async fn read_exactly(&mut self, len: usize) -> io::Result<Bytes> {
        while self.buffer.len() < len {
            self.receive().await?;
        }
        Ok(self.buffer.split_to(len).freeze())
    }

    fn reply(&mut self) -> BoxFuture<'_, io::Result<RedisReply>> {
        Box::pin(async {
            let line = self.line().await?;
            let malformed = || io::Error::new(io::ErrorKind::InvalidData, "Redis sent a malformed reply");
            let (kind, rest) = line.split_at_checked(1).ok_or_else(malformed)?;
            let number = || rest.parse::<i64>().map_err(|_| malformed());

            Ok(match kind {
                "+" => RedisReply::Text(Bytes::copy_from_slice(rest.as_bytes())),
                "-" => RedisReply::Error(rest.to_owned()),
                ":" => RedisReply::Number(number()?),
                "$" | "*" if number()? < 0 => RedisReply::Nil,
                "$" => {
                    let text = self.read_exactly(number()? as usize).await?;
                    self.read_exactly(2).await?;
                    RedisReply::Text(text)
                }
                "*" => {
                    let mut items = Vec::new();
                    for _ in 0..number()? {
                        items.push(self.reply().await?);
                    }
                    RedisReply::List(items)
                }
                _ => return Err(malformed()),
            })
        })
    }
}

/// A connection for idempotent commands. It reconnects and repeats the commands if the Redis has closed the
/// connection, as Redis does with idle clients.
pub(crate) struct RedisSession {
    address: RedisAddress,
    connection: Option<RedisConnection>,
}

impl RedisSession {
    /// Creates a session that connects with its first command.
    pub(crate) fn new(address: &RedisAddress) -> Self {
        Self { address: address.clone(), connection: None }
    }

    pub(crate) async fn connect(address: &RedisAddress) -> Result<Self, Failure> {
        Ok(Self { address: address.clone(), connection: Some(address.connect().await?) })
    }

    /// Sends one command. An error reply is a failure.
    pub(crate) async fn request(&mut self, arguments: &[&str]) -> Result<RedisReply, Failure> {
        only_reply(self.pipeline(&[command(arguments)]).await?)
    }

    /// Pipelines commands. Dropping the future drops the connection with its unread replies.
    pub(crate) async fn pipeline(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<RedisReply>, Failure> {
        if let Some(mut connection) = self.connection.take()
            && let Ok(replies) = connection.pipeline(commands).await
        {
            self.connection = Some(connection);
            return Ok(replies);
        }
        let mut connection = self.address.connect().await?;
        let replies = connection.pipeline(commands).await?;
        self.connection = Some(connection);
        Ok(replies)
    }
}

pub(crate) fn command(arguments: &[&str]) -> Vec<Bytes> {
    arguments.iter().map(|argument| Bytes::copy_from_slice(argument.as_bytes())).collect()
}

/// Returns the failure for an error reply.
pub fn refused_by_redis(error: &str) -> Failure {
    let failure = Failure::error("Redis returned an error", error);
    if error.starts_with("WRONGPASS") || error.starts_with("NOAUTH") {
        return failure
            .hint(format!("set the password of Redis in {PASSWORD}, or in the URL, which takes precedence"));
    }
    failure
}

fn only_reply(mut replies: Vec<RedisReply>) -> Result<RedisReply, Failure> {
    match replies.pop() {
        Some(RedisReply::Error(error)) => Err(refused_by_redis(&error)),
        reply => Ok(reply.unwrap_or(RedisReply::Nil)),
    }
}

impl RedisReply {
    /// Returns the items of an array of strings.
    pub fn strings(&self) -> Option<Vec<Bytes>> {
        let Self::List(items) = self else { return None };
        items.iter().map(|item| if let Self::Text(text) = item { Some(text.clone()) } else { None }).collect()
    }

    /// Returns a string that is valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { std::str::from_utf8(text).ok() } else { None }
    }
}
