//! Transports, handlers and hand-driven peers for the tests.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::version::PROTOCOL_VERSION;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::super::identity::handshake::{Hello, Welcome};
use super::super::options::Tuning;
use super::super::wire::connection::FrameReader;
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::super::{
    CallError, CallOrigin, DirectoryMoves, Handler, Lane, Net, Responder, Service, Transport, TransportConfig,
};
use crate::limits::FRAME_BYTES_MAX;

/// Longer than anything here takes; reaching it is a failure.
pub(super) const LONG: Duration = Duration::from_secs(8);

/// The hello of an unknown node 9 to node 2.
pub(super) const HELLO: Hello = Hello {
    lane: Lane::Control,
    node: 9,
    cluster: 7,
    expected: 2,
    version: PROTOCOL_VERSION,
    process: 77,
    moves: DirectoryMoves::without_ids(0),
};

pub(super) fn any_port() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// A handler made of a function.
pub(super) struct FnHandler<F>(pub(super) F);

impl<F: Fn(CallOrigin, Service, Bytes, Responder) + Send + Sync + 'static> Handler for FnHandler<F> {
    fn handle(&self, from: CallOrigin, service: Service, body: Bytes, responder: Responder) {
        self.0(from, service, body, responder);
    }
}

pub(super) fn echo() -> Arc<dyn Handler> {
    Arc::new(FnHandler(|_, _, body, responder: Responder| responder.send(body)))
}

/// Responds with whether the caller is in the cluster.
pub(super) fn membership() -> Arc<dyn Handler> {
    Arc::new(FnHandler(|from: CallOrigin, _, _, responder: Responder| {
        responder.send(Bytes::from(from.in_cluster.to_string()))
    }))
}

/// The calls that a handler received, with their responders.
pub(super) type Calls = tokio::sync::mpsc::UnboundedReceiver<(CallOrigin, Bytes, Responder)>;

/// Passes every call to a channel without responding.
pub(super) fn collect() -> (Arc<dyn Handler>, Calls) {
    let (calls, received) = tokio::sync::mpsc::unbounded_channel();
    let handler = FnHandler(move |from, _, body, responder| {
        let _ = calls.send((from, body, responder));
    });
    (Arc::new(handler), received)
}

pub(super) async fn start_at(
    node: u64,
    listen: SocketAddr,
    tuning: Tuning,
    handler: Arc<dyn Handler>,
) -> Transport {
    start_on(Net::Tcp, node, listen, tuning, handler).await
}

pub(super) async fn start_on(
    net: Net,
    node: u64,
    listen: SocketAddr,
    tuning: Tuning,
    handler: Arc<dyn Handler>,
) -> Transport {
    let config = TransportConfig { node, listen, net, heartbeat: crate::limits::HEARTBEAT_DEFAULT };
    let transport = Transport::bind_with(config, tuning).await.unwrap();
    transport.serve(handler);
    transport
}

pub(super) async fn start(node: u64, handler: Arc<dyn Handler>) -> Transport {
    start_at(node, any_port(), Tuning::default(), handler).await
}

pub(super) fn introduce(from: &Transport, node: u64, to: &Transport) {
    from.set_peer(node, &to.local_addr().to_string());
}

/// Returns node 1, which knows node 2, and node 2, which serves `handler`.
pub(super) async fn pair(handler: Arc<dyn Handler>) -> (Transport, Transport) {
    let one = start(1, echo()).await;
    let two = start(2, handler).await;
    introduce(&one, 2, &two);
    (one, two)
}

pub(super) async fn call(from: &Transport, node: u64, body: &'static str) -> Result<Bytes, CallError> {
    from.call(node, Lane::Control, 0, Bytes::from_static(body.as_bytes()), LONG).await
}

/// Yields to other tasks until `done` returns `true`.
pub(super) async fn until(mut done: impl FnMut() -> bool) {
    let wait = async {
        while !done() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LONG, wait).await.expect("timed out waiting for the condition");
}

/// One end of a connection driven by hand.
pub(super) struct Raw {
    pub(super) stream: TcpStream,
    reader: FrameReader,
}

impl Raw {
    pub(super) async fn dial(to: &Transport) -> Self {
        let stream = TcpStream::connect(to.local_addr()).await.unwrap();
        Self { stream, reader: FrameReader::default() }
    }

    /// Accepts a connection and welcomes it as `node`.
    pub(super) async fn welcome(listener: &TcpListener, node: u64, cluster: u128) -> Self {
        Self::welcome_as_build(listener, node, cluster, PROTOCOL_VERSION).await
    }

    /// Like [`Self::welcome`], as a build of `version` that accepts every hello.
    pub(super) async fn welcome_as_build(
        listener: &TcpListener,
        node: u64,
        cluster: u128,
        version: u16,
    ) -> Self {
        let (stream, _) = listener.accept().await.unwrap();
        let mut raw = Self { stream, reader: FrameReader::default() };
        assert_eq!(raw.read().await.unwrap().kind, FrameKind::Hello);
        raw.write(PeerFrame::control(
            FrameKind::Welcome,
            Welcome { node, cluster, process: HELLO.process, moves: HELLO.moves, version }.to_bytes(),
        ))
        .await;
        raw
    }

    pub(super) async fn hello(to: &Transport, hello: Hello) -> (Self, PeerFrame) {
        let mut raw = Self::dial(to).await;
        raw.write(PeerFrame::control(FrameKind::Hello, hello.to_bytes())).await;
        let response = raw.read().await.unwrap();
        (raw, response)
    }

    pub(super) async fn write(&mut self, frame: PeerFrame) {
        self.stream.write_all(&frame.to_bytes()).await.unwrap();
    }

    /// Returns the next frame other than a periodic one, or `None` if the connection was closed.
    pub(super) async fn read(&mut self) -> Option<PeerFrame> {
        loop {
            let frame = self.reader.read(&mut self.stream, FRAME_BYTES_MAX).await.ok()?;
            if !matches!(frame.kind, FrameKind::Keepalive | FrameKind::Status | FrameKind::Challenge) {
                return Some(frame);
            }
        }
    }
}
