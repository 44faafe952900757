//! The loop of a call: it chooses endpoints, sends retries and hedges, and combines the outcomes of its
//! attempts.
//!
//! A *call* is one operation of the application, and an *attempt* is one HTTP request for it. A *retry*
//! follows a failed attempt. A *hedge* is sent while earlier attempts are still in flight, because they
//! have been silent for the hedge delay. The client's hedge budget limits how many are sent. An attempt
//! *settles* the call if its response is the final result: a success, a miss, or a *stored* result, which
//! the cluster has recorded under a write's idempotency key and returns to every attempt.
//!
//! The request's `Delivery` selects the behaviour: `Hedged` does all of this, `OnePass` tries each endpoint
//! at most once, and `Pinned` makes a single attempt at one endpoint.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::header::{self, HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate_runtime::random;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::attempt::{Expect, Received, TIMED_OUT, exchange};
use super::cluster_clock::{LocalTime, Reading};
use super::{AttemptKind, Backoff};
use crate::request::Delivery;
use crate::routing::Endpoint;
use crate::{
    ApiRequest, ApiResponse, Client, ClientError, Outcome, PeerError, ProblemDetails, ProblemType,
    ResponseBody, after, headers,
};

/// The most attempts of one call that are in flight at once.
const IN_FLIGHT_MAX: usize = 8;
/// How often a call that is due for a hedge checks the hedge budget again while that is exhausted.
const BUDGET_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the cluster still accepts the attempts of an idempotent write after the call's deadline.
const VALIDITY_MARGIN: Duration = Duration::from_secs(2);
/// How much longer than the node's own timeout an unhedged write waits for the node to report its outcome.
const WRITE_GRACE: Duration = Duration::from_millis(500);

/// A successful response, with its body as a stream if the call expects one.
type Success = (ApiResponse, Option<ResponseBody>);

/// A call in progress. Dropping it cancels its attempts.
pub(crate) struct Call<'a> {
    client: &'a Client,
    request: &'a ApiRequest,
    /// The `Authorization` header of all attempts.
    token: Option<HeaderValue>,
    expect: Expect,
    timeout: Duration,
    deadline: Instant,
    identity: Option<Identity>,
    /// The cluster time in the latest response, if it had one.
    reading: Option<Reading>,

    /// The attempts in flight, oldest first.
    in_flight: Vec<Attempt<'a>>,
    /// The history of this call at each endpoint that it has tried.
    tried: BTreeMap<Arc<str>, History>,
    /// The start of the latest attempt, or the arrival of the latest bytes.
    last_activity: Arc<Mutex<Instant>>,
    next: Next,
    /// No attempt may start before this time.
    not_before: Instant,
    backoff: Backoff,
    /// The number of hedges that this call has sent.
    hedges: usize,
    /// The kind of the attempt that has settled the call while an earlier one was still silent.
    overtaken_by: Option<Kind>,

    /// The most informative error so far.
    error: Option<ClientError>,
    /// Whether an attempt that has ended may have been applied.
    has_unknown_attempt: bool,
}

/// The idempotency key of a write, and the cluster time until which it is valid. All attempts send both as
/// headers, so the cluster applies the write at most once. It refuses an attempt that arrives after that
/// time, so it can then forget the key.
struct Identity {
    key: u128,
    /// `None` if the client has no estimate of the cluster time.
    valid_until_ms: Option<u64>,
}

struct Attempt<'a> {
    endpoint: Endpoint,
    kind: Kind,
    sent: LocalTime,
    response: BoxFuture<'a, Result<Received, PeerError>>,
}

/// Why an attempt was sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It is the first attempt, or follows a failure.
    Regular,
    Hedge,
    /// It is a hedge that the budget did not cover. A call may send those, at a low rate, once half of its
    /// timeout has passed.
    Overdraft,
}

