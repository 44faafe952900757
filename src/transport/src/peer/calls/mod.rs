//! Calls and their responses: the two ends of a connection, with their queues.

pub(super) mod dial;
pub(super) mod inbound;
pub(super) mod link;
pub(super) mod pending_calls;
pub(super) mod renewal;
pub(super) mod responder;
pub(super) mod send_queue;
