//! What operators can see of a node's work, besides metrics: the filter of its log, the path of single
//! requests through the cluster, and slow operations.
//!
//! The command line, the protocol adapters, the node and its groups use this module. It depends on none of
//! them. While no tracing is enabled, it costs a request no allocation: its times are noted in place, and no
//! spans are made.

pub mod log_filter;
mod request_stats;
#[cfg(feature = "otlp")]
mod otlp;
mod slow_log;
mod span;

pub use request_stats::{Kind, Noted, NotedRequest, Protocol, Times, carry_out, note, note_key, noting, protocol};
pub use slow_log::{Slow, SlowLog};
pub use span::{TARGET, Traced, enabled, is_sane_id, traced};
