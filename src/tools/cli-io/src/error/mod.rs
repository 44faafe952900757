//! CLI errors: messages for the user, and exit codes for scripts.

mod problem;
mod request_subject;

use std::fmt;
use std::process::ExitCode;

use quorate_client::Outcome;

pub(crate) use self::problem::failure_of;
pub use self::request_subject::{KeyName, NAMESPACE_DEFAULT, Subject, quote};

/// The exit codes of all commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// Error, nothing was applied.
    Error = 1,
    /// The command line or the configuration is invalid.
    Usage = 2,
    /// There is no such key, node or group.
    NotFound = 3,
    /// A conflict, such as a key with another version than requested.
    Conflict = 4,
    /// There is no leader, or no endpoint is reachable.
    Unavailable = 5,
    /// The write may have been applied, or a bulk command was applied in part.
    Unknown = 6,
    /// The node has been removed from its cluster, so a restart is useless. The systemd unit lists this
    /// code so that it does not restart the node.
    Removed = 7,
    /// `quorate lock` could not keep its lock. The code is one that few commands use for themselves.
    LockLost = 124,
    /// `quorate lock` cannot execute its command. Shells use the same code.
    CannotExecute = 126,
    /// The command of `quorate lock` does not exist. Shells use the same code.
    CommandNotFound = 127,
}

impl Exit {
    /// Returns the `code` of a JSON error that has no problem type.
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "ok",
            Self::Error => "error",
            Self::Usage => "usage",
            Self::NotFound => "not-found",
            Self::Conflict => "conflict",
            Self::Unavailable => "unavailable",
            Self::Unknown => "unknown-outcome",
            Self::Removed => "removed",
            Self::LockLost => "lock-lost",
            Self::CannotExecute => "cannot-execute",
            Self::CommandNotFound => "command-not-found",
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// Why a command failed.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// The server's problem type, such as `unknown-namespace`, if the server reported the failure.
    pub code: Option<Box<str>>,
    /// A short summary of what failed.
    pub title: String,
    /// The reason, with the values involved.
    pub detail: String,
    /// Whether the write may have been applied, if the command was a write.
    pub outcome: Option<Outcome>,
    /// The number of keys that a bulk command had written before it failed, if any. It takes precedence over
    /// `outcome`.
    pub partial: Option<u64>,
    /// What the user can do about it.
    pub hint: Option<Hint>,
}

/// A remedy for one specific failure. A failure whose message says enough has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hint {
    /// Advice in words.
    Text(String),
    /// Suggests running `quorate` with these arguments against the same cluster.
    Command(String),
}

impl Hint {
    /// Resolves the hint for the failed `command`. `endpoints` are those that the user gave, if any.
    fn resolve(self, command: &str, endpoints: &[String]) -> Option<Self> {
        match self {
            // Repeating the command that just failed explains nothing.
            Self::Command(arguments) if arguments == command => None,
            Self::Command(arguments) if !endpoints.is_empty() => {
                Some(Self::Command(format!("--endpoint {} {arguments}", quote(&endpoints.join(",")))))
            }
            other => Some(other),
        }
    }
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Command(arguments) => write!(f, "quorate {arguments}"),
        }
    }
}

impl Failure {
    /// Creates a failure that applied nothing.
    pub fn new(exit: Exit, title: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            exit,
            code: None,
            title: title.into(),
            detail: detail.into(),
            outcome: None,
            partial: None,
            hint: None,
        }
    }

    /// Returns a failure that has no more specific exit code.
    pub fn error(title: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(Exit::Error, title, detail)
    }

    /// Returns the failure for a cluster or a server that cannot serve the command now.
    pub fn unavailable(title: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(Exit::Unavailable, title, detail)
    }

    /// Returns a failure that wrong arguments have caused.
    pub fn usage(title: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(Exit::Usage, title, detail)
    }

    /// Returns the failure for a response that cannot be parsed.
    pub fn invalid_response(detail: impl ToString) -> Self {
        Self::new(Exit::Error, "Invalid response", detail.to_string())
    }

    /// Returns the title and the detail as one line.
    pub fn message(&self) -> String {
        if self.detail.is_empty() { self.title.clone() } else { format!("{}: {}", self.title, self.detail) }
    }

    /// Adds advice.
    pub fn hint(mut self, text: impl Into<String>) -> Self {
        self.hint = Some(Hint::Text(text.into()));
        self
    }

    /// Suggests running `quorate` with these arguments against the same cluster.
    pub fn suggest_command(mut self, arguments: impl Into<String>) -> Self {
        self.hint = Some(Hint::Command(arguments.into()));
        self
    }

    /// Completes the hint with the name of the failed command and the endpoints that the user gave.
    pub fn resolve_hint(mut self, command: &str, endpoints: &[String]) -> Self {
        self.hint = self.hint.and_then(|hint| hint.resolve(command, endpoints));
        self
    }

    /// Records whether the write may have been applied.
    pub fn outcome(mut self, outcome: Outcome) -> Self {
        self.outcome = Some(outcome);
        self
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Exit::Error, "I/O error", error.to_string())
    }
}
