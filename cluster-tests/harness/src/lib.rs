//! The test harness: Jepsen-style tests that run real Quorate nodes, inject faults, record what clients
//! observe, and check it.
//!
//! A test starts a [`cluster`], runs a [`workload`] while it injects faults, and passes the recorded
//! history of client operations to `quorate-checker`.
//!
//! - [`disk`]: disk fault injection for real processes (lost and torn writes, I/O errors, disk full);
//! - [`cluster`]: local `quorate` processes and the faults injected into them;
//! - [`netns`]: a network namespace per node, for network fault injection;
//! - [`memory`]: checks that nodes stay within their memory limits;
//! - [`repair`]: replaces a node of a full cache under load;
//! - [`nemesis`]: combines all these faults at random, from a seed;
//! - [`failover`]: checks that clients do not notice the failure of a leader;
//! - [`http`], [`client`]: an HTTP client that classifies every response as `ok`, `fail` or `unknown`;
//! - [`admin`]: cluster status queries and membership changes;
//! - [`workload`]: concurrent clients that record a history until stopped; [`fault_free_run`] runs them
//!   without faults;
//! - [`report`]: human-readable fault timelines and test summaries.
//!
//! The nodes are separate processes, which the harness observes from outside, as clients and operators do.

pub mod admin;
pub mod binary;
pub mod client;
pub mod cluster;
pub mod crash;
pub mod disk;
pub mod failover;
pub mod fault_free_run;
pub mod http;
pub mod list_txn_workload;
pub mod memory;
pub mod nemesis;
pub mod netns;
pub mod ports;
pub mod process;
pub mod queue_workload;
pub mod repair;
pub mod report;
pub mod scenario;
pub mod seed;
pub mod wait;
pub mod workload;

/// Returns `full` if the environment variable `FULL_TESTS` is set, as in weekly suites, and otherwise
/// `short`.
pub fn short_or_full<T>(short: T, full: T) -> T {
    if std::env::var_os("FULL_TESTS").is_some() { full } else { short }
}