/// The attempt that the call sends next.
#[derive(Clone, Copy)]
enum Next {
    /// A regular attempt. An endpoint that was tried before gets it only after the backoff.
    Regular { backoff_until: Instant },
    /// A hedge, once the attempts in flight have been silent for long enough.
    Hedge,
    /// No further attempt. The call waits for the attempts in flight, at most until its deadline.
    Nothing,
}

struct History {
    attempts: usize,
    /// The end of the wait that this endpoint has demanded in a 503 response.
    not_before: Instant,
    /// Whether another attempt at this endpoint would be pointless.
    is_excluded: bool,
}

impl<'a> Call<'a> {
    pub(super) fn new(
        client: &'a Client,
        request: &'a ApiRequest,
        token: Option<HeaderValue>,
        expect: Expect,
        timeout: Duration,
        deadline: Instant,
    ) -> Self {
        client.shared.budget.begin_call();
        let now = Instant::now();
        Self {
            client,
            request,
            token,
            expect,
            timeout,
            deadline,
            identity: request.has_idempotency_key.then(|| Identity::new(client, deadline)),
            reading: None,
            in_flight: Vec::new(),
            tried: BTreeMap::new(),
            last_activity: Arc::new(Mutex::new(now)),
            next: Next::Regular { backoff_until: now },
            not_before: now,
            backoff: Backoff::new(),
            hedges: 0,
            overtaken_by: None,
            error: None,
            has_unknown_attempt: false,
        }
    }

    /// Sends attempts until one succeeds, or the call fails.
    pub(crate) async fn next_success(&mut self) -> Result<Success, ClientError> {
        loop {
            let next_start = self.send_if_due()?;
            if self.in_flight.is_empty() && next_start.is_none() {
                return Err(self.failure());
            }

            // Only a hedged call must wake up at its deadline. With the other kinds of delivery, each attempt
            // has its own timeout.
            let is_hedged = self.request.delivery == Delivery::Hedged;
            let ended = first_to_end(&mut self.in_flight);
            let ended = match next_start.or(is_hedged.then_some(self.deadline)) {
                Some(wake_at) => timeout_at(wake_at, ended).await.ok(),
                None => Some(ended.await),
            };

            match ended {
                Some((position, result)) => {
                    if let Some(settled) = self.end_attempt(position, result) {
                        return settled;
                    }
                }
                None if next_start.is_none() => return Err(self.failure()),
                None => {}
            }
        }
    }

    /// Like [`Self::next_success`], and retries if the body is not a `T`.
    pub(crate) async fn next_json<T: DeserializeOwned>(&mut self) -> Result<(T, ApiResponse), ClientError> {
        loop {
            let (response, _) = self.next_success().await?;
            match serde_json::from_slice(&response.body) {
                Ok(parsed) => return Ok((parsed, response)),
                Err(error) => self.retry_lost(&response.endpoint, format!("invalid response: {error}")),
            }
        }
    }

    /// Continues the call after a response that was lost or malformed.
    pub(crate) fn retry_lost(&mut self, endpoint: &str, detail: String) {
        self.client.shared.endpoints.report_broken(endpoint);
        self.has_unknown_attempt = true;

        let is_write = self.request.is_write;
        self.record(ClientError::NoResponse { endpoint: endpoint.to_owned(), detail, is_write });
        self.plan_retry();
    }

    /// Continues the call after a transient refusal.
    pub(crate) fn retry_refused(&mut self, problem: ProblemDetails) {
        if problem.status >= 500 {
            self.client.shared.endpoints.avoid(&problem.endpoint);
        }

        if self.request.delivery == Delivery::Hedged
            && let Some(retry_at) = problem.retry_after().map(after)
        {
            // The wait of a 503 concerns only the endpoint that sent it. Any other wait applies to all
            // endpoints.
            let not_before = match self.tried.get_mut(problem.endpoint.as_str()) {
                Some(history) if problem.status == 503 => &mut history.not_before,
                _ => &mut self.not_before,
            };
            *not_before = retry_at.max(*not_before);
        }

        self.record(ClientError::Rejected(Box::new(problem)));
        self.plan_retry();
    }

