//! Integration tests with real processes: faults, membership, expiry and the CLI.
//!
//! At most two clusters run at a time. `cluster-tests/README.md` explains how to run one and interpret a
//! failure.

mod addresses;
mod basic;
mod blocked_output;
mod cli;
mod commit_costs;
mod crash;
mod demo;
mod divergence;
mod expired_tokens;
mod expiry;
mod failover;
mod lost_groups;
mod manual_placement;
mod membership;
mod narrow_links;
mod nemesis;
mod outage_expiry;
mod partial_failures;
mod placement;
mod queues;
mod quorum;
mod reads;
mod repair;
mod resp;
mod snapshots;
mod support;
mod tls;
mod verify;
mod workloads;
