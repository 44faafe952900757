//! Simulation hooks: simulated time, randomness and disks.
//!
//! A [`World`] is the simulated machine that a node runs on. While a thread has entered one ([`enter`]), code
//! on that thread uses the world's clocks and random numbers, and runs blocking work inline
//! ([`crate::blocking`]). Tasks, channels and timers remain tokio's, whose clock the simulator pauses and
//! advances. The disks are the fault-injecting ones from the store's own tests: `quorate_wal::testing` for
//! the manually driven log, and `quorate_snapshots::fault_injection` for the snapshot store.
//!
//! Compiled only for tests and with the `simulation` feature, which no released binary enables. Outside a
//! world, the feature changes nothing.

mod constant_world;
pub mod current_world;

pub use constant_world::Fixed;
pub use current_world::{World, WorldGuard, enter, world};

pub use crate::power_loss::TestRng;
