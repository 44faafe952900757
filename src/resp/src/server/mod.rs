//! Connection and server commands: their specs and dispatch.

mod acl;
mod admin;
mod cache;
mod client;
mod client_args;
mod cluster;
mod command;
mod config;
pub(crate) mod connection;
mod info;
mod locks;
pub(crate) mod pubsub;
mod slowlog;
mod subcommands;
mod tracking;

pub(crate) use admin::time;
use bytes::Bytes;
use quorate_node::Node;
use quorate_redis::commands::spec::{KeyPositions, NO_FLAGS, Spec};
use quorate_redis::plan::Context;
use quorate_redis::protocol::Value;

use crate::pubsub::TopicKind;
use crate::scripting::commands;
use crate::session::Session;
use crate::{RespShared, transaction};

/// A command about a connection or the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerCommand {
    Acl,
    Asking,
    Auth,
    CacheAbsent,
    CacheGet,
    CacheInvalidate,
    CacheOnce,
    CacheSet,
    Client,
    Cluster,
    Command,
    Config,
    Debug,
    Discard,
    Echo,
    Eval,
    EvalRo,
    Evalsha,
    EvalshaRo,
    Exec,
    Function,
    Hello,
    Info,
    LockAcquire,
    LockRelease,
    Multi,
    Ping,
    Psubscribe,
    Publish,
    Pubsub,
    Punsubscribe,
    Quit,
    Readonly,
    Readwrite,
    Reset,
    Script,
    Select,
    Slowlog,
    Spublish,
    Ssubscribe,
    Subscribe,
    Sunsubscribe,
    Time,
    Unsubscribe,
    Unwatch,
    Wait,
    Watch,
}

/// One invocation of a connection or server command.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a RespShared,
    pub(crate) node: &'a Node,
    /// The context in which the connection's commands are planned.
    pub(crate) context: Context,
    pub(crate) session: &'a mut Session,
    /// The arguments after the name of the command.
    pub(crate) arguments: &'a [Bytes],
}

impl ServerCommand {
    /// Returns whether `RESP_SERVER_ARGUMENTS_MAX` applies to a call with these arguments. The exempt commands take a list of
    /// keys, channels or scripts, or another command, and their cost is linear in its size.
    pub(crate) fn has_argument_limit(self, arguments: &[Bytes]) -> bool {
        let has = |name: &str| arguments.first().is_some_and(|arg| client_args::is_keyword(arg, name));
        match self {
            Self::CacheInvalidate | Self::CacheOnce | Self::Pubsub | Self::Script | Self::Watch => false,
            Self::Client => !has("tracking"),
            Self::Command => !has("getkeys") && !has("getkeysandflags"),
            _ => !self.changes_subscriptions() && !commands::is_eval(self),
        }
    }

    /// Returns whether the command changes connection state that later commands depend on.
    pub(crate) fn changes_connection(self) -> bool {
        let about_transactions =
            matches!(self, Self::Discard | Self::Exec | Self::Multi | Self::Unwatch | Self::Watch);
        let about_connections = matches!(
            self,
            Self::Asking
                | Self::Auth
                | Self::Client
                | Self::Hello
                | Self::Readonly
                | Self::Readwrite
                | Self::Reset
                | Self::Select
        );
        about_transactions || about_connections
    }

    /// Returns whether the command subscribes or unsubscribes.
    fn changes_subscriptions(self) -> bool {
        let subscribes = matches!(self, Self::Psubscribe | Self::Ssubscribe | Self::Subscribe);
        subscribes || matches!(self, Self::Punsubscribe | Self::Sunsubscribe | Self::Unsubscribe)
    }

    /// Returns whether the command is allowed in subscriber mode, in any protocol version.
    pub(crate) fn is_allowed_while_subscribed(self) -> bool {
        self.changes_subscriptions() || matches!(self, Self::Ping | Self::Quit | Self::Reset)
    }

