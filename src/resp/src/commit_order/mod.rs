//! Delivers the Pub/Sub messages of transactions in commit order. See `docs/decisions/message-order.md`.
//!
//! The sender announces the keys that it will write to every node, commits, and then sends the messages with the
//! commit's versions. Each node's [`ReorderBuffer`] delays them until no earlier commit can still arrive.

mod reorder_buffer;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_u64, put_varint};
use quorate_base::key::Key;
use quorate_base::{NodeId, mutant};
use quorate_common::error::Result;
use quorate_node::limits::BROADCAST_TIMEOUT;
use quorate_node::{Delegation, Latches, Node, WriteOk};
use quorate_state::command::{Access, Command, NextVersion, Reply, Txn};
use quorate_util::random;
use tokio::time::{Instant, timeout};

pub(crate) use self::reorder_buffer::ReorderBuffer;
use crate::RespShared;
use crate::limits::{MESSAGE_DELAY_MAX, MESSAGE_DELIVERY_TIMEOUT, MESSAGE_SENDER_CHECK_INTERVAL};

/// The type tags of the requests between nodes.
const ANNOUNCE: u8 = 0;
const CANCEL: u8 = 1;
const DELIVER: u8 = 2;

/// A `PUBLISH` or `SPUBLISH` of a transaction.
#[derive(Debug, Clone)]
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

/// A committed transaction whose messages the nodes expect.
#[derive(Debug)]
pub(crate) struct Publication {
    id: u64,
    /// The nodes that confirmed the announcement before the commit. Any other node could deliver out of order.
    nodes: Vec<NodeId>,
    /// The version of the commit for each announced key.
    versions: Vec<u64>,
}

/// Writes a transaction. If it has messages, writes a key and commits, also returns the [`Publication`] to pass to
/// [`publish`].
pub(crate) async fn write(
    node: &Node,
    mut txn: Txn,
    latches: Option<Latches>,
    delegation: Option<Delegation>,
    has_messages: bool,
    deadline: Instant,
) -> Result<(WriteOk, Option<Publication>)> {
    let keys = if has_messages { written_keys(&txn) } else { BTreeSet::new() };
    // One version per slot is enough, because a slot is never split between groups.
    let slots: BTreeMap<_, _> = keys.iter().map(|key| (key.slot(), key)).collect();
    let command_count = txn.commands.len();
    if slots.is_empty() {
        return Ok((commit(node, txn, latches, delegation, deadline).await?, None));
    }
    txn.commands.extend(slots.values().map(|&key| Command::NextVersion(NextVersion { key: key.clone() })));

    let id = random::bits64();
    let mut announcement = request(ANNOUNCE, id);
    put_u64(&mut announcement, node.id());
    for key in &keys {
        put_bytes(&mut announcement, key.as_bytes());
    }
    let confirmed = node.send_ordered(&node.responsive_nodes(), announcement.into(), BROADCAST_TIMEOUT).await;
    let nodes: Vec<NodeId> = confirmed.into_iter().map(|(node, _)| node).collect();

    let mut written = commit(node, txn, latches, delegation, deadline).await;
    let Ok(WriteOk { reply: Reply::Many(replies), .. }) = &mut written else {
        node.send_ordered(&nodes, request(CANCEL, id).into(), BROADCAST_TIMEOUT).await;
        return Ok((written?, None));
    };
    let taken = replies.split_off(command_count.min(replies.len()));
    let by_slot: BTreeMap<_, _> = slots.into_keys().zip(taken).collect();
    let version = |key: &Key| match by_slot.get(&key.slot()) {
        Some(Reply::Length(version)) => *version,
        _ => 0,
    };
    let versions = keys.iter().map(version).collect();
    Ok((written?, Some(Publication { id, nodes, versions })))
}

async fn commit(
    node: &Node,
    txn: Txn,
    latches: Option<Latches>,
    delegation: Option<Delegation>,
    deadline: Instant,
) -> Result<WriteOk> {
    match (delegation, latches) {
        (Some(delegation), latches) => node.commit_delegated(txn, delegation, latches, deadline).await,
        (None, Some(latches)) => node.commit_latched(txn, latches, deadline).await,
        (None, None) => node.write(Command::Txn(txn), deadline).await,
    }
}

