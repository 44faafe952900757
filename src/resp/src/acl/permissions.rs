//! The permission that each command needs, before the keys of its plan are checked.
//!
//! Access is denied by default: a new server command does not compile until it is listed here, and a subcommand that
//! is not listed needs `admin`.

use bytes::Bytes;
use quorate_base::key::NamespaceId;
use quorate_net::auth::{Caller, Verb};
use quorate_redis::commands::args::parse_integer;
use quorate_redis::commands::spec::Spec;

use super::channels::{may_inspect, may_publish, may_subscribe};
use crate::command_table::CommandKind;
use crate::pubsub::TopicKind;
use crate::server::ServerCommand;

/// The permission that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    /// None: clients authenticate or disconnect with this command.
    Nothing,
    /// Any token. The command affects only its own connection and reveals nothing about other clients.
    Token,
    /// `admin`.
    Admin,
    /// A rule for some key, or `admin`. The keys are checked once the arguments are parsed.
    Data,
    /// A rule for some key or channel.
    Scripting,
    /// The same, and `read` or `write` for each declared key. The commands of the script are checked as it runs.
    ScriptKeys,
    /// `read` for every argument.
    ReadArguments,
    /// `read` for some key. Invalidations are filtered key by key.
    ReadSome,
    /// `read` for the whole namespace.
    ReadNamespace,
    /// `publish` for the first argument.
    Publish,
    /// `subscribe` for every argument.
    Subscribe(TopicKind),
    /// A rule for some channel, or `admin`. The reply is filtered channel by channel.
    ListChannels,
    /// A rule for every argument after the subcommand, or `admin`.
    CountSubscribers,
}

/// What the caller lacks permission for. Each variant has its own Redis error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingPermission {
    Command,
    Key,
    Channel,
}

impl Permission {
    /// Returns the permission that a command with these arguments needs.
    pub(super) fn of(kind: CommandKind, spec: &Spec, arguments: &[Bytes]) -> Self {
        let subcommand = arguments.first().filter(|_| !spec.subcommands.is_empty());
        let subcommand = subcommand.map(|arg| arg.to_ascii_lowercase()).unwrap_or_default();
        match kind {
            _ if subcommand == b"help" => Self::Token,
            CommandKind::Data(_) => Self::Data,
            CommandKind::Server(server) => Self::of_server(server, &subcommand),
        }
    }

    fn of_server(server: ServerCommand, subcommand: &[u8]) -> Self {
        match server {
            ServerCommand::Auth | ServerCommand::Hello | ServerCommand::Quit | ServerCommand::Reset => Self::Nothing,
            ServerCommand::Asking
            | ServerCommand::Command
            | ServerCommand::Discard
            | ServerCommand::Echo
            | ServerCommand::Exec
            // `INFO` omits the sections that the token may not see.
            | ServerCommand::Info
            | ServerCommand::Multi
            | ServerCommand::Ping
            | ServerCommand::Punsubscribe
            | ServerCommand::Readonly
            | ServerCommand::Readwrite
            | ServerCommand::Select
            | ServerCommand::Sunsubscribe
            | ServerCommand::Time
            | ServerCommand::Unsubscribe
            | ServerCommand::Unwatch
            | ServerCommand::Wait => Self::Token,
            ServerCommand::Debug | ServerCommand::Slowlog => Self::Admin,
            ServerCommand::CacheAbsent
            | ServerCommand::CacheGet
            | ServerCommand::CacheInvalidate
            | ServerCommand::CacheOnce
            | ServerCommand::CacheSet
            | ServerCommand::LockAcquire
            | ServerCommand::LockRelease => Self::Data,
            ServerCommand::Eval | ServerCommand::EvalRo | ServerCommand::Evalsha | ServerCommand::EvalshaRo => Self::ScriptKeys,
            ServerCommand::Watch => Self::ReadArguments,
            ServerCommand::Publish | ServerCommand::Spublish => Self::Publish,
            ServerCommand::Subscribe => Self::Subscribe(TopicKind::Channel),
            ServerCommand::Psubscribe => Self::Subscribe(TopicKind::Pattern),
            ServerCommand::Ssubscribe => Self::Subscribe(TopicKind::Shard),
            ServerCommand::Acl
            | ServerCommand::Client
            | ServerCommand::Cluster
            | ServerCommand::Config
            | ServerCommand::Function
            | ServerCommand::Pubsub
            | ServerCommand::Script => Self::of_subcommand(server, subcommand),
        }
    }

