//! Transport tests of calls without failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::net::TcpListener;

use super::super::wire::frame::FrameKind;
use super::super::{CallError, Lane, Responder, TransportStats};
use super::harness::*;
use crate::limits::{FRAME_BYTES_MAX, PEER_QUEUE_BYTES_MAX};

#[tokio::test]
async fn calls_succeed_on_both_lanes_and_to_self() {
    let (one, two) = pair(echo()).await;
    for (node, lane) in [(2, Lane::Control), (2, Lane::Bulk), (1, Lane::Control)] {
        let body = Bytes::from(vec![7; 300_000]);
        assert_eq!(one.call(node, lane, 0, body.clone(), LONG).await, Ok(body));
    }
    let addr = two.local_addr().to_string();
    assert_eq!(one.call_addr(&addr, 0, Bytes::from_static(b"seed"), LONG).await.unwrap(), "seed");
    assert_eq!(one.stats().connects, 3, "one for each lane and one for the address");
}

#[tokio::test]
async fn calls_on_one_lane_arrive_in_the_order_they_were_made() {
    let (handler, mut calls) = collect();
    let (one, _two) = pair(handler).await;
    let made = (0..500u32).map(|n| one.call(2, Lane::Control, 0, Bytes::from(n.to_string()), LONG));
    let responding = async {
        let mut connections = Vec::new();
        for n in 0..500 {
            let (from, body, responder) = calls.recv().await.unwrap();
            assert_eq!(body, n.to_string());
            connections.push(from.connection);
            responder.send(body);
        }
        connections.dedup();
        assert_eq!(connections.len(), 1);
    };
    let (responses, ()) = tokio::join!(join_all(made), responding);
    assert!(responses.iter().all(Result::is_ok));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_calls_are_not_lost_or_mixed_up() {
    // `frames_in` would also count the echoes that a link sends while its responses are slow.
    static HANDLED: AtomicU64 = AtomicU64::new(0);
    let handler = FnHandler(|_, _, body, responder: Responder| {
        HANDLED.fetch_add(1, Ordering::Relaxed);
        responder.send(body);
    });
    let (one, two) = pair(Arc::new(handler)).await;

    let calls = (0..10_000u32).map(|n| {
        let one = one.clone();
        tokio::spawn(async move {
            let body = Bytes::from(n.to_string().repeat(n as usize % 50));
            assert_eq!(one.call(2, Lane::Control, 0, body.clone(), LONG).await, Ok(body));
        })
    });
    for call in join_all(calls).await {
        call.unwrap();
    }

    assert_eq!(HANDLED.load(Ordering::Relaxed), 10_000);
    let TransportStats { writes, .. } = two.stats();
    assert!(writes < 10_000, "{writes} writes: responses are coalesced");
}

#[tokio::test]
async fn small_call_overtakes_a_large_unordered_one() {
    let (handler, mut calls) = collect();
    let (one, _two) = pair(handler).await;
    let large = Bytes::from(vec![7; 3 << 20]);
    let responding = async {
        for len in [5, large.len()] {
            let (_, body, responder) = calls.recv().await.unwrap();
            assert_eq!(body.len(), len);
            responder.send(body);
        }
    };
    let (echoed, small, ()) =
        tokio::join!(one.call_unordered(2, 0, large.clone(), LONG), call(&one, 2, "small"), responding);
    assert!(echoed.unwrap() == large && small.is_ok());
}

#[tokio::test]
async fn call_is_lost_when_dropped_or_timed_out() {
    let (handler, mut calls) = collect();
    let (one, _two) = pair(handler).await;
    let (result, ()) = tokio::join!(call(&one, 2, "x"), async { drop(calls.recv().await) });
    assert!(matches!(&result, Err(CallError::Lost(reason)) if reason.contains("dropped")), "{result:?}");
    let late = one.call(2, Lane::Control, 0, Bytes::new(), Duration::from_millis(20)).await;
    assert!(matches!(late, Err(CallError::Lost(_))), "{late:?}");
    assert_eq!(one.stats().peers[0].outstanding, 0);
}

#[tokio::test]
async fn oversized_call_and_response_are_rejected_by_their_sender() {
    let huge = || Bytes::from(vec![0; FRAME_BYTES_MAX]);
    let (one, _two) =
        pair(std::sync::Arc::new(FnHandler(move |_, _, _, responder: super::super::Responder| {
            responder.send(huge());
        })))
        .await;
    let sent = one.call(2, Lane::Bulk, 0, Bytes::from(vec![0; FRAME_BYTES_MAX]), LONG).await;
    assert!(matches!(sent, Err(CallError::NotSent(_))));
    let result = call(&one, 2, "give me too much").await;
    assert!(matches!(result, Err(CallError::Lost(_))));
    assert_eq!(one.stats().connects, 1, "the connection stands");
}

#[tokio::test]
async fn full_queue_rejects_calls_and_cancelled_calls_are_not_sent() {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let one = start(1, echo()).await;
    one.set_peer(2, &listener.local_addr().unwrap().to_string());

    // Two of these calls fit in the queue with their headers, but not three.
    let body = Bytes::from(vec![0; PEER_QUEUE_BYTES_MAX / 2 - 100]);
    // The handshake has not completed, so everything stays queued.
    let mut queued: Vec<_> =
        (0..3).map(|_| Box::pin(one.call(2, Lane::Control, 0, body.clone(), LONG))).collect();
    let third = queued.pop().unwrap();
    for call in &mut queued {
        assert!(futures_util::poll!(call).is_pending());
    }
    assert!(matches!(third.await, Err(CallError::NotSent(reason)) if reason.contains("full")));
    drop(queued);
    let (result, _raw) = tokio::join!(call(&one, 2, "small"), async {
        let mut raw = Raw::welcome(&listener, 2, 0).await;
        let mut frame = raw.read().await.unwrap();
        assert_eq!(
            (frame.kind, &frame.body[..]),
            (FrameKind::Call, &b"small"[..]),
            "the dropped ones never came"
        );
        frame.kind = FrameKind::Response;
        raw.write(frame).await;
        raw
    });
    assert!(result.is_ok());
}

#[tokio::test]
async fn both_ends_track_last_contact() {
    let (one, two) = pair(echo()).await;
    introduce(&two, 1, &one);
    assert_eq!((one.last_contact(2), one.last_contact(9)), (None, None));
    call(&one, 2, "x").await.unwrap();
    assert!(one.last_contact(2).unwrap() < LONG && two.last_contact(1).unwrap() < LONG);
    assert_eq!(one.last_contact(1), Some(Duration::ZERO));
}
