//! Keeps a node from proposing the writes of a client that has moved on
//! (`docs/design/retries.md#redis-clients`).
//!
//! Such a client has sent them again elsewhere, and they have no idempotency key. After an interruption, a
//! write is therefore proposed only once its connection has confirmed that the client is *present*.
//!
//! A task-local names the clients for which the current task works. A task that executes the requests of
//! several clients is refused as a whole if one of them is gone, and then retries them separately.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Poll;

use futures_util::task::AtomicWaker;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_primitives::{Few, GroupId};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::Router;
use crate::limits::{NO_LEADER_RETRY_AFTER_MS, PRESENCE_CHECK_TIMEOUT};

tokio::task_local! {
    static REQUESTERS: Requesters;
}

/// Whether the client of one connection still waits for its commands.
#[derive(Debug, Default)]
pub struct Presence {
    /// The node's count of interruptions when the client was last known to be present.
    confirmed_at: AtomicU64,
    is_gone: AtomicBool,
    has_dropped_write: AtomicBool,
    /// Whether a task waits for the connection to check its socket.
    needs_check: AtomicBool,
    connection: AtomicWaker,
    /// Notifies all waiters after a check, and when the client is gone.
    changed: Notify,
}

impl Presence {
    /// Returns whether [`Self::check`] must precede the client's next command.
    #[inline]
    pub fn is_in_doubt(&self, router: &Router) -> bool {
        router.is_away() || self.is_outdated(router)
    }

    /// Like [`Self::is_in_doubt`], but only for the interruptions that the node has counted.
    #[inline]
    pub fn is_outdated(&self, router: &Router) -> bool {
        self.is_gone() || self.confirmed_at.load(Acquire) != router.interruption_count()
    }

    /// Records that the client has just sent new commands, which earlier interruptions do not concern.
    #[inline]
    pub fn renew(&self, router: &Router) {
        self.confirmed_at.store(router.interruption_count(), Release);
    }

    /// Returns whether the client is present, once the node knows whether it was replaced.
    pub async fn check(&self, router: &Router, has_left: impl Future<Output = bool>) -> bool {
        router.await_return(Instant::now() + router.request_timeout()).await;
        self.renew(router);
        !self.is_gone() && !has_left.await
    }

    /// Runs a request of the client. Returns `None` when one of its writes needs the socket checked. The
    /// caller then calls [`Self::record_check`], and attends the request again.
    #[inline]
    pub fn attend<F: Future>(
        self: &Arc<Self>,
        mut request: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        let attended = poll_fn(move |cx| {
            if let Poll::Ready(output) = request.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            self.connection.register(cx.waker());
            if self.needs_check.load(Acquire) { Poll::Ready(None) } else { Poll::Pending }
        });
        Requesters(Few::from([self.clone()])).scope(attended)
    }

    /// Passes the result of a check to the writes that wait for it.
    pub fn record_check(&self, has_left: bool) {
        self.is_gone.fetch_or(has_left, Release);
        self.needs_check.store(false, Release);
        self.changed.notify_waiters();
    }

    /// Runs a request that is dropped when its client leaves, as over HTTP. Its writes would otherwise live
    /// on in the batches that they have joined.
    pub async fn attend_until_dropped<F: Future>(router: &Router, mut request: Pin<&mut F>) -> F::Output {
        let mut unfinished = Unfinished(None);
        let presence = unfinished.0.insert(Arc::default());
        presence.renew(router);

        let output = loop {
            match presence.attend(request.as_mut()).await {
                Some(output) => break output,
                None => presence.record_check(false),
            }
        };
        unfinished.0 = None;
        output
    }

    /// Stops all further proposals for the client.
    pub fn end(&self) {
        self.is_gone.store(true, Release);
        self.changed.notify_waiters();
    }

    /// Waits until the client is gone.
    pub async fn ended(&self) {
        self.until(|| self.is_gone()).await;
    }

    /// Returns whether a write was refused because the client is gone.
    #[inline]
    pub fn has_dropped_write(&self) -> bool {
        self.has_dropped_write.load(Acquire)
    }

    #[inline]
    fn is_gone(&self) -> bool {
        self.is_gone.load(Acquire)
    }

    async fn until(&self, is_met: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_met() {
                return;
            }
            changed.await;
        }
    }
}

/// Ends the presence of a client whose request is dropped before its end.
struct Unfinished(Option<Arc<Presence>>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        if let Some(presence) = &self.0 {
            presence.end();
        }
    }
}

/// The clients for which some work is done. There are none for internal work, nor for HTTP requests with an
/// idempotency key.
#[derive(Debug, Clone, Default)]
pub struct Requesters(Few<Arc<Presence>>);

impl Requesters {
    /// Returns those of the current task.
    pub fn current() -> Self {
        REQUESTERS.try_with(Self::clone).unwrap_or_default()
    }

    /// Returns those of several requests.
    pub fn joined<'a>(all: impl Iterator<Item = &'a Self>) -> Self {
        Self(all.flat_map(|requesters| requesters.0.iter().cloned()).collect())
    }

    /// Adds those of the current task.
    #[inline]
    pub(crate) fn add_current(&mut self) {
        let _ = REQUESTERS.try_with(|current| self.0.extend(current.0.iter().cloned()));
    }

    /// Runs work for these clients.
    #[inline]
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        REQUESTERS.scope(self, work)
    }

    /// Has each client's connection check its socket, and waits for the results.
    pub async fn check_sockets(&self, deadline: Instant) {
        for presence in &self.0 {
            presence.needs_check.store(true, Release);
            presence.connection.wake();
        }

        // A connection whose request has timed out does not respond, and must not hold up the others.
        let checked_by = deadline.min(Instant::now() + PRESENCE_CHECK_TIMEOUT);
        for presence in &self.0 {
            let checked = presence.until(|| presence.is_gone() || !presence.needs_check.load(Acquire));
            let _ = timeout_at(checked_by, checked).await;
        }
    }

    /// Refuses the work if a client is known to be gone. Its connection then closes without a reply.
    ///
    /// # Errors
    /// `not-ready`, not applied.
    pub fn check(&self) -> Result<()> {
        let mut result = Ok(());
        for presence in self.0.iter().filter(|presence| presence.is_gone()) {
            presence.has_dropped_write.store(true, Release);
            result = Err(not_proposed("the client has left, or this node is no longer the Sentinel master"));
        }
        result
    }
}

impl Router {
    /// Returns whether [`Self::confirm_requesters`] must precede a proposal of the current task.
    #[inline]
    pub(crate) fn doubts_requesters(&self, group: GroupId) -> bool {
        let has_doubt = |Requesters(all): &Requesters| {
            !all.is_empty()
                && (self.is_away()
                    || self.has_long_outage(group)
                    || all.iter().any(|one| one.is_outdated(self)))
        };
        REQUESTERS.try_with(has_doubt) == Ok(true)
    }

    /// Waits until the node knows whether it was replaced, and has the clients of the current task checked.
    /// The error is not applied.
    pub(crate) async fn confirm_requesters(&self, deadline: Instant) -> Result<()> {
        if !self.await_return(deadline).await {
            return Err(not_proposed(
                "this node was paused or cut off, and has not reached the meta group since",
            ));
        }

        let requesters = Requesters::current();
        for presence in &requesters.0 {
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
