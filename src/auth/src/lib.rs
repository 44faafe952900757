//! Users, their permissions, and the authenticator that the HTTP and Redis servers share.
//!
//! Both servers use one model of permissions, that of [Redis
//! ACLs](https://redis.io/docs/latest/operate/oss_and_stack/management/security/acl/). A token is a user
//! with a generated password. Quorate adds [`Right`]s, which no command category implies, and limits users
//! to namespaces with Valkey's `db=` rule.
//!
//! The crate does no I/O, except that [`root_token`] reads one file, that protected mode lists the network
//! interfaces, and that [`audit`] writes log lines and has a timer. Elsewhere the time and random numbers are
//! passed in as arguments, and the node supplies the replicated [`UserRegistry`]. Guarantees:
//! - Checking a request needs no network round trip.
//! - Only the hash of a password is stored. It is compared in constant time and never appears in `Debug`
//!   output.
//! - Anything that no rule allows is denied.

#![forbid(unsafe_code)]

pub mod acl_file;
pub mod acl_log;
pub mod audit;
mod authenticator;
mod caller;
mod command_rules;
mod credentials;
pub mod limits;
mod login_limiter;
mod metrics;
mod password;
mod protected_mode;
mod registry;
pub mod root_token;
mod rule_error;
mod selector;
#[cfg(test)]
mod tests;
mod user;

pub use authenticator::{Authenticator, AuthenticatorOptions, Now};
pub use caller::{Caller, Denied};
pub use credentials::{ConfiguredCredentials, Credentials};
pub use metrics::GuardedProtocol;
pub use password::{Digest, new_token};
pub use registry::{ExpiryClocks, RegistryError, UserRegistry};
pub use rule_error::{RuleError, RuleProblem};
pub use selector::{KeyAccess, RuleContext, Selector, UNBOUND_NAMESPACE};
pub use user::{DEFAULT_USER, Right, User};
