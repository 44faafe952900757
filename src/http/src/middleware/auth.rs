//! Authentication and authorisation. They precede the handler, and the reading of the request body.
//!
//! Per-key permissions are checked by the handlers, which extract the keys from the path or the body. A
//! request without credentials has the user `default`, if that needs no password.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_api::error::{Error, ErrorKind, Result};
use quorate_auth::acl_log::Denial;
use quorate_auth::{Caller, DEFAULT_USER, Denied, GuardedProtocol, Now, Right};
use quorate_cluster::ClusterNode;
use quorate_runtime::clock;
use quorate_telemetry::trace;
use quorate_transport::admission::Ticket;

use crate::audit::RequestAudit;
use crate::middleware::client::HttpClient;
use crate::problem::ApiError;
use crate::route::RouteAccess;

/// The connection of a request.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) ip: IpAddr,
    /// The connection's claim on the listener's connection limit.
    pub(crate) ticket: Arc<Ticket>,
    pub(crate) client: Arc<HttpClient>,
}

/// The caller of a request from the application that embeds the node. It is an extension of the request,
/// which no header can set.
#[derive(Debug, Clone)]
pub(crate) struct Embedder(pub(crate) Caller);

/// Authenticates a request, and checks that its caller has the permission that the route requires. Returns
/// the caller, or else the response that refuses the request.
pub(crate) fn admit(
    node: &ClusterNode,
    request: &Parts,
    access: RouteAccess,
    audit: Option<&RequestAudit>,
) -> Result<Option<Caller>, Box<Response>> {
    // The audit log also names a user that lacks the permission.
    let authenticated =
        authenticate(node, request, access).and_then(|caller| check_address(node, request, caller));
    if let (Some(audit), Ok(caller)) = (audit, &authenticated) {
        audit.set_user(caller);
    }

    let caller = authorize(node, authenticated, access).map_err(|denied| {
        node.authenticator().count(GuardedProtocol::Http, Some(&denied));
        ApiError::from(denied).into_response()
    })?;

    // Count the connection towards its user's limit on connections, and close it if the user has too many.
    if let Some(caller) = &caller
        && let Some(remote) = request.extensions.get::<Remote>()
        && let Err(refusal) = remote.ticket.authenticate(&caller.connection_share())
    {
        let error = Error::not_applied(ErrorKind::QueueFull, refusal.to_string());
        return Err(([(header::CONNECTION, "close")], ApiError(error)).into_response().into());
    }
    Ok(caller)
}

/// Charges a request for keys to the rate limit of its user.
pub(crate) fn charge_rate(node: &ClusterNode, caller: Option<&Caller>, access: RouteAccess) -> Result<()> {
    let (Some(caller), RouteAccess::Keys | RouteAccess::Commands) = (caller, access) else { return Ok(()) };

    if let Err(denied) = node.authenticator().check_rate(caller, clock::boot_ns) {
        node.authenticator().count(GuardedProtocol::Http, Some(&denied));
        return Err(denied.into());
    }
    node.authenticator().spend(caller, 1, clock::boot_ns);
    Ok(())
}

/// Charges a request that stands for one request for each of its keys. [`charge_rate`] has charged the first.
pub(crate) fn charge_keys(node: &ClusterNode, caller: &Caller, keys: usize) {
    node.authenticator().spend(caller, keys.saturating_sub(1), clock::boot_ns);
}

/// Names the caller's dead bindings in an error that denies it a permission.
pub(crate) fn explain_refusal(node: &ClusterNode, caller: &Caller, error: &mut Error) {
    if error.kind == ErrorKind::Forbidden {
        node.namespaces().explain_dead_bindings(caller, &mut error.detail);
    }
}

/// Counts an admitted request as allowed, unless its handler has found that a permission is missing.
pub(crate) fn count(node: &ClusterNode, response: &Response) {
    let error = response.extensions().get::<Error>().filter(|error| error.kind == ErrorKind::Forbidden);
    node.authenticator().count(GuardedProtocol::Http, error.map(|_| Denied::Forbidden("".into())).as_ref());
}

/// Authorises the caller. Returns `None` if the endpoint is public and the request has no valid credentials.
fn authorize(
    node: &ClusterNode,
    authenticated: Result<Caller, Denied>,
    access: RouteAccess,
) -> Result<Option<Caller>, Denied> {
    match access {
        // A health probe with an invalid token must not consider the node dead.
        RouteAccess::Open | RouteAccess::Health => return Ok(authenticated.ok()),
        RouteAccess::Metrics if node.config().metrics_open => return Ok(authenticated.ok()),
        _ => {}
    }
    let caller = authenticated?;
    match access {
        RouteAccess::Admin => caller.check_right(Right::Admin)?,
        RouteAccess::Metrics => caller.check_right(Right::Metrics)?,
        RouteAccess::Keys => caller.check_any_key()?,
        RouteAccess::Authenticated | RouteAccess::Commands | RouteAccess::Open | RouteAccess::Health => {}
    }
    Ok(Some(caller))
}

fn authenticate(node: &ClusterNode, request: &Parts, access: RouteAccess) -> Result<Caller, Denied> {
    if let Some(Embedder(caller)) = request.extensions.get() {
        return Ok(caller.clone());
    }
    let authenticator = node.authenticator();

    // Metrics accept a list of users that has not been confirmed recently. Otherwise a node that has lost
    // its quorum could not report the loss.
    let now = Now {
        accepts_stale_users: access == RouteAccess::Metrics,
        ..Now::at(clock::wall_ms(), clock::boot_ms())
    };
    let Some(Credentials { user, password }) = credentials(&request.headers) else {
        return authenticator.anonymous(now);
    };
    let from = request.extensions.get::<Remote>().map_or(Ipv4Addr::UNSPECIFIED.into(), |remote| remote.ip);
    let result = authenticator.authenticate(user.as_deref(), &password, from, now);
    if let Err(Denied::Invalid | Denied::Expired | Denied::Limited { .. }) = result {
        let denial = Denial::new("auth", "http", b"AUTH", user.as_deref().unwrap_or(DEFAULT_USER.as_bytes()));
        authenticator.log().record(denial, &format!("addr={from}"), now.wall_ms);
        authenticator.audit_failed_login(user.as_deref(), &password, trace::client());
    }
    result
}

/// Applies protected mode. A request without a connection comes from this process.
fn check_address(node: &ClusterNode, request: &Parts, caller: Caller) -> Result<Caller, Denied> {
    if let Some(remote) = request.extensions.get::<Remote>() {
        node.authenticator().check_address(&caller, remote.ip, GuardedProtocol::Http, clock::boot_ms)?;
    }
    Ok(caller)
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

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn bearer_and_basic_credentials_are_accepted() {
        let token_of = |text: &'static str| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static(text))]);
            credentials(&headers).map(|given| [given.user.unwrap_or_default(), given.password].concat())
        };
        assert_eq!(token_of("Bearer a_b-c"), Some(b"a_b-c".to_vec()));
        assert_eq!(token_of("bEARER  a "), Some(b"a".to_vec()));

        // This is "a:b:c" in base64, and `token_of` joins the user and the password. "YQ==" below is "a",
        // without a colon.
        assert_eq!(token_of("Basic YTpiOmM="), Some(b"ab:c".to_vec()), "the first colon ends the user");
        for none in ["", "Bearer", "Bearera", "Basic YQ==", "Digest YTpi", "a"] {
            assert_eq!(token_of(none), None, "{none}");
        }
    }
}
