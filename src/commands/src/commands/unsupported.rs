//! The Redis 7.4 commands that Quorate does not support, by family, with the reason that their error reply
//! gives.

/// Commands that are unsupported for the same reason.
pub struct UnsupportedFamily {
    /// The family's name in the documentation.
    pub name: &'static str,
    /// The names of the commands, in lower case.
    pub commands: &'static [&'static str],
    /// The reason why the commands of this family are not supported.
    pub reason: &'static str,
}

/// Returns why a Redis command is unsupported, or `None` if `name` is not in the list.
pub fn reason(name: &[u8]) -> Option<&'static str> {
    let is_named = |command: &&str| command.as_bytes().eq_ignore_ascii_case(name);
    UNSUPPORTED.iter().find(|family| family.commands.iter().any(&is_named)).map(|family| family.reason)
}

/// All families of unsupported commands.
pub const UNSUPPORTED: &[UnsupportedFamily] = &[
    UnsupportedFamily {
        name: "HyperLogLog debugging",
        commands: &["pfdebug", "pfselftest"],
        reason: "They test Redis internals.",
    },
    UnsupportedFamily {
        name: "Databases",
        commands: &["swapdb"],
        reason: "Every group stores keys of all databases, so two databases cannot be swapped atomically.",
    },
    UnsupportedFamily {
        name: "Migration",
        commands: &["migrate", "restore-asking"],
        reason: "Nodes do not connect to other Redis servers. Use `DUMP` and `RESTORE`.",
    },
    UnsupportedFamily {
        name: "Replication",
        commands: &["failover", "psync", "replconf", "replicaof", "slaveof", "sync"],
        reason: "Replication uses Raft. Manage it with `quorate group` and `quorate node`.",
    },
    UnsupportedFamily {
        name: "Persistence",
        commands: &["bgrewriteaof"],
        reason: "The log is purged after each snapshot. Use `BGSAVE` to take one.",
    },
    UnsupportedFamily { name: "Art", commands: &["lolwut"], reason: "Use `INFO server` to get the version." },
];
