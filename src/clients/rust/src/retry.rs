//! Request execution with retries: tries one node after another until one returns a final response.
//!
//! The next node is tried only if the request certainly had no effect: the connection failed, the node
//! responded 503 with `not_applied`, or the request was a read. A write that may have been applied is retried
//! only if repeating it is safe, for example because it names the version that it replaces. If such a retry
//! fails for any reason, the first attempt may still have been applied, so the outcome stays unknown.

use std::fmt;
use std::future::ready;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::{Method, Request, StatusCode};
use quorate_primitives::outcome::Outcome;
use quorate_runtime::random;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use crate::{Client, ClientError, IDEMPOTENCY_KEY, PeerError, ProblemDetails, ResponseBody, encode};

/// The header with a key that is empty or too long for the path, in base64.
const KEY: HeaderName = HeaderName::from_static("x-quorate-key");
/// The longest key that is sent in the path. A URL has at most 64 KiB, and percent-encoding may triple the
/// key.
const PATH_KEY_BYTES_MAX: usize = 16 << 10;
/// The longest request timeout that a node accepts.
const NODE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// How much longer than the node's own timeout the client waits for the response to a write.
const WRITE_GRACE: Duration = Duration::from_millis(500);
const ATTEMPT_MIN: Duration = Duration::from_millis(1);
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// One request to the HTTP API.
#[derive(Debug, Clone)]
pub struct ApiRequest {
    method: Method,
    path: String,
    headers: Vec<(HeaderName, String)>,
    body: Bytes,
    key: Option<Vec<u8>>,
    idempotent: bool,
    timeout: Option<Duration>,
    /// How many of the router's endpoints are moved from the front to the back.
    pub(crate) rotation: usize,
}

impl ApiRequest {
    /// Creates a request without a body. `path` is percent-encoded and begins with `/`.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            key: None,
            idempotent: false,
            timeout: None,
            rotation: 0,
        }
    }

    /// Creates a request for one key under `/v1/kv`. `query` is empty or begins with `?`.
    pub fn for_key(method: Method, namespace: &str, key: &[u8], query: &str) -> Self {
        let path = |key: &[u8]| format!("/v1/kv/{}/{}{query}", encode(namespace.as_bytes()), encode(key));
        let request = if (1..=PATH_KEY_BYTES_MAX).contains(&key.len()) {
            Self::new(method, path(key))
        } else {
            Self::new(method, path(&[])).header(KEY, BASE64.encode(key))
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
    pub fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }

    /// Adds a random idempotency key. The cluster then executes the request at most once, so it may be
    /// retried.
    pub fn with_idempotency_key(self) -> Self {
        self.idempotent().header(IDEMPOTENCY_KEY, format!("{:032x}", random::bits128()))
    }

    /// Sets the routing key, so that the leader of its slot is tried first.
    pub fn routing_key(mut self, key: &[u8]) -> Self {
        self.key = Some(key.to_owned());
        self
    }

    /// Makes the write conditional on the key's version. It then cannot be applied twice, so it may be
    /// retried.
    pub fn if_version(self, version: u64) -> Self {
        self.idempotent().header(header::IF_MATCH, format!("\"{version}\""))
    }

    /// Sets a timeout that replaces the client's.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    fn is_write(&self) -> bool {
        self.method != Method::GET && self.method != Method::HEAD
    }

    fn is_retryable(&self) -> bool {
        !self.is_write() || self.idempotent
    }

    fn to_http(&self, endpoint: &str, time: Duration) -> Result<Request<Bytes>, hyper::http::Error> {
        let uri = format!("{endpoint}{}", with_timeout(&self.path, time));
        let mut builder = Request::builder().method(&self.method).uri(uri);
        for (name, value) in &self.headers {
            builder = builder.header(name, value);
        }
        builder.body(self.body.clone())
    }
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
            is_write: false,
        })
    }
}

/// The failure of one attempt on one node.
enum AttemptError {
    /// The request had no effect, or is safe to repeat. The next node is tried.
    Retry(ClientError),
    Final(ClientError),
}

/// Why the body of a response could not be read.
#[derive(Debug, thiserror::Error)]
enum BodyError {
    /// The connection failed, or the body is too large.
    #[error("{0}")]
    Failed(Box<dyn std::error::Error + Send + Sync>),
    #[error("timed out reading the response")]
    TimedOut,
}

/// A successful response, and the node that sent it.
struct Received<T> {
    endpoint: String,
    headers: HeaderMap,
    body: T,
}

/// Reads a response body before a deadline.
type ReadBody<T> = fn(ResponseBody, Instant) -> BoxFuture<'static, Result<T, BodyError>>;

impl Client {
    /// Sends a request and reads the entire response.
    ///
    /// # Errors
    /// The cluster's rejection, or the reason why no node could be reached.
    pub async fn call(&self, request: &ApiRequest) -> Result<ApiResponse, ClientError> {
        let Received { endpoint, headers, body } =
            self.send_with_retries(request, |body, deadline| Box::pin(read_body(body, deadline))).await?;
        Ok(ApiResponse { headers, body, endpoint })
    }

