//! Refuses the parts of a request that its handler would ignore.
//!
//! The OpenAPI document is the table of what each route accepts. A query parameter, a condition, an
//! `X-Quorate-*` header or a body that it does not list for the route and method is refused before the
//! handler runs, so a new route accepts nothing until it is described. Other headers, such as those of
//! proxies, are ignored. The fields of a body are checked by the type that it is parsed into.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::middleware::Next;
use hyper::body::Body as _;
use quorate_common::error::{ErrorKind, Result};
use quorate_common::limits::REQUEST_TIMEOUT_DEFAULT;

use super::auth::is_read;
use crate::limits::EMPTY_BODY_BYTES_MAX;
use crate::problem::{ApiResult, bad_request};
use crate::query_string::Query;
use crate::request_body;

/// Headers that browsers, caches and retrying clients add to any read. A full response satisfies them.
const HARMLESS_ON_READS: [&str; 4] = ["if-none-match", "if-modified-since", "if-range", "idempotency-key"];
/// Headers whose value is a list, which may be divided among several lines.
const LISTS: [&str; 2] = ["if-match", "if-none-match"];

/// The inputs that one method of a route accepts.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    pub(crate) query: Vec<&'static str>,
    pub(crate) headers: Vec<&'static str>,
    pub(crate) has_body: bool,
}

/// The inputs of a route, by the name of the method in upper case.
pub(crate) type RouteInputs = BTreeMap<String, Inputs>;

pub(crate) async fn middleware(
    State(route): State<Option<&'static RouteInputs>>,
    mut request: Request,
    next: Next,
) -> ApiResult {
    let is_read = is_read(request.method());
    let method = if is_read { "GET" } else { request.method().as_str() };
    let nothing = Inputs::default();
    let inputs = route.and_then(|route| route.get(method)).unwrap_or(&nothing);
    // Monitoring systems add their own parameters to pages that have no options, such as `/livez` and
    // `/metrics`.
    if is_read && inputs.query.is_empty() {
        return Ok(next.run(request).await);
    }
    let query = Query::parse(request.uri().query())?;
    if let Some(name) = query.names().find(|name| !inputs.query.contains(name)) {
        let accepted = list(&inputs.query);
        let detail = format!("unknown query parameter {name:?}; this endpoint accepts {accepted}");
        return Err(bad_request(detail).into());
    }
    inputs.check_headers(request.headers(), is_read)?;
    if !inputs.has_body && !request.body().is_end_stream() {
        inputs.check_empty(std::mem::take(request.body_mut()), &query).await?;
    }
    Ok(next.run(request).await)
}

impl Inputs {
    fn accepts_header(&self, name: &str) -> bool {
        self.headers.iter().any(|accepted| accepted.eq_ignore_ascii_case(name))
    }

    fn check_headers(&self, headers: &HeaderMap, is_read: bool) -> Result<()> {
        for name in headers.keys().map(|name| name.as_str()) {
            if !must_be_honoured(name) || (is_read && HARMLESS_ON_READS.contains(&name)) {
                continue;
            }
            if !self.accepts_header(name) {
                let accepted = list(&self.headers);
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
    async fn check_empty(&self, mut body: Body, query: &Query) -> Result<()> {
        match request_body::read(&mut body, EMPTY_BODY_BYTES_MAX, query.deadline(REQUEST_TIMEOUT_DEFAULT)?)
            .await
        {
            Ok(text) if matches!(text.trim_ascii(), b"" | b"{}") => Ok(()),
            Err(error) if error.kind != ErrorKind::TooLarge => Err(error),
            _ if self.accepts_header("if-match") => Err(bad_request(
                "this endpoint accepts no body; to require a version, send it in the header If-Match",
            )),
            _ => Err(bad_request("this endpoint accepts no body; send the request without one")),
        }
    }
}

/// Returns whether ignoring a header could apply a write that the client meant to prevent.
fn must_be_honoured(name: &str) -> bool {
    name.starts_with("x-quorate-")
        || name.starts_with("if-")
        || matches!(name, "if" | "idempotency-key" | "content-range")
}

fn list(names: &[&str]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}
