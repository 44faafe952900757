//! A link: the outbound connection of one lane (traffic class) to one peer, with its send queue and its
//! pending calls. The link outlives its connections, and reconnects when one breaks.
//!
//! ```text
//! Idle ──first call──▶ Dialling ──welcome──▶ Connected
//!   ▲                      │ failed              │ broke
//!   └─no calls for long─── Down ◀────────────────┘      Down reconnects automatically, with backoff
//! ```
//! Calls wait while Dialling or Connected, and fail at once while Down. One lock protects both the queue
//! and the pending calls, so it is always known whether a call's frame was handed to the socket, and
//! `NotSent` is reported only if it was not.
//!
//! The *route* to the peer is direct, through a relay node, or *in reverse*, which means that the peer
//! opens the connection. When the route changes, the link keeps its connection until one over the new route
//! is established. After a change of certificates (a *renewal*) it does the same, and also completes the
//! calls on the old connection. The control and bulk lanes carry calls. The liveness lane carries only
//! *statuses*, the periodic messages that detect failures and probe the direct route.

mod outbound;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_runtime::task_supervision::poll_only_when_woken;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use self::outbound::OutboundConnection;
use super::dial::{Dialled, FirstHop, NoConnection, dial};
use super::pending_calls::{CallResult, Pending, result_of};
use super::send_queue::SendQueue;
use crate::limits::{PEER_QUEUE_BYTES_MAX, PEER_QUEUE_MESSAGES_MAX};
use crate::peer::context::{TransportContext, stopped};
use crate::peer::health::failure_detector::FailureDetector;
use crate::peer::identity::handshake::Hello;
use crate::peer::identity::quarantine;
use crate::peer::options::{BACKOFF_MAX, BACKOFF_MIN, FRAGMENT_TIMEOUT};
use crate::peer::routing::echo::{EchoState, EchoTimer, Observation};
use crate::peer::routing::routes::Route;
use crate::peer::stats::PeerStats;
use crate::peer::wire::connection::CloseReason;
use crate::peer::wire::frame::{FrameKind, PeerFrame};
use crate::peer::{CallError, Lane, Service};

/// Whether later calls on the same link may overtake a large call.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CallOrder {
    Ordered,
    Unordered,
}

/// Where a link gets its connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    Dial(FirstHop),
    /// The peer opens them ([`Link::offer`]).
    Reverse,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dial(FirstHop { addr, relay: None }) => f.write_str(addr),
            Self::Dial(FirstHop { relay: Some(relay), .. }) => write!(f, "relayed by node {relay}"),
            Self::Reverse => f.write_str("opened by the peer"),
        }
    }
}

/// The outbound connection to one peer for one lane (traffic class).
#[derive(Debug)]
pub(crate) struct Link {
    context: Arc<TransportContext>,
    detector: Arc<FailureDetector>,
    node: NodeId,
    lane: Lane,
    source: watch::Sender<Source>,
    /// The link of the liveness lane to the same peer, which probes the direct route. `None` if this is
    /// that link.
    probe_link: Option<Arc<Link>>,
    state: Mutex<LinkState>,
    /// Wakes the connection's writer.
    wake: Notify,
    /// Signals that `LinkState::offer` has been set.
    offered: Notify,
    /// Ends the open connection when it no longer carries its calls. The connection's writer cannot do
    /// that, because it may be blocked on the socket.
    stuck: Notify,
    stop: watch::Sender<bool>,
}

impl Link {
    pub(crate) fn new(
        context: Arc<TransportContext>,
        detector: Arc<FailureDetector>,
        node: NodeId,
        addr: &str,
        lane: Lane,
        probe_link: Option<Arc<Self>>,
    ) -> Self {
        let state = LinkState {
            phase: LinkPhase::Idle,
            queue: SendQueue::new(PEER_QUEUE_MESSAGES_MAX, PEER_QUEUE_BYTES_MAX),
            pending: Pending::default(),
            last_call: 0,
            last_retired_call: 0,
            last_used: Instant::now(),
            announced: 0,
            offer: None,
            must_redial: false,
            echo: EchoTimer::default(),
            has_delivered: false,
        };

        Self {
            context,
            detector,
            node,
            lane,
            source: watch::Sender::new(Source::Dial(FirstHop::direct(addr))),
            probe_link,
            state: Mutex::new(state),
            wake: Notify::new(),
            offered: Notify::new(),
            stuck: Notify::new(),
            stop: watch::Sender::new(false),
        }
    }

    /// Sets where the connections come from.
    pub(crate) fn set_source(&self, source: &Source) {
        if *self.source.borrow() != *source {
            self.source.send_replace(source.clone());
        }
    }

