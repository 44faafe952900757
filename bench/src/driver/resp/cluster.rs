//! The Redis Cluster driver. Each request goes to the node that owns its slot, following `MOVED` redirects.
//! Each logical connection consists of one TCP connection per node.

use std::sync::Arc;

use anyhow::Context;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use quorate_primitives::slot::slot_of;

use super::slots::{Slots, moved};
use super::{Resp, call};
use crate::driver::pipelining::StreamConnection;
use crate::driver::target::{Endpoint, Endpoints};
use crate::driver::{Connection, Driver, Reply, Request, TimedReply};
use crate::load::arguments::Consistency;
use crate::load::keys::Shape;

/// Where a node of `quorate demo` listens for Redis Cluster clients.
pub(crate) const ENDPOINT: &str = "127.0.0.1:7370";
/// The number of redirects after which a `MOVED` counts as an error.
const REDIRECTS_MAX: usize = 5;

/// Opens connections to a cluster.
#[derive(Debug, Clone)]
pub(crate) struct ClusterDriver {
    endpoints: Endpoints,
    protocol: Resp,
    /// The slot map, fetched once and updated by all connections.
    slots: Arc<Mutex<Option<Slots>>>,
}

impl ClusterDriver {
    /// Creates a driver that discovers the cluster from one of these endpoints.
    pub(crate) fn new(endpoints: Endpoints, shape: Shape, consistency: Option<Consistency>) -> Self {
        Self { endpoints, protocol: Resp { shape, consistency, wait: false }, slots: Arc::default() }
    }

    /// Fetches the slot map, unless it is already known.
    async fn learn_slots(&self, index: u64) -> anyhow::Result<()> {
        if self.slots.lock().is_some() {
            return Ok(());
        }
        let endpoint = self.endpoints.of(index);
        let mut stream = endpoint.connect().await?;
        let reply = call(&mut stream, &[b"CLUSTER", b"SLOTS"]).await.context("send CLUSTER SLOTS")?;
        let slots = Slots::read(&reply, endpoint.authority())?;
        self.slots.lock().get_or_insert(slots);
        Ok(())
    }

    /// Runs `with` on the slots.
    fn slots<T>(&self, with: impl FnOnce(&mut Slots) -> T) -> anyhow::Result<T> {
        self.slots.lock().as_mut().map(with).context("the slots are not known")
    }
}

impl Driver for ClusterDriver {
    type Connection = ClusterConnection;

    async fn connect(&self, index: u64) -> anyhow::Result<ClusterConnection> {
        self.learn_slots(index).await?;
        Ok(ClusterConnection { driver: self.clone(), nodes: Vec::new() })
    }
}

/// One connection to each node, opened when first needed.
#[derive(Debug)]
pub(crate) struct ClusterConnection {
    driver: ClusterDriver,
    /// The connection and the pending requests of each node, indexed by the node's number in the slot map.
    nodes: Vec<NodeBatch>,
}

/// The connection to one node, and the requests of the current batch that go to that node.
#[derive(Debug, Default)]
struct NodeBatch {
    connection: Option<StreamConnection<Resp>>,
    requests: Vec<Request>,
    /// The index of each request in the whole batch.
    indexes: Vec<usize>,
    replies: Vec<TimedReply>,
}

impl Connection for ClusterConnection {
    async fn execute(&mut self, requests: &[Request], replies: &mut Vec<TimedReply>) -> anyhow::Result<()> {
        for (index, request) in requests.iter().enumerate() {
            let node = self.node_of(*request)?;
            self.assign(node, index, *request);
        }
        let mut moves = 0;
        loop {
            self.exchange().await?;
            if !self.collect(replies, moves < REDIRECTS_MAX)? {
                return Ok(());
            }
            moves += 1;
        }
    }
}

impl ClusterConnection {
    fn node_of(&self, request: Request) -> anyhow::Result<usize> {
        let (Request::Get(number) | Request::Set(number) | Request::Scan(number, _)) = request;
        let slot = slot_of(&self.driver.protocol.shape.key(number));
        self.driver.slots(|slots| slots.node(slot))
    }

    fn assign(&mut self, node: usize, index: usize, request: Request) {
        if self.nodes.len() <= node {
            self.nodes.resize_with(node + 1, NodeBatch::default);
        }
        self.nodes[node].requests.push(request);
        self.nodes[node].indexes.push(index);
    }

    /// Sends each node its requests, concurrently.
    async fn exchange(&mut self) -> anyhow::Result<()> {
        let driver = &self.driver;
        let parts = self.nodes.iter_mut().enumerate().filter(|(_, part)| !part.requests.is_empty());
        try_join_all(parts.map(|(node, part)| part.exchange(driver, node))).await?;
        Ok(())
    }

