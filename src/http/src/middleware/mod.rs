//! Per-request instrumentation: assigns the request id, renders errors as problem details, and records traces
//! and metrics.

pub(crate) mod auth;
pub(crate) mod client_memory;
pub(crate) mod csrf;
pub(crate) mod linger;
pub(crate) mod request_id;

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use csrf::AllowedHosts;
use quorate_common::error::Error;
use quorate_common::trace;
use quorate_common::trace::{Protocol, RequestTrace};
use quorate_node::{CompletedRequest, Node};
use request_id::RequestId;
use tower::ServiceExt as _;

use crate::handlers::metrics::{HttpMetrics, MeasuredOperation};
use crate::problem;

/// The header that names the trace a request belongs to (W3C Trace Context).
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// A router wrapped with tracing and metrics. This is not a tower layer, because a layer would cost as much
/// as serving a small request.
#[derive(Debug)]
pub(crate) struct InstrumentedRouter {
    /// The handlers.
    pub(crate) router: Router,
    /// The metrics of the HTTP layer.
    pub(crate) metrics: Arc<HttpMetrics>,
    /// The node, once it has started.
    pub(crate) node: Option<Node>,
    /// The accepted hostnames, or `None` to accept any.
    pub(crate) allowed_hosts: Option<AllowedHosts>,
}

impl InstrumentedRouter {
    fn logs_keys(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.config().log_keys)
    }

    /// Handles a request. Errors are rendered here, because only here are both the request id and the error
    /// known.
    pub(crate) async fn handle(&self, request: Request) -> Response {
        let started = Instant::now();
        let id = RequestId::from_headers(request.headers());
        let operation = MeasuredOperation::classify(request.method(), request.uri().path());
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        let recorder = trace::RequestContext::new(
            Protocol::Http,
            start_trace(&request, operation, &id),
            self.logs_keys(),
        );
        let checked = csrf::check(&request, is_read, self.allowed_hosts.as_ref());
        let handler = async {
            match checked {
                Err(error) => crate::problem::ApiError(error).into_response(),
                Ok(()) => self.router.clone().oneshot(request).await.unwrap_or_else(|never| match never {}),
            }
        };
        let (mut response, stats, key) = trace::with_context(recorder, handler).await;
        if let Some(error) = response.extensions_mut().remove::<Error>() {
            let error = if is_read { error.without_outcome() } else { error };
            if response.status() == StatusCode::INTERNAL_SERVER_ERROR {
                tracing::error!(request_id = id.as_str(), %error, "request failed");
            }
            problem::render(&mut response, &error, &id);
        }
        response.headers_mut().insert(request_id::HEADER, id.header());
        let took = started.elapsed();
        self.metrics.record(operation, response.status(), took);
        if let Some(node) = &self.node {
            let served = CompletedRequest {
                protocol: Protocol::Http,
                operation: operation.name(),
                elapsed: took,
                stats,
                key,
            };
            node.request(served, || id.as_str().to_owned());
        }
        response
    }
}

/// Starts the trace of a request, or returns `None` if tracing is disabled.
fn start_trace(request: &Request, operation: MeasuredOperation, id: &RequestId) -> Option<Arc<RequestTrace>> {
    if !trace::enabled() {
        return None;
    }
    let parent = request.headers().get(TRACEPARENT).map(HeaderValue::to_str).and_then(Result::ok);
    Some(RequestTrace::begin(Protocol::Http, operation.name(), id.as_str().to_owned(), parent))
}
