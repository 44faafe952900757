//! The parsed settings of the node and of its process.

use super::Setting;
use super::parsers::{assign, drain_timeout, filter, http_url, log_format, threads, yes_no};
use crate::Config;
use crate::units::duration_ms;

/// All settings of `serve`: the node's configuration and that of its process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The node's configuration.
    pub node: Config,
    /// The log filter, in the syntax of `tracing_subscriber`'s `Targets`.
    pub log: String,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// The number of threads that serve clients and peers. 0: derived from the number of CPUs.
    pub threads: usize,
    /// How long a stopping node keeps serving after it has begun to fail `/readyz`, in ms.
    pub shutdown_delay: u64,
    /// The timeout for a graceful shutdown, in ms.
    pub drain_timeout: u64,
    /// The OTLP collector to which request spans are exported, if any. Requires the `otlp` feature.
    pub otlp_endpoint: Option<String>,
}

/// The default log filter. It hides most of openraft's messages: at `info` openraft logs every vote and every
/// tick, and at `warn` every failed request to a node that is down, for each group. That is a hundred lines
/// per second or more, which would drown out everything else.
const LOG_DEFAULT: &str = "info,openraft=error";

impl Default for Settings {
    fn default() -> Self {
        let log = LOG_DEFAULT.into();
        let log_format = LogFormat::Human;
        let node = Config::default();
        Self {
            node,
            log,
            log_format,
            threads: 0,
            shutdown_delay: 3_000,
            drain_timeout: 10_000,
            otlp_endpoint: None,
        }
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Human,
    /// One JSON object per line.
    Json,
}

pub(super) const LOG: Setting = Setting {
    name: "log",
    value: "FILTER",
    default: Some(LOG_DEFAULT),
    help: "What to log on stderr: error, warn, info, debug, trace, or a filter such as info,quorate_node=debug",
    apply: |s, t| assign(&mut s.log, filter(t)),
};
pub(super) const LOG_FORMAT: Setting = Setting {
    name: "log-format",
    value: "human|json",
    default: Some("human"),
    help: "Format of log lines",
    apply: |s, t| assign(&mut s.log_format, log_format(t)),
};
pub(super) const SLOW_LOG: Setting = Setting {
    name: "slow-log",
    value: "TIME",
    default: Some("100ms"),
    help: "Slow log threshold; 0: disabled",
    apply: |s, t| assign(&mut s.node.slow_log, duration_ms(t)),
};
pub(super) const LOG_KEYS: Setting = Setting {
    name: "log-keys",
    value: "yes|no",
    default: Some("no"),
    help: "Write the keys of slow operations to the log; values are never logged",
    apply: |s, t| assign(&mut s.node.log_keys, yes_no(t)),
};
pub(super) const THREADS: Setting = Setting {
    name: "threads",
    value: "N",
    default: Some("0"),
    help: "Number of threads that serve clients and peers, excluding log I/O threads; 0: half the number of \
         cores, or of the container's CPU limit",
    apply: |s, t| assign(&mut s.threads, threads(t)),
};
pub(super) const SHUTDOWN_DELAY: Setting = Setting {
    name: "shutdown-delay",
    value: "TIME",
    default: Some("3s"),
    help: "How long a stopping node keeps serving while /readyz fails, so that load balancers notice; \
         skipped if no other node is up",
    apply: |s, t| assign(&mut s.shutdown_delay, duration_ms(t)),
};
pub(super) const DRAIN_TIMEOUT: Setting = Setting {
    name: "drain-timeout",
    value: "TIME",
    default: Some("10s"),
    help: "Timeout for a graceful shutdown after --shutdown-delay: finishing in-flight requests, stopping \
         the groups, closing the log",
    apply: |s, t| assign(&mut s.drain_timeout, drain_timeout(t)),
};
pub(super) const OTLP_ENDPOINT: Setting = Setting {
    name: "otlp-endpoint",
    value: "URL",
    default: None,
    help: "Collector to which request spans are exported (OTLP over HTTP), such as http://127.0.0.1:4318",
    apply: |s, t| assign(&mut s.otlp_endpoint, http_url(t).map(Some)),
};
