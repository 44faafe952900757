//! The common error of the server's inner layers: what went wrong, and whether a write was applied.
//!
//! A request with an idempotency key may state a *validity*: the time after which no node may execute it.

use std::fmt::Display;

pub use quorate_primitives::outcome::Outcome;
use quorate_primitives::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// What went wrong; the names are the API's problem types.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ErrorKind {
    /// The request is malformed.
    BadRequest,
    /// The key is too long or badly encoded.
    BadKey,
    /// The key is absent or expired.
    Miss,
    /// No such namespace.
    UnknownNamespace,
    /// No such node.
    UnknownNode,
    /// No such group.
    UnknownGroup,
    /// No such operation.
    UnknownOperation,
    /// No such token.
    UnknownToken,
    /// The token is missing or invalid.
    Unauthenticated,
    /// The token lacks the required permission.
    Forbidden,
    /// The request's host name is not allowed for this node.
    Misdirected,
    /// The rate limit of a namespace or token was exceeded, or one address had too many failed logins.
    RateLimited,
    /// Nothing is served at this path.
    NotFound,
    /// The path does not support this method.
    MethodNotAllowed,
    /// Too few healthy voters would be left.
    WouldLoseQuorum,
    /// Another change to the same group is in progress.
    OperationRunning,
    /// The node id or the cluster is already in use.
    Conflict,
    /// Another client holds the lock.
    Locked,
    /// The condition of a conditional write was not met.
    VersionMismatch,
    /// Key, value, body or batch is too large.
    TooLarge,
    /// The body's media type is not supported.
    MediaType,
    /// The value is not valid for the operation.
    InvalidValue,
    /// The value is not an integer.
    NotANumber,
    /// A queue is full.
    QueueFull,
    /// A bug or a failing disk.
    Internal,
    /// The group has no leader that could be reached.
    NoLeader,
    /// The node is not part of a cluster yet, starting or stopping.
    NotReady,
    /// The local replica is staler than the request allows.
    TooStale,
    /// The slot is being migrated to another group.
    Moving,
    /// The request timed out.
    Timeout,
    /// The memory limit or a quota was reached.
    QuotaExceeded,
    /// The disk of the node that would have to write is full.
    DiskFull,
    /// A read-through fetch from the origin failed.
    OriginFailed,
    /// The fencing token of a write is stale: its lock has expired or has a new owner.
    StaleFence,
    /// A request with an idempotency key arrived after the end of the validity period that it states, and no
    /// result is stored for it.
    RequestExpired,
}

/// An error with everything a client needs to decide what to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[error("{kind:?}: {detail}")]
pub struct Error {
    /// What went wrong.
    pub kind: ErrorKind,
    /// A human-readable message.
    pub detail: String,
    /// Whether the write may have been applied; `None` for reads.
    pub outcome: Option<Outcome>,
    /// The group in which the error occurred, if any.
    pub group: Option<GroupId>,
    /// The leader of the affected group, if known.
    pub leader: Option<NodeId>,
    /// How long to wait before retrying, in ms.
    pub retry_after_ms: Option<u64>,
    /// The key's current version, for `VersionMismatch`.
    pub current_version: Option<u64>,
}

/// The result type of the server's inner layers.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error with the outcome `not_applied`: the write certainly had no effect.
    pub fn not_applied(kind: ErrorKind, detail: impl Into<String>) -> Self {
        Self::new(kind, detail, Some(Outcome::NotApplied))
    }

    /// Creates an error with the outcome `unknown`: the write may have been applied.
    pub fn unknown(kind: ErrorKind, detail: impl Into<String>) -> Self {
        Self::new(kind, detail, Some(Outcome::Unknown))
    }

    /// Returns an error without an outcome, for a request that is not a write.
    pub fn of_read(kind: ErrorKind, detail: impl Into<String>) -> Self {
        Self::new(kind, detail, None)
    }

    /// Creates the error for a state that only a bug can cause. The outcome is `unknown`.
    pub fn internal(what: impl Display) -> Self {
        Self::unknown(ErrorKind::Internal, format!("internal error: {what}"))
    }

    /// Adds the group to the error.
    pub fn group(mut self, group: GroupId) -> Self {
        self.group = Some(group);
        self
    }

    /// Adds the time after which to try again.
    pub fn retry_after_ms(mut self, ms: u64) -> Self {
        self.retry_after_ms = Some(ms);
        self
    }

    /// Removes the outcome, for a request that writes nothing.
    pub fn without_outcome(mut self) -> Self {
        self.outcome = None;
        self
    }

    fn new(kind: ErrorKind, detail: impl Into<String>, outcome: Option<Outcome>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            outcome,
            group: None,
            leader: None,
            retry_after_ms: None,
            current_version: None,
        }
    }
}
