//! Permissions for channels, with the semantics of the `&pattern` rules in Redis ACLs.

use quorate_net::auth::{Caller, Verb};
use quorate_redis::commands::glob::Glob;

use crate::pubsub::TopicKind;

/// The prefixes of the channels on which the server sends keyspace notifications and invalidations.
const SERVER_CHANNELS: [&[u8]; 3] = [b"__keyspace@", b"__keyevent@", b"__redis__:"];

/// Returns whether the caller may publish to a channel. No rule allows the server's channels: subscribers trust them.
pub(crate) fn may_publish(caller: &Caller, channel: &[u8]) -> bool {
    caller.rules().is_none() || !is_server_channel(channel) && allows(caller, Verb::Publish, channel)
}

/// Returns whether the caller may subscribe to a channel or pattern. As in Redis, a pattern must equal that of a rule,
/// unless a rule allows all channels.
pub(crate) fn may_subscribe(caller: &Caller, kind: TopicKind, name: &[u8]) -> bool {
    match kind {
        TopicKind::Channel | TopicKind::Shard => allows(caller, Verb::Subscribe, name),
        TopicKind::Pattern => caller.has_rule(|rule| {
            rule.channels(Verb::Subscribe).is_some_and(|pattern| pattern == "*" || pattern.as_bytes() == name)
        }),
    }
}

/// Returns whether `PUBSUB` shows a channel to the caller. The names of the server's channels contain keys.
pub(crate) fn may_inspect(caller: &Caller, channel: &[u8]) -> bool {
    let is_usable = || allows(caller, Verb::Subscribe, channel) || allows(caller, Verb::Publish, channel);
    caller.check_cluster(Verb::Admin).is_ok() || !is_server_channel(channel) && is_usable()
}

fn allows(caller: &Caller, verb: Verb, channel: &[u8]) -> bool {
    caller.has_rule(|rule| {
        rule.channels(verb).is_some_and(|pattern| Glob::new(pattern.as_bytes()).matches(channel))
    })
}

fn is_server_channel(channel: &[u8]) -> bool {
    SERVER_CHANNELS.iter().any(|prefix| channel.starts_with(prefix))
}
