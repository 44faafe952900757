//! Tests of endpoint failover and retry safety, against scripted servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::HttpPeers;

/// Starts a server that sends `response` on every connection and counts the requests. An empty response
/// closes the connection.
async fn server(response: &'static str) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).await;
            count.fetch_add(1, Ordering::SeqCst);
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    (endpoint, requests)
}

/// An endpoint where nothing listens.
async fn dead_endpoint() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    format!("http://{}", listener.local_addr().unwrap())
}

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
const NOT_APPLIED: &str = "HTTP/1.1 503 x\r\ncontent-length: 45\r\nconnection: close\r\n\r\n\
                           {\"title\":\"Not ready\",\"outcome\":\"not_applied\"}";
const UNKNOWN: &str = "HTTP/1.1 503 x\r\ncontent-length: 43\r\nconnection: close\r\n\r\n\
                       {\"title\":\"No leader\",\"outcome\":\"unknown\"}   ";

async fn call(method: Method, endpoints: &[&String]) -> Result<ApiResponse, ClientError> {
    client(endpoints, Duration::from_secs(5)).call(&ApiRequest::new(method, "/v1/kv/default/k")).await
}

/// A version mismatch response.
const CHANGED: &str = "HTTP/1.1 412 x\r\ncontent-length: 55\r\nconnection: close\r\n\r\n\
                       {\"type\":\"/version-mismatch\", \"outcome\":\"not_applied\"}  ";

/// Returns a client that tries these endpoints in order.
fn client(endpoints: &[&String], timeout: Duration) -> Client {
    let endpoints: Vec<String> = endpoints.iter().map(|endpoint| (*endpoint).clone()).collect();
    Client::from_parts(Arc::new(endpoints), Arc::new(HttpPeers::new(None))).timeout(timeout)
}

#[test]
fn timeout_is_passed_to_node() {
    let second = Duration::from_secs(1);
    assert_eq!(with_timeout("/v1/kv/default/k", second), "/v1/kv/default/k?timeout=1000ms");
    assert_eq!(with_timeout("/v1/x?wait=1s", second * 90), "/v1/x?wait=1s&timeout=60000ms");
    assert_eq!(with_timeout("/readyz", second), "/readyz");
}

#[tokio::test]
async fn refused_connection_fails_over() {
    let (good, requests) = server(OK).await;
    let response = call(Method::PUT, &[&dead_endpoint().await, &good]).await.unwrap();
    assert_eq!((&response.body[..], requests.load(Ordering::SeqCst)), (&b"{}"[..], 1));
}

#[tokio::test]
async fn not_applied_write_fails_over() {
    let ((refusing, _), (good, requests)) = (server(NOT_APPLIED).await, server(OK).await);
    call(Method::PUT, &[&refusing, &good]).await.unwrap();
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn write_with_unknown_outcome_is_not_retried() {
    for response in [UNKNOWN, ""] {
        let ((first, first_requests), (second, second_requests)) = (server(response).await, server(OK).await);
        let error = call(Method::PUT, &[&first, &second]).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert_eq!(first_requests.load(Ordering::SeqCst), 1);
        assert_eq!(second_requests.load(Ordering::SeqCst), 0);
    }
}

#[tokio::test]
async fn read_fails_over_after_unknown_outcome() {
    for response in [UNKNOWN, ""] {
        let ((first, _), (second, requests)) = (server(response).await, server(OK).await);
        call(Method::GET, &[&first, &second]).await.unwrap();
        assert_eq!(requests.load(Ordering::SeqCst), 1);
    }
}

#[tokio::test]
async fn read_fails_over_from_hanging_node() {
    // The kernel accepts connections, but nothing ever responds.
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let first = format!("http://{}", hanging.local_addr().unwrap());
    let (second, _) = server(OK).await;
    let client = client(&[&first, &second], Duration::from_millis(400));
    client.call(&ApiRequest::new(Method::GET, "/")).await.unwrap();
    let error = client.call(&ApiRequest::new(Method::PUT, "/")).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn rejection_is_preferred_to_unreachable_error() {
    let (refusing, _) = server(NOT_APPLIED).await;
    let error = call(Method::PUT, &[&refusing, &dead_endpoint().await]).await.unwrap_err();
    assert!(matches!(&error, ClientError::Rejected(problem) if problem.title == "Not ready"), "{error}");
    let error = call(Method::PUT, &[&dead_endpoint().await]).await.unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn conditional_write_is_retried_and_mismatch_stays_unknown() {
    let write = ApiRequest::new(Method::PUT, "/v1/kv/default/k").if_version(7);
    let call = async |second| {
        let ((first, _), (second, requests)) = (server("").await, server(second).await);
        let response = client(&[&first, &second], Duration::from_secs(5)).call(&write).await;
        (response.map_err(|error| error.outcome()).map(|_| ()), requests.load(Ordering::SeqCst))
    };
    assert_eq!(call(OK).await, (Ok(()), 1));
    assert_eq!(call(CHANGED).await, (Err(Outcome::Unknown), 1));
    let (changed, _) = server(CHANGED).await;
    let error = client(&[&changed], Duration::from_secs(5)).call(&write).await.unwrap_err();
    assert!(error.is_version_mismatch() && error.outcome() == Outcome::NotApplied, "{error}");
}

#[tokio::test]
async fn rejected_retry_does_not_hide_an_unknown_outcome() {
    const FULL: &str = "HTTP/1.1 507 x\r\nconnection: close\r\n\r\n{\"outcome\":\"not_applied\"}";
    const THROTTLED: &str = "HTTP/1.1 429 x\r\nconnection: close\r\n\r\n{\"outcome\":\"not_applied\"}";
    const UNAUTHENTICATED: &str = "HTTP/1.1 401 x\r\nconnection: close\r\n\r\n{}";
    let write = ApiRequest::new(Method::POST, "/v1/kv/default/k").with_idempotency_key();
    for (response, outcome) in
        [("", Outcome::Unknown), (UNKNOWN, Outcome::Unknown), (NOT_APPLIED, Outcome::NotApplied)]
    {
        for (rejection, status) in [(FULL, 507), (THROTTLED, 429), (UNAUTHENTICATED, 401)] {
            let (first, _) = server(response).await;
            let (second, _) = server(rejection).await;
            let error = client(&[&first, &second], Duration::from_secs(5)).call(&write).await.unwrap_err();
            assert_eq!(error.outcome(), outcome, "{error}");
            assert!(matches!(&error, ClientError::Rejected(problem) if problem.status == status), "{error}");
        }
    }
}

#[tokio::test]
async fn watch_that_a_node_ends_resumes_at_the_next_node() {
    let (ending, ended) = server(
        "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nevent: progress\nid: 1\ndata: {}\n\nevent: end\ndata: {}\n\n",
    )
    .await;
    let (healthy, _) =
        server("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nevent: reset\nid: 2\ndata: {}\n\n").await;
    let client = client(&[&ending, &healthy], Duration::from_secs(5));
    let mut stream = crate::ChangeStream::new(client, crate::WatchOptions::default());
    for expected in [("progress", "1"), ("reset", "2")] {
        let event = stream.receive().await.unwrap();
        assert_eq!((event.name.as_str(), stream.cursor().unwrap()), expected);
    }
    assert_eq!(ended.load(Ordering::SeqCst), 1);
}