    /// Returns whether the command is executed immediately inside `MULTI` instead of being queued.
    pub(crate) fn bypasses_queue(self) -> bool {
        matches!(self, Self::Exec | Self::Discard | Self::Multi | Self::Watch | Self::Quit | Self::Reset)
    }
}

/// Returns the error for a command that is not allowed in `MULTI`. `EXEC` returns exactly one reply per
/// command, so a queued command must not disable replies, have several, or wait.
pub(crate) fn transaction_rejection(server: ServerCommand, arguments: &[Bytes]) -> Option<Value> {
    let is_client_reply = server == ServerCommand::Client
        && arguments.first().is_some_and(|arg| arg.eq_ignore_ascii_case(b"reply"));
    let may_wait = matches!(
        server,
        ServerCommand::CacheGet
            | ServerCommand::CacheSet
            | ServerCommand::LockAcquire
            | ServerCommand::LockRelease
    );
    (is_client_reply || may_wait || server.changes_subscriptions())
        .then(|| Value::err("Command not allowed inside a transaction"))
}

/// Executes a server command. Returns `None` if it has no reply.
pub(crate) async fn run(server: ServerCommand, call: &mut Call<'_>) -> Option<Value> {
    Some(match server {
        ServerCommand::Acl => acl::run(call),
        ServerCommand::Asking => connection::ok(call),
        ServerCommand::Auth => connection::auth(call),
        ServerCommand::CacheAbsent => cache::absent(call).await,
        ServerCommand::CacheGet => cache::get(call).await,
        ServerCommand::CacheInvalidate => cache::invalidate(call).await,
        ServerCommand::CacheOnce => cache::once(call).await,
        ServerCommand::CacheSet => cache::set(call).await,
        ServerCommand::Client => return client::run(call).await,
        ServerCommand::Cluster => cluster::run(call).await,
        ServerCommand::Command => command::run(call),
        ServerCommand::Config => config::run(call).await,
        ServerCommand::Debug => admin::debug(call).await,
        ServerCommand::Discard => transaction::discard(call),
        ServerCommand::Echo => connection::echo(call.arguments),
        ServerCommand::Eval | ServerCommand::EvalRo | ServerCommand::Evalsha | ServerCommand::EvalshaRo => {
            let sent = [(server, call.arguments)];
            commands::eval_batch(call, &sent).await.pop().unwrap_or(Value::Null)
        }
        ServerCommand::Exec => transaction::exec(call).await,
        ServerCommand::Function => admin::function(call),
        ServerCommand::Hello => connection::hello(call),
        ServerCommand::Info => info::run(call).await,
        ServerCommand::LockAcquire => locks::acquire(call).await,
        ServerCommand::LockRelease => locks::release(call).await,
        ServerCommand::Multi => transaction::multi(call),
        ServerCommand::Ping if call.session.is_resp2_subscriber() => connection::pong(call.arguments),
        ServerCommand::Ping => connection::ping(call.arguments),
        ServerCommand::Psubscribe => pubsub::subscribe(call, TopicKind::Pattern).await,
        ServerCommand::Publish => pubsub::publish(call, false).await,
        ServerCommand::Pubsub => pubsub::pubsub(call).await,
        ServerCommand::Punsubscribe => pubsub::unsubscribe(call, TopicKind::Pattern).await,
        ServerCommand::Quit => connection::quit(call),
        ServerCommand::Readonly => connection::readonly(call, true),
        ServerCommand::Readwrite => connection::readonly(call, false),
        ServerCommand::Reset => connection::reset(call),
        ServerCommand::Script => commands::script(call).await,
        ServerCommand::Select => connection::select(call),
        ServerCommand::Slowlog => slowlog::run(call),
        ServerCommand::Spublish => pubsub::publish(call, true).await,
        ServerCommand::Ssubscribe => pubsub::subscribe(call, TopicKind::Shard).await,
        ServerCommand::Subscribe => pubsub::subscribe(call, TopicKind::Channel).await,
        ServerCommand::Sunsubscribe => pubsub::unsubscribe(call, TopicKind::Shard).await,
        ServerCommand::Time => admin::time(call.context.wall_ms),
        ServerCommand::Unsubscribe => pubsub::unsubscribe(call, TopicKind::Channel).await,
        ServerCommand::Unwatch => connection::unwatch(call),
        ServerCommand::Wait => admin::wait(call),
        ServerCommand::Watch => transaction::watch(call).await,
    })
}

