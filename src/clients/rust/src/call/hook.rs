//! The attempt hook, through which an application sees every HTTP request of its calls, and so each failover.

use std::fmt;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::attempt::{NOT_CONNECTED, Received, TIMED_OUT};
use crate::routing::Endpoint;
use crate::{Client, PeerError};

/// An attempt (one HTTP request of a call) that has ended. See [`Client::on_attempt`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AttemptReport {
    /// The URL of the node or load balancer.
    pub endpoint: Arc<str>,
    /// The address to which the attempt was sent, if the URL has a host name.
    pub address: Option<IpAddr>,
    /// The time until the end of the response, or until the start of a streaming one. It includes the time in
    /// the queue for a connection.
    pub duration: Duration,
    /// How the attempt ended.
    pub result: AttemptResult,
    /// Why the attempt was sent.
    pub kind: AttemptKind,
    /// Whether this was a request for `/readyz`, by which the client learns the cluster time or finds a
    /// responsive node before some writes. A probe has its own first attempt, retries and hedges.
    pub is_probe: bool,
}

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AttemptResult {
    /// A complete, well-formed response with this HTTP status arrived, or a stream has started.
    Status(u16),
    /// No connection could be made, or the node's certificate is not trusted.
    Unreachable,
    /// The request was sent, but its response was lost or malformed.
    NoResponse,
    /// The client stopped waiting, usually because the call has ended.
    Cancelled,
}

/// Why an attempt was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AttemptKind {
    /// It is the first attempt of its call.
    First,
    /// An earlier attempt has failed.
    Retry,
    /// The earlier attempts were silent for the hedge delay.
    Hedge,
}

#[derive(Clone)]
pub(crate) struct AttemptHook(Arc<dyn Fn(&AttemptReport) + Send + Sync>);

impl fmt::Debug for AttemptHook {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("AttemptHook")
    }
}

impl AttemptHook {
    pub(super) fn start(
        &self,
        endpoint: &Endpoint,
        kind: AttemptKind,
        is_probe: bool,
        started: Instant,
    ) -> Reporter<'_> {
        let result = AttemptResult::Cancelled;
        let (endpoint, address) = (endpoint.url.clone(), endpoint.pool.address);
        let report = AttemptReport { endpoint, address, duration: Duration::ZERO, result, kind, is_probe };
        Reporter { hook: self, started, ended: None, report }
    }

    /// Returns a number that only the clones of this hook have.
    pub(super) fn address(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}

/// Reports an attempt when it is dropped, so that a cancelled attempt is reported too.
pub(super) struct Reporter<'a> {
    hook: &'a AttemptHook,
    started: Instant,
    ended: Option<Instant>,
    report: AttemptReport,
}

impl Reporter<'_> {
    pub(super) fn finish(&mut self, result: &Result<Received, PeerError>) {
        self.ended = Some(Instant::now());
        self.report.result = match result {
            Ok(received) => AttemptResult::Status(received.status.as_u16()),
            // An attempt with a time limit of its own ends in this way when the call stops waiting.
            Err(PeerError::Unreachable(detail) | PeerError::NoResponse(detail))
                if [NOT_CONNECTED, TIMED_OUT].contains(&detail.as_str()) =>
            {
                AttemptResult::Cancelled
            }
            Err(PeerError::Unreachable(_) | PeerError::Untrusted(_) | PeerError::Closed(_)) => {
                AttemptResult::Unreachable
            }
            Err(PeerError::NoResponse(_)) => AttemptResult::NoResponse,
        };
    }

    pub(super) fn report_malformed(mut self) {
        self.report.result = AttemptResult::NoResponse;
    }
}

impl Drop for Reporter<'_> {
    fn drop(&mut self) {
        self.report.duration = self.ended.unwrap_or_else(Instant::now) - self.started;

        // A broken hook must not lose the result of a write. The panic handler has already printed the panic.
        drop(catch_unwind(AssertUnwindSafe(|| self.hook.0(&self.report))));
    }
}

impl Client {
    /// Sets a function that receives a report of each attempt when it ends, for example to feed metrics.
    ///
    /// The function runs in the task of a caller, so it must not block. Its panic does not affect the call,
    /// unless the program is built to abort on a panic.
    pub fn on_attempt(self, hook: impl Fn(&AttemptReport) + Send + Sync + 'static) -> Self {
        Self { on_attempt: Some(AttemptHook(Arc::new(hook))), ..self }
    }
}
