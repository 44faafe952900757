//! Which process is at the other end, and whether the two may communicate.

pub(super) mod duplicate;
pub(super) mod handshake;
pub(super) mod incompatibility;
pub(super) mod moves;
pub(super) mod newcomer;
pub(super) mod quarantine;
