//! The node's interface to its RESP server, for Redis commands and messages that do not arrive over a RESP
//! connection: commands over HTTP, and the scripts, Pub/Sub messages and queries of other nodes.
//!
//! The RESP server is in a crate above this one. It implements `RedisCommands` and registers with the
//! `RespBridge`, through which it also reaches the RESP servers of other nodes.

pub(crate) mod broadcast;
pub(crate) mod script_frames;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broadcast::Broadcasts;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::Caller;
use quorate_primitives::codec::DecodeError;
use quorate_primitives::key::Key;
use quorate_primitives::{GroupId, NodeId, task};
use quorate_transport::peer::{CallError, PeerState, Responder};
use script_frames::ScriptFrames;

use crate::requests::Requests;
use crate::rpc;
use crate::{RequestContext, Requesters};

/// Commands that a client sent over HTTP.
#[derive(Debug, Clone)]
pub struct JsonCommands {
    /// The sender of the request.
    pub caller: Caller,
    /// The client, whose writes are not proposed once it has left.
    pub requesters: Requesters,
    /// The commands, each with its name first.
    pub commands: Vec<Vec<Bytes>>,
    /// Whether the commands run as one transaction.
    pub is_transaction: bool,
    /// Whether strings in the replies are base64-encoded.
    pub base64: bool,
}

/// The reply to a command of [`JsonCommands`]: its result as JSON text, or its error.
pub type JsonReply = std::result::Result<Vec<u8>, String>;

/// A channel, and a message for its subscribers.
pub type ChannelMessage = (Bytes, Bytes);

/// Orders the keyspace notifications of a group. It is the same on all replicas.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct KeyEventPosition {
    /// The term of the log entry that caused the notification.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// The notification's number within the entry.
    pub number: u32,
}

/// One keyspace notification.
#[derive(Debug, Clone)]
pub struct KeyNotification {
    /// Its position among the notifications of its group.
    pub position: KeyEventPosition,
    /// The key that it is about.
    pub key: Key,
    /// The channel and the text to publish.
    pub message: ChannelMessage,
}

/// Consecutive keyspace notifications of one group. A new leader may repeat some that its predecessor has
/// sent.
#[derive(Debug, Clone, Default)]
pub struct KeyEventBatch {
    /// The group of the keys.
    pub group: GroupId,
    /// The position of the notification before these. A node that has not received it has missed some.
    pub previous: KeyEventPosition,
    /// Whether the notification at `previous` was lost, so that no node has received it.
    pub is_after_loss: bool,
    /// The notifications. A subscriber receives a notification only if it may read its key.
    pub events: Vec<KeyNotification>,
}

/// The operations that the RESP server provides to the node.
pub trait RedisCommands: Send + Sync {
    /// Executes commands. Returns a reply for each, or a single error for an aborted transaction.
    fn run_json(&self, commands: JsonCommands) -> BoxFuture<'static, Vec<JsonReply>>;

    /// Returns an error reply if any of the commands needs a lasting connection. Over HTTP, such a command
    /// would succeed without having its effect.
    fn refusal(&self, commands: &JsonCommands) -> Option<String>;

    /// If an error reply reports a failure of the cluster, returns that failure. Returns `None` if the
    /// command itself is at fault.
    fn error_of(&self, reply: &str) -> Option<quorate_api::error::Error>;

    /// Runs a script forwarded by another node.
    fn run_script(&self, message: Bytes) -> BoxFuture<'static, Bytes>;

    /// Handles a message of [`RespBridge::broadcast`] from another node, and responds without blocking.
    fn handle_broadcast(&self, message: Bytes) -> Bytes;

    /// Disconnects this node's subscribers, because they have missed messages.
    fn disconnect_subscribers(&self);

