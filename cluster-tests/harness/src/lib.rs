//! Jepsen-style tests for Quorate: run real nodes, inject faults, record what clients observe, and check it.
//!
//! - [`history`]: client operations and their results, as JSON lines;
//! - [`edn`]: histories in the EDN format of Jepsen and Knossos;
//! - [`checker`]: pure functions from a history to a [`checker::Verdict`];
//! - [`timeline`]: an HTML visualisation of a failing history;
//! - [`disk`]: disk fault injection for real processes (lost and torn writes, I/O errors, disk full);
//! - [`cluster`]: local `quorate` processes and the faults injected into them;
//! - [`netns`]: a network namespace per node, for network fault injection;
//! - [`memory`]: checks that nodes stay within their memory limits;
//! - [`nemesis`]: seeded rounds that combine all these faults;
//! - [`http`], [`client`]: an HTTP client that classifies every response as `ok`, `fail` or `unknown`;
//! - [`admin`]: cluster status queries and membership changes;
//! - [`workload`]: concurrent clients that record a history until stopped; [`drive`] runs them without
//!   faults;
//! - [`report`]: human-readable fault timelines and run summaries.
//!
//! The checker does not depend on the harness, so the simulator can use it too.

pub mod admin;
pub mod binary;
pub mod client;
pub mod cluster;
pub mod crash;
pub mod disk;
pub mod drive;
pub mod http;
pub mod lists;
pub mod memory;
pub mod nemesis;
pub mod netns;
pub mod ports;
pub mod process;
pub mod queues;
pub mod report;
pub mod scenario;
pub mod seed;
pub mod wait;
pub mod workload;
