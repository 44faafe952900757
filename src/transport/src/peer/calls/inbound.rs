//! Inbound peer connections: accepts them, performs the handshake and dispatches calls to the handler.
//!
//! A peer that cannot connect to this node gets connections *in reverse*: this node opens them, and then
//! serves them as if it had accepted them. A peer may also use this node as a *relay*, which copies the
//! bytes to and from a third node. Each connection belongs to one *lane*: the control and bulk lanes carry
//! calls, and the liveness lane carries periodic status messages on a thread of its own. The *quarantine*
//! detects and refuses nodes that run in two processes at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_primitives::NodeId;
use quorate_primitives::version::PROTOCOL_VERSION;
use quorate_runtime::task_supervision::poll_only_when_woken;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::dial::{Dialled, FirstHop, dial};
use super::link::Source;
use super::renewal;
use super::responder::{Outbox, Responder};
use crate::admission::{ConnectionAdmission, Ticket};
use crate::peer::identity::handshake::{HandshakeError, Hello, Welcome, same_cluster};
use crate::peer::identity::{duplicate, newcomer, quarantine};
use crate::peer::options::{
    BACKOFF_MAX, BACKOFF_MIN, HELLO_BYTES_MAX, PEER_HANDSHAKES_MAX, RELAYED_CONNECTIONS_MAX,
};
use crate::peer::routing::relay;
use crate::peer::shared_state::AcceptedPeer;
use crate::peer::wire::connection::{CloseReason, ConnectionEnd, FrameReader, drive};
use crate::peer::wire::frame::{FrameKind, PeerFrame};
use crate::peer::wire::network_backend::{PeerListener, PeerStream};
use crate::peer::{CallOrigin, Handler, Lane, TransportShared};
use crate::tls::AcceptError;

/// What a peer has opened a connection for.
enum ConnectionPurpose {
    /// The peer makes calls to this node.
    Calls,
    /// The peer has opened the connection in reverse, so this node makes the calls. `announced` is the
    /// cluster id in this node's welcome.
    Reverse { announced: u128 },
    /// The peer uses this node as a relay, and makes calls to the node at the other end of `onward`.
    Relay { onward: PeerStream, permit: OwnedSemaphorePermit },
}

/// Keeps connections open in reverse for the peers that report a need for them. Never returns.
pub(crate) async fn serve_in_reverse(shared: Arc<TransportShared>, handler: Arc<dyn Handler>) {
    // Dropping a peer's tasks closes its connections.
    let mut served: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
    let mut changes = shared.context.status.reverse_peers.subscribe();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let waiting = changes.borrow_and_update().clone();
        served.retain(|node, _| waiting.contains(node));
        for node in waiting {
            served.entry(node).or_insert_with(|| {
                let tasks = [Lane::Control, Lane::Bulk]
                    .map(|lane| connect_in_reverse(Arc::clone(&shared), Arc::clone(&handler), node, lane));
                JoinSet::from_iter(tasks)
            });
        }
    }
}

async fn connect_in_reverse(
    shared: Arc<TransportShared>,
    handler: Arc<dyn Handler>,
    node: NodeId,
    lane: Lane,
) {
    while let Ok(mut sources) = shared.peers.link(node, lane).map(|link| link.watch_source()) {
        let source = sources.borrow_and_update().clone();
        let connection = async {
            if let Source::Dial(hop) = &source {
                serve_over(&shared, &handler, hop, Hello::new(&shared.context, lane, node)).await;
            }
            sleep(shared.context.probe_backoff()).await;
        };
        tokio::select! {
            () = connection => {}
            _ = sources.changed() => {}
        }
    }
}

