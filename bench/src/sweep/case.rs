//! The description of a feature's workload, and the trials that follow from it.

use std::fmt;

/// One feature, and an operation that uses it through each interface that has it. All texts are
/// [templates](super::template).
#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    pub(super) name: &'static str,
    /// The usual size, which replaces `{n}`: a number of bytes, elements, keys or listeners.
    pub(super) size: u32,
    /// The Redis commands that create the data.
    pub(super) data: &'static str,
    /// The `quorate` command that creates a file for the operation.
    pub(super) file: Option<&'static str>,
    /// The number of clients that repeat the operation concurrently.
    pub(super) clients: u32,
    pub(super) listeners: Option<Listeners>,
    redis: Option<&'static str>,
    http: Option<(Interface, &'static str)>,
    cli: Option<&'static str>,
    valkey: Option<&'static str>,
}

/// Further connections, as many as the size, that receive what the operation causes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Listeners {
    /// Each sends these Redis commands once. Over HTTP, each watches the default namespace instead.
    Subscribed(&'static str),
    /// Each repeats this blocking command.
    Blocked(&'static str),
}

/// Starts the description of a case.
pub(super) const fn case(name: &'static str, size: u32) -> Case {
    Case {
        name,
        size,
        data: "",
        file: None,
        clients: 1,
        listeners: None,
        redis: None,
        http: None,
        cli: None,
        valkey: None,
    }
}

impl Case {
    pub(super) const fn data(self, data: &'static str) -> Self {
        Self { data, ..self }
    }

    pub(super) const fn file(self, command: &'static str) -> Self {
        Self { file: Some(command), ..self }
    }

    pub(super) const fn clients(self, clients: u32) -> Self {
        Self { clients, ..self }
    }

    pub(super) const fn subscribers(self, commands: &'static str) -> Self {
        Self { listeners: Some(Listeners::Subscribed(commands)), ..self }
    }

    pub(super) const fn blocked(self, command: &'static str) -> Self {
        Self { listeners: Some(Listeners::Blocked(command)), ..self }
    }

    /// Sets the operation as Redis commands that both servers have.
    pub(super) const fn redis(self, commands: &'static str) -> Self {
        self.extension(commands).valkey(commands)
    }

    /// Sets the operation as Redis commands that only Quorate has.
    pub(super) const fn extension(self, commands: &'static str) -> Self {
        Self { redis: Some(commands), ..self }
    }

    /// Sets the commands with which an application would do the same in Valkey.
    pub(super) const fn valkey(self, commands: &'static str) -> Self {
        Self { valkey: Some(commands), ..self }
    }

    /// Sets the operation as HTTP requests: a method, a path and an optional body.
    pub(super) const fn http(self, requests: &'static str) -> Self {
        Self { http: Some((Interface::Http, requests)), ..self }
    }

    /// Like [`Self::http`], for the writes to which the official clients add an idempotency key.
    pub(super) const fn http_write(self, requests: &'static str) -> Self {
        Self { http: Some((Interface::IdempotentHttp, requests)), ..self }
    }

    /// Sets the operation as arguments of `quorate`.
    pub(super) const fn cli(self, arguments: &'static str) -> Self {
        Self { cli: Some(arguments), ..self }
    }

    /// Returns a trial for each interface.
    pub(super) fn trials(&'static self, size: u32) -> impl Iterator<Item = Trial> {
        let redis = self.redis.map(|commands| (Interface::Redis, commands));
        let cli = self.cli.map(|arguments| (Interface::Cli, arguments));
        let operations = [redis, self.http, cli].into_iter().flatten();
        operations.map(move |(interface, operation)| Trial { case: self, size, interface, operation })
    }
}

/// The way in which an operation reaches the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interface {
    Redis,
    /// The Redis protocol with a new connection for each operation, as from `valkey-cli`.
    RedisReconnecting,
    Http,
    /// HTTP with an idempotency key and a validity in each request.
    IdempotentHttp,
    Cli,
}

impl Interface {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Redis | Self::RedisReconnecting => "redis",
            Self::Http | Self::IdempotentHttp => "http",
            Self::Cli => "cli",
        }
    }
}

/// A case at one size, through one interface.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trial {
    pub(super) case: &'static Case,
    pub(super) size: u32,
    pub(super) interface: Interface,
    pub(super) operation: &'static str,
}

impl Trial {
    /// Returns the equivalent trial in Valkey, if that has the feature.
    pub(super) fn in_valkey(self) -> Option<Self> {
        let interface =
            if self.interface == Interface::Cli { Interface::RedisReconnecting } else { Interface::Redis };
        Some(Self { interface, operation: self.case.valkey?, ..self })
    }
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} over {} at size {}", self.case.name, self.interface.name(), self.size)
    }
}
