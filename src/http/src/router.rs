//! Builds the axum routers from the declarations of the routes: one for a started node, and one for a node
//! that is still starting.
//!
//! `Endpoint` takes each request through authorisation, the check of its inputs and its handler. These
//! steps are plain function calls, because as tower layers, each would cost more than reading a key.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter};
use futures_util::future::BoxFuture;
use hyper::body::Body as _;
use parking_lot::Mutex;
use quorate_api::error::{Error, ErrorKind};
use quorate_auth::Caller;
use quorate_cluster::Starting;
use quorate_node::deadline::Deadline;
use quorate_node::{NameResolution, Requesters};
use quorate_telemetry::trace;
use tokio::time::Instant;

use crate::audit::{Coverage, RequestAudit};
use crate::extract::Admitted;
use crate::handlers::{health, routes};
use crate::header_map::find;
use crate::idempotency::{self, IDEMPOTENCY_KEY, OverRateLimit};
use crate::middleware::auth::Remote;
use crate::middleware::client::HttpClient;
use crate::middleware::{auth, inputs, revocation};
use crate::problem::{ApiError, ApiResult};
use crate::route::{HttpRoute, RouteAccess};
use crate::{AppState, key_path};

/// Builds the router of a started node.
///
/// # Panics
/// If two routes have the same method and path.
pub(crate) fn router(app: AppState) -> Router {
    let mut paths = BTreeMap::<&str, MethodRouter<AppState>>::new();
    for route in routes() {
        let method = MethodFilter::try_from(route.method.clone()).expect("routes use standard methods");
        for pattern in route.patterns() {
            let others = paths.remove(pattern).unwrap_or_default();
            paths.insert(pattern, others.on(method, Endpoint { route, pattern, audited: route.audited() }));
        }
    }
    let mut router = Router::new();
    for (pattern, methods) in paths {
        router = router.route(pattern, methods);
    }
    router.fallback(unknown_path).method_not_allowed_fallback(unknown_method).with_state(app)
}

/// Builds the router of a node that is starting.
pub(crate) fn startup_router(starting: Starting) -> Router {
    let mut router = Router::new();
    for route in routes() {
        if let Some(handler) = &route.startup_handler {
            router = router.route(route.path, handler.clone());
        }
    }
    router.fallback(health::starting).with_state(starting)
}

/// A route, and the path pattern under which it is registered. A route for keys has two patterns.
#[derive(Clone, Copy)]
struct Endpoint {
    route: &'static HttpRoute,
    pattern: &'static str,
    /// The route's action in the audit log, if it is audited.
    audited: Option<&'static (&'static str, Coverage)>,
}

impl Handler<(), AppState> for Endpoint {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, app: AppState) -> Self::Future {
        let Some(audited) = self.audited else { return self.respond(request, app, None) };

        Box::pin(async move {
            let source = app.node.authenticator().audit().source(None, trace::client());
            let audit = RequestAudit::begin(source, audited, self.pattern, request.uri().path());
            let mut request = request;
            request.extensions_mut().insert(audit.clone());

            let response = self.respond(request, app, Some(audit.clone())).await;
            audit.finish(&response);
            response
        })
    }
}