/// Opens a connection in reverse, and a further one whenever the peer requests a replacement because a
/// certificate has changed. Returns when the newest connection has ended.
async fn serve_over(shared: &Arc<TransportShared>, handler: &Arc<dyn Handler>, hop: &FirstHop, hello: Hello) {
    let reopen = Arc::new(Notify::new());
    let mut connections = JoinSet::new();
    let mut newest = None;
    loop {
        if let Ok(dialled) = dial(&shared.context, hop, FrameKind::ReverseHello, hello).await {
            let Dialled { peer_cluster: cluster, peer_process: process, peer_moves: moves, .. } = dialled;
            let caller =
                Hello { node: hello.expected, expected: hello.node, cluster, process, moves, ..hello };
            newcomer::drop_outdated_incumbents(shared, &caller);

            let mut inbound = InboundConnection::new(Arc::clone(shared), caller, Arc::clone(handler));
            inbound.reversed = Some(Reversed { relay: hop.relay, reopen: Arc::clone(&reopen) });
            newest = Some(connections.spawn(run(dialled.stream, dialled.reader, inbound)).id());
        }

        // The peer closes the previous connection once its calls have ended.
        loop {
            tokio::select! {
                biased;
                ended = connections.join_next_with_id() => match ended {
                    Some(Ok((task, ()))) if Some(task) != newest => {}
                    _ => return,
                },
                () = reopen.notified() => break,
            }
        }
    }
}

pub(crate) async fn accept_all(shared: Arc<TransportShared>, mut listener: PeerListener) {
    // `permits` limits all accepted connections. `handshakes` limits those that have not sent their first
    // frame, by closing the oldest, so that silent connections cannot lock out the peers.
    let permits = Arc::new(Semaphore::new(shared.context.tuning.inbound_max));
    let handshakes = ConnectionAdmission::new(PEER_HANDSHAKES_MAX, Duration::ZERO);
    let mut backoff = BACKOFF_MIN;

    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                // Accepting usually fails for lack of file descriptors. An immediate retry would only waste
                // CPU time.
                tracing::warn!(%error, "cannot accept a peer");
                sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
                continue;
            }
        };
        backoff = BACKOFF_MIN;

        let is_open = Arc::clone(&shared.accept_condition.lock());
        if !is_open() {
            continue;
        }

        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            tracing::warn!(max = shared.context.tuning.inbound_max, "too many peer connections, one refused");
            continue;
        };

        let peer = Arc::clone(&shared);
        let Some((ticket, displaced)) = handshakes.admit() else { continue };
        shared.context.spawn(async move {
            tokio::select! {
                biased;
                () = displaced.wait(std::future::pending()) => {}
                () = serve(peer, stream, permit, ticket) => {}
            }
        });

        // Yield, because a connection that the new one has displaced releases its descriptor and its permit
        // only when its task runs.
        yield_now().await;
    }
}

async fn serve(
    shared: Arc<TransportShared>,
    accepted: PeerStream,
    permit: OwnedSemaphorePermit,
    handshake_ticket: Ticket,
) {
    let Some(mut stream) = secure(&shared, accepted).await else { return };
    let mut reader = FrameReader::default();
    let Some(frame) = handshake_step(&shared, first_frame(&mut stream, &mut reader)).await else { return };
    drop(handshake_ticket);

    if frame.kind == FrameKind::IdentityQuery {
        handshake_step(&shared, duplicate::respond(&shared, &mut stream, frame)).await;
        return;
    }

    let handler = tokio::select! {
        biased;
        handler = shared.await_handler() => handler,
        // A peer sends nothing between its hello and this node's welcome. If the read returns, the peer has
        // therefore stopped waiting for this node to start.
        _ = reader.read(&mut stream, HELLO_BYTES_MAX) => None,
    };
    let Some(handler) = handler else { return };

    let greeting = respond_to_hello(&shared, &mut stream, frame);
    let Some((hello, purpose)) = handshake_step(&shared, greeting).await else { return };
    match purpose {
        ConnectionPurpose::Calls => {}
        ConnectionPurpose::Reverse { announced } => {
            if let Ok(link) = shared.peers.link(hello.node, hello.lane) {
                let Hello { cluster: peer_cluster, process: peer_process, moves: peer_moves, .. } = hello;
                link.offer(Dialled { stream, reader, announced, peer_cluster, peer_process, peer_moves });
            }
            return;
        }
        ConnectionPurpose::Relay { onward, permit: _relaying } => {
            // A relayed connection counts against the limit for relays instead.
            drop(permit);
            let ended = relay::splice(stream, onward, shared.context.heartbeat).await;
            return tracing::debug!(node = hello.node, ?ended, "a relayed connection has ended");
        }
    }

    let context = Arc::clone(&shared.context);
    let inbound = InboundConnection::new(shared, hello, handler);
    if hello.lane != Lane::Liveness {
        return run(stream, reader, inbound).await;
    }

    context.spawn_for(Lane::Liveness, async move {
        match stream.move_to_current_runtime() {
            Ok(()) => run(stream, reader, inbound).await,
            Err(error) => tracing::warn!(node = hello.node, %error, "cannot serve a liveness connection"),
        }
        drop(permit);
    });
}

