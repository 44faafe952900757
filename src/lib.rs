//! Quorate, a strongly consistent, sharded cache: the server's library, and with `default-features = false` only
//! the [`client`] for applications.
//!
//! The layers depend only on those below them (`ARCHITECTURE.md` has a diagram): [`http`], [`resp`] →
//! [`node`] → [`group`] → [`transport`]. The modules [`config`], [`clock`], [`random`], [`node::ring`], `placement`, [`error`],
//! [`limits`], [`namespace`], [`tls`], [`trace`], [`version`] and [`api_types`] are leaves, and so is [`auth`], which controls
//! access. [`cli`] starts all of them, and talks to running nodes through the client.

#[cfg(feature = "server")]
pub mod api_types;
#[cfg(feature = "server")]
pub mod auth;
#[cfg(feature = "server")]
pub mod backup;
#[cfg(feature = "server")]
pub mod cli;
pub mod client;
#[cfg(feature = "server")]
mod client_memory;
pub mod clock;
#[cfg(feature = "server")]
pub mod config;
#[cfg(feature = "server")]
mod content_type;
#[cfg(feature = "server")]
pub mod error;
#[cfg(feature = "server")]
pub mod group;
#[cfg(feature = "server")]
pub mod http;
#[cfg(feature = "server")]
pub mod limits;
#[cfg(feature = "server")]
mod listener;
#[cfg(feature = "server")]
pub mod namespace;
#[cfg(feature = "server")]
pub mod node;
mod outcome;
pub mod random;
#[cfg(feature = "server")]
mod rate_limit;
mod redact;
#[cfg(feature = "server")]
pub mod resp;
#[cfg(feature = "server")]
mod tasks;
#[cfg(feature = "server")]
pub mod tls;
#[cfg(feature = "server")]
pub mod trace;
#[cfg(feature = "server")]
pub mod transport;
#[cfg(feature = "server")]
pub mod version;
#[cfg(feature = "server")]
mod yield_budget;
