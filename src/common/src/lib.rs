//! The types and services that the server's crates share: errors, configuration, namespaces and
//! observability.
//!
//! | Module | Provides |
//! |---|---|
//! | [`error`] | [`error::Error`], which every failed request returns, with its kind and outcome |
//! | [`config`] | [`config::Config`], and its loading from flags, environment and file |
//! | [`namespace`] | Namespace settings |
//! | [`api_types`] | The JSON types of the admin API |
//! | [`health`] | The health of a group and of the cluster |
//! | [`idempotency`] | The conversion of a write to an idempotent one |
//! | [`metrics`], [`per_thread`] | Metrics in the Prometheus text format, and per-thread counters |
//! | [`trace`] | Request tracing, the slow log and the log filter |
//! | [`client_memory`], [`rate_limit`] | Limits on the memory and the request rate of clients |
//! | [`batching`] | Batches, in which concurrent requests share one execution |
//! | [`task_supervision`] | Supervision of long-lived tasks, and cooperative yielding |
//!
//! Create an error with [`error::Error::not_applied`] only if the request certainly had no effect, because
//! clients then retry it. Otherwise use [`error::Error::unknown`]. To add a setting, add a field to
//! [`config::Config`] and a row to [`config::settings::SETTINGS`], which defines its flag, its environment
//! variable and its key in the file.
//!
//! This crate knows nothing of Raft, the network or the client protocols.

#![forbid(unsafe_code)]

pub mod api_types;
pub mod batching;
pub mod client_memory;
pub mod config;
pub mod error;
pub mod functions;
pub mod health;
pub mod idempotency;
pub mod limits;
pub mod metrics;
pub mod namespace;
pub mod per_thread;
pub mod rate_limit;
pub mod task_supervision;
pub mod trace;

/// A list that stores a single item without allocating.
pub type Few<T> = smallvec::SmallVec<[T; 1]>;
