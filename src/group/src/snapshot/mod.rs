//! Takes snapshots of a group when its log is long, and sends them from node to node.

pub(crate) mod outgoing;
pub(crate) mod receive;
pub(crate) mod repair;
pub(crate) mod send;
mod compaction;
