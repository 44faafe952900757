//! The adapters between openraft and Quorate's storage: the log store and the state machine of one Raft
//! group.
//!
//! To open a replica, first call [`recovery::reconcile`], which makes its log and snapshot consistent after a
//! crash. Then pass these to openraft, with the type configuration in [`types`]:
//!
//! - [`GroupLog`] stores the group's entries and vote in the shared write-ahead log (`quorate-wal`).
//! - [`GroupStateMachine`] applies committed entries to the group's map (`quorate-state`), reports them to an
//!   [`ApplyObserver`], and keeps snapshots in the snapshot store (`quorate-snapshots`).
//!
//! [`messages`] encodes Raft's messages, and [`repair`] identifies a command or key that an operator must
//! remove. [`version_1`] marks the data of the first release.
//!
//! This crate opens no socket and never reads a clock. openraft's API is not stable yet, so the storage
//! crates do not depend on it.

#![forbid(unsafe_code)]

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod crash;
mod defragmentation;
mod log_store;
pub mod messages;
#[cfg(feature = "mutants")]
mod mutants;
#[cfg(any(test, feature = "simulation"))]
mod panic_injection;
#[cfg(any(test, feature = "simulation"))]
mod random;
pub mod recovery;
pub mod repair;
#[cfg(any(test, feature = "simulation"))]
mod runtime;
mod state_machine;
pub mod types;
pub mod version_1;

pub use defragmentation::Defragmentation;
pub use log_store::{GroupLog, PublishedState, entry_id, from_stored};
#[cfg(any(test, feature = "simulation"))]
pub use runtime::Runtime;
pub use state_machine::{
    ApplyObserver, CommitGuard, CopyGate, FrozenReader, GroupSnapshot, GroupSnapshotBuilder,
    GroupStateMachine, Leaderships, LiveInstall, META_GROUP, SharedMap, SnapshotPin, SnapshotPreloads,
    replay_offline, snapshot_history, snapshot_meta, stored_meta,
};
pub use types::*;

/// The runtime that openraft runs on. Tests and simulation use a thin wrapper around it.
#[cfg(not(any(test, feature = "simulation")))]
pub type Runtime = openraft::impls::TokioRuntime;
