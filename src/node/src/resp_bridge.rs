//! The node's interface to its RESP server, for Redis commands and messages that do not arrive over a RESP
//! connection.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use quorate_base::key::Key;
use quorate_base::{GroupId, NodeId};
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_net::auth::Caller;
use quorate_net::transport::CallError;
use tokio::time::{Instant, timeout};

use crate::limits::{BROADCAST_TIMEOUT, LEADER_CHECK_INTERVAL};
use crate::{GroupChanges, Node, WatchCursor, rpc};

/// Commands that a client sent over HTTP.
#[derive(Debug, Clone)]
pub struct JsonCommands {
    /// The sender of the request.
    pub caller: Caller,
    /// The commands, each with its name first.
    pub commands: Vec<Vec<Bytes>>,
    /// Whether the commands run as one transaction.
    pub is_transaction: bool,
    /// Whether strings in the replies are base64-encoded.
    pub base64: bool,
}

/// A channel, and a message for its subscribers.
pub type ChannelMessage = (Bytes, Bytes);

/// A keyspace notification. Only subscribers that may read the key receive the message.
pub type KeyEventMessage = (Key, ChannelMessage);

/// The operations that the RESP server provides to the node.
pub trait RedisCommands: Send + Sync {
    /// Executes commands. Returns `{"result": …}` or `{"error": …}` for each, or a single error for an
    /// aborted transaction.
    fn run_json(&self, commands: JsonCommands) -> BoxFuture<'static, Vec<serde_json::Value>>;

    /// Runs a script forwarded by another node.
    fn run_script(&self, message: Bytes) -> BoxFuture<'static, Bytes>;

    /// Handles a broadcast from another node and responds without blocking.
    fn handle_broadcast(&self, message: Bytes) -> Bytes;

    /// Handles a request of [`Node::send_ordered`].
    fn handle_ordered(&self, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Sends keyspace notifications to the subscribers on all nodes.
    ///
    /// Returns whether a subscriber on any node is reading but has a backlog.
    fn publish_key_events(&self, events: Vec<KeyEventMessage>) -> BoxFuture<'static, bool>;

    /// Notifies this node's subscribers that the address of the Sentinel master has changed.
    fn publish_master_switch(&self, old_address: &str, new_address: &str);
}

impl Node {
    /// Registers the RESP server with the node.
    pub fn serve_redis(&self, commands: Arc<dyn RedisCommands>) {
        *self.inner.redis.lock() = Some(commands);
    }

    /// Returns the RESP server, or `None` once the node has stopped.
    pub fn redis(&self) -> Option<Arc<dyn RedisCommands>> {
        self.inner.redis.lock().clone()
    }

    /// Returns the number of clients that were disconnected because client buffers exceeded their limit.
    pub fn evicted_clients(&self) -> u64 {
        self.inner.client_memory.evicted_clients()
    }

    /// Returns the data groups that this node knows.
    pub fn data_groups(&self) -> Vec<GroupId> {
        self.inner
            .requests
            .metadata()
            .map(|metadata| metadata.groups.keys().copied().collect())
            .unwrap_or_default()
    }

    /// Reads the changes of a group after `cursor` from its leader. The last page includes every write that was
    /// acknowledged before the call. Returns `None` if the changes are unavailable.
    pub async fn changes_after(
        &self,
        group: GroupId,
        cursor: &WatchCursor,
        deadline: Instant,
    ) -> Option<GroupChanges> {
        self.inner.requests.changes_after(group, cursor, deadline).await
    }

    /// Sends a message to the RESP server of every other node. Returns the responses of those that are
    /// reachable.
    pub async fn broadcast(&self, message: Bytes) -> Vec<Bytes> {
        let Some(metadata) = self.inner.requests.metadata() else { return Vec::new() };
        let others = metadata.nodes.keys().copied().filter(|node| *node != self.inner.storage.id);
        let requests = &self.inner.requests;
        let calls = others.filter(|node| !requests.is_unresponsive(*node)).map(|node| {
            requests.call_unless_failed(node, rpc::BROADCAST, message.clone(), BROADCAST_TIMEOUT)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Returns this node and the others that the failure detector does not suspect.
    pub fn responsive_nodes(&self) -> Vec<NodeId> {
        let own = self.inner.storage.id;
        let mut nodes = vec![own];
        if let Some(metadata) = self.inner.requests.metadata() {
            let others = metadata.nodes.keys().copied().filter(|node| *node != own);
            nodes.extend(others.filter(|node| !self.inner.requests.is_unresponsive(*node)));
        }
        nodes
    }

    /// Returns whether another node is down, or has been silent for so long that groups replace it as their leader.
    pub fn has_failed(&self, node: NodeId) -> bool {
        self.inner.requests.has_failed(node)
    }

    /// Sends a request about a transaction's Pub/Sub messages to `nodes`, which may include this one. Returns the
    /// responses that arrive in time.
    pub async fn send_ordered(
        &self,
        nodes: &[NodeId],
        request: Bytes,
        within: Duration,
    ) -> Vec<(NodeId, Bytes)> {
        let mut calls = Vec::with_capacity(nodes.len());
        for &node in nodes {
            let request = request.clone();
            calls.push(async move {
                let response = if node == self.inner.storage.id {
                    // A task, as for a remote request, so that it finishes even if the caller is cancelled.
                    let handled = self.redis()?.handle_ordered(request);
                    tokio::spawn(handled).await.ok()?
                } else {
                    let requests = &self.inner.requests;
                    requests.call_unless_failed(node, rpc::ORDERED_MESSAGES, request, within).await.ok()?
                };
                Some((node, response))
            });
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Forwards a script to `node`, which leads the group of `key`, and returns the result of
    /// [`RedisCommands::run_script`]. Stops waiting if that node fails or another one becomes the leader.
    ///
    /// # Errors
    /// The error's outcome says whether the script may have run.
    pub async fn send_script(
        &self,
        node: NodeId,
        key: &Key,
        message: Bytes,
        deadline: Instant,
    ) -> Result<Bytes> {
        let within = deadline.saturating_duration_since(Instant::now());
        let mut call = pin!(self.inner.requests.call_unless_failed(node, rpc::SCRIPT, message, within));
        let response = loop {
            if let Ok(response) = timeout(LEADER_CHECK_INTERVAL, &mut call).await {
                break response;
            }
            if self.leader_of(key).is_some_and(|(leader, _)| leader != node) {
                break Err(CallError::Lost("it lost the leadership".into()));
            }
        };
        response.map_err(|error| {
            let detail = format!("node {node}: {error}");
            match error {
                CallError::Lost(_) => Error::unknown(ErrorKind::Timeout, detail),
                CallError::NotSent(_) | CallError::Refused(_) => {
                    Error::not_applied(ErrorKind::NoLeader, detail)
                }
            }
        })
    }
}
