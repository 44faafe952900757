//! Quorate's store: the state that one Raft group replicates, and the code that keeps it on disk.
//!
//! It has two halves, which are kept apart:
//! - the **pure core** ([`quorate_state::command`], [`quorate_state::map`], [`quorate_state::snapshot`]): the commands, the TTL map, group time and the
//!   snapshot codec. It has no clock, no randomness and no I/O: the same log gives the same bytes on every
//!   replica.
//! - the **disk** ([`quorate_wal`], [`quorate_snapshots`]), and the thin adapters that give both halves to openraft
//!   ([`raft_store`]).
//!
//! This crate has no socket and never reads a clock (`clippy.toml` enforces it). In the module `simulation`,
//! a simulator provides what would otherwise come from the system. Only tests and the feature of that name
//! compile it.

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

/// Number of one Raft group; 0 is the meta group.
pub type GroupId = u32;
/// The number of one node. After the node's disk was wiped, its number is never used again.
pub type NodeId = u64;
