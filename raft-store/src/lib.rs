//! Quorate's store: the state that one Raft group replicates, and the code that keeps it on disk.
//!
//! It has two halves, which are kept apart:
//! - the **pure core** ([`command`], [`map`], [`snapshot`]): the commands, the TTL map, group time and the
//!   snapshot codec. It has no clock, no randomness and no I/O: the same log gives the same bytes on every
//!   replica.
//! - the **disk** ([`wal`], [`snapshot_store`]), and the thin adapters that give both halves to openraft
//!   ([`raft`]).
//!
//! This crate has no socket and never reads a clock (`clippy.toml` enforces it). In the module `simulation`,
//! a simulator provides what would otherwise come from the system. Only tests and the feature of that name
//! compile it.

#[macro_use]
pub mod mutants;

pub mod allocator;
pub mod backup;
pub mod blocking;
pub mod budget;
pub mod codec;
pub mod collection;
pub mod command;
pub mod key;
pub mod limits;
pub mod map;
#[cfg(any(test, feature = "simulation"))]
mod power_loss;
pub mod raft;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
pub mod slot;
pub mod snapshot;
pub mod snapshot_store;
pub mod wal;

/// Number of one Raft group; 0 is the meta group.
pub type GroupId = u32;
/// The number of one node. After the node's disk was wiped, its number is never used again.
pub type NodeId = u64;
