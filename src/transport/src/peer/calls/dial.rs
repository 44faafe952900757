//! Outbound peer connections: connects, directly or through a *relay* (a third node that copies the bytes),
//! and performs the handshake, in which this node sends a hello and the peer responds with a welcome.

use std::fmt;
use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::NodeId;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::pending_calls::result_of;
use crate::limits::FRAME_BYTES_MAX;
use crate::peer::context::TransportContext;
use crate::peer::identity::handshake::{HandshakeError, Hello, Welcome, version_in_refusal};
use crate::peer::identity::incompatibility::Incompatibility;
use crate::peer::identity::moves::DirectoryMoves;
use crate::peer::identity::newcomer::NewcomerRefusal;
use crate::peer::options::HELLO_BYTES_MAX;
use crate::peer::wire::connection::{CloseReason, FrameReader};
use crate::peer::wire::fragment::Reassembly;
use crate::peer::wire::frame::{FrameKind, PeerFrame};
use crate::peer::wire::network_backend::PeerStream;
use crate::peer::{CallError, Service};
use crate::tls::is_unknown_ca;

/// A connection that is ready for calls.
pub(crate) struct Dialled {
    pub(crate) stream: PeerStream,
    pub(crate) reader: FrameReader,
    /// The cluster id that this node announced.
    pub(crate) announced: u128,
    /// The cluster id that the peer announced.
    pub(crate) peer_cluster: u128,
    /// The number of the peer's process.
    pub(crate) peer_process: u64,
    pub(crate) peer_moves: DirectoryMoves,
}

impl fmt::Debug for Dialled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialled").finish_non_exhaustive()
    }
}

/// The address at which a connection to a peer starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FirstHop {
    pub(crate) addr: String,
    /// The node at that address, if it is a relay and not the peer itself.
    pub(crate) relay: Option<NodeId>,
}

impl FirstHop {
    pub(crate) fn direct(addr: &str) -> Self {
        Self { addr: addr.to_owned(), relay: None }
    }
}

/// The reason why there is no connection. No call was sent.
#[derive(Debug)]
pub(crate) struct NoConnection {
    /// The error for callers: `NotSent`, or `Refused` if the two nodes may not communicate.
    pub(crate) error: CallError,
    /// Whether the machine at the address refused the connection, which means that no process listens there.
    pub(crate) connection_refused: bool,
}

