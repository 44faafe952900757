//! One connection of a link, and its replacement (*renewal*) after a change of certificates. A link holds
//! the send queue and the pending calls for one lane (class of traffic) to one peer, and outlives its
//! connections.
//!
//! After such a change the old connection still works, so no call needs to fail. Once the new one is open,
//! the old one is *retired*: it sends what was queued, followed by an *echo* (a call to which the peer's
//! transport responds at once), and stays open until its calls have ended. The new one starts to send when
//! the echo has returned, so the peer handles all calls in order.

use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use super::super::dial::Dialled;
use super::super::pending_calls::CallResult;
use super::super::renewal;
use super::super::send_queue::SendQueue;
use super::{Link, Source, take_frames};
use crate::limits::{PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX};
use crate::peer::identity::quarantine;
use crate::peer::wire::connection::{CloseReason, ConnectionEnd, drive};
use crate::peer::wire::frame::{FrameKind, PeerFrame};
use crate::peer::{CallError, Lane};
use crate::tls::Session;

/// The calling end of one connection. Until it is retired, it sends the frames in the queue of its link.
pub(super) struct OutboundConnection {
    link: Arc<Link>,
    /// Starts the renewal.
    reopen: Notify,
    is_renewing: AtomicBool,
    retired: OnceLock<Retired>,
}

/// The remaining work of a retired connection.
struct Retired {
    /// The numbers of the calls that it must complete, including the final echo.
    calls: RangeInclusive<u64>,
    queue: Mutex<SendQueue>,
    wake: Notify,
}

impl OutboundConnection {
    pub(super) fn new(link: Arc<Link>) -> Arc<Self> {
        let is_renewing = AtomicBool::new(false);
        Arc::new(Self { link, reopen: Notify::new(), is_renewing, retired: OnceLock::new() })
    }

    /// Returns the future that runs the connection until it ends.
    pub(super) fn run(self: Arc<Self>, mut dialled: Dialled) -> BoxFuture<'static, CloseReason> {
        Box::pin(
            async move { drive(&mut dialled.stream, &mut dialled.reader, &*self, &self.link.context).await },
        )
    }

    pub(super) fn is_renewing(&self) -> bool {
        self.is_renewing.load(Ordering::Relaxed)
    }

    /// Waits until a certificate has changed and a new connection from `source` is open. If the peer opens
    /// the connections (`Source::Reverse`), this only requests a new one and never returns; the link then
    /// receives that connection like any other.
    pub(super) async fn renewal(&self, session: Option<Arc<Session>>, source: &Source) -> Dialled {
        if session.is_none() {
            return pending().await;
        }

        let relay = if let Source::Dial(hop) = source { hop.relay } else { None };
        let start = || self.reopen.notify_one();
        tokio::select! {
            never = renewal::schedule(&self.link.context, session, self.link.node, relay, start) => match never {},
            dialled = self.reopen_on_request(source) => dialled,
        }
    }

    async fn reopen_on_request(&self, source: &Source) -> Dialled {
        let link = &self.link;
        self.reopen.notified().await;
        self.is_renewing.store(true, Ordering::Relaxed);

        // The peer may not have the new CA yet. This connection stays in use until an attempt succeeds.
        loop {
            if *source == Source::Reverse {
                link.state.lock().queue.push_first(PeerFrame::control(FrameKind::Reopen, Bytes::new()));
                link.wake.notify_one();
                sleep(link.context.dial_timeout(link.node)).await;
                continue;
            }

            match link.open(source).await {
                Ok(dialled) => return dialled,
                Err(failure) => tracing::warn!(
                    node = link.node,
                    lane = ?link.lane,
                    error = %failure.error,
                    "cannot renew a peer connection; it keeps the previous certificate"
                ),
            }
            sleep(link.context.tuning.keepalive).await;
        }
    }

    /// Retires this connection, whose future is `running`. Returns when the next one may start to send.
    pub(super) async fn retire(self: Arc<Self>, mut running: BoxFuture<'static, CloseReason>) {
        let link = Arc::clone(&self.link);
        let echo = self.claim_queue();

        // Wait for the echo, except on the liveness lane: its status messages need no order, and must not
        // be delayed.
        if link.lane != Lane::Liveness {
            tokio::select! {
                biased;
                ended = &mut running => return self.fail_calls(&ended),
                _ = echo => {}
                () = link.stuck.notified() => return self.fail_calls(&CloseReason::Stuck),
            }
        }

        link.context.spawn_for(link.lane, async move { self.fail_calls(&running.await) });
    }

    /// Moves the queued frames from the link to this connection. Returns the result of the echo behind them.
    fn claim_queue(&self) -> oneshot::Receiver<CallResult> {
        let mut state = self.link.state.lock();
        state.last_call += 1;
        let call = state.last_call;
        let calls = state.last_retired_call + 1..=call;
        state.last_retired_call = call;

        let empty = SendQueue::new(PEER_QUEUE_MESSAGES_MAX, PEER_QUEUE_BYTES_MAX);
        let mut queue = std::mem::replace(&mut state.queue, empty);
        queue.push_last(PeerFrame { call, ..PeerFrame::control(FrameKind::Echo, Bytes::new()) });
        self.retired.get_or_init(|| Retired { calls, queue: Mutex::new(queue), wake: Notify::new() });

        // The writer may still be waiting for the link's queue.
        self.link.wake.notify_waiters();
        state.pending.add(call)
    }

    /// Fails the calls that a retired connection has not completed.
    fn fail_calls(&self, ended: &CloseReason) {
        let Some(retired) = self.retired.get() else { return };
        let mut calls = self.link.state.lock().pending.split_off(retired.calls.clone());
        let reason = format!("connection to node {}: {ended}", self.link.node);
        calls.fail_all(&reason, &CallError::NotSent(reason.clone()));
    }
}

impl ConnectionEnd for OutboundConnection {
    fn wake(&self) -> &Notify {
        self.retired.get().map_or(&self.link.wake, |retired| &retired.wake)
    }

    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), CloseReason> {
        let Some(retired) = self.retired.get() else { return self.link.take(batch) };
        let mut state = self.link.state.lock();
        if !state.pending.has_any(retired.calls.clone()) {
            return Err(CloseReason::Renewed);
        }

        take_frames(&mut retired.queue.lock(), &mut state.pending, batch);
        Ok(())
    }

    fn keepalive(&self) {
        match self.retired.get() {
            Some(retired) => retired.queue.lock().signal(FrameKind::Keepalive, &retired.wake),
            None => self.link.keepalive(),
        }
    }

    fn record_contact(&self, bytes: usize) {
        self.link.record_contact(bytes);
    }

    fn record_fragment(&self, call: u64) {
        self.link.record_fragment(call);
    }

    fn receive(&self, frame: PeerFrame) -> Result<(), CloseReason> {
        let retired = self.retired.get();
        match (frame.kind, retired) {
            (FrameKind::Reopen, _) => self.reopen.notify_one(),
            // A challenge requests proof that this process runs. The peer matches the response to the
            // connection, so it must not go through the link's queue.
            (FrameKind::Challenge, Some(retired)) => {
                retired.queue.lock().push_first(quarantine::respond(&self.link.context, &frame));
            }
            _ => self.link.receive(frame)?,
        }

        // The writer closes a retired connection after its last response.
        if let Some(retired) = retired {
            retired.wake.notify_one();
        }
        Ok(())
    }
}
