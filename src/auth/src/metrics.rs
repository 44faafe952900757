//! Authentication metrics: allowed and denied requests, by protocol and reason.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use quorate_telemetry::metrics::Scrape;
use quorate_telemetry::per_thread::PerThread;

use crate::caller::Denied;

/// The protocol of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardedProtocol {
    /// The HTTP API.
    Http,
    /// The Redis protocol.
    Resp,
}

/// The labels of the protocols, in the order of the enum.
const PROTOCOLS: [&str; 2] = ["http", "resp"];
/// The labels of the results. `AuthMetrics::count` maps each decision to its index here.
const RESULTS: [&str; 8] =
    ["allowed", "missing", "invalid", "expired", "limited", "unconfirmed", "forbidden", "throttled"];

/// The counters by protocol and result. All of them exist from the start.
#[derive(Debug, Default)]
pub(super) struct AuthMetrics(PerThread<[[AtomicU64; RESULTS.len()]; PROTOCOLS.len()]>);

impl AuthMetrics {
    pub(super) fn count(&self, protocol: GuardedProtocol, denied: Option<&Denied>) {
        let result = match denied {
            None => 0,
            Some(Denied::Missing) => 1,
            Some(Denied::Invalid) => 2,
            Some(Denied::Expired) => 3,
            Some(Denied::Limited { .. }) => 4,
            Some(Denied::Unconfirmed) => 5,
            Some(Denied::Forbidden(_)) => 6,
            Some(Denied::Throttled { .. }) => 7,
        };
        self.0.local()[protocol as usize][result].fetch_add(1, Relaxed);
    }

    pub(super) fn text(&self) -> String {
        let mut scrape = Scrape::default();
        let help = "Authentication and authorization decisions, by protocol and result.";
        let mut decisions = scrape.counter("quorate_auth_decisions_total", help);
        for (row, protocol) in PROTOCOLS.iter().enumerate() {
            for (column, result) in RESULTS.iter().enumerate() {
                let count = self.0.sum(|rows| &rows[row][column]);
                decisions.sample(&[("protocol", protocol), ("result", result)], count);
            }
        }
        scrape.encode()
    }
}
