//! Refuses the parts of a request that its handler would ignore.
//!
//! A query parameter, a condition, an `X-Quorate-*` header or a body that a route does not declare is refused
//! before the handler runs. Other headers, such as those of proxies, are ignored. The fields of a body are
//! checked by the type that it is parsed into.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use quorate_api::error::{ErrorKind, Result};
use quorate_node::deadline::Deadline;

use crate::limits::EMPTY_BODY_BYTES_MAX;
use crate::middleware::cluster_id::CLUSTER_ID;
use crate::problem::bad_request;
use crate::query_string::Query;
use crate::request_body;
use crate::route::HttpRoute;
use crate::route::parameters::Location;

/// Headers that browsers, caches and retrying clients add to any read. A full response satisfies them.
const HARMLESS_ON_READS: [&str; 5] =
    ["if-none-match", "if-modified-since", "if-range", "idempotency-key", "x-quorate-valid-until-ms"];
/// Headers whose value is a list, which may be divided among several lines.
const LISTS: [&str; 2] = ["if-match", "if-none-match"];

/// Checks the query and headers of a request, and returns the query.
pub(crate) fn check(route: &HttpRoute, request: &Parts) -> Result<Query> {
    if ignores_inputs(route) {
        return Ok(Query::default());
    }
    let query = Query::parse(request.uri.query())?;
    if let Some(name) = query.names().find(|name| !names(route, Location::Query).any(|known| known == *name))
    {
        let accepted = list(route, Location::Query);
        return Err(bad_request(format!(
            "unknown query parameter {name:?}; this endpoint accepts {accepted}"
        )));
    }
    check_headers(route, &request.headers)?;
    Ok(query)
}

fn check_headers(route: &HttpRoute, headers: &HeaderMap) -> Result<()> {
    for name in headers.keys().map(|name| name.as_str()) {
        if !must_be_honoured(name) || (route.method == Method::GET && HARMLESS_ON_READS.contains(&name)) {
            continue;
        }
        // Every request has been checked against the cluster id before it is routed.
        if name == CLUSTER_ID {
            continue;
        }

        if !route.accepts_header(name) {
            let accepted = list(route, Location::Header);
            return Err(bad_request(format!(
                "this endpoint does not support the header {name}; it accepts {accepted}"
            )));
        }
        if !LISTS.contains(&name) && headers.get_all(name).iter().count() > 1 {
            return Err(bad_request(format!("duplicate header {name}; send it once")));
        }
    }
    Ok(())
}

/// Checks that a body has no content. Many clients send `{}` with a `POST` that has no arguments.
pub(crate) async fn check_empty(route: &HttpRoute, body: Body, deadline: Deadline) -> Result<()> {
    if ignores_inputs(route) {
        return Ok(());
    }
    match request_body::read(body, EMPTY_BODY_BYTES_MAX, deadline).await {
        Ok(text) if matches!(text.trim_ascii(), b"" | b"{}") => Ok(()),
        Err(error) if error.kind != ErrorKind::TooLarge => Err(error),
        _ if route.accepts_header("if-match") => Err(bad_request(
            "this endpoint accepts no body; to require a version, send it in the header If-Match",
        )),
        _ => Err(bad_request("this endpoint accepts no body; send the request without one")),
    }
}

/// Returns whether undeclared inputs are ignored instead of refused. That applies to a `GET` without
/// options, such as `/metrics`, because monitoring systems add their own parameters.
fn ignores_inputs(route: &HttpRoute) -> bool {
    route.method == Method::GET && route.parameters.is_empty()
}

fn names(route: &HttpRoute, location: Location) -> impl Iterator<Item = &'static str> {
    let parameters = route.parameters.iter().filter(move |parameter| parameter.location == location);
    parameters.map(|parameter| parameter.name)
}

impl HttpRoute {
    /// Returns whether the route declares a request header.
    pub(crate) fn accepts_header(&self, name: &str) -> bool {
        names(self, Location::Header).any(|accepted| accepted.eq_ignore_ascii_case(name))
    }
}

/// Returns whether ignoring a header could apply a write that the client meant to prevent.
fn must_be_honoured(name: &str) -> bool {
    name.starts_with("x-quorate-")
        || name.starts_with("if-")
        || matches!(name, "if" | "idempotency-key" | "content-range")
}

fn list(route: &HttpRoute, location: Location) -> String {
    let names: Vec<_> = names(route, location).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}
