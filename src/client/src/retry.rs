//! Sends a request to one node after the other, until one gives an answer that counts.
//!
//! It goes on to the next node only if the request certainly did nothing: no connection could be made, the node answered 503 with
//! `not_applied`, or the request was a read. A write that may have been applied is sent again only if it names the version it
//! replaces. Then it cannot be applied twice. If the version has changed meanwhile, nobody can tell by whom, and the outcome
//! stays unknown.

use std::fmt;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::{Method, Request, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use crate::{AnswerBody, Client, ClientError, IDEMPOTENCY_KEY, PeerError, ReceivedProblem};
use quorate_util::outcome::Outcome;
use quorate_util::random;

/// The longest time that a node takes for a request.
const NODE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// How much longer than the node the client waits for the answer to a write.
const WRITE_GRACE: Duration = Duration::from_millis(500);
/// The shortest time that one node gets.
const ATTEMPT_MIN: Duration = Duration::from_millis(1);
/// The length of the longest answer that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// One request to the HTTP API.
#[derive(Debug, Clone)]
pub struct ApiRequest {
    method: Method,
    path: String,
    headers: Vec<(HeaderName, String)>,
    body: Bytes,
    key: Option<Vec<u8>>,
    may_come_twice: bool,
    timeout: Option<Duration>,
}

impl ApiRequest {
    /// Creates a request without a body. `path` is percent-encoded and begins with `/`.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        let (headers, body) = Default::default();
        Self { method, path: path.into(), headers, body, key: None, may_come_twice: false, timeout: None }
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

    /// Sets the body, which is anything but JSON.
    pub fn bytes(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self.header(header::CONTENT_TYPE, "application/octet-stream")
    }

    /// Says that it does no harm if the request is carried out twice, so that it may be sent again.
    pub fn repeatable(mut self) -> Self {
        self.may_come_twice = true;
        self
    }

    /// Gives the request a name, by which the cluster knows it if it comes again. So it is carried out once, and may be sent again.
    pub fn once(self) -> Self {
        self.repeatable().header(IDEMPOTENCY_KEY, format!("{:032x}", random::bits128()))
    }

    /// Says which key it is about, so that its leader is asked first.
    pub fn about_key(mut self, key: &[u8]) -> Self {
        self.key = Some(key.to_owned());
        self
    }

    /// Changes only this version of the key. So the request cannot be applied twice, and may be sent again.
    pub fn if_version(self, version: u64) -> Self {
        self.repeatable().header(header::IF_MATCH, format!("\"{version}\""))
    }

    /// Sets a timeout that replaces the client's.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    fn is_write(&self) -> bool {
        self.method != Method::GET && self.method != Method::HEAD
    }

    /// Returns whether it does no harm to send the request again, whatever became of it.
    fn is_repeatable(&self) -> bool {
        !self.is_write() || self.may_come_twice
    }

    /// Returns the request to one node, which has this much time.
    fn to_node(&self, endpoint: &str, time: Duration) -> Result<Request<Bytes>, hyper::http::Error> {
        let uri = format!("{endpoint}{}", with_timeout(&self.path, time));
        let mut builder = Request::builder().method(&self.method).uri(uri);
        for (name, value) in &self.headers {
            builder = builder.header(name, value);
        }
        builder.body(self.body.clone())
    }
}

/// A successful answer.
#[derive(Debug, Clone)]
pub struct ApiAnswer {
    /// The headers.
    pub headers: HeaderMap,
    /// The body as it was received.
    pub body: Bytes,
    /// The node that gave it.
    pub endpoint: String,
}

impl ApiAnswer {
    /// Parses the body as JSON.
    ///
    /// # Errors
    /// If it is something else.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(|error| ClientError::Unanswered {
            endpoint: self.endpoint.clone(),
            detail: format!("the answer makes no sense: {error}"),
            is_write: false,
        })
    }
}

/// What one node did with a request that did not succeed.
enum NoAnswer {
    /// The request did nothing, or does no harm a second time. The next node is tried.
    GoOn(ClientError),
    /// A final failure.
    Final(ClientError),
}

/// Reads an answer by a deadline. The error is a text for people.
type ReadBody<T> = fn(AnswerBody, Instant) -> BoxFuture<'static, Result<T, String>>;

impl Client {
    /// Sends a request, and reads the whole answer.
    ///
    /// # Errors
    /// The last node's refusal, or the reason why none could be reached.
    pub async fn call(&self, request: &ApiRequest) -> Result<ApiAnswer, ClientError> {
        let (endpoint, headers, body) =
            self.first(request, |body, deadline| Box::pin(whole(body, deadline))).await?;
        Ok(ApiAnswer { headers, body, endpoint })
    }

