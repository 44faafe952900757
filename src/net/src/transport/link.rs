//! A link: one lane to one peer, with its pending calls and its connection.
//!
//! ```text
//! Idle ──first call──▶ Dialling ──welcome──▶ Connected
//!   ▲                      │ failed              │ broke
//!   └─no calls for long─── Down ◀────────────────┘      Down reconnects automatically, with backoff
//! ```
//! Calls wait while Dialling or Connected, and fail at once while Down. One lock protects both the queue and
//! the pending calls, so it is always known whether a call's frame was handed to the socket, and `NotSent` is
//! reported only if it was not.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::NodeId;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::connection::{CloseReason, drive};
use super::context::{TransportContext, stopped};
use super::dial::{Dialled, NoConnection, dial};
use super::failure_detector::FailureDetector;
use super::frame::{FrameKind, PeerFrame};
use super::handshake::{Hello, PROTOCOL_VERSION};
use super::options::{BACKOFF_MAX, BACKOFF_MIN, FRAGMENT_TIMEOUT};
use super::pending_calls::{CallResult, Pending, result_of};
use super::send_queue::SendQueue;
use super::stats::PeerStats;
use super::{CallError, Lane, Service};
use crate::limits::{PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX};

/// Whether later calls on the same link may overtake a large call.
#[derive(Debug, Clone, Copy)]
pub(super) enum CallOrder {
    Ordered,
    Unordered,
}

/// The outbound connection to one peer for one lane (traffic class).
#[derive(Debug)]
pub(super) struct Link {
    context: Arc<TransportContext>,
    detector: Arc<FailureDetector>,
    node: NodeId,
    addr: String,
    lane: Lane,
    state: Mutex<LinkState>,
    wake: Notify,
    stop: watch::Sender<bool>,
}

impl Link {
    pub(super) fn new(
        context: Arc<TransportContext>,
        detector: Arc<FailureDetector>,
        node: NodeId,
        addr: &str,
        lane: Lane,
    ) -> Self {
        let state = LinkState {
            phase: LinkPhase::Idle,
            queue: SendQueue::new(PEER_QUEUE_MESSAGES_MAX, PEER_QUEUE_BYTES_MAX),
            pending: Pending::default(),
            last_call: 0,
            last_used: Instant::now(),
            announced: 0,
        };
        let (wake, stop) = (Notify::new(), watch::Sender::new(false));
        Self { context, detector, node, addr: addr.to_owned(), lane, state: Mutex::new(state), wake, stop }
    }

    /// Queues a call, and starts to connect if the link is idle.
    pub(super) fn call(
        self: &Arc<Self>,
        service: Service,
        body: Bytes,
        order: CallOrder,
    ) -> Result<WaitingCall, CallError> {
        let mut state = self.state.lock();
        state.last_used = Instant::now();
        let dial = match &state.phase {
            LinkPhase::Down(error) => return Err(error.clone()),
            LinkPhase::Closed => return Err(CallError::NotSent("the link to the peer is closed".into())),
            LinkPhase::Idle => true,
            LinkPhase::Dialling | LinkPhase::Connected => false,
        };
        let waiting = self.enqueue(&mut state, service, body, order)?;
        if dial {
            self.dial(&mut state);
        }
        drop(state);
        self.wake.notify_one();
        Ok(waiting)
    }

    fn enqueue(
        self: &Arc<Self>,
        state: &mut LinkState,
        service: Service,
        body: Bytes,
        order: CallOrder,
    ) -> Result<WaitingCall, CallError> {
        let call = state.last_call + 1;
        let full = || CallError::NotSent(format!("the send queue for node {} is full", self.node));
        if state.pending.len() >= PEER_QUEUE_MESSAGES_MAX {
            return Err(full());
        }
        let frame = PeerFrame { kind: FrameKind::Call, service, call, body };
        let queued = match order {
            CallOrder::Ordered => state.queue.push(frame),
            CallOrder::Unordered => state.queue.push_unordered(frame),
        };
        queued.map_err(|_| full())?;
        state.last_call = call;
        Ok(WaitingCall { link: Arc::clone(self), call, result: state.pending.add(call), done: false })
    }

    pub(super) fn is_connected(&self) -> bool {
        self.state.lock().phase == LinkPhase::Connected
    }

    /// Queues a heartbeat on an open connection, unless other frames are queued. If the link is idle and
    /// `dial` is `true`, starts to connect.
    pub(super) fn send_heartbeat(self: &Arc<Self>, dial: bool) {
        let mut state = self.state.lock();
        match state.phase {
            LinkPhase::Connected => state.queue.heartbeat(&self.wake),
            LinkPhase::Idle if dial => self.dial(&mut state),
            _ => {}
        }
    }