async fn run(mut stream: PeerStream, mut reader: FrameReader, inbound: InboundConnection) {
    let context = &inbound.shared.context;
    let relay = inbound.reversed.as_ref().and_then(|reversed| reversed.relay);
    let request = || inbound.outbox.send_first(PeerFrame::control(FrameKind::Reopen, Bytes::new()));
    let renewal = renewal::schedule(context, stream.session(), inbound.node, relay, request);
    let ended = tokio::select! {
        biased;
        ended = drive(&mut stream, &mut reader, &inbound, context) => ended,
        never = poll_only_when_woken(renewal) => never,
    };

    if ended.is_disconnect() {
        tracing::debug!(node = inbound.node, lane = ?inbound.lane, "a peer closed its connection");
    } else {
        tracing::warn!(node = inbound.node, lane = ?inbound.lane, %ended, "closed a peer's connection");
    }
}

/// The refusal for peers that speak plain text when this node expects TLS.
const SPEAKS_TLS: &str = "it requires TLS on peer connections; give all nodes the same TLS settings";

/// Does the TLS handshake if certificates are in use, in which the peer proves that it is a node. Returns
/// `None` if the peer is refused.
async fn secure(shared: &TransportShared, accepted: PeerStream) -> Option<PeerStream> {
    let within = shared.context.tuning.hello;
    match shared.context.net.secure(accepted, within).await {
        Ok(stream) => return Some(stream),
        Err(AcceptError::Failed(error)) => log_failed_handshake(&error.into()),
        Err(AcceptError::Plain(mut stream)) => {
            tracing::info!("refused a peer connection in plain text");
            let refusal = PeerFrame::control(FrameKind::Refuse, Bytes::from_static(SPEAKS_TLS.as_bytes()));
            let send_refusal = async {
                // Read the hello first: closing a connection with unread data could make the peer lose the
                // response.
                FrameReader::default().read(&mut stream, HELLO_BYTES_MAX).await?;
                Ok::<_, CloseReason>(stream.write_all(&refusal.to_bytes()).await?)
            };
            // The peer is refused, whether or not it receives the reason.
            let _ = timeout(within, send_refusal).await;
        }
    }
    None
}

/// Runs one step of a handshake with a timeout, and logs its failure.
async fn handshake_step<T>(
    shared: &TransportShared,
    step: impl Future<Output = Result<T, CloseReason>>,
) -> Option<T> {
    match timeout(shared.context.tuning.hello, step).await {
        Ok(Ok(result)) => return Some(result),
        Ok(Err(reason)) => log_failed_handshake(&reason),
        Err(_) => tracing::info!("closed a peer connection: the handshake timed out"),
    }
    None
}

/// Logs why a handshake has failed. TCP health checks and port scans connect and disconnect all the time, so
/// a disconnection appears only in the debug log.
fn log_failed_handshake(reason: &CloseReason) {
    if reason.is_disconnect() {
        tracing::debug!(%reason, "a connection to the peer port ended before its handshake");
    } else {
        tracing::info!(%reason, "refused a peer connection");
    }
}

async fn first_frame(stream: &mut PeerStream, reader: &mut FrameReader) -> Result<PeerFrame, CloseReason> {
    stream.set_nodelay()?;
    let frame = reader.read(stream, HELLO_BYTES_MAX).await?;
    match frame.kind {
        FrameKind::Hello | FrameKind::ReverseHello | FrameKind::RelayHello | FrameKind::IdentityQuery => {
            Ok(frame)
        }
        other => Err(CloseReason::Unexpected(other)),
    }
}

