//! A RESP3 connection to the Redis server of a simulated node. Its client is a task of that node's process,
//! so it pauses and crashes with the node.

use quorate_test_resp::{Value, push_command};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::command::words;
use crate::cluster::redis_server::Server;

/// The client's end of a connection. Its methods return `None` once the server has closed it.
pub(super) struct Connection {
    stream: DuplexStream,
    input: Vec<u8>,
}

impl Connection {
    /// Opens a connection. Returns `None` if the server refuses it.
    pub(super) async fn open(server: &Server) -> Option<Self> {
        let mut connection = Self { stream: server.accept(), input: Vec::new() };
        matches!(connection.request("HELLO 3").await?, Value::Map(_)).then_some(connection)
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> Option<()> {
        self.stream.write_all(bytes).await.ok()
    }

    /// Returns the next reply or push message. Cancel-safe.
    pub(super) async fn receive(&mut self) -> Option<Value> {
        loop {
            if let Some((value, used)) = Value::read(&self.input).expect("the server sends valid RESP") {
                self.input.drain(..used);
                return Some(value);
            }
            self.stream.read_buf(&mut self.input).await.ok().filter(|bytes| *bytes > 0)?;
        }
    }

    pub(super) async fn request(&mut self, line: &str) -> Option<Value> {
        self.send(&encode(&[words(line)])).await?;
        self.receive().await
    }
}

pub(super) fn encode(requests: &[Vec<String>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in requests {
        push_command(request, &mut bytes);
    }
    bytes
}
