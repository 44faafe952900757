//! The Redis protocol, and the planners that translate Redis data commands into operations on the *store*,
//! which is this crate's name for the replicated state machine (`quorate-state`). The crate does no I/O.
//!
//! A server processes a request in these steps:
//!
//! ```text
//! bytes ──parse──▶ arguments ──plan──▶ Plan ──(caller executes)──▶ results ──▶ Value ──encode──▶ bytes
//! ```
//!
//! [`protocol::parse`] splits the input into commands. [`planners::find`] looks a command up, and its
//! planner converts the arguments into a [`plan::Plan`]: the reads or writes to perform, and a function
//! that builds the reply from their results. [`protocol::encode`] writes that reply, a [`protocol::Value`],
//! as RESP2 or RESP3. [`errors`] has the error replies.
//!
//! This crate knows nothing of the node or of connections. `quorate-redis-server` executes the plans, and
//! implements the commands that need such state, such as `MULTI`, `SUBSCRIBE` and `CLUSTER`.

#![forbid(unsafe_code)]

pub mod command_info;
pub mod errors;
pub mod limits;
pub mod plan;
pub mod planners;
pub mod protocol;

/// The Redis version that `HELLO`, `INFO` and scripts report. redis-py, Jedis and others disable client-side
/// caching below this version.
pub const REDIS_VERSION: &str = "7.4.0";
