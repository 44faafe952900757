//! A RESP3 connection to the Redis server of a simulated node. Its client is a task of that node's process,
//! so it pauses and crashes with the node.

use std::sync::Arc;

use quorate_client::Client;
use quorate_cluster::ClusterNode;
use quorate_common::config::Config;
use quorate_http::NodeInProcess;
use quorate_redis_server::Resp;
use quorate_test_resp::{Value, push_command};
use quorate_transport::tls::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::command::words;

/// A node with its Redis server.
#[derive(Clone)]
pub(crate) struct Server {
    pub(super) node: ClusterNode,
    resp: Resp,
}

impl Server {
    /// Starts the Redis server of a node. The node's runtime must be entered.
    pub(crate) fn start(config: Config, node: &ClusterNode) -> Self {
        let resp = Resp::new(config, node.clone());
        resp.register(node);
        Self { node: node.clone(), resp }
    }

    /// Opens a connection. Returns `None` if the server refuses it.
    pub(super) async fn connect(&self) -> Option<Connection> {
        let (stream, other_end) = tokio::io::duplex(usize::MAX);
        tokio::spawn(self.resp.serve_connection(Stream::Simulated(other_end)));
        let mut connection = Connection { stream, input: Vec::new() };
        matches!(connection.request("HELLO 3").await?, Value::Map(_)).then_some(connection)
    }

    /// Returns a client of the node's HTTP API.
    pub(super) fn http_client(&self) -> Client {
        Client::from_parts(
            Arc::new(vec!["http://node".to_owned()]),
            Arc::new(NodeInProcess::new(self.node.clone())),
        )
    }
}

/// The client's end of a connection. Its methods return `None` once the server has closed it.
pub(super) struct Connection {
    stream: DuplexStream,
    input: Vec<u8>,
}

impl Connection {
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
