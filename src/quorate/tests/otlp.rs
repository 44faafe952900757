//! OpenTelemetry export: both nodes' spans of a forwarded write belong to the client's trace.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::routing::post;
use tokio::net::TcpListener;

use crate::support::Process;

/// The request bodies that a collector has received.
type Received = Arc<Mutex<Vec<Bytes>>>;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Starts a mock OTLP collector. Returns the flag that points a node at it, and the received data.
async fn collector() -> (String, Received) {
    let received = Received::default();
    let take = async |State(received): State<Received>, body: Bytes| received.lock().unwrap().push(body);
    let router = Router::new().route("/v1/traces", post(take)).with_state(received.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("--otlp-endpoint=http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
    (endpoint, received)
}

fn contains(received: &Received, part: &[u8]) -> bool {
    received.lock().unwrap().iter().any(|body| body.windows(part.len()).any(|window| window == part))
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_write_joins_the_client_trace_on_both_nodes() {
    let ((to_first, of_first), (to_second, of_second)) = (collector().await, collector().await);
    let mut leader = Process::start_with(&[to_first.as_str(), "--rebalance=no"]);
    leader.ready().await;
    let mut other = leader.join(2, &[&to_second]).await;
    let client = other.ready().await;
    // The first request opens the peer connection, whose handshake negotiates trace propagation.
    client.put("/v1/kv/default/a", r#"{"value":1}"#).await;
    let parent = format!("00-{TRACE}-00f067aa0ba902b7-01");
    let headers = [("x-request-id", "traced-1"), ("traceparent", parent.as_str())];
    let reply = client.send("PUT", "/v1/kv/default/a", &headers, r#"{"value":2}"#).await;
    assert_eq!(reply.status, 200);
    for process in [&mut other, &mut leader] {
        // The last spans are sent when a node stops.
        process.terminate();
        assert_eq!(process.exited().await.code(), Some(0));
    }

    // The bodies are Protobuf, which contains names as text and the trace id as 16 raw bytes, so a byte
    // search finds them.
    let trace: Vec<u8> =
        (0..16).map(|at| u8::from_str_radix(&TRACE[2 * at..2 * at + 2], 16).unwrap()).collect();
    for (received, names) in [(&of_second, &["request"][..]), (&of_first, &["forwarded", "propose"])] {
        for part in names.iter().map(|name| name.as_bytes()).chain([&trace[..], b"traced-1", b"quorate"]) {
            assert!(contains(received, part), "{} was not received", part.escape_ascii());
        }
    }
}
