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

/// The commands and subcommands of Redis 8.8 and Valkey 9.1 that have no [metadata](crate::command_info).
const NEWER_COMMANDS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
    armset arnext arop arring arscan arseek arset client|capa client|import-source clusterscan \
    cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations cluster|migrateslots cluster|migration \
    cluster|slot-stats cluster|syncslots commandlog commandlog|get commandlog|help commandlog|len commandlog|reset digest \
    hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop increx script|show sflush trimslots vadd \
    vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xcfgset xidmprecord xnack";
/// The prefixes of the commands of the modules that Redis 8 includes.
const MODULE_PREFIXES: [&str; 10] =
    ["bf.", "cf.", "cms.", "ft.", "_ft.", "json.", "tdigest.", "timeseries.", "topk.", "ts."];

/// The ACL categories of Redis 8 in which Quorate has no command.
pub const EMPTY_CATEGORIES: [&str; 9] =
    ["array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk"];

/// Returns whether a lower-case name is a command or subcommand of a newer Redis or Valkey, which Quorate
/// knows only by name. A configuration may contain such a name, for example in an ACL rule, where it has no
/// effect.
pub fn is_newer_command(name: &str) -> bool {
    NEWER_COMMANDS.split_whitespace().any(|newer| newer == name)
        || MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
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