    /// Handles a request of [`RespBridge::query_node`].
    fn handle_query(&self, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Sends keyspace notifications to the subscribers on all nodes.
    ///
    /// Returns whether a subscriber on any node is reading but has a backlog.
    fn publish_key_events(&self, batch: KeyEventBatch) -> BoxFuture<'static, bool>;

    /// Notifies this node's subscribers that the address of the Sentinel master has changed.
    fn publish_master_switch(&self, old_address: &str, new_address: &str);

    /// Closes the standalone connections of a former Sentinel master, and drops their unproposed commands.
    fn disconnect_clients_of_master(&self);
}

/// The RESP server of this node, and the connections to those of its peers.
pub struct RespBridge {
    requests: Arc<Requests>,
    broadcasts: Arc<Broadcasts>,
    pub(crate) scripts: Arc<ScriptFrames>,
    /// Executes Redis commands that did not arrive over RESP.
    redis: Mutex<Option<Arc<dyn RedisCommands>>>,
}

impl RespBridge {
    pub(crate) fn new(requests: Arc<Requests>) -> Self {
        Self {
            broadcasts: Arc::new(Broadcasts::new(requests.clone())),
            scripts: Arc::new(ScriptFrames::new(requests.router.clone())),
            requests,
            redis: Mutex::default(),
        }
    }

    /// Drops the RESP server, which refers to the node.
    pub(crate) fn close(&self) {
        *self.redis.lock() = None;
    }

    /// Delivers a peer's batch of messages, and returns the response.
    pub(crate) fn receive_broadcast(&self, from: NodeId, batch: Bytes) -> Result<Bytes, DecodeError> {
        self.broadcasts.receive(from, batch, self.redis().as_deref())
    }

    /// Runs the scripts that a peer has forwarded in one message. Without a RESP server the call fails, and
    /// the peer finds out from the scripts' groups whether they have run.
    pub(crate) fn serve_scripts(&self, messages: Vec<Bytes>, responder: Responder) {
        let Some(redis) = self.redis() else { return };
        let scripts = messages.into_iter().map(|message| redis.run_script(message)).collect();
        task::spawn(self.scripts.clone().serve(scripts, responder));
    }

    /// Registers the RESP server with the node.
    pub fn serve_redis(&self, commands: Arc<dyn RedisCommands>) {
        *self.redis.lock() = Some(commands);
    }

    /// Returns the RESP server, or `None` before it has registered and once the node has stopped.
    pub fn redis(&self) -> Option<Arc<dyn RedisCommands>> {
        self.redis.lock().clone()
    }

    /// Returns the other nodes of the cluster.
    pub fn peers(&self) -> Vec<NodeId> {
        let Some(metadata) = self.requests.router.metadata() else { return Vec::new() };
        metadata.nodes.keys().copied().filter(|node| *node != self.requests.router.storage.id).collect()
    }

    /// Queues a message for the RESP server of every other node, which receives it once and in order, or else
    /// disconnects its subscribers. The future returns the responses of the nodes that are alive, and may be
    /// dropped.
    pub fn broadcast(&self, message: Bytes) -> impl Future<Output = Vec<(NodeId, Bytes)>> {
        let mut responses = Vec::new();
        for peer in self.peers() {
            let response = self.broadcasts.send_message(peer, message.clone());
            responses.push(async move { Some((peer, response.await?)) });
        }
        async { join_all(responses).await.into_iter().flatten().collect() }
    }

    /// Sends a query that changes nothing to the RESP server of a node. Returns `None` if that node is down
    /// or takes longer than `within`.
    pub async fn query_node(&self, peer: NodeId, query: Bytes, within: Duration) -> Option<Bytes> {
        if peer == self.requests.router.storage.id {
            return Some(self.redis()?.handle_query(query).await);
        }
        let requests = &self.requests;
        if self
            .requests
            .router
            .storage
            .transport
            .health(peer)
            .is_some_and(|health| health.state != PeerState::Alive)
        {
            return None;
        }
        requests.router.call_unless_failed(peer, rpc::PUBSUB_QUERY, query, within).await.ok()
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
        context: RequestContext<'_>,
    ) -> Result<Bytes> {
        let router = &self.requests.router;
        router.confirm_for(router.group_of(key.slot())?, context).await?;

        let call = pin!(self.scripts.send(node, message, context.deadline));
        let is_replaced = || router.leader_of(key).is_some_and(|(leader, _)| leader != node);
        let lost = || Err(CallError::Lost("it lost the leadership".into()));
        let response = router.unless(call, is_replaced).await.unwrap_or_else(lost);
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
