//! A circuit breaker (Nygard, "Release It!") for a `Cache` that *fails open*, which means that it loads
//! from the origin (the application's own data source) if the cluster is unavailable. While the breaker is
//! open, calls do so at once instead of waiting for their requests to fail.

use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{ApiRequest, Client, ClientError};

/// The breaker opens after this many failures in a row.
const FAILURES_MAX: u32 = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct CircuitBreaker {
    failures: Mutex<u32>,
    /// Locked during a probe and the pause after it.
    probing: Arc<tokio::sync::Mutex<()>>,
}

impl CircuitBreaker {
    /// Counts a result. Only unavailability is a failure: any other error shows that the cluster responds.
    pub(super) fn record<T>(&self, result: &Result<T, ClientError>) {
        let mut failures = self.failures.lock();
        *failures = if result.as_ref().is_err_and(ClientError::is_unavailable) {
            failures.saturating_add(1)
        } else {
            0
        };
    }

    /// Returns whether the breaker is open, because the latest requests have failed. If so, this also
    /// probes the cluster in the background, and a successful probe closes the breaker.
    pub(super) fn is_open(self: &Arc<Self>, client: &Client) -> bool {
        if *self.failures.lock() < FAILURES_MAX {
            return false;
        }
        if let Ok(probing) = self.probing.clone().try_lock_owned() {
            let breaker = self.clone();
            let client = client.for_background();
            tokio::spawn(async move {
                breaker.record(&client.call(&ApiRequest::new(Method::GET, "/readyz").unqueued()).await);
                sleep(PROBE_INTERVAL).await;
                drop(probing);
            });
        }
        true
    }
}
