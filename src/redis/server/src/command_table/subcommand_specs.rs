//! The rows of the command table for the subcommands of connection and server commands.
//!
//! A row has Redis's command category, the name as `command|subcommand`, the arity, the Redis version that
//! introduced the subcommand, and a summary. As in Redis, the arity counts both names too, and `-n` means
//! at least `n`. `differs` states a difference from Redis, for `docs/reference/redis-compatibility.md`.
//!
//! `WritesMetaGroup` marks a subcommand that may write to the Raft group with the cluster's metadata.
//! `AllDatabases` marks one that is refused to a user that is limited to some databases.

use quorate_commands::planners::spec::{Property, Spec};

use super::command_specs::server_spec;

const fn client(name: &'static str, arity: i32, since: &'static str, summary: &'static str) -> Spec {
    server_spec("connection", name, arity, since, summary)
}

pub(super) const ACL: &[Spec] = &[
    server_spec("server", "acl|cat", -2, "6.0.0", "List the command categories, or the commands in one."),
    server_spec("server", "acl|deluser", -3, "6.0.0", "Delete users, and close their connections.")
        .with(&[Property::WritesMetaGroup]),
    server_spec("server", "acl|dryrun", -4, "7.0.0", "Check whether a user may run a command."),
    server_spec("server", "acl|genpass", -2, "6.0.0", "Generate a random password."),
    server_spec("server", "acl|getuser", 3, "6.0.0", "Get the rules of a user.")
        .differs("The hashes of passwords are omitted if the user holds more rights or databases than the caller."),
    Spec::help("server", "acl|help", "6.0.0"),
    server_spec("server", "acl|list", 2, "6.0.0", "List all users with their rules.").differs("As GETUSER."),
    server_spec("server", "acl|load", 2, "6.0.0", "Replace all users with those of this node's ACL file.").with(&[Property::WritesMetaGroup, Property::AllDatabases])
        .differs("A file without the user `default` does not open that user to everyone."),
    server_spec("server", "acl|log", -2, "6.0.0", "List this node's denied commands and failed logins.").with(&[Property::AllDatabases]),
    server_spec("server", "acl|save", 2, "6.0.0", "Write all users to this node's ACL file.").with(&[Property::AllDatabases])
        .differs("Not needed to keep them: the cluster stores its users."),
    server_spec("server", "acl|setuser", -3, "6.0.0", "Create or change a user.")
        .with(&[Property::WritesMetaGroup])
        .differs("A user can grant only the rights and databases that it holds, and cannot alter a user who holds more. `off` closes the user's other connections."),
    server_spec("server", "acl|users", 2, "6.0.0", "List the names of all users."),
    server_spec("server", "acl|whoami", 2, "6.0.0", "Get the user of this connection."),
];

pub(super) const CLIENT: &[Spec] = &[
    client("client|consistency", -2, "7.0.0", "Get or set this connection's read consistency.")
        .differs("Not in Redis. The levels are linearizable, lease and local."),
    client("client|caching", 3, "6.0.0", "Enable or disable tracking of the keys of the next command."),
    client("client|getname", 2, "2.6.9", "Get the name of this connection."),
    client(
        "client|getredir",
        2,
        "6.0.0",
        "Get the id of the client that receives this connection's invalidations.",
    ),
    Spec::help("connection", "client|help", "5.0.0"),
    client("client|id", 2, "5.0.0", "Get the id of this connection."),
    client("client|info", 2, "6.2.0", "Get information about this connection."),
    client("client|kill", -3, "2.4.0", "Close connections to this node.").with(&[Property::AllDatabases]),
    client("client|list", -2, "2.4.0", "List the connections to this node."),
    client("client|no-evict", 3, "7.0.0", "Exempt this connection from client eviction.")
        .differs("Accepted without effect: no client is exempt."),
    client("client|no-touch", 3, "7.2.0", "Stop this connection's commands from updating key access times.")
        .differs("ON returns an error: the accesses of all connections are recorded."),
    client("client|reply", 3, "3.2.0", "Control whether this connection receives replies.")
        .with(&[Property::NoMulti])
        .differs("Not allowed in MULTI."),
    client("client|setinfo", 4, "7.2.0", "Set the name or version of the client library."),
    client("client|setname", 3, "2.6.9", "Set the name of this connection."),
    client(
        "client|tracking",
        -3,
        "6.0.0",
        "Enable or disable invalidation messages for client-side caching.",
    )
    .with(&[Property::UnlimitedArgs])
    .differs(
        "An invalidation arrives within a second of the write, or the connection is closed. The \
             invalidation for a connection's own write comes before the reply, not after it. For a script, \
             its declared keys are tracked. The REDIRECT target must be subscribed. With NOLOOP, a client \
             still receives invalidations for its own changes to elements of collections.",
    ),
    client("client|trackinginfo", 2, "6.2.0", "Get this connection's tracking settings."),
    client("client|unblock", -3, "5.0.0", "Unblock a client that is blocked on this node."),
    client("client|unpause", 2, "6.2.0", "Resume paused clients.")
        .differs("Has no effect: clients are never paused."),
];

