//! The code around every HTTP request. `InstrumentedRouter` assigns the request id, checks the request's
//! origin and cluster id, and calls the router. It then renders errors as problem details, and records
//! traces and metrics. The submodules contain the checks and limits that apply before a handler runs.

pub(crate) mod auth;
pub(crate) mod client;
pub(crate) mod client_memory;
pub(crate) mod cluster_id;
pub(crate) mod csrf;
pub(crate) mod inputs;
pub(crate) mod linger;
pub(crate) mod revocation;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use csrf::AllowedHosts;
use quorate_api::error::{Error, ErrorKind};
use quorate_cluster::ClusterNode;
use quorate_telemetry::trace;
use quorate_telemetry::trace::{Protocol, RequestTrace, SlowRequest, is_valid_request_id};
use tokio::time::Instant;
use tower::ServiceExt as _;

use crate::header_map::{find, hexadecimal};
use crate::metrics::{HttpMetrics, MeasuredOperation};
use crate::{audit, etag, problem};

/// The header that names the trace a request belongs to (W3C Trace Context).
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The default `Cache-Control` of a response. A cached response is stale after the next write, and a shared
/// cache would serve it to clients without a token. Unlike `no-store`, this value lets a client keep its
/// copy, and validate it with `If-None-Match`.
const REVALIDATE: HeaderValue = HeaderValue::from_static("private, no-cache");

/// The `Cache-Control` of a response with an `ETag`. It forbids compression, because a proxy that
/// compresses a response also rewrites its `ETag`, which then never matches in `If-Match`. Responses
/// without an `ETag`, such as scans, may still be compressed.
const REVALIDATE_NO_TRANSFORM: HeaderValue = HeaderValue::from_static("private, no-cache, no-transform");

/// A router wrapped with tracing and metrics. This is not a tower layer, because a layer would cost as much
/// as serving a small request.
#[derive(Debug)]
pub(crate) struct InstrumentedRouter {
    pub(crate) router: Router,
    pub(crate) metrics: Arc<HttpMetrics>,
    /// The node, once it has started.
    pub(crate) node: Option<ClusterNode>,
    /// The accepted hostnames, or `None` to accept any.
    pub(crate) allowed_hosts: Option<AllowedHosts>,
}

impl InstrumentedRouter {
    /// Handles a request and renders any error, since only here are request id and error both known.
    pub(crate) async fn handle(&self, request: Request, client: Option<SocketAddr>) -> Response {
        let started = Instant::now();
        let id = RequestId::from_headers(request.headers());
        let operation = MeasuredOperation::classify(request.method(), request.uri().path());
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);

        // A proxy may have changed the ETag that the client sends in `If-Match`. A 412 then names that
        // cause.
        let has_rewritten_tag = !is_read && etag::has_rewritten_tag(request.headers());
        let traced = start_trace(&request, operation, &id);

        // `true` records the request's first key, for the slow log.
        let recorder = trace::TraceContext::new(Some(Protocol::Http), traced, true).with_client(client);

        // The cluster id is checked before the token, which another cluster would call invalid.
        let mut checked =
            csrf::check(&request, is_read && !csrf::takes_lease(&request), self.allowed_hosts.as_ref());
        if let Some(node) = &self.node {
            checked = checked.and_then(|()| cluster_id::check(node, request.headers()));
        }

        let handler = async {
            match checked {
                Err(error) => {
                    let response = problem::ApiError(error).into_response();
                    if let Some(node) = &self.node {
                        audit::log_unrouted(node, &request, client, &response);
                    }
                    response
                }
                Ok(()) => {
                    let Ok(response) = self.router.clone().oneshot(request).await;
                    response
                }
            }
        };
        let (mut response, stats, key) = trace::with_context(recorder, handler).await;

        if let Some(error) = response.extensions_mut().remove::<Error>() {
            // The outcome says whether a write took effect, so the error of a read has none.
            let mut error = if is_read { error.without_outcome() } else { error };
            if has_rewritten_tag && error.kind == ErrorKind::VersionMismatch {
                error.detail = etag::REWRITTEN_TAG.into();
            }
            if response.status() == StatusCode::INTERNAL_SERVER_ERROR {
                tracing::error!(request_id = id.as_str(), %error, "request failed");
            }
            problem::render(&mut response, &error, id.as_str());
        }

        let has_etag = response.headers().contains_key(header::ETAG);
        let cache_control = if has_etag { REVALIDATE_NO_TRANSFORM } else { REVALIDATE };
        response.headers_mut().entry(header::CACHE_CONTROL).or_insert(cache_control);

        let took = started.elapsed();
        self.metrics.record(operation, response.status(), took);
        if let Some(node) = &self.node {
            node.record_latency(Protocol::Http, &stats, took);

            // Time spent waiting for another client's lock or fill lease does not make a request slow.
            let active = took.saturating_sub(stats.timings.blocked);
            // The slow log omits requests that touch no group, such as admin operations, which wait by
            // design.
            if stats.kind.is_some() && node.slow_log().is_slow(active) {
                let request_id = id.as_str().to_owned();
                let slow =
                    SlowRequest::new(Protocol::Http, operation.name(), request_id, client, &stats, key);
                node.slow_log().record(slow, active);
            }
        }
        response.headers_mut().insert(REQUEST_ID, id.0);
        response
    }
}

fn start_trace(request: &Request, operation: MeasuredOperation, id: &RequestId) -> Option<Arc<RequestTrace>> {
    if !trace::enabled() {
        return None;
    }
    let parent = request.headers().get(TRACEPARENT).map(HeaderValue::to_str).and_then(Result::ok);
    Some(RequestTrace::begin(Protocol::Http, operation.name(), id.as_str().to_owned(), parent))
}

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The id that correlates a request with its response and its log lines:
/// 1 to `REQUEST_ID_BYTES_MAX` letters, digits and `-_.:/+=`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RequestId(HeaderValue);

impl RequestId {
    fn from_headers(headers: &HeaderMap) -> Self {
        let given = find(headers, &REQUEST_ID).filter(|id| id.to_str().is_ok_and(is_valid_request_id));
        Self(given.cloned().unwrap_or_else(|| hexadecimal(quorate_runtime::random::bits64())))
    }

    fn as_str(&self) -> &str {
        self.0.to_str().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use quorate_telemetry::limits::REQUEST_ID_BYTES_MAX;

    use super::*;

    fn of(given: &str) -> RequestId {
        let mut headers = HeaderMap::new();
        headers.insert(REQUEST_ID, HeaderValue::from_str(given).unwrap());
        RequestId::from_headers(&headers)
    }

    #[test]
    fn valid_id_is_kept() {
        assert_eq!(of("trace-1.2:3").as_str(), "trace-1.2:3");
    }

    #[test]
    fn invalid_id_is_replaced() {
        for odd in ["", "a b", "\"x\"", &"x".repeat(REQUEST_ID_BYTES_MAX + 1)] {
            let id = of(odd);
            assert_ne!(id.as_str(), odd);
            assert_eq!(id.as_str().len(), 16);
        }
    }
}
