//! The HTTP client of the test workloads. It classifies the outcome of every operation for the checker:
//! `ok` (it took effect), `fail` (it certainly did not) or `unknown` (it may have).
//!
//! A 2xx response is `ok`, as are a miss and a failed condition, which are definite results. An error with
//! outcome `not_applied` or a refused connection is `fail`. Everything else is `unknown`, except that a
//! read without a response is `fail`, since it has no effect.

mod request;
mod resp;
mod response;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use quorate_checker::history::{Expires, Input, Outcome, Output};

pub use self::resp::{ListOperation, RespClient, TxnMethod};
pub use self::response::classify;
use crate::http::{HttpClient, HttpResponse, SendError};

/// How long an operation may take, unless a test chooses otherwise.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The classified result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationResult {
    /// Whether the operation took effect.
    pub outcome: Outcome,
    /// The result, if the outcome is `ok`.
    pub output: Option<Output>,
    /// The group time in the response, in ms.
    pub time_ms: Option<u64>,
    /// The staleness bound of a local read (one from the node's own replica), in ms, if the response gave
    /// one.
    pub age_ms: Option<u64>,
    /// The key's expiry, as reported in the response.
    pub expires: Expires,
    /// The group that served the operation.
    pub group: Option<u64>,
    /// The error, if the operation did not succeed.
    pub error: String,
}

/// An HTTP client with one connection per node.
#[derive(Debug)]
pub struct Client {
    http: HttpClient,
    requests: u64,
    timeout: Duration,
}

impl Default for Client {
    fn default() -> Self {
        Self::with_timeout(OPERATION_TIMEOUT)
    }
}

impl Client {
    /// Returns a client that waits this long for each response.
    pub fn with_timeout(timeout: Duration) -> Self {
        Self { http: HttpClient::default(), requests: 0, timeout }
    }

    /// Executes one operation at one node, without retries.
    pub async fn execute(&mut self, node: SocketAddr, key: &str, input: &Input) -> OperationResult {
        let limit_staleness = self.should_limit_staleness();
        let response = self.http.send(node, request::one(key, input, limit_staleness), self.timeout).await;
        classify(input, response)
    }

    /// Executes independent operations in one batch and classifies each separately. A batch has one
    /// consistency level, taken from its first read. The only supported conditions are `Absent` and
    /// `Version`.
    pub async fn batch(&mut self, node: SocketAddr, operations: &[(String, Input)]) -> Vec<OperationResult> {
        let limit_staleness = self.should_limit_staleness();
        let sent = self.http.send(node, request::batch(operations, limit_staleness), self.timeout).await;
        response::classify_batch(operations, sent)
    }

    /// Sends an arbitrary request.
    ///
    /// # Errors
    /// As for [`HttpClient::send`].
    pub async fn send(
        &mut self,
        node: SocketAddr,
        request: Request<Full<Bytes>>,
    ) -> Result<HttpResponse, SendError> {
        self.http.send(node, request, self.timeout).await
    }

    /// The number of connections opened to a node so far, which identifies the current one.
    pub fn connections(&self, node: SocketAddr) -> u64 {
        self.http.opened(node)
    }

    /// Whether this request sets `max_staleness`; every second request does. A node that does not know how
    /// stale its replica is rejects a local read with this limit, and serves one without it, so both cases
    /// are tested.
    fn should_limit_staleness(&mut self) -> bool {
        self.requests += 1;
        self.requests.is_multiple_of(2)
    }
}
