//! A RESP connection for tests. It panics on errors and returns replies as text: `+OK`, `:1`, `"bulk"`,
//! `nil`, `[a, b]`, `{k v}`, `-ERR …`.

use std::net::SocketAddr;

use quorate_test_resp::{Connection, push_command};
use tokio::net::TcpStream;

/// One connection.
#[derive(Debug)]
pub(crate) struct Redis(Connection);

impl Redis {
    pub(crate) async fn connect(addr: SocketAddr) -> Self {
        Self(Connection::new(TcpStream::connect(addr).await.unwrap()))
    }

    /// Sends a command with space-separated arguments and reads its reply.
    pub(crate) async fn call(&mut self, command: &str) -> String {
        self.send(&request(command)).await;
        self.read_reply().await
    }

    /// Sends a command whose arguments may contain spaces, and reads its reply.
    pub(crate) async fn call_args(&mut self, args: &[&str]) -> String {
        self.0.request(args).await.unwrap().to_string()
    }

    /// Like [`Self::call_args`], but returns `None` if the server closed the connection.
    pub(crate) async fn try_call_args(&mut self, args: &[&str]) -> Option<String> {
        self.0.request(args).await.ok().map(|reply| reply.to_string())
    }

    /// Sends `MULTI`, the commands and `EXEC` at once, and returns the reply to `EXEC`.
    pub(crate) async fn exec(&mut self, commands: &[&str]) -> String {
        let all = ["MULTI"].iter().chain(commands).chain(&["EXEC"]);
        self.send(&all.flat_map(|command| request(command)).collect::<Vec<u8>>()).await;
        for _ in 0..=commands.len() {
            self.read_reply().await;
        }
        self.read_reply().await
    }

    /// Sends raw bytes.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.0.send(bytes).await.unwrap();
    }

    /// Reads the next reply.
    pub(crate) async fn read_reply(&mut self) -> String {
        self.try_read_reply().await.expect("the connection is open")
    }

    /// Reads the next reply, or returns `None` if the server closed the connection.
    pub(crate) async fn try_read_reply(&mut self) -> Option<String> {
        self.0.wait_for_reply().await.ok()?;
        Some(self.0.read_reply().await.unwrap().to_string())
    }

    /// Reads the next reply without keeping it. Returns its size on the wire, and the errors in it as they
    /// were sent.
    pub(crate) async fn skip_reply(&mut self) -> (usize, Vec<String>) {
        let (bytes, errors) = self.0.skip_reply().await.unwrap();
        (bytes, errors.iter().map(|error| format!("-{error}\r\n")).collect())
    }

    /// Returns the next bytes without parsing them.
    pub(crate) async fn read_exact(&mut self, len: usize) -> Vec<u8> {
        self.0.read_exact(len).await.unwrap()
    }

    /// Reads everything until the server closes the connection.
    pub(crate) async fn read_to_end(self) -> Vec<u8> {
        self.0.read_to_end().await
    }
}

/// Encodes a command with space-separated arguments as an array of bulk strings.
pub(crate) fn request(command: &str) -> Vec<u8> {
    let args: Vec<&str> = command.split(' ').collect();
    let mut bytes = Vec::new();
    push_command(&args, &mut bytes);
    bytes
}
