//! Requests to the HTTP API, and its successful responses.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::{Method, Request};
use serde::de::DeserializeOwned;

use crate::base64::{BASE64, Engine as _};
use crate::routing::Endpoint;
use crate::{ClientError, encode, headers, millis};

/// The longest key that is sent in the path.
const PATH_KEY_BYTES_MAX: usize = 1024;
/// The longest request timeout that a node accepts.
const NODE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The slowest upload that is not mistaken for silence.
const UPLOAD_BYTES_PER_SECOND: u64 = 1 << 20;

/// How the attempts (HTTP requests) of one call are spread over the endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The endpoints are tried one after another, and each at most once.
    OnePass,
    /// The request is retried until the deadline. It is also *hedged*: if its attempts are silent for too
    /// long, another is sent without waiting for them to fail.
    Hedged,
    /// The request is sent once, to this endpoint, which has `node_timeout` to serve it. The client waits
    /// for the response for `response_timeout` after it has left the queue, and at most until the deadline.
    Pinned { endpoint: Arc<Endpoint>, node_timeout: Duration, response_timeout: Duration },
}

/// One request to the HTTP API, for the routes that [`Client`](crate::Client) has no method for.
///
/// The client cannot know what such a request does, or how long it takes, so it never sends a second copy
/// while the first is in flight. It tries the endpoints one after another, and each at most once. A write
/// that may have been applied goes to the next endpoint only if it is [idempotent](Self::idempotent).
#[derive(Debug, Clone)]
pub struct ApiRequest {
    method: Method,
    path: String,
    headers: Vec<(HeaderName, String)>,
    body: Bytes,
    pub(crate) routing_key: Option<Vec<u8>>,
    pub(crate) is_write: bool,
    is_idempotent: bool,
    pub(crate) has_idempotency_key: bool,
    pub(crate) timeout: Option<Duration>,
    /// How long the node waits on purpose before it responds.
    pub(crate) wait: Duration,
    pub(crate) delivery: Delivery,
    /// Whether the request repeats one that has failed, so that the attempt hook reports it as a retry.
    pub(crate) is_retry: bool,
    /// Whether the request counts towards the connection limit, and so may have to queue.
    pub(crate) is_queued: bool,
}

impl ApiRequest {
    /// Creates a request without a body. `path` is percent-encoded and begins with `/`.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            is_write: method != Method::GET && method != Method::HEAD,
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            routing_key: None,
            is_idempotent: false,
            has_idempotency_key: false,
            timeout: None,
            wait: Duration::ZERO,
            delivery: Delivery::OnePass,
            is_retry: false,
            is_queued: true,
        }
    }

    /// Creates a request for one key under `/v1/kv`. `query` is empty or begins with `?`.
    pub fn for_key(method: Method, namespace: &str, key: &[u8], query: &str) -> Self {
        let path = |key: &[u8]| format!("/v1/kv/{}/{}{query}", encode(namespace.as_bytes()), encode(key));
        let request = if is_safe_in_path(key) {
            Self::new(method, path(key))
        } else {
            Self::new(method, path(&[])).header(headers::KEY, BASE64.encode(key))
        };
        request.routing_key(key)
    }

    /// Adds a header.
    pub fn header(mut self, name: HeaderName, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    /// Sets the body, which is written as JSON.
    pub fn json(mut self, body: &impl fmt::Display) -> Self {
        self.body = body.to_string().into();
        self.header(header::CONTENT_TYPE, "application/json")
    }

    /// Sets a binary (`application/octet-stream`) body.
    pub fn bytes(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self.header(header::CONTENT_TYPE, "application/octet-stream")
    }

    /// Marks the request as idempotent, so that it may be retried even if it may already have been executed.
    pub fn idempotent(self) -> Self {
        Self { is_idempotent: true, ..self }
    }

    /// Gives each call of this request a new idempotency key. The cluster then executes the call at most
    /// once, so it may be retried.
    pub fn with_idempotency_key(self) -> Self {
        Self { has_idempotency_key: true, ..self.idempotent() }
    }

    /// Sets the key by whose slot a client with discovery chooses the node.
    pub fn routing_key(self, key: &[u8]) -> Self {
        Self { routing_key: Some(key.to_owned()), ..self }
    }

    /// Makes the write conditional on the key's version. It then cannot be applied twice, so it may be
    /// retried.
    pub fn if_version(self, version: u64) -> Self {
        self.idempotent().header(header::IF_MATCH, format!("\"{version}\""))
    }

    /// Sets a timeout that replaces the client's.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Declares that several attempts of the request may run concurrently.
    pub(crate) fn hedged(self) -> Self {
        Self { delivery: Delivery::Hedged, ..self.idempotent() }
    }

    /// Hedges the request, with an idempotency key if it is a write.
    pub(crate) fn at_most_once(self) -> Self {
        Self { has_idempotency_key: self.is_write, ..self.hedged() }
    }

    /// Lets the node wait this long for a key or a lock before it responds, in addition to the timeout.
    pub(crate) fn waiting(self, wait: Duration) -> Self {
        if wait.is_zero() {
            return self;
        }
        let path = with_parameter(&self.path, "wait", wait);
        Self { path, wait, ..self.unqueued() }
    }

    /// Exempts the request from the connection limit, because it is urgent or holds its connection for long.
    pub(crate) fn unqueued(self) -> Self {
        Self { is_queued: false, ..self }
    }

    pub(crate) fn is_repeatable(&self) -> bool {
        !self.is_write || self.is_idempotent
    }

    /// Returns for how long a healthy node may be silent, in addition to the hedge delay.
    pub(crate) fn expected_silence(&self) -> Duration {
        self.wait + Duration::from_millis(self.body.len() as u64 * 1000 / UPLOAD_BYTES_PER_SECOND)
    }

    /// Returns whether the route is under `/v1/`. The others, such as `/readyz`, take no `timeout`
    /// parameter.
    fn is_versioned(&self) -> bool {
        self.path.starts_with("/v1/")
    }

    pub(crate) fn to_http(&self, url: &str, node_timeout: Duration) -> Result<Request<Bytes>, ClientError> {
        let mut uri = format!("{url}{}", self.path);
        if self.is_versioned() {
            uri = with_parameter(&uri, "timeout", node_timeout.min(NODE_TIMEOUT_MAX));
        }

        let mut builder = Request::builder().method(&self.method).uri(uri);
        for (name, value) in &self.headers {
            builder = builder.header(name, value);
        }
        builder.body(self.body.clone()).map_err(|error| ClientError::Invalid(error.to_string()))
    }
}