fn written_keys(txn: &Txn) -> BTreeSet<Key> {
    let uses = txn.commands.iter().flat_map(Command::uses);
    uses.filter(|(_, access)| *access != Access::Reads).map(|(key, _)| key.clone()).collect()
}

fn request(tag: u8, id: u64) -> Vec<u8> {
    let mut out = vec![tag];
    put_u64(&mut out, id);
    out
}

/// Delivers the messages of a committed transaction on all nodes, and returns the number of receivers of each.
/// Without a `publication` they are delivered at once.
///
/// The caller must hold no latch or lock: delivery waits for concurrent transactions on the same keys.
pub(crate) async fn publish(node: &Node, publication: Option<Publication>, messages: &[Message]) -> Vec<u64> {
    if messages.is_empty() {
        return Vec::new();
    }
    let Publication { id, nodes, versions } = publication.unwrap_or_else(|| Publication {
        id: 0,
        nodes: node.responsive_nodes(),
        versions: Vec::new(),
    });
    let mut body = request(DELIVER, id);
    put_varint(&mut body, versions.len() as u64);
    for version in versions {
        put_varint(&mut body, version);
    }
    for Message { is_shard, channel, text } in messages {
        body.push(u8::from(*is_shard));
        put_bytes(&mut body, channel);
        put_bytes(&mut body, text);
    }
    let mut counts = vec![0; messages.len()];
    for (_, response) in node.send_ordered(&nodes, body.into(), MESSAGE_DELIVERY_TIMEOUT).await {
        let mut input = Decoder::new(response);
        for count in &mut counts {
            *count += input.varint().unwrap_or(0);
        }
    }
    counts
}

/// Handles a request of [`write`] or [`publish`], from this node or another one.
pub(crate) async fn serve(shared: &RespShared, request: Bytes) -> Result<Bytes, DecodeError> {
    let buffer = &shared.reorder_buffer;
    let deliver =
        |message: &Message| shared.broker.publish(message.is_shard, &message.channel, &message.text) as u64;
    let bytes = request.len();
    let mut input = Decoder::new(request);
    let (tag, id) = (input.u8()?, input.u64()?);
    let mut out = Vec::new();
    match tag {
        ANNOUNCE => {
            let sender = input.u64()?;
            let mut keys = Vec::new();
            while input.remaining() > 0 {
                // A copy, because a slice would keep the connection's buffer alive.
                keys.push(Bytes::copy_from_slice(&input.bytes()?));
            }
            buffer.lock().announce(id, sender, keys, &deliver);
        }
        CANCEL => buffer.lock().cancel(id, &deliver),
        DELIVER => {
            let (mut versions, mut messages) = (Vec::new(), Vec::new());
            for _ in 0..input.count()? {
                versions.push(input.varint()?);
            }
            while input.remaining() > 0 {
                messages.push(Message {
                    is_shard: input.bool()?,
                    channel: input.bytes()?,
                    text: input.bytes()?,
                });
            }
            let counts: Vec<u64> = if versions.is_empty() || mutant!(DeliverOnArrival) {
                messages.iter().map(deliver).collect()
            } else {
                let mut delivered = buffer.lock().commit(id, versions, messages, bytes, &deliver);
                let has_failed = |sender| shared.node().is_some_and(|node| node.has_failed(sender));
                let mut overdue_at = Instant::now() + MESSAGE_DELAY_MAX;
                loop {
                    match timeout(MESSAGE_SENDER_CHECK_INTERVAL, &mut delivered).await {
                        Ok(counts) => break counts.unwrap_or_default(),
                        Err(_) if Instant::now() < overdue_at => {
                            buffer.lock().cancel_failed(id, &has_failed, &deliver);
                        }
                        Err(_) => {
                            buffer.lock().stop_waiting(id, &deliver);
                            overdue_at = Instant::now() + MESSAGE_DELAY_MAX;
                        }
                    }
                }
            };
            for count in counts {
                put_varint(&mut out, count);
            }
        }
        other => return Err(DecodeError::Unknown { what: "message", value: other.into() }),
    }
    Ok(out.into())
}
