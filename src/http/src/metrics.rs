//! The metrics of the HTTP layer.
//!
//! Counting needs no lock: each thread has one row of atomics for each operation.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::{Method, StatusCode};
use quorate_telemetry::metrics::{RequestHistogram, Scrape};
use quorate_telemetry::per_thread::PerThread;

/// The values of the label `operation`. The last one is the fallback.
const OPERATIONS: [&str; 8] = ["read", "write", "delete", "batch", "cluster", "health", "metrics", "other"];

/// The number of status classes, 1xx to 5xx.
const CLASSES: usize = 5;

/// The kind of a request, as an index into the table of counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MeasuredOperation(usize);

impl MeasuredOperation {
    pub(crate) fn classify(method: &Method, path: &str) -> Self {
        let data = path.starts_with("/v1/kv/") || path.starts_with("/v1/raw/");
        let name = match path {
            _ if data && matches!(*method, Method::GET | Method::HEAD) => "read",
            _ if data && *method == Method::DELETE => "delete",
            _ if data => "write",
            "/v1/batch" | "/v1/fills" => "batch",
            "/livez" | "/readyz" => "health",
            "/metrics" => "metrics",
            path if path.starts_with("/v1/cluster") || path.starts_with("/v1/operations") => "cluster",
            _ => "other",
        };
        Self(OPERATIONS.iter().position(|known| *known == name).unwrap_or(OPERATIONS.len() - 1))
    }

    pub(crate) fn name(self) -> &'static str {
        OPERATIONS[self.0]
    }
}

/// The metrics of the HTTP layer, indexed like [`OPERATIONS`].
#[derive(Debug, Default)]
pub(crate) struct HttpMetrics {
    requests: PerThread<[[AtomicU64; CLASSES]; OPERATIONS.len()]>,
    latency: [RequestHistogram; OPERATIONS.len()],
}

impl HttpMetrics {
    pub(crate) fn record(&self, operation: MeasuredOperation, status: StatusCode, took: Duration) {
        let class = usize::from(status.as_u16() / 100).clamp(1, CLASSES) - 1;
        self.requests.local()[operation.0][class].fetch_add(1, Relaxed);
        self.latency[operation.0].observe(1, took);
    }

    pub(crate) fn text(&self) -> String {
        let mut scrape = Scrape::default();
        let help = "HTTP requests, by operation and status class.";
        let mut requests = scrape.counter("quorate_http_requests_total", help);
        for (row, operation) in OPERATIONS.iter().enumerate() {
            for class in 0..CLASSES {
                let count = self.requests.sum(|rows| &rows[row][class]);
                let class = format!("{}xx", class + 1);
                requests.sample(&[("operation", operation), ("class", &class)], count);
            }
        }
        let latency = OPERATIONS.iter().zip(&self.latency);
        scrape.histogram("quorate_http_request_seconds", "HTTP request latency.").by("operation", latency);
        scrape.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_classified_by_method_and_path() {
        let cases = [
            (Method::GET, "/v1/kv/default/a", "read"),
            (Method::HEAD, "/v1/raw/default/a", "read"),
            (Method::PATCH, "/v1/kv/default/a", "write"),
            (Method::DELETE, "/v1/raw/default/a", "delete"),
            (Method::POST, "/v1/cluster/groups/1/voters", "cluster"),
            (Method::GET, "/", "other"),
        ];
        for (method, path, name) in cases {
            assert_eq!(OPERATIONS[MeasuredOperation::classify(&method, path).0], name, "{method} {path}");
        }
    }

    #[test]
    fn requests_are_counted_by_class_and_bucket() {
        let metrics = HttpMetrics::default();
        let read = MeasuredOperation::classify(&Method::GET, "/v1/kv/default/a");
        metrics.record(read, StatusCode::OK, Duration::from_micros(250));
        metrics.record(read, StatusCode::NOT_FOUND, Duration::from_secs(60));
        let text = metrics.text();
        for expected in [
            "quorate_http_requests_total{operation=\"read\",class=\"2xx\"} 1\n",
            "quorate_http_requests_total{operation=\"read\",class=\"4xx\"} 1\n",
            "quorate_http_request_seconds_bucket{operation=\"read\",le=\"0.00025\"} 1\n",
            "quorate_http_request_seconds_bucket{operation=\"read\",le=\"5\"} 1\n",
            "quorate_http_request_seconds_bucket{operation=\"read\",le=\"+Inf\"} 2\n",
            "quorate_http_request_seconds_count{operation=\"read\"} 2\n",
        ] {
            assert!(text.contains(expected), "{expected} is not in\n{text}");
        }
    }
}
