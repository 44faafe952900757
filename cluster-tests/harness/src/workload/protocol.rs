//! The client protocols, and which workloads each supports.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use clap::ValueEnum;
use quorate_checker::history::Input;

use super::kind::{Kind, Mix};
use crate::client::{Client, OperationResult, RespClient};

/// The protocol that clients use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Protocol {
    /// The HTTP API.
    #[default]
    Http,
    /// The Redis protocol on the standalone port, where any node serves any key.
    Resp,
    /// The Redis protocol on the cluster port, which redirects clients to the leader.
    RespCluster,
}

impl Protocol {
    /// Whether this protocol supports a workload kind. The Redis protocol reports neither versions, which
    /// lock renewal needs, nor group time, which exact expiry time checks need. The expiry times of hash
    /// fields are therefore checked against real time only.
    pub fn supports(self, kind: Kind) -> bool {
        match kind {
            Kind::Ttl | Kind::Lease => self == Self::Http,
            Kind::Field => self != Self::Http,
            _ => true,
        }
    }

    /// All supported workload kinds, with equal weights.
    pub fn all(self) -> Mix {
        Mix::matching(|kind| self.supports(kind))
    }

    /// A client without connections.
    pub(super) fn client(self, http_timeout: Duration) -> ProtocolClient {
        match self {
            Self::Http => ProtocolClient::Http(Client::with_timeout(http_timeout)),
            Self::Resp | Self::RespCluster => ProtocolClient::Resp(RespClient::default()),
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}

/// A client of either protocol.
#[derive(Debug)]
pub(super) enum ProtocolClient {
    Http(Client),
    Resp(RespClient),
}

impl ProtocolClient {
    /// Adapts an operation to what the protocol supports.
    pub(super) fn adapt_input(&self, input: Input) -> Input {
        match self {
            Self::Http(_) => input,
            Self::Resp(_) => RespClient::adapt_input(input),
        }
    }

    /// Executes one operation.
    pub(super) async fn execute(&mut self, node: SocketAddr, key: &str, input: &Input) -> OperationResult {
        match self {
            Self::Http(client) => client.execute(node, key, input).await,
            Self::Resp(client) => client.execute(node, key, input).await,
        }
    }

    /// Executes several operations: as one request over HTTP, or sequentially over the Redis protocol.
    pub(super) async fn batch(
        &mut self,
        node: SocketAddr,
        operations: &[(String, Input)],
    ) -> Vec<OperationResult> {
        let client = match self {
            Self::Http(client) => return client.batch(node, operations).await,
            Self::Resp(client) => client,
        };
        let mut all = Vec::with_capacity(operations.len());
        for (key, input) in operations {
            all.push(client.execute(node, key, input).await);
        }
        all
    }

    /// Connections opened to a node so far.
    pub(super) fn connections(&self, node: SocketAddr) -> u64 {
        match self {
            Self::Http(client) => client.connections(node),
            Self::Resp(client) => client.connections(node),
        }
    }
}
