//! Calls: how one operation of the application (a *call*) becomes HTTP requests (*attempts*) at several
//! endpoints. A call retries after a failure. If its attempts are silent, it may also *hedge*: send another
//! without waiting for them to fail. The rules are in `docs/reference/http-clients.md`.
//!
//! This file has the entry points. [`attempts`] has the loop that all of them run.

mod attempt;
mod attempts;
mod backoff;
mod cluster_clock;
#[cfg(test)]
mod fake_nodes;
mod hedge_budget;
mod hook;
mod probe;
mod quick_calls;
mod shared_reads;

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::attempt::Expect;
pub(crate) use self::attempts::Call;
pub(crate) use self::backoff::Backoff;
pub(crate) use self::cluster_clock::ClusterClock;
pub(crate) use self::hedge_budget::HedgeBudget;
pub(crate) use self::hook::AttemptHook;
pub use self::hook::{AttemptKind, AttemptReport, AttemptResult};
pub(crate) use self::probe::SharedProbes;
pub(crate) use self::quick_calls::QuickCalls;
pub(crate) use self::shared_reads::{Served, SharedReads};
use crate::request::Delivery;
use crate::routing::Endpoint;
use crate::{ApiRequest, ApiResponse, Client, ClientError, Outcome, ResponseBody, after};

/// The longest timeout of a write with an idempotency key. Such a write states until when the cluster may
/// execute it, and the cluster refuses a time that is more than ten minutes ahead.
const WRITE_TIMEOUT_MAX: Duration = Duration::from_secs(9 * 60);
/// A short timeout never reduces the hedge delay of a call below this.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(20);

impl Client {
    /// Sends a request and reads the entire response. See [`ApiRequest`] for when it is retried.
    ///
    /// # Errors
    /// The cluster's refusal, or the reason why no node could be reached.
    pub async fn call(&self, request: &ApiRequest) -> Result<ApiResponse, ClientError> {
        Ok(self.begin(request, Expect::Body).await?.next_success().await?.0)
    }

    /// Sends a request with a streaming response, and returns the response body.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn open(&self, request: &ApiRequest) -> Result<ResponseBody, ClientError> {
        Ok(self.open_stream(request).await?.1)
    }

    /// Like [`Self::open`], and also returns the endpoint that has responded.
    pub(crate) async fn open_stream(
        &self,
        request: &ApiRequest,
    ) -> Result<(Arc<Endpoint>, ResponseBody), ClientError> {
        // A stream holds its connection for long, so it must not delay other calls.
        let request = request.clone().unqueued();
        let mut call = self.begin(&request, Expect::Stream).await?;
        let (_, stream) = call.next_success().await?;
        Ok((call.responder(), stream.unwrap_or_default()))
    }

    /// Like [`Self::call`], and parses the body. A malformed body counts as a lost response.
    pub(crate) async fn call_json<T: DeserializeOwned>(
        &self,
        request: &ApiRequest,
    ) -> Result<T, ClientError> {
        Ok(self.begin(request, Expect::Body).await?.next_json().await?.0)
    }

    /// Prepares a call. A write with an idempotency key states until when it may be executed, in cluster
    /// time. If the client's estimate of that time is missing or outdated, this first requests it with a
    /// probe of `/readyz`.
    pub(crate) async fn begin<'a>(
        &'a self,
        request: &'a ApiRequest,
        expect: Expect,
    ) -> Result<Call<'a>, ClientError> {
        let mut timeout = request.timeout.unwrap_or(self.timeout);
        if request.has_idempotency_key {
            timeout = timeout.min(WRITE_TIMEOUT_MAX);
        }
        let deadline = after(timeout.saturating_add(request.wait));
        let token = self.token.header(deadline).await?;

        let mut responder = None;
        if request.has_idempotency_key && !self.shared.clock.is_current() {
            match Box::pin(self.probe(request, request.delivery.clone(), deadline)).await {
                Ok(endpoint) => responder = Some(endpoint),
                // A request that tries each endpoint once (`OnePass`) is sent although the probe was
                // refused, because the refusal of the write is more specific, such as that the cluster has
                // not been bootstrapped. If the write succeeds instead, its idempotency record has the
                // default TTL.
                Err(ClientError::Rejected(_)) if request.delivery == Delivery::OnePass => {}
                Err(error) => return Err(error),
            }
        }

        Ok(Call::new(self, request, token, expect, timeout, deadline).preferring(responder))
    }

    /// Returns the hedge delay of a call with this timeout, which leaves a short call time for its hedges.
    fn hedge_delay_within(&self, timeout: Duration) -> Duration {
        self.hedge_delay.min((timeout / 3).max(HEDGE_DELAY_MIN))
    }

    /// Returns the counter of the request's kind, unless the call neither counts nor hedges early after quick
    /// calls.
    fn quick_calls_of(&self, request: &ApiRequest, expect: Expect) -> Option<&QuickCalls> {
        let is_ordinary =
            request.delivery == Delivery::Hedged && request.wait.is_zero() && expect == Expect::Body;
        let of_kind = if request.is_write { &self.shared.quick_writes } else { &self.shared.quick_reads };
        (self.counts_quick_calls && is_ordinary).then_some(of_kind)
    }

    /// Sends a write that must not be hedged. To avoid a silent node, it first sends a hedged probe, and
    /// then sends the write to the node that has responded. After a transient failure it starts again, if
    /// the write is idempotent or was not applied.
    pub(crate) async fn call_unhedged(
        &self,
        request: &ApiRequest,
        node_timeout: Duration,
        deadline: Instant,
    ) -> Result<ApiResponse, ClientError> {
        // Each attempt below is a call of its own, but all must have the same token.
        let client = self.clone().token(self.token.header(deadline).await?);

        let mut backoff = Backoff::new();
        let mut failure: Option<ClientError> = None;
        loop {
            let endpoint = match self.probe(request, Delivery::Hedged, deadline).await {
                Ok(endpoint) => endpoint,
                Err(error) => return Err(failure.unwrap_or(error)),
            };

            // The `Retry-After` of a 503 applies only to the endpoint that sent it. The probe chooses that
            // endpoint again if there is no other.
            if let Some(ClientError::Rejected(problem)) = &failure
                && problem.status == 503
                && problem.endpoint == *endpoint.url
                && let Some(retry_at) = problem.retry_after().map(after)
            {
                if retry_at >= deadline {
                    return Err(ClientError::Rejected(problem.clone()));
                }
                sleep_until(retry_at).await;
            }

            let mut attempt = request.clone().timeout(deadline.saturating_duration_since(Instant::now()));
            attempt.delivery = Delivery::Pinned { endpoint, node_timeout, response_timeout: Duration::MAX };
            attempt.is_retry = failure.is_some();
            let error = match client.call(&attempt).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            let may_repeat = request.is_repeatable() || error.outcome() == Outcome::NotApplied;
            let is_final = !error.is_temporary() || !may_repeat;
            let retry_at = after(backoff.pause().max(error.delay_for_all_endpoints()));
            let error = error.following(failure);
            if is_final || retry_at >= deadline {
                return Err(error);
            }

            failure = Some(error);
            backoff.double();
            sleep_until(retry_at).await;
        }
    }
}

#[cfg(test)]
mod application_tests;
#[cfg(test)]
mod endpoint_tests;
#[cfg(test)]
mod load_tests;
#[cfg(test)]
mod lock_tests;
#[cfg(test)]
mod quick_call_tests;
#[cfg(test)]
mod shared_read_tests;
#[cfg(test)]
mod tests;
