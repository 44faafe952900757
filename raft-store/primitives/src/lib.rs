//! The basic types that the store, the server and the client library share.
//!
//! - [`key::Key`] is a key with its namespace, and [`slot`] maps keys to the hash slots that groups own.
//! - [`codec`] has the building blocks of the binary formats, and [`limits`] the limits that those formats
//!   impose.
//! - [`blocking::run`] runs blocking work. Call it instead of `spawn_blocking`, so that the simulator can run
//!   the work inline.
//! - [`chunk_size::chunk_bytes`] is the size of the chunks in which large data is sent.
//! - [`durable`] writes files and creates directories so that they survive a power loss.
//! - [`outcome::Outcome`] states whether a failed write may have been applied.
//! - [`time`] has a type for each of the four clocks.
//! - [`version::ClusterVersion`] selects the formats and the behaviour that all nodes of a cluster use.
//! - [`redact`] masks the credentials in a URL. Use it before a URL is printed or logged.
//! - [`mutants`] selects seeded bugs, which show that the tests can fail.
//!
//! With the feature `simulation`, the module of that name lets a simulator replace the clocks and random
//! numbers, and `power_loss` models the loss of unsynced writes.
//!
//! This crate knows nothing of commands, Raft or the network, and never reads a clock (`clippy.toml` enforces
//! it).

#![forbid(unsafe_code)]

pub mod blocking;
pub mod chunk_size;
pub mod codec;
pub mod durable;
pub mod integer;
pub mod key;
pub mod limits;
pub mod mutants;
pub mod outcome;
#[cfg(any(test, feature = "simulation"))]
pub mod power_loss;
pub mod redact;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
pub mod slot;
pub mod task;
pub mod time;
pub mod version;

/// The id of a Raft group. Group 0 is the meta group.
pub type GroupId = u32;
/// The id of a node. It is never reused after the node's disk is wiped.
pub type NodeId = u64;

/// A list that stores a single item without allocating.
pub type Few<T> = smallvec::SmallVec<T, 1>;
