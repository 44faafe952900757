//! The pub/sub commands (`SUBSCRIBE`, `PUBLISH`, `PUBSUB` and their variants), and the messages that they
//! broadcast between nodes.
//!
//! A *topic* is a channel, a pattern or a shard channel. The *broker* holds this node's subscriptions and
//! delivers messages to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_cluster::ClusterNode;
use quorate_commands::planners::args::{is_keyword, syntax_error};
use quorate_commands::planners::glob::Glob;
use quorate_commands::protocol::Value;
use quorate_node::{KeyEventBatch, KeyNotification};
use quorate_primitives::blocking;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_value, put_varint};
use quorate_primitives::key::Key;
use quorate_primitives::limits::HEAVY_READ_BYTES;
use quorate_runtime::task_supervision::YieldBudget;

use super::{Call, help, subcommand_error};
use crate::acl::rules::may_inspect;
use crate::command_table::TopicKind;
use crate::commit_order::COMMIT_ORDER;
use crate::limits::{MONITORS_MAX, SUBSCRIPTIONS_MAX};
use crate::pubsub::{Broker, Subscriptions};
use crate::session::ListenerKind;
use crate::{RespShared, commit_order};

const HELP: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers.",
    "NUMPAT",
    "    Return the number of patterns with subscribers.",
    "NUMSUB [<channel> ...]",
    "    Return the number of subscribers of each channel.",
    "SHARDCHANNELS [<pattern>]",
    "    List the shard channels that have subscribers.",
    "SHARDNUMSUB [<channel> ...]",
    "    Return the number of subscribers of each shard channel.",
];

/// The type tags of the messages and queries between nodes. [`COMMIT_ORDER`] is another such tag, so it
/// must differ from these.
const PUBLISH: u8 = 0;
const SPUBLISH: u8 = 1;
const TOPICS: u8 = 2;
const KEY_EVENTS: u8 = 3;

fn confirmation_names(kind: TopicKind) -> (&'static str, &'static str) {
    match kind {
        TopicKind::Channel => ("subscribe", "unsubscribe"),
        TopicKind::Pattern => ("psubscribe", "punsubscribe"),
        TopicKind::Shard => ("ssubscribe", "sunsubscribe"),
    }
}

/// Executes `MONITOR`.
pub(super) fn monitor(call: &mut Call<'_>) -> Value {
    let session = &mut *call.session;
    let subscriptions = session.subscriptions.get_or_insert_with(|| {
        Subscriptions::new(&call.shared.broker, &session.client, session.listener_kind)
    });
    if subscriptions.start_monitor() {
        Value::OK
    } else {
        Value::err(format_args!(
            "this node already has {MONITORS_MAX} monitors, which is the limit; close one of their connections"
        ))
    }
}

pub(super) async fn subscribe(call: &mut Call<'_>, kind: TopicKind) -> Value {
    let broker = &call.shared.broker;
    let client = &call.session.client;
    let listener_kind = call.session.listener_kind;
    let subscriptions =
        call.session.subscriptions.get_or_insert_with(|| Subscriptions::new(broker, client, listener_kind));
    let mut replies = Vec::with_capacity(call.arguments.len());
    let mut time_slice = YieldBudget::start();
    let mut charge = client.account.buffer();
    let bytes_before = subscriptions.bytes();
    for name in call.arguments {
        replies.push(match subscriptions.add(kind, name) {
            Some(count) => confirmation(confirmation_names(kind).0, Some(name), count),
            None => Value::err(format_args!(
                "the limit of {SUBSCRIPTIONS_MAX} subscriptions per connection is reached; use another connection"
            )),
        });
        // Charge the memory now: the session accounts for subscriptions only after the command.
        charge.set(subscriptions.bytes() - bytes_before);
        time_slice.yield_if_exhausted().await;
    }
    Value::Several(replies)
}

