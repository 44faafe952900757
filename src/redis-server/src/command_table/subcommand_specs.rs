//! The rows of the command table for the subcommands of connection and server commands. A row without `needs`
//! requires the permission of its command, except that any token may call `HELP`.

use quorate_commands::commands::spec::{Permission, Property, Spec};

use super::command_specs::server_spec;

const fn client(name: &'static str, arity: i32, since: &'static str, summary: &'static str) -> Spec {
    server_spec("connection", name, arity, since, summary)
}

pub(super) const ACL: &[Spec] = &[
    server_spec("server", "acl|cat", -2, "6.0.0", "List the command categories, or the commands in one.")
        .needs(Permission::Token),
    Spec::help("server", "acl|help", "6.0.0"),
    server_spec("server", "acl|whoami", 2, "6.0.0", "Get the user of this connection's token.")
        .needs(Permission::Token),
];

pub(super) const CLIENT: &[Spec] = &[
    client("client|consistency", -2, "7.0.0", "Get or set this connection's read consistency.")
        .needs(Permission::Token)
        .differs("Not in Redis. The levels are linearizable, lease and local."),
    client("client|caching", 3, "6.0.0", "Enable or disable tracking of the keys of the next command.")
        .needs(Permission::Token),
    client("client|getname", 2, "2.6.9", "Get the name of this connection.").needs(Permission::Token),
    client(
        "client|getredir",
        2,
        "6.0.0",
        "Get the id of the client that receives this connection's invalidations.",
    )
    .needs(Permission::Token),
    Spec::help("connection", "client|help", "5.0.0"),
    client("client|id", 2, "5.0.0", "Get the id of this connection.").needs(Permission::Token),
    client("client|info", 2, "6.2.0", "Get information about this connection.").needs(Permission::Token),
    client("client|kill", -3, "2.4.0", "Close connections to this node."),
    client("client|list", -2, "2.4.0", "List the connections to this node."),
    client("client|no-evict", 3, "7.0.0", "Exempt this connection from client eviction.")
        .needs(Permission::Token)
        .differs("Accepted without effect: no client is exempt."),
    client("client|no-touch", 3, "7.2.0", "Stop this connection's commands from updating key access times.")
        .needs(Permission::Token)
        .differs("ON returns an error: the accesses of all connections are recorded."),
    client("client|reply", 3, "3.2.0", "Control whether this connection receives replies.")
        .needs(Permission::Token)
        .with(&[Property::NoMulti])
        .differs("Not allowed in MULTI."),
    client("client|setinfo", 4, "7.2.0", "Set the name or version of the client library.")
        .needs(Permission::Token),
    client("client|setname", 3, "2.6.9", "Set the name of this connection.").needs(Permission::Token),
    client(
        "client|tracking",
        -3,
        "6.0.0",
        "Enable or disable invalidation messages for client-side caching.",
    )
    .needs(Permission::ReadSome)
    .with(&[Property::UnlimitedArgs])
    .differs(
        "An invalidation arrives within a second of the write, or the connection is closed. The \
             invalidation for a connection's own write comes before the reply, not after it. For a script, \
             its declared keys are tracked. The REDIRECT target must be subscribed. With NOLOOP, a client \
             still receives invalidations for its own changes to elements of collections.",
    ),
    client("client|trackinginfo", 2, "6.2.0", "Get this connection's tracking settings.")
        .needs(Permission::Token),
    client("client|unblock", -3, "5.0.0", "Unblock a client that is blocked on this node."),
    client("client|unpause", 2, "6.2.0", "Resume paused clients.")
        .differs("Has no effect: clients are never paused."),
];

/// Any token may read the topology, because client libraries do so when they connect.
pub(super) const CLUSTER: &[Spec] = &[
    server_spec("cluster", "cluster|countkeysinslot", 3, "3.0.0", "Count the keys in a slot.")
        .needs(Permission::ReadNamespace),
    server_spec("cluster", "cluster|getkeysinslot", 4, "3.0.0", "Get keys from a slot.")
        .needs(Permission::ReadNamespace),
    Spec::help("cluster", "cluster|help", "5.0.0"),
    server_spec("cluster", "cluster|info", 2, "3.0.0", "Get a summary of the cluster's state.")
        .needs(Permission::Token),
    server_spec("cluster", "cluster|keyslot", 3, "3.0.0", "Get the slot of a key.").needs(Permission::Token),
    server_spec("cluster", "cluster|myid", 2, "3.0.0", "Get the id of this node.").needs(Permission::Token),
    server_spec("cluster", "cluster|nodes", 2, "3.0.0", "List every node with its slots.")
        .needs(Permission::Token)
        .differs(
            "A node that leads any slots appears only as a master. Any other node appears as the replica of \
         one master whose slots it stores.",
        ),
    server_spec(
        "cluster",
        "cluster|replicas",
        3,
        "5.0.0",
        "List the replicas of a node, in the format of NODES.",
    )
    .needs(Permission::Token),
    server_spec("cluster", "cluster|shards", 2, "7.0.0", "List every group with its nodes.")
        .needs(Permission::Token)
        .differs("Roles as in NODES; no replication offsets."),
    server_spec("cluster", "cluster|slaves", 3, "3.0.0", "The old name of REPLICAS.")
        .needs(Permission::Token),
    server_spec("cluster", "cluster|slots", 2, "3.0.0", "List every slot range with its nodes.")
        .needs(Permission::Token)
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
        .needs(Permission::Token)
        .differs("The pattern `*` omits `databases`. Request it by name."),
    Spec::help("server", "config|help", "5.0.0"),
    server_spec("server", "config|resetstat", 2, "2.0.0", "Reset the statistics of INFO."),
    server_spec("server", "config|set", -4, "2.0.0", "Change settings.").differs(
        "slowlog-log-slower-than, slowlog-max-len and tracking-table-max-keys change on this node until it \
         restarts. maxmemory, maxmemory-policy, maxmemory-clients, maxclients and notify-keyspace-events change \
         in the whole cluster, and persist. A namespace's own setting overrides them. A memory limit of 0 selects \
         the one that each node was started with. Other settings are read-only.",
    ),
];

