//! The steps that every request goes through: it gets an id, its error becomes a problem, and it is traced
//! and counted.

pub(crate) mod csrf;
pub(crate) mod auth;
pub(crate) mod linger;
pub(crate) mod client_memory;
pub(crate) mod request_id;

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use tower::ServiceExt as _;

use csrf::Names;
use crate::handlers::metrics::{HttpMetrics, MeasuredOperation};
use request_id::RequestId;
use crate::problem;
use quorate_common::error::Error;
use quorate_node::{Node, Served};
use quorate_common::trace;
use quorate_common::trace::{Protocol, Traced};

/// The header that names the trace a request belongs to (W3C Trace Context).
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The handlers, with what is needed to trace and count their requests. This is not a layer of the router,
/// because a layer would cost as much as a short answer.
#[derive(Debug)]
pub(crate) struct Tracked {
    /// The handlers.
    pub(crate) router: Router,
    /// The metrics of the HTTP layer.
    pub(crate) metrics: Arc<HttpMetrics>,
    /// The node, once it has started.
    pub(crate) node: Option<Node>,
    /// The host names that the node answers to, or `None` if it answers to any.
    pub(crate) names: Option<Names>,
}

impl Tracked {
    fn keeps_key(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.config().log_keys)
    }

    /// Answers a request. This is the only place that knows both the request's id and its error.
    pub(crate) async fn answer(&self, request: Request) -> Response {
        let started = Instant::now();
        let id = RequestId::of(request.headers());
        let operation = MeasuredOperation::of(request.method(), request.uri().path());
        let reads = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        let noting =
            trace::NotedRequest::new(Protocol::Http, traced(&request, operation, &id), self.keeps_key());
        let checked = csrf::check(&request, reads, self.names.as_ref());
        let answered = async {
            match checked {
                Err(error) => crate::problem::ApiError(error).into_response(),
                Ok(()) => self.router.clone().oneshot(request).await.unwrap_or_else(|never| match never {}),
            }
        };
        let (mut response, noted, key) = trace::carry_out(noting, answered).await;
        if let Some(error) = response.extensions_mut().remove::<Error>() {
            let error = if reads { error.without_outcome() } else { error };
            if response.status() == StatusCode::INTERNAL_SERVER_ERROR {
                tracing::error!(request_id = id.as_str(), %error, "request failed");
            }
            problem::render(&mut response, &error, &id);
        }
        response.headers_mut().insert(request_id::HEADER, id.header());
        let took = started.elapsed();
        self.metrics.record(operation, response.status(), took);
        if let Some(node) = &self.node {
            let served = Served { protocol: Protocol::Http, operation: operation.name(), took, noted, key };
            node.served(served, || id.as_str().to_owned());
        }
        response
    }
}

/// Begins the trace of a request. Returns `None` if requests are not traced now.
fn traced(request: &Request, operation: MeasuredOperation, id: &RequestId) -> Option<Arc<Traced>> {
    if !trace::enabled() {
        return None;
    }
    let parent = request.headers().get(TRACEPARENT).map(HeaderValue::to_str).and_then(Result::ok);
    Some(Traced::begin(Protocol::Http, operation.name(), id.as_str().to_owned(), parent))
}
