//! Snapshots of a group: log compaction, transfer between nodes, and repair from a peer.

pub(crate) mod outgoing;
pub(crate) mod receive;
pub(crate) mod repair;
pub(crate) mod send;
mod compaction;
