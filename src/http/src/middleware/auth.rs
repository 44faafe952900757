//! Authentication and authorisation middleware. It runs before the handler, and before the request body is
//! read.
//!
//! [`ENDPOINTS`] lists the permission that each endpoint requires; unlisted endpoints require `admin`.
//! Per-key permissions are checked by the handlers, which extract the keys from the path or the body. The
//! middleware is installed only if authentication is enabled.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use quorate_cluster::ClusterNode;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_net::admission::Ticket;
use quorate_net::auth::{Caller, Denied, GuardedProtocol, Now, Verb};
use quorate_util::clock;

use crate::AppState;

/// The scheme of the `Authorization` header (RFC 6750).
const BEARER: &str = "bearer";

/// The permission that an endpoint requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// The endpoint requires no permission.
    Open,
    /// No permission, except for `?verbose`, which requires `admin` or `metrics`.
    Health,
    /// Requires the `metrics` permission, unless the node's metrics are configured to be public.
    Metrics,
    /// The endpoint requires the `admin` permission.
    Admin,
    /// Requires `read` or `write` permission on the keys in the path, query or body.
    Keys,
}

/// An endpoint: its route pattern, its methods, and the permission it requires.
pub type Endpoint = (&'static str, &'static [&'static str], RouteAccess);

/// Every HTTP endpoint, with its methods and required permission.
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
    ("/v1/import/{ns}/chunks", &["POST"], RouteAccess::Keys),
    ("/v1/import/{ns}/functions", &["POST"], RouteAccess::Admin),
    ("/v1/locks/{ns}/{name}", &["GET", "HEAD", "PUT", "DELETE"], RouteAccess::Keys),
    ("/v1/invalidate", &["POST"], RouteAccess::Keys),
    ("/v1/batch", &["POST"], RouteAccess::Keys),
    ("/v1/txn", &["POST"], RouteAccess::Keys),
    ("/v1/redis", &["POST"], RouteAccess::Keys),
    ("/v1/redis/pipeline", &["POST"], RouteAccess::Keys),
    ("/v1/redis/multi-exec", &["POST"], RouteAccess::Keys),
    ("/v1/namespaces", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/namespaces/{ns}", &["GET", "HEAD", "PUT", "PATCH", "DELETE"], RouteAccess::Admin),
    ("/v1/tokens", &["GET", "HEAD", "POST"], RouteAccess::Admin),
    ("/v1/tokens/{id}", &["GET", "HEAD", "DELETE"], RouteAccess::Admin),
    ("/v1/cluster", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/cluster/init", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/history", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/cluster/events", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/cluster/config", &["GET", "HEAD", "PATCH"], RouteAccess::Admin),
    ("/v1/cluster/verify", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/hot-keys", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/cluster/big-keys", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/cluster/nodes", &["GET", "HEAD", "POST"], RouteAccess::Admin),
    ("/v1/cluster/nodes/{node}", &["PUT", "DELETE"], RouteAccess::Admin),
    ("/v1/cluster/rebalance", &["GET", "HEAD", "PUT"], RouteAccess::Admin),
    ("/v1/cluster/merge", &["POST"], RouteAccess::Admin),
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
    ("/v1/cluster/slow", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/slow", &["GET", "HEAD"], RouteAccess::Admin),
    ("/v1/log", &["GET", "HEAD", "PUT"], RouteAccess::Admin),
    ("/v1/openapi.json", &["GET", "HEAD"], RouteAccess::Open),
    ("/", &["GET", "HEAD"], RouteAccess::Open),
    ("/console", &["GET", "HEAD"], RouteAccess::Open),
    ("/console/", &["GET", "HEAD"], RouteAccess::Open),
    ("/console/{file}", &["GET", "HEAD"], RouteAccess::Open),
    ("/livez", &["GET", "HEAD"], RouteAccess::Open),
    ("/readyz", &["GET", "HEAD"], RouteAccess::Health),
    ("/metrics", &["GET", "HEAD"], RouteAccess::Metrics),
];

/// The client's IP address. The listener adds it to a request only if authentication is enabled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemoteAddr(pub(crate) IpAddr);

pub(crate) async fn middleware(State(app): State<AppState>, mut request: Request, next: Next) -> Response {
    let authenticator = app.node.authenticator();
    match authorize(&app.node, &request) {
        Ok(caller) => {
            if let Some(caller) = caller {
                if let Some(ticket) = request.extensions().get::<Arc<Ticket>>()
                    && let Err(refusal) = ticket.authenticate(&caller)
                {
                    let error = Error::not_applied(ErrorKind::QueueFull, refusal.to_string());
                    return ([(header::CONNECTION, "close")], crate::problem::ApiError::from(error))
                        .into_response();
                }
                request.extensions_mut().insert(caller);
            }
            let response = next.run(request).await;
            authenticator.count(GuardedProtocol::Http, forbidden(&response).as_ref());
            response
        }
        Err(denied) => {
            authenticator.count(GuardedProtocol::Http, Some(&denied));
            crate::problem::ApiError::from(denied).into_response()
        }
    }
}

fn forbidden(response: &Response) -> Option<Denied> {
    let error = response.extensions().get::<Error>()?;
    (error.kind == ErrorKind::Forbidden).then_some(Denied::Forbidden(""))
}

/// Authenticates and authorises the caller. Returns `None` if the endpoint is public and the request has no
/// valid token.
fn authorize(node: &ClusterNode, request: &Request) -> Result<Option<Caller>, Denied> {
    let access = required_access(request.uri().path(), request.method());
    let open = match access {
        RouteAccess::Open | RouteAccess::Health => true,
        RouteAccess::Metrics => node.config().metrics_open,
        RouteAccess::Admin | RouteAccess::Keys => false,
    };
    let Some(credential) = credential(request.headers()) else {
        return if open { Ok(None) } else { Err(Denied::Missing) };
    };
    let from =
        request.extensions().get::<RemoteAddr>().map_or(Ipv4Addr::UNSPECIFIED.into(), |remote| remote.0);
    let now = Now { wall_ms: clock::wall_ms(), boot_ms: clock::boot_ms() };
    let authenticator = node.authenticator();
    let authenticated = match access {
        RouteAccess::Metrics => authenticator.authenticate_for_metrics(credential, from, now),
        _ => authenticator.authenticate(credential, from, now),
    };
    let authenticated = authenticated.map(Caller::Granted);
    if open {
        // A health probe with an invalid token must not consider the node dead.
        return Ok(authenticated.ok());
    }
    let caller = authenticated?;
    match access {
        RouteAccess::Admin => caller.check_cluster(Verb::Admin)?,
        RouteAccess::Metrics => caller.check_cluster(Verb::Metrics)?,
        // `PUBLISH` needs no permission for any key.
        RouteAccess::Keys if request.uri().path().starts_with("/v1/redis") => {
            caller.check_any_channel().or_else(|_| caller.check_any_key())?;
        }
        RouteAccess::Keys => caller.check_any_key()?,
        RouteAccess::Open | RouteAccess::Health => {}
    }
    if let (RouteAccess::Keys, Caller::Granted(grant)) = (access, &caller) {
        let now_ns = clock::boot_ns();
        authenticator.check_rate(grant, now_ns)?;
        authenticator.spend(grant, 1, now_ns);
    }
    Ok(Some(caller))
}

/// Returns the permission an endpoint needs: `admin` if unlisted, so none is public by accident.
fn required_access(path: &str, method: &Method) -> RouteAccess {
    let known = |(pattern, methods, _): &&Endpoint| {
        methods.contains(&method.as_str()) && matches_pattern(pattern, path)
    };
    ENDPOINTS.iter().find(known).map_or(RouteAccess::Admin, |(.., access)| *access)
}

fn matches_pattern(pattern: &str, path: &str) -> bool {
    let mut parts = path.split('/');
    for expected in pattern.split('/') {
        match parts.next() {
            Some(rest) if expected.starts_with("{*") => return !rest.is_empty() || parts.next().is_some(),
            Some(part) if expected.starts_with('{') && !part.is_empty() => {}
            Some(part) if part == expected => {}
            _ => return false,
        }
    }
    parts.next().is_none()
}

/// Returns the request's bearer token. Other authentication schemes are ignored.
fn credential(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get(header::AUTHORIZATION)?.as_bytes();
    let (scheme, token) = value.split_at_checked(BEARER.len())?;
    let token = token.strip_prefix(b" ").filter(|_| scheme.eq_ignore_ascii_case(BEARER.as_bytes()))?;
    Some(token.trim_ascii())
}

/// Returns the request's caller. Fails if authentication is on and the middleware set none.
pub(crate) fn caller(node: &ClusterNode, extensions: &Extensions) -> Result<Caller> {
    if !node.authenticator().is_enabled() {
        return Ok(Caller::Trusted);
    }
    extensions.get::<Caller>().cloned().ok_or_else(|| Denied::Missing.into())
}

/// Checks that the caller may see the details of the node's health.
pub(crate) fn authorize_health_details(node: &ClusterNode, extensions: &Extensions) -> Result<()> {
    let caller = caller(node, extensions).map_err(Error::without_outcome)?;
    Ok(caller.check_cluster(Verb::Admin).or_else(|_| caller.check_cluster(Verb::Metrics))?)
}

pub(crate) fn verb(method: &Method) -> Verb {
    if matches!(*method, Method::GET | Method::HEAD) { Verb::Read } else { Verb::Write }
}

#[cfg(test)]
mod tests;
