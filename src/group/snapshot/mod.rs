//! Takes snapshots of a group when its log is long, and sends them from node to node.

mod compaction;
pub(super) mod outgoing;
pub(super) mod receive;
pub(super) mod repair;
pub(super) mod send;
