//! Checks what each caller may do. Every request must pass this check before its handler runs and before its
//! body is read.
//!
//! [`ENDPOINTS`] lists the right that each endpoint needs. A call that is not in the list needs `admin`. The
//! handlers check the rights to keys, because only they know the keys: `call` and `scan` from the path,
//! `batch` and `txn` from the operations. The guard is part of the router only if authentication is on, so it
//! costs nothing otherwise.

use std::net::{IpAddr, Ipv4Addr};

use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::App;
use quorate_net::auth::{Caller, Denied, GuardedProtocol, Now, Verb};
use quorate_util::clock;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_node::Node;

/// The scheme of the `Authorization` header (RFC 6750).
const BEARER: &str = "bearer";

/// The right that an endpoint needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// No right.
    Open,
    /// No right, except for `?verbose`, which needs `admin` or `metrics`.
    Health,
    /// `metrics`, unless the node shows its metrics to everybody.
    Metrics,
    /// `admin`.
    Admin,
    /// `read` or `write` for the keys that the path, query or body names.
    Keys,
}

/// An endpoint: its path as the router has it, its methods, and the right it needs.
pub type Endpoint = (&'static str, &'static [&'static str], RouteAccess);

/// Every endpoint.
pub const ENDPOINTS: &[Endpoint] = &[
    ("/v1/kv/{ns}", &["GET", "HEAD"], RouteAccess::Keys),
    ("/v1/kv/{ns}/", &["GET", "HEAD", "PUT", "PATCH", "DELETE"], RouteAccess::Keys),
    ("/v1/kv/{ns}/{*key}", &["GET", "HEAD", "PUT", "PATCH", "DELETE"], RouteAccess::Keys),
    ("/v1/raw/{ns}/", &["GET", "HEAD", "PUT", "DELETE"], RouteAccess::Keys),
    ("/v1/raw/{ns}/{*key}", &["GET", "HEAD", "PUT", "DELETE"], RouteAccess::Keys),
    ("/v1/watch/{ns}", &["GET", "HEAD"], RouteAccess::Keys),
    ("/v1/mirror/{ns}", &["GET", "HEAD", "POST"], RouteAccess::Keys),
    ("/v1/mirror/{ns}/states", &["POST"], RouteAccess::Keys),
    ("/v1/backup", &["POST"], RouteAccess::Admin),
    ("/v1/backup/schedule", &["GET", "HEAD", "PUT", "DELETE"], RouteAccess::Admin),
    ("/v1/import/{ns}", &["POST"], RouteAccess::Keys),
    ("/v1/locks/{ns}/{name}", &["GET", "HEAD", "PUT", "DELETE"], RouteAccess::Keys),
    ("/v1/invalidate", &["POST"], RouteAccess::Keys),
    ("/v1/batch", &["POST"], RouteAccess::Keys),
    ("/v1/txn", &["POST"], RouteAccess::Keys),
    ("/v1/redis", &["POST"], RouteAccess::Keys),
    ("/v1/redis/pipeline", &["POST"], RouteAccess::Keys),
    ("/v1/redis/multi-exec", &["POST"], RouteAccess::Keys),
    ("/v1/namespaces", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/namespaces/{ns}", &["GET", "HEAD", "PUT", "DELETE"], RouteAccess::Admin),
    ("/v1/tokens", &["GET", "HEAD", "POST"], RouteAccess::Admin),
    ("/v1/tokens/{id}", &["GET", "HEAD", "DELETE"], RouteAccess::Admin),
    ("/v1/cluster", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/cluster/init", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/history", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/cluster/members", &["GET", "HEAD", "POST"], RouteAccess::Admin),
    ("/v1/cluster/members/{node}", &["PUT", "DELETE"], RouteAccess::Admin),
    ("/v1/cluster/rebalance", &["GET", "HEAD", "PUT"], RouteAccess::Admin),
    ("/v1/cluster/slots", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/groups", &["GET", "HEAD", "POST"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}", &["GET", "HEAD", "DELETE"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/voters", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/voters/{node}", &["DELETE"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/learners", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/learners/{node}", &["DELETE"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/leader", &["PUT"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/snapshot", &["POST"], RouteAccess::Admin),
    ("/v1/operations", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/operations/{id}", &["GET", "HEAD", "DELETE"], RouteAccess::Admin),
    ("/v1/slow", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/log", &["GET", "HEAD", "PUT"], RouteAccess::Admin),
    ("/v1/openapi.json", &["GET", "HEAD"], RouteAccess::Open),
    ("/console", &["GET", "HEAD"], RouteAccess::Open),
    ("/console/", &["GET", "HEAD"], RouteAccess::Open),
    ("/console/{file}", &["GET", "HEAD"], RouteAccess::Open),
    ("/livez", &["GET", "HEAD"], RouteAccess::Open),
    ("/readyz", &["GET", "HEAD"], RouteAccess::Health),
    ("/metrics", &["GET", "HEAD"], RouteAccess::Metrics),
];

/// The address a request comes from. The listener adds it only if authentication is on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Remote(pub(crate) IpAddr);

/// Passes an allowed request on, and answers any other with an error.
pub(crate) async fn guard(State(app): State<App>, mut request: Request, next: Next) -> Response {
    let gate = app.node.gate();
    match admit(&app.node, &request) {
        Ok(caller) => {
            caller.map(|caller| request.extensions_mut().insert(caller));
            let response = next.run(request).await;
            gate.count(GuardedProtocol::Http, forbidden(&response).as_ref());
            response
        }
        Err(denied) => {
            gate.count(GuardedProtocol::Http, Some(&denied));
            crate::problem::ApiError::from(denied).into_response()
        }
    }
}

/// Returns the denial if a handler refused the request because the caller lacks a right.
fn forbidden(response: &Response) -> Option<Denied> {
    let error = response.extensions().get::<Error>()?;
    (error.kind == ErrorKind::Forbidden).then_some(Denied::Forbidden(""))
}

/// Returns the caller if it may call this endpoint. Returns `None` if the endpoint needs no token and the
/// request has no valid one.
fn admit(node: &Node, request: &Request) -> Result<Option<Caller>, Denied> {
    let access = access(request.uri().path(), request.method());
    let open = match access {
        RouteAccess::Open | RouteAccess::Health => true,
        RouteAccess::Metrics => node.config().metrics_open,
        RouteAccess::Admin | RouteAccess::Keys => false,
    };
    let Some(credential) = credential(request.headers()) else {
        return if open { Ok(None) } else { Err(Denied::Missing) };
    };
    let from = request.extensions().get::<Remote>().map_or(Ipv4Addr::UNSPECIFIED.into(), |remote| remote.0);
    let now = Now { wall_ms: clock::wall_ms(), boot_ms: clock::boot_ms() };
    let gate = node.gate();
    let entered = match access {
        RouteAccess::Metrics => gate.enter_for_metrics(credential, from, now),
        _ => gate.enter(credential, from, now),
    };
    let entered = entered.map(Caller::Granted);
    if open {
        // A probe with a wrong token must not take the node for dead.
        return Ok(entered.ok());
    }
    let caller = entered?;
    match access {
        RouteAccess::Admin => caller.cluster(Verb::Admin)?,
        RouteAccess::Metrics => caller.cluster(Verb::Metrics)?,
        // `PUBLISH` needs no permission for any key.
        RouteAccess::Keys if request.uri().path().starts_with("/v1/redis") => {
            caller.some_channels().or_else(|_| caller.some_keys())?;
        }
        RouteAccess::Keys => caller.some_keys()?,
        RouteAccess::Open | RouteAccess::Health => {}
    }
    if let (RouteAccess::Keys, Caller::Granted(grant)) = (access, &caller) {
        let now_ns = clock::boot_ns();
        gate.may_go_on(grant, now_ns)?;
        gate.spend(grant, 1, now_ns);
    }
    Ok(Some(caller))
}

/// Returns the right that a call needs. All calls that are not listed need `admin`, whether they are served
/// or not, so nothing is open by mistake.
fn access(path: &str, method: &Method) -> RouteAccess {
    let known = |(pattern, methods, _): &&Endpoint| methods.contains(&method.as_str()) && fits(pattern, path);
    ENDPOINTS.iter().find(known).map_or(RouteAccess::Admin, |(.., access)| *access)
}

/// Returns whether a path matches a pattern of the router.
fn fits(pattern: &str, path: &str) -> bool {
    let mut parts = path.split('/');
    for wanted in pattern.split('/') {
        match parts.next() {
            Some(rest) if wanted.starts_with("{*") => return !rest.is_empty() || parts.next().is_some(),
            Some(part) if wanted.starts_with('{') && !part.is_empty() => {}
            Some(part) if part == wanted => {}
            _ => return false,
        }
    }
    parts.next().is_none()
}

/// Returns the token of a request. A header with another scheme counts as no token.
fn credential(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get(header::AUTHORIZATION)?.as_bytes();
    let (scheme, token) = value.split_at_checked(BEARER.len())?;
    let token = token.strip_prefix(b" ").filter(|_| scheme.eq_ignore_ascii_case(BEARER.as_bytes()))?;
    Some(token.trim_ascii())
}

/// Returns the caller of a request, for handlers. It is an error if authentication is on and the guard has
/// set no caller.
pub(crate) fn caller(node: &Node, extensions: &Extensions) -> Result<Caller> {
    if !node.gate().is_on() {
        return Ok(Caller::Trusted);
    }
    extensions.get::<Caller>().cloned().ok_or_else(|| Denied::Missing.into())
}

/// Checks that the caller may see the details of the node's health.
pub(crate) fn may_see_health(node: &Node, extensions: &Extensions) -> Result<()> {
    let caller = caller(node, extensions).map_err(Error::without_outcome)?;
    Ok(caller.cluster(Verb::Admin).or_else(|_| caller.cluster(Verb::Metrics))?)
}

/// Returns the verb for a method.
pub(crate) fn verb(method: &Method) -> Verb {
    if matches!(*method, Method::GET | Method::HEAD) { Verb::Read } else { Verb::Write }
}

#[cfg(test)]
mod tests;