    fn of_subcommand(server: ServerCommand, subcommand: &[u8]) -> Self {
        match (server, subcommand) {
            (ServerCommand::Acl, b"cat" | b"whoami")
            | (
                ServerCommand::Client,
                b"caching" | b"consistency" | b"getname" | b"getredir" | b"id" | b"info" | b"no-evict"
                | b"no-touch" | b"reply" | b"setinfo" | b"setname" | b"trackinginfo",
            )
            // Client libraries read the topology and settings when they connect.
            | (
                ServerCommand::Cluster,
                b"info" | b"keyslot" | b"myid" | b"nodes" | b"replicas" | b"shards" | b"slaves" | b"slots",
            )
            | (ServerCommand::Config, b"get")
            | (ServerCommand::Function, b"list") => Self::Token,
            (ServerCommand::Client, b"tracking") => Self::ReadSome,
            (ServerCommand::Cluster, b"countkeysinslot" | b"getkeysinslot") => Self::ReadNamespace,
            (ServerCommand::Pubsub, b"channels" | b"shardchannels") => Self::ListChannels,
            (ServerCommand::Pubsub, b"numsub" | b"shardnumsub") => Self::CountSubscribers,
            (ServerCommand::Script, b"exists" | b"load") => Self::Scripting,
            _ => Self::Admin,
        }
    }

    /// Checks whether the caller has this permission for a command with these arguments.
    pub(super) fn check(
        self,
        caller: &Caller,
        namespace: NamespaceId,
        spec: &Spec,
        arguments: &[Bytes],
    ) -> Result<(), MissingPermission> {
        use MissingPermission::{Channel, Command, Key};
        let require = |is_allowed: bool, missing| if is_allowed { Ok(()) } else { Err(missing) };
        let is_admin = || caller.check_cluster(Verb::Admin).is_ok();
        let may = |verb, prefix: &[u8]| caller.check_prefix(verb, namespace, prefix).is_ok();
        let may_script = || caller.check_any_key().is_ok() || caller.check_any_channel().is_ok();
        let may_list = || is_admin() || caller.check_any_channel().is_ok();
        match self {
            Self::Nothing | Self::Token => Ok(()),
            Self::Admin => require(is_admin(), Command),
            Self::Data => require(
                caller.check_any_key().is_ok() || is_admin(),
                if spec.keys.first == 0 { Command } else { Key },
            ),
            Self::Scripting => require(may_script(), Command),
            Self::ScriptKeys => {
                require(may_script(), Command)?;
                require(
                    declared_keys(arguments).all(|key| may(Verb::Read, key) || may(Verb::Write, key)),
                    Key,
                )
            }
            Self::ReadArguments => require(arguments.iter().all(|key| may(Verb::Read, key)), Key),
            Self::ReadSome => require(caller.has_rule(|rule| rule.has_verb(Verb::Read)), Command),
            Self::ReadNamespace => require(may(Verb::Read, b""), Command),
            Self::Publish => {
                require(arguments.first().is_some_and(|name| may_publish(caller, name)), Channel)
            }
            Self::Subscribe(kind) => {
                require(arguments.iter().all(|name| may_subscribe(caller, kind, name)), Channel)
            }
            Self::ListChannels => require(may_list(), Command),
            Self::CountSubscribers => {
                require(may_list(), Command)?;
                require(arguments.iter().skip(1).all(|name| may_inspect(caller, name)), Channel)
            }
        }
    }
}

/// Returns the keys in the arguments of `EVAL` and its variants.
fn declared_keys(arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let count = arguments.get(1).and_then(|count| parse_integer(count));
    arguments.iter().skip(2).take(count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0))
}
