//! Checks a command's permission and its channels, before the keys of its plan are checked. Channel rules have the
//! semantics of `&pattern` in Redis ACLs.
//!
//! Access is denied by default: a command whose row in the command table names no permission needs `admin`.

use bytes::Bytes;
use quorate_base::integer::parse_integer;
use quorate_base::key::NamespaceId;
use quorate_commands::commands::args::is_keyword;
use quorate_commands::commands::glob::Glob;
use quorate_commands::commands::spec::{Permission, Spec};
use quorate_net::auth::{Caller, Verb};

use crate::command_table::TopicKind;
use crate::pubsub::is_sentinel_channel;

/// What the caller lacks permission for. Each variant has its own Redis error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingPermission {
    Command,
    Key,
    Channel,
}

/// Returns the permission that a command with these arguments needs.
pub(super) fn required(spec: &'static Spec, arguments: &[Bytes]) -> Permission {
    if !spec.subcommands.is_empty() && arguments.first().is_some_and(|arg| is_keyword(arg, "help")) {
        return Permission::Token;
    }
    let own = spec.resolve(arguments).and_then(|called| called.permission);
    own.or(spec.permission).unwrap_or(Permission::Admin)
}

pub(super) fn check(
    permission: Permission,
    caller: &Caller,
    namespace: NamespaceId,
    spec: &Spec,
    arguments: &[Bytes],
) -> Result<(), MissingPermission> {
    use MissingPermission::{Channel, Command, Key};
    let require = |is_allowed: bool, missing| if is_allowed { Ok(()) } else { Err(missing) };
    let is_admin = || caller.check_cluster(Verb::Admin).is_ok();
    let may = |verb, prefix: &[u8]| caller.check_prefix(verb, namespace, prefix).is_ok();
    let may_script = || caller.check_any_key().is_ok();
    let may_list = || is_admin() || caller.check_any_channel().is_ok();
    match permission {
        Permission::Nothing | Permission::Token => Ok(()),
        Permission::Admin => require(is_admin(), Command),
        Permission::Data => require(
            caller.check_any_key().is_ok() || is_admin(),
            if spec.keys.first == 0 { Command } else { Key },
        ),
        Permission::Scripting => require(may_script(), Command),
        Permission::ScriptKeys => {
            require(may_script(), Command)?;
            require(declared_keys(arguments).all(|key| may(Verb::Read, key) || may(Verb::Write, key)), Key)
        }
        Permission::ReadArguments => require(arguments.iter().all(|key| may(Verb::Read, key)), Key),
        Permission::ReadSome => require(caller.has_rule(|rule| rule.has_verb(Verb::Read)), Command),
        Permission::ReadNamespace => require(may(Verb::Read, b""), Command),
        Permission::Publish => {
            require(arguments.first().is_some_and(|name| may_publish(caller, name)), Channel)
        }
        Permission::SubscribePatterns => {
            require(arguments.iter().all(|name| may_subscribe(caller, TopicKind::Pattern, name)), Channel)
        }
        Permission::SubscribeChannels => {
            require(arguments.iter().all(|name| may_subscribe(caller, TopicKind::Channel, name)), Channel)
        }
        Permission::ListChannels => require(may_list(), Command),
        Permission::CountSubscribers => {
            require(may_list(), Command)?;
            require(arguments.iter().skip(1).all(|name| may_inspect(caller, name)), Channel)
        }
    }
}

fn declared_keys(arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let count = arguments.get(1).and_then(|count| parse_integer(count));
    arguments.iter().skip(2).take(count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0))
}

/// The prefixes of the channels on which the server sends keyspace notifications and invalidations.
const SERVER_CHANNELS: [&[u8]; 3] = [b"__keyspace@", b"__keyevent@", b"__redis__:"];

/// Returns whether the caller may publish. Server channels are never allowed: subscribers trust them.
fn may_publish(caller: &Caller, channel: &[u8]) -> bool {
    caller.rules().is_none() || !is_server_channel(channel) && allows(caller, Verb::Publish, channel)
}

/// Returns whether the caller may subscribe. As in Redis, a pattern must equal that of an ACL rule, unless a
/// rule allows all channels. Sentinel events need no rule.
pub(crate) fn may_subscribe(caller: &Caller, kind: TopicKind, name: &[u8]) -> bool {
    match kind {
        _ if is_sentinel_channel(name) => true,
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
