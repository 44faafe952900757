//! Transport tests with failing peers and connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::super::options::Tuning;
use super::super::wire::frame::{FrameKind, PeerFrame};
use super::super::{CallError, Lane, Net, Responder, Transport, TransportConfig};
use super::harness::*;
use crate::limits::PEER_QUEUE_BYTES_MAX;
use crate::peer::options::FRAGMENT_BYTES;

/// Returns a listener that `one` takes for node 2.
async fn listener_for(one: &Transport) -> TcpListener {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    one.set_peer(2, &listener.local_addr().unwrap().to_string());
    listener
}

fn not_sent(result: &Result<Bytes, CallError>) -> bool {
    matches!(result, Err(CallError::NotSent(_)))
}

fn lost(result: &Result<Bytes, CallError>) -> bool {
    matches!(result, Err(CallError::Lost(_)))
}

#[tokio::test]
async fn calls_to_a_down_or_unknown_peer_are_not_sent() {
    let one = start(1, echo()).await;
    assert!(not_sent(&call(&one, 2, "unknown").await));
    drop(listener_for(&one).await);
    assert!(not_sent(&call(&one, 2, "first").await), "the dial failed");
    assert!(not_sent(&call(&one, 2, "second").await), "at once");
    assert_eq!(one.stats().peers[0].queued_messages, 0);
    let nowhere = one.call_addr("127.0.0.1:1", 0, Bytes::new(), LONG).await;
    assert!(not_sent(&nowhere));
}

#[tokio::test]
async fn partly_written_call_is_lost_and_later_calls_are_not_sent() {
    let one = start(1, echo()).await;
    let listener = listener_for(&one).await;

    // The body far exceeds the socket buffers, so the first call is still being written when the peer dies.
    let large = Bytes::from(vec![0; 30 << 20]);
    let die = async {
        let mut raw = Raw::welcome(&listener, 2, 0).await;
        raw.stream.read_exact(&mut [0; 1000]).await.unwrap();
    };
    let first = one.call(2, Lane::Bulk, 0, large.clone(), LONG);
    let second = one.call(2, Lane::Bulk, 0, large, LONG);
    let (first, second, ()) = tokio::join!(first, second, die);
    assert!(lost(&first), "{first:?}");
    assert!(not_sent(&second), "{second:?}");
}

#[tokio::test]
async fn reconnects_to_a_restarted_peer() {
    let (one, two) = pair(echo()).await;
    call(&one, 2, "x").await.unwrap();
    two.shutdown().await;
    until(|| !one.stats().peers[0].connected).await;
    assert!(not_sent(&call(&one, 2, "y").await));
    let _two = start_at(2, two.local_addr(), Tuning::default(), echo()).await;
    until(|| one.stats().peers[0].connected).await;
    assert_eq!(call(&one, 2, "z").await.unwrap(), "z");
}

#[tokio::test]
async fn keepalives_keep_an_idle_connection_open() {
    let tuning = Tuning { keepalive: Duration::from_millis(10), ..Tuning::default() };
    let one = start_at(1, any_port(), tuning, echo()).await;
    let two = start_at(2, any_port(), tuning, echo()).await;
    introduce(&one, 2, &two);
    call(&one, 2, "x").await.unwrap();

    // Node 3 completes the handshake and then stays silent. Its timeout shows that the idle connection to
    // node 2 has had enough time to expire too.
    let listener = TcpListener::bind(any_port()).await.unwrap();
    one.set_peer(3, &listener.local_addr().unwrap().to_string());
    let (result, _silent) = tokio::join!(call(&one, 3, "x"), Raw::welcome(&listener, 3, 0));
    assert!(
        matches!(&result, Err(CallError::Lost(reason)) if reason.contains("stopped sending keepalives")),
        "{result:?}"
    );
    assert!(one.stats().peers[0].connected, "the other connection was idle longer and stands");
    assert_eq!(one.stats().connects, 2, "and is still the first");
}

#[tokio::test]
async fn a_peer_moved_or_removed_loses_its_connections() {
    let (handler, mut calls) = collect();
    let (one, two) = pair(handler).await;
    introduce(&two, 1, &one);
    call(&two, 1, "the other way").await.unwrap();

    // Another process with node 2's id, at a new address.
    let three = start(2, echo()).await;
    let moving = async {
        let _pending = calls.recv().await;
        introduce(&one, 2, &three);
    };
    let (result, ()) = tokio::join!(call(&one, 2, "x"), moving);
    assert!(result.is_err(), "{result:?}");
    assert_eq!(call(&one, 2, "y").await.unwrap(), "y");
    one.remove_peer(2);
    assert!(not_sent(&call(&one, 2, "z").await));
    until(|| one.stats().inbound == 0).await;
}

#[tokio::test]
async fn peer_that_reads_no_responses_is_disconnected() {
    let large = Bytes::from(vec![0; FRAGMENT_BYTES]);
    let handler = FnHandler(move |_, _, _, responder: Responder| responder.send(large.clone()));

    // Rule out missing keepalives as the reason for the disconnection.
    let tuning = Tuning { keepalive: 2 * LONG, ..Tuning::default() };
    let two = start_at(2, any_port(), tuning, Arc::new(handler)).await;
    let (mut raw, _welcome) = Raw::hello(&two, HELLO).await;
    let call = PeerFrame { kind: FrameKind::Call, service: 0, call: 1, body: Bytes::new() };
    let fitting = PEER_QUEUE_BYTES_MAX / FRAGMENT_BYTES - 1;
    // Some responses may be in the socket.
    raw.stream.write_all(&call.to_bytes().repeat(2 * fitting)).await.unwrap();
    until(|| two.stats().frames_in >= fitting as u64 && two.stats().inbound == 0).await;
}

#[tokio::test]
async fn connection_limit_is_enforced_and_released() {
    let tuning = Tuning { inbound_max: 1, ..Tuning::default() };
    let two = start_at(2, any_port(), tuning, echo()).await;
    let one = start(1, echo()).await;
    introduce(&one, 2, &two);
    let (first, _welcome) = Raw::hello(&two, HELLO).await;
    assert!(not_sent(&call(&one, 2, "x").await));
    drop(first);
    until(|| one.stats().peers[0].connected).await;
    assert!(call(&one, 2, "y").await.is_ok());
}

#[tokio::test]
async fn shutdown_fails_calls_and_frees_the_port() {
    let (handler, mut calls) = collect();
    let (one, two) = pair(handler).await;
    let taken = Transport::bind(TransportConfig {
        node: 3,
        listen: two.local_addr(),
        net: Net::Tcp,
        heartbeat: crate::limits::HEARTBEAT_DEFAULT,
    })
    .await;
    assert!(taken.unwrap_err().to_string().contains(&two.local_addr().to_string()));
    let stopping = async {
        let _pending = calls.recv().await;
        one.shutdown().await;
    };
    let (result, ()) = tokio::join!(call(&one, 2, "x"), stopping);
    assert!(lost(&result), "{result:?}");
    introduce(&one, 2, &two);
    assert!(not_sent(&call(&one, 2, "y").await) && not_sent(&call(&one, 1, "to itself").await));
    one.shutdown().await;
    TcpListener::bind(one.local_addr()).await.unwrap();
}
