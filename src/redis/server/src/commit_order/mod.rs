//! Delivers the Pub/Sub messages of transactions in commit order. See `docs/design/request-path.md#pubsub`.
//!
//! Messages bypass the Raft log, so those of two transactions that write the same key could otherwise reach
//! a subscriber in the wrong order. The sender therefore first *announces* the keys that it will write to
//! every node. It then commits, and sends the messages with the versions that the commit has given to the
//! keys. Each node's [`ReorderBuffer`] delays the messages until those of no earlier commit can still
//! arrive.

mod reorder_buffer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_api::error::Result;
use quorate_cluster::ClusterNode;
use quorate_config::limits::REQUEST_TIMEOUT_DEFAULT;
use quorate_node::{Delegation, Latches, RequestContext, WriteOk};
use quorate_primitives::codec::{DecodeError, Decoder, put_u64, put_value, put_varint};
use quorate_primitives::key::Key;
use quorate_primitives::{NodeId, mutant, task};
use quorate_runtime::random;
use quorate_state::command::{Command, NextVersion, Reply, Txn};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::RespShared;
use crate::limits::{MESSAGE_DELAY_PERCENT, MESSAGE_SENDER_CHECK_INTERVAL};

pub(crate) use self::reorder_buffer::ReorderBuffer;

/// The first byte of this module's requests, which distinguishes them from the other Pub/Sub traffic between
/// nodes.
pub(crate) const COMMIT_ORDER: u8 = 4;

/// The type tags of the requests between nodes.
const ANNOUNCE: u8 = 0;
/// The announced transaction has failed or its outcome is unknown, so no messages follow.
const CANCEL: u8 = 1;
/// Carries the messages of a committed transaction.
const DELIVER: u8 = 2;

/// A `PUBLISH` or `SPUBLISH` of a transaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) is_shard: bool,
    pub(crate) channel: Bytes,
    pub(crate) text: Bytes,
}

impl Message {
    /// Returns the message of a command, if it is `PUBLISH` or `SPUBLISH`.
    pub(crate) fn from_frame(frame: &[Bytes]) -> Option<Self> {
        let [name, channel, text] = frame else { return None };
        let is_shard = name.eq_ignore_ascii_case(b"spublish");
        (is_shard || name.eq_ignore_ascii_case(b"publish")).then(|| Self {
            is_shard,
            channel: channel.clone(),
            text: text.clone(),
        })
    }
}

/// A committed transaction that was announced to the nodes, which now expect its messages.
#[derive(Debug, Default)]
pub(crate) struct Publication {
    /// The random ID under which the transaction was announced.
    id: u64,
    /// The nodes that confirmed the announcement before the commit. Any other node could deliver out of
    /// order, so it disconnects the subscribers instead.
    nodes: Vec<NodeId>,
    /// The version of the commit for each announced key.
    versions: Vec<u64>,
}

/// Commits a transaction. If it `has_messages` and writes at least one key, it is announced first, and a
/// successful commit also returns the [`Publication`] to pass to [`publish`]. The `latches` (claims on keys
/// that make other writes wait) and the `delegation` (replies to store for nodes that have forwarded
/// scripts) are only passed on to the commit.
pub(crate) async fn write(
    node: &ClusterNode,
    mut txn: Txn,
    latches: Option<Latches>,
    delegation: Option<Delegation>,
    has_messages: bool,
    context: RequestContext<'_>,
) -> Result<(WriteOk, Option<Publication>)> {
    let keys = if has_messages { written_keys(&txn) } else { BTreeSet::new() };
    // One version per slot is enough, because a slot is never split between groups.
    let slots: BTreeMap<_, _> = keys.iter().map(|key| (key.slot(), key)).collect();
    let command_count = txn.commands.len();
    if slots.is_empty() {
        return Ok((node.commit(txn, latches, delegation, context).await?, None));
    }
    txn.commands.extend(slots.values().map(|&key| Command::NextVersion(NextVersion { key: key.clone() })));

    let id = random::bits64();
    let announcement = encode_announcement(id, node.id(), &keys);
    let confirmed = send(node, announcement).await;
    let nodes: Vec<NodeId> = confirmed.into_iter().map(|(node, _)| node).collect();

    let mut written = node.commit(txn, latches, delegation, context).await;
    let Ok(WriteOk { reply: Reply::Many(replies), .. }) = &mut written else {
        // Nothing depends on the responses.
        drop(send(node, request(CANCEL, id)));
        return Ok((written?, None));
    };

    // Remove the replies to the added `NextVersion` commands, which the caller must not see.
    let taken = replies.split_off(command_count.min(replies.len()));
    let by_slot: BTreeMap<_, _> = slots.into_keys().zip(taken).collect();
    let version = |key: &Key| match by_slot.get(&key.slot()) {
        Some(Reply::Length(version)) => *version,
        _ => 0,
    };
    let versions = keys.iter().map(version).collect();
    Ok((written?, Some(Publication { id, nodes, versions })))
}

