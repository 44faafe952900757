//! Whole groups: three replicas in one process, with partitions, restarts and leaders that move.
//!
//! What a test waits for is a condition with a deadline. Time itself is waited for only where it is what is
//! tested: leases, embargoes, deadlines of keys.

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
