//! Authentication and authorisation middleware. It runs before the handler, and before the request body is
//! read.
//!
//! [`ENDPOINTS`] lists the permission that each endpoint requires; unlisted endpoints require `admin`.
//! Per-key permissions are checked by the handlers, which extract the keys from the path or the body. A
//! request without credentials has the user `default`, if that needs no password.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_auth::acl_log::Denial;
use quorate_auth::{Caller, DEFAULT_USER, Denied, GuardedProtocol, Now, Right};
use quorate_cluster::ClusterNode;
use quorate_common::error::{Error, ErrorKind, Result};
use quorate_net::admission::Ticket;
use quorate_util::clock;

use crate::AppState;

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
    /// Requires the permissions of the equivalent Redis commands, for the keys in the path, query or body.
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
    ("/v1/cluster/nodes/{node}", &["GET", "HEAD", "PUT", "DELETE"], RouteAccess::Admin),
    ("/v1/cluster/rebalance", &["GET", "HEAD", "PUT"], RouteAccess::Admin),
    ("/v1/cluster/merge", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/slots", &["POST"], RouteAccess::Admin),
    ("/v1/cluster/groups", &["GET", "HEAD", "POST"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}", &["GET", "HEAD", "DELETE"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/voters", &["GET", "HEAD", "POST"], RouteAccess::Admin),
    ("/v1/cluster/groups/{group}/placement", &["DELETE"], RouteAccess::Admin),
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

/// The connection of a request.
#[derive(Debug, Clone)]
pub(crate) struct Remote {
    pub(crate) ip: IpAddr,
    pub(crate) ticket: Arc<Ticket>,
}

pub(crate) async fn middleware(State(app): State<AppState>, mut request: Request, next: Next) -> Response {
    let authenticator = app.node.authenticator();
    match authorize(&app.node, &request) {
        Ok(caller) => {
            if let Some(caller) = caller {
                if let Some(remote) = request.extensions().get::<Remote>()
                    && let Err(refusal) = remote.ticket.authenticate(&caller.connection_share())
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
    (error.kind == ErrorKind::Forbidden).then_some(Denied::Forbidden("".into()))
}

/// Authenticates and authorises the caller. Returns `None` if the endpoint is public and the request has no
/// valid credentials.
fn authorize(node: &ClusterNode, request: &Request) -> Result<Option<Caller>, Denied> {
    let access = required_access(request.uri().path(), request.method());
    let authenticated = authenticate(node, request, access);
    match access {
        // A health probe with an invalid token must not consider the node dead.
        RouteAccess::Open | RouteAccess::Health => return Ok(authenticated.ok()),
        RouteAccess::Metrics if node.config().metrics_open => return Ok(authenticated.ok()),
        RouteAccess::Metrics | RouteAccess::Admin | RouteAccess::Keys => {}
    }
    let caller = authenticated?;
    match access {
        RouteAccess::Admin => caller.check_right(Right::Admin)?,
        RouteAccess::Metrics => caller.check_right(Right::Metrics)?,
        // A Redis command such as `PUBLISH` needs no permission for any key.
        RouteAccess::Keys if !request.uri().path().starts_with("/v1/redis") => caller.check_any_key()?,
        RouteAccess::Keys | RouteAccess::Open | RouteAccess::Health => {}
    }
    if access == RouteAccess::Keys {
        node.authenticator().check_rate(&caller, clock::boot_ns)?;
        node.authenticator().spend(&caller, 1, clock::boot_ns);
    }
    Ok(Some(caller))
}

fn authenticate(node: &ClusterNode, request: &Request, access: RouteAccess) -> Result<Caller, Denied> {
    let authenticator = node.authenticator();
    let now = Now {
        accepts_stale_users: access == RouteAccess::Metrics,
        ..Now::at(clock::wall_ms(), clock::boot_ms())
    };
    let Some(Credentials { user, password }) = credentials(request.headers()) else {
        return authenticator.anonymous(now);
    };
    let from = request.extensions().get::<Remote>().map_or(Ipv4Addr::UNSPECIFIED.into(), |remote| remote.ip);
    let result = authenticator.authenticate(user.as_deref(), &password, from, now);
    if let Err(Denied::Invalid | Denied::Expired | Denied::Limited { .. }) = result {
        let denial = Denial::new("auth", "http", b"AUTH", user.as_deref().unwrap_or(DEFAULT_USER.as_bytes()));
        authenticator.log().record(denial, &format!("addr={from}"), now.wall_ms);
    }
    result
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

/// The content of an `Authorization` header. It includes a secret, so this type does not implement `Debug`.
struct Credentials {
    user: Option<Vec<u8>>,
    password: Vec<u8>,
}

/// Returns a bearer token (RFC 6750), which is what `AUTH` takes without a user, or a user and a password
/// (RFC 7617). Other schemes are ignored.
fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let value = headers.get(header::AUTHORIZATION)?.as_bytes();
    let (scheme, text) = value.split_at(value.iter().position(|byte| *byte == b' ')?);
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(Credentials { user: None, password: text.trim_ascii().to_vec() });
    }
    let decoded =
        BASE64_STANDARD.decode(text.trim_ascii()).ok().filter(|_| scheme.eq_ignore_ascii_case(b"basic"))?;
    let (user, password) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    Some(Credentials { user: (!user.is_empty()).then(|| user.to_vec()), password: password[1..].to_vec() })
}

/// Returns the request's caller. Fails if the middleware set none.
pub(crate) fn caller(extensions: &Extensions) -> Result<Caller> {
    extensions.get::<Caller>().cloned().ok_or_else(|| Denied::Missing.into())
}

/// Checks that the caller may see the details of the node's health.
pub(crate) fn authorize_health_details(extensions: &Extensions) -> Result<()> {
    let caller = caller(extensions).map_err(Error::without_outcome)?;
    Ok(caller.check_right(Right::Admin).or_else(|_| caller.check_right(Right::Metrics))?)
}

pub(crate) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

#[cfg(test)]
mod tests;
