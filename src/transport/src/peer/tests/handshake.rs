//! Handshake tests: cluster and node id checks, and invalid clients on the peer port.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_primitives::version::ClusterVersion;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::super::CallError;
use super::super::identity::handshake::Hello;
use super::super::options::Tuning;
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::harness::*;

fn refused(result: Result<Bytes, CallError>, expected: &str) {
    assert!(matches!(&result, Err(CallError::Refused(reason)) if reason.contains(expected)), "{result:?}");
}

#[tokio::test]
async fn callee_refuses_another_cluster() {
    let (one, two) = pair(echo()).await;
    one.set_cluster(7);
    two.set_cluster(8);
    refused(call(&one, 2, "x").await, "the peer refused the connection");
    let addr = two.local_addr().to_string();
    refused(one.call_addr(&addr, 0, Bytes::new(), LONG).await, "the peer refused the connection");
}

#[tokio::test]
async fn another_cluster_is_refused_by_the_caller() {
    let one = start(1, echo()).await;
    one.set_cluster(7);

    // The welcome names the wrong cluster, and then the wrong node.
    for (cluster, node) in [(8, 2), (7, 3)] {
        let listener = TcpListener::bind(any_port()).await.unwrap();
        one.set_peer(2, &listener.local_addr().unwrap().to_string());
        let (result, _raw) = tokio::join!(call(&one, 2, "x"), Raw::welcome(&listener, node, cluster));
        refused(result, "wrong peer");
    }
}

#[tokio::test]
async fn a_node_with_another_id_is_refused() {
    let (one, two) = pair(echo()).await;
    introduce(&one, 3, &two);
    refused(call(&one, 3, "x").await, "the address belongs to node 2, not node 3");
}

#[tokio::test]
async fn membership_updates_on_an_open_connection() {
    let (one, two) = pair(membership()).await;
    assert_eq!(call(&one, 2, "neither has one").await.unwrap(), "false");
    two.set_cluster(7);
    assert_eq!(call(&one, 2, "the caller has none").await.unwrap(), "false");
    one.set_cluster(7);
    assert_eq!(call(&one, 2, "both").await.unwrap(), "true");
    assert_eq!(one.stats().connects, 1);
}

#[tokio::test]
async fn cluster_mismatch_closes_an_open_connection() {
    for callee_last in [true, false] {
        let (one, two) = pair(membership()).await;
        call(&one, 2, "x").await.unwrap();
        let (first, last) = if callee_last { (&one, &two) } else { (&two, &one) };
        first.set_cluster(7);
        call(&one, 2, "y").await.unwrap();
        last.set_cluster(8);
        assert!(call(&one, 2, "z").await.is_err());
    }
}

#[tokio::test]
async fn garbage_is_disconnected_without_a_response() {
    // The timeout for the hello outlasts the test, so only the garbage can close the connection.
    let tuning = Tuning { hello: 2 * LONG, ..Tuning::default() };
    let two = start_at(2, any_port(), tuning, echo()).await;
    let mut early_call = BytesMut::from(&PeerFrame::control(FrameKind::Call, Bytes::new()).to_bytes()[..]);
    early_call.put_slice(b"more");
    for garbage in [b"GET / HTTP/1.1\r\nhost: x\r\n\r\n", &[0; 64][..], &[255; 64], &early_call] {
        let mut raw = Raw::dial(&two).await;
        raw.stream.write_all(garbage).await.unwrap();
        // Unread data may make the close a reset; either way, no byte arrives.
        let closed = tokio::time::timeout(LONG, raw.stream.read(&mut [0; 64])).await;
        assert!(matches!(closed, Ok(Ok(0) | Err(_))), "{closed:?}");
    }
    assert_eq!(two.stats().frames_in, 0);
}

#[tokio::test]
async fn bad_magic_and_version_are_refused_with_the_reason() {
    let two = start(2, echo()).await;

    // A hello has the magic number at byte 0 and the version at byte 8.
    for (byte, reason) in [(0, "not a Quorate peer"), (8, "protocol version")] {
        let mut hello = HELLO.to_bytes().to_vec();
        hello[byte] ^= 0x55;
        let mut raw = Raw::dial(&two).await;
        raw.write(PeerFrame::control(FrameKind::Hello, hello.into())).await;
        let response = raw.read().await.unwrap();
        assert_eq!(response.kind, FrameKind::Refuse);
        assert!(String::from_utf8_lossy(&response.body).contains(reason));
        assert_eq!(raw.read().await, None);
    }
}

#[tokio::test]
async fn hello_of_the_previous_build_is_accepted_until_the_first_step_of_the_rise() {
    let two = start(2, echo()).await;
    let older = Hello { version: ClusterVersion::PREVIOUS.0, ..HELLO };
    assert_eq!(Raw::hello(&two, older).await.1.kind, FrameKind::Welcome);

    two.refuse_builds_before(ClusterVersion::NEWEST);
    two.refuse_builds_before(ClusterVersion::PREVIOUS);
    assert_eq!(Raw::hello(&two, older).await.1.kind, FrameKind::Refuse);
    assert_eq!(Raw::hello(&two, HELLO).await.1.kind, FrameKind::Welcome);
}

#[tokio::test]
async fn welcome_of_the_previous_build_is_refused_after_the_first_step_of_the_rise() {
    let one = start(1, echo()).await;
    one.refuse_builds_before(ClusterVersion::NEWEST);

    let listener = TcpListener::bind(any_port()).await.unwrap();
    one.set_peer(2, &listener.local_addr().unwrap().to_string());
    let older = ClusterVersion::PREVIOUS.0;
    let (result, _raw) = tokio::join!(call(&one, 2, "x"), Raw::welcome_as_build(&listener, 2, 7, older));
    refused(result, &format!("it has protocol version {older}"));
}

#[tokio::test]
async fn incomplete_hello_times_out() {
    let tuning = Tuning { hello: Duration::from_millis(20), ..Tuning::default() };
    let two = start_at(2, any_port(), tuning, echo()).await;
    let mut raw = Raw::dial(&two).await;

    // Only half of a frame's length prefix.
    raw.stream.write_all(&[43, 0]).await.unwrap();
    assert_eq!(raw.read().await, None);
}

#[tokio::test]
async fn oversized_or_unexpected_frame_closes_the_connection() {
    let two = start(2, echo()).await;

    // A frame header that announces the largest possible length.
    let too_large = Bytes::from_static(&[255; 14]);
    for bytes in [too_large, PeerFrame::control(FrameKind::Response, Bytes::new()).to_bytes()] {
        let (mut raw, response) = Raw::hello(&two, HELLO).await;
        assert_eq!(response.kind, FrameKind::Welcome);
        raw.stream.write_all(&bytes).await.unwrap();
        assert_eq!(raw.read().await, None);
    }
    until(|| two.stats().inbound == 0).await;
}