    pub(crate) fn watch_source(&self) -> watch::Receiver<Source> {
        self.source.subscribe()
    }

    /// Passes a connection that the peer has opened in reverse to this link, which closes it if it needs
    /// none.
    pub(crate) fn offer(self: &Arc<Self>, connection: Dialled) {
        if *self.source.borrow() == Source::Reverse {
            self.state.lock().offer = Some(connection);
            self.offered.notify_one();
            self.connect();
        }
    }

    /// Sends a status if the connection is open.
    pub(crate) fn send_status(&self, status: &PeerFrame) {
        let mut state = self.state.lock();
        if state.phase == LinkPhase::Connected {
            state.queue.set_status(status.clone(), &self.wake);
        }
    }

    /// Like [`Self::send_status`], but does not replace a status that waits, which may be a periodic one.
    pub(crate) fn offer_status(&self, status: PeerFrame) {
        let mut state = self.state.lock();
        if state.phase == LinkPhase::Connected && !state.queue.has_status() {
            state.queue.set_status(status, &self.wake);
        }
    }

    /// Closes the open connection, if there is one, and connects again.
    pub(crate) fn redial(&self) {
        self.state.lock().must_redial = true;
        self.wake.notify_one();
    }

    /// Ends one heartbeat interval. If calls get no response, sends an *echo*, a call to which the peer's
    /// transport responds at once. If that echo is overdue, reopens the connection and returns `true`.
    ///
    /// `is_excused` says that something other than this connection would explain a delay.
    pub(crate) fn check_echo(&self, is_excused: bool) -> bool {
        let round_trip = self.context.round_trip_intervals(self.node);
        let arrived_bytes = self.detector.traffic.arrived_bytes(self.lane);
        let mut state = self.state.lock();
        if state.phase != LinkPhase::Connected {
            return false;
        }

        let last_call = state.last_call;
        match state.echo.tick(Observation { last_call, arrived_bytes, round_trip, is_excused }) {
            EchoState::NotNeeded => {}
            EchoState::Due => {
                state.last_call += 1;
                let echo =
                    PeerFrame { call: state.last_call, ..PeerFrame::control(FrameKind::Echo, Bytes::new()) };
                // If the queue is full, the echo is dropped. The response to any queued call serves the
                // same purpose.
                let _ = state.queue.push(echo);
                self.wake.notify_one();
            }
            // Request the peer's status messages at the full rate. Only they show whether it is paused, and
            // how much it has received.
            EchoState::Awaited => self.detector.monitor(&self.context),
            EchoState::Overdue => {
                self.abandon_connection();
                return true;
            }
        }
        false
    }