async fn respond_to_hello(
    shared: &TransportShared,
    stream: &mut PeerStream,
    frame: PeerFrame,
) -> Result<(Hello, ConnectionPurpose), CloseReason> {
    let context = &shared.context;
    let welcome = Welcome {
        node: context.node,
        cluster: context.cluster(),
        process: context.status.process,
        moves: context.moves.own(),
        version: PROTOCOL_VERSION,
    };
    let checked = check_hello(shared, frame, welcome).await;

    let response = match &checked {
        Ok(_) => PeerFrame::control(FrameKind::Welcome, welcome.to_bytes()),
        Err(HandshakeError::Duplicated(node))
            if let Some(refusal) = shared.context.quarantine.refusal_of(*node) =>
        {
            refusal
        }
        Err(HandshakeError::Incumbent(address)) => {
            PeerFrame::control(FrameKind::Incumbent, address.clone().into())
        }
        Err(HandshakeError::Outdated { count, .. }) => {
            PeerFrame { call: *count, ..PeerFrame::control(FrameKind::Outdated, Bytes::new()) }
        }
        Err(mismatch) => PeerFrame::control(FrameKind::Refuse, Bytes::from(mismatch.to_string())),
    };

    stream.write_all(&response.to_bytes()).await?;
    stream.flush().await?;
    Ok(checked?)
}

async fn check_hello(
    shared: &TransportShared,
    frame: PeerFrame,
    welcome: Welcome,
) -> Result<(Hello, ConnectionPurpose), HandshakeError> {
    let hello = Hello::from_bytes(frame.body)?;
    shared.context.check_version(hello.version)?;
    hello.accept(welcome.node, welcome.cluster)?;
    let is_member = shared.context.is_same_cluster(hello.cluster);
    if is_member && shared.context.quarantine.contains(hello.node) {
        return Err(HandshakeError::Duplicated(hello.node));
    }

    // A relay leaves the decision on a newcomer to the node at the other end.
    if is_member && frame.kind != FrameKind::RelayHello {
        newcomer::check(shared, &hello).await?;
    }

    let purpose = match frame.kind {
        FrameKind::Hello => ConnectionPurpose::Calls,
        _ if !is_member => {
            return Err(HandshakeError::Cluster { theirs: hello.cluster, ours: welcome.cluster });
        }
        FrameKind::ReverseHello => ConnectionPurpose::Reverse { announced: welcome.cluster },
        // A `RelayHello`, whose call number names the node to connect to.
        _ => connect_onward(shared, frame.call).await?,
    };
    Ok((hello, purpose))
}

/// Opens the second hop of a relayed connection. It is always direct, so no route has more than one relay.
async fn connect_onward(shared: &TransportShared, to: NodeId) -> Result<ConnectionPurpose, HandshakeError> {
    let failed = |why| HandshakeError::Relay { to, why };
    let addr = shared.peers.addr(to).ok_or_else(|| failed("its address is not known".to_owned()))?;
    let permit = Arc::clone(&shared.relay_permits).try_acquire_owned();
    let permit = permit
        .map_err(|_| failed(format!("this node already relays {RELAYED_CONNECTIONS_MAX} connections")))?;
    let onward = shared.context.net.connect(&addr).await.map_err(|error| failed(error.to_string()))?;
    onward.set_nodelay().map_err(|error| failed(error.to_string()))?;
    Ok(ConnectionPurpose::Relay { onward, permit })
}

/// The accepting end of one connection. The transport lists it while it is open.
struct InboundConnection {
    shared: Arc<TransportShared>,
    handler: Arc<dyn Handler>,
    /// The frames that wait to be written, mainly responses.
    outbox: Arc<Outbox>,
    node: NodeId,
    lane: Lane,
    /// The number of this connection. Later connections have higher numbers.
    connection: u64,
    /// The cluster id that the peer announced last.
    cluster: Mutex<u128>,
    reversed: Option<Reversed>,
}

/// The details of a connection that this node has opened in reverse.
struct Reversed {
    relay: Option<NodeId>,
    /// Makes this node open the next connection.
    reopen: Arc<Notify>,
}

impl InboundConnection {
    fn new(shared: Arc<TransportShared>, hello: Hello, handler: Arc<dyn Handler>) -> Self {
        let connection = shared.last_connection.fetch_add(1, Ordering::Relaxed) + 1;
        let outbox = Arc::new(Outbox::new());
        shared.newcomers.record_admission(&hello);

        let Hello { node, lane, cluster, process, moves, .. } = hello;
        let accepted =
            AcceptedPeer { node, process, moves, lane, outbox: Arc::clone(&outbox), cluster, response: None };
        let mut inbound = shared.inbound.lock();
        if shared.newcomers.is_revoked(process) {
            outbox.close();
        } else {
            inbound.insert(connection, accepted);
        }
        drop(inbound);
        quarantine::check_new_connection(&shared, node);

        Self { shared, handler, outbox, node, lane, connection, cluster: Mutex::new(cluster), reversed: None }
    }