/// `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `SUNSUBSCRIBE`. Without arguments, removes all subscriptions of that
/// kind.
pub(super) async fn unsubscribe(call: &mut Call<'_>, kind: TopicKind) -> Value {
    let event = confirmation_names(kind).1;
    let Some(subscriptions) = &mut call.session.subscriptions else {
        let none = call.arguments.iter().map(|name| confirmation(event, Some(name), 0)).collect::<Vec<_>>();
        return if none.is_empty() { confirmation(event, None, 0) } else { Value::Several(none) };
    };
    let names = if call.arguments.is_empty() { subscriptions.names(kind) } else { call.arguments.to_vec() };
    if names.is_empty() {
        return confirmation(event, None, subscriptions.count(kind));
    }
    let mut confirmed = Vec::with_capacity(names.len());
    let mut time_slice = YieldBudget::start();
    for name in &names {
        confirmed.push(confirmation(event, Some(name), subscriptions.remove(kind, name)));
        time_slice.yield_if_exhausted().await;
    }

    // `MONITOR` and `CLIENT TRACKING` also receive their messages through `subscriptions`.
    if subscriptions.is_empty() && !subscriptions.is_monitor() && call.session.tracking.is_none() {
        call.session.subscriptions = None;
    }
    Value::Several(confirmed)
}

fn confirmation(event: &'static str, name: Option<&Bytes>, count: usize) -> Value {
    Value::Push(vec![Value::text(event), Value::bulk_or_null(name.cloned()), Value::count(count)])
}

/// `PUBLISH` and `SPUBLISH`. Returns the number of subscribers on all reachable nodes.
pub(super) async fn publish(call: &Call<'_>, is_shard: bool) -> Value {
    let [channel, text] = call.arguments else { return syntax_error() };
    begin_publish(call.shared, call.node, is_shard, channel, text).await
}

/// Delivers a message on this node and queues it for the others. The future only waits for the reply.
pub(crate) fn begin_publish<'a>(
    shared: &RespShared,
    node: &'a ClusterNode,
    is_shard: bool,
    channel: &Bytes,
    text: &Bytes,
) -> impl Future<Output = Value> + use<'a> {
    let body = encode_publish(is_shard, channel, text);
    let local_count = shared.broker.publish(is_shard, channel, text) as u64;
    let responses = node.resp_bridge().broadcast(body.into());
    async move {
        let counts =
            responses.await.into_iter().filter_map(|(_, response)| Decoder::new(response).varint().ok());
        Value::Int((local_count + counts.sum::<u64>()) as i64)
    }
}

pub(crate) fn encode_publish(is_shard: bool, channel: &[u8], text: &[u8]) -> Vec<u8> {
    let mut body = vec![if is_shard { SPUBLISH } else { PUBLISH }];
    put_bytes(&mut body, channel);
    put_bytes(&mut body, text);
    body
}

pub(crate) fn encode_key_events(batch: &KeyEventBatch) -> Vec<u8> {
    let mut body = vec![KEY_EVENTS];
    put_value(&mut body, &(batch.group, batch.previous, batch.is_after_loss));
    for KeyNotification { position, key, message: (channel, text) } in &batch.events {
        put_value(&mut body, position);
        put_bytes(&mut body, key.as_bytes());
        put_bytes(&mut body, channel);
        put_bytes(&mut body, text);
    }
    body
}

/// Sends keyspace notifications to all nodes. Each node checks its subscribers' permission for the keys.
/// Returns whether any node has a subscriber with a backlog, for which further notifications should pause.
pub(crate) async fn publish_key_events(node: &ClusterNode, broker: &Broker, batch: &KeyEventBatch) -> bool {
    let body = encode_key_events(batch);
    broker.publish_key_events(batch, true);
    let responses = node.resp_bridge().broadcast(body.into()).await;
    broker.is_catching_up() || responses.iter().any(|(_, response)| response.first() == Some(&1))
}

/// Handles a message that another node has broadcast. The response to a published message is the number of
/// this node's recipients. The response to keyspace notifications is 1 if a subscriber has a backlog, and
/// otherwise 0. `COMMIT_ORDER` marks the requests that deliver the messages of transactions in the order of
/// their commits.
pub(crate) fn handle_broadcast(shared: &Arc<RespShared>, message: Bytes) -> Result<Bytes, DecodeError> {
    let mut input = Decoder::new(message);
    let mut out = Vec::new();
    match input.u8()? {
        tag @ (PUBLISH | SPUBLISH) => {
            let channel = input.bytes()?;
            let text = input.bytes()?;
            put_varint(&mut out, shared.broker.publish(tag == SPUBLISH, &channel, &text) as u64);
        }
        KEY_EVENTS => {
            let (group, previous, is_after_loss) = input.value()?;
            let mut batch = KeyEventBatch { group, previous, is_after_loss, events: Vec::new() };
            while input.remaining() > 0 {
                let position = input.value()?;
                let key = Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))?;
                let message = (input.bytes()?, input.bytes()?);
                batch.events.push(KeyNotification { position, key, message });
            }
            shared.broker.publish_key_events(&batch, false);
            out.push(u8::from(shared.broker.is_catching_up()));
        }
        COMMIT_ORDER => return commit_order::serve(shared, input),
        other => return Err(DecodeError::Unknown { what: "message", value: other.into() }),
    }
    Ok(out.into())
}

