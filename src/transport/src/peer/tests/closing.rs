//! What becomes of a call that waits in a socket when its connection is closed.

use std::time::Duration;

use bytes::Bytes;
use quorate_primitives::version::PROTOCOL_VERSION;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket};

use super::super::identity::handshake::Welcome;
use super::super::options::{RELAYED_CONNECTIONS_MAX, Tuning};
use super::super::wire::connection::FrameReader;
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::super::wire::network_backend::PeerStream;
use super::super::{CallError, Lane, Net, Transport};
use super::harness::*;
use super::tls::TestCa;
use crate::limits::FRAME_BYTES_MAX;

/// Fits into the sender's socket, but not into that of [`small_listener`].
const BODY: Bytes = Bytes::from_static(&[0; 12 << 10]);

/// Returns a listener whose connections take little data until it is read, and its address.
fn small_listener() -> (TcpListener, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(1).unwrap();
    socket.bind(any_port()).unwrap();
    let addr = socket.local_addr().unwrap().to_string();
    (socket.listen(8).unwrap(), addr)
}

/// Accepts a connection as node 2, and reads nothing after the hello.
async fn welcome(listener: &TcpListener, net: &Net) -> PeerStream {
    let accepted = PeerStream::Tcp(listener.accept().await.unwrap().0);
    let Ok(mut stream) = net.secure(accepted, LONG).await else { panic!("the TLS handshake failed") };
    FrameReader::default().read(&mut stream, FRAME_BYTES_MAX).await.unwrap();
    let welcome = Welcome { node: 2, cluster: 0, process: 77, moves: HELLO.moves, version: PROTOCOL_VERSION };
    stream.write_all(&PeerFrame::control(FrameKind::Welcome, welcome.to_bytes()).to_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    stream
}

/// Reads a connection to its end, and returns whether a call arrived.
async fn receives_call(mut stream: PeerStream) -> bool {
    let mut reader = FrameReader::default();
    while let Ok(frame) = reader.read(&mut stream, FRAME_BYTES_MAX).await {
        if frame.kind == FrameKind::Call {
            return true;
        }
    }
    false
}

/// Makes a call to a peer that does not read, runs `close`, and checks that the call is lost. Returns whether
/// it still arrives, over TCP and over TLS.
async fn arrives_after(keepalive: Duration, close: impl AsyncFn(&Transport)) -> Vec<bool> {
    let ca = TestCa::new();
    let mut arrived = Vec::new();
    for net in [Net::Tcp, ca.node()] {
        let one =
            start_on(net.clone(), 1, any_port(), Tuning { keepalive, ..Tuning::default() }, echo()).await;
        let (listener, addr) = small_listener();
        one.set_peer(2, &addr);
        let peer = async {
            let stream = welcome(&listener, &net).await;
            until(|| one.stats().bytes_out > BODY.len() as u64).await;
            close(&one).await;
            stream
        };
        let (result, stream) = tokio::join!(one.call(2, Lane::Control, 0, BODY, LONG), peer);
        assert!(matches!(result, Err(CallError::Lost(_))), "{result:?}");

        // This waits until the connection's task has ended.
        one.shutdown().await;
        arrived.push(receives_call(stream).await);
    }
    arrived
}

#[tokio::test]
async fn fault_discards_a_call_that_waits_in_the_socket() {
    let silence = async |one: &Transport| until(|| !one.reaches(2)).await;
    assert_eq!(arrives_after(Duration::from_millis(10), silence).await, [false, false]);
}

#[tokio::test]
async fn call_in_the_socket_of_a_peer_that_is_down_is_discarded_long_before_the_keepalive() {
    let silence = async |one: &Transport| {
        one.shared.record_contact(2, Lane::Control, 1);
        until(|| !one.reaches(2)).await;
    };
    assert_eq!(arrives_after(10 * LONG, silence).await, [false, false]);
}

#[tokio::test]
async fn shutdown_delivers_a_call_that_waits_in_the_socket() {
    assert_eq!(arrives_after(10 * LONG, async |one| one.shutdown().await).await, [true, true]);
}

#[tokio::test]
async fn abandoned_call_to_an_address_is_discarded() {
    let one = start(1, echo()).await;
    let (listener, addr) = small_listener();
    let peer = async {
        let PeerStream::Tcp(tcp) = welcome(&listener, &Net::Tcp).await else { unreachable!() };
        tcp.peek(&mut [0]).await.unwrap();
        PeerStream::Tcp(tcp)
    };
    let stream = tokio::select! {
        result = one.call_addr(&addr, 0, BODY, LONG) => panic!("{result:?}"),
        stream = peer => stream,
    };
    assert!(!receives_call(stream).await);
}

#[tokio::test]
async fn relay_delivers_a_waiting_call_only_after_an_orderly_close() {
    let relay = start(2, echo()).await;
    relay.set_cluster(HELLO.cluster);
    for is_orderly in [true, false] {
        let (listener, addr) = small_listener();
        relay.set_peer(3, &addr);
        let mut raw = Raw::dial(&relay).await;
        raw.write(PeerFrame { call: 3, ..PeerFrame::control(FrameKind::RelayHello, HELLO.to_bytes()) }).await;
        assert_eq!(raw.read().await.unwrap().kind, FrameKind::Welcome);
        raw.write(PeerFrame { kind: FrameKind::Call, service: 0, call: 1, body: BODY }).await;

        // The relay may also connect for itself, and then begins with a hello.
        let onward = loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let mut start = [0; 1024];
            let bytes = tcp.peek(&mut start).await.unwrap();
            let first = FrameReader::default().read(&mut &start[..bytes], FRAME_BYTES_MAX).await;
            if first.is_err() {
                break tcp;
            }
        };
        if !is_orderly {
            raw.stream.set_zero_linger().unwrap();
        }
        drop(raw);
        until(|| relay.shared.relay_permits.available_permits() == RELAYED_CONNECTIONS_MAX).await;
        assert_eq!(receives_call(PeerStream::Tcp(onward)).await, is_orderly);
    }
}