    /// Sends a request whose answer goes on and on, and returns its body.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn open(&self, request: &ApiRequest) -> Result<AnswerBody, ClientError> {
        Ok(self.first(request, |body, _| Box::pin(ready(Ok(body)))).await?.2)
    }

    /// Returns what `read` makes of the first successful answer, with the node that gave it.
    async fn first<T>(
        &self,
        request: &ApiRequest,
        read: ReadBody<T>,
    ) -> Result<(String, HeaderMap, T), ClientError> {
        let deadline = Instant::now() + request.timeout.unwrap_or(self.timeout);
        let endpoints = self.router.endpoints(request.key.as_deref());
        let (mut refused, mut unreached, mut unknown) = (None, None, None);
        for (tried, endpoint) in endpoints.iter().enumerate() {
            let left = deadline.saturating_duration_since(Instant::now());
            let time = share(request, left, endpoints.len() - tried);
            let error = match self.attempt(endpoint, request, time, read).await {
                Ok((headers, answer)) => return Ok((endpoint.clone(), headers, answer)),
                // The version may have changed by the attempt of which nothing was heard.
                Err(NoAnswer::Final(error)) if error.is_version_mismatch() => {
                    return Err(unknown.unwrap_or(error));
                }
                Err(NoAnswer::Final(error)) => return Err(error),
                Err(NoAnswer::GoOn(error)) => error,
            };
            self.router.failed(endpoint);
            match error {
                error if error.outcome() == Outcome::Unknown => unknown = Some(error),
                ClientError::Unreached { .. } => unreached = Some(error),
                error => refused = Some(error),
            }
        }
        // A refusal by a node tells more than an endpoint that does not answer.
        let error = unknown.or(refused).or(unreached);
        Err(error.unwrap_or_else(|| ClientError::Invalid("no endpoint is given".into())))
    }

    async fn attempt<T>(
        &self,
        endpoint: &str,
        request: &ApiRequest,
        time: Duration,
        read: ReadBody<T>,
    ) -> Result<(HeaderMap, T), NoAnswer> {
        let grace = if request.is_write() { WRITE_GRACE } else { Duration::ZERO };
        let deadline = Instant::now() + time + grace;
        let mut built = request
            .to_node(endpoint, time)
            .map_err(|error| NoAnswer::Final(ClientError::Invalid(error.to_string())))?;
        built.headers_mut().extend(self.token.clone().map(|token| (header::AUTHORIZATION, token)));
        let lost = |detail| unanswered(request, endpoint, detail);
        let answer = match timeout_at(deadline, self.peers.send(built)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(PeerError::Unreached(detail))) => {
                return Err(NoAnswer::GoOn(ClientError::Unreached { endpoint: endpoint.to_owned(), detail }));
            }
            Ok(Err(PeerError::Unanswered(detail))) => return Err(lost(detail)),
            Err(_) => return Err(lost("no answer in time".to_owned())),
        };
        let status = answer.status();
        if status.is_success() {
            let (head, body) = answer.into_parts();
            return Ok((head.headers, read(body, deadline).await.map_err(lost)?));
        }
        let (head, body) = answer.into_parts();
        let body = whole(body, deadline).await.map_err(lost)?;
        Err(refusal(
            request,
            status,
            ReceivedProblem::parse(status.as_u16(), &body).with_headers(&head.headers),
        ))
    }
}

async fn whole(body: AnswerBody, deadline: Instant) -> Result<Bytes, String> {
    match timeout_at(deadline, Limited::new(body, ANSWER_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the answer did not end in time".to_owned()),
    }
}

/// Returns the part of the remaining time that one node gets. If a node hangs, a request that may be sent again needs time for
/// the other nodes. Any other write gets all the time, because it is not sent to another node after a timeout.
fn share(request: &ApiRequest, left: Duration, nodes_left: usize) -> Duration {
    let shares = if request.is_repeatable() { nodes_left } else { 1 };
    (left / u32::try_from(shares).unwrap_or(u32::MAX)).max(ATTEMPT_MIN)
}

/// Adds the node's timeout to the path. So it is the node that gives up and says what happened to the request.
fn with_timeout(path: &str, timeout: Duration) -> String {
    if !path.starts_with("/v1/") {
        return path.to_owned();
    }
    let mark = if path.contains('?') { '&' } else { '?' };
    format!("{path}{mark}timeout={}ms", timeout.min(NODE_TIMEOUT_MAX).as_millis())
}

/// Returns what an answer means that is no success.
fn refusal(request: &ApiRequest, status: StatusCode, mut problem: ReceivedProblem) -> NoAnswer {
    let did_nothing = !request.is_write() || problem.outcome == Some(Outcome::NotApplied);
    if status.is_server_error() && !did_nothing {
        // A server error that does not say `not_applied` may have applied the write.
        problem.outcome = Some(Outcome::Unknown);
    }
    let goes_on = status == StatusCode::SERVICE_UNAVAILABLE && did_nothing
        || problem.outcome == Some(Outcome::Unknown) && request.is_repeatable();
    let error = ClientError::Refused(Box::new(problem));
    if goes_on { NoAnswer::GoOn(error) } else { NoAnswer::Final(error) }
}

/// Returns the result of a request that was sent but not answered.
fn unanswered(request: &ApiRequest, endpoint: &str, detail: String) -> NoAnswer {
    let error =
        ClientError::Unanswered { endpoint: endpoint.to_owned(), detail, is_write: request.is_write() };
    if request.is_repeatable() { NoAnswer::GoOn(error) } else { NoAnswer::Final(error) }
}

#[cfg(test)]
mod tests;
