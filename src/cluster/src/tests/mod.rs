//! Tests with real in-process nodes and scripted fake peers.

mod address_discovery;
#[cfg(feature = "simulation")]
mod background_loop_backoff;
mod backup;
mod bootstrap;
#[cfg(feature = "simulation")]
mod cancelled_txn;
mod deleted_data;
mod disk_faults;
mod disk_usage_soak;
mod fakes;
mod fill_lease;
mod follower_reads;
mod forward_batching;
#[cfg(feature = "simulation")]
mod frames;
mod frozen_views;
mod harness;
mod idempotency;
#[cfg(feature = "simulation")]
mod idle;
mod keyspace;
mod large_commands;
mod lease_after_reopen;
mod locks;
mod migration;
mod multi_group;
mod operate;
mod pipeline_order;
mod quorum_loss;
mod read_through;
mod rebalance;
mod rejoin;
mod replica_gc;
mod routing;
#[cfg(feature = "simulation")]
mod simulated;
mod snapshot_metrics;
mod snapshot_repair;
mod staging;
mod stale_leader_hint;
mod stale_read;
#[cfg(feature = "simulation")]
mod stuck_disk;
mod task_supervision;
mod txn;
mod unowned_slots;
mod watch;
mod watched_groups;
mod zones;
