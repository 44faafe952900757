//! The client's side of a *fill lease*: the exclusive right to load one missing key from the origin, which
//! is the application's own data source. A *fill token* identifies the lease.
//!
//! A read that misses acquires the lease (`look_up`), or a batch acquires several (`acquire_many`). A
//! background task renews them during the load. A lease ends when the loaded value is stored (a *fill*), or
//! when it is released. The other callers in this process wait for the load through the key's *flight* (see
//! `flights`), to which the lease reports the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use super::fill_requests::{self, FillAction, FillOperation};
use super::flights::{Flight, FlightResult, Flights};
use crate::call::{Backoff, Served};
use crate::routing::Endpoint;
use crate::{
    ApiRequest, Client, ClientError, Consistency, EntryValue, FetchedEntry, RENEWALS_PER_TTL, after, headers,
    millis,
};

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
        let Served { entry, responder } =
            client.read(key.as_bytes(), Consistency::Linearizable, time_left()).await?;
        if let Some(entry) = entry.filter(|entry| is_fresh(entry, times.refresh)) {
            return Ok(Lookup::Found(Some(entry.value)));
        }

        let query = format!("?fill={}ms&refresh={}ms", millis(times.lease), millis(times.refresh));
        let request = ApiRequest::for_key(Method::GET, &client.namespace, key.as_bytes(), &query);
        let mut request = request.waiting(times.wait).timeout(time_left());
        request.delivery = fill_requests::pinned(client, responder, times.wait);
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

    let set = LeaseSet::begin(client, flights, BTreeMap::from([(key.to_owned(), token)]), times);
    Ok(Lookup::Granted(FillLease { set, key: key.to_owned(), token }, cached))
}

/// Requests the leases of several keys, at a node that has just responded. Each key comes with the value that
/// its load would refresh. Returns the keys whose lease was granted or whose absence is cached, and
/// separately the others, which need [`look_up`].
pub(super) async fn acquire_many(
    client: &Client,
    flights: &Arc<Flights>,
    endpoint: Arc<Endpoint>,
    wanted: Vec<(String, Option<EntryValue>)>,
    times: Times,
) -> (Vec<(String, Lookup)>, Vec<String>) {
    let (keys, cached): (Vec<_>, Vec<_>) = wanted.into_iter().unzip();
    let results = fill_requests::acquire(client, endpoint, &keys, times.lease, times.refresh).await;

    let tokens = keys.iter().zip(&results).filter_map(|(key, result)| Some((key.clone(), result.fill?)));
    let set = LeaseSet::begin(client, flights, tokens.collect(), times);

    let (mut lookups, mut others) = (Vec::new(), Vec::new());
    for ((key, cached), result) in keys.into_iter().zip(cached).zip(results) {
        match result.fill {
            Some(token) => {
                let lease = FillLease { set: set.clone(), key: key.clone(), token };
                lookups.push((key, Lookup::Granted(lease, cached)));
            }
            None if result.lease == "absent" => lookups.push((key, Lookup::Found(None))),
            None => others.push(key),
        }
    }
    (lookups, others)
}

/// A fill lease that is being renewed.
pub(super) struct FillLease {
    set: Arc<LeaseSet>,
    key: String,
    token: u64,
}

/// The leases that one request has acquired. Dropping the last of them releases those that have not ended, so
/// a cancelled caller does not delay the others.
struct LeaseSet {
    grants: Arc<Grants>,
    renewal: AbortHandle,
}

/// What a `LeaseSet` shares with its background task.
struct Grants {
    client: Client,
    flights: Arc<Flights>,
    /// The fill tokens of the leases that have not ended, by key.
    open: Mutex<BTreeMap<String, u64>>,
}

/// The end of a lease whose load has succeeded.
pub(super) struct Fill {
    pub(super) lease: FillLease,
    /// A `Release` stores nothing.
    pub(super) action: FillAction,
    /// What the waiting callers get if the cluster accepts the fill.
    pub(super) value: Option<Bytes>,
}

