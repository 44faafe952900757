//! Access control: tokens, what they allow, and the gate that both protocols use.
//!
//! Pure, except for [`root_token`], which reads one file: time and random numbers come in as arguments. Relies on
//! the node to provide the tokens on which the cluster agreed. Guarantees:
//! - A decision needs no network round trip.
//! - Only the hash of a secret is kept. It is compared in constant time and appears in no `Debug` output.
//! - Everything that no rule allows is refused.
//!
//! The secret of a token has 256 random bits, so its plain SHA-256 cannot be reversed by guessing. The slow
//! hashes that passwords need would only make every request slow.
//!
//! | Part | File |
//! |---|---|
//! | What a rule allows | `rule` |
//! | The permissions that a command of the store needs | `needs` |
//! | One token as it is stored, and the list of all tokens | `token`, `book` |
//! | What a caller may do | `caller` |
//! | The check of tokens, and the limit on wrong ones | `gate`, `limiter` |
//! | Secrets and their hashes | `secret` |
//! | The file of the root token | `root` |
//! | Metrics | `metrics` |

mod token_registry;
mod caller;
mod error;
mod authenticator;
mod login_limiter;
mod metrics;
mod permissions;
pub mod root_token;
mod rule;
mod secret;
#[cfg(test)]
mod tests;
mod token;

pub use token_registry::{BookError, TokenBook};
pub use caller::{Caller, Grant};
pub use error::Denied;
pub use authenticator::{Gate, Now};
pub use metrics::GuardedProtocol;
pub use rule::{Rule, RuleError, Verb};
pub use secret::{Digest, Secret};
pub use token::{NewToken, Token};
