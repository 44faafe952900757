//! Observability other than metrics: request tracing across the cluster, and the slow log.
//!
//! The CLI, the protocol adapters, the node and its groups use this module. It depends on none of them. While
//! tracing is disabled, a RESP request causes no allocation here: its timings are recorded in place, and no
//! spans are created.

#[cfg(feature = "otlp")]
mod otlp;
mod request_stats;
mod slow_log;
mod span;

pub use request_stats::{
    AccessKind, Protocol, RequestStats, RequestTimings, TraceContext, client, current_trace, end_request,
    protocol, record, record_access, scope, set_trace, with_context,
};
pub use slow_log::{LoggedKey, SlowLog, SlowLogEntry, SlowRequest};
pub use span::{RequestTrace, TARGET, enabled, is_valid_request_id};