impl From<CallError> for NoConnection {
    fn from(error: CallError) -> Self {
        Self { error, connection_refused: false }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error(transparent)]
    Ended(#[from] CloseReason),
    #[error("the peer refused the connection: {0}")]
    Refused(String),
    #[error("{0}")]
    Incompatible(Incompatibility),
    #[error("wrong peer: {0}")]
    Mismatch(#[from] HandshakeError),
    #[error("{0}")]
    Relay(Box<Self>),
}

impl DialError {
    fn incompatibility(&self) -> Option<Incompatibility> {
        match self {
            Self::Incompatible(incompatibility) => Some(*incompatibility),
            Self::Ended(CloseReason::Io(error)) if is_unknown_ca(error) => Some(Incompatibility::Ca),
            _ => None,
        }
    }
}

impl From<std::io::Error> for DialError {
    fn from(error: std::io::Error) -> Self {
        Self::Ended(error.into())
    }
}

/// Connects to a peer and introduces this node, in a frame of the given kind. This function updates the
/// cluster id of the hello, which may have been created before this node had one.
pub(crate) async fn dial(
    context: &TransportContext,
    hop: &FirstHop,
    kind: FrameKind,
    hello: Hello,
) -> Result<Dialled, NoConnection> {
    let addr = &hop.addr;
    let hello = Hello { cluster: context.cluster(), ..hello };
    let result = timeout(context.dial_timeout(hello.expected), introduce(context, hop, kind, hello)).await;

    // A seed has no id under which its incompatibility could be recorded, and a relay would blur whose it is.
    let incompatibility = result.as_ref().ok().and_then(|result| result.as_ref().err()?.incompatibility());
    if hello.expected != 0 && hop.relay.is_none() {
        context.incompatible_peers.record(hello.expected, incompatibility);
    }

    match result {
        Ok(Err(DialError::Ended(ended))) if let Some(cause) = incompatibility => {
            Err(CallError::NotSent(format!("{addr}: {cause} ({ended})")).into())
        }
        Ok(Ok(dialled)) => {
            context.counters.connects.add(1);
            context.renewals.record_certificate(hop.relay.unwrap_or(hello.expected), &dialled.stream);
            Ok(dialled)
        }
        Ok(Err(DialError::Ended(ended))) => {
            let connection_refused = hop.relay.is_none()
                && matches!(&ended, CloseReason::Io(io) if io.kind() == ErrorKind::ConnectionRefused);
            Err(NoConnection { error: CallError::NotSent(format!("{addr}: {ended}")), connection_refused })
        }
        Ok(Err(DialError::Relay(error))) => Err(CallError::NotSent(format!("relay {addr}: {error}")).into()),
        Ok(Err(refused)) => Err(CallError::Refused(format!("{addr}: {refused}")).into()),
        Err(_) => Err(CallError::NotSent(format!("{addr}: connection timed out")).into()),
    }
}

async fn introduce(
    context: &TransportContext,
    hop: &FirstHop,
    kind: FrameKind,
    hello: Hello,
) -> Result<Dialled, DialError> {
    let (mut stream, mut reader) = connect(context, hop, hello).await?;
    let frame = PeerFrame::control(kind, hello.to_bytes());
    let welcome = greet(context, &mut stream, &mut reader, frame, &hello).await?;
    Ok(Dialled {
        stream,
        reader,
        announced: hello.cluster,
        peer_cluster: welcome.cluster,
        peer_process: welcome.process,
        peer_moves: welcome.moves,
    })
}

/// Opens a connection on which `hello` can be sent next. A relay connects it to the expected node.
pub(crate) async fn connect(
    context: &TransportContext,
    hop: &FirstHop,
    hello: Hello,
) -> Result<(PeerStream, FrameReader), DialError> {
    let mut stream = context.net.connect(&hop.addr).await?;
    stream.set_nodelay()?;
    let mut reader = FrameReader::default();
    if let Some(relay) = hop.relay {
        let to_relay = Hello { expected: relay, ..hello };

        // In a `RelayHello`, the call number names the node to which the relay must connect.
        let frame = PeerFrame {
            call: hello.expected,
            ..PeerFrame::control(FrameKind::RelayHello, to_relay.to_bytes())
        };
        let greeted = greet(context, &mut stream, &mut reader, frame, &to_relay).await;
        greeted.map_err(|error| DialError::Relay(Box::new(error)))?;
    }
    Ok((stream, reader))
}

/// Sends the frame that contains `hello`, and checks the response.
async fn greet(
    context: &TransportContext,
    stream: &mut PeerStream,
    reader: &mut FrameReader,
    frame: PeerFrame,
    hello: &Hello,
) -> Result<Welcome, DialError> {
    stream.write_all(&frame.to_bytes()).await?;
    stream.flush().await?;
    let response = reader.read(stream, HELLO_BYTES_MAX).await?;

    // The refusal of a newcomer counts only if it comes from a member, because a seed may itself be a stray.
    let member = hello.expected;
    let refused = |refusal, reason: HandshakeError| {
        if member != 0 {
            context.quarantine.own_refusal.send_replace(Some(refusal));
        }
        DialError::Refused(reason.to_string())
    };

    let welcome = match response.kind {
        FrameKind::Welcome => Welcome::from_bytes(response.body)?,
        FrameKind::Refuse => {
            let reason = String::from_utf8_lossy(&response.body).into_owned();
            return Err(match version_in_refusal(&reason) {
                Some(theirs) => DialError::Incompatible(Incompatibility::Version(theirs)),
                None => DialError::Refused(reason),
            });
        }
        FrameKind::Incumbent => {
            let address = String::from_utf8_lossy(&response.body).into_owned();
            let reason = HandshakeError::Incumbent(address.clone());
            return Err(refused(NewcomerRefusal::Incumbent { member, address }, reason));
        }
        FrameKind::Outdated => {
            let reason = HandshakeError::Outdated { node: hello.node, count: response.call };
            return Err(refused(NewcomerRefusal::Outdated { member, moves: response.call }, reason));
        }
        FrameKind::DuplicatedNodes => {
            context.quarantine.receive(response).map_err(CloseReason::from)?;
            return Err(HandshakeError::Duplicated(context.node).into());
        }
        other => return Err(CloseReason::Unexpected(other).into()),
    };

    // An older build accepts this node's hello, so the dialling end must refuse it.
    if context.check_version(welcome.version).is_err() {
        return Err(DialError::Incompatible(Incompatibility::Version(welcome.version)));
    }
    welcome.accept(hello, context.cluster())?;

    // The quarantine lists the nodes that have run in two processes at once, which are refused for good.
    if context.is_same_cluster(welcome.cluster) {
        if context.quarantine.contains(welcome.node) {
            return Err(HandshakeError::Duplicated(welcome.node).into());
        }
        context.moves.check(welcome.node, welcome.moves)?;
    }
    Ok(welcome)
}

/// Returns the protocol version of the node at `addr`, if that is why the two cannot communicate.
pub(crate) async fn incompatible_version(
    context: &TransportContext,
    addr: &str,
    hello: Hello,
) -> Option<u16> {
    match introduce(context, &FirstHop::direct(addr), FrameKind::Hello, hello).await {
        Err(DialError::Incompatible(Incompatibility::Version(theirs))) => Some(theirs),
        _ => None,
    }
}

/// Makes one call over a separate connection, and closes it afterwards.
pub(crate) async fn call_once(
    context: &TransportContext,
    addr: &str,
    hello: Hello,
    service: Service,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, CallError> {
    let mut sent = false;
    match tokio::time::timeout(timeout, send_call(context, addr, hello, service, body, &mut sent)).await {
        Ok(result) => result,
        Err(_) if sent => Err(CallError::Lost(format!("{addr}: response timed out"))),
        Err(_) => Err(CallError::NotSent(format!("{addr}: connection timed out"))),
    }
}

async fn send_call(
    context: &TransportContext,
    addr: &str,
    hello: Hello,
    service: Service,
    body: Bytes,
    // Set once the call may have reached the peer, so that the caller can classify a timeout.
    sent: &mut bool,
) -> Result<Bytes, CallError> {
    let dialled = dial(context, &FirstHop::direct(addr), FrameKind::Hello, hello).await;
    let mut dialled = dialled.map_err(|failure| failure.error)?;

    *sent = true;

    // This future ends if the CA of the peer's certificate is removed.
    let distrusted = dialled.stream.distrusted();
    let call = PeerFrame { kind: FrameKind::Call, service, call: 1, body };
    tokio::select! {
        biased;
        () = distrusted => Err(CallError::Lost(format!("{addr}: {}", CloseReason::Distrusted))),
        result = exchange(&mut dialled, addr, call) => result,
    }
}

/// Sends one call on a connection that carries no other calls, and waits for its response.
pub(crate) async fn exchange(dialled: &mut Dialled, addr: &str, call: PeerFrame) -> Result<Bytes, CallError> {
    let Dialled { stream, reader, .. } = dialled;
    stream.set_discards_on_close(true);
    let lost = |error: CloseReason| CallError::Lost(format!("{addr}: {error}"));
    stream.write_all(&call.to_bytes()).await.map_err(|error| lost(error.into()))?;
    stream.flush().await.map_err(|error| lost(error.into()))?;

    let mut reassembly = Reassembly::default();
    loop {
        let frame = reader.read(stream, FRAME_BYTES_MAX).await.map_err(lost)?;
        let Some(frame) = reassembly.add(frame).map_err(|error| lost(error.into()))? else { continue };
        match frame.kind {
            // Ignore control frames. The peer cannot distinguish this connection from a permanent one, and
            // sends status messages on it if it suspects this node.
            FrameKind::Keepalive
            | FrameKind::Pong
            | FrameKind::Status
            | FrameKind::Challenge
            | FrameKind::Reopen
            | FrameKind::DuplicatedNodes => {}
            FrameKind::Response | FrameKind::Dropped => return result_of(frame),
            other => return Err(lost(CloseReason::Unexpected(other))),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::Instant;

    use super::*;
    use crate::peer::options::Tuning;
    use crate::peer::{Lane, Net};

    /// Regression test: in the simulator's seed 1848, a node chose a relay whose handshake took just over 2
    /// s, and never reached its leader.
    #[tokio::test(start_paused = true)]
    async fn handshake_gets_the_time_that_a_slow_route_needs() {
        let round_trip = Duration::from_millis(720);
        let context = TransportContext::new(1, Net::Tcp, Duration::from_secs(3600), Tuning::default());
        context.status.routes().add(2);
        context.status.routes().record_round_trip(2, round_trip);
        context.status.tick();

        // The listener never responds, so the time that `dial` takes is its timeout.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let hop = FirstHop::direct(&silent.local_addr().unwrap().to_string());
        let started = Instant::now();
        dial(&context, &hop, FrameKind::Hello, Hello::new(&context, Lane::Control, 2)).await.unwrap_err();
        assert!(started.elapsed() > 4 * round_trip, "{:?}", started.elapsed());
    }
}
