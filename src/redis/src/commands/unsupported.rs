//! The commands of Redis 7.0 that Quorate does not have, by family, with the reason, which their answer
//! tells, too.

/// Commands that are refused for one reason.
pub struct Family {
    /// What the commands are about.
    pub name: &'static str,
    /// The names of the commands, in lower case.
    pub commands: &'static [&'static str],
    /// Why they are refused.
    pub why: &'static str,
}

/// Returns why there is no such command, if Redis has it.
pub fn why(name: &[u8]) -> Option<&'static str> {
    let is_named = |command: &&str| command.as_bytes().eq_ignore_ascii_case(name);
    REFUSED.iter().find(|family| family.commands.iter().any(&is_named)).map(|family| family.why)
}

/// All families of refused commands.
pub const REFUSED: &[Family] = &[
    Family {
        name: "Tests of HyperLogLogs",
        commands: &["pfdebug", "pfselftest"],
        why: "They test Redis's own code.",
    },
    Family {
        name: "Functions",
        commands: &["fcall", "fcall_ro"],
        why: "Functions are not built. `EVAL` and `EVALSHA` run scripts.",
    },
    Family {
        name: "Databases",
        commands: &["swapdb"],
        why: "Groups keep the keys of all databases together, so two of them cannot change places at one moment.",
    },
    Family {
        name: "Migration",
        commands: &["migrate", "restore-asking"],
        why: "Nodes open no connections to other servers. `DUMP` and `RESTORE` are there for tools that do.",
    },
    Family {
        name: "Replication",
        commands: &["failover", "psync", "replconf", "replicaof", "role", "slaveof", "sync"],
        why: "Raft replicates; `quorate group` and `quorate member` show and change who takes part.",
    },
    Family {
        name: "Persistence",
        commands: &["bgrewriteaof", "bgsave", "lastsave", "save"],
        why: "Every write is on the disks of a majority before it is acknowledged; snapshots are taken when they are due.",
    },
    Family { name: "Modules", commands: &["module"], why: "No foreign code runs within a node." },
    Family {
        name: "Operation",
        commands: &["latency", "lolwut", "monitor", "shutdown"],
        why: "`GET /metrics`, `quorate status` and the service manager are there for this.",
    },
];
