//! When a call sends its next attempt, and to which endpoint.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::waits::Waits;
use super::{Call, History, Kind, Next};
use crate::ClientError;
use crate::call::attempt::{NOT_CONNECTED, NOT_RESOLVED};
use crate::request::Delivery;
use crate::routing::{Candidate, Choices, Endpoint, Unresolved};

/// How often a call that is due for a hedge checks the hedge budget again while that is exhausted.
const BUDGET_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Call<'_> {
    /// Sends the attempts that are due. Returns the time of the next attempt, unless that is after the
    /// deadline.
    pub(super) fn send_if_due(&mut self) -> Result<Option<Instant>, ClientError> {
        loop {
            let now = Instant::now();
            let is_hedged = self.request.delivery == Delivery::Hedged;
            let deadline = self.deadline;
            let in_time = |start: Instant| (start < deadline).then_some(start);

            if now >= deadline
                && let Some(endpoint) = self.waits.endpoint.clone()
            {
                self.record_unsent(&endpoint.url, NOT_CONNECTED);
                self.cancel_waits();
                return Ok(None);
            }

            // The attempt keeps its place in a queue only if this iteration puts the waits back.
            let mut waits = std::mem::take(&mut self.waits);

            let silent_at =
                *self.last_activity.lock() + self.next_hedge_delay() + self.request.expected_silence();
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
            self.send(candidate, waits, kind, candidates.len() + unresolved.len())?;
        }
    }

    fn next_hedge_delay(&self) -> Duration {
        match self.quick_calls {
            Some(quick_calls) if self.hedges == 0 => quick_calls.first_hedge_delay(self.hedge_delay),
            _ => self.hedge_delay,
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
                (None, None) => self.record_unsent(&url, NOT_RESOLVED),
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
        waits.select(endpoint, now);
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
}