    fn receive_status(&self, body: Bytes) -> Result<(), CloseReason> {
        let context = &self.shared.context;
        let cluster = *self.cluster.lock();
        same_cluster(context.cluster(), cluster)?;
        let status = context.status.receive(self.node, self.lane, true, body)?;
        let detector = self.shared.peers.detector(self.node);
        if let Some(detector) = detector.as_ref().filter(|_| self.lane == Lane::Liveness) {
            detector.record_direct_status(context, status.schedule.is_quick && context.is_near(self.node));
        }
        if status.schedule.is_extra {
            return Ok(());
        }

        if let Some(detector) = detector {
            detector.record_status(context, status.flags.is_stalled, status.excused);
            detector.traffic.record_status(context, status.flags.arrived, status.flags.is_stalled);
        } else if self.lane == Lane::Liveness && context.is_same_cluster(cluster) {
            // This node does not know the member's address yet, so it sends it no periodic statuses. The
            // response lets the member measure the link.
            self.outbox.send_status(context.status.respond_to(&status));
        }

        // A pong is an empty frame which shows the peer that its calls can get a response.
        if status.flags.wants_pong {
            for outbox in self.shared.outboxes(self.node, Lane::Control) {
                outbox.signal(FrameKind::Pong);
            }
        }
        Ok(())
    }

    /// Handles the peer's notice that it has joined a cluster since its hello.
    fn joined(&self, body: &[u8]) -> Result<(), CloseReason> {
        let cluster = u128::from_le_bytes(body.try_into().map_err(|_| HandshakeError::Malformed)?);
        *self.cluster.lock() = cluster;
        if let Some(accepted) = self.shared.inbound.lock().get_mut(&self.connection) {
            accepted.cluster = cluster;
        }
        quarantine::check_new_connection(&self.shared, self.node);

        Ok(same_cluster(self.shared.context.cluster(), cluster)?)
    }
}

impl Drop for InboundConnection {
    fn drop(&mut self) {
        self.shared.inbound.lock().remove(&self.connection);
        self.shared.newcomers.connections_changed.send_replace(());
        self.outbox.close();
    }
}

impl ConnectionEnd for InboundConnection {
    fn wake(&self) -> &Notify {
        self.outbox.wake()
    }

    fn take(&self, batch: &mut Vec<PeerFrame>) -> Result<(), CloseReason> {
        self.outbox.take(batch)
    }

    fn keepalive(&self) {
        self.outbox.signal(FrameKind::Keepalive);
    }

    fn record_contact(&self, bytes: usize) {
        // Traffic on the liveness lane does not count as contact, because that lane also works while the peer
        // cannot handle calls.
        if self.lane != Lane::Liveness {
            self.shared.record_contact(self.node, self.lane, bytes);
        }
    }

    fn receive(&self, frame: PeerFrame) -> Result<(), CloseReason> {
        match frame.kind {
            FrameKind::Call if self.lane != Lane::Liveness => {}
            FrameKind::Echo => {
                Responder::peer(Arc::clone(&self.outbox), frame.call).send(frame.body);
                return Ok(());
            }
            FrameKind::Reopen if let Some(reversed) = &self.reversed => {
                reversed.reopen.notify_one();
                return Ok(());
            }
            FrameKind::Status => return self.receive_status(frame.body),
            FrameKind::Cluster => return self.joined(&frame.body),
            FrameKind::ChallengeResponse => {
                return Ok(quarantine::record_response(&self.shared, self.connection, frame)?);
            }
            other => return Err(CloseReason::Unexpected(other)),
        }

        // Either node may have joined a cluster since the hello.
        let theirs = *self.cluster.lock();
        same_cluster(self.shared.context.cluster(), theirs)?;
        let in_cluster = self.shared.context.is_same_cluster(theirs);
        let from = CallOrigin { node: self.node, in_cluster, connection: self.connection };

        let responder = Responder::peer(Arc::clone(&self.outbox), frame.call);
        self.handler.handle(from, frame.service, frame.body, responder);
        Ok(())
    }
}
