//! The client's side of a *fill lease*: the exclusive right to load one missing key from the origin, which
//! is the application's own data source. A *fill token* identifies the lease.
//!
//! A read that misses acquires the lease (`look_up`). A background task renews it during the load. It ends
//! when the loaded value is stored (a *fill*), or when it is released. The other callers in this process
//! wait for the load through the key's *flight* (see `flights`), to which the lease reports the result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde_json::json;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use super::flights::{Flight, FlightResult, Flights};
use crate::call::{Backoff, Expect};
use crate::entry::ReceivedEntry;
use crate::request::Delivery;
use crate::{
    ApiRequest, Client, ClientError, EntryValue, FetchedEntry, Put, RENEWALS_PER_TTL, after, headers, millis,
};

/// How long the node may take to respond to a request for the lease, in addition to the wait that the
/// request allows. After that, the lookup starts again.
const FILL_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The result of a read that requests the fill lease.
pub(super) enum Lookup {
    /// The cached value, or `None` if the key is known to be absent at the origin.
    Found(Option<EntryValue>),
    /// The caller must load the key. There is a cached value if this is a refresh, that is, a load shortly
    /// before the value expires.
    Granted(FillLease, Option<EntryValue>),
    /// The key is missing, and another caller is loading it.
    Busy,
    /// The caller must load the key without the cache, because the cache is full or the circuit breaker is
    /// open.
    Bypassed,
}

/// The timing of a lookup.
#[derive(Clone, Copy)]
pub(super) struct Times {
    /// The TTL of the lease.
    pub(super) lease: Duration,
    /// For how long the lease is renewed at most.
    pub(super) load_max: Duration,
    /// A value whose remaining TTL is at most this is due for a refresh. Zero disables refreshes.
    pub(super) refresh: Duration,
    /// How long the server waits for another caller's load.
    pub(super) wait: Duration,
}

/// Reads a key, and requests its fill lease if it is missing or due for a refresh.
///
/// A request for the lease cannot be hedged (also sent to a second node if the first is slow), because the
/// copy whose response is discarded could get the lease and keep it. An ordinary hedged read therefore
/// comes first. It also finds a node that responds, and the request for the lease goes only to that node.
pub(super) async fn look_up(
    client: &Client,
    flights: &Arc<Flights>,
    key: &str,
    times: Times,
) -> Result<Lookup, ClientError> {
    let deadline = after(client.timeout);
    let time_left = || deadline.saturating_duration_since(Instant::now());
    let mut backoff = Backoff::new();
    loop {
        let read = client.request(Method::GET, key.as_bytes()).timeout(time_left());
        let mut call = client.begin(&read, Expect::Body).await?;
        match call.next_json::<ReceivedEntry>().await {
            Ok((received, _)) => {
                let entry = received.entry()?;
                if is_fresh(&entry, times.refresh) {
                    return Ok(Lookup::Found(Some(entry.value)));
                }
            }
            Err(ClientError::Rejected(problem)) if problem.kind() == "miss" => {}
            Err(error) => return Err(error),
        }
        let endpoint = call.responder();
        drop(call);

        let query = format!("?fill={}ms&refresh={}ms", millis(times.lease), millis(times.refresh));
        let request = ApiRequest::for_key(Method::GET, &client.namespace, key.as_bytes(), &query);
        let mut request = request.waiting(times.wait).timeout(time_left());

        // A single attempt, at that node. Half of the timeout leaves time to start again at another node.
        request.delivery = Delivery::Pinned {
            endpoint,
            node_timeout: client.timeout / 2,
            response_timeout: times.wait + FILL_SILENCE_MAX,
        };
        let error = match request_lease(client, flights, key, times, &request).await {
            Err(error) if error.is_temporary() => error,
            result => return result,
        };

        let retry_at = after(backoff.pause().max(error.delay_for_all_endpoints()));
        if retry_at >= deadline {
            return Err(error);
        }
        backoff.double();
        sleep_until(retry_at).await;
    }
}

/// Returns whether an entry is not yet due for a refresh. See [`Times::refresh`].
pub(super) fn is_fresh(entry: &FetchedEntry, refresh: Duration) -> bool {
    refresh.is_zero() || entry.expires_in.is_none_or(|ttl| ttl > refresh)
}

async fn request_lease(
    client: &Client,
    flights: &Arc<Flights>,
    key: &str,
    times: Times,
    request: &ApiRequest,
) -> Result<Lookup, ClientError> {
    let (cached, token) = match client.call(request).await {
        Ok(response) => {
            let cached = FetchedEntry::parse(&response.body)?.value;
            (Some(cached), headers::parse(&response.headers, &headers::FILL))
        }
        Err(ClientError::Rejected(problem)) if problem.kind() == "miss" => {
            if problem.fill.is_none() && !problem.is_known_absent {
                return Ok(Lookup::Busy);
            }
            (None, problem.fill)
        }
        Err(error) if error.is_full() => return Ok(Lookup::Bypassed),
        Err(error) => return Err(error),
    };
    let Some(token) = token else { return Ok(Lookup::Found(cached)) };

    flights.begin_load(key, token);
    let grant =
        Arc::new(Grant { client: client.clone(), flights: flights.clone(), key: key.to_owned(), token });
    // A task of its own renews the lease, so that a loader which blocks its task does not lose it.
    let renewal = tokio::spawn(grant.clone().keep(times)).abort_handle();
    Ok(Lookup::Granted(FillLease { grant, renewal, has_ended: false }, cached))
}

/// A fill lease that is being renewed. Dropping it releases it, so a cancelled caller does not delay the
/// others.
pub(super) struct FillLease {
    grant: Arc<Grant>,
    renewal: AbortHandle,
    /// Whether the lease needs no release when it is dropped.
    has_ended: bool,
}

/// What a `FillLease` shares with its background tasks.
struct Grant {
    client: Client,
    flights: Arc<Flights>,
    key: String,
    token: u64,
}

impl FillLease {
    /// Stores a loaded value. If the lease was revoked or the cache is full or unavailable, the value may
    /// not be stored, but that is not an error.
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

        // A version mismatch means that the lease is gone, for example because the key was invalidated, or
        // because another attempt of this request has stored the value.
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

        // Dropping the flight without a result makes the waiting callers read the key again.
        self.grant.take_flight();
        if !self.has_ended {
            let grant = self.grant.clone();
            self.grant.client.shared.releases.spawn(async move { grant.release().await });
        }
    }
}

impl Grant {
    /// Renews the lease until it is revoked or the load has taken too long. The waiting callers then read
    /// again.
    async fn keep(self: Arc<Self>, times: Times) {
        let renewal = self
            .request(Method::PATCH)
            .unqueued()
            .json(&json!({ "op": "touch", "ttl_ms": millis(times.lease) }));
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
        let _ = self.client.call(&self.request(Method::DELETE).unqueued()).await;
    }

    fn take_flight(&self) -> Option<Flight> {
        self.flights.take(&self.key, self.token)
    }

    /// Returns a request with the fill token. The cluster rejects such a request once the lease has ended,
    /// so it may be sent to several nodes without an idempotency key.
    fn request(&self, method: Method) -> ApiRequest {
        let request = ApiRequest::for_key(method, &self.client.namespace, self.key.as_bytes(), "");
        request.header(headers::FILL, self.token.to_string()).hedged()
    }
}
