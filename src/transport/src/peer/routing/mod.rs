//! The choice of a route to each peer, the tests of its links, and the relay.

pub(super) mod burst;
pub(super) mod echo;
pub(super) mod relay;
pub(super) mod routes;
