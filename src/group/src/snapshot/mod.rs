//! Transfers the snapshots of a group between nodes, and repairs a replica from a peer.

pub(crate) mod receive;
pub(crate) mod repair;
pub(crate) mod send;
pub(crate) mod throttle;
pub(crate) mod transfer_pin;
