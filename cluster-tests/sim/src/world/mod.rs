//! What replaces the real world: clocks, the network and randomness, and the records of events and panics.

pub mod clock;
pub mod entropy;
pub mod net;
pub(crate) mod panics;
pub mod seed;
pub mod trace;
