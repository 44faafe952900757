//! The state of a client's connection, which keeps a node from proposing the writes of a client that has
//! moved on (`docs/design/retries.md#redis-clients`).
//!
//! Such a client has sent them again elsewhere, and they have no idempotency key. After an interruption, a
//! write is therefore proposed only once its connection has confirmed that the client is *present*.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::task::Poll;

use futures_util::task::AtomicWaker;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::Router;

/// What has happened to a connection that is ending. Nothing is undone, and several can apply.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
pub enum Ending {
    /// A command has ended it. It closes after that command's reply.
    Quit = 1,
    /// The server has closed it. Its queued messages and later commands are dropped.
    Killed = 2,
    /// No reply can arrive. The commands that were received are still executed.
    Broken = 4,
    /// The client has moved on, or must do so. None of its writes is proposed.
    Left = 8,
    /// A write was refused for that reason. The connection closes without its reply.
    WriteDropped = 16,
}

/// Whether the client of one connection still waits for its commands.
#[derive(Debug, Default)]
pub struct Presence {
    /// The set of [`Ending`]s, which is empty while the connection is open.
    state: AtomicU8,
    /// The node's count of interruptions when the client was last known to be present.
    confirmed_at: AtomicU64,
    /// The node's away epoch when the connection opened, or when it last waited for a late close.
    settled_at: AtomicU64,
    /// Whether a task waits for the connection to check its socket.
    needs_check: AtomicBool,
    connection: AtomicWaker,
    /// Notifies all waiters after a check, and when the state changes.
    changed: Notify,
}

impl Presence {
    /// Records that the connection has just opened.
    pub fn open(&self, router: &Router) {
        self.renew(router);
        self.settle(router.away_epoch());
    }

    /// Adds to the state of the connection.
    pub fn record(&self, ending: Ending) {
        self.state.fetch_or(ending as u8, Release);
        self.changed.notify_waiters();
    }

    /// Returns whether this has happened to the connection.
    #[inline]
    pub fn has(&self, ending: Ending) -> bool {
        self.state.load(Acquire) & ending as u8 != 0
    }

    /// Waits until one of these has happened to the connection.
    pub async fn await_any(&self, endings: &[Ending]) {
        self.until(|| endings.iter().any(|&ending| self.has(ending))).await;
    }

    /// Returns whether [`Self::check`] must precede the client's next command.
    #[inline]
    pub fn is_in_doubt(&self, router: &Router) -> bool {
        router.is_away() || self.is_outdated(router)
    }

    /// Like [`Self::is_in_doubt`], but only for the interruptions that the node has counted.
    #[inline]
    pub fn is_outdated(&self, router: &Router) -> bool {
        self.has(Ending::Left) || self.confirmed_at.load(Acquire) != router.interruption_count()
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
        !self.has(Ending::Left) && !has_left.await
    }

    /// Runs a request of the client. Returns `None` when one of its writes needs the socket checked. The
    /// caller then calls [`Self::record_check`], and attends the request again.
    #[inline]
    pub fn attend<F: Future>(&self, mut request: Pin<&mut F>) -> impl Future<Output = Option<F::Output>> {
        poll_fn(move |cx| {
            if let Poll::Ready(output) = request.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            self.connection.register(cx.waker());
            if self.needs_check.load(Acquire) { Poll::Ready(None) } else { Poll::Pending }
        })
    }

    /// Passes the result of a check to the writes that wait for it.
    pub fn record_check(&self, has_left: bool) {
        if has_left {
            self.record(Ending::Left);
        }
        self.needs_check.store(false, Release);
        self.changed.notify_waiters();
    }

    /// Runs a request that is dropped when its client leaves, as over HTTP. Its writes would otherwise live
    /// on in the batches that they have joined.
    pub async fn attend_until_dropped<F: Future>(
        &self,
        router: &Router,
        mut request: Pin<&mut F>,
        has_left: impl Fn() -> bool,
    ) -> F::Output {
        let mut unfinished = Unfinished(Some(self));
        self.renew(router);

        let output = loop {
            match self.attend(request.as_mut()).await {
                Some(output) => break output,
                None => self.record_check(has_left()),
            }
        };
        unfinished.0 = None;
        output
    }

    #[inline]
    pub(super) fn predates(&self, away_epoch: u64) -> bool {
        self.settled_at.load(Acquire) < away_epoch
    }

    pub(super) fn settle(&self, away_epoch: u64) {
        self.settled_at.store(away_epoch, Release);
    }

    pub(super) fn request_check(&self) {
        self.needs_check.store(true, Release);
        self.connection.wake();
    }

    pub(super) async fn await_check(&self, deadline: Instant) {
        let checked = self.until(|| self.has(Ending::Left) || !self.needs_check.load(Acquire));
        let _ = timeout_at(deadline, checked).await;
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
struct Unfinished<'a>(Option<&'a Presence>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some(presence) = self.0 {
            presence.record(Ending::Left);
        }
    }
}