fn written_keys(txn: &Txn) -> BTreeSet<Key> {
    txn.commands.iter().flat_map(Command::written_keys).cloned().collect()
}

fn request(tag: u8, id: u64) -> Vec<u8> {
    let mut out = vec![COMMIT_ORDER, tag];
    put_u64(&mut out, id);
    out
}

pub(crate) fn encode_announcement(id: u64, sender: NodeId, keys: &BTreeSet<Key>) -> Vec<u8> {
    let mut out = request(ANNOUNCE, id);
    put_value(&mut out, &(sender, keys));
    out
}

pub(crate) fn encode_delivery(
    id: u64,
    nodes: &[NodeId],
    versions: &[u64],
    messages: &[Message],
    within: Duration,
) -> Vec<u8> {
    let mut out = request(DELIVER, id);
    put_value(&mut out, &(nodes, versions, messages, within.as_millis() as u32));
    out
}

/// Sends a request to all nodes, including this one. The future returns the responses of those that are
/// alive.
fn send(node: &ClusterNode, request: Vec<u8>) -> impl Future<Output = Vec<(NodeId, Bytes)>> {
    let request = Bytes::from(request);
    let own = node.resp_bridge().redis().map(|redis| (node.id(), redis.handle_broadcast(request.clone())));
    let others = node.resp_bridge().broadcast(request);
    async {
        let mut responses = others.await;
        responses.extend(own);
        responses
    }
}

/// Delivers the messages of a committed transaction on all nodes, and returns the number of receivers of
/// each. Without a `publication` they are delivered at once.
///
/// The caller must hold no lock or latch (a claim on keys that makes other writes wait), because delivery
/// waits for concurrent transactions on the same keys.
pub(crate) async fn publish(
    node: &ClusterNode,
    publication: Option<Publication>,
    messages: &[Message],
) -> Vec<u64> {
    if messages.is_empty() {
        return Vec::new();
    }

    let Publication { id, nodes, versions } = publication.unwrap_or_default();
    // The wait is at least the default request timeout, so that a short timeout does not disconnect
    // subscribers sooner. The receiving nodes get this value, because their own timeout may be
    // longer than this node waits for them.
    let within = node.request_timeout().max(REQUEST_TIMEOUT_DEFAULT);
    let body = encode_delivery(id, &nodes, &versions, messages, within);

    let mut counts = vec![0; messages.len()];
    let mut delayed = Vec::new();
    for (from, response) in send(node, body).await {
        let mut input = Decoder::new(response);
        delayed.extend(input.bool().unwrap_or(true).then_some(from));
        for count in &mut counts {
            *count += input.varint().unwrap_or(0);
        }
    }

    // Wait until the nodes that have delayed the messages deliver them, so that the client's later
    // messages cannot overtake these.
    // Each node answers this query through `await_delivery`.
    let mut query = vec![COMMIT_ORDER];
    put_u64(&mut query, id);
    let delivery = |from| node.resp_bridge().query_node(from, query.clone().into(), within);
    join_all(delayed.into_iter().map(delivery)).await;
    counts
}

/// Waits until this node has delivered or dropped the messages of a transaction.
pub(crate) async fn await_delivery(shared: &RespShared, id: u64) {
    let delayed = shared.delayed_messages.lock().remove(&id);
    if let Some(delayed) = delayed {
        let _ = delayed.await;
    }
}