pub(super) const FUNCTION: &[Spec] = &[
    server_spec("scripting", "function|delete", 3, "7.0.0", "Delete a library and its functions.")
        .differs("On the cluster port, deleting a missing library succeeds."),
    server_spec("scripting", "function|dump", 2, "7.0.0", "Serialize all libraries.").needs(Permission::Data),
    server_spec("scripting", "function|flush", -2, "7.0.0", "Delete all libraries."),
    Spec::help("scripting", "function|help", "7.0.0"),
    server_spec("scripting", "function|kill", 2, "7.0.0", "Stop the running function.")
        .differs("Always returns NOTBUSY: a function is stopped automatically after 3 seconds."),
    server_spec("scripting", "function|list", -2, "7.0.0", "List the libraries and their functions.")
        .needs(Permission::Data),
    server_spec("scripting", "function|load", -3, "7.0.0", "Load a library.").differs(
        "On the cluster port, loading the same code again succeeds. Invalid code is reported before an \
         existing library. The error for an unknown option quotes its first 128 bytes, untrimmed.",
    ),
    server_spec(
        "scripting",
        "function|restore",
        -3,
        "7.0.0",
        "Load the libraries of a FUNCTION DUMP payload.",
    ),
    server_spec("scripting", "function|stats", 2, "7.0.0", "Count the libraries and functions.")
        .needs(Permission::Data)
        .differs("running_script is always null: functions do not block the server."),
];

pub(super) const SCRIPT: &[Spec] = &[
    server_spec("scripting", "script|exists", -3, "2.6.0", "Check whether scripts are in the script cache.")
        .needs(Permission::Scripting),
    server_spec("scripting", "script|flush", -2, "2.6.0", "Remove all scripts from the script cache.")
        .differs("Other nodes keep the scripts that they have run."),
    Spec::help("scripting", "script|help", "5.0.0"),
    server_spec("scripting", "script|kill", 2, "2.6.0", "Stop the running script.")
        .differs("Always returns NOTBUSY: a script is stopped automatically after 3 seconds."),
    server_spec("scripting", "script|load", 3, "2.6.0", "Load a script for EVALSHA.")
        .needs(Permission::Scripting),
];

pub(super) const PUBSUB: &[Spec] = &[
    server_spec("pubsub", "pubsub|channels", -2, "2.8.0", "List the channels that have subscribers.")
        .needs(Permission::ListChannels),
    Spec::help("pubsub", "pubsub|help", "6.2.0"),
    server_spec("pubsub", "pubsub|numpat", 2, "2.8.0", "Count the patterns that have subscribers."),
    server_spec("pubsub", "pubsub|numsub", -2, "2.8.0", "Count the subscribers of channels.")
        .needs(Permission::CountSubscribers),
    server_spec(
        "pubsub",
        "pubsub|shardchannels",
        -2,
        "7.0.0",
        "List the shard channels that have subscribers.",
    )
    .needs(Permission::ListChannels),
    server_spec("pubsub", "pubsub|shardnumsub", -2, "7.0.0", "Count the subscribers of shard channels.")
        .needs(Permission::CountSubscribers),
];

pub(super) const SENTINEL: &[Spec] = &[
    server_spec("sentinel", "sentinel|get-master-addr-by-name", 3, "2.8.4", "Get the address of the master.")
        .differs("Returns null if this node cannot reach the master or a majority."),
    Spec::help("sentinel", "sentinel|help", "6.2.0"),
    server_spec("sentinel", "sentinel|master", 3, "2.8.4", "Get the state of the master.")
        .differs("Fields that do not apply are omitted."),
    server_spec("sentinel", "sentinel|masters", 2, "2.8.4", "List the masters.").differs("There is one."),
    server_spec("sentinel", "sentinel|myid", 2, "6.2.0", "Get the id of this node."),
    server_spec("sentinel", "sentinel|replicas", 3, "5.0.0", "List the replicas of the master.")
        .differs("Always empty."),
    server_spec("sentinel", "sentinel|sentinels", 3, "2.8.4", "List the other Sentinels.")
        .differs("Every node with a standalone port is a Sentinel."),
    server_spec("sentinel", "sentinel|slaves", 3, "2.8.0", "The old name of REPLICAS."),
];

pub(super) const SLOWLOG: &[Spec] = &[
    server_spec("server", "slowlog|get", -2, "2.2.12", "Get the latest slow operations."),
    Spec::help("server", "slowlog|help", "6.2.0"),
    server_spec("server", "slowlog|len", 2, "2.2.12", "Get the number of slow log entries."),
    server_spec("server", "slowlog|reset", 2, "2.2.12", "Clear the slow log."),
];
