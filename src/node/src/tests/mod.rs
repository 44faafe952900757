//! Tests with real in-process nodes and scripted fake peers.

mod txn;
mod backup;
mod disk;
mod encodings;
mod fakes;
mod fill_lease;
mod rebalance;
mod bootstrap;
mod keyspace;
mod replica_gc;
mod read_through;
mod stale_read;
mod locks;
mod multi_group;
mod address_discovery;
mod idempotency;
mod set_fast_path;
mod reopened;
mod repair;
mod quiesce;
mod routing;
#[cfg(feature = "simulation")]
mod simulated;
mod migration;
mod snapshots;
mod soak;
mod tasks;
mod harness;
mod forward_batching;
#[cfg(feature = "simulation")]
mod background_tasks;
mod watch;
mod stale_leader_hint;
mod zones;
