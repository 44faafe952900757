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
    Text,
    Sha,
    Function,
}

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKind {
    Channel,
    Pattern,
    /// A shard channel (`SPUBLISH`). It is distinct from an ordinary channel of the same name.
    Shard,
}
