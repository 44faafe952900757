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

use super::attempt::{Expect, NOT_CONNECTED, Received, TIMED_OUT, exchange};
use super::cluster_clock::{LocalTime, Reading};
use super::waits::Waits;
use super::{AttemptKind, Backoff};
use crate::pool::{Dialling, Permit, PoolAccess};
use crate::request::Delivery;
use crate::routing::{Candidate, Choices, Endpoint, Unresolved};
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
    started: Instant,
    deadline: Instant,
    /// The client's hedge delay, or less if the timeout is short.
    hedge_delay: Duration,
    identity: Option<Identity>,
    /// The cluster time in the latest response, if it had one.
    reading: Option<Reading>,
    /// The endpoint of the attempt that has ended last.
    latest: Option<Arc<Endpoint>>,
    /// The endpoint that has just responded to this call's probe.
    preferred: Option<Arc<Endpoint>>,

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
    sent: LocalTime,
    dialling: Dialling,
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
            identity: request.has_idempotency_key.then(|| Identity::new(client, deadline)),
            reading: None,
            latest: None,
            preferred: None,
            in_flight: Vec::new(),
            tried: Vec::new(),
            last_activity: Arc::new(Mutex::new(now)),
            next: Next::Regular { backoff_until: now },
            waits: Waits::default(),
            not_before: now,
            backoff: Backoff::new(),
            hedges: 0,
            overtaken_by: None,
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

    /// Returns the endpoint of the response that [`Self::next_success`] has just returned.
    pub(crate) fn responder(&self) -> Arc<Endpoint> {
        self.latest.clone().expect("an attempt has ended")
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
            let ended = next_event(&mut self.in_flight, &mut self.waits);
            let ended = match next_start.or(is_hedged.then_some(self.deadline)) {
                Some(wake_at) => timeout_at(wake_at, ended).await.ok(),
                None => Some(ended.await),
            };

            match ended {
                Some(Event::AttemptEnded(position, result)) => {
                    if let Some(settled) = self.end_attempt(position, result) {
                        self.waits = Waits::default();
                        return settled;
                    }
                }
                None if next_start.is_none() => return Err(self.failure()),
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

    /// Sends the attempts that are due. Returns the time of the next attempt, unless that is after the
    /// deadline.
    fn send_if_due(&mut self) -> Result<Option<Instant>, ClientError> {
        loop {
            let now = Instant::now();
            let is_hedged = self.request.delivery == Delivery::Hedged;
            let deadline = self.deadline;
            let in_time = |start: Instant| (start < deadline).then_some(start);

            // The attempt keeps its place in a queue only if this iteration puts the waits back.
            let mut waits = std::mem::take(&mut self.waits);
            if let Some(endpoint) = &waits.endpoint
                && now >= deadline
            {
                self.record_unsent(&endpoint.url, NOT_CONNECTED);
                return Ok(None);
            }

            let silent_at = *self.last_activity.lock() + self.hedge_delay + self.request.expected_silence();
            match self.next {
                Next::Nothing => return Ok(None),
                Next::Hedge if now < silent_at => return Ok(in_time(silent_at)),
                _ if is_hedged && now >= deadline && !self.tried.is_empty() => return Ok(None),
                _ => {}
            }

            let Choices { candidates, unresolved } = self.choices(&waits, now);
            let Some(candidate) = self.choose(&candidates, &waits, now) else {
                return Ok(self.await_addresses(unresolved, now));
            };
            let endpoint = &candidate.endpoint;

            let history = self.history(endpoint);
            let is_repeated = history.is_some();
            let mut start = history.map_or(now, |history| history.not_before).max(self.not_before);
            if let Next::Regular { backoff_until } = self.next
                && is_repeated
            {
                start = start.max(backoff_until);
            }
            if now < start {
                // Another name may get its first address before then.
                let lookup_at = self.await_addresses(unresolved, now);
                return Ok(in_time(start).into_iter().chain(lookup_at).min());
            }

            if let Some(check_at) = self.wait_for_connection(&mut waits, endpoint, now) {
                self.waits = waits;
                return Ok(Some(check_at.min(deadline)));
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
            self.send(candidate, waits.into_permit(), kind, candidates.len() + unresolved.len())?;
        }
    }

    fn history(&self, endpoint: &Arc<Endpoint>) -> Option<&History> {
        self.tried.iter().find(|history| history.endpoint == *endpoint)
    }

    /// Returns the endpoints that may get an attempt, and the names that may still get an address.
    fn choices(&self, waits: &Waits, now: Instant) -> Choices {
        let mut choices = self.client.route(self.request.routing_key.as_deref(), now);

        // A pinned attempt cannot move to another endpoint. It leaves the queue of an avoided one by failing,
        // and its caller then starts again.
        let may_leave = waits.endpoint.is_some() && choices.candidates.iter().any(|other| !other.is_avoided);
        choices.candidates.retain(|candidate| {
            let history = self.history(&candidate.endpoint);
            match &self.request.delivery {
                Delivery::Hedged => history.is_none_or(|history| !history.is_excluded),
                Delivery::OnePass => history.is_none(),
                Delivery::Pinned { endpoint, .. } => {
                    history.is_none()
                        && candidate.endpoint == *endpoint
                        && !(may_leave && candidate.is_avoided)
                }
            }
        });

        if matches!(self.request.delivery, Delivery::Pinned { .. }) {
            choices.unresolved.clear();
        }
        choices
    }

    /// Returns the best endpoint for the next attempt.
    fn choose<'c>(&self, candidates: &'c [Candidate], waits: &Waits, now: Instant) -> Option<&'c Candidate> {
        let rank = |candidate: &&Candidate| {
            let endpoint = &candidate.endpoint;
            let history = self.history(endpoint);
            let in_flight = self.in_flight.iter().map(|attempt| &attempt.endpoint);
            (
                history.map_or(now, |history| history.not_before.max(now)),
                in_flight.clone().filter(|other| *other == endpoint).count(),
                candidate.is_avoided,
                // An attempt stays in its queue unless one of the criteria above prefers another endpoint.
                waits.endpoint.as_ref() != Some(endpoint),
                // Two addresses of one name may be the same node.
                in_flight.filter(|other| other.url == endpoint.url).count(),
                history.map_or(0, |history| history.attempts),
                self.preferred.as_ref() != Some(endpoint),
            )
        };

        // Of several endpoints with the same rank, this returns the first.
        candidates.iter().min_by_key(rank)
    }

    /// Waits for the names that have no address. Returns when to plan again at the latest, or `None` if no
    /// lookup can end before the deadline.
    fn await_addresses(&mut self, unresolved: Vec<Unresolved>, now: Instant) -> Option<Instant> {
        let is_retried = self.request.delivery == Delivery::Hedged && !self.client.fails_fast;
        let mut plan_at = None;
        for Unresolved { url, in_flight, next_lookup_at, failure } in unresolved {
            let has_just_failed = failure.as_ref().is_some_and(|(time, _)| *time >= self.started);
            let wait_until = match in_flight {
                _ if now >= self.deadline || (has_just_failed && !is_retried) => None,
                Some(lookup) => {
                    self.waits.wake_after(lookup);
                    Some(self.deadline)
                }
                None => (is_retried && next_lookup_at < self.deadline).then_some(next_lookup_at),
            };

            match (wait_until, &failure) {
                (Some(time), _) => plan_at = Some(plan_at.map_or(time, |earlier| time.min(earlier))),
                (None, Some((_, detail))) => self.record_unsent(&url, detail),
                (None, None) => self.record_unsent(&url, "timed out waiting for the lookup of the name"),
            }
        }
        plan_at
    }

    /// Returns when to plan again, if the attempt must wait for a permit or for a new lookup of its address.
    fn wait_for_connection(
        &self,
        waits: &mut Waits,
        endpoint: &Arc<Endpoint>,
        now: Instant,
    ) -> Option<Instant> {
        waits.select(endpoint);
        if self.request.is_queued && !waits.acquire(endpoint) {
            // The attempt must move on when the endpoint becomes avoided, or another one is restored.
            let check_at = now + self.client.hedge_delay;
            return Some(endpoint.silent_at().map_or(check_at, |silent_at| silent_at.min(check_at)));
        }

        waits.delay_dial(self.client, endpoint, self.hedge_delay, now)
    }

    /// Records why an attempt could not start, unless an attempt that did start has explained the failure.
    fn record_unsent(&mut self, url: &str, detail: &str) {
        self.error.get_or_insert_with(|| ClientError::Unreachable {
            endpoint: url.to_owned(),
            detail: detail.to_owned(),
            is_untrusted: false,
        });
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
        Some(kind)
    }

    fn send(
        &mut self,
        candidate: &Candidate,
        permit: Option<Permit>,
        kind: Kind,
        endpoints_left: usize,
    ) -> Result<(), ClientError> {
        let endpoint = candidate.endpoint.clone();
        let sent = Instant::now();
        let (node_timeout, limit) = self.time_limits(sent, endpoints_left);
        let mut request = self.request.to_http(&endpoint.url, node_timeout)?;
        self.add_headers(request.headers_mut(), candidate);
        let access = PoolAccess::new(&endpoint.pool, permit);
        let dialling = access.dialling.clone();
        request.extensions_mut().insert(access.clone());

        if self.in_flight.len() == IN_FLIGHT_MAX {
            // At the limit, cancel the oldest hedge, or else the second attempt. The cancelled one may still
            // be applied.
            let oldest_hedge = self.in_flight.iter().position(|attempt| attempt.kind != Kind::Regular);
            let cancelled = self.in_flight.remove(oldest_hedge.unwrap_or(1));
            self.has_unknown_attempt |= !cancelled.dialling.get();
        }

        let reporter =
            self.client.on_attempt.as_ref().map(|hook| {
                hook.start(&endpoint, self.reported_kind(kind), self.expect == Expect::ClusterTime)
            });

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
        self.next = if self.request.delivery == Delivery::Hedged { Next::Hedge } else { Next::Nothing };

        // Only the client's whole hedge delay makes an endpoint avoided, however early this call hedges.
        let unanswered =
            endpoint.start_request(self.client.hedge_delay + self.request.expected_silence(), sent);
        let (peers, expect, last_activity) = (&*self.client.peers, self.expect, self.last_activity.clone());
        let response = Box::pin(async move {
            let result =
                exchange(peers, request, expect, limit, &last_activity, unanswered, &access.dialling).await;

            // The attempt keeps its permit until here, even if the transport drops the request earlier.
            drop(access);
            if let Some(reporter) = reporter {
                reporter.finish(&result);
            }
            result
        });
        self.in_flight.push(Attempt {
            endpoint,
            is_discovered: candidate.cluster_id.is_some(),
            kind,
            sent: self.client.shared.clock.local_time(),
            dialling,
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
        if let Some(cluster_id) = &candidate.cluster_id {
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
        let Attempt { endpoint, is_discovered, kind, sent, .. } = self.in_flight.remove(position);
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
            return Some(Ok((
                ApiResponse { headers, body, endpoint: url, is_write: self.request.is_write },
                stream,
            )));
        }

        let mut problem = ProblemDetails::parse(status.as_u16(), &body).with_response(&url, &headers);
        if !problem.is_transient() {
            endpoint.restore();
        }
        if problem.problem_type() == ProblemType::RequestExpired {
            self.replace_cluster_time();
        }

        // A request to a discovered address names the expected cluster, and a node of another cluster
        // refuses it with 421 (Misdirected Request).
        let is_foreign = is_discovered && status == 421;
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
            let detail = "the discovered address belongs to another cluster".to_owned();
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
        if let Some(silent) = self.latest_sent() {
            let endpoint = silent.endpoint.url.to_string();
            self.record(ClientError::NoResponse { endpoint, detail: TIMED_OUT.to_owned(), is_write });
        } else if let Some(dialling) = self.in_flight.last() {
            self.record_unsent(&dialling.endpoint.url.clone(), NOT_CONNECTED);
        }

        let error = self.error.take().unwrap_or_else(|| match &self.request.delivery {
            Delivery::Pinned { endpoint, .. } => ClientError::Unreachable {
                endpoint: endpoint.url.to_string(),
                detail: "the endpoint has just failed or been silent".to_owned(),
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
