//! Where a simulator takes hold of this code: time, randomness and disks that are its own.
//!
//! A [`World`] stands for the machine a node runs on. While one is entered on a thread ([`enter`]), code on that thread
//! reads its clocks, draws its random numbers and does blocking work in place ([`crate::blocking`]); everything else
//! stays tokio's: tasks, channels, and timers, whose clock the simulator pauses and moves. The disks are the faulty
//! twins that the store's own tests use: [`FaultyDisk`] under the log, which is driven by hand
//! ([`quorate_wal::SharedLog::open_stepped`]), and [`FaultySnapshots`] under the snapshot store
//! ([`quorate_snapshots::SnapshotStore::open_simulated`]).
//!
//! Compiled for tests and with the feature `simulation` only, which no shipped program has. Outside a world all code
//! behaves as without the feature.

#[cfg(any(test, feature = "simulation"))]
mod fixed;
pub mod world;

pub use crate::power_loss::Chance;
#[cfg(any(test, feature = "simulation"))]
pub use fixed::Fixed;
pub use world::{Entered, World, enter, world};
