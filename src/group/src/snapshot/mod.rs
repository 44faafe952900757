//! Snapshots of a group: log compaction, transfer between nodes, and repair from a peer.

mod compaction;
pub(crate) mod outgoing;
pub(crate) mod receive;
pub(crate) mod repair;
pub(crate) mod send;