    /// Sends a request with a streaming response, and returns the response body.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn open(&self, request: &ApiRequest) -> Result<ResponseBody, ClientError> {
        Ok(self.send_with_retries(request, |body, _| Box::pin(ready(Ok(body)))).await?.body)
    }

    /// Tries the nodes in order. Returns the first successful response, whose body is read by `read`.
    async fn send_with_retries<T>(
        &self,
        request: &ApiRequest,
        read: ReadBody<T>,
    ) -> Result<Received<T>, ClientError> {
        let deadline = Instant::now() + request.timeout.unwrap_or(self.timeout);
        let mut endpoints = self.router.endpoints(request.key.as_deref());
        let rotation = request.rotation % endpoints.len().max(1);
        endpoints.rotate_left(rotation);
        let mut rejected = None;
        let mut unreachable = None;
        let mut unknown = None;
        for (tried, endpoint) in endpoints.iter().enumerate() {
            let left = deadline.saturating_duration_since(Instant::now());
            let time = attempt_timeout(request, left, endpoints.len() - tried);
            let error = match self.attempt(endpoint, request, time, read).await {
                Ok((headers, body)) => return Ok(Received { endpoint: endpoint.clone(), headers, body }),
                // An earlier attempt whose response was lost may have changed the version, or had the lock.
                Err(AttemptError::Final(error)) if error.is_version_mismatch() || error.is_stale_fence() => {
                    return Err(unknown.unwrap_or(error));
                }
                // The rejection describes only this attempt, and an earlier one may have been applied.
                Err(AttemptError::Final(ClientError::Rejected(mut problem))) if unknown.is_some() => {
                    problem.outcome = Some(Outcome::Unknown);
                    return Err(ClientError::Rejected(problem));
                }
                Err(AttemptError::Final(error)) => return Err(unknown.unwrap_or(error)),
                Err(AttemptError::Retry(error)) => error,
            };
            self.router.failed(endpoint);
            match error {
                error if error.outcome() == Outcome::Unknown => unknown = Some(error),
                ClientError::Unreachable { .. } => unreachable = Some(error),
                error => rejected = Some(error),
            }
        }
        // Return the most informative error. An unknown outcome must never be hidden, and a rejection says
        // more than an unreachable endpoint.
        let error = unknown.or(rejected).or(unreachable);
        Err(error.unwrap_or_else(|| ClientError::Invalid("no endpoint is configured".into())))
    }

    async fn attempt<T>(
        &self,
        endpoint: &str,
        request: &ApiRequest,
        time: Duration,
        read: ReadBody<T>,
    ) -> Result<(HeaderMap, T), AttemptError> {
        let grace = if request.is_write() { WRITE_GRACE } else { Duration::ZERO };
        let deadline = Instant::now() + time + grace;
        let mut built = request
            .to_http(endpoint, time)
            .map_err(|error| AttemptError::Final(ClientError::Invalid(error.to_string())))?;
        built.headers_mut().extend(self.token.clone().map(|token| (header::AUTHORIZATION, token)));
        let unreachable = |detail, is_untrusted| {
            AttemptError::Retry(ClientError::Unreachable {
                endpoint: endpoint.to_owned(),
                detail,
                is_untrusted,
            })
        };
        let lost = |detail| classify_no_response(request, endpoint, detail);
        let response = match timeout_at(deadline, self.peers.send(built)).await {
            Ok(Ok(response)) => response,
            Ok(Err(PeerError::Unreachable(detail))) => return Err(unreachable(detail, false)),
            Ok(Err(PeerError::Untrusted(detail))) => return Err(unreachable(detail, true)),
            Ok(Err(PeerError::NoResponse(detail))) => return Err(lost(detail)),
            Err(_) => return Err(lost("timed out waiting for a response".to_owned())),
        };
        let (head, body) = response.into_parts();
        let unreadable = |error: BodyError| lost(error.to_string());
        if head.status.is_success() {
            return Ok((head.headers, read(body, deadline).await.map_err(unreadable)?));
        }
        let body = read_body(body, deadline).await.map_err(unreadable)?;
        let problem = ProblemDetails::parse(head.status.as_u16(), &body).with_headers(&head.headers);
        Err(classify_rejection(request, head.status, problem))
    }
}

async fn read_body(body: ResponseBody, deadline: Instant) -> Result<Bytes, BodyError> {
    match timeout_at(deadline, Limited::new(body, RESPONSE_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => Err(BodyError::Failed(error)),
        Err(_) => Err(BodyError::TimedOut),
    }
}

/// Returns the share of the remaining time that one attempt gets. A retryable request must leave time for the
/// other nodes in case this one hangs. Any other write gets all the time, because it is not retried after a
/// timeout.
fn attempt_timeout(request: &ApiRequest, left: Duration, nodes_left: usize) -> Duration {
    let shares = if request.is_retryable() { nodes_left } else { 1 };
    (left / u32::try_from(shares).unwrap_or(u32::MAX)).max(ATTEMPT_MIN)
}

/// Adds a timeout to `path`, so that the node times out first and reports the request's outcome.
fn with_timeout(path: &str, timeout: Duration) -> String {
    if !path.starts_with("/v1/") {
        return path.to_owned();
    }
    let mark = if path.contains('?') { '&' } else { '?' };
    format!("{path}{mark}timeout={}ms", timeout.min(NODE_TIMEOUT_MAX).as_millis())
}

fn classify_rejection(request: &ApiRequest, status: StatusCode, mut problem: ProblemDetails) -> AttemptError {
    let did_nothing = !request.is_write() || problem.outcome == Some(Outcome::NotApplied);
    if status.is_server_error() && !did_nothing {
        // A server error that does not say `not_applied` may have applied the write.
        problem.outcome = Some(Outcome::Unknown);
    }
    let retry = status == StatusCode::SERVICE_UNAVAILABLE && did_nothing
        || problem.outcome == Some(Outcome::Unknown) && request.is_retryable();
    let error = ClientError::Rejected(Box::new(problem));
    if retry { AttemptError::Retry(error) } else { AttemptError::Final(error) }
}

fn classify_no_response(request: &ApiRequest, endpoint: &str, detail: String) -> AttemptError {
    let error =
        ClientError::NoResponse { endpoint: endpoint.to_owned(), detail, is_write: request.is_write() };
    if request.is_retryable() { AttemptError::Retry(error) } else { AttemptError::Final(error) }
}

#[cfg(test)]
mod tests;
