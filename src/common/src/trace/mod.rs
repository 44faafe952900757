//! Observability other than metrics: the log filter, request tracing across the cluster, and the slow log.
//!
//! The CLI, the protocol adapters, the node and its groups use this module. It depends on none of them. While
//! tracing is disabled, a request causes no allocation here: its timings are recorded in place, and no spans
//! are created.

pub mod log_filter;
mod request_stats;
#[cfg(feature = "otlp")]
mod otlp;
mod slow_log;
mod span;

pub use request_stats::{AccessKind, RequestStats, RequestContext, Protocol, RequestTimings, with_context, record, record_key, is_recording, protocol};
pub use slow_log::{SlowLogEntry, SlowLog};
pub use span::{TARGET, RequestTrace, enabled, is_valid_request_id, current_trace};
