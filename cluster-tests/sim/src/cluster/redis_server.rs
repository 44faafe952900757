//! The real Redis server of a simulated node, which serves connections in memory.

use std::sync::Arc;

use quorate_client::Client;
use quorate_cluster::ClusterNode;
use quorate_config::Config;
use quorate_http::NodeInProcess;
use quorate_redis_server::Resp;
use quorate_transport::tls::Stream;
use tokio::io::DuplexStream;

/// A node with its Redis server.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) node: ClusterNode,
    resp: Resp,
}

impl Server {
    /// Starts the Redis server of a node. The node's runtime must be entered.
    pub(crate) fn start(config: Config, node: &ClusterNode) -> Self {
        let resp = Resp::new(config, node.clone());
        resp.register(node);
        Self { node: node.clone(), resp }
    }

    /// Begins to serve a new connection, and returns the client's end of it.
    pub(crate) fn accept(&self) -> DuplexStream {
        let (stream, other_end) = tokio::io::duplex(usize::MAX);
        tokio::spawn(self.resp.serve_connection(Stream::Simulated(other_end)));
        stream
    }

    /// Returns a client of the node's HTTP API.
    pub(crate) fn http_client(&self) -> Client {
        Client::from_parts(vec!["http://node".to_owned()], Arc::new(NodeInProcess::new(self.node.clone())))
    }
}