/// Returns whether a key survives the libraries and proxies that normalise paths.
fn is_safe_in_path(key: &[u8]) -> bool {
    (1..=PATH_KEY_BYTES_MAX).contains(&key.len())
        && key.iter().all(|&byte| matches!(byte, b' '..=b'~') && byte != b'/')
        && !matches!(key, b"." | b"..")
}

fn with_parameter(path: &str, name: &str, time: Duration) -> String {
    let mark = if path.contains('?') { '&' } else { '?' };
    format!("{path}{mark}{name}={}ms", millis(time).max(1))
}

/// A successful response of the HTTP API.
#[derive(Debug, Clone)]
pub struct ApiResponse {
    /// The response headers.
    pub headers: HeaderMap,
    /// The body as it was received.
    pub body: Bytes,
    /// The node that responded.
    pub endpoint: String,
    /// Whether the request was a write, which an error about this response must not report as unapplied.
    pub(crate) is_write: bool,
}

impl ApiResponse {
    /// Parses the body as JSON.
    ///
    /// # Errors
    /// If the body is not a valid `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(|error| ClientError::NoResponse {
            endpoint: self.endpoint.clone(),
            detail: format!("invalid response: {error}"),
            is_write: self.is_write,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Outcome;

    #[test]
    fn write_with_a_malformed_response_has_an_unknown_outcome() {
        let outcome = |is_write| {
            let (headers, body) = (HeaderMap::new(), Bytes::from("<html>"));
            let response = ApiResponse { headers, body, endpoint: String::new(), is_write };
            response.parse::<u64>().unwrap_err().outcome()
        };

        assert_eq!([outcome(true), outcome(false)], [Outcome::Unknown, Outcome::NotApplied]);
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn timeout_is_passed_to_the_node() {
        let uri = |request: ApiRequest, time| request.to_http("http://a/p", time).unwrap().uri().to_string();
        let get = |path| ApiRequest::new(Method::GET, path);
        assert_eq!(uri(get("/v1/x"), SECOND), "http://a/p/v1/x?timeout=1000ms");
        assert_eq!(
            uri(get("/v1/x").waiting(SECOND), SECOND * 90),
            "http://a/p/v1/x?wait=1000ms&timeout=60000ms"
        );
        assert_eq!(uri(get("/readyz"), SECOND), "http://a/p/readyz");
    }

    #[test]
    fn keys_that_a_proxy_could_change_travel_in_a_header() {
        let is_in_header = |key: &[u8]| {
            let request = ApiRequest::for_key(Method::GET, "n", key, "").to_http("http://a", SECOND).unwrap();
            assert_eq!(request.headers().contains_key(headers::KEY), request.uri().path() == "/v1/kv/n/");
            request.headers().contains_key(headers::KEY)
        };
        for key in [&b""[..], b".", b"..", b"a/b", b"\n", b"\xff", &[b'x'; 1025]] {
            assert!(is_in_header(key), "{key:?}");
        }
        for key in [&b"..."[..], b"a b?%", &[b'x'; 1024]] {
            assert!(!is_in_header(key), "{key:?}");
        }
    }
}
