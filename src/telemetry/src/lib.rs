//! Metrics, request tracing and the slow log.
//!
//! - [`metrics`] writes the Prometheus text format, and [`per_thread`] has counters that threads do not
//!   share.
//! - [`trace`] follows a request across the cluster, and keeps the slow ones.
//!
//! Each component owns its counters, so this crate defines no metric itself.

#![forbid(unsafe_code)]

pub mod limits;
pub mod metrics;
pub mod per_thread;
pub mod trace;
