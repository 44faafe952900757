//! The rows of the command table for connection and server commands.
//!
//! As in Redis, an *arity* counts the command's name too, and `-n` means at least `n`. A spec's `group` is
//! Redis's command category, and `since` the Redis version that introduced the command (empty for a command
//! of Quorate). The summaries and the `differs` texts, which state differences from Redis, are published in
//! `docs/reference/redis-compatibility.md`.

use quorate_commands::planners::spec::Property::{
    BypassesQueue, NoMulti, Stateful, SubscriberMode, UnlimitedArgs, WritesAnyKey,
};
use quorate_commands::planners::spec::{KeyPositions, NO_FLAGS, Property, Spec};

use super::{EvalVariant, ScriptSource, ServerCommand, TopicKind, subcommand_specs};

/// The properties of the commands that subscribe or unsubscribe: they are refused in `MULTI`, allowed on a
/// subscribed RESP2 connection, and may have any number of arguments.
const SUBSCRIPTION: &[Property] = &[NoMulti, SubscriberMode, UnlimitedArgs];

pub(super) const fn server_spec(
    group: &'static str,
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
) -> Spec {
    Spec::new(group, name, arity, NO_FLAGS, KeyPositions::NONE).docs(since, "O(1)", summary)
}

/// Describes a command on shard channels. The channels are declared as keys, so that the cluster port
/// routes the command by their slot. Only `SPUBLISH` has a fixed arity, and one channel.
const fn shard_pubsub_spec(name: &'static str, arity: i32, summary: &'static str) -> Spec {
    let channels = if arity > 0 { KeyPositions::ONE } else { KeyPositions::ALL };
    Spec::new("pubsub", name, arity, NO_FLAGS, channels).docs("7.0.0", "O(N) for N subscribers", summary)
}

const fn eval_spec(name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    let spec = Spec::new("scripting", name, -3, NO_FLAGS, KeyPositions::NUMKEYS_SECOND);
    spec.docs(since, "Depends on the script", summary).differs(
        "A script that raises an error changes nothing. On the standalone port, a script may access any \
         key in any group. On the cluster port, all keys of a script that declares keys must be in one \
         slot.",
    )
}