/// Stores loaded values and absences. If a lease was revoked or the cache is full or unavailable, its value
/// may not be stored, but that is not an error.
pub(super) async fn fill_all(client: &Client, fills: Vec<Fill>) -> Result<(), ClientError> {
    let (mut operations, mut pending, mut unfilled) = (Vec::new(), Vec::new(), Vec::new());
    for Fill { lease, action, value } in fills {
        if matches!(action, FillAction::Release) {
            unfilled.push(lease);
        } else {
            operations.push(lease.operation(action));
            pending.push((lease.take_flight(), lease, value));
        }
    }

    let mut failure = None;
    for ((flight, lease, value), stored) in
        pending.into_iter().zip(fill_requests::send(client, &operations).await)
    {
        match stored {
            Ok(()) => {
                lease.mark_ended();
                if let Some(flight) = flight {
                    flight.end(FlightResult::Filled(value));
                }
            }
            // The lease is gone, for example because the key was invalidated, or because another attempt of
            // this request has stored the value.
            Err(error) if error.is_version_mismatch() => lease.mark_ended(),
            Err(error) if error.is_unavailable() => {}
            Err(error) => {
                failure.get_or_insert(error);
                unfilled.push(lease);
            }
        }
    }

    release_all(client, unfilled).await;
    failure.map_or(Ok(()), Err)
}

/// Reports a failed load to the callers that wait for it, and releases its leases.
pub(super) async fn fail_all(client: &Client, leases: Vec<FillLease>, message: &str) {
    for flight in leases.iter().filter_map(FillLease::take_flight) {
        flight.end(FlightResult::Failed(message.to_owned()));
    }
    release_all(client, leases).await;
}

async fn release_all(client: &Client, leases: Vec<FillLease>) {
    let releases: Vec<_> = leases.iter().map(|lease| lease.operation(FillAction::Release)).collect();

    // If a release fails, the other callers wait until its lease expires.
    fill_requests::send(client, &releases).await;
    for lease in leases {
        lease.take_flight();
        lease.mark_ended();
    }
}

impl FillLease {
    fn operation(&self, action: FillAction) -> FillOperation {
        FillOperation { key: self.key.clone(), token: self.token, action }
    }

    fn take_flight(&self) -> Option<Flight> {
        self.set.grants.flights.take(&self.key, self.token)
    }

    fn mark_ended(&self) {
        self.set.grants.open.lock().remove(&self.key);
    }
}

impl LeaseSet {
    fn begin(
        client: &Client,
        flights: &Arc<Flights>,
        tokens: BTreeMap<String, u64>,
        times: Times,
    ) -> Arc<Self> {
        for (key, token) in &tokens {
            flights.begin_load(key, *token);
        }
        let grants =
            Arc::new(Grants { client: client.clone(), flights: flights.clone(), open: tokens.into() });

        // A task of its own renews the leases, so that a loader which blocks its task does not lose them.
        let renewal = tokio::spawn(grants.clone().keep(times)).abort_handle();
        Arc::new(Self { grants, renewal })
    }
}

impl Drop for LeaseSet {
    fn drop(&mut self) {
        self.renewal.abort();

        let releases = self.grants.operations(|| FillAction::Release);
        if !releases.is_empty() {
            for release in &releases {
                self.grants.drop_flight(release);
            }
            let client = self.grants.client.clone();
            let release = async move { drop(fill_requests::send(&client, &releases).await) };
            self.grants.client.shared.releases.spawn(release);
        }
    }
}

impl Grants {
    /// Renews each lease until it is revoked or the load has taken too long. The waiting callers then read
    /// again.
    async fn keep(self: Arc<Self>, times: Times) {
        let mut renewals = self.operations(|| FillAction::Renew(times.lease));
        let until = after(times.load_max);
        let mut sent = Instant::now();
        while !renewals.is_empty() {
            sleep_until(sent + times.lease / RENEWALS_PER_TTL).await;
            sent = Instant::now();
            if sent >= until {
                break;
            }

            let results = fill_requests::send(&self.client, &renewals).await;
            for (renewal, result) in std::mem::take(&mut renewals).into_iter().zip(results) {
                match result {
                    Err(error) if !error.is_unavailable() => self.drop_flight(&renewal),
                    _ => renewals.push(renewal),
                }
            }
        }
        for renewal in &renewals {
            self.drop_flight(renewal);
        }
    }

    /// Returns an operation for each lease that has not ended.
    fn operations(&self, action: impl Fn() -> FillAction) -> Vec<FillOperation> {
        let open = self.open.lock();
        open.iter().map(|(key, &token)| FillOperation { key: key.clone(), token, action: action() }).collect()
    }

    /// Ends a flight without a result, which makes the waiting callers read the key again.
    fn drop_flight(&self, of: &FillOperation) {
        self.flights.take(&of.key, of.token);
    }
}