    /// Connects, and reconnects for a while, as if a call had been made.
    pub(super) fn connect(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.last_used = Instant::now();
        if state.phase == LinkPhase::Idle {
            self.dial(&mut state);
        }
    }

    /// Queues a stall notice on an open connection, unless other frames are queued.
    pub(super) fn send_stall_notice(&self) {
        let mut state = self.state.lock();
        if state.phase == LinkPhase::Connected {
            state.queue.signal(FrameKind::Stalled, &self.wake);
        }
    }

    fn dial(self: &Arc<Self>, state: &mut LinkState) {
        state.phase = LinkPhase::Dialling;
        let task = self.context.task_monitor.essential("peer connection", Arc::clone(self).run());
        self.context.spawn_for(self.lane, task);
    }

    /// Announces the present cluster of this node to the peer, unless the hello already did.
    pub(super) fn announce_cluster(&self) {
        let mut state = self.state.lock();
        if state.phase == LinkPhase::Connected {
            self.announce(&mut state);
        }
        drop(state);
        self.wake.notify_one();
    }

    fn announce(&self, state: &mut LinkState) {
        let cluster = self.context.cluster();
        if state.announced != cluster {
            state.announced = cluster;
            let body = Bytes::copy_from_slice(&cluster.to_le_bytes());
            state.queue.push_first(PeerFrame::control(FrameKind::Cluster, body));
        }
    }

    /// Ends the link for good: its connection closes and its calls fail.
    pub(super) fn close(&self, reason: &str) {
        self.fail_calls(LinkPhase::Closed, reason, &CallError::NotSent(reason.to_owned()));
        self.stop.send_replace(true);
    }

    pub(super) fn stats(&self) -> PeerStats {
        let state = self.state.lock();
        PeerStats {
            node: self.node,
            lane: self.lane,
            connected: state.phase == LinkPhase::Connected,
            queued_messages: state.queue.len(),
            queued_bytes: state.queue.bytes(),
            outstanding: state.pending.len(),
        }
    }

    async fn run(self: Arc<Self>) {
        let mut stop = self.stop.subscribe();
        tokio::select! {
            biased;
            () = stopped(&mut stop) => {}
            () = self.keep_connected() => {}
        }
    }

    /// Connects, uses the connection and connects again, until this peer was not called for a long time.
    async fn keep_connected(&self) {
        let (node, version) = (self.context.node, PROTOCOL_VERSION);
        let hello = Hello { lane: self.lane, node, cluster: 0, expected: self.node, version };
        let mut backoff = BACKOFF_MIN;
        loop {
            match dial(&self.context, &self.addr, hello).await {
                Ok(dialled) => backoff = self.serve(dialled, backoff).await,
                Err(error) => self.dial_failed(error),
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            if self.idle_if_unused() {
                return;
            }
        }
    }

    /// Uses one connection until it ends. Returns the pause before the next attempt to connect.
    async fn serve(&self, mut dialled: Dialled, backoff: Duration) -> Duration {
        if !self.connected(dialled.announced) {
            return backoff;
        }
        tracing::info!(node = self.node, addr = self.addr, lane = ?self.lane, "connected to peer");
        let since = Instant::now();
        let ended = drive(&mut dialled.stream, &mut dialled.reader, self, &self.context).await;
        tracing::warn!(node = self.node, addr = self.addr, lane = ?self.lane, %ended, "lost connection to peer");
        let reason = format!("connection to node {}: {ended}", self.node);
        let unsent = match ended {
            CloseReason::Mismatch(mismatch) => CallError::Refused(mismatch.to_string()),
            _ => CallError::NotSent(reason.clone()),
        };
        self.fail_calls(LinkPhase::Down(unsent.clone()), &reason, &unsent);
        // After a long connection, connect again at once: whether the address still accepts connections shows
        // if the peer is gone.
        if since.elapsed() > BACKOFF_MAX { Duration::ZERO } else { backoff }
    }

    fn connected(&self, announced: u128) -> bool {
        let mut state = self.state.lock();
        if state.phase == LinkPhase::Closed {
            return false;
        }
        state.phase = LinkPhase::Connected;
        state.announced = announced;
        self.announce(&mut state);
        true
    }

    fn dial_failed(&self, NoConnection { error, connection_refused }: NoConnection) {
        if connection_refused {
            self.detector.refused(&self.context);
        }
        if self.state.lock().phase == LinkPhase::Dialling {
            tracing::warn!(node = self.node, lane = ?self.lane, %error, "cannot reach peer");
        }
        self.fail_calls(LinkPhase::Down(error.clone()), "never sent", &error);
    }

    /// Changes to another phase and fails every call: with `reason` as lost if it was sent, with `unsent` if
    /// not.
    fn fail_calls(&self, phase: LinkPhase, reason: &str, unsent: &CallError) {
        let mut state = self.state.lock();
        if state.phase == LinkPhase::Closed {
            return;
        }
        state.phase = phase;
        state.queue.clear();
        state.pending.fail_all(reason, unsent);
    }

    fn idle_if_unused(&self) -> bool {
        let mut state = self.state.lock();
        let is_unused = matches!(state.phase, LinkPhase::Down(_))
            && state.last_used.elapsed() > self.context.tuning.redial_for;
        if is_unused {
            state.phase = LinkPhase::Idle;
        }
        is_unused
    }
}

impl super::connection::ConnectionEnd for Link {
    fn wake(&self) -> &Notify {
        &self.wake
    }

    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), CloseReason> {
        let LinkState { queue, pending, .. } = &mut *self.state.lock();
        queue.take(batch, |frame| frame.kind != FrameKind::Call || pending.mark_sent(frame.call));
        if let Some(fragment) = batch.last().filter(|frame| frame.kind == FrameKind::Fragment) {
            pending.record_fragment(fragment.call);
        }
        Ok(())
    }

