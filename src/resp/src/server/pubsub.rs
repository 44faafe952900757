//! `SUBSCRIBE`, `PUBLISH`, `PUBSUB` and their relatives.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::codec::{DecodeError, Decoder, put_bytes, put_varint};
use quorate_base::key::Key;

use super::client_args::is;
use super::{Call, help, no_subcommand, wrong_number};
use quorate_common::limits::SUBSCRIPTIONS_MAX;
use quorate_node::{ChannelMessage, KeyEventMessage, Node};
use crate::RespShared;
use quorate_redis::commands::glob::Glob;
use crate::acl::channels::may_inspect;
use crate::pubsub::{Hub, Subscriptions, TopicKind};
use crate::session::Face;
use quorate_redis::protocol::Value;
use quorate_common::yield_budget::Turn;

const HELP: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    The channels with subscribers.",
    "NUMPAT",
    "    The number of patterns with subscribers.",
    "NUMSUB [<channel> ...]",
    "    The number of subscribers of each channel.",
    "SHARDCHANNELS [<pattern>]",
    "    The shard channels with subscribers.",
    "SHARDNUMSUB [<channel> ...]",
    "    The number of subscribers of each shard channel.",
];

/// Says which messages a node asks others about.
const PUBLISH: u8 = 0;
const SPUBLISH: u8 = 1;
const TOPICS: u8 = 2;
const KEY_EVENTS: u8 = 3;

fn kind_of(kind: TopicKind) -> (&'static str, &'static str) {
    match kind {
        TopicKind::Channel => ("subscribe", "unsubscribe"),
        TopicKind::Pattern => ("psubscribe", "punsubscribe"),
        TopicKind::Shard => ("ssubscribe", "sunsubscribe"),
    }
}

/// `SUBSCRIBE`, `PSUBSCRIBE` and `SSUBSCRIBE`: each name is answered by itself.
pub(super) async fn subscribe(call: &mut Call<'_>, kind: TopicKind) -> Value {
    let (hub, client) = (&call.shared.hub, &call.session.client);
    let subscriptions = call.session.subscriptions.get_or_insert_with(|| Subscriptions::new(hub, client));
    let (mut replies, mut turn) = (Vec::with_capacity(call.arguments.len()), Turn::begin());
    let (mut charge, bytes_before) = (client.account.buffer(), subscriptions.bytes());
    for name in call.arguments {
        replies.push(match subscriptions.add(kind, name) {
            Some(count) => confirmation(kind_of(kind).0, Some(name), count),
            None => Value::err(format_args!(
                "a connection has at most {SUBSCRIPTIONS_MAX} subscriptions; use another connection"
            )),
        });
        // The session charges the new subscriptions only after the command.
        charge.set(subscriptions.bytes() - bytes_before);
        turn.give_way().await;
    }
    Value::Several(replies)
}

/// `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `SUNSUBSCRIBE`. Without a name they mean all.
pub(super) async fn unsubscribe(call: &mut Call<'_>, kind: TopicKind) -> Value {
    let what = kind_of(kind).1;
    let Some(subscriptions) = &mut call.session.subscriptions else {
        let none = call.arguments.iter().map(|name| confirmation(what, Some(name), 0)).collect::<Vec<_>>();
        return if none.is_empty() { confirmation(what, None, 0) } else { Value::Several(none) };
    };
    let names = if call.arguments.is_empty() { subscriptions.names(kind) } else { call.arguments.to_vec() };
    if names.is_empty() {
        return confirmation(what, None, subscriptions.count(kind));
    }
    let (mut confirmed, mut turn) = (Vec::with_capacity(names.len()), Turn::begin());
    for name in &names {
        confirmed.push(confirmation(what, Some(name), subscriptions.remove(kind, name)));
        turn.give_way().await;
    }
    if subscriptions.are_none() && call.session.tracking.is_none() {
        call.session.subscriptions = None;
    }
    Value::Several(confirmed)
}

fn confirmation(what: &'static str, name: Option<&Bytes>, count: usize) -> Value {
    Value::Push(vec![Value::text(what), Value::bulk_or_null(name.cloned()), Value::count(count)])
}

/// `PUBLISH` and `SPUBLISH`. The answer is the number of subscribers on all nodes that could be reached.
pub(super) async fn publish(call: &Call<'_>, is_shard: bool) -> Value {
    let [channel, text] = call.arguments else { return Value::err("syntax error") };
    let message = (channel.clone(), text.clone());
    Value::Int(publish_everywhere(call.node, &call.shared.hub, is_shard, &[message]).await as i64)
}

