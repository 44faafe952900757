//! Frames, and the connections and networks that carry them.

pub(super) mod connection;
pub(super) mod fragment;
pub(super) mod frame;
#[cfg(feature = "simulation")]
pub mod memory_net;
pub(super) mod network_backend;
#[cfg(feature = "simulation")]
pub(super) mod simulated_net;