    /// Takes the cluster time from the latest response, which has reported an expired request. The estimate
    /// may be the cause, and would then make the next write expire too.
    pub(crate) fn replace_cluster_time(&self) {
        if let Some(reading) = self.reading {
            self.client.shared.clock.replace(reading);
        }
    }

    /// Returns whether an attempt may have been applied, or may still be, without a response that says so.
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        self.request.is_write && (self.has_unknown_attempt || !self.in_flight.is_empty())
    }

    /// Sends the attempts that are due. Returns the time of the next attempt, unless that is after the
    /// deadline.
    fn send_if_due(&mut self) -> Result<Option<Instant>, ClientError> {
        loop {
            let now = Instant::now();
            let is_hedged = self.request.delivery == Delivery::Hedged;
            let deadline = self.deadline;
            let in_time = |start: Instant| (start < deadline).then_some(start);

            let silent_at = after_silence(*self.last_activity.lock(), self.client, self.request);
            match self.next {
                Next::Nothing => return Ok(None),
                Next::Hedge if now < silent_at => return Ok(in_time(silent_at)),
                _ if is_hedged && now >= deadline && !self.tried.is_empty() => return Ok(None),
                _ => {}
            }

            let candidates = self.candidates();
            let Some(endpoint) = self.choose(&candidates, now) else { return Ok(None) };
            let history = self.tried.get(&endpoint.url);
            let is_repeated = history.is_some();
            let mut start = history.map_or(now, |history| history.not_before).max(self.not_before);
            if let Next::Regular { backoff_until } = self.next
                && is_repeated
            {
                start = start.max(backoff_until);
            }
            if now < start {
                return Ok(in_time(start));
            }

            let kind = match self.next {
                Next::Hedge => match self.pay_for_hedge(now) {
                    Some(kind) => kind,
                    None => return Ok(in_time(now + BUDGET_POLL_INTERVAL)),
                },
                _ => Kind::Regular,
            };
            if kind == Kind::Regular && is_repeated {
                self.backoff.double();
            }
            self.send(endpoint, kind, candidates.len())?;
        }
    }

    /// Returns the endpoints that may get an attempt, in order of preference.
    fn candidates(&self) -> Vec<Endpoint> {
        let mut endpoints = self.client.route(self.request.routing_key.as_deref());
        endpoints.retain(|endpoint| {
            let history = self.tried.get(&endpoint.url);
            match &self.request.delivery {
                Delivery::Hedged => history.is_none_or(|history| !history.is_excluded),
                Delivery::OnePass => history.is_none(),
                Delivery::Pinned { endpoint: url, .. } => history.is_none() && *endpoint.url == **url,
            }
        });
        endpoints
    }

    /// Returns the best endpoint for the next attempt. An endpoint is *avoided* for a few seconds after it
    /// has failed or been silent in any call.
    fn choose(&self, candidates: &[Endpoint], now: Instant) -> Option<Endpoint> {
        let rank = |endpoint: &&Endpoint| {
            let history = self.tried.get(&endpoint.url);
            let available_at = history.map_or(now, |history| history.not_before.max(now));
            let in_flight = self.in_flight.iter().filter(|attempt| attempt.endpoint.url == endpoint.url);
            (
                available_at,
                in_flight.count(),
                endpoint.is_avoided,
                history.map_or(0, |history| history.attempts),
            )
        };
        // Of several endpoints with the same rank, this returns the first.
        candidates.iter().min_by_key(rank).cloned()
    }

    fn pay_for_hedge(&mut self, now: Instant) -> Option<Kind> {
        let budget = &self.client.shared.budget;
        let is_late = self.deadline.saturating_duration_since(now) <= self.timeout / 2;
        let kind = if budget.try_spend() {
            Kind::Hedge
        } else if is_late && budget.try_overdraw(self.client.hedge_delay) {
            Kind::Overdraft
        } else {
            return None;
        };

        self.hedges += 1;
        for attempt in &self.in_flight {
            self.client.shared.endpoints.avoid(&attempt.endpoint.url);
        }
        Some(kind)
    }

    fn send(&mut self, endpoint: Endpoint, kind: Kind, endpoints_left: usize) -> Result<(), ClientError> {
        let sent = Instant::now();
        let (node_timeout, limit) = self.time_limits(sent, endpoints_left);
        let mut request = self.request.to_http(&endpoint.url, node_timeout)?;
        self.add_headers(request.headers_mut(), &endpoint);

        if self.in_flight.len() == IN_FLIGHT_MAX {
            // At the limit, cancel the oldest hedge, or else the second attempt. The cancelled one may still
            // be applied.
            let oldest_hedge = self.in_flight.iter().position(|attempt| attempt.kind != Kind::Regular);
            self.in_flight.remove(oldest_hedge.unwrap_or(1));
            self.has_unknown_attempt = true;
        }

        let reporter = self.client.on_attempt.as_ref().map(|hook| {
            hook.start(endpoint.url.clone(), self.reported_kind(kind), self.expect == Expect::ClusterTime)
        });

        let untried = History { attempts: 0, not_before: sent, is_excluded: false };
        self.tried.entry(endpoint.url.clone()).or_insert(untried).attempts += 1;
        *self.last_activity.lock() = sent;
        self.next = if self.request.delivery == Delivery::Hedged { Next::Hedge } else { Next::Nothing };

        let (peers, expect, last_activity) = (&*self.client.peers, self.expect, self.last_activity.clone());
        let response = Box::pin(async move {
            let result = exchange(peers, request, expect, limit, &last_activity).await;
            if let Some(reporter) = reporter {
                reporter.finish(&result);
            }
            result
        });
        self.in_flight.push(Attempt {
            endpoint,
            kind,
            sent: self.client.shared.clock.local_time(),
            response,
        });
        Ok(())
    }

    /// Returns what the attempt hook calls the attempt that is about to be sent.
    fn reported_kind(&self, kind: Kind) -> AttemptKind {
        match kind {
            Kind::Regular if self.tried.is_empty() && !self.request.is_retry => AttemptKind::First,
            Kind::Regular => AttemptKind::Retry,
            Kind::Hedge | Kind::Overdraft => AttemptKind::Hedge,
        }
    }

    /// Returns the time that the node has for an attempt, and when the client abandons that attempt.
    fn time_limits(&self, now: Instant, endpoints_left: usize) -> (Duration, Option<Instant>) {
        match self.request.delivery {
            // Four fifths, so that a node which cannot serve the first attempt says so before the deadline.
            Delivery::Hedged => (self.timeout / 5 * 4, None),
            Delivery::Pinned { node_timeout, .. } => (node_timeout, Some(self.deadline)),
            Delivery::OnePass => {
                // A request that can be repeated leaves time for the other endpoints, in case this one hangs.
                let shares = if self.request.is_repeatable() { endpoints_left } else { 1 };
                let left = self.deadline.saturating_duration_since(now);
                let share = left / u32::try_from(shares).unwrap_or(u32::MAX);
                let grace = if self.request.is_write { WRITE_GRACE } else { Duration::ZERO };
                (share, Some(now + share + grace))
            }
        }
    }

    fn add_headers(&self, sent: &mut HeaderMap, endpoint: &Endpoint) {
        if let Some(token) = &self.token {
            sent.insert(header::AUTHORIZATION, token.clone());
        }
        if let Some(cluster_id) = &endpoint.cluster_id {
            sent.insert(headers::CLUSTER_ID, cluster_id.clone());
        }
        if let Some(Identity { key, valid_until_ms }) = self.identity {
            let key = HeaderValue::try_from(format!("{key:032x}")).expect("hex digits are a valid header");
            sent.insert(headers::IDEMPOTENCY_KEY, key);
            sent.extend(valid_until_ms.map(|time_ms| (headers::VALID_UNTIL, time_ms.into())));
        }
    }

    /// Handles the end of an attempt. Returns the result of the call if the attempt has settled it.
    fn end_attempt(
        &mut self,
        position: usize,
        result: Result<Received, PeerError>,
    ) -> Option<Result<Success, ClientError>> {
        let Attempt { endpoint, kind, sent, .. } = self.in_flight.remove(position);
        let Received { status, headers, body, stream } = match result {
            Ok(received) => received,
            Err(error) => {
                self.retry_without_response(&endpoint.url, error);
                return None;
            }
        };

        let shared = &self.client.shared;
        let cluster_time_ms = headers::parse(&headers, &headers::CLUSTER_TIME);
        self.reading = cluster_time_ms.map(|time_ms| Reading { time_ms, sent });
        if let Some(reading) = self.reading {
            shared.clock.observe(reading);
        }
        shared.endpoints.report_response(&endpoint.url);
        self.overtaken_by = (position > 0).then_some(kind);

        if self.expect == Expect::ClusterTime && status.is_success() && cluster_time_ms.is_none() {
            self.retry_lost(&endpoint.url, "the response to /readyz has no cluster time".to_owned());
            return None;
        }
        let url = endpoint.url.to_string();
        if status.is_success() {
            return Some(Ok((
                ApiResponse { headers, body, endpoint: url, is_write: self.request.is_write },
                stream,
            )));
        }

        let mut problem = ProblemDetails::parse(status.as_u16(), &body).with_response(&url, &headers);
        if problem.problem_type() == ProblemType::RequestExpired {
            self.replace_cluster_time();
        }

        // A request to a discovered address names the expected cluster, and a node of another cluster
        // refuses it with 421 (Misdirected Request).
        let is_foreign = endpoint.cluster_id.is_some() && status == 421;
        if self.expect == Expect::ClusterTime && cluster_time_ms.is_some() && !is_foreign {
            if problem.status >= 500 {
                shared.endpoints.avoid(&url);
            }
            return Some(Ok((
                ApiResponse { headers, body, endpoint: url, is_write: self.request.is_write },
                None,
            )));
        }

        if self.request.is_write && problem.attempt_outcome() == Outcome::Unknown {
            problem.outcome = Some(Outcome::Unknown);
        }
        // A miss is the ordinary result of a read, so it settles the call as a success does.
        let is_miss = !self.request.is_write && problem.problem_type() == ProblemType::Miss;
        if is_miss || headers::parse(&headers, &headers::STORED) == Some(true) {
            return Some(Err(ClientError::Rejected(Box::new(problem))));
        }

        if is_foreign {
            shared.endpoints.report_broken(&url);
            let detail = "the discovered address belongs to another cluster".to_owned();
            self.record(ClientError::Unreachable { endpoint: url, detail, is_untrusted: false });
            self.plan_retry();
        } else {
            self.handle_refusal(problem);
        }
        None
    }

    fn retry_without_response(&mut self, url: &str, error: PeerError) {
        let (detail, is_untrusted) = match error {
            PeerError::NoResponse(detail) => return self.retry_lost(url, detail),
            PeerError::Unreachable(detail) => (detail, false),
            PeerError::Untrusted(detail) => (detail, true),
        };

        self.client.shared.endpoints.report_broken(url);
        if let Some(history) = self.tried.get_mut(url) {
            history.is_excluded = is_untrusted || self.client.fails_fast;
        }
        self.record(ClientError::Unreachable { endpoint: url.to_owned(), detail, is_untrusted });
        self.plan_retry();
    }

    /// Handles a refusal that is not a stored result, so it says nothing about the call's other attempts.
    fn handle_refusal(&mut self, problem: ProblemDetails) {
        self.has_unknown_attempt |= problem.outcome == Some(Outcome::Unknown);

        // Only a hedged call retries after a 429, because it waits as long as the response demands. The other
        // calls would just pass their load on to the next node.
        let is_throttled = problem.status == 429 && self.request.delivery != Delivery::Hedged;
        if problem.is_transient() && !is_throttled {
            return self.retry_refused(problem);
        }

        // The refusal is final, but another attempt of a write may still receive the stored response, which
        // would settle the outcome. Wait for the attempts in flight for at most one hedge delay.
        self.deadline = self.deadline.min(after(self.client.hedge_delay));
        if !self.request.is_write {
            self.in_flight.clear();
        }
        self.overtaken_by = None;
        self.record(ClientError::Rejected(Box::new(problem)));
        self.next = Next::Nothing;
    }

    fn plan_retry(&mut self) {
        self.overtaken_by = None;
        if self.has_final_refusal() || (self.has_unknown_attempt && !self.request.is_repeatable()) {
            self.next = Next::Nothing;
        } else if !matches!(self.next, Next::Regular { .. }) {
            self.next = Next::Regular { backoff_until: after(self.backoff.pause()) };
        }
    }

    fn has_final_refusal(&self) -> bool {
        matches!(&self.error, Some(ClientError::Rejected(problem)) if !problem.is_transient())
    }

    fn record(&mut self, error: ClientError) {
        if !self.has_final_refusal() {
            self.error = Some(error.following(self.error.take()));
        }
    }

    /// Returns the error with which the call ends.
    fn failure(&mut self) -> ClientError {
        let is_write = self.request.is_write;
        if let Some(silent) = self.in_flight.last() {
            let endpoint = silent.endpoint.url.to_string();
            self.record(ClientError::NoResponse { endpoint, detail: TIMED_OUT.to_owned(), is_write });
        }

        let error = self.error.take().unwrap_or_else(|| match &self.request.delivery {
            Delivery::Pinned { endpoint, .. } => ClientError::Unreachable {
                endpoint: endpoint.clone(),
                detail: "the connection has just failed".to_owned(),
                is_untrusted: false,
            },
            _ => ClientError::Invalid("no endpoint is configured".to_owned()),
        });
        if self.is_outcome_unknown() { error.with_unknown_outcome() } else { error }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        // If a hedge overtook a silent attempt, one node is slow and the cluster is not overloaded. Such
        // hedges therefore do not count against the budget.
        let budget = &self.client.shared.budget;
        match self.overtaken_by {
            Some(Kind::Hedge) => budget.refund(self.hedges),
            Some(Kind::Overdraft) => budget.clear(),
            Some(Kind::Regular) | None => {}
        }
        budget.end_call();
    }
}

impl Identity {
    fn new(client: &Client, deadline: Instant) -> Self {
        let valid_until_ms = client.shared.clock.time_ms_at(deadline + VALIDITY_MARGIN);
        Self { key: random::bits128(), valid_until_ms }
    }
}

/// Returns the time from which the attempts of a call count as silent, so that a hedge is due.
fn after_silence(last_activity: Instant, client: &Client, request: &ApiRequest) -> Instant {
    last_activity + client.hedge_delay + request.expected_silence()
}

/// Waits until an attempt ends, and returns its position. The fixed order keeps simulations deterministic.
fn first_to_end(attempts: &mut [Attempt<'_>]) -> impl Future<Output = (usize, Result<Received, PeerError>)> {
    poll_fn(move |context| {
        for (position, attempt) in attempts.iter_mut().enumerate() {
            if let Poll::Ready(result) = attempt.response.as_mut().poll(context) {
                return Poll::Ready((position, result));
            }
        }
        Poll::Pending
    })
}