    /// Queues a call, and starts to connect if the link is idle.
    pub(crate) fn call(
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
            CallOrder::Unordered => {
                // Unordered calls are clients' requests, so a failure of the peer must be noticed quickly.
                self.detector.monitor(&self.context);
                state.queue.push_unordered(frame)
            }
        };
        queued.map_err(|_| full())?;
        state.last_call = call;
        Ok(WaitingCall { link: Arc::clone(self), call, result: state.pending.add(call), done: false })
    }

    /// Ends the current connection at once, even if its writer is blocked.
    pub(crate) fn abandon_connection(&self) {
        self.stuck.notify_waiters();
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().phase == LinkPhase::Connected
    }

    pub(crate) fn is_down(&self) -> bool {
        matches!(self.state.lock().phase, LinkPhase::Down(_))
    }

    pub(crate) fn has_pending_calls(&self) -> bool {
        self.state.lock().pending.len() > 0
    }

    /// Returns whether the peer has responded on this link since this method was last called.
    pub(crate) fn take_delivery(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_delivered)
    }

    /// Connects, and reconnects for a while, as if a call had been made.
    pub(crate) fn connect(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.last_used = Instant::now();
        if state.phase == LinkPhase::Idle {
            self.dial(&mut state);
        }
    }

    fn dial(self: &Arc<Self>, state: &mut LinkState) {
        state.phase = LinkPhase::Dialling;
        let task = self.context.task_monitor.essential("peer connection", Arc::clone(self).run());
        self.context.spawn_for(self.lane, task);
    }

    /// Announces the present cluster of this node to the peer, unless the hello already did.
    pub(crate) fn announce_cluster(&self) {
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
    pub(crate) fn close(&self, reason: &str) {
        self.fail_calls(LinkPhase::Closed, reason, &CallError::NotSent(reason.to_owned()));
        self.stop.send_replace(true);
    }

    pub(crate) fn stats(&self) -> PeerStats {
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

    /// Connects, uses the connection and reconnects, until the link has been unused for a long time.
    async fn keep_connected(self: &Arc<Self>) {
        let backoff_max =
            if self.lane == Lane::Liveness { self.context.probe_backoff() } else { BACKOFF_MAX };
        let mut sources = self.source.subscribe();
        let mut backoff = BACKOFF_MIN;

        loop {
            let source = sources.borrow_and_update().clone();
            let opened = tokio::select! {
                opened = self.open(&source) => opened,
                _ = sources.changed() => continue,
            };

            match opened {
                Ok(dialled) => {
                    let since = Instant::now();
                    let mut next = Some((dialled, source));
                    while let Some((dialled, source)) = next {
                        next = self.serve(dialled, &source).await;
                    }
                    // After a long-lived connection, reconnect at once. If the address no longer accepts
                    // connections, that shows that the peer is gone.
                    if since.elapsed() > BACKOFF_MAX {
                        backoff = Duration::ZERO;
                    }
                }
                Err(error) => self.dial_failed(error),
            }

            // The backoff applies to the route that has failed, so a new route ends it.
            let _ = tokio::time::timeout(backoff, sources.changed()).await;
            backoff = (backoff * 2).clamp(BACKOFF_MIN, backoff_max);

            if self.idle_if_unused() {
                return;
            }
        }
    }

    async fn open(&self, source: &Source) -> Result<Dialled, NoConnection> {
        let Source::Dial(hop) = source else {
            let offer = tokio::time::timeout(self.context.dial_timeout(self.node), self.next_offer()).await;
            let reason = || format!("node {} accepts no connections, and has not opened one", self.node);
            return offer.map_err(|_| CallError::NotSent(reason()).into());
        };
        dial(&self.context, hop, FrameKind::Hello, Hello::new(&self.context, self.lane, self.node)).await
    }

    async fn next_offer(&self) -> Dialled {
        loop {
            if let Some(offer) = self.state.lock().offer.take() {
                return offer;
            }
            self.offered.notified().await;
        }
    }

    /// Waits until the route has changed from `current` and a connection over the new one is established. In
    /// reverse, a new connection from the peer always replaces the old one.
    async fn replacement(&self, current: &Source) -> (Dialled, Source) {
        let mut sources = self.source.subscribe();
        loop {
            let source = sources.borrow_and_update().clone();
            let is_needed = source != *current || source == Source::Reverse;
            tokio::select! {
                opened = self.open(&source), if is_needed => match opened {
                    Ok(dialled) => return (dialled, source),
                    Err(_) => tokio::time::sleep(self.context.probe_backoff()).await,
                },
                _ = sources.changed() => {}
            }
        }
    }

    /// Uses one connection until it ends. Returns its replacement, if that is why it ended.
    async fn serve(self: &Arc<Self>, dialled: Dialled, source: &Source) -> Option<(Dialled, Source)> {
        if !self.connected(dialled.announced) {
            return None;
        }
        tracing::info!(node = self.node, %source, lane = ?self.lane, "connected to peer");

        let session = dialled.stream.session();
        let connection = OutboundConnection::new(Arc::clone(self));
        let mut running = Arc::clone(&connection).run(dialled);
        let (ended, replacement) = tokio::select! {
            biased;
            ended = &mut running => (ended, None),
            replacement = poll_only_when_woken(self.replacement(source)) => (CloseReason::Rerouted, Some(replacement)),
            renewed = poll_only_when_woken(connection.renewal(session, source)) => {
                (CloseReason::Renewed, Some((renewed, source.clone())))
            }
            () = poll_only_when_woken(self.stuck.notified()) => (CloseReason::Stuck, None),
        };

        if connection.is_renewing() && replacement.as_ref().is_some_and(|(_, new)| new == source) {
            connection.retire(running).await;
            return replacement;
        }

        drop(running);
        tracing::warn!(node = self.node, %source, lane = ?self.lane, %ended, "lost connection to peer");
        if self.lane == Lane::Liveness {
            self.context.status.routes().record_disconnect(self.node);
        }
        let reason = format!("connection to node {}: {ended}", self.node);
        let unsent = match ended {
            CloseReason::Mismatch(mismatch) => CallError::Refused(mismatch.to_string()),
            _ => CallError::NotSent(reason.clone()),
        };
        self.fail_calls(LinkPhase::Down(unsent.clone()), &reason, &unsent);
        replacement
    }

    /// Enters the phase `Connected`. Returns `false` if the link has been closed.
    fn connected(&self, announced: u128) -> bool {
        let mut state = self.state.lock();
        if state.phase == LinkPhase::Closed {
            return false;
        }
        state.phase = LinkPhase::Connected;
        state.announced = announced;
        // Since the handshake, one of the two nodes may have been found to run in two processes. Then the
        // connection must close.
        state.must_redial = quarantine::excludes(&self.context, self.node);
        self.announce(&mut state);
        true
    }

    fn dial_failed(&self, NoConnection { error, connection_refused }: NoConnection) {
        // Evaluate the failure only if the direct route is in use. While another route works, a refused
        // connection comes from a firewall, and says nothing about the peer.
        if self.context.status.routes().link(self.node).route == Route::Direct {
            if connection_refused {
                self.detector.refused(&self.context);
            }
            // Reconnect the probe link too. A firewall may drop only new connections, and probes on an old
            // one would hide that.
            if let Some(probe_link) = &self.probe_link {
                probe_link.redial();
            }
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
        if self.lane == Lane::Control && !matches!(state.phase, LinkPhase::Down(_)) {
            self.context.health_changed();
        }
        state.phase = phase;
        state.queue.clear();
        state.echo = EchoTimer::after(state.last_call);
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

/// The link's part of [`ConnectionEnd`](crate::peer::wire::connection::ConnectionEnd), which its connections
/// call.
impl Link {
    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), CloseReason> {
        let LinkState { queue, pending, must_redial, .. } = &mut *self.state.lock();
        if *must_redial {
            return Err(CloseReason::ClosedHere);
        }
        take_frames(queue, pending, batch);
        Ok(())
    }

    fn keepalive(&self) {
        // The liveness lane needs no keepalives, because its status messages are more frequent.
        if self.lane != Lane::Liveness {
            self.state.lock().queue.signal(FrameKind::Keepalive, &self.wake);
        }
    }

    fn record_contact(&self, bytes: usize) {
        // Traffic on the liveness lane does not count as contact, because that lane also works while the peer
        // cannot handle calls.
        if self.lane != Lane::Liveness {
            self.detector.traffic.record_responses(self.lane, bytes);
            self.detector.record_contact(&self.context);
        }
    }

    fn record_fragment(&self, call: u64) {
        let mut state = self.state.lock();
        state.has_delivered = true;
        state.pending.record_fragment(call);
    }

    fn receive(&self, frame: PeerFrame) -> Result<(), CloseReason> {
        match frame.kind {
            FrameKind::Response | FrameKind::Dropped => {
                let mut state = self.state.lock();
                state.has_delivered = true;
                state.echo.record_response(frame.call);
                state.pending.finish(frame.call, result_of(frame));
            }
            FrameKind::Pong => self.state.lock().has_delivered = true,
            FrameKind::Status => {
                let status = self.context.status.receive(self.node, self.lane, false, frame.body)?;
                self.detector.record_status(&self.context, status.flags.is_stalled, status.excused);
                self.detector.traffic.record_status(
                    &self.context,
                    status.flags.arrived,
                    status.flags.is_stalled,
                );
            }

            // The peer requests proof that this process still runs, to detect a node that runs in two
            // processes.
            FrameKind::Challenge => {
                self.state.lock().queue.push_first(quarantine::respond(&self.context, &frame));
                self.wake.notify_one();
            }
            FrameKind::DuplicatedNodes => self.context.quarantine.receive(frame)?,
            other => return Err(CloseReason::Unexpected(other)),
        }
        Ok(())
    }
}

/// Moves the next frames of `queue` to `batch`, and marks their calls as sent.
fn take_frames(queue: &mut SendQueue, pending: &mut Pending, batch: &mut Vec<PeerFrame>) {
    queue.take(batch, |frame| frame.kind != FrameKind::Call || pending.mark_sent(frame.call));
    if let Some(fragment) = batch.last().filter(|frame| frame.kind == FrameKind::Fragment) {
        pending.record_fragment(fragment.call);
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
    /// The number of the latest call or echo. Numbers continue across connections.
    last_call: u64,
    /// The calls up to this number belong to earlier connections, which were replaced after a change of
    /// certificates.
    last_retired_call: u64,
    last_used: Instant,
    /// The cluster id that this node announced to the peer on the present connection.
    announced: u128,
    /// The latest connection that the peer has opened in reverse, until the link uses it.
    offer: Option<Dialled>,
    /// Makes the writer close the present connection.
    must_redial: bool,
    echo: EchoTimer,
    /// Whether a response or a pong (an empty frame that this node has requested) has arrived, which proves
    /// that both directions work. A keepalive would prove only one.
    has_delivered: bool,
}

/// A queued call. Dropping it cancels the call: if its frame is still queued, it is not sent.
#[derive(Debug)]
pub(crate) struct WaitingCall {
    link: Arc<Link>,
    call: u64,
    result: oneshot::Receiver<CallResult>,
    done: bool,
}

impl WaitingCall {
    pub(crate) async fn wait(mut self, timeout: Duration) -> Result<Bytes, CallError> {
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
