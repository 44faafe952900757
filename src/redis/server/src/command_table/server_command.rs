//! Identifies the connection and server commands. `server::run` executes them.

/// A command about a connection or the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerCommand {
    Acl,
    Asking,
    Auth,
    Bgsave,
    CacheInvalidate,
    Client,
    Cluster,
    Command,
    Config,
    Debug,
    Discard,
    Echo,
    Eval(EvalVariant),
    Exec,
    Function,
    Hello,
    Info,
    Lastsave,
    Latency,
    Module,
    Monitor,
    Multi,
    Ping,
    Publish,
    Pubsub,
    Quit,
    Readonly,
    Readwrite,
    Reset,
    Role,
    Save,
    Script,
    Select,
    Sentinel,
    Shutdown,
    Slowlog,
    Spublish,
    Subscribe(TopicKind),
    Time,
    Unsubscribe(TopicKind),
    Unwatch,
    Wait,
    WaitAof,
    Watch,
}

/// Distinguishes `EVAL`, `EVALSHA`, `FCALL` and their `_RO` forms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EvalVariant {
    pub(crate) source: ScriptSource,
    pub(crate) is_read_only: bool,
}

/// How the first argument of a call identifies its script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScriptSource {
    /// The argument is the script's source code.
    Text,
    /// The argument is the SHA-1 of a cached script.
    Sha,
    /// The argument is the name of a function in a loaded library.
    Function,
}

/// The kind of a subscription. The order of the variants matters: `pubsub.rs` uses them as array indexes,
/// and as the bounds of a range of topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKind {
    Channel,
    Pattern,
    /// A shard channel (`SPUBLISH`). It is distinct from an ordinary channel of the same name.
    Shard,
}
