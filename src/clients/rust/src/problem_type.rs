//! The types of the HTTP API's problems.

use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};

/// The reason for a refusal. `docs/reference/http-api.md` lists the status of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ProblemType {
    /// The request is malformed.
    BadRequest,
    /// The key is missing, too long or badly encoded.
    BadKey,
    /// The token is missing or invalid.
    Unauthenticated,
    /// The token lacks permission.
    Forbidden,
    /// The key does not exist.
    Miss,
    /// The namespace does not exist.
    UnknownNamespace,
    /// The node does not exist, or is not a member of the group.
    UnknownNode,
    /// The group does not exist.
    UnknownGroup,
    /// The long-running operation does not exist.
    UnknownOperation,
    /// The token that the path names does not exist.
    UnknownToken,
    /// The path does not exist.
    NotFound,
    /// The path does not support the method.
    MethodNotAllowed,
    /// The cluster's current state does not allow the change.
    Conflict,
    /// Another operation must finish first.
    OperationRunning,
    /// The change would leave a group without a majority.
    WouldLoseQuorum,
    /// A write with an idempotency key has arrived after the time until which it was valid, which it states
    /// in `X-Quorate-Valid-Until-Ms`.
    RequestExpired,
    /// A condition of a write is false.
    VersionMismatch,
    /// A write or a renewal has named the fencing token of a lock that has expired or has a new owner.
    StaleFence,
    /// A size limit was exceeded.
    TooLarge,
    /// The content type or encoding is not supported.
    MediaType,
    /// The request names another host or cluster.
    Misdirected,
    /// A field is invalid.
    InvalidValue,
    /// An increment found a value that is not an integer.
    NotANumber,
    /// Another owner has the lock.
    Locked,
    /// The node is overloaded, or the memory for the recorded results of writes with idempotency keys is
    /// full.
    QueueFull,
    /// A rate limit was exceeded.
    RateLimited,
    /// The node had an internal error.
    Internal,
    /// The namespace's read-through loader could not fetch a missing key from its origin server.
    OriginFailed,
    /// The group has no leader.
    NoLeader,
    /// The node is not ready.
    NotReady,
    /// The slot is migrating.
    Moving,
    /// The replica is staler than the `max_staleness` of a local read allows.
    TooStale,
    /// The node's deadline has passed.
    Timeout,
    /// A memory limit or quota was reached, and nothing can be evicted.
    QuotaExceeded,
    /// The data has outgrown the disk.
    DiskFull,
    /// The response has no type that this client knows, for example because a proxy has sent it.
    #[serde(other)]
    Other,
}

impl ProblemType {
    /// Returns the type with a name such as `no-leader`.
    pub(crate) fn from_name(name: &str) -> Self {
        Self::deserialize(StrDeserializer::<Error>::new(name)).unwrap_or(Self::Other)
    }
}
