//! The context that every read and every send of a write requires (`docs/design/retries.md#late-commands`).
//!
//! Work for several clients has the [joined](Requesters::joined) requesters of all. It is refused as a whole
//! if one of them has left, and then retried for each separately.

use std::sync::Arc;

use quorate_api::error::{Error, ErrorKind, Result};
use quorate_primitives::{Few, GroupId, mutant};
use tokio::time::{Instant, sleep_until};

use super::namespace_identity::Names;
use super::presence::{Ending, Presence};
use super::{Router, wait_deadline};
use crate::limits::{LATE_CLOSE_WAIT, NO_LEADER_RETRY_AFTER_MS, PRESENCE_CHECK_TIMEOUT};

/// Until when, and for whom, the node works on a request.
#[derive(Debug, Clone, Copy)]
pub struct RequestContext<'a> {
    /// When the request times out, unless progress extends that.
    pub deadline: Instant,
    /// The clients that wait for it.
    pub requesters: &'a Requesters,
}

impl RequestContext<'_> {
    /// Returns the context of work that has no client, or that must be completed even if its client leaves.
    pub fn internal(deadline: Instant) -> Self {
        Requesters::NONE.until(deadline)
    }

    /// Returns the context of a step of this request that has its own deadline.
    #[must_use]
    pub fn until(self, deadline: Instant) -> Self {
        Self { deadline, ..self }
    }
}

/// The clients for which some work is done.
#[derive(Debug, Clone)]
pub struct Requesters {
    /// Empty for internal work, and for an HTTP request that may be executed late: a read, or a write with an
    /// idempotency key.
    presences: Few<Arc<Presence>>,
    /// Set for one request that refers to namespaces by name.
    pub(crate) names: Option<Arc<Names>>,
}

impl Requesters {
    /// No client.
    pub const NONE: &'static Self = {
        static NONE: Requesters = Requesters { presences: Few::new(), names: None };
        &NONE
    };

    /// Returns one client.
    pub fn of(presence: Arc<Presence>) -> Self {
        Self { presences: Few::from([presence]), names: None }
    }

    /// Returns the clients of several requests, whose names have been checked.
    pub fn joined<'a>(all: impl IntoIterator<Item = &'a Self>) -> Self {
        Self {
            presences: all.into_iter().flat_map(|one| one.presences.iter().cloned()).collect(),
            names: None,
        }
    }

    /// Adds the clients of another request, whose names have been checked.
    #[inline]
    pub(crate) fn add(&mut self, other: &Self) {
        self.presences.extend(other.presences.iter().cloned());
    }

    /// Returns the context of a request of these clients.
    #[inline]
    pub fn until(&self, deadline: Instant) -> RequestContext<'_> {
        RequestContext { deadline, requesters: self }
    }

    /// Has each client's connection check its socket, and waits for the results.
    pub async fn check_sockets(&self, deadline: Instant) {
        for presence in &self.presences {
            presence.request_check();
        }

        // A connection whose request has timed out does not respond, and must not hold up the others.
        let checked_by = deadline.min(Instant::now() + PRESENCE_CHECK_TIMEOUT);
        for presence in &self.presences {
            presence.await_check(checked_by).await;
        }
    }

    /// Refuses the work if a client is known to have left. Its connection then closes without a reply.
    ///
    /// # Errors
    /// `not-ready`, not applied.
    pub fn check(&self) -> Result<()> {
        let mut result = Ok(());
        for presence in self.presences.iter().filter(|presence| presence.has(Ending::Left)) {
            presence.record(Ending::WriteDropped);
            result = Err(not_proposed("the client has left, or this node is no longer the Sentinel master"));
        }
        result
    }

    #[inline]
    fn predate(&self, away_epoch: u64) -> bool {
        self.presences.iter().any(|presence| presence.predates(away_epoch)) && !mutant!(TrustLateInput)
    }
}

impl Router {
    /// Refuses a write to this group if one of its clients has left during an interruption.
    ///
    /// # Errors
    /// `not-ready`, not applied.
    #[inline]
    pub async fn confirm_for(&self, group: GroupId, context: RequestContext<'_>) -> Result<()> {
        if !self.doubts_requesters(context.requesters, group) {
            return Ok(());
        }
        // Boxing keeps the timers out of the future of every write.
        Box::pin(self.confirm_requesters(context)).await.map_err(|refusal| refusal.group(group))
    }

    #[inline]
    fn doubts_requesters(&self, requesters: &Requesters, group: GroupId) -> bool {
        !requesters.presences.is_empty()
            && (self.is_away()
                || self.has_long_outage(group)
                || requesters.presences.iter().any(|one| one.is_outdated(self))
                || self.may_have_late_input(requesters))
    }

    /// Returns whether this is the first write on a connection that predates the node's last return. Its
    /// client may have given up meanwhile, and left it to its kernel to retransmit the write and the close.
    #[inline]
    pub(crate) fn may_have_late_input(&self, requesters: &Requesters) -> bool {
        requesters.predate(self.return_epoch())
    }

    /// Waits until the node knows whether it was replaced, and has the clients checked. The error is not
    /// applied.
    async fn confirm_requesters(&self, context: RequestContext<'_>) -> Result<()> {
        let RequestContext { deadline, requesters } = context;
        if !self.await_return(deadline).await {
            return Err(not_proposed(
                "this node was paused or cut off, and has not reached the meta group since",
            ));
        }

        let away_epoch = self.away_epoch();
        if requesters.predate(away_epoch) {
            sleep_until(wait_deadline(deadline).min(Instant::now() + LATE_CLOSE_WAIT)).await;
            for presence in &requesters.presences {
                presence.settle(away_epoch);
            }
        }

        for presence in &requesters.presences {
            presence.renew(self);
        }
        requesters.check_sockets(deadline).await;
        requesters.check()
    }
}

fn not_proposed(why: &str) -> Error {
    Error::not_applied(ErrorKind::NotReady, format!("the write was not executed, because {why}; try again"))
        .retry_after_ms(NO_LEADER_RETRY_AFTER_MS)
}
