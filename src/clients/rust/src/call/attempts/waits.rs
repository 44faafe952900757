//! What the next attempt of a call can wait for before it starts: a connection, or the lookup of a name.
//! Neither wait is the silence of an endpoint, so it causes no hedge.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::Client;
use crate::pool::Permit;
use crate::routing::{Endpoint, Lookup};

/// The waits of one call. Dropping this value leaves the queue.
#[derive(Default)]
pub(super) struct Waits {
    /// The endpoint for which the attempt waits.
    pub(super) endpoint: Option<Arc<Endpoint>>,
    /// When the attempt has chosen that endpoint.
    pub(super) since: Option<Instant>,
    /// The attempt's place in that endpoint's queue.
    queued: Option<BoxFuture<'static, Option<Permit>>>,
    permit: Option<Permit>,
    /// The end of the wait for a new lookup of an old address. A later lookup does not extend it.
    dial_at: Option<Instant>,
    lookups: Vec<BoxFuture<'static, ()>>,
}

impl Waits {
    /// Chooses the endpoint of the attempt. A change of endpoint leaves the previous queue.
    pub(super) fn select(&mut self, endpoint: &Arc<Endpoint>, now: Instant) {
        if self.endpoint.as_ref() != Some(endpoint) {
            *self = Self { endpoint: Some(endpoint.clone()), since: Some(now), ..Self::default() };
        }
    }

    /// Returns whether the attempt has a permit for a connection. Otherwise it stays in the queue.
    pub(super) fn acquire(&mut self, endpoint: &Endpoint) -> bool {
        if self.permit.is_none() && self.queued.is_none() {
            self.permit = endpoint.pool.try_acquire();
            if self.permit.is_none() {
                self.queued = Some(Box::pin(endpoint.pool.acquire()));
            }
        }
        self.permit.is_some()
    }

    /// Returns until when the attempt waits for a new lookup, if it would have to dial an old address.
    pub(super) fn delay_dial(
        &mut self,
        client: &Client,
        endpoint: &Endpoint,
        hedge_delay: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let lookup = client.lookup_before_dial(endpoint, now)?;
        let dial_at = *self.dial_at.get_or_insert(lookup.started + hedge_delay);
        if now >= dial_at {
            return None;
        }

        self.lookups.clear();
        self.wake_after(lookup);
        Some(dial_at)
    }

    pub(super) fn wake_after(&mut self, lookup: Lookup) {
        self.lookups.push(Box::pin(lookup.ended()));
    }

    pub(super) fn has_lookup(&self) -> bool {
        !self.lookups.is_empty()
    }

    pub(super) fn into_permit(self) -> Option<Permit> {
        self.permit
    }

    /// Returns whether a wait has ended, so that the call should plan its attempt again.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(queued) = &mut self.queued
            && let Poll::Ready(permit) = queued.as_mut().poll(context)
        {
            (self.queued, self.permit) = (None, permit);
            return true;
        }

        let has_ended = self.lookups.iter_mut().any(|lookup| lookup.as_mut().poll(context).is_ready());
        if has_ended {
            self.lookups.clear();
        }
        has_ended
    }
}
