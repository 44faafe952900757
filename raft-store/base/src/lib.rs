//! Quorate's storage layer: the state that one Raft group replicates, and the code that persists it.
//!
//! It has two separate halves:
//! - The **pure core** ([`command`], [`map`], [`snapshot`]): the commands, the TTL map, group time and the
//!   snapshot codec. It has no clock, randomness or I/O, so the same log produces the same bytes on every
//!   replica.
//! - **Persistence** ([`wal`], [`snapshot_store`]), and the thin adapters that connect both halves to
//!   openraft ([`raft`]).
//!
//! This crate opens no socket and never reads a clock (`clippy.toml` enforces it). The `simulation` module,
//! compiled only for tests and the feature of that name, lets a simulator replace the operating system.

#![forbid(unsafe_code)]

pub mod mutants;

pub mod blocking;
pub mod codec;
pub mod key;
pub mod limits;
#[cfg(any(test, feature = "simulation"))]
pub mod power_loss;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
pub mod slot;

/// The id of a Raft group. Group 0 is the meta group.
pub type GroupId = u32;
/// The id of a node. It is never reused after the node's disk is wiped.
pub type NodeId = u64;
