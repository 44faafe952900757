//! The loop of a call: it sends attempts, and combines their outcomes. [`schedule`] decides when and where
//! each is sent.
//!
//! A *call* is one operation of the application, and an *attempt* is one HTTP request for it. A *retry*
//! follows a failed attempt. A *hedge* is sent while earlier attempts are still in flight, because they
//! have been silent for the hedge delay. The client's hedge budget limits how many are sent. An attempt
//! *settles* the call if its response is the final result: a success, a miss, or a *stored* result, which
//! the cluster has recorded under a write's idempotency key and returns to every attempt.
//!
//! The request's `Delivery` selects the behaviour: `Hedged` does all of this, `OnePass` tries each endpoint
//! at most once, and `Pinned` makes a single attempt at one endpoint.

mod schedule;
mod waits;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::header::{self, HeaderMap, HeaderValue};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use self::waits::Waits;
use super::attempt::{Expect, NOT_CONNECTED, NOT_RESOLVED, Received, TIMED_OUT, exchange};
use super::cluster_clock::{LocalTime, Reading};
use super::hook::Reporter;
use super::{AttemptKind, Backoff, QuickCalls};
use crate::pool::{Dialling, PoolAccess};
use crate::request::Delivery;
use crate::routing::{Candidate, Endpoint};
use crate::{
    ApiRequest, ApiResponse, Client, ClientError, Outcome, PeerError, ProblemDetails, ProblemType,
    ResponseBody, after, headers, random,
};

/// The most attempts of one call that are in flight at once.
const IN_FLIGHT_MAX: usize = 8;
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
    started: Instant,
    deadline: Instant,
    /// The client's hedge delay, or less if the timeout is short.
    hedge_delay: Duration,
    quick_calls: Option<&'a QuickCalls>,
    identity: Option<Identity>,
    /// The cluster time in the latest response, if it had one.
    reading: Option<Reading>,
    /// The endpoint of the attempt that has ended last.
    latest: Option<Arc<Endpoint>>,
    /// The endpoint that has just responded to this call's probe.
    preferred: Option<Arc<Endpoint>>,

    /// The report of the latest success. It is held back, because the caller may find the body malformed.
    unconfirmed: Option<Reporter<'a>>,
    /// The attempts in flight, oldest first.
    in_flight: Vec<Attempt<'a>>,
    /// The history of this call at each endpoint that it has tried.
    tried: Vec<History>,
    /// The start of the latest attempt, or the arrival of the latest bytes.
    last_activity: Arc<Mutex<Instant>>,
    next: Next,
    waits: Waits,
    /// No attempt may start before this time.
    not_before: Instant,
    backoff: Backoff,
    /// The number of hedges that this call has sent.
    hedges: usize,
    /// The kind of the attempt that has settled the call while an earlier one was still silent.
    overtaken_by: Option<Kind>,
    /// The duration of the first attempt, while its response is the latest one and has caused no retry.
    first_duration: Option<Duration>,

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
    endpoint: Arc<Endpoint>,
    is_discovered: bool,
    kind: Kind,
    /// The start of this attempt, if it is the call's first.
    first_sent: Option<Instant>,
    sent: LocalTime,
    dialling: Dialling,
    response: BoxFuture<'a, Result<Received, PeerError>>,
    reporter: Option<Reporter<'a>>,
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

/// What wakes a call, apart from its timer.
enum Event {
    /// The attempt at this position among those in flight has ended.
    AttemptEnded(usize, Result<Received, PeerError>),
    WaitEnded,
}