/// Handles another node's query. `TOPICS` is followed by a `TopicKind` as a byte, and returns each topic of
/// that kind with its number of subscribers.
pub(crate) async fn handle_query(shared: &RespShared, query: Bytes) -> Result<Bytes, DecodeError> {
    let mut input = Decoder::new(query);
    let mut out = Vec::new();
    match input.u8()? {
        TOPICS => {
            let kind = match input.u8()? {
                0 => TopicKind::Channel,
                1 => TopicKind::Pattern,
                _ => TopicKind::Shard,
            };
            for (name, count) in shared.broker.topics(kind) {
                put_bytes(&mut out, &name);
                put_varint(&mut out, count);
            }
        }
        COMMIT_ORDER => commit_order::await_delivery(shared, input.u64()?).await,
        other => return Err(DecodeError::Unknown { what: "query", value: other.into() }),
    }
    Ok(out.into())
}

/// `PUBSUB`: the subscriptions on all nodes.
pub(super) async fn pubsub(call: &Call<'_>) -> Value {
    let Some((subcommand, arguments)) = call.arguments.split_first() else { return syntax_error() };
    match (subcommand, arguments) {
        (arg, [] | [_]) if is_keyword(arg, "channels") => channels(call, TopicKind::Channel, arguments).await,
        (arg, [] | [_]) if is_keyword(arg, "shardchannels") => {
            channels(call, TopicKind::Shard, arguments).await
        }
        (arg, names) if is_keyword(arg, "numsub") => counts(call, TopicKind::Channel, names).await,
        (arg, names) if is_keyword(arg, "shardnumsub") => counts(call, TopicKind::Shard, names).await,
        (arg, []) if is_keyword(arg, "numpat") => Value::count(topics(call, TopicKind::Pattern).await.len()),
        (arg, []) if is_keyword(arg, "help") => help("PUBSUB", HELP),
        (arg, _) => subcommand_error("PUBSUB", arg),
    }
}

async fn channels(call: &Call<'_>, kind: TopicKind, pattern: &[Bytes]) -> Value {
    let pattern = pattern.first().map(|pattern| Glob::new(pattern));
    let names = topics(call, kind).await.into_keys();
    let mut names: Vec<Bytes> =
        names.filter(|name| call.session.client.is_allowed(|caller| may_inspect(caller, name))).collect();
    let is_heavy = names.iter().map(Bytes::len).sum::<usize>() > HEAVY_READ_BYTES;
    let select = move || {
        names.retain(|name| pattern.as_ref().is_none_or(|pattern| pattern.matches(name)));
        Value::Array(names.into_iter().map(Value::Bulk).collect())
    };
    blocking::compute_if(is_heavy, select).await
}

async fn counts(call: &Call<'_>, kind: TopicKind, names: &[Bytes]) -> Value {
    let topics = topics(call, kind).await;
    let count = |name: &Bytes| Value::Int(topics.get(name).copied().unwrap_or(0) as i64);
    Value::Array(names.iter().flat_map(|name| [Value::Bulk(name.clone()), count(name)]).collect())
}

/// Returns the topics of a kind with their subscriber counts. On the cluster port only this node counts,
/// because Redis Cluster clients query every node and sum the results.
async fn topics(call: &Call<'_>, kind: TopicKind) -> BTreeMap<Bytes, u64> {
    let mut all: BTreeMap<Bytes, u64> = call.shared.broker.topics(kind).into_iter().collect();
    if call.session.listener_kind == ListenerKind::Cluster {
        return all;
    }
    let within = call.node.request_timeout();
    let query =
        |peer| call.node.resp_bridge().query_node(peer, Bytes::from(vec![TOPICS, kind as u8]), within);
    for response in
        join_all(call.node.resp_bridge().peers().into_iter().map(query)).await.into_iter().flatten()
    {
        let mut input = Decoder::new(response);
        while let (Ok(name), Ok(count)) = (input.bytes(), input.varint()) {
            *all.entry(name).or_default() += count;
        }
    }
    all
}