/// Sends messages to all nodes. Returns the number of subscribers that they reached.
pub(crate) async fn publish_everywhere(
    node: &Node,
    hub: &Arc<Hub>,
    is_shard: bool,
    messages: &[ChannelMessage],
) -> u64 {
    let (mut body, mut here) = (vec![if is_shard { SPUBLISH } else { PUBLISH }], 0);
    for (channel, text) in messages {
        put_bytes(&mut body, channel);
        put_bytes(&mut body, text);
        here += hub.publish(is_shard, channel, text) as u64;
    }
    let there = node.tell_all(body.into()).await;
    here + there.into_iter().filter_map(|answer| Decoder::new(answer).varint().ok()).sum::<u64>()
}

/// Sends keyspace notifications to all nodes. Each node checks its subscribers' permission for the keys.
pub(crate) async fn publish_key_events(node: &Node, hub: &Hub, events: &[KeyEventMessage]) {
    let mut body = vec![KEY_EVENTS];
    for (key, (channel, text)) in events {
        put_bytes(&mut body, key.as_bytes());
        put_bytes(&mut body, channel);
        put_bytes(&mut body, text);
        hub.publish_key_event(key, channel, text);
    }
    node.tell_all(body.into()).await;
}

/// Answers a message of another node.
pub(crate) fn hear(shared: &RespShared, message: Bytes) -> Result<Bytes, DecodeError> {
    let (mut input, mut out) = (Decoder::new(message), Vec::new());
    match input.u8()? {
        what @ (PUBLISH | SPUBLISH) => {
            let mut count = 0;
            while input.remaining() > 0 {
                let (channel, text) = (input.bytes()?, input.bytes()?);
                count += shared.hub.publish(what == SPUBLISH, &channel, &text) as u64;
            }
            put_varint(&mut out, count);
        }
        KEY_EVENTS => {
            while input.remaining() > 0 {
                let key = Key::from_stored(input.bytes()?).map_err(|_| DecodeError::Invalid("key"))?;
                shared.hub.publish_key_event(&key, &input.bytes()?, &input.bytes()?);
            }
        }
        TOPICS => {
            let kind = match input.u8()? {
                0 => TopicKind::Channel,
                1 => TopicKind::Pattern,
                _ => TopicKind::Shard,
            };
            for (name, count) in shared.hub.topics(kind) {
                put_bytes(&mut out, &name);
                put_varint(&mut out, count);
            }
        }
        other => return Err(DecodeError::Unknown { what: "message", value: other.into() }),
    }
    Ok(out.into())
}

/// `PUBSUB`: the subscriptions on all nodes.
pub(super) async fn pubsub(call: &Call<'_>) -> Value {
    let Some((subcommand, arguments)) = call.arguments.split_first() else {
        return Value::err("syntax error");
    };
    match (subcommand, arguments) {
        (word, [] | [_]) if is(word, "channels") => channels(call, TopicKind::Channel, arguments).await,
        (word, [] | [_]) if is(word, "shardchannels") => channels(call, TopicKind::Shard, arguments).await,
        (word, names) if is(word, "numsub") => counts(call, TopicKind::Channel, names).await,
        (word, names) if is(word, "shardnumsub") => counts(call, TopicKind::Shard, names).await,
        (word, []) if is(word, "numpat") => Value::count(topics(call, TopicKind::Pattern).await.len()),
        (word, []) if is(word, "help") => help("PUBSUB", HELP),
        (word, _) if ["channels", "shardchannels", "numpat", "help"].iter().any(|name| is(word, name)) => {
            wrong_number("pubsub", word)
        }
        (word, _) => no_subcommand("PUBSUB", word),
    }
}

async fn channels(call: &Call<'_>, kind: TopicKind, pattern: &[Bytes]) -> Value {
    let pattern = pattern.first().map(|pattern| Glob::new(pattern));
    let names = topics(call, kind).await.into_keys();
    let names = names.filter(|name| call.session.client.may(|caller| may_inspect(caller, name)));
    let matching = names.filter(|name| pattern.as_ref().is_none_or(|pattern| pattern.matches(name)));
    Value::Array(matching.map(Value::Bulk).collect())
}

async fn counts(call: &Call<'_>, kind: TopicKind, names: &[Bytes]) -> Value {
    let topics = topics(call, kind).await;
    let count = |name: &Bytes| Value::Int(topics.get(name).copied().unwrap_or(0) as i64);
    Value::Array(names.iter().flat_map(|name| [Value::Bulk(name.clone()), count(name)]).collect())
}

/// Returns the topics of a kind, each with the number of its subscribers. Clients of Redis Cluster ask every node and add the
/// answers up, so they hear only of this one.
async fn topics(call: &Call<'_>, kind: TopicKind) -> BTreeMap<Bytes, u64> {
    let mut all: BTreeMap<Bytes, u64> = call.shared.hub.topics(kind).into_iter().collect();
    if call.session.face == Face::Cluster {
        return all;
    }
    for answer in call.node.tell_all(Bytes::from(vec![TOPICS, kind as u8])).await {
        let mut input = Decoder::new(answer);
        while let (Ok(name), Ok(count)) = (input.bytes(), input.varint()) {
            *all.entry(name).or_default() += count;
        }
    }
    all
}