struct History {
    endpoint: Arc<Endpoint>,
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
            started: now,
            deadline,
            hedge_delay: client.hedge_delay_within(timeout),
            quick_calls: client.quick_calls_of(request, expect),
            identity: request.has_idempotency_key.then(|| Identity::new(client, deadline)),
            reading: None,
            latest: None,
            preferred: None,
            unconfirmed: None,
            in_flight: Vec::new(),
            tried: Vec::new(),
            last_activity: Arc::new(Mutex::new(now)),
            next: Next::Regular { backoff_until: now },
            waits: Waits::default(),
            not_before: now,
            backoff: Backoff::new(),
            hedges: 0,
            overtaken_by: None,
            first_duration: None,
            error: None,
            has_unknown_attempt: false,
        }
    }

    /// Puts an endpoint first in the order of preference. An earlier one may be silent, but not yet for long
    /// enough to be avoided.
    pub(super) fn preferring(mut self, endpoint: Option<Arc<Endpoint>>) -> Self {
        self.preferred = endpoint;
        self
    }

    /// Replaces the hedge delay that results from the timeout.
    pub(super) fn hedging_after(mut self, hedge_delay: Duration) -> Self {
        self.hedge_delay = hedge_delay;
        self
    }

    /// Returns the endpoint of the response that [`Self::next_success`] has just returned.
    pub(crate) fn responder(&self) -> Arc<Endpoint> {
        self.latest.clone().expect("an attempt has ended")
    }

    /// Sends attempts until one succeeds, or the call fails. Dropping the future leaves the call as it is.
    pub(crate) async fn next_success(&mut self) -> Result<Success, ClientError> {
        self.unconfirmed = None;
        loop {
            let next_start = self.send_if_due()?;
            if self.in_flight.is_empty() && next_start.is_none() {
                return Err(self.failure_so_far());
            }

            // Only a hedged call must wake up at its deadline. With the other kinds of delivery, each attempt
            // has its own timeout.
            let is_hedged = self.request.delivery == Delivery::Hedged;
            let ended = next_event(&mut self.in_flight, &mut self.waits);
            let ended = match next_start.or(is_hedged.then_some(self.deadline)) {
                Some(wake_at) => timeout_at(wake_at, ended).await.ok(),
                None => Some(ended.await),
            };

            match ended {
                Some(Event::AttemptEnded(position, result)) => {
                    if let Some(settled) = self.end_attempt(position, result) {
                        self.cancel_waits();
                        return settled;
                    }
                }
                None if next_start.is_none() => return Err(self.failure_so_far()),
                Some(Event::WaitEnded) | None => {}
            }
        }
    }

    /// Like [`Self::next_success`], and retries if the body is not a `T`.
    pub(crate) async fn next_json<T: DeserializeOwned>(&mut self) -> Result<(T, ApiResponse), ClientError> {
        loop {
            let (response, _) = self.next_success().await?;
            match serde_json::from_slice(&response.body) {
                Ok(parsed) => return Ok((parsed, response)),
                Err(error) => self.retry_lost(format!("invalid response: {error}")),
            }
        }
    }

    /// Continues the call after the latest response was lost or malformed.
    pub(crate) fn retry_lost(&mut self, detail: String) {
        if let Some(reporter) = self.unconfirmed.take() {
            reporter.report_malformed();
        }

        let endpoint = self.responder();
        endpoint.report_broken();
        self.has_unknown_attempt = true;

        let is_write = self.request.is_write;
        self.record(ClientError::NoResponse { endpoint: endpoint.url.to_string(), detail, is_write });
        self.plan_retry();
    }

    /// Continues the call after the latest response was a transient refusal.
    pub(crate) fn retry_refused(&mut self, problem: ProblemDetails) {
        let endpoint = self.responder();
        if problem.status >= 500 {
            endpoint.avoid();
        }

        if self.request.delivery == Delivery::Hedged
            && let Some(retry_at) = problem.retry_after().map(after)
        {
            // The wait of a 503 concerns only the endpoint that sent it. Any other wait applies to all
            // endpoints.
            let not_before = match self.tried.iter_mut().find(|history| history.endpoint == endpoint) {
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
        self.request.is_write && (self.has_unknown_attempt || self.latest_sent().is_some())
    }

    /// Returns the latest attempt in flight that may have reached its node.
    fn latest_sent(&self) -> Option<&Attempt<'a>> {
        self.in_flight.iter().rfind(|attempt| !attempt.dialling.get())
    }

    fn send(
        &mut self,
        candidate: &Candidate,
        waits: Waits,
        kind: Kind,
        endpoints_left: usize,
    ) -> Result<(), ClientError> {
        let endpoint = candidate.endpoint.clone();
        let sent = Instant::now();
        let first_sent = self.tried.is_empty().then_some(sent);
        let (node_timeout, limit) = self.time_limits(sent, endpoints_left);
        let mut request = self.request.to_http(&endpoint.url, node_timeout)?;
        self.add_headers(request.headers_mut(), candidate);
        let reporter = self.start_report(&waits, kind);
        let access = PoolAccess::new(&endpoint.pool, waits.into_permit());
        let dialling = access.dialling.clone();
        request.extensions_mut().insert(access.clone());

        if self.in_flight.len() == IN_FLIGHT_MAX {
            // At the limit, cancel the oldest hedge, or else the second attempt. The cancelled one may still
            // be applied.
            let oldest_hedge = self.in_flight.iter().position(|attempt| attempt.kind != Kind::Regular);
            let cancelled = self.in_flight.remove(oldest_hedge.unwrap_or(1));
            self.has_unknown_attempt |= !cancelled.dialling.get();
        }

        match self.tried.iter_mut().find(|history| history.endpoint == endpoint) {
            Some(history) => history.attempts += 1,
            None => self.tried.push(History {
                endpoint: endpoint.clone(),
                attempts: 1,
                not_before: sent,
                is_excluded: false,
            }),
        }
        *self.last_activity.lock() = sent;
        let may_hedge = self.request.delivery == Delivery::Hedged && !self.client.peers.is_in_process();
        self.next = if may_hedge { Next::Hedge } else { Next::Nothing };

        // Only the client's whole hedge delay makes an endpoint avoided, however early this call hedges.
        let unanswered =
            endpoint.start_request(self.client.hedge_delay + self.request.expected_silence(), sent);
        let (peers, expect, last_activity) = (&*self.client.peers, self.expect, self.last_activity.clone());
        let response = Box::pin(async move {
            let result =
                exchange(peers, request, expect, limit, &last_activity, unanswered, &access.dialling).await;

            // The attempt keeps its permit until here, even if the transport drops the request earlier.
            drop(access);
            result
        });
        self.in_flight.push(Attempt {
            endpoint,
            is_discovered: candidate.cluster_id.is_some(),
            kind,
            first_sent,
            sent: self.client.shared.clock.local_time(),
            dialling,
            response,
            reporter,
        });
        Ok(())
    }

    /// Begins the report of an attempt, whose duration includes its waits.
    fn start_report(&self, waits: &Waits, kind: Kind) -> Option<Reporter<'a>> {
        let (hook, endpoint) = (self.client.on_attempt.as_ref()?, waits.endpoint.as_ref()?);
        Some(hook.start(endpoint, self.reported_kind(kind), self.expect == Expect::ClusterTime, waits.since?))
    }

    /// Ends the waits of the next attempt, if it has any, and reports that attempt as cancelled.
    fn cancel_waits(&mut self) {
        let waits = std::mem::take(&mut self.waits);
        let kind = if matches!(self.next, Next::Hedge) { Kind::Hedge } else { Kind::Regular };
        drop(self.start_report(&waits, kind));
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
            Delivery::Pinned { node_timeout, response_timeout, .. } => {
                (node_timeout, Some(self.deadline.min(after(response_timeout))))
            }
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

    fn add_headers(&self, sent: &mut HeaderMap, candidate: &Candidate) {
        if let Some(token) = &self.token {
            sent.insert(header::AUTHORIZATION, token.clone());
        }
        if let Some(cluster_id) = self.client.cluster_id.as_ref().or(candidate.cluster_id.as_ref()) {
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
        let Attempt { endpoint, is_discovered, kind, first_sent, sent, mut reporter, .. } =
            self.in_flight.remove(position);
        if let Some(reporter) = &mut reporter {
            reporter.finish(&result);
        }
        self.first_duration = first_sent.map(|start| start.elapsed());
        self.latest = Some(endpoint.clone());
        let Received { status, headers, body, stream } = match result {
            Ok(received) => received,
            Err(error) => {
                self.retry_without_response(&endpoint, error);
                return None;
            }
        };

        let shared = &self.client.shared;
        let cluster_time_ms = headers::parse(&headers, &headers::CLUSTER_TIME);
        self.reading = cluster_time_ms.map(|time_ms| Reading { time_ms, sent });
        if let Some(reading) = self.reading {
            shared.clock.observe(reading);
        }
        self.overtaken_by = (position > 0).then_some(kind);

        if self.expect == Expect::ClusterTime && status.is_success() && cluster_time_ms.is_none() {
            self.retry_lost("the response to /readyz has no cluster time".to_owned());
            return None;
        }
        let url = endpoint.url.to_string();
        if status.is_success() {
            endpoint.restore();
            self.unconfirmed = reporter;
            return Some(Ok((
                ApiResponse { headers, body, endpoint: url, is_write: self.request.is_write },
                stream,
            )));
        }

        drop(reporter);
        let mut problem = ProblemDetails::parse(status.as_u16(), &body).with_response(&url, &headers);
        if !problem.is_transient() {
            endpoint.restore();
        }
        if problem.problem_type() == ProblemType::RequestExpired {
            self.replace_cluster_time();
        }

        // A request to a discovered address names the expected cluster, as does each of a client that is tied
        // to one. A node of another cluster refuses it with 421 (Misdirected Request).
        let is_foreign = (is_discovered || self.client.cluster_id.is_some()) && status == 421;
        if self.expect == Expect::ClusterTime && cluster_time_ms.is_some() && !is_foreign {
            if problem.status >= 500 {
                endpoint.avoid();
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
            endpoint.report_foreign();
            let detail = "the address belongs to another cluster".to_owned();
            self.record(ClientError::Unreachable { endpoint: url, detail, is_untrusted: false });
            self.plan_retry();
        } else {
            self.handle_refusal(problem);
        }
        None
    }

    fn retry_without_response(&mut self, endpoint: &Arc<Endpoint>, error: PeerError) {
        let (detail, is_untrusted) = match error {
            PeerError::NoResponse(detail) => return self.retry_lost(detail),
            PeerError::Unreachable(detail) => (detail, false),
            PeerError::Untrusted(detail) => (detail, true),
            PeerError::Closed(detail) => {
                (self.next, self.first_duration) = (Next::Nothing, None);
                return self.record(ClientError::Closed(detail));
            }
        };

        endpoint.report_broken();
        if let Some(history) = self.tried.iter_mut().find(|history| history.endpoint == *endpoint) {
            history.is_excluded = is_untrusted || self.client.fails_fast;
        }
        self.record(ClientError::Unreachable { endpoint: endpoint.url.to_string(), detail, is_untrusted });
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
        self.record_duration();
        self.record(ClientError::Rejected(Box::new(problem)));
        self.next = Next::Nothing;
    }

    /// Counts the call as quick or slow, if its first attempt has decided the result.
    fn record_duration(&mut self) {
        if let Some((quick_calls, duration)) = self.quick_calls.zip(self.first_duration.take()) {
            quick_calls.record(duration);
        }
    }

    fn plan_retry(&mut self) {
        (self.overtaken_by, self.first_duration) = (None, None);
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

    /// Returns the error with which the call would end now.
    pub(super) fn failure_so_far(&self) -> ClientError {
        let unsent = |endpoint: &Endpoint, detail: &str| ClientError::Unreachable {
            endpoint: endpoint.url.to_string(),
            detail: detail.to_owned(),
            is_untrusted: false,
        };
        let waiting =
            self.in_flight.last().map(|dialling| &dialling.endpoint).or(self.waits.endpoint.as_ref());

        let error = match (self.latest_sent(), self.error.clone()) {
            (Some(silent), earlier) if !self.has_final_refusal() => {
                let (endpoint, is_write) = (silent.endpoint.url.to_string(), self.request.is_write);
                ClientError::NoResponse { endpoint, detail: TIMED_OUT.to_owned(), is_write }
                    .following(earlier)
            }
            (_, Some(error)) => error,
            (_, None) => match (waiting, &self.request.delivery) {
                (Some(endpoint), _) => unsent(endpoint, NOT_CONNECTED),
                (None, Delivery::Pinned { endpoint, .. }) => {
                    unsent(endpoint, "the endpoint has just failed or been silent")
                }
                // The call is still waiting for the first address of a name.
                (None, _) if self.waits.has_lookup() => ClientError::Unreachable {
                    endpoint: self.client.shared.endpoints.first_url().to_owned(),
                    detail: NOT_RESOLVED.to_owned(),
                    is_untrusted: false,
                },
                (None, _) => ClientError::Invalid("no endpoint is configured".to_owned()),
            },
        };
        if self.is_outcome_unknown() { error.with_unknown_outcome() } else { error }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        // Only now is it certain that the caller has accepted the response, and does not retry.
        self.record_duration();
        self.unconfirmed = None;
        self.cancel_waits();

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

/// Waits until an attempt or a wait ends. The fixed order keeps simulations deterministic.
fn next_event(attempts: &mut [Attempt<'_>], waits: &mut Waits) -> impl Future<Output = Event> {
    poll_fn(move |context| {
        for (position, attempt) in attempts.iter_mut().enumerate() {
            if let Poll::Ready(result) = attempt.response.as_mut().poll(context) {
                return Poll::Ready(Event::AttemptEnded(position, result));
            }
        }
        if waits.poll(context) { Poll::Ready(Event::WaitEnded) } else { Poll::Pending }
    })
}
