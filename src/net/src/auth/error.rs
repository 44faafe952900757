//! Authentication and authorization errors. No part of a denied request is executed.

use quorate_common::error::{Error, ErrorKind};

/// The reason why a request is denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no token.
    #[error("authentication required: send `Authorization: Bearer TOKEN`")]
    Missing,
    /// The credential is malformed, unknown, or belongs to a deleted token.
    #[error("invalid token: it may be mistyped or deleted")]
    Invalid,
    /// The token has expired.
    #[error("this token has expired")]
    Expired,
    /// The client's address has had too many failed authentication attempts.
    #[error("too many failed authentication attempts from this address; try again later")]
    Limited {
        /// The time after which to try again, in ms.
        retry_after_ms: u64,
    },
    /// The token has exceeded its rate limit.
    #[error("this token has exceeded its limit of operations per second; try again later")]
    Throttled {
        /// The time after which to try again, in ms.
        retry_after_ms: u64,
    },
    /// No quorum has recently confirmed that this node's token registry is current.
    #[error("this node cannot verify tokens until it reaches a quorum of its cluster")]
    Unconfirmed,
    /// The token does not allow this request.
    #[error("{0}")]
    Forbidden(&'static str),
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Self {
        let kind = match &denied {
            Denied::Missing | Denied::Invalid | Denied::Expired => ErrorKind::Unauthenticated,
            Denied::Limited { .. } | Denied::Throttled { .. } => ErrorKind::RateLimited,
            Denied::Unconfirmed => ErrorKind::NotReady,
            Denied::Forbidden(_) => ErrorKind::Forbidden,
        };
        let error = Self::not_applied(kind, denied.to_string());
        match denied {
            Denied::Limited { retry_after_ms } | Denied::Throttled { retry_after_ms } => {
                error.retry_after_ms(retry_after_ms)
            }
            _ => error,
        }
    }
}