/// The server commands. `BypassesQueue` marks those that `MULTI` does not queue, and `Stateful` those on
/// which later commands depend, so that a transient rejection closes the connection.
pub(super) const COMMANDS: &[(Spec, ServerCommand)] = &[
    (
        server_spec("server", "acl", -2, "6.0.0", "Manage users and their permissions.")
            .with_subcommands(subcommand_specs::ACL)
            .differs("A change applies to all nodes, and persists. See `docs/operations/security.md`."),
        ServerCommand::Acl,
    ),
    (
        server_spec("cluster", "asking", 1, "3.0.0", "Accepted for clients of Redis Cluster.")
            .with(&[Stateful])
            .differs("Has no effect: clients never see a partially migrated slot."),
        ServerCommand::Asking,
    ),
    (
        server_spec("connection", "auth", -2, "1.0.0", "Authenticate the connection.")
            .with(&[Stateful])
            .differs("An access token from `quorate token create` needs no user name. After many failed logins \
                 from one address, passwords from that address are refused for a while."),
        ServerCommand::Auth,
    ),
    (
        server_spec("server", "bgsave", -1, "1.0.0", "Take snapshots of this node's replicas in the background.")
            .differs("As SAVE, whose errors show in rdb_last_bgsave_status."),
        ServerCommand::Bgsave,
    ),
    (
        // Cluster clients need a key to choose a node, so the first tag or the prefix stands in for one.
        Spec::new("cache", "cache.invalidate", -3, NO_FLAGS, KeyPositions::SECOND)
            .docs("", "O(1)", "Invalidate keys by tag or prefix: `TAG tag …` or `PREFIX prefix`.")
            .with(&[UnlimitedArgs, WritesAnyKey])
            .differs("Not in Redis. Its cost does not depend on the number of keys."),
        ServerCommand::CacheInvalidate,
    ),
    (
        server_spec("connection", "client", -2, "2.4.0", "Inspect and configure client connections.")
            .with(&[Stateful])
            .with_subcommands(subcommand_specs::CLIENT)
            .differs("CLIENT PAUSE is not supported."),
        ServerCommand::Client,
    ),
    (
        server_spec("cluster", "cluster", -2, "3.0.0", "Inspect the cluster's nodes and slots.")
            .with_subcommands(subcommand_specs::CLUSTER)
            .differs("Read-only, and on the cluster port only. Use the `quorate` CLI to change the cluster."),
        ServerCommand::Cluster,
    ),
    (
        server_spec("server", "command", -1, "2.8.13", "Get information about the supported commands.")
            .with_subcommands(subcommand_specs::COMMAND),
        ServerCommand::Command,
    ),
    (
        server_spec("server", "config", -2, "2.0.0", "Inspect and change settings.")
            .with_subcommands(subcommand_specs::CONFIG)
            .differs("Supports a few settings, under their Redis names."),
        ServerCommand::Config,
    ),
    (
        server_spec("server", "debug", -2, "1.0.0", "Debugging commands for tests.").differs(
            "Only SLEEP is supported. It requires the `resp-debug` setting and blocks only its own \
             connection.",
        ),
        ServerCommand::Debug,
    ),
    (
        server_spec("transactions", "discard", 1, "2.0.0", "Discard the queued commands of a transaction.")
            .with(&[BypassesQueue, Stateful]),
        ServerCommand::Discard,
    ),
    (
        server_spec("connection", "echo", 2, "1.0.0", "Return the given message."),
        ServerCommand::Echo,
    ),
    (
        eval_spec("eval", "2.6.0", "Run a Lua script.").with(&[UnlimitedArgs, WritesAnyKey]),
        ServerCommand::Eval(EvalVariant { source: ScriptSource::Text, is_read_only: false }),
    ),
    (
        eval_spec("eval_ro", "7.0.0", "Run a read-only Lua script.").with(&[UnlimitedArgs]),
        ServerCommand::Eval(EvalVariant { source: ScriptSource::Text, is_read_only: true }),
    ),
    (
        eval_spec("evalsha", "2.6.0", "Run a cached script by its SHA-1.")
            .with(&[UnlimitedArgs, WritesAnyKey]),
        ServerCommand::Eval(EvalVariant { source: ScriptSource::Sha, is_read_only: false }),
    ),
    (
        eval_spec("evalsha_ro", "7.0.0", "Run a cached read-only script by its SHA-1.")
            .with(&[UnlimitedArgs]),
        ServerCommand::Eval(EvalVariant { source: ScriptSource::Sha, is_read_only: true }),
    ),
    (
        server_spec("transactions", "exec", 1, "1.2.0", "Execute the queued commands atomically.")
            .with(&[BypassesQueue, Stateful]),
        ServerCommand::Exec,
    ),
    (
        eval_spec("fcall", "7.0.0", "Call a function.").with(&[UnlimitedArgs, WritesAnyKey]),
        ServerCommand::Eval(EvalVariant { source: ScriptSource::Function, is_read_only: false }),
    ),
    (
        eval_spec("fcall_ro", "7.0.0", "Call a read-only function.").with(&[UnlimitedArgs]),
        ServerCommand::Eval(EvalVariant { source: ScriptSource::Function, is_read_only: true }),
    ),
    (
        server_spec("scripting", "function", -2, "7.0.0", "Manage function libraries.")
            .with_subcommands(subcommand_specs::FUNCTION)
            .differs(
                "A change applies to all nodes. Databases from 1024 up have their own libraries. The local variables \
                 of a library do not keep their values between calls.",
            ),
        ServerCommand::Function,
    ),
    (
        server_spec("connection", "hello", -1, "6.0.0", "Negotiate the protocol version.")
            .with(&[Stateful]),
        ServerCommand::Hello,
    ),
    (
        server_spec("server", "info", -1, "1.0.0", "Get server information and statistics.")
            .differs(
                "Fields that do not apply are omitted. In a pipelined batch, each command counts the \
             latency of the whole batch.",
            ),
        ServerCommand::Info,
    ),
    (
        server_spec("server", "lastsave", 1, "1.0.0", "Get the Unix time of this node's last snapshots.")
            .differs("Automatic snapshots count too, once every data group on the node has taken one. If the \
                 node writes dumps (--dbfilename), it is the time of the last dump."),
        ServerCommand::Lastsave,
    ),
    (
        server_spec("server", "latency", -2, "2.8.13", "Inspect the latency of this node's commands.")
            .with_subcommands(subcommand_specs::LATENCY)
            .differs(
                "The only event is `command`, and it includes the time for replication. latency-monitor-threshold \
                 starts at the value of --slow-log.",
            ),
        ServerCommand::Latency,
    ),
    (
        server_spec("server", "module", -2, "4.0.0", "Inspect the loaded modules.")
            .with_subcommands(subcommand_specs::MODULE)
            .differs("Nodes do not load native extensions."),
        ServerCommand::Module,
    ),
    (
        server_spec("server", "monitor", 1, "1.0.0", "Stream the commands that this node receives.")
            .with(&[NoMulti])
            .differs(
                "A command is shown once it is executed or queued, without the commands that a script calls. Long \
             commands are truncated, and arguments are redacted unless the user may read the whole database.",
            ),
        ServerCommand::Monitor,
    ),
    (
        server_spec("transactions", "multi", 1, "1.2.0", "Start a transaction.")
            .with(&[BypassesQueue, Stateful]),
        ServerCommand::Multi,
    ),
    (
        server_spec("connection", "ping", -1, "1.0.0", "Check that the server responds.")
            .with(&[SubscriberMode]),
        ServerCommand::Ping,
    ),
    (
        server_spec("pubsub", "psubscribe", -2, "2.0.0", "Subscribe to channel patterns.")
            .with(SUBSCRIPTION),
        ServerCommand::Subscribe(TopicKind::Pattern),
    ),
    (
        server_spec(
            "pubsub",
            "publish",
            3,
            "2.0.0",
            "Publish a message to a channel's subscribers on all nodes.",
        )
        .differs("In a script, the message is sent after the script commits, and the reply counts only the subscribers of the node that runs the script."),
        ServerCommand::Publish,
    ),
    (
        server_spec("pubsub", "pubsub", -2, "2.8.0", "Inspect the subscriptions on all nodes.")
            .with(&[UnlimitedArgs])
            .with_subcommands(subcommand_specs::PUBSUB),
        ServerCommand::Pubsub,
    ),
    (
        server_spec("pubsub", "punsubscribe", -1, "2.0.0", "Unsubscribe from channel patterns.")
            .with(SUBSCRIPTION),
        ServerCommand::Unsubscribe(TopicKind::Pattern),
    ),
    (
        server_spec("connection", "quit", -1, "1.0.0", "Close the connection.")
            .with(&[BypassesQueue, SubscriberMode]),
        ServerCommand::Quit,
    ),
    (
        server_spec("cluster", "readonly", 1, "3.0.0", "Allow reads from this node's replicas.")
            .with(&[Stateful])
            .differs("On the cluster port only. Such reads may be stale."),
        ServerCommand::Readonly,
    ),
    (
        server_spec("cluster", "readwrite", 1, "3.0.0", "Stop allowing stale reads.")
            .with(&[Stateful]),
        ServerCommand::Readwrite,
    ),
    (
        server_spec("connection", "reset", 1, "6.2.0", "Reset the connection's state.")
            .with(&[BypassesQueue, SubscriberMode, Stateful]),
        ServerCommand::Reset,
    ),
    (
        server_spec("server", "role", 1, "2.8.12", "Get the replication role of this node.")
            .differs("Every standalone port is a master. No replicas are listed, and the offset is 0."),
        ServerCommand::Role,
    ),
    (
        server_spec("server", "save", 1, "1.0.0", "Take snapshots of this node's replicas.").with(&[NoMulti]).differs(
            "Writes a dump only with --dbfilename, which is set when the node runs as redis-server. If the dump \
             omits namespaces, it is written, and an error names them. Does not block other clients. A snapshot \
             shortens the next start; writes are durable without it. Use `quorate backup` for a copy of the data.",
        ),
        ServerCommand::Save,
    ),
    (
        server_spec("scripting", "script", -2, "2.6.0", "Manage the script cache.")
            .with(&[UnlimitedArgs])
            .with_subcommands(subcommand_specs::SCRIPT)
            .differs(
                "A loaded script is available on all nodes for 30 days. A script that was only run \
             with EVAL is cached on the nodes that ran it.",
            ),
        ServerCommand::Script,
    ),
    (
        server_spec("connection", "select", 2, "1.0.0", "Select a database.")
            .with(&[Stateful])
            .differs(
                "Each database is a namespace, and 0 is the default namespace. Databases 0 to 1,023 always \
             exist. `quorate namespace list` shows the numbers of named namespaces.",
            ),
        ServerCommand::Select,
    ),
    (
        server_spec("sentinel", "sentinel", -2, "2.8.4", "Discover the master, as from Redis Sentinel.")
            .with(&[NoMulti])
            .with_subcommands(subcommand_specs::SENTINEL)
            .differs("Read-only, and on the standalone port only. See `docs/reference/sentinel.md`."),
        ServerCommand::Sentinel,
    ),
    (
        server_spec("server", "shutdown", -1, "1.0.0", "Stop this node gracefully.").with(&[NoMulti, Property::AllDatabases]).differs(
            "Acts like SIGTERM, and NOW skips --shutdown-delay. Only SAVE takes snapshots first, and fails if it \
             cannot save everything. NOSAVE writes no dump, but loses no writes. ABORT always fails, because a shutdown cannot be cancelled.",
        ),
        ServerCommand::Shutdown,
    ),
    (
        server_spec("server", "slowlog", -2, "2.2.12", "Inspect the slow log.")
            .with_subcommands(subcommand_specs::SLOWLOG)
            .differs(
                "Covers both RESP and HTTP, with the threshold set by --slow-log. An entry shows the \
             command and its first key, if the user may read it, but no values.",
            ),
        ServerCommand::Slowlog,
    ),
    (
        shard_pubsub_spec("spublish", 3, "Publish a message to a shard channel.")
            .differs("The message reaches all nodes, so clients may use any of them."),
        ServerCommand::Spublish,
    ),
    (
        shard_pubsub_spec("ssubscribe", -2, "Subscribe to shard channels.")
            .with(SUBSCRIPTION),
        ServerCommand::Subscribe(TopicKind::Shard),
    ),
    (
        server_spec("pubsub", "subscribe", -2, "2.0.0", "Subscribe to channels.")
            .with(SUBSCRIPTION),
        ServerCommand::Subscribe(TopicKind::Channel),
    ),
    (
        shard_pubsub_spec("sunsubscribe", -1, "Unsubscribe from shard channels.")
            .with(SUBSCRIPTION),
        ServerCommand::Unsubscribe(TopicKind::Shard),
    ),
    (
        server_spec("server", "time", 1, "2.6.0", "Get the server's wall-clock time."),
        ServerCommand::Time,
    ),
    (
        server_spec("pubsub", "unsubscribe", -1, "2.0.0", "Unsubscribe from channels.")
            .with(SUBSCRIPTION),
        ServerCommand::Unsubscribe(TopicKind::Channel),
    ),
    (
        server_spec("transactions", "unwatch", 1, "2.2.0", "Stop watching all keys.")
            .with(&[Stateful]),
        ServerCommand::Unwatch,
    ),
    (
        server_spec(
            "generic",
            "wait",
            3,
            "3.0.0",
            "Wait until a number of replicas have the preceding writes.",
        )
        .differs(
            "Counts the followers in the groups that the connection has written to, and returns the smallest count. \
             A majority has a write before it is acknowledged. Returns 0 immediately after `async` writes.",
        ),
        ServerCommand::Wait,
    ),
    (
        server_spec("generic", "waitaof", 4, "7.2.0", "Get the number of replicas that synced the writes.")
            .differs(
                "Ignores the timeout. In `sync` mode, a majority of the replicas has synced every \
                 acknowledged write, and the two numbers of the reply add up to that majority: `1 1` with \
                 three replicas, `1 2` with five. The first number is always 1, even if this node is not \
                 in the majority. The second number is 0 if a leader does not respond. Returns `0 0` if \
                 the connection may have written to a `semi-sync` or `async` namespace.",
            ),
        ServerCommand::WaitAof,
    ),
    (
        Spec::new("transactions", "watch", -2, NO_FLAGS, KeyPositions::ALL)
            .with(&[BypassesQueue, Stateful, UnlimitedArgs])
            .docs("2.2.0", "O(1) for every key", "Abort the next transaction if any of these keys changes.")
            .differs(
                "A missing key also counts as changed if another key in its slot has since been \
             written and removed, or written by a transaction or a command that spans groups. \
             A stream counts as changed after XSETID or a change to its consumer groups. \
             A write that leaves the key as it was, such as an LTRIM that removes nothing, may not \
             count.",
            ),
        ServerCommand::Watch,
    ),
];
