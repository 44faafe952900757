//! The commands of the Redis workloads, and their arguments on the wire. A *round* in this file is a test
//! round: a few pipelines on keys that no other round uses.

use std::ops::Range;

/// One of the keys of a round.
pub(super) type KeyId = usize;

/// The keys that hold strings.
pub(super) const STRINGS: Range<KeyId> = 0..3;
/// The keys that hold lists.
pub(super) const LISTS: Range<KeyId> = 3..KEYS;
/// The number of keys of a round.
pub(super) const KEYS: usize = 6;
/// The Pub/Sub channel of all rounds.
pub(super) const CHANNEL: &str = "news";
/// A TTL that outlasts a round, in ms.
pub(super) const LONG_TTL_MS: u64 = 60_000;

/// Returns the name of a key. With three groups, each group initially has one string and one list of every
/// round.
pub(super) fn key_name(round: usize, key: KeyId) -> String {
    let kind = if STRINGS.contains(&key) { "string" } else { "list" };
    format!("{kind}:{round}:{{{}}}", ["a", "b", "c"][key % 3])
}

/// A command that takes effect atomically. Every value, element and message is unique in a simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Command {
    Get(KeyId),
    MGet(Vec<KeyId>),
    Set {
        key: KeyId,
        value: String,
        ttl_ms: Option<u64>,
    },
    MSet(Vec<KeyId>, String),
    MSetNx(Vec<KeyId>, String),
    Append(KeyId, String),
    Del(Vec<KeyId>),
    /// Stores a value with the round's tag: a label by which keys are invalidated at once, not a hash tag.
    SetTagged(KeyId, String),
    /// Invalidates the round's tag. An invalidation is not atomic across groups, so the history contains this
    /// command once for each key.
    Invalidate(KeyId),
    /// Caches the absence of a key.
    Absent(KeyId),
    /// Reads a key or, if it is missing, acquires its fill lease: the exclusive right to fetch and store
    /// it.
    Lease(KeyId),
    /// Stores a value with the round's tag under a fill lease.
    Fill {
        key: KeyId,
        value: String,
        token: i64,
    },
    Range(KeyId),
    Push(KeyId, String),
    Move {
        from: KeyId,
        to: KeyId,
        blocks: bool,
    },
    /// `LMPOP`, or `BLPOP` if it blocks. Like a blocking `Move`, it waits for at most 0.04 s.
    Pop {
        keys: Vec<KeyId>,
        blocks: bool,
    },
    Publish(String),
    Watch(KeyId),
    /// `MULTI`, the commands, and `EXEC`.
    Exec(Vec<Command>),
    /// A script that calls the commands and returns their replies.
    Script {
        calls: Vec<Command>,
        is_read_only: bool,
    },
}

impl Command {
    /// Returns the command that reads the whole value of a key.
    pub(super) fn read(key: KeyId) -> Self {
        if STRINGS.contains(&key) { Self::Get(key) } else { Self::Range(key) }
    }

    /// Returns the transaction that reads all keys of a round.
    pub(super) fn read_all() -> Self {
        Self::Exec((0..KEYS).map(Self::read).collect())
    }

    /// Returns the commands of a transaction or a script.
    pub(super) fn nested(&self) -> &[Self] {
        match self {
            Self::Exec(calls) | Self::Script { calls, .. } => calls,
            _ => &[],
        }
    }

    /// Returns whether the command leaves the keys as they are, whatever they contain.
    pub(super) fn changes_nothing(&self) -> bool {
        match self {
            Self::Get(_) | Self::MGet(_) | Self::Range(_) | Self::Publish(_) => true,
            Self::Exec(calls) | Self::Script { calls, .. } => calls.iter().all(Self::changes_nothing),
            _ => false,
        }
    }

    /// Returns the requests to send. The reply to the last one is that of the command.
    pub(super) fn requests(&self, round: usize) -> Vec<Vec<String>> {
        let name = |key: &KeyId| key_name(round, *key);
        let names = |keys: &[KeyId]| keys.iter().map(name).collect::<Vec<_>>().join(" ");
        let pairs = |keys: &[KeyId], value: &str| {
            keys.iter().map(|key| format!("{} {value}", name(key))).collect::<Vec<_>>().join(" ")
        };

        let line = match self {
            Self::Get(key) => format!("GET {}", name(key)),
            Self::MGet(keys) => format!("MGET {}", names(keys)),
            Self::Set { key, value, ttl_ms: None } => format!("SET {} {value}", name(key)),
            Self::Set { key, value, ttl_ms: Some(ms) } => format!("SET {} {value} PX {ms}", name(key)),
            Self::MSet(keys, value) => format!("MSET {}", pairs(keys, value)),
            Self::MSetNx(keys, value) => format!("MSETNX {}", pairs(keys, value)),
            Self::Append(key, value) => format!("APPEND {} {value}", name(key)),
            Self::Del(keys) => format!("DEL {}", names(keys)),
            Self::SetTagged(key, value) => format!("CACHE.SET {} {value} TAGS 1 tag{round}", name(key)),
            Self::Invalidate(_) => format!("CACHE.INVALIDATE TAG tag{round}"),
            Self::Absent(key) => format!("CACHE.ABSENT {} PX {LONG_TTL_MS}", name(key)),
            Self::Lease(key) => format!("CACHE.GET {} FILL {LONG_TTL_MS}", name(key)),
            Self::Fill { key, value, token } => {
                format!("CACHE.SET {} {value} FILL {token} TAGS 1 tag{round}", name(key))
            }
            Self::Range(key) => format!("LRANGE {} 0 -1", name(key)),
            Self::Push(key, element) => format!("RPUSH {} {element}", name(key)),
            Self::Move { from, to, blocks: false } => format!("LMOVE {} LEFT RIGHT", names(&[*from, *to])),
            Self::Move { from, to, blocks: true } => {
                format!("BLMOVE {} LEFT RIGHT 0.04", names(&[*from, *to]))
            }
            Self::Pop { keys, blocks: false } => format!("LMPOP {} {} LEFT", keys.len(), names(keys)),
            Self::Pop { keys, blocks: true } => format!("BLPOP {} 0.04", names(keys)),
            Self::Publish(message) => format!("PUBLISH {CHANNEL} {message}"),
            Self::Watch(key) => format!("WATCH {}", name(key)),
            Self::Exec(commands) => {
                let queued = commands.iter().flat_map(|command| command.requests(round));
                return [words("MULTI")].into_iter().chain(queued).chain([words("EXEC")]).collect();
            }
            Self::Script { calls, is_read_only } => return vec![eval(calls, *is_read_only, round)],
        };

        vec![words(&line)]
    }
}

/// Splits a request into its arguments.
pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Returns the request for a script. It declares all its keys, which are the arguments that end in a hash
/// tag, because a simulated script has no thread on which it could wait for an undeclared key.
fn eval(calls: &[Command], is_read_only: bool, round: usize) -> Vec<String> {
    let mut keys = Vec::new();
    let mut lua = Vec::new();
    for arguments in calls.iter().flat_map(|call| call.requests(round)) {
        lua.push(format!("redis.call('{}')", arguments.join("','")));
        for argument in arguments {
            if argument.ends_with('}') && !keys.contains(&argument) {
                keys.push(argument);
            }
        }
    }
    let name = if is_read_only { "EVAL_RO" } else { "EVAL" };
    [vec![name.to_owned(), format!("return {{{}}}", lua.join(",")), keys.len().to_string()], keys].concat()
}
