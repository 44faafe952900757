//! The adapters to openraft: its type configuration, and the log store and state machine of one group.
//!
//! openraft's API still changes. So only this module and the server's group layer use its names.

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod crash;
mod log_store;
pub mod messages;
#[cfg(feature = "mutants")]
mod mutants;
pub mod recovery;
pub mod repair;
#[cfg(any(test, feature = "simulation"))]
mod runtime;
mod state_machine;
pub mod types;

pub use log_store::{GroupLog, from_stored};
#[cfg(any(test, feature = "simulation"))]
pub use runtime::Runtime;
pub use state_machine::{
    ApplyObserver, CommitGate, GroupSnapshot, GroupSnapshotBuilder, GroupStateMachine, Loads, SharedMap,
    SnapshotPin, Takeover, replay_offline, snapshot_meta,
};
pub use types::*;

/// The runtime that openraft runs on. Tests and simulation use a thin wrapper around it.
#[cfg(not(any(test, feature = "simulation")))]
pub type Runtime = openraft::impls::TokioRuntime;
