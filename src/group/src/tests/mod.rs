//! Integration tests of a group: three replicas in one process, with partitions, restarts and leader changes.
//!
//! Tests wait for conditions with a deadline. They sleep only where time itself is under test: leases, vote
//! hold-offs and key expiry.

mod batching;
mod vote_hold_off;
mod expiry;
mod fault_injection;
mod late_responses;
mod leases;
mod removed_replicas;
mod membership;
mod proposals;
mod reads;
mod quiesce;
mod harness;
mod scan;
mod snapshots;
mod helpers;
mod snapshot_streams;
mod election;
