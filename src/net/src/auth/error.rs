//! The reasons for which `auth` refuses a request. No part of a refused request is carried out.

use quorate_common::error::{Error, ErrorKind};

/// The reason why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The request has no token.
    #[error("a token is needed: send `Authorization: Bearer TOKEN`")]
    Missing,
    /// The text in the request is not a token, or the token was deleted.
    #[error("this token is unknown here: it may be mistyped, or deleted")]
    Wrong,
    /// The token has expired.
    #[error("this token has expired")]
    Expired,
    /// Too many wrong tokens came from the address of the client.
    #[error("too many wrong tokens came from this address; try again later")]
    Limited {
        /// The time after which to try again, in ms.
        retry_after_ms: u64,
    },
    /// The token was used for more operations a second than it may.
    #[error("this token was used for more operations a second than it may; try again later")]
    Throttled {
        /// The time after which to try again, in ms.
        retry_after_ms: u64,
    },
    /// This node does not know for certain which tokens exist.
    #[error("this node cannot tell which tokens hold until it reaches a quorum of its cluster")]
    Unsure,
    /// The token does not allow this request.
    #[error("{0}")]
    Forbidden(&'static str),
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Self {
        let kind = match &denied {
            Denied::Missing | Denied::Wrong | Denied::Expired => ErrorKind::Unauthenticated,
            Denied::Limited { .. } | Denied::Throttled { .. } => ErrorKind::RateLimited,
            Denied::Unsure => ErrorKind::NotReady,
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
