//! Authentication and authorization: tokens, their rules, and the authenticator shared by the HTTP and RESP
//! servers.
//!
//! Pure, except for [`root_token`], which reads one file: time and random numbers are arguments. The node
//! supplies the replicated token registry. Guarantees:
//! - Checking a request needs no network round trip.
//! - Only the hash of a secret is stored. It is compared in constant time and never appears in `Debug`
//!   output.
//! - Anything that no rule allows is denied.
//!
//! A token's secret has 256 random bits, so an unsalted SHA-256 cannot be brute-forced. A slow password hash
//! would only slow down every request.

mod authenticator;
mod caller_permissions;
mod login_limiter;
mod metrics;
pub mod root_token;
mod rule;
mod secret;
#[cfg(test)]
mod tests;
mod token;
mod token_registry;

pub use authenticator::{Authenticator, Now};
pub use caller_permissions::{Caller, Grant};
pub use metrics::GuardedProtocol;
use quorate_common::error::{Error, ErrorKind};
pub use rule::{Rule, RuleError, Verb};
pub use secret::{Digest, Secret};
pub use token::{NewToken, Token};
pub use token_registry::{TokenRegistry, TokenRegistryError};

/// The reason why a request is denied. No part of a denied request is executed.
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
