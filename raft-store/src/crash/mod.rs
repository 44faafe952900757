//! Crash tests that inject a power loss at every disk operation of the log and the snapshot store.
//!
//! A plan of steps (append, vote, apply, build, purge, install, …) is generated from a seed and run once
//! without faults, to count its disk operations. It is then rerun once for each operation, with a power loss
//! there: unsynced data is lost or torn according to the seed, the node restarts (often losing power again
//! during startup), and the rest of the plan runs.
//!
//! The real [`GroupLog`] and [`GroupStateMachine`] run on fault-injecting disks, are called as openraft would
//! call them, and are started by openraft's `StorageHelper`. After each crash, the recovered votes, entries,
//! purges and snapshots are compared with what was acknowledged and what was still pending. Every state that
//! a state machine exposes is compared with its group's reference history.
//!
//! [`GroupLog`]: crate::GroupLog
//! [`GroupStateMachine`]: crate::GroupStateMachine

mod durable_state;
mod history;
mod manual_log;
mod node;
mod plan;
mod replica;
mod steps;
mod tests;
