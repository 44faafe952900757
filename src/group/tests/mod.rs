//! Whole groups: three replicas in one process, with partitions, restarts and leaders that move.
//!
//! What a test waits for is a condition with a deadline. Time itself is waited for only where it is what is
//! tested: leases, embargoes, deadlines of keys.

mod batching;
mod election;
mod expiry;
mod fault_injection;
mod harness;
mod helpers;
mod late_responses;
mod leases;
mod membership;
mod proposals;
mod quiesce;
mod reads;
mod removed_replicas;
mod scan;
mod snapshot_streams;
mod snapshots;
mod vote_hold_off;
