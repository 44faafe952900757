//! The RESP client of the tests, the fuzzer and the benchmarks.
//!
//! [`Connection`] sends commands and reads replies. Callers that do their own I/O use [`push_command`] and
//! [`Value::read`]. The crate shares no code with the server, so that a protocol bug in the server is not
//! hidden by the same bug in the client.

#![forbid(unsafe_code)]

mod value;

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::value::Token;
pub use crate::value::{Value, push_bulk, push_command, push_length};

/// The maximum size of one read. It is small because tests of slow clients rely on unread replies staying in
/// the socket.
const READ_BYTES: usize = 8 << 10;

/// A connection to a RESP server. It is unusable after an error. An invalid reply is
/// [`ErrorKind::InvalidData`], and a closed connection is [`ErrorKind::UnexpectedEof`].
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    /// Bytes that were received but not yet parsed.
    input: BytesMut,
}

impl Connection {
    /// Opens a connection with `TCP_NODELAY`.
    ///
    /// # Errors
    /// The connection cannot be established, or the option cannot be set.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self::new(stream))
    }

    /// Wraps a connected socket.
    pub fn new(stream: TcpStream) -> Self {
        Self { stream, input: BytesMut::new() }
    }

    /// Sends a command and reads its reply.
    ///
    /// # Errors
    /// As for [`Self::send`] and [`Self::read_reply`].
    pub async fn request(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<Value> {
        let mut command = Vec::new();
        push_command(args, &mut command);
        self.send(&command).await?;
        self.read_reply().await
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// The socket cannot be written. Some of the bytes may have been sent.
    pub async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await
    }

    /// Waits until the first line of the next reply has arrived.
    ///
    /// # Errors
    /// `UnexpectedEof` if the connection closes first, or the error of the socket.
    pub async fn wait_for_reply(&mut self) -> io::Result<()> {
        while !self.input.contains(&b'\n') {
            self.receive().await?;
        }
        Ok(())
    }

    /// Reads the next reply.
    ///
    /// # Errors
    /// `InvalidData` if the reply is not valid RESP, `UnexpectedEof` if the connection closes first, or the
    /// error of the socket. An error reply is returned as a value.
    pub async fn read_reply(&mut self) -> io::Result<Value> {
        match self.read_token().await?.0 {
            Token::Scalar(value) => Ok(value),
            Token::Aggregate { count, build } => {
                let mut elements = Vec::new();
                for _ in 0..count {
                    elements.push(Box::pin(self.read_reply()).await?);
                }
                Ok(build(elements))
            }
        }
    }

    /// Reads the next reply without keeping it. Returns its size on the wire, and the errors in it.
    ///
    /// # Errors
    /// As for [`Self::read_reply`].
    pub async fn skip_reply(&mut self) -> io::Result<(usize, Vec<String>)> {
        let mut bytes = 0;
        let mut errors = Vec::new();
        let mut missing = 1;
        while missing > 0 {
            let (token, used) = self.read_token().await?;
            bytes += used;
            missing -= 1;
            match token {
                Token::Aggregate { count, .. } => missing += count,
                Token::Scalar(Value::Error(text)) => errors.push(text),
                Token::Scalar(_) => {}
            }
        }
        Ok((bytes, errors))
    }

    /// Returns the next `len` bytes without parsing them.
    ///
    /// # Errors
    /// `UnexpectedEof` if the connection closes first, or the error of the socket.
    pub async fn read_exact(&mut self, len: usize) -> io::Result<Vec<u8>> {
        while self.input.len() < len {
            self.receive().await?;
        }
        Ok(self.input.split_to(len).to_vec())
    }

    /// Returns everything up to the end of the connection. A reset also counts as the end.
    pub async fn read_to_end(mut self) -> Vec<u8> {
        while self.receive().await.is_ok() {}
        self.input.to_vec()
    }

    async fn read_token(&mut self) -> io::Result<(Token, usize)> {
        loop {
            if let Some((token, used)) = Token::read(&self.input)? {
                self.input.advance(used);
                return Ok((token, used));
            }
            self.receive().await?;
        }
    }

    async fn receive(&mut self) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        if (&mut self.stream).take(READ_BYTES as u64).read_buf(&mut self.input).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}
