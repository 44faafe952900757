//! The subcommands of commands about connections and the server, with their descriptions.

use super::about;
use quorate_redis::commands::spec::Spec;

const HELP: &str = "What there is to ask.";

/// The subcommands of `ACL`.
pub(super) const ACL: &[Spec] = &[
    about("server", "acl|cat", -2, "6.0.0", "The categories of commands, or the commands of one."),
    about("server", "acl|help", 2, "6.0.0", HELP),
    about("server", "acl|whoami", 2, "6.0.0", "The user of the token this connection showed."),
];

/// The subcommands of `CLIENT`.
pub(super) const CLIENT: &[Spec] = &[
    about("connection", "client|consistency", -2, "7.0.0", "How fresh reads of this connection are.")
        .differs("Quorate's own: linearizable, lease or local."),
    about("connection", "client|caching", 3, "6.0.0", "Whether the keys of the next command are tracked."),
    about("connection", "client|getname", 2, "2.6.9", "The name of this connection."),
    about("connection", "client|getredir", 2, "6.0.0", "Who hears in place of this connection that keys have changed."),
    about("connection", "client|help", 2, "5.0.0", HELP),
    about("connection", "client|id", 2, "5.0.0", "The number of this connection."),
    about("connection", "client|info", 2, "6.2.0", "What CLIENT LIST shows of this connection."),
    about("connection", "client|kill", -3, "2.4.0", "End connections of this node."),
    about("connection", "client|list", -2, "2.4.0", "The connections of this node."),
    about("connection", "client|no-evict", 3, "7.0.0", "Exempt this connection from client eviction.")
        .differs("Accepted without effect: no client is exempt."),
    about("connection", "client|no-touch", 3, "7.2.0", "Do not record what this connection accesses.")
        .differs("Accesses are never recorded."),
    about("connection", "client|reply", 3, "3.2.0", "Which answers this connection wants.")
        .differs("Not within MULTI."),
    about("connection", "client|setinfo", 4, "7.2.0", "The library this connection uses."),
    about("connection", "client|setname", 3, "2.6.9", "Give this connection a name."),
    about("connection", "client|tracking", -3, "6.0.0", "Hear which of the keys that this client keeps have changed.")
        .differs("Within a second of the write, or the connection ends. The invalidation for a connection's own write comes before the reply, not after it. Of the keys of a script, those it names are tracked. REDIRECT needs a connection that has subscribed. With NOLOOP a client still hears of its own changes to parts of collections."),
    about("connection", "client|trackinginfo", 2, "6.2.0", "What this connection tracks."),
    about("connection", "client|unblock", -3, "5.0.0", "Unblock a client of this node that waits in a blocking command."),
    about("connection", "client|unpause", 2, "6.2.0", "Go on with clients that were paused.")
        .differs("None ever is."),
];

/// The subcommands of `CLUSTER`.
pub(super) const CLUSTER: &[Spec] = &[
    about("cluster", "cluster|countkeysinslot", 3, "3.0.0", "How many keys a slot has."),
    about("cluster", "cluster|getkeysinslot", 4, "3.0.0", "Some keys of a slot."),
    about("cluster", "cluster|help", 2, "5.0.0", HELP),
    about("cluster", "cluster|info", 2, "3.0.0", "The cluster in short."),
    about("cluster", "cluster|keyslot", 3, "3.0.0", "The slot of a key."),
    about("cluster", "cluster|myid", 2, "3.0.0", "The id of this node."),
    about("cluster", "cluster|nodes", 2, "3.0.0", "Every node with its slots.").differs(
        "A node that leads any slots is a master only; another is the replica of one whose slots it holds.",
    ),
    about("cluster", "cluster|replicas", 3, "5.0.0", "The replicas of a node, as NODES has them."),
    about("cluster", "cluster|shards", 2, "7.0.0", "Every group with its nodes.")
        .differs("Roles as in NODES; no replication offsets."),
    about("cluster", "cluster|slaves", 3, "3.0.0", "The old name of REPLICAS."),
    about("cluster", "cluster|slots", 2, "3.0.0", "Every range of slots with its nodes.")
        .differs("Roles as in NODES."),
];

/// The subcommands of `COMMAND`.
pub(super) const COMMAND: &[Spec] = &[
    about("server", "command|count", 2, "2.8.13", "How many commands there are."),
    about("server", "command|docs", -2, "7.0.0", "What commands do."),
    about("server", "command|getkeys", -4, "2.8.13", "The keys of a command.")
        .differs("Also of commands of Redis 7.0 that are refused here."),
    about(
        "server",
        "command|getkeysandflags",
        -4,
        "7.0.0",
        "The keys of a command and what is done to them.",
    )
    .differs("As GETKEYS."),
    about("server", "command|help", 2, "5.0.0", HELP),
    about("server", "command|info", -2, "2.8.13", "Details of commands."),
    about("server", "command|list", -2, "7.0.0", "The names of commands."),
];

/// The subcommands of `CONFIG`.
pub(super) const CONFIG: &[Spec] = &[
    about("server", "config|get", -3, "2.0.0", "Settings by name."),
    about("server", "config|help", 2, "5.0.0", HELP),
    about("server", "config|resetstat", 2, "2.0.0", "Let the figures of INFO count anew."),
    about("server", "config|set", -4, "2.0.0", "Change settings.").differs(
        "Only slowlog-log-slower-than and slowlog-max-len change, on this node until it stops, and maxmemory and maxmemory-policy, for the selected database in the whole cluster.",
    ),
];

/// The subcommands of `FUNCTION`.
pub(super) const FUNCTION: &[Spec] = &[
    about("scripting", "function|flush", -2, "7.0.0", "Delete all functions."),
    about("scripting", "function|list", -2, "7.0.0", "The functions there are."),
];

/// The subcommands of `SCRIPT`.
pub(super) const SCRIPT: &[Spec] = &[
    about("scripting", "script|exists", -3, "2.6.0", "Whether scripts are known."),
    about("scripting", "script|flush", -2, "2.6.0", "Forget all scripts.")
        .differs("Other nodes still know those that they have run."),
    about("scripting", "script|help", 2, "5.0.0", HELP),
    about("scripting", "script|kill", 2, "2.6.0", "End the running script.")
        .differs("Always refused: a script ends by itself after 3 seconds."),
    about("scripting", "script|load", 3, "2.6.0", "Keep a script for EVALSHA."),
];

/// The subcommands of `PUBSUB`.
pub(super) const PUBSUB: &[Spec] = &[
    about("pubsub", "pubsub|channels", -2, "2.8.0", "The channels with subscribers."),
    about("pubsub", "pubsub|help", 2, "6.2.0", HELP),
    about("pubsub", "pubsub|numpat", 2, "2.8.0", "The number of patterns with subscribers."),
    about("pubsub", "pubsub|numsub", -2, "2.8.0", "The number of subscribers of channels."),
    about("pubsub", "pubsub|shardchannels", -2, "7.0.0", "The shard channels with subscribers."),
    about("pubsub", "pubsub|shardnumsub", -2, "7.0.0", "The number of subscribers of shard channels."),
];

/// The subcommands of `SLOWLOG`.
pub(super) const SLOWLOG: &[Spec] = &[
    about("server", "slowlog|get", -2, "2.2.12", "The last slow operations."),
    about("server", "slowlog|help", 2, "6.2.0", HELP),
    about("server", "slowlog|len", 2, "2.2.12", "How many are kept."),
    about("server", "slowlog|reset", 2, "2.2.12", "Forget them."),
];
