//! The right to load a key: acquired by a read that misses, renewed during the load, and ended by a fill or a
//! release.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use super::flights::{Flight, FlightResult, Flights};
use crate::error::fill_token;
use crate::{ApiRequest, Client, ClientError, FILL, FetchedEntry, Put, RENEWALS_PER_TTL, after, millis};

/// The result of a read that requests the fill lease.
pub(super) enum Lookup {
    /// The cached value, or `None` if the key is known to be absent at the origin.
    Found(Option<Cached>),
    /// The caller must load the key. There is a cached value if this is a refresh.
    Granted(FillLease, Option<Bytes>),
    /// The key is missing, and another caller is loading it.
    Busy,
    /// The caller must load the key without the cache.
    Bypassed,
}

/// A value in the cache.
pub(super) struct Cached {
    pub(super) bytes: Bytes,
    /// `None` if the value is from another caller in this process.
    pub(super) version: Option<u64>,
}

/// The durations of the same names in [`super::Cache`], and how long the server waits for another caller's
/// load.
#[derive(Clone, Copy)]
pub(super) struct Times {
    pub(super) lease: Duration,
    pub(super) load_max: Duration,
    pub(super) refresh: Duration,
    pub(super) wait: Duration,
}

pub(super) async fn look_up(
    client: &Client,
    flights: &Arc<Flights>,
    key: &str,
    times: Times,
) -> Result<Lookup, ClientError> {
    let [fill, wait, refresh] = [times.lease, times.wait, times.refresh].map(millis);
    let wait = if wait == 0 { String::new() } else { format!("&wait={wait}ms") };
    let query = format!("?fill={fill}ms&refresh={refresh}ms{wait}");
    let (cached, token) = match client.call(&client.request_with(Method::GET, key.as_bytes(), &query)).await {
        Ok(response) => {
            let FetchedEntry { value, version, .. } = FetchedEntry::parse(&response.body)?;
            (
                Some(Cached { bytes: value.into_bytes(), version: Some(version) }),
                fill_token(&response.headers),
            )
        }
        Err(ClientError::Rejected(problem)) if problem.kind() == "miss" => {
            if problem.fill.is_none() && !problem.is_known_absent {
                return Ok(Lookup::Busy);
            }
            (None, problem.fill)
        }
        Err(error) => return Err(error),
    };
    let Some(token) = token else { return Ok(Lookup::Found(cached)) };
    flights.begin_load(key, token);
    let grant =
        Arc::new(Grant { client: client.clone(), flights: flights.clone(), key: key.to_owned(), token });
    // A task of its own renews the lease, so that a loader which blocks its task does not lose it.
    let renewal = tokio::spawn(grant.clone().keep(times)).abort_handle();
    Ok(Lookup::Granted(FillLease { grant, renewal, has_ended: false }, cached.map(|cached| cached.bytes)))
}

/// A fill lease that is being renewed. Dropping it releases it, so a cancelled caller does not delay the
/// others.
pub(super) struct FillLease {
    grant: Arc<Grant>,
    renewal: AbortHandle,
    has_ended: bool,
}

struct Grant {
    client: Client,
    flights: Arc<Flights>,
    key: String,
    token: u64,
}

impl FillLease {
    /// Stores a loaded value. That the lease was revoked or the cache is unavailable is not an error.
    pub(super) async fn fill(self, value: Bytes, put: &Put) -> Result<(), ClientError> {
        self.store(&put.body()?, Some(value)).await
    }

    /// Like [`Self::fill`], for a key that is absent at the origin. A TTL of zero only releases the lease.
    pub(super) async fn fill_absent(self, ttl: Duration, tags: &[String]) -> Result<(), ClientError> {
        if ttl.is_zero() {
            self.release().await;
            return Ok(());
        }
        self.store(&json!({ "absent": true, "ttl_ms": millis(ttl), "tags": tags }).to_string(), None).await
    }

    /// Reports a failed load to the callers that wait for it, and releases the lease.
    pub(super) async fn fail(self, message: String) {
        if let Some(flight) = self.grant.take_flight() {
            flight.end(FlightResult::Failed(message));
        }
        self.release().await;
    }

    async fn store(mut self, body: &str, value: Option<Bytes>) -> Result<(), ClientError> {
        let flight = self.grant.take_flight();
        let stored = self.grant.client.call(&self.grant.request(Method::PUT).json(&body)).await;
        self.has_ended = stored.as_ref().err().is_none_or(ClientError::is_version_mismatch);
        match (stored, flight) {
            (Ok(_), Some(flight)) => flight.end(FlightResult::Filled(value)),
            (Err(error), _) if !self.has_ended && !error.is_unavailable() => {
                self.release().await;
                return Err(error);
            }
            _ => {}
        }
        Ok(())
    }

    async fn release(mut self) {
        self.grant.release().await;
        self.has_ended = true;
    }
}

impl Drop for FillLease {
    fn drop(&mut self) {
        self.renewal.abort();
        self.grant.take_flight();
        if !self.has_ended
            && let Ok(runtime) = Handle::try_current()
        {
            let grant = self.grant.clone();
            runtime.spawn(async move { grant.release().await });
        }
    }
}

impl Grant {
    /// Renews the lease until it is revoked or the load has taken too long. The waiting callers then read
    /// again.
    async fn keep(self: Arc<Self>, times: Times) {
        let renewal =
            self.request(Method::PATCH).json(&json!({ "op": "touch", "ttl_ms": millis(times.lease) }));
        let until = after(times.load_max);
        let mut sent = Instant::now();
        loop {
            sleep_until(sent + times.lease / RENEWALS_PER_TTL).await;
            sent = Instant::now();
            if sent >= until || self.client.call(&renewal).await.is_err_and(|error| !error.is_unavailable()) {
                break;
            }
        }
        self.take_flight();
    }

    async fn release(&self) {
        // If this fails, the other callers wait until the lease expires.
        let _ = self.client.call(&self.request(Method::DELETE)).await;
    }

    fn take_flight(&self) -> Option<Flight> {
        self.flights.take(&self.key, self.token)
    }

    /// Returns a request with the fill token. It cannot take effect after the lease has ended, so it may be
    /// retried.
    fn request(&self, method: Method) -> ApiRequest {
        self.client.request(method, self.key.as_bytes()).header(FILL, self.token.to_string()).idempotent()
    }
}
