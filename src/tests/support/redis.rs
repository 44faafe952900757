//! A small RESP client that renders replies as text: `+OK`, `:1`, `"bulk"`, `nil`, `[a, b]`, `{k: v}`, `-ERR
//! …`.

use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// One connection.
#[derive(Debug)]
pub(crate) struct Redis {
    stream: BufReader<TcpStream>,
}

impl Redis {
    pub(crate) async fn connect(addr: SocketAddr) -> Self {
        Self { stream: BufReader::new(TcpStream::connect(addr).await.unwrap()) }
    }

    /// Sends a command with space-separated arguments and reads its reply.
    pub(crate) async fn call(&mut self, command: &str) -> String {
        self.send(&request(command)).await;
        self.read_reply().await
    }

    /// Sends a command whose arguments may contain spaces, and reads its reply.
    pub(crate) async fn call_args(&mut self, args: &[&str]) -> String {
        self.send(&encoded(args)).await;
        self.read_reply().await
    }

    /// Sends raw bytes.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).await.unwrap();
    }

    /// Reads the next reply.
    pub(crate) async fn read_reply(&mut self) -> String {
        self.try_read_reply().await.expect("the connection is open")
    }

    /// Reads the next reply, or returns `None` if the server closed the connection.
    pub(crate) async fn try_read_reply(&mut self) -> Option<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line).await.unwrap_or(0) == 0 {
            return None;
        }
        let line = line.trim_end();
        let count = || line[1..].parse::<i64>().unwrap();
        Some(match &line[..1] {
            "$" | "=" if count() >= 0 => {
                let mut bytes = vec![0; count() as usize + 2];
                self.stream.read_exact(&mut bytes).await.unwrap();
                format!("\"{}\"", bytes[..bytes.len() - 2].escape_ascii())
            }
            "*" | "~" if count() >= 0 => format!("[{}]", self.read_elements(count(), ", ").await),
            ">" => format!("push [{}]", self.read_elements(count(), ", ").await),
            "%" => format!("{{{}}}", self.read_elements(2 * count(), " ").await),
            "$" | "*" | "_" => "nil".to_owned(),
            _ => line.to_owned(),
        })
    }

    /// Reads the next reply without keeping it. Returns its size on the wire, and the errors in it.
    pub(crate) async fn skip_reply(&mut self) -> (usize, Vec<String>) {
        let (mut bytes, mut errors, mut missing) = (0, Vec::new(), 1);
        while missing > 0 {
            let mut line = String::new();
            assert_ne!(self.stream.read_line(&mut line).await.unwrap(), 0, "the connection is open");
            bytes += line.len();
            missing -= 1;
            match (&line[..1], line[1..].trim_end().parse::<usize>()) {
                ("*", Ok(count)) => missing += count,
                ("$", Ok(len)) => bytes += self.stream.read_exact(&mut vec![0; len + 2]).await.unwrap(),
                ("-", _) => errors.push(line),
                _ => {}
            }
        }
        (bytes, errors)
    }

    async fn read_elements(&mut self, count: i64, between: &str) -> String {
        let mut parts = Vec::new();
        for _ in 0..count {
            parts.push(Box::pin(self.read_reply()).await);
        }
        parts.join(between)
    }

    /// Returns the next bytes without parsing them.
    pub(crate) async fn read_exact(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.stream.read_exact(&mut bytes).await.unwrap();
        bytes
    }

    /// Reads everything until the server closes the connection.
    pub(crate) async fn read_to_end(mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        // A connection reset also counts as closing.
        let _ = self.stream.read_to_end(&mut rest).await;
        rest
    }
}

/// Encodes a command with space-separated arguments as an array of bulk strings.
pub(crate) fn request(command: &str) -> Vec<u8> {
    encoded(&command.split(' ').collect::<Vec<_>>())
}

fn encoded(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend(format!("${}\r\n{arg}\r\n", arg.len()).into_bytes());
    }
    bytes
}