    /// Collects the replies. If `may_redirect` is set, requests that got `MOVED` are reassigned instead.
    /// Returns whether any request was reassigned.
    fn collect(&mut self, replies: &mut Vec<TimedReply>, may_redirect: bool) -> anyhow::Result<bool> {
        let mut redirected = Vec::new();
        for (node, part) in self.nodes.iter_mut().enumerate() {
            for timed_reply in part.replies.drain(..) {
                let index = part.indexes[timed_reply.index];
                let request = part.requests[timed_reply.index];
                let to = match &timed_reply.reply {
                    Reply::Refused(text) if may_redirect => self.driver.follow(text, node)?,
                    _ => None,
                };
                match to {
                    Some(to) => redirected.push((to, index, request)),
                    None => replies.push(TimedReply { index, ..timed_reply }),
                }
            }
            part.requests.clear();
            part.indexes.clear();
        }
        let any = !redirected.is_empty();
        for (node, index, request) in redirected {
            self.assign(node, index, request);
        }
        Ok(any)
    }
}

impl ClusterDriver {
    /// If the error from `node` is a `MOVED`, updates the slot map and returns the target node.
    fn follow(&self, text: &str, node: usize) -> anyhow::Result<Option<usize>> {
        self.slots(|slots| {
            let (slot, to) = moved(text, slots.address(node))?;
            Some(slots.move_to(slot, to))
        })
    }
}

impl NodeBatch {
    async fn exchange(&mut self, driver: &ClusterDriver, node: usize) -> anyhow::Result<()> {
        if self.connection.is_none() {
            let address = driver.slots(|slots| slots.address(node).to_owned())?;
            let endpoint: Endpoint = address.parse().map_err(anyhow::Error::msg)?;
            self.connection = Some(driver.protocol.connect(&endpoint).await?);
        }
        let connection = self.connection.as_mut().context("no connection")?;
        connection.execute(&self.requests, &mut self.replies).await
    }
}

#[cfg(test)]
mod tests {
    use quorate_test_resp::Value;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a fake node that owns every slot except that of key 1, which it redirects to `other`.
    async fn node(other: Option<String>) -> String {
        serve(TcpListener::bind("127.0.0.1:0").await.unwrap(), other).await
    }

    async fn serve(listener: TcpListener, other: Option<String>) -> String {
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let other = other.clone();
                tokio::spawn(async move {
                    let mut input = Vec::new();
                    while stream.read_buf(&mut input).await.unwrap_or(0) > 0 {
                        while let Some((Value::Array(args), used)) = Value::read(&input).unwrap() {
                            input.drain(..used);
                            let reply = reply_to(&args, address.port(), other.as_deref());
                            stream.write_all(&reply).await.unwrap();
                        }
                    }
                });
            }
        });
        address.to_string()
    }

    fn reply_to(args: &[Value], port: u16, other: Option<&str>) -> Vec<u8> {
        let key_one = Value::Bulk(b"0001".to_vec());
        match (&args[0], other) {
            (Value::Bulk(name), _) if name == b"CLUSTER" => {
                format!("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$0\r\n\r\n:{port}\r\n").into_bytes()
            }
            (_, Some(other)) if args[1] == key_one => {
                format!("-MOVED {} {other}\r\n", slot_of(b"0001")).into_bytes()
            }
            _ => b"$1\r\nx\r\n".to_vec(),
        }
    }

    async fn connected(seed: &str) -> (ClusterDriver, ClusterConnection) {
        let endpoints = Endpoints::new(&[], seed).unwrap();
        let driver = ClusterDriver::new(endpoints, Shape::new(4, 1, 1), None);
        let connection = driver.connect(0).await.unwrap();
        (driver, connection)
    }

    #[tokio::test]
    async fn a_moved_slot_is_followed_and_remembered() {
        let other = node(None).await;
        let seed = node(Some(other.clone())).await;
        let (driver, mut connection) = connected(&seed).await;
        let requests = [Request::Get(1), Request::Get(2)];
        for _ in 0..2 {
            let mut replies = Vec::new();
            connection.execute(&requests, &mut replies).await.unwrap();
            replies.sort_by_key(|timed_reply| timed_reply.index);
            let all: Vec<_> =
                replies.iter().map(|timed_reply| (timed_reply.index, &timed_reply.reply)).collect();
            assert_eq!(all, [(0, &Reply::Done), (1, &Reply::Done)]);
        }
        let slot = slot_of(b"0001");
        assert_eq!(driver.slots(|slots| slots.address(slots.node(slot)).to_owned()).unwrap(), other);
    }

    #[tokio::test]
    async fn endless_redirects_become_an_error() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let own = listener.local_addr().unwrap().to_string();
        let refusal = format!("-MOVED {} {own}\r\n", slot_of(b"0001"));
        let seed = serve(listener, Some(own)).await;
        let (_, mut connection) = connected(&seed).await;
        let mut replies = Vec::new();
        connection.execute(&[Request::Get(1)], &mut replies).await.unwrap();
        assert_eq!(replies[0].reply, Reply::Refused(refusal[1..].trim_end().into()));
    }
}
