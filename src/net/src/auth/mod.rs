//! Authentication and authorization: tokens, their rules, and the authenticator shared by the HTTP and RESP
//! servers.
//!
//! Pure, except for [`root`], which reads one file: time and random numbers are arguments. The node supplies
//! the replicated token registry. Guarantees:
//! - Checking a request needs no network round trip.
//! - Only the hash of a secret is stored. It is compared in constant time and never appears in `Debug`
//!   output.
//! - Anything that no rule allows is denied.
//!
//! A token's secret has 256 random bits, so an unsalted SHA-256 cannot be brute-forced. A slow password hash
//! would only slow down every request.

mod authenticator;
mod caller;
mod error;
mod login_limiter;
mod metrics;
mod permissions;
pub mod root_token;
mod rule;
mod secret;
#[cfg(test)]
mod tests;
mod token;
mod token_registry;

pub use authenticator::{Authenticator, Now};
pub use caller::{Caller, Grant};
pub use error::Denied;
pub use metrics::GuardedProtocol;
pub use rule::{Rule, RuleError, Verb};
pub use secret::{Digest, Secret};
pub use token::{NewToken, Token};
pub use token_registry::{TokenRegistry, TokenRegistryError};