/// Returns the error for an unknown subcommand.
pub(crate) fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Value {
    let subcommand = crate::reply::quoted(subcommand);
    Value::err(format_args!("unknown subcommand '{subcommand}'. Try {command} HELP."))
}

/// Returns the arity error for a subcommand.
pub(crate) fn subcommand_arity_error(command: &str, subcommand: &[u8]) -> Value {
    let subcommand = crate::reply::quoted(subcommand).to_ascii_lowercase();
    Value::err(format_args!("wrong number of arguments for '{command}|{subcommand}' command"))
}

/// Builds a `HELP` reply in Redis's format: one simple string per line.
pub(crate) fn help(command: &'static str, lines: &[&'static str]) -> Value {
    let head = Value::Bulk(Bytes::from(format!("{command} <subcommand> [<arg> ...]. Subcommands are:")));
    Value::Array([head].into_iter().chain(lines.iter().map(|line| Value::Simple(line))).collect())
}

const fn server_spec(
    group: &'static str,
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
) -> Spec {
    Spec::new(group, name, arity, NO_FLAGS, KeyPositions::NONE).docs(since, "O(1)", summary)
}

/// Describes a command that is a Quorate extension.
const fn extension_spec(group: &'static str, name: &'static str, arity: i32, summary: &'static str) -> Spec {
    server_spec(group, name, arity, "", summary)
}

const fn shard_pubsub_spec(name: &'static str, arity: i32, summary: &'static str) -> Spec {
    let channels = if arity > 0 { KeyPositions::ONE } else { KeyPositions::ALL };
    Spec::new("pubsub", name, arity, NO_FLAGS, channels).docs("7.0.0", "O(N) for N subscribers", summary)
}

const fn eval_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    let spec = Spec::new("scripting", name, -3, NO_FLAGS, KeyPositions::NUMKEYS_SECOND);
    spec.docs(since, "Depends on the script", summary).differs(
        "A script that raises an error changes nothing. It may access any key in any group, but not \
             run keyspace commands such as SCAN.",
    )
}