pub(super) const CLUSTER: &[Spec] = &[
    server_spec("cluster", "cluster|countkeysinslot", 3, "3.0.0", "Count the keys in a slot."),
    server_spec("cluster", "cluster|getkeysinslot", 4, "3.0.0", "Get keys from a slot."),
    Spec::help("cluster", "cluster|help", "5.0.0"),
    server_spec("cluster", "cluster|info", 2, "3.0.0", "Get a summary of the cluster's state."),
    server_spec("cluster", "cluster|keyslot", 3, "3.0.0", "Get the slot of a key."),
    server_spec("cluster", "cluster|myid", 2, "3.0.0", "Get the id of this node."),
    server_spec("cluster", "cluster|nodes", 2, "3.0.0", "List every node with its slots.").differs(
        "A node that leads any slots appears only as a master. Any other node appears as the replica of \
         one master whose slots it stores.",
    ),
    server_spec(
        "cluster",
        "cluster|replicas",
        3,
        "5.0.0",
        "List the replicas of a node, in the format of NODES.",
    ),
    server_spec("cluster", "cluster|shards", 2, "7.0.0", "List every group with its nodes.")
        .differs("Roles as in NODES; no replication offsets."),
    server_spec("cluster", "cluster|slaves", 3, "3.0.0", "The old name of REPLICAS."),
    server_spec("cluster", "cluster|slots", 2, "3.0.0", "List every slot range with its nodes.")
        .differs("Roles as in NODES."),
];

pub(super) const COMMAND: &[Spec] = &[
    server_spec("server", "command|count", 2, "2.8.13", "Get the number of commands."),
    server_spec("server", "command|docs", -2, "7.0.0", "Get the documentation of commands.")
        .differs("Arguments are not described, and the history is empty."),
    server_spec("server", "command|getkeys", -4, "2.8.13", "Extract the keys from a command.")
        .with(&[Property::UnlimitedArgs])
        .differs("Also works for Redis 7.4 commands that Quorate does not support."),
    server_spec(
        "server",
        "command|getkeysandflags",
        -4,
        "7.0.0",
        "Extract the keys and their access flags from a command.",
    )
    .with(&[Property::UnlimitedArgs])
    .differs("As GETKEYS."),
    Spec::help("server", "command|help", "5.0.0"),
    server_spec("server", "command|info", -2, "2.8.13", "Get details of commands."),
    server_spec("server", "command|list", -2, "7.0.0", "List the names of commands."),
];

pub(super) const CONFIG: &[Spec] = &[
    server_spec("server", "config|get", -3, "2.0.0", "Get the settings that match patterns.")
        .differs("The pattern `*` omits `databases`. Request it by name. A password is shown as `(redacted)`."),
    Spec::help("server", "config|help", "5.0.0"),
    server_spec("server", "config|resetstat", 2, "2.0.0", "Reset the statistics of INFO."),
    server_spec("server", "config|set", -4, "2.0.0", "Change settings.").with(&[Property::WritesMetaGroup, Property::AllDatabases]).differs(
        "acl-pubsub-default, acllog-max-len, latency-monitor-threshold, save, slowlog-log-slower-than, slowlog-max-len and \
         tracking-table-max-keys change on this node until it restarts. \
         maxmemory, maxmemory-policy, maxmemory-clients, maxclients, notify-keyspace-events and requirepass change \
         in the whole cluster, and persist. A namespace's own setting overrides them. A memory limit of 0 selects \
         the one that each node was started with. Other settings are read-only.",
    ),
];

pub(super) const FUNCTION: &[Spec] = &[
    server_spec("scripting", "function|delete", 3, "7.0.0", "Delete a library and its functions.")
        .with(&[Property::WritesMetaGroup])
        .differs("On the cluster port, deleting a missing library succeeds."),
    server_spec("scripting", "function|dump", 2, "7.0.0", "Serialize all libraries."),
    server_spec("scripting", "function|flush", -2, "7.0.0", "Delete all libraries.")
        .with(&[Property::WritesMetaGroup]),
    Spec::help("scripting", "function|help", "7.0.0"),
    server_spec("scripting", "function|kill", 2, "7.0.0", "Stop the running function.")
        .differs("Always returns NOTBUSY: a function is stopped automatically after 3 seconds."),
    server_spec("scripting", "function|list", -2, "7.0.0", "List the libraries and their functions."),
    server_spec("scripting", "function|load", -3, "7.0.0", "Load a library.")
        .with(&[Property::WritesMetaGroup])
        .differs(
            "On the cluster port, loading the same code again succeeds. Invalid code is reported before an \
         existing library. The error for an unknown option quotes its first 128 bytes, untrimmed.",
        ),
    server_spec(
        "scripting",
        "function|restore",
        -3,
        "7.0.0",
        "Load the libraries of a FUNCTION DUMP payload.",
    )
    .with(&[Property::WritesMetaGroup]),
    server_spec("scripting", "function|stats", 2, "7.0.0", "Count the libraries and functions.")
        .differs("running_script is always null: functions do not block the server."),
];

