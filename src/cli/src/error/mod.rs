//! The failures of commands: messages for the user, and exit codes for scripts.

mod context;
mod problem;

use std::fmt;
use std::process::ExitCode;

pub(crate) use self::context::{About, KeyName, NAMESPACE_DEFAULT, quote};
pub(crate) use self::problem::failure_of;
use quorate_util::outcome::Outcome;

/// The exit codes of all commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Done.
    Done = 0,
    /// Error, nothing was applied.
    Error = 1,
    /// The command line or the configuration is invalid.
    Usage = 2,
    /// There is no such key, node or group.
    NotFound = 3,
    /// A conflict, such as a key with another version than requested.
    Conflict = 4,
    /// There is no leader, or no endpoint answers.
    Unavailable = 5,
    /// The write may have been applied, or a bulk command was applied in part.
    Unknown = 6,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The code to exit with.
    pub(crate) exit: Exit,
    /// What went wrong, in short.
    pub(crate) title: String,
    /// One more sentence, or an empty text.
    pub(crate) detail: String,
    /// What happened to the write, if the command was one.
    pub(crate) outcome: Option<Outcome>,
    /// The number of keys that a bulk command had written before it failed, if any. It takes precedence over `outcome`.
    pub(crate) partial: Option<u64>,
    /// The suggestion what to type next.
    pub(crate) hint: Option<Hint>,
}

/// A suggestion what to type next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hint {
    /// This text.
    Text(String),
    /// `quorate` with these arguments, for the same cluster.
    Ask(String),
    /// The help of the command that failed.
    Help,
}

impl Hint {
    /// Completes the suggestion after `command` failed. `endpoints` are those that the user gave, if any.
    fn after(self, command: &str, endpoints: &[String]) -> Self {
        match self {
            Self::Ask(arguments) if !endpoints.is_empty() => {
                Self::Ask(format!("--endpoint {} {arguments}", quote(&endpoints.join(","))))
            }
            Self::Help => Self::Text(format!("quorate {command} --help")),
            as_it_is => as_it_is,
        }
    }
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Ask(arguments) => write!(f, "quorate {arguments}"),
            Self::Help => f.write_str("quorate --help"),
        }
    }
}

impl Failure {
    /// Creates a failure that applied nothing.
    pub(crate) fn new(exit: Exit, title: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { exit, title: title.into(), detail: detail.into(), outcome: None, partial: None, hint: None }
    }

    /// Creates the failure of an invalid command line.
    pub(crate) fn usage(title: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(Exit::Usage, title, detail)
    }

    /// Suggests what to type next.
    pub(crate) fn hint(mut self, text: impl Into<String>) -> Self {
        self.hint = Some(Hint::Text(text.into()));
        self
    }

    /// Suggests to run `quorate` with these arguments next, for the same cluster.
    pub(crate) fn ask(mut self, arguments: impl Into<String>) -> Self {
        self.hint = Some(Hint::Ask(arguments.into()));
        self
    }

    /// Completes the suggestion with what only the whole command line tells: the command that failed, and the
    /// endpoints that the user gave.
    pub(crate) fn after(mut self, command: &str, endpoints: &[String]) -> Self {
        self.hint = self.hint.map(|hint| hint.after(command, endpoints));
        self
    }

    /// Sets what happened to the write.
    pub(crate) fn outcome(mut self, outcome: Outcome) -> Self {
        self.outcome = Some(outcome);
        self
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Exit::Error, "Input or output failed", error.to_string())
    }
}