/// Handles a request that [`write`] or [`publish`] has sent from this node or another one. The
/// response to [`publish`] states whether the messages are delayed, and the number of receivers of
/// each.
pub(crate) fn serve(shared: &Arc<RespShared>, mut input: Decoder) -> Result<Bytes, DecodeError> {
    let buffer = &shared.reorder_buffer;
    let deliver = |message: &Message| deliver(shared, message);
    let bytes = input.remaining();

    let tag = input.u8()?;
    let id = input.u64()?;
    let mut out = Vec::new();

    match tag {
        ANNOUNCE => {
            let (sender, keys) = input.value()?;
            buffer.lock().announce(id, sender, keys, &deliver);
        }
        CANCEL => buffer.lock().cancel(id, &deliver),
        DELIVER => {
            let (nodes, versions, messages): (Vec<NodeId>, Vec<u64>, Vec<Message>) = input.value()?;
            let within_ms: u32 = input.value()?;
            let delay_max = Duration::from_millis(within_ms.into()) * MESSAGE_DELAY_PERCENT / 100;

            // A transaction without versions was not announced, so there is no order to keep. `mutant!`
            // enables a deliberate bug for testing the tests, and is otherwise false.
            let (is_delayed, counts) = if versions.is_empty() || mutant!(DeliverOnArrival) {
                (false, messages.iter().map(deliver).collect())
            } else {
                // This node did not confirm the announcement before the commit. Without the announcement,
                // the buffer drops the messages, and their subscribers are disconnected.
                if !shared.node().is_some_and(|node| nodes.contains(&node.id())) {
                    buffer.lock().cancel(id, &deliver);
                }
                commit_messages(shared, id, versions, messages, bytes, delay_max)
            };

            out.push(u8::from(is_delayed));
            for count in counts {
                put_varint(&mut out, count);
            }
        }
        other => return Err(DecodeError::Unknown { what: "message", value: other.into() }),
    }

    Ok(out.into())
}

fn deliver(shared: &RespShared, message: &Message) -> u64 {
    shared.broker.publish(message.is_shard, &message.channel, &message.text) as u64
}

/// Passes messages to the reorder buffer, and disconnects their subscribers if it drops them. Returns whether
/// they are delayed, and the number of receivers of each.
fn commit_messages(
    shared: &Arc<RespShared>,
    id: u64,
    versions: Vec<u64>,
    messages: Vec<Message>,
    bytes: usize,
    delay_max: Duration,
) -> (bool, Vec<u64>) {
    let channels: Vec<_> =
        messages.iter().map(|message| (message.is_shard, message.channel.clone())).collect();
    let deliver = |message: &Message| deliver(shared, message);
    let mut delivered = shared.reorder_buffer.lock().commit(id, versions, messages, bytes, &deliver);

    let disconnect = |shared: &RespShared, channels: &[(bool, Bytes)]| {
        for (is_shard, channel) in channels {
            shared.broker.disconnect_subscribers(*is_shard, channel);
        }
    };

    match delivered.try_recv() {
        Ok(counts) => return (false, counts),
        Err(oneshot::error::TryRecvError::Closed) => {
            disconnect(shared, &channels);
            return (false, Vec::new());
        }
        Err(oneshot::error::TryRecvError::Empty) => {}
    }

    // The messages are delayed. Count the current subscribers, and wait for the delivery in the
    // background.
    let count =
        |(is_shard, channel): &(bool, Bytes)| shared.broker.count_subscribers(*is_shard, channel) as u64;
    let counts = channels.iter().map(count).collect();
    let (delaying, delayed) = oneshot::channel();
    shared.delayed_messages.lock().insert(id, delayed);
    let shared = shared.clone();
    task::spawn(async move {
        if !await_release(&shared, id, delay_max, delivered).await {
            disconnect(&shared, &channels);
        }
        shared.delayed_messages.lock().remove(&id);
        let _ = delaying.send(());
    });
    (true, counts)
}

/// Waits for delayed messages, and ends the announcements that delay them for too long. Returns whether they
/// were delivered.
async fn await_release(
    shared: &RespShared,
    id: u64,
    delay_max: Duration,
    mut delivered: oneshot::Receiver<Vec<u64>>,
) -> bool {
    let buffer = &shared.reorder_buffer;
    let deliver = |message: &Message| deliver(shared, message);
    let has_failed = |sender| shared.node().is_some_and(|node| node.has_failed(sender));
    let mut overdue_at = Instant::now() + delay_max;
    loop {
        match timeout(MESSAGE_SENDER_CHECK_INTERVAL, &mut delivered).await {
            Ok(counts) => return counts.is_ok(),
            Err(_) if Instant::now() < overdue_at => buffer.lock().cancel_failed(id, &has_failed, &deliver),
            Err(_) => {
                buffer.lock().stop_waiting(id, delay_max, &deliver);
                overdue_at = Instant::now() + delay_max;
            }
        }
    }
}