pub(super) const LATENCY: &[Spec] = &[
    server_spec("server", "latency|doctor", 2, "2.8.13", "Get a report on the latency spikes."),
    server_spec("server", "latency|graph", 3, "2.8.13", "Get a graph of the latency spikes of an event."),
    Spec::help("server", "latency|help", "2.8.13"),
    server_spec("server", "latency|histogram", -2, "7.0.0", "Get the latency distribution of commands.")
        .differs("A subcommand counts as its command. In a pipelined batch, each command has the latency of the batch."),
    server_spec("server", "latency|history", 3, "2.8.13", "Get the latency spikes of an event."),
    server_spec("server", "latency|latest", 2, "2.8.13", "Get the latest latency spike of each event."),
    server_spec("server", "latency|reset", -2, "2.8.13", "Discard the latency spikes of events."),
];

pub(super) const MODULE: &[Spec] = &[
    Spec::help("server", "module|help", "5.0.0"),
    server_spec("server", "module|list", 2, "4.0.0", "List the loaded modules.").differs("Always empty."),
];

pub(super) const SCRIPT: &[Spec] = &[
    server_spec("scripting", "script|exists", -3, "2.6.0", "Check whether scripts are in the script cache."),
    server_spec("scripting", "script|flush", -2, "2.6.0", "Remove all scripts from the script cache.")
        .with(&[Property::WritesMetaGroup])
        .differs("Other nodes keep the scripts that they have run."),
    Spec::help("scripting", "script|help", "5.0.0"),
    server_spec("scripting", "script|kill", 2, "2.6.0", "Stop the running script.")
        .differs("Always returns NOTBUSY: a script is stopped automatically after 3 seconds."),
    server_spec("scripting", "script|load", 3, "2.6.0", "Load a script for EVALSHA.")
        .with(&[Property::WritesMetaGroup]),
];

pub(super) const PUBSUB: &[Spec] = &[
    server_spec("pubsub", "pubsub|channels", -2, "2.8.0", "List the channels that have subscribers."),
    Spec::help("pubsub", "pubsub|help", "6.2.0"),
    server_spec("pubsub", "pubsub|numpat", 2, "2.8.0", "Count the patterns that have subscribers."),
    server_spec("pubsub", "pubsub|numsub", -2, "2.8.0", "Count the subscribers of channels."),
    server_spec(
        "pubsub",
        "pubsub|shardchannels",
        -2,
        "7.0.0",
        "List the shard channels that have subscribers.",
    ),
    server_spec("pubsub", "pubsub|shardnumsub", -2, "7.0.0", "Count the subscribers of shard channels."),
];

pub(super) const SENTINEL: &[Spec] = &[
    server_spec(
        "sentinel",
        "sentinel|ckquorum",
        3,
        "2.8.4",
        "Check that enough nodes are up to replace the master.",
    )
    .differs("Counts the voting replicas of the meta group, which stores the cluster's metadata."),
    server_spec("sentinel", "sentinel|get-master-addr-by-name", 3, "2.8.4", "Get the address of the master.")
        .differs("Returns null if this node cannot reach the master or a majority."),
    Spec::help("sentinel", "sentinel|help", "6.2.0"),
    server_spec("sentinel", "sentinel|master", 3, "2.8.4", "Get the state of the master.")
        .differs("Fields that do not apply are omitted."),
    server_spec("sentinel", "sentinel|masters", 2, "2.8.4", "List the masters.").differs("There is one."),
    server_spec("sentinel", "sentinel|myid", 2, "6.2.0", "Get the id of this node."),
    server_spec("sentinel", "sentinel|replicas", 3, "5.0.0", "List the replicas of the master.")
        .differs("Lists the other nodes, which also accept writes, or the master if none of them is up."),
    server_spec("sentinel", "sentinel|sentinels", 3, "2.8.4", "List the other Sentinels.")
        .differs("Every node with a standalone port is a Sentinel."),
    server_spec("sentinel", "sentinel|slaves", 3, "2.8.0", "The old name of REPLICAS.")
        .differs("Empty for Predis, and for clients that have not named their library with CLIENT SETINFO."),
];

pub(super) const SLOWLOG: &[Spec] = &[
    server_spec("server", "slowlog|get", -2, "2.2.12", "Get the latest slow operations."),
    Spec::help("server", "slowlog|help", "6.2.0"),
    server_spec("server", "slowlog|len", 2, "2.2.12", "Get the number of slow log entries."),
    server_spec("server", "slowlog|reset", 2, "2.2.12", "Clear the slow log."),
];