/// Every command about connections and the server, with its description.
pub(crate) const COMMANDS: &[(Spec, ServerCommand)] = &[
    (
        server_spec("server", "acl", -2, "6.0.0", "Inspect the current user and the command categories.").with_subcommands(subcommands::ACL)
            .differs("Users are tokens, managed with `quorate token`."),
        ServerCommand::Acl,
    ),
    (
        server_spec("cluster", "asking", 1, "3.0.0", "Accepted for clients of Redis Cluster.")
            .differs("Has no effect: clients never see a partially migrated slot."),
        ServerCommand::Asking,
    ),
    (
        server_spec("connection", "auth", -2, "1.0.0", "Authenticate the connection.")
            .differs("The password is a token. The optional user name is the token's user or `default`."),
        ServerCommand::Auth,
    ),
    (
        extension_spec("cache", "cache.absent", -4, "Record that a key does not exist at the origin (negative caching): `key PX ms [FILL token]`.")
            .differs("Not in Redis. Returns null if the key has changed since the fill token was issued."),
        ServerCommand::CacheAbsent,
    ),
    (
        extension_spec("cache", "cache.get", -2, "Read a key, or acquire the fill lease to fetch it from the origin: `key [FILL ms [WAIT ms] \
             [REFRESH ms]]`.")
            .differs("Not in Redis. With FILL, returns the value and the fill token. See `docs/origin.md`."),
        ServerCommand::CacheGet,
    ),
    (
        extension_spec("cache", "cache.invalidate", -3, "Invalidate keys by tag or prefix: `TAG tag …` or `PREFIX prefix`.")
            .differs("Not in Redis. Its cost does not depend on the number of keys."),
        ServerCommand::CacheInvalidate,
    ),
    (
        extension_spec("cache", "cache.once", -3, "Execute a command at most once per idempotency key: `name command …`.")
            .differs("Not in Redis. Accepts simple write commands, not scripts."),
        ServerCommand::CacheOnce,
    ),
    (
        extension_spec("cache", "cache.set", -3, "Store a value fetched from the origin: `key value [PX ms] [FILL token] [TAGS count tag …]`.")
            .differs("Not in Redis. Returns null if the key has changed since the fill token was issued."),
        ServerCommand::CacheSet,
    ),
    (
        server_spec("connection", "client", -2, "2.4.0", "Inspect and configure client connections.").with_subcommands(subcommands::CLIENT)
            .differs("CLIENT PAUSE is not supported."),
        ServerCommand::Client,
    ),
    (
        server_spec("cluster", "cluster", -2, "3.0.0", "Inspect the cluster's nodes and slots.").with_subcommands(subcommands::CLUSTER)
            .differs("Read-only, and on the cluster port only. Use the `quorate` CLI to change the cluster."),
        ServerCommand::Cluster,
    ),
    (server_spec("server", "command", -1, "2.8.13", "Get information about the supported commands.").with_subcommands(subcommands::COMMAND), ServerCommand::Command),
    (
        server_spec("server", "config", -2, "2.0.0", "Inspect and change settings.").with_subcommands(subcommands::CONFIG)
            .differs("Supports a few settings, under their Redis names."),
        ServerCommand::Config,
    ),
    (
        server_spec("server", "debug", -2, "1.0.0", "Debugging commands for tests.")
            .differs("Only SLEEP is supported. It requires the `resp-debug` setting and blocks only its own \
                 connection."),
        ServerCommand::Debug,
    ),
    (server_spec("transactions", "discard", 1, "2.0.0", "Discard the queued commands of a transaction."), ServerCommand::Discard),
    (server_spec("connection", "echo", 2, "1.0.0", "Return the given message."), ServerCommand::Echo),
    (eval_spec("eval", "2.6.0", "Run a Lua script."), ServerCommand::Eval),
    (eval_spec("eval_ro", "7.0.0", "Run a read-only Lua script."), ServerCommand::EvalRo),
    (eval_spec("evalsha", "2.6.0", "Run a cached script by its SHA-1."), ServerCommand::Evalsha),
    (eval_spec("evalsha_ro", "7.0.0", "Run a cached read-only script by its SHA-1."), ServerCommand::EvalshaRo),
    (
        server_spec("transactions", "exec", 1, "1.2.0", "Execute the queued commands atomically."),
        ServerCommand::Exec,
    ),
    (
        server_spec("scripting", "function", -2, "7.0.0", "Manage Redis functions.").with_subcommands(subcommands::FUNCTION)
            .differs("Functions are not implemented: FLUSH succeeds, LIST is empty, and other subcommands fail."),
        ServerCommand::Function,
    ),
    (server_spec("connection", "hello", -1, "6.0.0", "Negotiate the protocol version."), ServerCommand::Hello),
    (
        server_spec("server", "info", -1, "1.0.0", "Get server information and statistics.").differs(
            "Fields that do not apply are omitted. In a pipelined batch, each command counts the latency \
             of the whole batch.",
        ),
        ServerCommand::Info,
    ),
    (
        extension_spec("locks", "lock.acquire", -4, "Acquire or renew a lock: `name owner ms [WAIT ms]`. Returns its fencing token, or null.")
            .differs("Not in Redis. See `docs/locks.md`."),
        ServerCommand::LockAcquire,
    ),
    (
        extension_spec("locks", "lock.release", 3, "Release a lock: `name owner`.").differs("Not in Redis."),
        ServerCommand::LockRelease,
    ),
    (server_spec("transactions", "multi", 1, "1.2.0", "Start a transaction."), ServerCommand::Multi),
    (server_spec("connection", "ping", -1, "1.0.0", "Check that the server responds."), ServerCommand::Ping),
    (
        server_spec("pubsub", "psubscribe", -2, "2.0.0", "Subscribe to channel patterns."),
        ServerCommand::Psubscribe,
    ),
    (
        server_spec("pubsub", "publish", 3, "2.0.0", "Publish a message to a channel's subscribers on all nodes.")
            .differs("In a script, the message is sent after the script commits, and the reply is 0."),
        ServerCommand::Publish,
    ),
    (
        server_spec("pubsub", "pubsub", -2, "2.8.0", "Inspect the subscriptions on all nodes.").with_subcommands(subcommands::PUBSUB),
        ServerCommand::Pubsub,
    ),
    (server_spec("pubsub", "punsubscribe", -1, "2.0.0", "Unsubscribe from channel patterns."), ServerCommand::Punsubscribe),
    (server_spec("connection", "quit", -1, "1.0.0", "Close the connection."), ServerCommand::Quit),
    (
        server_spec("cluster", "readonly", 1, "3.0.0", "Allow reads from this node's replicas.")
            .differs("On the cluster port only. Such reads may be stale."),
        ServerCommand::Readonly,
    ),
    (server_spec("cluster", "readwrite", 1, "3.0.0", "Read from leaders again."), ServerCommand::Readwrite),
    (server_spec("connection", "reset", 1, "6.2.0", "Reset the connection's state."), ServerCommand::Reset),
    (
        server_spec("scripting", "script", -2, "2.6.0", "Manage the script cache.").with_subcommands(subcommands::SCRIPT)
            .differs("A loaded script is available on all nodes for 30 days. A script that was only run with \
                 EVAL is cached on the nodes that ran it."),
        ServerCommand::Script,
    ),
    (
        server_spec("connection", "select", 2, "1.0.0", "Select a database.")
            .differs("There are 1,024 databases. Each is the namespace with that number, and 0 is the default \
                 namespace."),
        ServerCommand::Select,
    ),
    (
        server_spec("server", "slowlog", -2, "2.2.12", "Inspect the slow log.").with_subcommands(subcommands::SLOWLOG).differs(
            "Covers both RESP and HTTP, with the threshold set by --slow-log. Values are never shown, and \
             keys only with --log-keys.",
        ),
        ServerCommand::Slowlog,
    ),
    (
        shard_pubsub_spec("spublish", 3, "Publish a message to a shard channel.")
            .differs("The message reaches all nodes, so clients may use any of them."),
        ServerCommand::Spublish,
    ),
    (shard_pubsub_spec("ssubscribe", -2, "Subscribe to shard channels."), ServerCommand::Ssubscribe),
    (server_spec("pubsub", "subscribe", -2, "2.0.0", "Subscribe to channels."), ServerCommand::Subscribe),
    (shard_pubsub_spec("sunsubscribe", -1, "Unsubscribe from shard channels."), ServerCommand::Sunsubscribe),
    (server_spec("server", "time", 1, "2.6.0", "Get the server's wall-clock time."), ServerCommand::Time),
    (server_spec("pubsub", "unsubscribe", -1, "2.0.0", "Unsubscribe from channels."), ServerCommand::Unsubscribe),
    (server_spec("transactions", "unwatch", 1, "2.2.0", "Stop watching all keys."), ServerCommand::Unwatch),
    (
        server_spec("generic", "wait", 3, "3.0.0", "Get the number of replicas that have the preceding writes.").differs(
            "Writes reach a majority before they are acknowledged, so this returns immediately with the \
             size of the majority minus the leader. Returns 0 after `async` writes.",
        ),
        ServerCommand::Wait,
    ),
    (
        Spec::new("transactions", "watch", -2, NO_FLAGS, KeyPositions::ALL).docs(
            "2.2.0",
            "O(1) for every key",
            "Abort the next transaction if any of these keys changes.",
        )
        .differs("A missing key also counts as changed if another key in its slot has since been written and \
             removed. So does a stream after XSETID or a change to its consumer groups. A write that \
             leaves the key as it was, such as an LTRIM that removes nothing, may not count."),
        ServerCommand::Watch,
    ),
];