    fn heartbeat(&self) {
        self.state.lock().queue.heartbeat(&self.wake);
    }

    fn record_contact(&self) {
        // The liveness lane also works while the peer cannot handle calls.
        if self.lane != Lane::Liveness {
            self.detector.record_contact(&self.context);
        }
    }

    fn record_fragment(&self, call: u64) {
        self.state.lock().pending.record_fragment(call);
    }

    fn receive(&self, frame: PeerFrame) -> Result<(), CloseReason> {
        if !matches!(frame.kind, FrameKind::Response | FrameKind::Dropped) {
            return Err(CloseReason::Unexpected(frame.kind));
        }
        let call = frame.call;
        self.state.lock().pending.finish(call, result_of(frame));
        Ok(())
    }
}

/// The phase of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
enum LinkPhase {
    Idle,
    Dialling,
    Connected,
    /// The peer cannot be reached. Calls fail with this error.
    Down(CallError),
    /// The link is closed for good: the peer was removed or moved, or the transport was shut down.
    Closed,
}

/// The data that the lock of a link protects.
#[derive(Debug)]
struct LinkState {
    phase: LinkPhase,
    queue: SendQueue,
    pending: Pending,
    last_call: u64,
    last_used: Instant,
    /// The cluster id that this node announced to the peer on the present connection.
    announced: u128,
}

/// A queued call. Dropping it cancels the call: if its frame is still queued, it is not sent.
#[derive(Debug)]
pub(super) struct WaitingCall {
    link: Arc<Link>,
    call: u64,
    result: oneshot::Receiver<CallResult>,
    done: bool,
}

impl WaitingCall {
    pub(super) async fn wait(mut self, timeout: Duration) -> Result<Bytes, CallError> {
        let mut result = tokio::time::timeout(timeout, &mut self.result).await;
        while result.is_err()
            && let Some(deadline) = self.extended_deadline()
        {
            result = tokio::time::timeout_at(deadline, &mut self.result).await;
        }
        self.done = result.is_ok();
        match result {
            Ok(result) => result.unwrap_or_else(|_| Err(CallError::Lost("the peer link was closed".into()))),
            Err(_) => self.timed_out(),
        }
    }

    /// Returns a deadline in the future if the call or its response is being transferred in fragments.
    fn extended_deadline(&self) -> Option<Instant> {
        let deadline = self.link.state.lock().pending.last_fragment(self.call)? + FRAGMENT_TIMEOUT;
        (deadline > Instant::now()).then_some(deadline)
    }

    fn timed_out(&mut self) -> Result<Bytes, CallError> {
        self.done = true;
        let was_sent = self.link.state.lock().pending.cancel(self.call);
        match was_sent {
            Some(true) => Err(CallError::Lost("response timed out".into())),
            Some(false) => Err(CallError::NotSent("timed out in the send queue".into())),
            // The call's result arrived just as its timeout expired.
            None => {
                self.result.try_recv().unwrap_or_else(|_| Err(CallError::Lost("response timed out".into())))
            }
        }
    }
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        if !self.done {
            self.link.state.lock().pending.cancel(self.call);
        }
    }
}
