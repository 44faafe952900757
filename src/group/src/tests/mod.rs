//! Integration tests of a group: three replicas in one process, with partitions, restarts and leader changes.
//!
//! Tests wait for conditions with a deadline. They sleep where time itself is under test (leases, the
//! periods in which a replica refuses to vote, and key expiry), to pace a load, or to show that nothing
//! happens.

mod backlog;
mod batching;
mod election;
mod expiry;
mod fault_injection;
mod follower_reads;
mod harness;
mod health;
mod helpers;
mod late_responses;
mod leases;
mod locks;
mod membership;
mod proposals;
mod reads;
mod removed_replicas;
mod scan;
mod snapshot_streams;
mod snapshots;
mod stuck_leader;
mod vote_hold_off;
mod waiters;
