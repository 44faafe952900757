//! The openraft adapters: the type configuration, and one group's log store and state machine.
//!
//! openraft's API is not stable yet, so only this module and the server's group layer depend on it.

#![forbid(unsafe_code)]

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod crash;
mod log_store;
pub mod messages;
#[cfg(feature = "mutants")]
mod mutants;
#[cfg(any(test, feature = "simulation"))]
mod random;
pub mod recovery;
pub mod repair;
#[cfg(any(test, feature = "simulation"))]
mod runtime;
#[cfg(any(test, feature = "simulation"))]
mod seeded_panic;
mod state_machine;
pub mod types;

pub use log_store::{GroupLog, entry_id, from_stored};
#[cfg(any(test, feature = "simulation"))]
pub use runtime::Runtime;
pub use state_machine::{
    ApplyObserver, CommitGuard, GroupSnapshot, GroupSnapshotBuilder, GroupStateMachine, LiveInstall,
    SharedMap, SnapshotPin, SnapshotPreloads, replay_offline, snapshot_meta, stored_meta,
};
pub use types::*;

/// The runtime that openraft runs on. Tests and simulation use a thin wrapper around it.
#[cfg(not(any(test, feature = "simulation")))]
pub type Runtime = openraft::impls::TokioRuntime;
