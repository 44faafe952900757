//! Protocol drivers for the load generator. A driver opens connections, and a connection executes batches of
//! requests. A protocol over a plain byte stream is implemented as a [`pipelining::Protocol`] codec on a
//! [`pipelining::StreamConnection`].

pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod pipelining;
pub(crate) mod resp;
pub(crate) mod target;

use std::future::Future;
use std::time::Instant;

use self::resp::cluster::{self, ClusterDriver};
use self::target::Endpoints;
use crate::load::arguments::{LoadArguments, Protocol};
use crate::load::keys::Shape;
use crate::load::{self, Measured};

/// One request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// Read key number `.0`, which exists.
    Get(u64),
    /// Write key number `.0`.
    Set(u64),
    /// Read `.1` keys in order, starting at key number `.0`. Requires [`Driver::SCANS`].
    Scan(u64, u32),
}

/// The server's reply to one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The request succeeded.
    Done,
    /// No such key.
    Miss,
    /// The server returned this error. The connection is still usable.
    Refused(String),
}

/// A reply, with its arrival time and the index of its request in the batch.
#[derive(Debug, Clone)]
pub(crate) struct TimedReply {
    pub(crate) index: usize,
    pub(crate) reply: Reply,
    pub(crate) at: Instant,
}

/// Opens connections to the system under test.
pub(crate) trait Driver: Clone + Send + Sync + 'static {
    /// Whether the system supports range scans.
    const SCANS: bool = false;

    /// One connection.
    type Connection: Connection;

    /// Opens connection number `index`, which also selects the endpoint.
    fn connect(&self, index: u64) -> impl Future<Output = anyhow::Result<Self::Connection>> + Send;
}

/// A connection that has one batch in flight at a time.
pub(crate) trait Connection: Send + 'static {
    /// Pipelines all requests, and appends each reply to `replies` as it arrives, in any order. After an
    /// error or a cancellation the connection must not be reused, and requests without a reply have an
    /// unknown outcome.
    fn execute(
        &mut self,
        requests: &[Request],
        replies: &mut Vec<TimedReply>,
    ) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// Runs the load with the selected protocol.
pub(crate) fn run(load: &LoadArguments) -> anyhow::Result<Vec<Measured>> {
    load.check()?;
    let shape = Shape::new(load.key_size.into(), load.value_bytes() as usize, load.seed);
    let endpoints = |default| Endpoints::new(&load.endpoints, default);
    match load.protocol {
        Protocol::Http => {
            load::run(&http::HttpDriver::new(endpoints(http::ENDPOINT)?, shape, load.consistency), load)
        }
        Protocol::Resp => {
            let protocol = resp::Resp { shape, consistency: load.consistency, wait: load.wait };
            load::run(&resp::RespDriver::new(endpoints(resp::ENDPOINT)?, protocol), load)
        }
        Protocol::RespCluster => {
            load::run(&ClusterDriver::new(endpoints(cluster::ENDPOINT)?, shape, load.consistency), load)
        }
        Protocol::Etcd => {
            load::run(&etcd::EtcdDriver::new(endpoints(etcd::ENDPOINT)?, shape, load.consistency)?, load)
        }
    }
}