impl Endpoint {
    fn respond(
        self,
        request: Request,
        app: AppState,
        audit: Option<RequestAudit>,
    ) -> BoxFuture<'static, Response> {
        Box::pin(async move {
            let (mut parts, body) = request.into_parts();
            let caller = match auth::admit(&app.node, &parts, self.route.access, audit.as_ref()) {
                Ok(caller) => caller,
                Err(refusal) => return *refusal,
            };

            // A request with an idempotency key gets its stored result even if its user is over the rate
            // limit.
            let is_idempotent = idempotency::is_idempotent(self.route, &parts);
            let is_within_rate = match auth::charge_rate(&app.node, caller.as_ref(), self.route.access) {
                Ok(()) => true,
                Err(refusal) if is_idempotent => {
                    parts.extensions.insert(OverRateLimit(refusal));
                    false
                }
                Err(refusal) => return ApiError(refusal).into_response(),
            };

            let mut response = self.serve(&app, &mut parts, body, caller).await.into_response();

            if let Some(error) = response.extensions_mut().get_mut::<Error>()
                && self.route.access == RouteAccess::Keys
                && let Some(Admitted { caller: Some(caller), .. }) = parts.extensions.get()
            {
                auth::explain_refusal(&app.node, caller, error);
            }

            // `charge_rate` has already counted a request that is over the rate limit as denied.
            if is_within_rate {
                auth::count(&app.node, &response);
            }
            if is_idempotent {
                idempotency::add_headers(&app.node, &mut response);
            }

            // The second pattern matched, so the key is in a header, by which HTTP caches must tell
            // requests apart.
            if self.pattern != self.route.path {
                key_path::vary_by_key(&mut response);
            }
            response
        })
    }

    async fn serve(self, app: &AppState, parts: &mut Parts, body: Body, caller: Option<Caller>) -> ApiResult {
        let Self { route, pattern, .. } = self;
        let query = inputs::check(route, parts)?;
        let deadline = query.deadline(app.node.request_timeout())?;

        let body = if body.is_end_stream() {
            None
        } else if route.has_body {
            Some(Arc::new(Mutex::new(body)))
        } else {
            let deadline = Deadline::new(deadline, app.node.request_timeout());
            // Boxing keeps the timer out of the future of every request.
            Box::pin(inputs::check_empty(route, body, deadline)).await?;
            None
        };

        let client = client_of(app, parts);
        let requesters = client
            .as_ref()
            .map_or_else(|| Requesters::NONE.clone(), |client| Requesters::of(client.presence.clone()));
        let waiter = query.get("wait").and_then(|_| caller.clone());
        parts.extensions.insert(Admitted { pattern, caller, query, deadline, requesters, body });

        let handled = pin!(async {
            let Some(caller) = waiter else { return self.handle(app, parts, deadline).await };
            Box::pin(revocation::until_revoked(&app.node, &caller, self.handle(app, parts, deadline))).await
        });
        match client {
            Some(client) => client.attend(&app.node.requests().router, handled).await,
            None => handled.await,
        }
    }

    async fn handle(self, app: &AppState, parts: &mut Parts, deadline: Instant) -> ApiResult {
        let route = self.route;
        if !route.resolves_names {
            return Ok((route.handler)(parts, app).await);
        }

        // The handler runs again if it failed because this node resolved a namespace name with outdated
        // metadata.
        let mut resolution = app.node.namespaces().resolution();
        loop {
            if let Some(Admitted { requesters, .. }) = parts.extensions.get_mut() {
                resolution.attempt(requesters);
            }
            let response = (route.handler)(parts, app).await;
            let error = response.extensions().get().filter(|error| NameResolution::may_cause(error));
            let Some(error) = error.cloned() else { return Ok(response) };
            if !Box::pin(resolution.should_retry(&error, deadline)).await? {
                return Ok(response);
            }
        }
    }
}

/// Returns the client of a write that must not be executed late: without an idempotency key, it could repeat
/// one that the client has sent elsewhere.
fn client_of(app: &AppState, parts: &Parts) -> Option<Arc<HttpClient>> {
    let is_read = matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    if is_read || find(&parts.headers, &IDEMPOTENCY_KEY).is_some() {
        return None;
    }
    let connected = parts.extensions.get::<Remote>().map(|remote| remote.client.clone());
    Some(connected.unwrap_or_else(|| Arc::new(HttpClient::in_process(&app.node.requests().router))))
}

async fn unknown_path(State(app): State<AppState>, parts: Parts) -> Response {
    refuse(&app, &parts, Error::not_applied(ErrorKind::NotFound, "unknown path"))
}

async fn unknown_method(State(app): State<AppState>, parts: Parts) -> Response {
    let detail = "method not allowed for this path; see the Allow header";
    refuse(&app, &parts, Error::not_applied(ErrorKind::MethodNotAllowed, detail))
}

/// Responds to a request that matches no route. Only an administrator learns that the route does not exist.
/// Other callers get an authentication or permission error.
fn refuse(app: &AppState, parts: &Parts, error: Error) -> Response {
    if let Err(refusal) = auth::admit(&app.node, parts, RouteAccess::Admin, None) {
        return *refusal;
    }
    let response = ApiError(key_path::explain_namespaces(error, parts.uri.path())).into_response();
    auth::count(&app.node, &response);
    response
}
