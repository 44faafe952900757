//! What a node asks of its Redis protocol: to carry out commands that came another way than over a connection of that
//! protocol.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use quorate_base::key::Key;
use quorate_base::{GroupId, NodeId};
use tokio::time::Instant;

use crate::{GroupChanges, Node, WatchCursor, rpc};
use quorate_net::auth::Caller;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_common::limits::BROADCAST_TIMEOUT;
use quorate_net::transport::{CallError, Lane};

/// Commands that a client sent over HTTP.
#[derive(Debug, Clone)]
pub struct JsonCommands {
    /// The sender of the request.
    pub caller: Caller,
    /// The commands, each with its name first.
    pub commands: Vec<Vec<Bytes>>,
    /// Whether they are one transaction.
    pub is_transaction: bool,
    /// Whether strings in the answers are encoded as base64.
    pub base64: bool,
}

/// A channel, and a message for its subscribers.
pub type ChannelMessage = (Bytes, Bytes);

/// A keyspace notification. Only subscribers that may read the key receive the message.
pub type KeyEventMessage = (Key, ChannelMessage);

/// The Redis protocol, as the node sees it.
pub trait RedisCommands: Send + Sync {
    /// Carries out commands. Returns for each `{"result": …}` or `{"error": …}`, or one error for a transaction that
    /// was not carried out.
    fn run_json(&self, commands: JsonCommands) -> BoxFuture<'static, Vec<serde_json::Value>>;

    /// Runs a script that another node sent on.
    fn run_script(&self, message: Bytes) -> BoxFuture<'static, Bytes>;

    /// Hears what another node tells all others, and answers at once.
    fn hear(&self, message: Bytes) -> Bytes;

    /// Sends messages to the subscribers of channels on all nodes.
    fn publish(&self, messages: Vec<ChannelMessage>) -> BoxFuture<'static, ()>;

    /// Sends keyspace notifications to the subscribers on all nodes.
    fn publish_key_events(&self, events: Vec<KeyEventMessage>) -> BoxFuture<'static, ()>;
}

impl Node {
    /// Lets this protocol carry out commands that came another way.
    pub fn serve_redis(&self, commands: Arc<dyn RedisCommands>) {
        *self.parts.redis.lock() = Some(commands);
    }

    /// Returns the Redis protocol, until the node stops.
    pub fn redis(&self) -> Option<Arc<dyn RedisCommands>> {
        self.parts.redis.lock().clone()
    }

    /// Returns the number of clients that were disconnected because client buffers exceeded their limit.
    pub fn evicted_clients(&self) -> u64 {
        self.parts.client_memory.evicted_clients()
    }

    /// Returns the data groups that this node knows.
    pub fn data_groups(&self) -> Vec<GroupId> {
        self.parts.requests.doc().map(|doc| doc.groups.keys().copied().collect()).unwrap_or_default()
    }

    /// Reads the changes of a group after `cursor` from its leader. The last page includes every write that was
    /// acknowledged before the call. Returns `None` if the changes are unavailable.
    pub async fn changes_after(
        &self,
        group: GroupId,
        cursor: &WatchCursor,
        deadline: Instant,
    ) -> Option<GroupChanges> {
        self.parts.requests.changes_after(group, cursor, deadline).await
    }

    /// Tells the Redis protocol of all other nodes something. Returns the answers of those that can be reached.
    pub async fn tell_all(&self, message: Bytes) -> Vec<Bytes> {
        let Some(doc) = self.parts.requests.doc() else { return Vec::new() };
        let others = doc.nodes.keys().copied().filter(|node| *node != self.parts.cluster.id);
        let calls = others.filter(|node| !self.parts.requests.is_quiet(*node)).map(|node| {
            let call = self.parts.cluster.transport.call(
                node,
                Lane::Control,
                rpc::BROADCAST,
                message.clone(),
                BROADCAST_TIMEOUT,
            );
            async move { call.await.ok() }
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Sends a script on to another node, and returns the answer of [`RedisCommands::run_script`].
    ///
    /// # Errors
    /// The outcome says whether the script may have run.
    pub async fn send_script(&self, node: NodeId, message: Bytes, deadline: Instant) -> Result<Bytes> {
        let within = deadline.saturating_duration_since(Instant::now());
        let answer =
            self.parts.cluster.transport.call(node, Lane::Control, rpc::SCRIPT, message, within).await;
        answer.map_err(|error| {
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
